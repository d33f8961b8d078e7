import static java.util.concurrent.TimeUnit.NANOSECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.parallel.ResourceAccessMode.READ;

import java.lang.ref.WeakReference;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.FutureTask;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.Lock;
import net.javacrumbs.shedlock.core.LockExtender;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.provider.redis.spring.RedisLockProvider;
import net.javacrumbs.shedlock.spring.annotation.EnableSchedulerLock;
import net.javacrumbs.shedlock.spring.annotation.SchedulerLock;
import org.junit.jupiter.api.ClassOrderer;
import org.junit.jupiter.api.Nested;
import org.junit.jupiter.api.Order;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestClassOrder;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.parallel.ResourceLock;
import org.springframework.boot.SpringApplication;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.integration.leader.Context;
import org.springframework.integration.leader.DefaultCandidate;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;
import org.springframework.scheduling.concurrent.ThreadPoolTaskScheduler;
import redlock.proxy.LockLostException;
import redlock.proxy.RedlockClient;
import redlock.proxy.Term;
import redlock.proxy.shedlock.RedlockProvider;
import redlock.proxy.spring.RedlockRegistry;

/** The package in a Spring Boot application. */
@TestClassOrder(ClassOrderer.OrderAnnotation.class)
final class SpringTest {
  /** Tests with short ttls share it. Those that would delay their renewals take it alone. */
  private static final String CPU = "cpu";

  private static final RedlockClient rival = RedlockClient.create(Rig.PROXY);
  private static final ConfigurableApplicationContext context = start();
  private static final Tasks tasks = context.getBean(Tasks.class);

  /** The scheduler comes first, so that Spring by itself would destroy it last. */
  @EnableSchedulerLock(defaultLockAtMostFor = "10m")
  static class Application {
    @Bean
    ThreadPoolTaskScheduler scheduler() {
      var scheduler = new ThreadPoolTaskScheduler();
      scheduler.setWaitForTasksToCompleteOnShutdown(true);
      scheduler.setAwaitTerminationMillis(Rig.PATIENCE.toMillis());
      return scheduler;
    }

    @Bean
    RedlockClient locks() {
      return RedlockClient.create(Rig.PROXY);
    }

    @Bean
    LettuceConnectionFactory connections() {
      var server = LettuceConnectionFactory.createRedisConfiguration(System.getenv("SERVER"));
      return new LettuceConnectionFactory(server);
    }

    @Bean
    RedlockRegistry registry(RedlockClient locks) {
      return new RedlockRegistry(locks, "registry", Rig.SHORT_TTL);
    }

    /** Chooses the provider by the lock's name. */
    @Bean
    LockProvider provider(RedlockClient locks, LettuceConnectionFactory connections) {
      Map<String, LockProvider> providers =
          Map.of(
              "fixed", new RedlockProvider(locks),
              "renewing", RedlockProvider.renewing(locks, "shedlock", Rig.SHORT_TTL),
              "redis", new RedisLockProvider.Builder(connections).safeUpdate(true).build());
      return lock -> providers.get(lock.getName().split(":")[0]).lock(lock);
    }

    @Bean
    Tasks tasks() {
      return new Tasks();
    }
  }

  /** A task that ShedLock skips returns null. */
  static class Tasks {
    @SchedulerLock(name = "#{#a0}")
    public <T> T plain(String name, Callable<T> work) throws Exception {
      return work.call();
    }

    @SchedulerLock(name = "#{#a0}", lockAtLeastFor = "6s")
    public <T> T atLeast(String name, Callable<T> work) throws Exception {
      return work.call();
    }

    @SchedulerLock(name = "#{#a0}", lockAtMostFor = "6s")
    public <T> T atMost(String name, Callable<T> work) throws Exception {
      return work.call();
    }
  }

  /** As in Spring Boot, its main thread returns, and another keeps the process alive. */
  static class Service {
    public static void main(String[] args) {
      var locks = RedlockClient.create(Rig.PROXY);
      new RedlockRegistry(locks, "registry", Rig.SHORT_TTL).obtain("service").lock();
      System.out.println("locked");
      new Thread(new FutureTask<>(System.in::read)).start();
    }
  }

  /** What all providers must do. The times exceed the ttl of the one that renews. */
  @ResourceLock(value = CPU, mode = READ)
  abstract static class ShedLock {
    private final String name;
    private final Instant began = Instant.now();

    ShedLock(String provider) {
      name = provider + ":" + UUID.randomUUID();
    }

    @Test
    void rivalsAreSkippedOnlyWhileTheTaskRuns() throws Exception {
      assertFalse(tasks.plain(name, this::rivalRuns));
      assertTrue(rivalRuns());
    }

    @Test
    void theLockOutlastsShortTasks() throws Exception {
      assertTrue(tasks.atLeast(name, () -> true));
      assertFreeAfter(6);
    }

