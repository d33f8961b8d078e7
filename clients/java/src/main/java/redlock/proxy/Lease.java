package redlock.proxy;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.netty.util.Timeout;
import java.lang.System.Logger.Level;
import java.util.BitSet;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import java.util.function.Supplier;
import redlock.proxy.Proxy.Lane;

/**
 * Keeps a granted lock until it is released or detached, is lost, or reaches its limit.
 *
 * <p>It has one timer and no thread. A renewal is hedged instead of timed out: until it succeeds,
 * one proxy after another gets a request, and the earlier ones stay in flight.
 *
 * <p>The validity is read and prolonged under one lock, so a lease that was seen to have expired is
 * never held again. Nothing is sent, and no callback runs, under that lock.
 */
final class Lease {
  private static final int RENEWALS_PER_TTL = 3;
  private static final int HEDGES_PER_TTL = 10;
  private static final int RETRIES_PER_TTL = 24;
  /** For how long a renewal may delay the others in its lane. */
  private static final long QUICK_RENEWAL_NANOS = MILLISECONDS.toNanos(500);
  /** A longer ttl is retried at the pace of this one, which also limits each request's time. */
  private static final long SLOWEST_PACE_NANOS = SECONDS.toNanos(60);
  /** Beside the drift, a validity lacks the time of a slow reply, and 2 s of a long ttl. */
  private static final long SHORTFALL_NANOS = SECONDS.toNanos(3);

  private enum End {
    RELEASED("was released"),
    DETACHED("was detached"),
    EXPIRED("was not renewed in time"),
    BROKEN("was broken: others may have held it"),
    LIMIT("has reached the time for which it may be held");

    final String description;

    End(String description) {
      this.description = description;
    }
  }

  /** The requests for one renewal. */
  private static final class Round {
    /** Completes when the round is over, which drops its unsent requests. */
    final CompletableFuture<Void> done = new CompletableFuture<>();
    /** The proxies at which a request waits for late votes. One each is enough. */
    final BitSet retrying = new BitSet();

    int attempts;
    int proxy;
  }

  private record Attempt(Round round, int proxy, Lane lane, long ttlNanos) {}

  private final Proxies proxies;
  private final Cleanup cleanup;
  private final LockRequest request;
  private final String token;
  private final CompletableFuture<Void> lost = new CompletableFuture<>();
  private volatile boolean isBroken;

  // Guarded by this.
  private long validUntil;
  private long limitAt;
  private long sendAt;
  private long maxTtlNanos;
  /** Whether its holder is done, and has left it to run until the limit. */
  private boolean isLeft;

  /** The thread whose end stops the renewals, or null. */
  private Thread holder;

  private Round round = new Round();
  private RequestException lastError;
  private Timeout timer;
  private End end;

  private Lease(Proxies proxies, Cleanup cleanup, LockRequest request, String token) {
    this.proxies = proxies;
    this.cleanup = cleanup;
    this.request = request;
    this.token = token;
    limitAt = Time.now() + request.limitNanos;
    maxTtlNanos = request.ttlNanos;
  }

  /** The caller must have a reference to the resources. */
  static Lease start(Proxies proxies, Cleanup cleanup, LockRequest request, Reply grant) {
    proxies.resources.retain();
    var lease = new Lease(proxies, cleanup, request, grant.token());
    lease.prolong(grant.sentAt(), grant.validUntil(1));
    return lease;
  }

  synchronized long remainingNanos() {
    return end == null ? Time.until(Math.min(validUntil, limitAt)) : 0;
  }

  boolean isBroken() {
    return isBroken;
  }

  /** Describes why no validity remains. */
  synchronized LockLostException loss() {
    End reason = end != null ? end : timedEnd();
    String description = reason.description;
    if (reason == End.EXPIRED && proxies.closed.isDone()) {
      description = "has outlived its client";
    } else if (reason == End.EXPIRED && hasHolderEnded()) {
      description = "has outlived the thread " + holder.getName();
    }
    return new LockLostException(
        "the lock " + request + " " + description, reason == End.EXPIRED ? lastError : null);
  }

