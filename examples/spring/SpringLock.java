import static java.nio.charset.StandardCharsets.UTF_8;

import io.lettuce.core.api.async.BaseRedisAsyncCommands;
import io.lettuce.core.codec.ByteArrayCodec;
import io.lettuce.core.output.ArrayOutput;
import io.lettuce.core.protocol.CommandArgs;
import java.util.List;
import java.util.UUID;
import org.springframework.data.redis.core.RedisCallback;
import org.springframework.data.redis.core.RedisTemplate;

/**
 * A lock held through redlock-proxy, for programs that use a RedisTemplate over Lettuce. Copy this
 * file into your project; it needs proxies of 0.5 or later. It does not renew by itself: extend it
 * between steps.
 *
 * <p>The template's own execute("RLOCK", …) expects a single string: it throws although the lock was
 * taken. So the command goes to Lettuce itself, with an output that takes any reply.
 */
public final class SpringLock implements AutoCloseable {
  private final RedisTemplate<?, ?> template;
  private final String key;
  private final long ttlMs;
  private final String token;
  private long end;

  private SpringLock(RedisTemplate<?, ?> template, String key, long ttlMs, String token, long end) {
    this.template = template;
    this.key = key;
    this.ttlMs = ttlMs;
    this.token = token;
    this.end = end;
  }

  /** Returns null if another client holds the lock. */
  public static SpringLock take(RedisTemplate<?, ?> template, String key, long ttlMs) {
    long asked = System.nanoTime();
    var owner = ProcessHandle.current().pid() + ":" + UUID.randomUUID();
    var granted = call(template, "RLOCK", key, String.valueOf(ttlMs), "OWNER", owner);
    if (granted == null) return null;
    long end = asked + (Long) granted.get(1) * 1_000_000;
    return new SpringLock(template, key, ttlMs, new String((byte[]) granted.get(0), UTF_8), end);
  }

  /**
   * Call before each step that must not run twice, with its maximum duration in milliseconds.
   * Extends the lock if less than that is left. Returns false if the lock is lost.
   */
  public boolean isGoodFor(long ms) {
    long asked = System.nanoTime();
    if (end - asked < ms * 1_000_000) {
      // WITHIN must be the remaining validity, and a success counts only before that ends.
      long within = Math.max(0, (end - asked) / 1_000_000);
      var validity =
          call(template, "REXTEND", key, token, String.valueOf(ttlMs), "WITHIN", String.valueOf(within));
      boolean isLate = within > 0 && System.nanoTime() - end >= 0;
      end = validity == null || isLate ? asked : asked + (Long) validity.get(0) * 1_000_000;
    }
    return end - System.nanoTime() >= ms * 1_000_000;
  }

  @Override
  public void close() {
    call(template, "RUNLOCK", key, token);
  }

  /**
   * Returns the reply's elements. Lettuce reports null as an empty list with RESP2, and as a list
   * of one null with RESP3.
   */
  private static List<Object> call(RedisTemplate<?, ?> template, String command, String... words) {
    RedisCallback<List<Object>> dispatch =
        connection -> {
          @SuppressWarnings("unchecked")
          var lettuce = (BaseRedisAsyncCommands<byte[], byte[]>) connection.getNativeConnection();
          var arguments = new CommandArgs<>(ByteArrayCodec.INSTANCE);
          for (String word : words) arguments.add(word.getBytes(UTF_8));
          var output = new ArrayOutput<>(ByteArrayCodec.INSTANCE);
          return lettuce.dispatch(() -> command.getBytes(UTF_8), output, arguments).toCompletableFuture().join();
        };
    var reply = template.execute(dispatch);
    return reply == null || reply.isEmpty() || reply.get(0) == null ? null : reply;
  }
}
