import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.lettuce.core.RedisClient;
import io.lettuce.core.api.sync.RedisCommands;
import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.FutureTask;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import redlock.proxy.LockLostException;
import redlock.proxy.LockRequest;
import redlock.proxy.NotAcquiredException;
import redlock.proxy.RedlockClient;
import redlock.proxy.RedlockException;
import redlock.proxy.Term;

/** The client's options, deadlines and cleanup. The scenarios cover renewals under faults. */
final class ClientTest {
  private static final RedlockClient locks = RedlockClient.create(Rig.PROXY);
  private static final RedisCommands<String, String> operator =
      RedisClient.create(Rig.PROXY).connect().sync();

  @Test
  void twoKeysOutliveTheirTtlAndAreNotReentrant() throws Exception {
    Term term = locks.acquire(LockRequest.of("ä", "b").ttl(Rig.SHORT_TTL));
    Rig.assertHeld(locks, "ä", Rig.BEYOND_TTL);
    assertThrows(IllegalStateException.class, term::fence);

    term.close();
    term.close();
    assertEquals(Duration.ZERO, term.validity());
    assertFalse(term.isBroken());
  }

  @Test
  void readersAndPermitsAreHeldTogether() throws Exception {
    var permit = Rig.lasting("permits").permits(2);
    for (var request : List.of(Rig.lasting("readers").shared(), permit)) {
      locks.acquire(request);
      locks.acquire(request);
    }
    Rig.assertHeld(locks, "readers", Duration.ZERO);
    assertThrows(NotAcquiredException.class, () -> locks.acquire(permit.waitAtMost(Duration.ZERO)));
  }

  @Test
  void aDetachedLockHasItsFullTtlDespiteALimit() throws Exception {
    var request = Rig.lasting("capped").ttl(Duration.ofHours(1)).holdAtMost(Rig.PATIENCE);
    locks.acquire(request).detach();
    assertTrue(ttlOf("capped").compareTo(Duration.ofMinutes(30)) > 0);
  }

  @Test
  void aRefusedResumeDoesNotGiveItsTtlToSomeKeys() throws Exception {
    String token = locks.acquire(Rig.lasting("some").ttl(Duration.ofMinutes(1))).detach();
    var both = LockRequest.of("some", "rest").ttl(Duration.ofHours(1));
    assertThrows(LockLostException.class, () -> locks.resume(both, token));
    assertTrue(ttlOf("some").compareTo(Duration.ofMinutes(1)) <= 0);
  }

  @Test
  void aTokenIsNotNullAndHasAnyWhitespaceBeforeItsFence() throws Exception {
    var request = Rig.lasting("forms").fenced();
    String token = locks.acquire(request).detach();
    for (String space : List.of(" ", "\t", " \r\n ")) {
      assertEquals(token, locks.resume(request, token.replace("\n", space)).detach());
    }
    var error = assertThrows(NullPointerException.class, () -> locks.resume(request, null));
    assertTrue(error.getMessage().startsWith("the token is null"));
  }

  @Test
  void followersSeeEachLeader() throws Exception {
    long fence = 0;
    for (String value : List.of("höst:1#a", "x".repeat(183))) {
      try (Term term = locks.campaign(Rig.lasting("leader"), value)) {
        assertEquals(Optional.of(value), locks.leader("leader"));
        assertTrue(term.fence() > fence);
        fence = term.fence();
      }
      assertEquals(Optional.empty(), locks.leader("leader"));
    }
  }

  @Test
  void observersSeeEachChangeOnceAndOutlastOutages() throws Exception {
    var seen = new LinkedBlockingQueue<Optional<String>>();
    try (var relay = Rig.Faulty.start("hold", "RLOCK")) {
      var client = RedlockClient.create(relay.url());
      Callable<Void> observe =
          () -> {
            client.observe("observed", seen::add);
            return null;
          };
      final var observer = Rig.spawn(observe);
      assertEquals(Optional.empty(), seen.take());
      final Term first = locks.campaign(Rig.lasting("observed"), "first");
      assertEquals(Optional.of("first"), seen.take());

      // The first request starts the outage, and the others outlast one of the observer's.
      var brief = Rig.lasting("outage").waitAtMost(Duration.ofMillis(1));
      assertThrows(RedlockException.class, () -> client.acquire(brief));
      assertThrows(RedlockException.class, () -> client.leader("observed"));
      relay.resume();
      first.close();
      assertEquals(Optional.empty(), seen.take());

      client.close();
      var error = assertThrows(ExecutionException.class, observer::get);
      assertInstanceOf(IllegalStateException.class, error.getCause());
    }
  }

