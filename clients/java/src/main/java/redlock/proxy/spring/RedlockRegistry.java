package redlock.proxy.spring;

import java.lang.System.Logger.Level;
import java.lang.ref.WeakReference;
import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.HashMap;
import java.util.Map;
import java.util.Objects;
import java.util.WeakHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;
import org.springframework.integration.support.locks.LockRegistry;
import redlock.proxy.LockRequest;
import redlock.proxy.NotAcquiredException;
import redlock.proxy.RedlockClient;
import redlock.proxy.Term;

/**
 * A lock registry for Spring Integration 6 and 7, whose locks are renewed until they are unlocked
 * or the client is closed. They outlive their thread, since a service may lock during its startup.
 *
 * <p>As Spring's components require, and unlike a {@link Term}, these locks belong to a thread and
 * are re-entrant. If one has been lost, a nested {@code lock} and the last {@code unlock} throw
 * {@link redlock.proxy.LockLostException}.
 */
public final class RedlockRegistry implements LockRegistry {
  private static final Duration FOREVER = ChronoUnit.FOREVER.getDuration();
  private static final long POLL_INTERVAL_MS = 10;
  private static final System.Logger LOG = System.getLogger("redlock.proxy");

  private record Hold(Term term, int depth) {}

  private final RedlockClient client;
  private final String prefix;
  private final Duration ttl;
  /** The locks that each thread holds, by key. */
  private final ThreadLocal<Map<String, Hold>> holds = ThreadLocal.withInitial(HashMap::new);
  /** An entry lasts as long as its lock, which references the key. Guarded by this. */
  private final Map<String, WeakReference<NamedLock>> locks = new WeakHashMap<>();

  /** Creates a registry whose locks have the keys {@code registryKey:lockKey}. */
  public RedlockRegistry(RedlockClient client, String registryKey) {
    this(client, registryKey, LockRequest.DEFAULT_TTL);
  }

  /** Also sets the locks' {@linkplain LockRequest#ttl ttl}. */
  public RedlockRegistry(RedlockClient client, String registryKey, Duration ttl) {
    this.client = Objects.requireNonNull(client);
    this.prefix = Objects.requireNonNull(registryKey) + ":";
    this.ttl = Objects.requireNonNull(ttl);
  }

  /** Returns the same lock for equal keys. */
  @Override
  public Lock obtain(Object lockKey) {
    // Another object's text may differ between processes.
    if (!(lockKey instanceof String name)) {
      throw new IllegalArgumentException("a lock's key must be a String: " + lockKey);
    }
    return intern(prefix + name);
  }

  private synchronized NamedLock intern(String key) {
    WeakReference<NamedLock> known = locks.get(key);
    NamedLock lock = known == null ? null : known.get();
    if (lock == null) {
      lock = new NamedLock(key);
      // Otherwise the entry would keep the previous lock's key, and be collected with that.
      locks.remove(key);
      locks.put(key, new WeakReference<>(lock));
    }
    return lock;
  }

  private final class NamedLock implements Lock {
    private final String key;

    NamedLock(String key) {
      this.key = key;
    }

    @Override
    public void lock() {
      enterUninterruptibly(FOREVER);
    }

    @Override
    public void lockInterruptibly() throws InterruptedException {
      enter(FOREVER);
    }

    @Override
    public boolean tryLock() {
      return enterUninterruptibly(Duration.ZERO);
    }

    @Override
    public boolean tryLock(long time, TimeUnit unit) throws InterruptedException {
      Duration wait = Duration.ofNanos(unit.toNanos(time));
      Hold outer = holds.get().get(key);
      if (outer != null) {
        awaitOverdueRenewal(outer.term, wait);
      }
      return enter(wait);
    }

    @Override
    public void unlock() {
      Hold hold = holds.get().remove(key);
      if (hold == null) {
        throw new IllegalStateException("You do not own lock at " + key);
      }

      if (hold.depth > 1) {
        holds.get().put(key, new Hold(hold.term, hold.depth - 1));
      } else {
        hold.term.close();
      }
    }

    @Override
    public Condition newCondition() {
      throw new UnsupportedOperationException("a distributed lock has no conditions");
    }

    /**
     * Waits for a renewal or the loss, if the lock would otherwise end within {@code wait}.
     *
     * <p>Spring's leader checks its lock with a nested {@code tryLock(heartbeat)}, and then sleeps
     * for a heartbeat. It would sleep through the loss, and be revoked after its successor starts.
     */
    private void awaitOverdueRenewal(Term term, Duration wait) throws InterruptedException {
      // Timely renewals keep the validity above half of the ttl.
      Duration half = ttl.dividedBy(2);
      Duration needed = wait.compareTo(half) < 0 ? wait : half;

      // Only a renewal raises the validity.
      Duration previous = needed;
      Duration left = term.validity();
      while (!left.isZero() && left.compareTo(previous) <= 0) {
        Thread.sleep(Math.min(POLL_INTERVAL_MS, left.toMillis() + 1));
        previous = left;
        left = term.validity();
      }
    }

    private boolean enter(Duration wait) throws InterruptedException {
      if (Thread.interrupted()) {
        throw new InterruptedException();
      }

      Hold outer = holds.get().get(key);
      if (outer != null) {
        outer.term.check();
        holds.get().put(key, new Hold(outer.term, outer.depth + 1));
        return true;
      }

      try {
        Term term = client.acquire(LockRequest.of(key).ttl(ttl).waitAtMost(wait));
        term.onLost(loss -> LOG.log(Level.WARNING, "{0}", loss.getMessage()));
        holds.get().put(key, new Hold(term, 1));
        return true;
      } catch (NotAcquiredException e) {
        return false;
      }
    }

    private boolean enterUninterruptibly(Duration wait) {
      boolean isInterrupted = false;
      try {
        while (true) {
          try {
            return enter(wait);
          } catch (InterruptedException e) {
            isInterrupted = true;
          }
        }
      } finally {
        if (isInterrupted) {
          Thread.currentThread().interrupt();
        }
      }
    }
  }
}
