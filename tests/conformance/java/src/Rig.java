import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.netty.util.concurrent.DefaultThreadFactory;
import java.io.IOException;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import redlock.proxy.LockRequest;
import redlock.proxy.NotAcquiredException;
import redlock.proxy.RedlockClient;

/** What the tests share. They use the proxy in PROXIES, and the ordinary server in SERVER. */
final class Rig {
  static final String PROXY = System.getenv("PROXIES");
  /** It only guards against hangs. */
  static final Duration PATIENCE = Duration.ofSeconds(30);

  static final Duration SHORT_TTL = Duration.ofSeconds(4);
  static final Duration BEYOND_TTL = SHORT_TTL.plusSeconds(1);

  private static final Executor THREADS =
      Executors.newCachedThreadPool(new DefaultThreadFactory("test", true));

  static {
    System.setProperty("redlock.proxy", System.getenv("BUILT") + "/redlock-proxy");
  }

  /** Describes a lock that, if it is left behind, outlasts every wait of the tests. */
  static LockRequest lasting(String... keys) {
    return LockRequest.of(keys).ttl(PATIENCE.multipliedBy(2)).waitAtMost(PATIENCE);
  }

  static void assertFree(RedlockClient locks, String key) throws InterruptedException {
    locks.acquire(lasting(key)).close();
  }

  static void assertHeld(RedlockClient locks, String key, Duration time) {
    assertThrows(NotAcquiredException.class, () -> locks.acquire(lasting(key).waitAtMost(time)));
  }

  static void eventually(Callable<Boolean> condition) throws Exception {
    for (var end = Instant.now().plus(PATIENCE); !condition.call(); Thread.sleep(50)) {
      assertTrue(Instant.now().isBefore(end), "the condition stays false");
    }
  }

  static <T> Future<T> spawn(Callable<T> work) {
    var task = new FutureTask<>(work);
    THREADS.execute(task);
    return task;
  }

  /** A proxy with its own flags. SERVER is its only primary, and its upstream. */
  record OwnProxy(Process process) implements AutoCloseable {
    static OwnProxy start(String... flags) throws IOException {
      String server = System.getenv("SERVER");
      var command = new ProcessBuilder(DevProxy.PROGRAM);
      command.command().addAll(List.of("--primary=" + server, "--upstream=" + server));
      command.command().addAll(List.of("--set=new_set=at_once", "--set=node_timeout_ms=900"));
      command.command().addAll(List.of(flags));
      return new OwnProxy(command.redirectErrorStream(true).start());
    }

    /** Returns the port of the next address on which it listens. */
    String nextPort() throws IOException {
      var log = new StringBuilder();
      for (String line; (line = process.inputReader().readLine()) != null; ) {
        if (line.contains(" listening address=")) {
          return line.replaceFirst(".*127.0.0.1:(\\d+).*", "$1");
        }
        log.append(line).append('\n');
      }
      throw new IOException("the proxy has ended: " + log);
    }

    @Override
    public void close() {
      process.destroy();
      process.onExit().join();
    }
  }

  /** The relay of faulty.py. */
  record Faulty(Process process, String url) implements AutoCloseable {
    static Faulty start(String fault, String word) throws IOException {
      return start(fault, word, PROXY);
    }

    static Faulty start(String fault, String word, String proxy) throws IOException {
      var command = new ProcessBuilder("bin/python", "faulty.py", fault, word);
      command.environment().put("PROXIES", proxy);
      Process process = command.start();
      return new Faulty(process, process.inputReader().readLine());
    }

    void resume() throws IOException {
      process.outputWriter().append('\n').flush();
    }

    @Override
    public void close() {
      process.destroy();
    }
  }
}
