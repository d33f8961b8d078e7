import java.time.Duration;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.ApplicationRunner;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.context.annotation.Bean;
import org.springframework.data.redis.core.StringRedisTemplate;
import redlock.proxy.LockRequest;
import redlock.proxy.RedlockClient;

/** Writes a report on only one host at a time, however long that takes. */
@EnableAutoConfiguration
public class SpringReport {
  public static void main(String[] args) {
    SpringApplication.run(SpringReport.class, args).close();
  }

  @Bean
  RedlockClient locks(@Value("${spring.data.redis.url}") String url) {
    return RedlockClient.create(url);
  }

  @Bean
  ApplicationRunner write(
      RedlockClient locks, StringRedisTemplate data, @Value("${KEY_PREFIX:}report") String report) {
    return arguments -> {
      try (var term = locks.acquire(LockRequest.of(report).ttl(Duration.ofSeconds(6)))) {
        for (int part = 1; part <= 3; part++) {
          term.check();
          data.opsForList().rightPush(report + ":log", term.owner() + " part " + part + " of 3");
          Thread.sleep(2_500); // the work
        }
      }
      System.out.println("the report is written");
    };
  }
}
