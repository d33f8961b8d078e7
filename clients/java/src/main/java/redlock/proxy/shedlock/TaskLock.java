package redlock.proxy.shedlock;

import java.time.Duration;
import java.time.Instant;
import java.util.Optional;
import net.javacrumbs.shedlock.core.AbstractSimpleLock;
import net.javacrumbs.shedlock.core.ClockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.support.LockException;
import redlock.proxy.LockLostException;
import redlock.proxy.LockRequest;
import redlock.proxy.NotAcquiredException;
import redlock.proxy.RedlockClient;
import redlock.proxy.RedlockException;
import redlock.proxy.Term;

/** What both kinds of a task's lock share. */
abstract class TaskLock extends AbstractSimpleLock {
  static final System.Logger LOG = System.getLogger("redlock.proxy");
  /** Ends the key that a {@link FixedLock} holds until its task ends. */
  static final String RUNNING = "#running";

  TaskLock(LockConfiguration configuration) {
    super(configuration);
  }

  /** Tries once for a lock that ends with {@code lockAtMostFor}. */
  static Optional<Term> acquire(
      RedlockClient client, String key, Duration ttl, LockConfiguration configuration) {
    LockRequest request =
        LockRequest.of(key)
            .ttl(ttl)
            .waitAtMost(Duration.ZERO)
            .holdAtMost(until(configuration.getLockAtMostUntil()));

    try {
      return Optional.of(client.acquire(request));
    } catch (NotAcquiredException e) {
      return Optional.empty();
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw new LockException("interrupted while requesting the lock " + request, e);
    } catch (RedlockException e) {
      throw new LockException(e.getMessage(), e);
    }
  }

  static void closeAfter(Term term, Duration delay) {
    try {
      term.closeAfter(delay);
    } catch (LockLostException expected) {
      // In ShedLock, a task that outlasts its lock does not fail. The loss has been logged.
    }
  }

  static Duration until(Instant moment) {
    return Duration.between(ClockProvider.now(), moment);
  }

  static void logLoss(LockLostException loss) {
    LOG.log(System.Logger.Level.WARNING, "a task runs unlocked: {0}", loss.getMessage());
  }
}