    @Test
    void longTasksLoseTheLockButDoNotFail() throws Exception {
      assertTrue(tasks.atMost(name, () -> assertFreeAfter(6)));
    }

    @Test
    void lostLocksCannotBeExtended() {
      Callable<Boolean> task = () -> assertFreeAfter(6) && extend(9, 0);
      // After a failed extension, ShedLock refuses its own unlock, which hides the first exception.
      var error = assertThrows(IllegalStateException.class, () -> tasks.atMost(name, task));
      assertTrue(error.getMessage().contains("is not valid"), error.getMessage());
    }

    @Test
    void extensionsRaiseTheMaximum() throws Exception {
      assertTrue(tasks.atMost(name, () -> extend(9, 0) && assertFreeAfter(9)));
    }

    @Test
    void extensionsLowerTheMaximum() throws Exception {
      assertTrue(tasks.plain(name, () -> extend(3, 0) && assertFreeAfter(3)));
    }

    @Test
    void extensionsRaiseTheMinimum() throws Exception {
      assertTrue(tasks.plain(name, () -> extend(50, 6)));
      assertFreeAfter(6);
    }

    @Test
    void extensionsRemoveTheMinimum() throws Exception {
      assertTrue(tasks.atLeast(name, () -> extend(50, 0)));
      assertTrue(rivalRuns());
    }

    private boolean extend(int atMostSeconds, int atLeastSeconds) {
      LockExtender.extendActiveLock(
          Duration.ofSeconds(atMostSeconds), Duration.ofSeconds(atLeastSeconds));
      return true;
    }

    private boolean rivalRuns() throws Exception {
      return Rig.spawn(() -> tasks.plain(name, () -> true)).get() != null;
    }

    private boolean assertFreeAfter(int seconds) throws Exception {
      Rig.eventually(this::rivalRuns);
      // ShedLock truncates its times to milliseconds.
      Duration held = Duration.between(began, Instant.now()).plusMillis(2);
      assertTrue(held.toSeconds() >= seconds, "it was free after " + held);
      return true;
    }
  }

  @Nested
  final class FixedProvider extends ShedLock {
    FixedProvider() {
      super("fixed");
    }
  }

  @Nested
  final class RenewingProvider extends ShedLock {
    RenewingProvider() {
      super("renewing");
    }
  }

  @Nested
  @ResourceLock(value = CPU, mode = READ)
  final class Outages extends ShedLockTest {}

  @Nested
  final class RedisProvider extends ShedLock {
    RedisProvider() {
      super("redis");
    }
  }

  @Nested
  @Order(Order.DEFAULT + 1)
  @ResourceLock(CPU)
  final class Guest extends GuestTest {}

  /** The example of docs/clients.md. */
  @Nested
  @Order(Order.DEFAULT + 2)
  @ResourceLock(CPU)
  final class Example extends ReportTest {}

  @Test
  @ResourceLock(value = CPU, mode = READ)
  void registryLocksAreRenewedAndBelongToTheirThread() throws Exception {
    var registry = context.getBean(RedlockRegistry.class);
    Lock lock = registry.obtain("a");
    Thread.currentThread().interrupt();
    lock.lock();
    assertTrue(Thread.interrupted());

    assertTrue(registry.obtain("a").tryLock());
    lock.unlock();
    assertFalse(Rig.spawn(() -> lock.tryLock(Rig.BEYOND_TTL.toSeconds(), SECONDS)).get());
    Rig.spawn(() -> assertThrows(IllegalStateException.class, lock::unlock)).get();
    lock.unlock();
    Rig.assertFree(rival, "registry:a");
  }

  @Test
  void theRegistryHasOneLockForEachKeyThatIsInUse() throws Exception {
    var registry = new RedlockRegistry(rival, "equal");
    Lock lock = registry.obtain("a");
    var unused = new WeakReference<>(registry.obtain("b"));
    Rig.eventually(
        () -> {
          System.gc();
          return unused.refersTo(null);
        });

    assertSame(lock, registry.obtain("a"));
    assertNotEquals(lock, registry.obtain("b"));
    assertNotEquals(lock, new RedlockRegistry(rival, "equal").obtain("a"));
    var error = assertThrows(IllegalStateException.class, lock::unlock);
    assertEquals("You do not own lock at equal:a", error.getMessage());
  }

  @Test
  @ResourceLock(value = CPU, mode = READ)
  void theLockOfAnEndedThreadLastsAsLongAsItsClient() throws Exception {
    try (var client = RedlockClient.create(Rig.PROXY)) {
      Lock lock = new RedlockRegistry(client, "registry", Rig.SHORT_TTL).obtain("ended");
      var thread = new Thread(lock::lock);
      thread.start();
      thread.join();

      Rig.assertHeld(rival, "registry:ended", Rig.BEYOND_TTL);
    }
    Rig.assertFree(rival, "registry:ended");
  }

