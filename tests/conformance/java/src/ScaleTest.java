import static org.junit.jupiter.api.Assertions.assertTrue;

import io.lettuce.core.RedisClient;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import org.junit.jupiter.api.Test;
import redlock.proxy.LockRequest;
import redlock.proxy.RedlockClient;
import redlock.proxy.Term;

/** It counts the threads of its JVM, and needs that for itself. */
final class ScaleTest {
  @Test
  void tenThousandLocksShareFewThreadsAndConnections() throws Exception {
    var ttl = Duration.ofSeconds(20);
    var workers = Executors.newFixedThreadPool(64);
    var operator = RedisClient.create(Rig.PROXY).connect().sync();
    final int before = threads().size() + 64;

    try (var locks = RedlockClient.create(Rig.PROXY)) {
      List<Callable<Term>> requests = new ArrayList<>();
      for (int number = 0; number < 10_000; number++) {
        var request = LockRequest.of("scale:" + number).ttl(ttl);
        requests.add(() -> locks.acquire(request));
      }
      List<Callable<Object>> releases = new ArrayList<>();
      for (Future<Term> term : workers.invokeAll(requests)) {
        releases.add(Executors.callable((Runnable) term.get()::close));
      }

      Rig.assertHeld(locks, "scale:9999", ttl);
      assertTrue(threads().size() <= before + 6, threads()::toString);
      String info = operator.info("redlock");
      assertTrue(info.matches("(?s).*\nconnected_clients:[1-9]\\s.*"), info);
      for (Future<Object> released : workers.invokeAll(releases)) {
        released.get();
      }
    }
    Rig.eventually(() -> threads().stream().noneMatch(name -> name.startsWith("redlock")));
  }

  /** Leaves out JUnit's pool, which grows whenever the test blocks. */
  private static List<String> threads() {
    var names = Thread.getAllStackTraces().keySet().stream().map(Thread::getName);
    return names.filter(name -> !name.startsWith("ForkJoinPool-")).toList();
  }
}
