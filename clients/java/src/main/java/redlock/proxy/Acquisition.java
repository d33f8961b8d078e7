package redlock.proxy;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.NANOSECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.security.SecureRandom;
import java.util.HexFormat;
import java.util.OptionalLong;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.TimeoutException;
import redlock.proxy.Proxy.Lane;
import redlock.proxy.RequestException.Kind;

/**
 * The attempts for one request, on the caller's thread.
 *
 * <p>It waits with a series of short WAITs. They keep the place in the queue, reveal a silent
 * proxy, and leave most of the validity. The first attempt has none, so a free lock needs no
 * connection of its own. A wait of zero is one try: it has no deadline, but a number of attempts.
 *
 * <p>A request without a reply may have been granted, or may still arrive, and would then take the
 * lock over from a retry with the same owner. So its owner becomes an orphan, which is used only to
 * take that lock back and release it.
 */
final class Acquisition {
  /** Separates an owner's label from its random suffix. */
  static final char LABEL_END = '#';
  /** A balancer may send new connections to a proxy for this long after that has failed. */
  static final long BALANCER_DELAY_NANOS = SECONDS.toNanos(5);

  private static final long LONGEST_WAIT_NANOS = SECONDS.toNanos(10);
  /** A read lock cannot be taken back, so an interrupted reader's WAIT has to run out. */
  private static final long LONGEST_SHARED_WAIT_NANOS = SECONDS.toNanos(1);
  /** A proxy may need this long to settle a race, or to count late votes. */
  private static final long LONGEST_DECISION_NANOS = SECONDS.toNanos(5);
  /** The last replies may take this long after the end of the wait. */
  private static final long OVERTIME_NANOS = MILLISECONDS.toNanos(1_800);

  private static final SecureRandom RANDOM = new SecureRandom();

  private final Proxies proxies;
  private final Cleanup cleanup;
  private final LockRequest request;
  private final String label;
  private final long deadline;

  private String owner;
  private String orphan;
  /** The latest attempt to free an orphan. */
  private CompletableFuture<Void> freeing = CompletableFuture.completedFuture(null);

  private int proxy;
  private boolean isWaiting;
  private long maxWaitNanos;
  /** It counts from the last reply. */
  private int failures;

  private RequestException lastError;

  Acquisition(Proxies proxies, Cleanup cleanup, LockRequest request, String label) {
    this.proxies = proxies;
    this.cleanup = cleanup;
    this.request = request;
    this.label = label;
    deadline = Time.now() + request.waitNanos;
    owner = newOwner();
    proxy = proxies.current();

    long longest = request.isShared() ? LONGEST_SHARED_WAIT_NANOS : LONGEST_WAIT_NANOS;
    maxWaitNanos = Math.min(longest, request.firstTtlNanos() / 4);
  }

  /** Leaves nothing behind if it fails. */
  Term run() throws InterruptedException {
    try {
      Reply grant = awaitGrant();
      var fence =
          grant.values().size() > 2 ? OptionalLong.of(grant.number(2)) : OptionalLong.empty();
      return new Term(Lease.start(proxies, cleanup, request, grant), owner, fence);
    } catch (InterruptedException e) {
      var described = new InterruptedException("while waiting for the lock " + request);
      described.initCause(lastError);
      throw described;
    } finally {
      if (orphan != null) {
        cleanup.freeOrphanLater(request, orphan, freeing);
      }
    }
  }

  private Reply awaitGrant() throws InterruptedException {
    while (true) {
      if (Thread.interrupted()) {
        throw new InterruptedException();
      }
      if (proxies.closed.isDone()) {
        throw new IllegalStateException(RedlockClient.CLOSED);
      }

      long beganAt = Time.now();
      try {
        freeOrphan();
        Reply reply = attempt();
        if (!reply.isNull()) {
          return requireValid(reply);
        }
        onRefusal();
      } catch (RequestException error) {
        onFailure(error, beganAt);
      }
    }
  }

  private void freeOrphan() throws InterruptedException, RequestException {
    if (orphan != null) {
      freeing = cleanup.freeOrphan(proxy, request, orphan, replyTimeoutNanos(0));
      await(freeing);
      orphan = null;
    }
  }

