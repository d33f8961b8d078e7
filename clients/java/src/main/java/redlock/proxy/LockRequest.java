package redlock.proxy;

import static java.util.concurrent.TimeUnit.SECONDS;

import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Objects;

/**
 * What {@link RedlockClient#acquire} takes. By default, the lock is exclusive, has a ttl of 30 s,
 * and is awaited without a limit. A request is immutable: each method returns a new one.
 *
 * <p>{@link #fenced}, {@link #shared} and {@link #permits} exclude each other, and only {@code
 * shared} applies to several keys.
 */
public final class LockRequest {
  /** The ttl of a request that sets none. */
  public static final Duration DEFAULT_TTL = Duration.ofSeconds(30);

  /** With less, a garbage collection could cost the lock. */
  static final long MIN_TTL_NANOS = SECONDS.toNanos(1);

  private static final long MINUTE_NANOS = SECONDS.toNanos(60);
  private static final List<String> SHARED = List.of("SHARED");

  final List<String> keys;
  /** The option of RLOCK, if any. */
  final List<String> mode;

  final long ttlNanos;
  final long waitNanos;
  final long limitNanos;

  private LockRequest(
      List<String> keys, List<String> mode, long ttlNanos, long waitNanos, long limitNanos) {
    this.keys = keys;
    this.mode = mode;
    this.ttlNanos = ttlNanos;
    this.waitNanos = waitNanos;
    this.limitNanos = limitNanos;
  }

  /** Describes one lock, or up to 64 that are taken together, all or none. */
  public static LockRequest of(String... keys) {
    return of(List.of(keys));
  }

  /** Describes up to 64 locks that are taken together, all or none. */
  public static LockRequest of(Collection<String> keys) {
    if (keys.isEmpty()) {
      throw new IllegalArgumentException("a lock needs at least one key");
    }
    return new LockRequest(
        List.copyOf(keys), List.of(), DEFAULT_TTL.toNanos(), Time.FOREVER, Time.FOREVER);
  }

  /** Sets how long the lock outlives a crashed holder: from 1 s to 31 days. */
  public LockRequest ttl(Duration ttl) {
    if (Time.nanos(ttl) < MIN_TTL_NANOS) {
      throw new IllegalArgumentException("the ttl is " + ttl + ", and must be at least 1 s");
    }
    return new LockRequest(keys, mode, Time.nanos(ttl), waitNanos, limitNanos);
  }

  /**
   * Limits the wait. The request ends within 2 s of the limit, even if no proxy answers.
   *
   * <p>Zero is one try instead of a limit. It gives up if the lock is taken. A proxy's failure is
   * retried for 5 s, which takes 16 s with one proxy that stays silent.
   */
  public LockRequest waitAtMost(Duration wait) {
    return new LockRequest(keys, mode, ttlNanos, Time.nanos(wait), limitNanos);
  }

  /** Protects against work that hangs: this long after the grant, the lock is lost and released. */
  public LockRequest holdAtMost(Duration limit) {
    return new LockRequest(keys, mode, ttlNanos, waitNanos, Time.nanos(limit));
  }

  /** Requests a {@linkplain Term#fence fencing token}. */
  public LockRequest fenced() {
    return withMode(List.of("FENCE"));
  }

  /** Requests a read lock, which any number of readers hold together. */
  public LockRequest shared() {
    return withMode(SHARED);
  }

  /** Requests one of a semaphore's 1 to 1,024 permits. All clients must pass the same total. */
  public LockRequest permits(int total) {
    return withMode(List.of("PERMITS", Integer.toString(total)));
  }

  /** Returns whether {@code other} has the same keys, in the same order, and the same options. */
  @Override
  public boolean equals(Object other) {
    return other instanceof LockRequest that
        && keys.equals(that.keys)
        && mode.equals(that.mode)
        && ttlNanos == that.ttlNanos
        && waitNanos == that.waitNanos
        && limitNanos == that.limitNanos;
  }

  @Override
  public int hashCode() {
    return Objects.hash(keys, mode, ttlNanos, waitNanos, limitNanos);
  }

  /** Returns the keys. */
  @Override
  public String toString() {
    return String.join(", ", keys);
  }

  boolean isOneTry() {
    return waitNanos == 0;
  }

  boolean isShared() {
    return mode.equals(SHARED);
  }

  long firstTtlNanos() {
    return Math.min(ttlNanos, ttlCovering(limitNanos));
  }

  /**
   * Returns a ttl whose validity lasts for {@code nanos}, despite drift and a slow reply. Beyond a
   * minute that takes further renewals, since a crash must not leave a daily lock for over a day.
   */
  static long ttlCovering(long nanos) {
    return nanos + Math.min(nanos, MINUTE_NANOS) / 50 + MIN_TTL_NANOS;
  }

  private LockRequest withMode(List<String> next) {
    if (!mode.isEmpty() && !mode.get(0).equals(next.get(0))) {
      throw new IllegalArgumentException("choose only one of fenced, shared and permits");
    }
    return new LockRequest(keys, next, ttlNanos, waitNanos, limitNanos);
  }
}
