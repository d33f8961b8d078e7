package redlock.proxy.spring;

import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;
import org.springframework.integration.support.locks.LockRegistry;
import redlock.proxy.LockRequest;
import redlock.proxy.NotAcquiredException;
import redlock.proxy.RedlockClient;
import redlock.proxy.Term;

/**
 * A lock registry for Spring Integration 6 and 7, whose locks are renewed until they are unlocked.
 *
 * <p>As Spring's components require, and unlike a {@link Term}, these locks belong to a thread and
 * are re-entrant. If one has been lost, a nested {@code lock} and the last {@code unlock} throw
 * {@link redlock.proxy.LockLostException}.
 */
public final class RedlockRegistry implements LockRegistry {
  private static final Duration FOREVER = ChronoUnit.FOREVER.getDuration();

  private record Holder(String key, Thread thread) {}

  private record Hold(Term term, int depth) {}

  private final RedlockClient client;
  private final String prefix;
  private final Duration ttl;
  /** It has only the locks that are held, so nothing needs to be evicted. */
  private final Map<Holder, Hold> holds = new ConcurrentHashMap<>();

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

  @Override
  public Lock obtain(Object lockKey) {
    // Another object's text may differ between processes.
    if (!(lockKey instanceof String name)) {
      throw new IllegalArgumentException("a lock's key must be a String: " + lockKey);
    }
    return new NamedLock(prefix + name);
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
      return enter(Duration.ofNanos(unit.toNanos(time)));
    }

    @Override
    public void unlock() {
      var holder = new Holder(key, Thread.currentThread());
      Hold hold = holds.remove(holder);
      if (hold == null) {
        throw new IllegalStateException("this thread does not hold the lock " + key);
      }

      if (hold.depth > 1) {
        holds.put(holder, new Hold(hold.term, hold.depth - 1));
      } else {
        hold.term.close();
      }
    }

    @Override
    public Condition newCondition() {
      throw new UnsupportedOperationException("a distributed lock has no conditions");
    }

    private boolean enter(Duration wait) throws InterruptedException {
      if (Thread.interrupted()) {
        throw new InterruptedException();
      }

      var holder = new Holder(key, Thread.currentThread());
      Hold outer = holds.get(holder);
      if (outer != null) {
        outer.term.check();
        holds.put(holder, new Hold(outer.term, outer.depth + 1));
        return true;
      }

      try {
        Term term = client.acquire(LockRequest.of(key).ttl(ttl).waitAtMost(wait));
        holds.put(holder, new Hold(term, 1));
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
