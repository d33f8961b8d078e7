import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.lettuce.core.RedisClient;
import io.lettuce.core.api.sync.RedisCommands;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.Future;
import redlock.proxy.LockRequest;
import redlock.proxy.RedlockClient;

/**
 * Compares the rate of locks and releases with that of raw commands on one shared connection of
 * Lettuce. It uses the proxy in REDLOCK_PROXY_URL.
 */
final class Rate {
  private static final int ROUNDS = 15;
  private static final long ROUND_NANOS = MILLISECONDS.toNanos(300);
  private static final long WARM_UP_NANOS = SECONDS.toNanos(10);

  private interface Pair {
    void run(String key) throws InterruptedException;
  }

  public static void main(String[] args) throws Exception {
    // Without a configuration, Logback would log every command.
    System.setProperty("slf4j.provider", "org.slf4j.helpers.NOP_FallbackServiceProvider");
    String url = System.getenv("REDLOCK_PROXY_URL");
    var locks = RedlockClient.create(url);
    var redis = RedisClient.create(url).connect().sync();
    Pair own = key -> locks.acquire(LockRequest.of(key)).close();
    Pair owned = key -> raw(redis, key, "30000", "OWNER", "host:1234#0123456789abcdef");
    Pair plain = key -> raw(redis, key, "30000");

    rate(own, 16, WARM_UP_NANOS);
    rate(owned, 16, WARM_UP_NANOS);
    for (int threads : new int[] {64, 1}) {
      compare(own, owned, threads, "with OWNER");
      compare(own, plain, threads, "without OWNER");
    }
  }

  private static void raw(RedisCommands<String, String> redis, String... words) {
    Raw.RUNLOCK.call(redis, words[0], (String) Raw.RLOCK.call(redis, words).get(0));
  }

  private static void compare(Pair own, Pair raw, int threads, String name) throws Exception {
    // Alternating rounds meet the same background load.
    double[] ratios = new double[ROUNDS];
    for (int round = 0; round < ROUNDS; round++) {
      ratios[round] = rate(own, threads, ROUND_NANOS) / rate(raw, threads, ROUND_NANOS);
    }
    Arrays.sort(ratios);
    System.out.printf(
        "%d threads: %.2f [%.2f, %.2f] of raw commands %s%n",
        threads, ratios[ROUNDS / 2], ratios[ROUNDS / 4], ratios[ROUNDS * 3 / 4], name);
  }

  private static double rate(Pair pair, int threads, long nanos) throws Exception {
    long began = System.nanoTime();
    List<Future<Integer>> workers = new ArrayList<>();
    for (int number = 0; number < threads; number++) {
      String key = "rate:" + number;
      workers.add(Rig.spawn(() -> repeat(pair, key, began + nanos)));
    }

    double pairs = 0;
    for (Future<Integer> worker : workers) {
      pairs += worker.get();
    }
    return pairs / (System.nanoTime() - began);
  }

  private static int repeat(Pair pair, String key, long end) throws InterruptedException {
    int count = 0;
    for (; System.nanoTime() - end < 0; count++) {
      pair.run(key);
    }
    return count;
  }
}
