import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.mockito.Mockito.doThrow;
import static org.mockito.Mockito.mock;
import static org.mockito.Mockito.when;

import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.regex.Pattern;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.context.annotation.Bean;
import org.springframework.data.redis.connection.jedis.JedisConnectionFactory;
import org.springframework.data.redis.core.StringRedisTemplate;
import redlock.proxy.LockLostException;
import redlock.proxy.LockRequest;
import redlock.proxy.NotAcquiredException;
import redlock.proxy.RedlockClient;
import redlock.proxy.RedlockException;
import redlock.proxy.Term;

/** The package with an application's own addresses, certificates, Redis client and mocks. */
abstract class GuestTest {
  @TempDir private static Path folder;
  private static Rig.OwnProxy proxy;
  private static String plainPort;
  private static String tlsPort;
  /** It requires a client certificate. */
  private static String mutualPort;

  /** An application whose own Redis client is Boot's choice. */
  @EnableAutoConfiguration
  static class DataApplication {
    @Bean
    RedlockClient locks(@Value("${REDLOCK_PROXY_URL}") String addresses) {
      return RedlockClient.create(addresses);
    }
  }

  @BeforeAll
  static void startProxy() throws Exception {
    Certificate.issue(folder);
    String tls = "rediss://127.0.0.1:0/?" + identity();
    proxy =
        Rig.OwnProxy.start(
            "--listen=127.0.0.1:0",
            "--listen=" + tls,
            "--listen=" + tls + "&client_ca_file=" + folder.resolve("cert.pem"),
            "--listen=unix:" + folder.resolve("proxy.sock"));
    plainPort = proxy.nextPort();
    tlsPort = proxy.nextPort();
    mutualPort = proxy.nextPort();
  }

  @AfterAll
  static void stopProxy() {
    proxy.close();
  }

  @Test
  void jedisStaysWithTheSettingOfTheReadme() throws Exception {
    Path readme = Path.of(System.getenv("HERE"), "../../clients/java/README.md");
    var setting = Pattern.compile("```properties\\n(.*)\\n```").matcher(Files.readString(readme));
    assertTrue(setting.find());

    String url = "rediss://localhost:" + tlsPort;
    String[] arguments = {
      "--" + setting.group(1),
      "--spring.main.banner-mode=off",
      "--spring.data.redis.url=" + url,
      "--spring.data.redis.timeout=" + Rig.PATIENCE,
      "--spring.data.redis.ssl.bundle=own",
      "--spring.ssl.bundle.pem.own.truststore.certificate=file:" + folder.resolve("cert.pem"),
      "--REDLOCK_PROXY_URL=" + url + trusting()
    };
    try (var application = SpringApplication.run(DataApplication.class, arguments);
        var term = application.getBean(RedlockClient.class).acquire(Rig.lasting("jedis"))) {
      var data = application.getBean(StringRedisTemplate.class);
      assertInstanceOf(JedisConnectionFactory.class, data.getConnectionFactory());
      data.opsForValue().set("holder", term.owner());
      assertEquals(term.owner(), data.opsForValue().get("holder"));
    }
  }

  @Test
  void everyFormOfAddressReachesTheProxy() throws Exception {
    var addresses =
        List.of(
            "127.0.0.1:" + plainPort,
            "unix:" + folder.resolve("proxy.sock"),
            "unix://" + folder.resolve("proxy.sock"),
            "unix:" + folder.resolve("none") + ", localhost:" + plainPort,
            "rediss://localhost:" + tlsPort + "," + Rig.PROXY,
            "rediss://localhost:" + tlsPort + trusting(),
            "rediss://127.0.0.1:" + tlsPort + trusting() + "&server_name=localhost",
            "rediss://127.0.0.1:" + tlsPort + "/?insecure_skip_verify=true",
            "rediss://localhost:" + mutualPort + trusting() + "&" + identity());
    for (String address : addresses) {
      try (var client = RedlockClient.create(address)) {
        Rig.assertFree(client, "form");
      }
    }
  }

  @Test
  void untrustedMisnamedAndMissingCertificatesAreRefused() {
    var once = LockRequest.of("refused").waitAtMost(Duration.ZERO);
    var addresses =
        List.of(
            "rediss://localhost:" + tlsPort,
            "rediss://127.0.0.1:" + tlsPort + trusting(),
            "rediss://localhost:" + mutualPort + trusting());
    for (String address : addresses) {
      try (var client = RedlockClient.create(address)) {
        assertThrows(RedlockException.class, () -> client.acquire(once), address);
      }
    }
  }

  @Test
  void mockitoStubsRequestsAndExceptions() throws Exception {
    var client = mock(RedlockClient.class);
    var term = mock(Term.class);
    when(client.acquire(LockRequest.of("held"))).thenThrow(new NotAcquiredException("held"));
    when(client.acquire(LockRequest.of("away"))).thenThrow(new RedlockException("away"));
    when(client.acquire(LockRequest.of("lost"))).thenReturn(term);
    doThrow(new LockLostException("lost")).when(term).check();

    assertThrows(NotAcquiredException.class, () -> client.acquire(LockRequest.of("held")));
    assertThrows(RedlockException.class, () -> client.acquire(LockRequest.of("away")));
    assertThrows(LockLostException.class, client.acquire(LockRequest.of("lost"))::check);
  }

  private static String identity() {
    return "cert_file=%s/cert.pem&key_file=%<s/key.pem".formatted(folder);
  }

  private static String trusting() {
    return "/?ca_file=" + folder.resolve("cert.pem");
  }
}