  @Test
  void requestsWithTheSameKeysAndOptionsAreEqual() {
    var hour = Duration.ofHours(1);
    Supplier<List<LockRequest>> variants =
        () -> {
          var plain = LockRequest.of("a");
          return List.of(
              plain, LockRequest.of("a", "b"), plain.ttl(hour), plain.waitAtMost(hour),
              plain.holdAtMost(hour), plain.fenced(), plain.shared(), plain.permits(2),
              plain.permits(3));
        };
    assertEquals(Set.copyOf(variants.get()), Set.copyOf(variants.get()));
    assertEquals(1, variants.get().stream().filter(LockRequest.of("a")::equals).count());
    assertNotEquals(LockRequest.of("a").permits(2), LockRequest.of("a").permits(3));
  }

  @Test
  void badRequestsAreNotRetried() {
    var lock = LockRequest.of("bad");
    var forever = ChronoUnit.FOREVER.getDuration();
    for (var request : List.of(lock.permits(0), lock.ttl(forever).waitAtMost(forever))) {
      var error = assertThrows(RedlockException.class, () -> locks.acquire(request));
      assertTrue(error.getMessage().contains("ERR"), error.getMessage());
    }
    assertThrows(IllegalArgumentException.class, () -> lock.fenced().shared());
    assertThrows(IllegalArgumentException.class, () -> lock.ttl(Duration.ofMillis(30)));

    var urls =
        List.of(
            "",
            "localhost",
            "redis://:secret@localhost:x",
            "redis://:secret @",
            "unix:relative",
            "unix://:secret@/path",
            "rediss://:secret@localhost:1/?ca_file=/none");
    for (String url : urls) {
      var error = assertThrows(IllegalArgumentException.class, () -> RedlockClient.create(url));
      assertFalse(error.toString().contains("secret"));
    }
  }

  @Test
  void wrongPasswordsAreNotRetried() {
    for (String login : List.of("//", "//:wrong@", "//:with,comma@")) {
      try (var stranger = RedlockClient.create(Rig.PROXY.replaceFirst("//.*@", login))) {
        var error =
            assertThrows(RedlockException.class, () -> stranger.acquire(LockRequest.of("login")));
        assertTrue(error.getMessage().matches(".*(NOAUTH|WRONGPASS).*"), error.getMessage());
        assertThrows(RedlockException.class, () -> stranger.observe("login", leader -> {}));
      }
    }
  }

  @Test
  void anotherThreadClosesTheTermEvenIfInterrupted() throws Exception {
    Executor threads = Thread::startVirtualThread;
    var taken = new FutureTask<>(() -> locks.acquire(Rig.lasting("threads")));
    threads.execute(taken);
    Term term = taken.get();
    Supplier<Boolean> close =
        () -> {
          Thread.currentThread().interrupt();
          term.close();
          return Thread.interrupted();
        };
    assertTrue(CompletableFuture.supplyAsync(close, threads).get());
    Rig.assertFree(locks, "threads");
  }

  @Test
  void renewalsReportBrokenLocksAndIgnoreBlockedCallbacks() throws Exception {
    Term bystander = locks.acquire(LockRequest.of("bystander").ttl(Rig.SHORT_TTL));
    Term term = locks.acquire(LockRequest.of("renewed").ttl(Rig.SHORT_TTL));
    var callback =
        new FutureTask<>(() -> Rig.assertHeld(locks, "bystander", Rig.BEYOND_TTL), bystander);
    term.onLost(loss -> callback.run());

    takeOver("renewed", term);
    callback.get().close();
    assertTrue(term.isBroken());
    assertThrows(LockLostException.class, term::close);
  }

