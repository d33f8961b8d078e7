import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.lettuce.core.RedisClient;
import io.lettuce.core.api.sync.RedisCommands;
import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.FutureTask;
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
  void badRequestsAreNotRetried() {
    var lock = LockRequest.of("bad");
    var forever = ChronoUnit.FOREVER.getDuration();
    for (var request : List.of(lock.permits(0), lock.ttl(forever).waitAtMost(forever))) {
      var error = assertThrows(RedlockException.class, () -> locks.acquire(request));
      assertTrue(error.getMessage().contains("ERR"), error.getMessage());
    }
    assertThrows(IllegalArgumentException.class, () -> lock.fenced().shared());
    assertThrows(IllegalArgumentException.class, () -> lock.ttl(Duration.ofMillis(30)));

    for (String url : List.of("localhost:1", "redis://:secret@localhost:x", "redis://:secret @")) {
      var error = assertThrows(IllegalArgumentException.class, () -> RedlockClient.create(url));
      assertFalse(error.toString().contains("secret"));
    }
  }

  @Test
  void wrongPasswordsAreNotRetried() {
    for (String login : List.of("//", "//:wrong@")) {
      try (var stranger = RedlockClient.create(Rig.PROXY.replaceFirst("//.*@", login))) {
        var error =
            assertThrows(RedlockException.class, () -> stranger.acquire(LockRequest.of("login")));
        assertTrue(error.getMessage().matches(".*(NOAUTH|WRONGPASS).*"), error.getMessage());
      }
    }
  }

  @Test
  void anotherThreadClosesTheTermEvenIfInterrupted() throws Exception {
    Executor threads = task -> new Thread(task).start();
    if (Runtime.version().feature() >= 21) {
      var factory = Executors.class.getMethod("newVirtualThreadPerTaskExecutor");
      threads = (Executor) factory.invoke(null);
    }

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
        var client = RedlockClient.create(relay.url(), Rig.PROXY)) {
      client.acquire(Rig.lasting("past").waitAtMost(Duration.ZERO)).close();
      Rig.assertFree(locks, "past");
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
      client.acquire(LockRequest.of("left").ttl(Rig.SHORT_TTL)).closeAfter(Duration.ofHours(1));
    }
    Rig.assertHeld(locks, "left", Rig.BEYOND_TTL);
  }

  private static void takeOver(String key, Term term) {
    assertEquals(2, Raw.RLOCK.call(operator, key, "60000", "OWNER", term.owner()).size());
  }
}
