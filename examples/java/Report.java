import io.lettuce.core.RedisClient;
import java.time.Duration;
import redlock.proxy.LockRequest;
import redlock.proxy.NotAcquiredException;
import redlock.proxy.RedlockClient;

/** Writes a report on only one host at a time, however long that takes. */
public final class Report {
  public static void main(String[] args) throws InterruptedException {
    String url = "redis://127.0.0.1:" + System.getenv().getOrDefault("PROXY_PORT", "6379");
    String report = System.getenv().getOrDefault("KEY_PREFIX", "") + "report";
    var request = LockRequest.of(report).ttl(Duration.ofSeconds(6)).waitAtMost(Duration.ZERO);

    try (var data = RedisClient.create(url).connect();
        var locks = RedlockClient.create(url);
        var term = locks.acquire(request)) {
      for (int part = 1; part <= 3; part++) {
        term.check();
        data.sync().rpush(report + ":log", term.owner() + " part " + part + " of 3");
        Thread.sleep(2_500); // the work
      }
      System.out.println("the report is written");
    } catch (NotAcquiredException e) {
      System.out.println("another host is at it");
    }
  }
}