  @Test
  void noLossWaitsForAnotherCallback() throws Exception {
    var running = new CountDownLatch(3);
    var callbacks = new ArrayList<FutureTask<Boolean>>();
    for (int number = 0; number < 3; number++) {
      var callback = new FutureTask<>(() -> running.await(Rig.PATIENCE.toSeconds(), SECONDS));
      callbacks.add(callback);
      var request = Rig.lasting("news" + number).holdAtMost(Duration.ofSeconds(1));
      Consumer<LockLostException> block =
          loss -> {
            running.countDown();
            callback.run();
          };
      locks.acquire(request).onLost(block);
    }
    for (var callback : callbacks) {
      assertTrue(callback.get());
    }
  }

  @Test
  void hundredsOfCallbacksMayBlock() throws Exception {
    var running = new CountDownLatch(200);
    var finish = new CompletableFuture<Void>();
    try (var client = RedlockClient.create(Rig.PROXY)) {
      Term term = client.acquire(Rig.lasting("blocking").holdAtMost(Duration.ofSeconds(1)));
      for (int number = 0; number < 200; number++) {
        term.onLost(
            loss -> {
              running.countDown();
              finish.join();
            });
      }
      assertTrue(running.await(Rig.PATIENCE.toSeconds(), SECONDS));
    } finally {
      finish.complete(null);
    }
  }

  @Test
  void briefCallbacksShareTheirThreads() throws Exception {
    var done = new CountDownLatch(2000);
    var threads = new HashSet<Thread>();
    Consumer<LockLostException> log =
        loss -> {
          synchronized (threads) {
            threads.add(Thread.currentThread());
            LockSupport.parkNanos(1_000_000);
          }
          done.countDown();
        };

    try (var client = RedlockClient.create(Rig.PROXY)) {
      Term term = client.acquire(Rig.lasting("brief").holdAtMost(Duration.ofSeconds(1)));
      for (int number = 0; number < 2000; number++) {
        term.onLost(log);
      }
      assertTrue(done.await(Rig.PATIENCE.toSeconds(), SECONDS));
    }
    assertTrue(threads.size() < 1000, threads.size() + " threads");
  }

  @Test
  void closingLostTermsDoesNotWaitForTheRelease() throws Exception {
    try (var relay = Rig.Faulty.start("hold", "UNLOCK");
        var client = RedlockClient.create(relay.url())) {
      final Term held = client.acquire(Rig.lasting("waits"));
      Term lost = client.acquire(LockRequest.of("hurries").ttl(Rig.SHORT_TTL));
      takeOver("hurries", lost);
      Rig.eventually(lost::isBroken);

      // The held term's release waits for its reply, and starts first.
      var slow = Rig.spawn(Executors.callable((Runnable) held::close));
      Rig.eventually(() -> !held.isHeld());
      assertThrows(LockLostException.class, lost::close);
      assertFalse(slow.isDone());
      relay.resume();
    }
  }

  @Test
  void releasesReportBrokenLocksUnlessRepeated() throws Exception {
    Term broken = locks.acquire(Rig.lasting("released", "intact"));
    takeOver("released", broken);
    broken.close();
    Rig.eventually(broken::isBroken);

    try (var relay = Rig.Faulty.start("drop", "UNLOCK");
        var client = RedlockClient.create(relay.url())) {
      Term term = client.acquire(Rig.lasting("repeated"));
      term.close();
      assertFalse(term.isBroken());
    }
  }

  @Test
  void waitsEndWhileTheProxyIsSilentAndLeaveNoLock() throws Exception {
    locks.acquire(Rig.lasting("taken"));
    for (var keyAndWord : Map.of("silent", "RLOCK", "taken", "WAIT").entrySet()) {
      try (var relay = Rig.Faulty.start("hold", keyAndWord.getValue());
          var client = RedlockClient.create(relay.url())) {
        var longer =
            Rig.spawn(() -> locks.acquire(Rig.lasting("taken").waitAtMost(Rig.BEYOND_TTL)));
        var request = Rig.lasting(keyAndWord.getKey()).waitAtMost(Duration.ofSeconds(1));
        assertThrows(RedlockException.class, () -> client.acquire(request));
        assertFalse(longer.isDone());

        relay.resume();
        Rig.assertFree(locks, "silent");
      }
    }
  }

