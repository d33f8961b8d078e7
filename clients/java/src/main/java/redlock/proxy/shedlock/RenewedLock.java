package redlock.proxy.shedlock;

import static java.util.concurrent.TimeUnit.NANOSECONDS;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.time.Instant;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import redlock.proxy.LockLostException;
import redlock.proxy.RedlockClient;
import redlock.proxy.Term;

/** A task's lock with a short ttl. The task is interrupted before it would run without it. */
final class RenewedLock extends TaskLock {
  /** A task gets this fraction of the ttl to stop. By then, renewals have failed for half a ttl. */
  private static final int GRACE_PERIODS_PER_TTL = 6;
  /** ShedLock's clock and the lock's differ by this much at most, unless the former is stepped. */
  private static final Duration CLOCK_TOLERANCE = Duration.ofMillis(100);

  private final Term term;
  private final Watchdog watchdog;

  private RenewedLock(Term term, Watchdog watchdog, LockConfiguration configuration) {
    super(configuration);
    this.term = term;
    this.watchdog = watchdog;
  }

  /** ShedLock runs the task on the calling thread. */
  static Optional<SimpleLock> take(
      RedlockClient client, String key, Duration ttl, LockConfiguration configuration) {
    Optional<Term> acquired = acquire(client, key, ttl, configuration);
    if (acquired.isEmpty()) {
      return Optional.empty();
    }

    // After an outage, a task with a FixedLock may have only its second key.
    Optional<Term> running = Optional.empty();
    try {
      running = acquire(client, key + RUNNING, ttl, configuration);
    } finally {
      closeAfter(running.or(() -> acquired).get(), Duration.ZERO);
    }
    if (running.isEmpty()) {
      return Optional.empty();
    }

    Term term = acquired.get();
    Duration grace = ttl.dividedBy(GRACE_PERIODS_PER_TTL);
    var watchdog = new Watchdog(key, term, grace, configuration.getLockAtMostUntil());
    term.onLost(
        loss -> {
          logLoss(loss);
          watchdog.check();
        });
    watchdog.watch();
    return Optional.of(new RenewedLock(term, watchdog, configuration));
  }

  @Override
  protected void doUnlock() {
    watchdog.stop();
    closeAfter(term, until(lockConfiguration.getLockAtLeastUntil()));
  }

  @Override
  protected Optional<SimpleLock> doExtend(LockConfiguration next) {
    return watchdog.extend(next.getLockAtMostUntil())
        ? Optional.of(new RenewedLock(term, watchdog, next))
        : Optional.empty();
  }

  /** As with any provider, a task that merely outlasts {@code lockAtMostFor} is not interrupted. */
  private static final class Watchdog {
    private final String key;
    private final Term term;
    private final Duration grace;

    // Guarded by this.
    /** It is null once the task has ended, or has been interrupted. */
    private Thread task = Thread.currentThread();

    private Instant limit;

    Watchdog(String key, Term term, Duration grace, Instant limit) {
      this.key = key;
      this.term = term;
      this.grace = grace;
      this.limit = limit;
    }

    synchronized void watch() {
      check();
      if (task != null && term.isHeld()) {
        // The common pool may be busy, and the check is brief enough for the timer's own thread.
        long delayNanos = grace.toNanos() / 4;
        CompletableFuture.delayedExecutor(delayNanos, NANOSECONDS, Runnable::run)
            .execute(this::watch);
      }
    }

    synchronized void check() {
      Duration validity = term.validity();
      boolean endsSoon = validity.compareTo(grace) <= 0;
      boolean endsEarly = validity.plus(CLOCK_TOLERANCE).compareTo(until(limit)) < 0;
      if (task != null && endsSoon && endsEarly) {
        task.interrupt();
        task = null;
        LOG.log(Level.WARNING, "a task is interrupted, since it cannot keep the lock {0}", key);
      }
    }

    synchronized void stop() {
      task = null;
    }

    /** Returns whether the lock is still held. */
    boolean extend(Instant next) {
      // Until the renewal has ended, only the earlier of the two limits is sure to be covered.
      synchronized (this) {
        limit = next.isBefore(limit) ? next : limit;
      }
      try {
        term.holdAtMost(until(next));
      } catch (LockLostException e) {
        return false;
      }

      synchronized (this) {
        limit = next;
      }
      return true;
    }
  }
}