  private Reply attempt() throws InterruptedException, RequestException {
    long waitNanos = isWaiting ? Math.min(Time.until(deadline), maxWaitNanos) : 0;
    Command command = Command.lock(request, owner, waitNanos);
    var claim = new Claim(request.keys, owner);
    CompletableFuture<Reply> reply =
        waitNanos == 0
            ? proxies.send(proxy, Lane.TAKING, claim, () -> command, replyTimeoutNanos(0))
            : proxies.sendWait(proxy, () -> command, replyTimeoutNanos(waitNanos));

    try {
      if (waitNanos > 0) {
        await(CompletableFuture.anyOf(reply, proxies.closed));
        if (!reply.isDone()) {
          throw new IllegalStateException(RedlockClient.CLOSED);
        }
      }
      return await(reply);
    } catch (InterruptedException | RequestException | IllegalStateException e) {
      boolean hasHadNoEffect = e instanceof RequestException known && known.kind != Kind.IN_DOUBT;
      if (!hasHadNoEffect) {
        abandon(reply, waitNanos);
      }
      throw e;
    }
  }

  private void abandon(CompletableFuture<Reply> reply, long waitNanos) {
    cleanup.releaseLater(request, reply);

    // A read lock is never taken over, so a late request cannot harm its retry.
    if (request.isShared()) {
      return;
    }
    if (waitNanos > 0) {
      reply.cancel(false);
    }
    orphan = owner;
    owner = newOwner();
  }

  private Reply requireValid(Reply grant) throws RequestException {
    if (grant.validUntil(1) > Time.now()) {
      return grant;
    }
    cleanup.release(request, grant.token());
    owner = newOwner();
    throw new RequestException(Kind.IN_DOUBT, "the grant came too late: raise the ttl", null);
  }

  private void onRefusal() {
    if (Time.now() >= deadline) {
      throw new NotAcquiredException(request);
    }
    isWaiting = true;
    failures = 0;
    lastError = null;
  }

  private void onFailure(RequestException error, long beganAt) throws InterruptedException {
    long allowedNanos = error.maxWaitNanos();
    if (allowedNanos > 0 && allowedNanos < maxWaitNanos) {
      maxWaitNanos = allowedNanos;
      return;
    }

    lastError = proxies.explain(proxy, error);
    failures++;
    proxy = (proxy + 1) % proxies.count();
    // Only a request with WAIT counts late votes.
    isWaiting |= error.isNoQuorum() && failures >= proxies.count();

    // Each proxy gets an attempt, and the first one more, in case its connection was stale.
    boolean isAttemptOwed = failures <= proxies.count();
    boolean mayReachAnother = error.isProxyFailure() && beganAt - deadline < BALANCER_DELAY_NANOS;
    long end = deadline;
    if (isAttemptOwed || mayReachAnother) {
      end = request.isOneTry() ? Time.FOREVER : deadline + OVERTIME_NANOS;
    }
    if (!error.isTransient() || Time.now() >= end) {
      throw new RedlockException("cannot acquire the lock " + request, lastError);
    }
    NANOSECONDS.sleep(Math.min(proxies.backoffNanos(failures), Time.until(end)));
  }

  private <T> T await(Future<T> work) throws InterruptedException, RequestException {
    try {
      return work.get(Time.until(cutoff()), NANOSECONDS);
    } catch (ExecutionException e) {
      throw RequestException.unwrap(e.getCause());
    } catch (TimeoutException e) {
      var silence = new RequestException(Kind.IN_DOUBT, "no answer in time", lastError);
      proxies.onFailure(proxy, silence);
      throw silence;
    }
  }

  /** Returns when to give up on a request, even if its own timeout has not passed. */
  private long cutoff() {
    if (request.isOneTry()) {
      return Time.FOREVER;
    }

    // A silent proxy is left in time for another to have the second half of the overtime.
    long failover = deadline + OVERTIME_NANOS / 2;
    boolean mayFailOver = proxies.count() > 1 && Time.now() < failover;
    return mayFailOver ? failover : deadline + OVERTIME_NANOS;
  }

  private long replyTimeoutNanos(long waitNanos) {
    // Giving up on a slow proxy costs a waiter its place, and helps only if another is faster.
    if (waitNanos == 0 && failures < proxies.count()) {
      return Proxies.TIMEOUT_NANOS;
    }
    long timeoutNanos = proxies.scaled(Proxies.TIMEOUT_NANOS, request.isOneTry() ? 0 : failures);
    return waitNanos + LONGEST_DECISION_NANOS + timeoutNanos;
  }

  private String newOwner() {
    byte[] suffix = new byte[Long.BYTES];
    RANDOM.nextBytes(suffix);
    return label + LABEL_END + HexFormat.of().formatHex(suffix);
  }
}