  @Test
  void requestsThatDoNotWaitGetPastSilentProxies() throws Exception {
    try (var relay = Rig.Faulty.start("hold", "RLOCK");
        var second = Rig.Faulty.start("hold", "RLOCK");
        var client = RedlockClient.create(relay.url(), second.url(), Rig.PROXY)) {
      client.acquire(Rig.lasting("past").waitAtMost(Duration.ZERO)).close();
      Rig.assertFree(locks, "past");
    }
  }

  @Test
  void oneTryOutlastsShortWaitsButEnds() throws Exception {
    try (var relay = Rig.Faulty.start("hold", "RLOCK");
        var client = RedlockClient.create(relay.url())) {
      var once = Rig.spawn(() -> client.acquire(Rig.lasting("once").waitAtMost(Duration.ZERO)));
      var brief = Rig.lasting("brief").waitAtMost(Duration.ofSeconds(1));
      assertThrows(RedlockException.class, () -> client.acquire(brief));
      assertFalse(once.isDone());

      var error = assertThrows(ExecutionException.class, once::get);
      assertEquals(RedlockException.class, error.getCause().getClass());
    }
  }

  @Test
  void oneTryEndsAtProxiesThatKeepShuttingDown() throws Exception {
    try (var relay = Rig.Faulty.start("drain", "RLOCK");
        var client = RedlockClient.create(relay.url())) {
      var once = Rig.lasting("drained").waitAtMost(Duration.ZERO);
      assertThrows(RedlockException.class, () -> client.acquire(once));
    }
  }

  @Test
  void readersShareOneConnectionIfNoOtherCanBeOpened() throws Exception {
    try (var relay = Rig.Faulty.start("refuse", "UNLOCK");
        var client = RedlockClient.create(relay.url())) {
      var request = Rig.lasting("refused").shared();
      client.acquire(request).close();

      var once = request.waitAtMost(Duration.ZERO);
      var readers = Stream.generate(() -> Rig.spawn(() -> client.acquire(once))).limit(8).toList();
      for (var reader : readers) {
        reader.get().close();
      }
    }
  }

  @Test
  void closingTheClientEndsWaitsAndRenewalsButNotReleases() throws Exception {
    var client = RedlockClient.create(Rig.PROXY);
    final Term term = client.acquire(Rig.lasting("closing"));
    var lost = new CompletableFuture<LockLostException>();
    client.acquire(LockRequest.of("forgotten").ttl(Rig.SHORT_TTL)).onLost(lost::complete);
    var waiter = Rig.spawn(() -> client.acquire(LockRequest.of("closing")));
    Rig.assertHeld(locks, "closing", Duration.ofSeconds(1));

    client.close();
    var error = assertThrows(ExecutionException.class, waiter::get);
    assertInstanceOf(IllegalStateException.class, error.getCause());
    assertTrue(lost.get().getMessage().contains("outlived its client"));
    term.close();
    Rig.assertFree(locks, "closing");
  }

  @Test
  void delayedCloseOutlastsTheProcessAndMayExceedTheMaximumTtl() throws Exception {
    try (var relay = Rig.Faulty.start("hold", "nothing");
        var client = RedlockClient.create(relay.url())) {
      client.acquire(LockRequest.of("left").ttl(Rig.SHORT_TTL)).closeAfter(Duration.ofDays(32));
    }
    Rig.assertHeld(locks, "left", Rig.BEYOND_TTL);
  }

  private static Duration ttlOf(String key) {
    List<Object> fields = Raw.RINSPECT.call(operator, key);
    return Duration.ofMillis((Long) fields.get(fields.indexOf("ttl") + 1));
  }

  private static void takeOver(String key, Term term) {
    assertEquals(2, Raw.RLOCK.call(operator, key, "60000", "OWNER", term.owner(), "TAKEOVER").size());
  }
}