  @Test
  @ResourceLock(CPU)
  void theLockOfTheMainThreadLastsAsLongAsTheProcess() throws Exception {
    Process service = new ProcessBuilder("java", "@boot3", Service.class.getName()).start();
    try {
      assertEquals("locked", service.inputReader().readLine());
      Rig.assertHeld(rival, "registry:service", Rig.BEYOND_TTL);
    } finally {
      service.destroy();
    }
    Rig.assertFree(rival, "registry:service");
  }

  @Test
  @ResourceLock(value = CPU, mode = READ)
  void nestedTriesDoNotSucceedWithinTheirWaitOfTheLoss() throws Exception {
    var client = RedlockClient.create(Rig.PROXY);
    Lock lock = new RedlockRegistry(client, "registry", Rig.SHORT_TTL).obtain("heartbeat");
    lock.lock();
    client.close();

    long heartbeat = SECONDS.toNanos(1);
    var promised = new AtomicLong(System.nanoTime());
    Executable beat =
        () -> {
          for (long began = System.nanoTime(); ; began = System.nanoTime()) {
            assertTrue(lock.tryLock(heartbeat, NANOSECONDS));
            promised.set(began + heartbeat);
            lock.unlock();
            Thread.sleep(50);
          }
        };
    assertThrows(LockLostException.class, beat);
    assertTrue(System.nanoTime() - promised.get() >= 0);
  }

  @Test
  @ResourceLock(value = CPU, mode = READ)
  void theLeaderIsRevokedBeforeItsSuccessorIsGranted() throws Exception {
    var events = new LinkedBlockingQueue<String>();
    // A lock outlasts its validity by 1.6 s: less than a release's timeout, but ample for a thread.
    try (var proxy = Rig.OwnProxy.start("--listen=127.0.0.1:0", "--set=clock_drift_factor=0.2")) {
      String url = "redis://127.0.0.1:" + proxy.nextPort();
      try (var relay = Rig.Faulty.start("hold", "nothing", url);
          var cutOff = RedlockClient.create(relay.url());
          var other = RedlockClient.create(url)) {
        final var first = lead(cutOff, "first", events);
        assertEquals("first is granted", events.take());
        final var second = lead(other, "second", events);

        relay.process().destroy();
        var order = List.of(events.take(), events.take());
        first.destroy();
        second.destroy();
        assertEquals(List.of("first is revoked", "second is granted"), order);
      }
    }
  }

  @Test
  @SuppressWarnings("unchecked") // The interface is generic since Spring Integration 7.
  @ResourceLock(value = CPU, mode = READ)
  void theLeaderInitiatorLeadsUntilItsLockIsLost() throws Exception {
    var client = RedlockClient.create(Rig.PROXY);
    var registry = new RedlockRegistry(client, "registry", Rig.SHORT_TTL);
    var initiator = new LockRegistryLeaderInitiator(registry, new DefaultCandidate("me", "role"));
    initiator.start();
    Rig.eventually(() -> initiator.getContext().isLeader());
    Rig.assertHeld(rival, "registry:role", Rig.BEYOND_TTL);

    client.close();
    Rig.eventually(() -> !initiator.getContext().isLeader());
    initiator.destroy();
  }

  @Test
  void theClientOutlivesTheSchedulers() throws Exception {
    var closing = start();
    var locks = closing.getBean(RedlockClient.class);
    var scheduler = closing.getBean(ThreadPoolTaskScheduler.class);
    Term term = locks.acquire(Rig.lasting("shutdown"));
    Callable<Void> lastTask =
        () -> {
          Rig.eventually(scheduler.getScheduledExecutor()::isShutdown);
          term.close();
          Rig.assertFree(locks, "shutdown");
          return null;
        };

    var outcome = scheduler.submit(lastTask);
    closing.close();
    outcome.get();
    assertThrows(IllegalStateException.class, () -> Rig.assertFree(locks, "shutdown"));
  }

  @SuppressWarnings("unchecked") // The interface is generic since Spring Integration 7.
  private static LockRegistryLeaderInitiator lead(
      RedlockClient client, String name, Queue<String> events) {
    var candidate =
        new DefaultCandidate(name, "role") {
          @Override
          public void onGranted(Context context) {
            events.add(name + " is granted");
          }

          @Override
          public void onRevoked(Context context) {
            events.add(name + " is revoked");
          }
        };
    var registry = new RedlockRegistry(client, "registry", Duration.ofSeconds(8));
    var initiator = new LockRegistryLeaderInitiator(registry, candidate);
    initiator.start();
    return initiator;
  }

  private static ConfigurableApplicationContext start() {
    return SpringApplication.run(Application.class, "--spring.main.banner-mode=off");
  }
}
