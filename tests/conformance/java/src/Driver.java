import static java.util.concurrent.TimeUnit.MILLISECONDS;

import io.lettuce.core.RedisURI;
import io.lettuce.core.SslOptions;
import java.io.BufferedReader;
import java.io.File;
import java.io.IOException;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import redlock.proxy.LockRequest;
import redlock.proxy.RedlockClient;
import redlock.proxy.RedlockException;
import redlock.proxy.Term;

/** Takes and releases locks with the Java package, as its input says. */
final class Driver {
  public static void main(String[] args) throws IOException {
    var locks = connect(System.getenv("PROXIES").split(","));
    Map<String, Job> jobs = new HashMap<>();
    var input = new BufferedReader(new InputStreamReader(System.in));
    for (String line = input.readLine(); line != null; line = input.readLine()) {
      String[] words = line.split(" ");
      switch (words[0]) {
        case "take" -> jobs.compute(words[1], (name, previous) -> new Job(locks, words)).start();
        case "give" -> jobs.get(words[1]).done.complete(null);
        case "detach" -> jobs.get(words[1]).detach();
        case "cancel" -> jobs.get(words[1]).interrupt();
        case "leader" -> System.out.println(words[1] + " " + leader(locks, words[2]));
        case "observe" -> new Thread(() -> observe(locks, words[1], words[2])).start();
        case "validity" -> System.out.println(words[1] + " " + jobs.get(words[1]).validityMs());
        default -> System.out.println(words[1] + " " + Thread.activeCount());
      }
    }
    System.exit(0);
  }

  private static RedlockClient connect(String[] addresses) {
    String trusted = System.getenv("SSL_CERT_FILE");
    boolean needsTrust = addresses[0].startsWith("rediss:") && !addresses[0].contains("ca_file");
    if (trusted == null || !needsTrust) {
      return RedlockClient.create(addresses);
    }

    var tls = SslOptions.builder().trustManager(new File(trusted)).build();
    return RedlockClient.create(Stream.of(addresses).map(RedisURI::create).toList(), tls);
  }

  private static void observe(RedlockClient locks, String job, String election) {
    try {
      locks.observe(election, leader -> System.out.println(job + " " + leader.orElse("none")));
    } catch (InterruptedException | RedlockException e) {
      System.out.println(job + " failed " + e);
    }
  }

  private static String leader(RedlockClient locks, String election) {
    try {
      return locks.leader(election).orElse("none");
    } catch (InterruptedException | RedlockException e) {
      return e.toString();
    }
  }

  private static final class Job extends Thread {
    final CompletableFuture<Void> done = new CompletableFuture<>();

    private final RedlockClient locks;
    private final LockRequest request;
    /** The token to resume, or null. */
    private final String token;

    private final long patienceMs;
    private final boolean isWatching;
    private volatile Term held;

    Job(RedlockClient locks, String[] words) {
      super(words[1]);
      this.locks = locks;
      var exclusive = LockRequest.of(words[2].split(",")).ttl(millis(words[3]));
      if (words.length > 6 && !words[6].equals("0")) {
        exclusive = exclusive.holdAtMost(millis(words[6]));
      }
      token = words.length > 7 ? words[7].replace('|', '\n') : null;
      request =
          switch (words[4]) {
            case "once" -> exclusive.waitAtMost(Duration.ZERO);
            case "fenced" -> exclusive.fenced();
            case "shared" -> exclusive.shared();
            case "permits" -> exclusive.permits(2);
            default -> exclusive;
          };
      patienceMs = Long.parseLong(words[5]);
      isWatching = words[4].equals("watch");
    }

    private static Duration millis(String word) {
      return Duration.ofMillis(Long.parseLong(word));
    }

    void detach() {
      String text = held.detach().replace('\n', '|');
      System.out.println(getName() + " detached " + held.owner() + " " + text);
      done.complete(null);
    }

    long validityMs() {
      return held.validity().toMillis();
    }

    @Override
    public void run() {
      CompletableFuture.delayedExecutor(patienceMs, MILLISECONDS, Runnable::run)
          .execute(this::interrupt);
      try (Term term = token == null ? locks.acquire(request) : locks.resume(request, token)) {
        held = term;
        System.out.println(getName() + " held");
        term.onLost(loss -> onLost());
        done.join();
      } catch (InterruptedException | RedlockException e) {
        System.out.println(getName() + " failed " + e + ", caused by " + e.getCause());
        return;
      }
      System.out.println(getName() + " released");
    }

    private void onLost() {
      if (isWatching) {
        System.out.println(getName() + " lost");
        done.join();
      } else {
        done.complete(null);
      }
    }
  }
}
