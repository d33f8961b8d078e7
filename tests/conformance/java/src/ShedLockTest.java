import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.lettuce.core.RedisClient;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.UUID;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.LockException;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import redlock.proxy.LockRequest;
import redlock.proxy.RedlockClient;
import redlock.proxy.Term;
import redlock.proxy.shedlock.RedlockProvider;

/** What the providers for ShedLock leave on the primaries, in case their host is cut off. */
abstract class ShedLockTest {
  private static final Duration AT_MOST = Duration.ofMinutes(10);
  private static final Duration TOO_LONG = Duration.ofDays(32);

  private final String name = UUID.randomUUID().toString();
  private final RedlockClient locks = RedlockClient.create(Rig.PROXY);
  private final RedlockProvider provider = new RedlockProvider(locks);

  @AfterEach
  void close() {
    locks.close();
  }

  @Test
  void theLockLastsForTheMaximumWithoutRenewals() {
    SimpleLock lock = provider.lock(task(AT_MOST, Duration.ZERO)).orElseThrow();
    assertLastsForTheMaximum();
    assertTrue(RedlockProvider.renewing(locks).lock(task(AT_MOST, Duration.ZERO)).isEmpty());
    lock.unlock();
  }

  @Test
  void renewingRespectsTasksThatHaveOnlyTheirLongLock() throws Exception {
    RedlockProvider renewing = RedlockProvider.renewing(locks);
    Term running = locks.acquire(LockRequest.of("shedlock:" + name + "#running"));
    assertTrue(renewing.lock(task(AT_MOST, Duration.ZERO)).isEmpty());

    running.close();
    renewing.lock(task(AT_MOST, Duration.ZERO)).orElseThrow().unlock();
  }

  @Test
  void anExtensionLastsWithoutRenewalsOrFails() {
    SimpleLock brief = provider.lock(task(Duration.ofSeconds(20), Duration.ZERO)).orElseThrow();
    SimpleLock extended = brief.extend(AT_MOST, Duration.ZERO).orElseThrow();
    assertLastsForTheMaximum();

    var error = assertThrows(LockException.class, () -> extended.extend(TOO_LONG, Duration.ZERO));
    assertTrue(error.getMessage().contains("max_long_ttl_ms"), error.getMessage());
    extended.unlock();
  }

  @Test
  void theMaximumEndsWithTheTaskEvenBeforeTheMinimum() {
    provider.lock(task(AT_MOST, LockRequest.DEFAULT_TTL)).orElseThrow().unlock();
    assertEquals("free", inspectRunning("state"));
    assertTrue(provider.lock(task(AT_MOST, Duration.ZERO)).isEmpty());
  }

  @Test
  void onlyRenewingAllowsMoreThanTheMaximumTtl() {
    var error = assertThrows(LockException.class, () -> provider.lock(task(TOO_LONG, AT_MOST)));
    assertTrue(error.getMessage().matches(".*MAXTTL.*renewing.*"), error.getMessage());

    RedlockProvider.renewing(locks).lock(task(TOO_LONG, Duration.ZERO)).orElseThrow().unlock();
  }

  @Test
  void anExtensionJustAboveOneMinuteSucceeds() {
    SimpleLock brief = provider.lock(task(Duration.ofSeconds(20), Duration.ZERO)).orElseThrow();
    brief.extend(Duration.ofSeconds(61), Duration.ZERO).orElseThrow().unlock();
  }

  @Test
  void theMinimumOfOneDayOutlastsTheClientByOnlySeconds() {
    Duration day = Duration.ofDays(1);
    try (var client = RedlockClient.create(Rig.PROXY)) {
      RedlockProvider.renewing(client).lock(task(day, day)).orElseThrow().unlock();
    }
    Duration left = Duration.ofMillis((Long) inspect("shedlock:" + name, "ttl"));
    assertTrue(left.minus(day).abs().compareTo(Duration.ofMinutes(2)) < 0, "the ttl is " + left);
  }

  @Test
  void failingRenewalsInterruptTheTaskWhileItsLockIsValid() throws Exception {
    Duration ttl = Duration.ofSeconds(18);
    try (var relay = Rig.Faulty.start("hold", "EXTEND");
        var client = RedlockClient.create(relay.url())) {
      // This lock is older, so it ends first.
      Term witness = client.acquire(LockRequest.of(name).ttl(ttl));
      RedlockProvider.renewing(client, "shedlock", ttl).lock(task(TOO_LONG, Duration.ZERO));

      assertThrows(InterruptedException.class, () -> Thread.sleep(Rig.PATIENCE.toMillis()));
      assertTrue(witness.isHeld());
    }
  }

  private LockConfiguration task(Duration atMost, Duration atLeast) {
    return new LockConfiguration(Instant.now(), name, atMost, atLeast);
  }

  private void assertLastsForTheMaximum() {
    long ttlMillis = (Long) inspectRunning("ttl");
    assertTrue(ttlMillis > AT_MOST.toMillis() / 2, "the ttl is " + ttlMillis);
  }

  private Object inspectRunning(String field) {
    return inspect("shedlock:" + name + "#running", field);
  }

  private static Object inspect(String key, String field) {
    RedisClient lettuce = RedisClient.create(Rig.PROXY);
    try {
      List<Object> fields = Raw.RINSPECT.call(lettuce.connect().sync(), key);
      return fields.get(fields.indexOf(field) + 1);
    } finally {
      lettuce.shutdown();
    }
  }
}
