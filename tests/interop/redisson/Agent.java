import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeoutException;
import java.util.stream.Stream;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/**
 * Calls Redisson as the lines on its standard input say, and answers each with one line.
 *
 * <p>A line is {@code THREAD CALL TYPE NAME [MILLISECONDS...]}. Threads a1, a2 and so on share a
 * client of the first port in PORTS, and b1, b2 one of the second. A line that ends with {@code &}
 * does not wait for the call; {@code THREAD result MILLISECONDS} does so later.
 */
final class Agent {
  private final List<RedissonClient> clients =
      Stream.of(System.getenv("PORTS").split(" ")).map(Agent::connect).toList();
  private final Map<String, ExecutorService> threads = new HashMap<>();
  private final Map<String, Future<Object>> calls = new HashMap<>();

  public static void main(String[] args) throws Exception {
    var agent = new Agent();
    System.out.println("ready redisson " + Redisson.class.getPackage().getImplementationVersion());
    var orders = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    for (String order; (order = orders.readLine()) != null; ) {
      System.out.println(agent.answer(order.split(" ")));
    }
    Runtime.getRuntime().halt(0);
  }

  /** Only the numbers of threads and idle connections differ from the defaults. */
  private static RedissonClient connect(String port) {
    var config = new Config().setNettyThreads(2).setThreads(2);
    config.useSingleServer().setAddress("redis://127.0.0.1:" + port).setConnectionMinimumIdleSize(4);
    return Redisson.create(config);
  }

  private String answer(String[] order) throws InterruptedException {
    String thread = order[0];
    try {
      if (order[1].equals("result")) {
        return calls.get(thread).get(Long.parseLong(order[2]), MILLISECONDS).toString();
      }
      var executor = threads.computeIfAbsent(thread, unused -> Executors.newSingleThreadExecutor());
      calls.put(thread, executor.submit(() -> call(clients.get(thread.charAt(0) - 'a'), order)));
      return order[order.length - 1].equals("&") ? "started" : calls.get(thread).get().toString();
    } catch (TimeoutException stillRunning) {
      return "waiting";
    } catch (ExecutionException failure) {
      return "threw " + failure.getCause().toString().lines().findFirst().orElseThrow();
    }
  }

  private static Object call(RedissonClient client, String[] order) throws Exception {
    if (order[2].equals("semaphore")) return client.getSemaphore(order[3]).tryAcquire();
    if (order[2].equals("permits")) return client.getSemaphore(order[3]).trySetPermits(3);
    if (order[2].equals("expirable")) {
      return String.valueOf(client.getPermitExpirableSemaphore(order[3]).tryAcquire());
    }
    if (order[2].equals("latch")) return client.getCountDownLatch(order[3]).trySetCount(3);
    RLock lock = lockOf(client, order[2], order[3]);
    switch (order[1]) {
      case "lock" -> lock.lock();
      case "unlock" -> lock.unlock();
      default -> {
        return ask(lock, order);
      }
    }
    return "done";
  }

  private static Object ask(RLock lock, String[] order) throws InterruptedException {
    return switch (order[1]) {
      case "try" -> lock.tryLock();
      case "lease" -> lock.tryLock(Long.parseLong(order[4]), Long.parseLong(order[5]), MILLISECONDS);
      case "force" -> lock.forceUnlock();
      case "locked" -> lock.isLocked();
      case "mine" -> lock.isHeldByCurrentThread();
      case "count" -> lock.getHoldCount();
      case "ttl" -> lock.remainTimeToLive();
      default -> throw new IllegalArgumentException(order[1]);
    };
  }

  /** The types that older versions lack are created by reflection. */
  private static RLock lockOf(RedissonClient client, String type, String name) throws Exception {
    var api = RedissonClient.class;
    return switch (type) {
      case "plain" -> client.getLock(name);
      case "spin" -> client.getSpinLock(name);
      case "multi" -> client.getMultiLock(client.getLock(name), client.getSpinLock(name + ":2"));
      case "fair" -> client.getFairLock(name);
      case "read" -> client.getReadWriteLock(name).readLock();
      case "write" -> client.getReadWriteLock(name).writeLock();
      case "group" ->
          (RLock)
              api.getMethod("getMultiLock", String.class, Collection.class)
                  .invoke(client, name, List.of("x", "y"));
      default -> (RLock) api.getMethod("get" + type + "Lock", String.class).invoke(client, name);
    };
  }
}