  void onLost(Consumer<? super LockLostException> callback) {
    // Unlike a future, the executor passes the callback's exceptions to the uncaught handler.
    lost.thenRun(() -> proxies.resources.callbacks.execute(() -> callback.accept(loss())));
  }

  synchronized void renewWhileAlive(Thread thread) {
    holder = thread;
  }

  /** Moves the limit of a valid lease, and renews it. Completes when that has been decided. */
  CompletableFuture<Void> limitTo(long nanos) {
    Round next = new Round();
    Round previous;
    synchronized (this) {
      if (remainingNanos() == 0) {
        return CompletableFuture.completedFuture(null);
      }
      limitAt = Time.now() + nanos;
      sendAt = Time.now();
      previous = round;
      round = next;
    }

    previous.done.complete(null);
    poll();
    return next.done;
  }

  /** Like {@link #limitTo}, with a ttl that is raised to that time. */
  CompletableFuture<Void> holdFor(long nanos) {
    synchronized (this) {
      maxTtlNanos = Math.max(maxTtlNanos, nanos);
    }
    return limitTo(nanos);
  }

  /** Returns whether the lock lasts until about its limit without a further renewal. */
  synchronized boolean coversLimit() {
    long validityNanos = Time.until(validUntil);
    return validityNanos + validityNanos / 50 + SHORTFALL_NANOS >= Time.until(limitAt);
  }

  /** Like {@link #limitTo}, with extensions that cover as much of that time as the proxy allows. */
  CompletableFuture<Void> leaveFor(long nanos) {
    synchronized (this) {
      isLeft = true;
      maxTtlNanos = Time.FOREVER;
    }
    return limitTo(nanos);
  }

  /** Returns whether the limit is so near that extensions get less than the request's ttl. */
  synchronized boolean isTtlCapped() {
    return LockRequest.ttlCovering(Time.until(limitAt)) < request.ttlNanos;
  }

  /** Stops renewing without a release. Returns the token, unless the lease has ended before. */
  Optional<String> detach() {
    if (remainingNanos() == 0 || !finish(End.DETACHED)) {
      return Optional.empty();
    }
    proxies.resources.release();
    return Optional.of(token);
  }

  /** Stops renewing, and releases the lock. */
  CompletableFuture<Void> release() {
    long remaining = remainingNanos();
    long wasValidUntil = Time.now() + remaining;
    boolean isFirst = finish(remaining > 0 ? End.RELEASED : timedEnd());

    CompletableFuture<Boolean> released = cleanup.release(request, token);
    if (isFirst) {
      proxies.resources.release();
    }
    return released.thenAccept(
        wasGone -> {
          if (wasGone && Time.now() < wasValidUntil) {
            isBroken = true;
            Resources.LOG.log(Level.WARNING, "the lock {0} {1}", request, End.BROKEN.description);
          }
        });
  }

  /** Does what is due. */
  private void poll() {
    if (remainingNanos() > 0) {
      nextAttempt().ifPresent(this::send);
    } else if (timedEnd() == End.LIMIT) {
      release();
    } else if (finish(End.EXPIRED)) {
      // The remaining records still protect work that has yet to stop.
      proxies.resources.release();
    }
  }

  private synchronized Optional<Attempt> nextAttempt() {
    boolean isOrphaned = proxies.closed.isDone() || hasHolderEnded();
    if (isOrphaned && !isLeft) {
      sendAt = Time.FOREVER;
    }
    if (end != null || Time.now() < sendAt) {
      schedule();
      return Optional.empty();
    }
    sendAt = Time.now() + Math.min(paceNanos() / HEDGES_PER_TTL, remainingNanos() / 2);
    schedule();

    boolean isFirst = round.attempts++ == 0;
    round.proxy = isFirst ? proxies.current() : (round.proxy + 1) % proxies.count();
    Lane lane = Lane.KEEPING;
    if (!isFirst && !round.retrying.get(round.proxy)) {
      round.retrying.set(round.proxy);
      lane = Lane.RETRYING;
    }

    // An extension cannot be taken back, so it reaches only slightly beyond the limit.
    long ttlNanos = Math.min(maxTtlNanos, LockRequest.ttlCovering(Time.until(limitAt)));
    return Optional.of(new Attempt(round, round.proxy, lane, ttlNanos));
  }

