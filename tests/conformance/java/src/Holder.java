import java.time.Duration;
import java.util.concurrent.Executors;
import redlock.proxy.LockRequest;
import redlock.proxy.RedlockClient;

/** Leads with the Java package. */
final class Holder {
  public static void main(String[] args) throws InterruptedException {
    var locks = RedlockClient.create(System.getenv("PROXIES").split(","));
    var request = LockRequest.of(System.getenv("KEY"));
    var term = locks.campaign(request.ttl(Duration.ofSeconds(15)), "me");
    var waiters = Executors.newCachedThreadPool();
    for (int count = Integer.parseInt(System.getenv("WAITERS")); count > 0; count--) {
      waiters.submit(() -> locks.acquire(request));
    }

    for (long pause = 1_000 * Long.parseLong(System.getenv("BLOCK_S")); ; pause = 200) {
      long began = System.currentTimeMillis();
      term.check();
      System.out.println(began);
      Thread.sleep(pause);
    }
  }
}
