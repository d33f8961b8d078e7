package redlock.proxy.shedlock;

import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Optional;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.LockException;
import redlock.proxy.LockLostException;
import redlock.proxy.LockRequest;
import redlock.proxy.RedlockClient;
import redlock.proxy.RedlockException;
import redlock.proxy.Term;

/**
 * A task's lock that lasts for {@code lockAtMostFor} without any renewal.
 *
 * <p>No command shortens a lock. With a single one, a process that exits between the end of its
 * task and {@code lockAtLeastFor} would block the task until {@code lockAtMostFor}. So a task needs
 * two: one for each of those times.
 */
final class FixedLock extends TaskLock {
  private static final Duration MIN_TTL = Duration.ofSeconds(1);
  private static final String REMEDIES =
      "Lower lockAtMostFor, or use RedlockProvider.renewing, which interrupts a task that is about"
          + " to lose its lock";

  /** It has the key of a {@link RenewedLock}, so that the two kinds exclude each other. */
  private final Term atLeast;

  private final Term atMost;

  private FixedLock(Term atLeast, Term atMost, LockConfiguration configuration) {
    super(configuration);
    this.atLeast = atLeast;
    this.atMost = atMost;
  }

  static Optional<SimpleLock> take(
      RedlockClient client, String key, LockConfiguration configuration) {
    Duration longTtl = Collections.max(List.of(configuration.getLockAtMostFor(), MIN_TTL));
    Duration usualTtl = Collections.min(List.of(LockRequest.DEFAULT_TTL, longTtl));
    Duration shortTtl = Collections.max(List.of(configuration.getLockAtLeastFor(), usualTtl));

    Optional<Term> atLeast = Optional.empty();
    Optional<Term> atMost = Optional.empty();
    try {
      atLeast = acquire(client, key, shortTtl, configuration);
      atMost = atLeast.flatMap(held -> acquire(client, key + RUNNING, longTtl, configuration));
    } catch (LockException e) {
      // A young set may have lost this very lock, so a shorter ttl could start the task twice.
      String message = e.getMessage();
      boolean isTooLong = message.contains("[MAXTTL ") || message.contains("NOQUORUM young set");
      throw isTooLong ? new LockException(message + ". " + REMEDIES, e.getCause()) : e;
    } finally {
      if (atMost.isEmpty()) {
        atLeast.ifPresent(term -> closeAfter(term, Duration.ZERO));
      }
    }

    if (atMost.isEmpty()) {
      return Optional.empty();
    }
    atMost.get().onLost(TaskLock::logLoss);
    return Optional.of(new FixedLock(atLeast.get(), atMost.get(), configuration));
  }

  @Override
  protected void doUnlock() {
    // If an outage has ended the short lock, the long one takes its place.
    Duration rest = until(lockConfiguration.getLockAtLeastUntil());
    closeAfter(atMost, atLeast.isHeld() ? Duration.ZERO : rest);
    closeAfter(atLeast, until(lockConfiguration.getLockAtLeastUntil()));
  }

  @Override
  protected Optional<SimpleLock> doExtend(LockConfiguration next) {
    try {
      atMost.holdFor(until(next.getLockAtMostUntil()));
    } catch (LockLostException e) {
      return Optional.empty();
    } catch (RedlockException e) {
      throw new LockException(e.getMessage(), e);
    }

    try {
      atLeast.holdAtMost(until(next.getLockAtMostUntil()));
    } catch (LockLostException expected) {
      // The long lock is enough.
    }
    return Optional.of(new FixedLock(atLeast, atMost, next));
  }
}
