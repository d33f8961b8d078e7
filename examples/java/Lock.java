import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.List;
import java.util.UUID;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import redis.clients.jedis.CommandArguments;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.commands.ProtocolCommand;
import redis.clients.jedis.exceptions.JedisException;

/**
 * A lock held through redlock-proxy, renewed until it is closed. Copy this file into your project;
 * it needs only Jedis, and proxies of 0.5 or later. Call isHeld before each step that must not run
 * twice.
 */
public final class Lock implements AutoCloseable {
  private enum Command implements ProtocolCommand {
    RLOCK,
    REXTEND,
    RUNLOCK;

    @Override
    public byte[] getRaw() {
      return name().getBytes(UTF_8);
    }
  }

  private final ScheduledExecutorService renewal =
      Executors.newSingleThreadScheduledExecutor(Lock::daemon);
  private final RedisClient redis;
  private final String key;
  private final String token;
  private final long ttlMs;
  private volatile long end;

  private Lock(RedisClient redis, String key, String token, long ttlMs) {
    this.redis = redis;
    this.key = key;
    this.token = token;
    this.ttlMs = ttlMs;
  }

  /** Returns null if another client holds the lock. */
  public static Lock take(RedisClient redis, String key, long ttlMs) {
    // RINSPECT shows the owner.
    String owner = ProcessHandle.current().pid() + ":" + UUID.randomUUID();
    long asked = System.nanoTime();
    var command = new CommandArguments(Command.RLOCK).key(key).add(ttlMs).add("OWNER").add(owner);
    var granted = (List<?>) redis.executeCommand(command);
    if (granted == null) return null;
    var lock = new Lock(redis, key, new String((byte[]) granted.get(0), UTF_8), ttlMs);
    lock.holdUntil(asked, (Long) granted.get(1));
    lock.renewal.scheduleWithFixedDelay(lock::renewIfDue, 100, 100, TimeUnit.MILLISECONDS);
    return lock;
  }

  /** Returns whether the lock is certainly still held. */
  public boolean isHeld() {
    return System.nanoTime() - end < 0;
  }

  /** A daemon thread, which does not keep the program from exiting. */
  private static Thread daemon(Runnable task) {
    var thread = new Thread(task);
    thread.setDaemon(true);
    return thread;
  }

  private void renewIfDue() {
    long asked = System.nanoTime();
    long leftMs = (end - asked) / 1_000_000;
    if (leftMs <= 0 || leftMs > ttlMs * 2 / 3) return;
    var command = new CommandArguments(Command.REXTEND).key(key).add(token).add(ttlMs);
    command.add("WITHIN").add(Math.min(leftMs, 1_900)); // less than Jedis's timeout
    try {
      var validity = (Long) redis.executeCommand(command);
      holdUntil(asked, validity != null && isHeld() ? validity : 0); // a loss is final
    } catch (JedisException noQuorumOrNoConnection) {
      // The previous validity still applies, and the next renewal may succeed.
    }
  }

  /** Count the validity from before the request, since the reply's time in transit is unknown. */
  private void holdUntil(long asked, long validityMs) {
    end = asked + validityMs * 1_000_000;
  }

  @Override
  public void close() {
    renewal.shutdownNow();
    redis.executeCommand(new CommandArguments(Command.RUNLOCK).key(key).add(token));
  }
}
