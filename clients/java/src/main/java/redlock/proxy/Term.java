package redlock.proxy;

import java.time.Duration;
import java.util.Objects;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;

/**
 * A held lock, which is renewed in the background until it is closed. Once it has ended, it is
 * never held again.
 *
 * <p>It belongs to no thread: any may check or close it, including virtual ones.
 */
public final class Term implements AutoCloseable {
  private final Lease lease;
  private final String owner;
  private final OptionalLong fence;
  private final AtomicBoolean isClosed = new AtomicBoolean();

  Term(Lease lease, String owner, OptionalLong fence) {
    this.lease = lease;
    this.owner = owner;
    this.fence = fence;
  }

  /**
   * Returns the fencing token. A later term has a larger one.
   *
   * @throws IllegalStateException if the request was not {@linkplain LockRequest#fenced fenced}
   */
  public long fence() {
    return fence.orElseThrow(() -> new IllegalStateException("add fenced() to the request"));
  }

  /** Returns the owner that RINSPECT shows, which is unique to this term. */
  public String owner() {
    return owner;
  }

  /** Returns how long the lock is valid without a further renewal, or zero if it has ended. */
  public Duration validity() {
    return Duration.ofNanos(lease.remainingNanos());
  }

  /** Returns whether the lock is valid. It reads the clock, so it is right even after a pause. */
  public boolean isHeld() {
    return lease.remainingNanos() > 0;
  }

  /**
   * Requires that the lock is valid. Call it before each step that must not run twice.
   *
   * @throws LockLostException if the lock has ended
   */
  public void check() {
    if (!isHeld()) {
      throw lease.loss();
    }
  }

  /** Returns whether a renewal or the release has found the lock gone within its validity. */
  public boolean isBroken() {
    return lease.isBroken();
  }

  /**
   * Adds a callback that runs once if the lock ends before it is closed, or already has. Callbacks
   * run concurrently, on as many threads as it takes, so they may block.
   */
  public void onLost(Consumer<? super LockLostException> callback) {
    lease.onLost(Objects.requireNonNull(callback));
  }

  /**
   * Renews the lock only while {@code thread} is alive. If that ends without closing the term, the
   * lock expires within its ttl, as after a crash.
   */
  public void renewWhileAlive(Thread thread) {
    lease.renewWhileAlive(Objects.requireNonNull(thread));
  }

  /**
   * Replaces the {@linkplain LockRequest#holdAtMost limit} with one that counts from now, and waits
   * up to 2 s for a renewal.
   *
   * @throws LockLostException if the lock has ended
   */
  public void holdAtMost(Duration limit) {
    Time.awaitUninterruptibly(lease.limitTo(Time.nanos(limit)), Proxies.TIMEOUT_NANOS);
    check();
  }

  /**
   * Like {@link #holdAtMost}, but the lock lasts for that time even if no further renewal succeeds,
   * or this process crashes.
   *
   * @throws LockLostException if the lock has ended
   * @throws RedlockException if no proxy has confirmed such a ttl. The new limit still applies
   */
  public void holdFor(Duration time) {
    Time.awaitUninterruptibly(lease.holdFor(Time.nanos(time)), Proxies.TIMEOUT_NANOS);
    check();
    if (!lease.coversLimit()) {
      String causes = "it exceeds max_long_ttl_ms, the set is too young, or no proxy answers";
      throw new RedlockException("cannot extend the lock for " + time + ": " + causes);
    }
  }

  /**
   * Stops the renewals without a release, and returns the token for {@link RedlockClient#resume} or
   * {@code redlock-proxy unlock}. The lock lasts for its remaining {@linkplain #validity validity}.
   * The term ends without a call of {@link #onLost}'s callbacks, and closing it does nothing.
   *
   * <p>If the {@linkplain LockRequest#holdAtMost limit} is less than a ttl away, this first waits
   * up to 2 s for a renewal with the full ttl.
   *
   * @throws LockLostException if the term has ended
   */
  public String detach() {
    if (isClosed.getAndSet(true)) {
      throw new LockLostException("the term has been closed or detached");
    }

    // The limit is this holder's, and must not cut the time that the next one has to resume.
    if (lease.isTtlCapped()) {
      Time.awaitUninterruptibly(lease.limitTo(Time.FOREVER), Proxies.TIMEOUT_NANOS);
    }

    Optional<String> token = lease.detach();
    if (token.isEmpty()) {
      lease.release();
      throw lease.loss();
    }
    return new Handover(token.get(), fence).text();
  }

  /**
   * Like {@link #close}, but the lock stays held for {@code delay}. That holds even if this process
   * exits, for up to 31 days, or as long as a young set allows.
   */
  public void closeAfter(Duration delay) {
    long nanos = Time.nanos(delay);
    if (isClosed.getAndSet(true)) {
      return;
    }

    // The caller must learn of a loss immediately, since a successor may be about to start.
    if (!isHeld()) {
      lease.release();
      throw lease.loss();
    }

    Future<Void> done = nanos > 0 ? lease.leaveFor(nanos) : lease.release();
    Time.awaitUninterruptibly(done, Proxies.TIMEOUT_NANOS);
  }

  /**
   * Releases the lock, even if the thread is interrupted. If no proxy answers within 2 s, the
   * release goes on in the background. For a lock that has ended, it does not wait at all. A second
   * call does nothing.
   *
   * @throws LockLostException if the lock had ended early
   */
  @Override
  public void close() {
    closeAfter(Duration.ZERO);
  }
}
