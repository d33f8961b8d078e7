package counter;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.nio.file.StandardCopyOption.ATOMIC_MOVE;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicLong;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.client.RedisException;
import org.redisson.client.RedisResponseTimeoutException;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;

/**
 * Increments the counter in the file COUNTER under a lock. SPRING_DATA_REDIS_PORT is its only
 * setting.
 *
 * <p>On its standard input, {@code add N} queues increments, {@code begin} starts one that lasts
 * until {@code finish}, and {@code done} asks how many it has completed. {@code lead} tries
 * to take a second lock until {@code resign}, and {@code timeouts} and {@code failures} ask
 * for the numbers of unanswered requests and of other exceptions.
 */
@SpringBootApplication
public class Counter {
  private final Path file = Path.of(System.getenv("COUNTER"));
  private final ExecutorService workers = Executors.newFixedThreadPool(3);
  private final AtomicLong done = new AtomicLong();
  private final Semaphore begun = new Semaphore(0);
  private final Semaphore finished = new Semaphore(0);
  private final AtomicLong failures = new AtomicLong();
  private final AtomicLong timeouts = new AtomicLong();
  private final RLock lock;
  private final RLock leadership;

  Counter(RedissonClient redisson) {
    lock = redisson.getLock("lock:counter");
    leadership = redisson.getLock("lock:leader");
  }

  public static void main(String[] args) throws Exception {
    PrintStream answers = System.out;
    // Spring logs to the standard output.
    System.setOut(System.err);
    var counter = SpringApplication.run(Counter.class, args).getBean(Counter.class);
    answers.println("ready Spring Boot " + SpringApplication.class.getPackage().getImplementationVersion());
    var orders = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    for (String order; (order = orders.readLine()) != null; ) {
      answers.println(counter.obey(order.split(" ")));
    }
    Runtime.getRuntime().halt(0);
  }

  private Object obey(String[] order) {
    switch (order[0]) {
      case "add" -> {
        for (int i = 0; i < Integer.parseInt(order[1]); i++) workers.submit(() -> increment(false));
      }
      case "begin" -> {
        workers.submit(() -> increment(true));
        begun.acquireUninterruptibly();
      }
      case "finish" -> finished.release();
      case "lead" -> {
        return leadership.tryLock();
      }
      case "resign" -> release(leadership);
      case "failures" -> {
        return failures;
      }
      case "timeouts" -> {
        return timeouts;
      }
      default -> {}
    }
    return done;
  }

  private Void increment(boolean isSlow) throws Exception {
    while (!acquire()) Thread.sleep(100);
    try {
      long value = Long.parseLong(Files.readString(file));
      if (isSlow) {
        begun.release();
        finished.acquire();
      }
      Thread.sleep(5);
      Path next = Files.writeString(Files.createTempFile(file.getParent(), "next", ""), "" + (value + 1));
      Files.move(next, file, ATOMIC_MOVE);
    } finally {
      release(lock);
    }
    done.incrementAndGet();
    return null;
  }

  private boolean acquire() {
    try {
      lock.lock();
      return true;
    } catch (RedisException failure) {
      count(failure);
      return false;
    }
  }

  private void release(RLock held) {
    try {
      held.unlock();
    } catch (RuntimeException failure) {
      count(failure);
    }
  }

  private void count(RuntimeException failure) {
    System.err.println(failure);
    (failure instanceof RedisResponseTimeoutException ? timeouts : failures).incrementAndGet();
  }
}
