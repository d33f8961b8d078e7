package redlock.proxy.shedlock;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.time.Instant;
import java.util.Objects;
import java.util.Optional;
import net.javacrumbs.shedlock.core.AbstractSimpleLock;
import net.javacrumbs.shedlock.core.ClockProvider;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.LockException;
import redlock.proxy.LockLostException;
import redlock.proxy.LockRequest;
import redlock.proxy.NotAcquiredException;
import redlock.proxy.RedlockClient;
import redlock.proxy.RedlockException;
import redlock.proxy.Term;

/**
 * A lock provider for ShedLock 6 and 7. It renews a lock with a short ttl until {@code
 * lockAtMostFor} has passed, which may therefore exceed the proxy's {@code max_ttl_ms}.
 */
public final class RedlockProvider implements ExtensibleLockProvider {
  private static final System.Logger LOG = System.getLogger("redlock.proxy");

  private final RedlockClient client;
  private final String prefix;
  private final Duration ttl;

  /** Creates a provider whose locks have the keys {@code shedlock:name}. */
  public RedlockProvider(RedlockClient client) {
    this(client, "shedlock", LockRequest.DEFAULT_TTL);
  }

  /** Sets the keys to {@code keyPrefix:name}, and the locks' {@linkplain LockRequest#ttl ttl}. */
  public RedlockProvider(RedlockClient client, String keyPrefix, Duration ttl) {
    this.client = Objects.requireNonNull(client);
    this.prefix = Objects.requireNonNull(keyPrefix) + ":";
    this.ttl = Objects.requireNonNull(ttl);
  }

  @Override
  public Optional<SimpleLock> lock(LockConfiguration configuration) {
    LockRequest request =
        LockRequest.of(prefix + configuration.getName())
            .ttl(ttl)
            .waitAtMost(Duration.ZERO)
            .holdAtMost(until(configuration.getLockAtMostUntil()));

    try {
      Term term = client.acquire(request);
      term.onLost(loss -> LOG.log(Level.WARNING, "a task runs unlocked: {0}", loss.getMessage()));
      return Optional.of(new TaskLock(term, configuration));
    } catch (NotAcquiredException e) {
      return Optional.empty();
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw new LockException("interrupted while requesting the lock " + request, e);
    } catch (RedlockException e) {
      throw new LockException(e.getMessage(), e);
    }
  }

  private static Duration until(Instant moment) {
    return Duration.between(ClockProvider.now(), moment);
  }

  private static final class TaskLock extends AbstractSimpleLock {
    private final Term term;

    TaskLock(Term term, LockConfiguration configuration) {
      super(configuration);
      this.term = term;
    }

    @Override
    protected void doUnlock() {
      try {
        term.closeAfter(until(lockConfiguration.getLockAtLeastUntil()));
      } catch (LockLostException expected) {
        // In ShedLock, a task that outlasts its lock does not fail. The loss has been logged.
      }
    }

    @Override
    protected Optional<SimpleLock> doExtend(LockConfiguration next) {
      try {
        term.holdAtMost(until(next.getLockAtMostUntil()));
        return Optional.of(new TaskLock(term, next));
      } catch (LockLostException e) {
        return Optional.empty();
      }
    }
  }
}