  private void send(Attempt attempt) {
    boolean isQuick = attempt.lane == Lane.KEEPING;
    long longestNanos = isQuick ? QUICK_RENEWAL_NANOS : paceNanos();
    Supplier<Command> command =
        () ->
            Command.extend(
                request, token, attempt.ttlNanos, Math.min(remainingNanos(), longestNanos));
    long timeoutNanos = Proxies.TIMEOUT_NANOS + (isQuick ? 0 : longestNanos);

    var claim = new Claim(request.keys, token);
    var pending = proxies.send(attempt.proxy, attempt.lane, claim, command, timeoutNanos);
    attempt.round.done.thenRun(() -> pending.cancel(false));
    pending.whenComplete(
        (reply, error) -> {
          if (pending.isCancelled()) {
            return;
          }
          if (error != null) {
            onFailure(attempt, proxies.explain(attempt.proxy, RequestException.unwrap(error)));
          } else if (reply.isNull()) {
            onGone();
          } else {
            onRenewed(attempt, reply);
            attempt.round.done.complete(null);
          }
        });
  }

  private synchronized void onRenewed(Attempt attempt, Reply reply) {
    // A success counts only within the previous validity.
    if (attempt.round != round || remainingNanos() == 0) {
      return;
    }
    round = new Round();
    lastError = null;
    prolong(reply.sentAt(), reply.validUntil(0));
  }

  private void onGone() {
    if (remainingNanos() > 0 && finish(End.BROKEN)) {
      proxies.resources.release();
    }
  }

  private synchronized void onFailure(Attempt attempt, RequestException error) {
    if (attempt.round != round || end != null) {
      return;
    }
    lastError = error;
    if (attempt.lane == Lane.RETRYING) {
      round.retrying.clear(attempt.proxy);
    }

    // Only an error reveals the maximum ttl.
    boolean isCorrected = error.maxTtlNanos() < maxTtlNanos;
    maxTtlNanos = Math.min(maxTtlNanos, error.maxTtlNanos());

    // Retries do not back off, because a long pause could miss the only chance.
    boolean isImmediate = isCorrected || round.attempts <= proxies.count();
    long pauseNanos = Math.min(paceNanos() / RETRIES_PER_TTL, remainingNanos() / 2);
    sendAt = Math.min(sendAt, Time.now() + (isImmediate ? 0 : Time.jitter(pauseNanos)));
    schedule();
  }

  private synchronized void prolong(long sentAt, long until) {
    validUntil = Math.max(validUntil, until);

    // A young set cuts a renewal, and may keep the lock for only that long, whatever an earlier
    // reply has promised.
    long intervalNanos = Math.min(request.ttlNanos, until - sentAt) / RENEWALS_PER_TTL;
    sendAt = sentAt + intervalNanos;
    schedule();
  }

  private long paceNanos() {
    return Math.min(request.ttlNanos, SLOWEST_PACE_NANOS);
  }

  private synchronized void schedule() {
    if (timer != null) {
      timer.cancel();
    }
    if (end == null) {
      long delayNanos = Math.min(Time.until(sendAt), remainingNanos());
      timer = proxies.resources.schedule(delayNanos, this::poll);
    }
  }

  private synchronized boolean hasHolderEnded() {
    return holder != null && holder.getState() == Thread.State.TERMINATED;
  }

  private synchronized End timedEnd() {
    return limitAt <= validUntil ? End.LIMIT : End.EXPIRED;
  }

  /** Returns true the first time. The caller then releases the reference to the resources. */
  private boolean finish(End reason) {
    Round last;
    boolean isLoss;
    synchronized (this) {
      if (end != null) {
        return false;
      }
      isBroken = reason == End.BROKEN;
      end = reason;
      timer.cancel();
      last = round;
      isLoss = reason != End.RELEASED && reason != End.DETACHED && !isLeft;
    }

    last.done.complete(null);
    if (isLoss) {
      lost.complete(null);
    }
    return true;
  }
}
