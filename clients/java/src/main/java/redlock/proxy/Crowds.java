package redlock.proxy;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import io.netty.util.Timeout;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import redlock.proxy.RequestException.Kind;

/**
 * Lets the requests for one key take turns on a shared connection.
 *
 * <p>The proxy runs a connection's commands for one key in turn, and a command that has been sent
 * cannot move. So rivals queue here, where a spare connection can still take them. As in TCP's slow
 * start, each fast reply admits two to the shared connection. While replies are slow, it has one at
 * a time.
 */
final class Crowds {
  /** After this time, a reply is slow enough to be worth a further connection. */
  private static final long SLOW_REPLY_NANOS = MILLISECONDS.toNanos(50);

  private static final class Crowd {
    /** That of the first request. Its holder's further requests do not queue. */
    final Claim claim;

    final Queue<Turn> queue = new ArrayDeque<>();
    int inFlight;
    Timeout timer;
    volatile boolean isSlow;

    Crowd(Claim claim) {
      this.claim = claim;
    }

    /** Removes up to {@code count} requests that no spare has taken. */
    List<Turn> take(int count) {
      var taken = new ArrayList<Turn>();
      while (taken.size() < count && !queue.isEmpty()) {
        Turn next = queue.remove();
        if (next.take()) {
          taken.add(next);
        }
      }
      return taken;
    }

    /** Returns the requests that want a spare from now on. */
    List<Turn> setSlow(boolean isSlowNow) {
      boolean hasBecomeSlow = isSlowNow && !isSlow;
      isSlow = isSlowNow;
      return hasBecomeSlow ? List.copyOf(queue) : List.of();
    }
  }

  private final Resources resources;
  private final SharedConnection shared;
  private final Spares spares;

  // Guarded by this, as are the crowds. Nothing is sent under that lock, since that runs callbacks.
  private final Map<String, Crowd> byKey = new HashMap<>();

  Crowds(Resources resources, SharedConnection shared, Spares spares) {
    this.resources = resources;
    this.shared = shared;
    this.spares = spares;
  }

  CompletableFuture<Reply> send(Claim claim, Supplier<Command> command, long timeoutNanos) {
    Crowd crowd;
    Turn turn = null;
    synchronized (this) {
      crowd = crowdFor(claim);
      if (crowd.claim.holder().equals(claim.holder())) {
        crowd.inFlight++;
      } else {
        turn = new Turn(command, timeoutNanos, () -> crowd.isSlow);
        crowd.queue.add(turn);
        watch(crowd);
      }
    }

    if (turn == null) {
      return sendShared(crowd, command, timeoutNanos);
    }
    spares.offer(turn);
    return turn.reply;
  }

  private Crowd crowdFor(Claim claim) {
    for (String key : claim.keys()) {
      Crowd found = byKey.get(key);
      if (found != null) {
        return found;
      }
    }

    var first = new Crowd(claim);
    claim.keys().forEach(key -> byKey.put(key, first));
    return first;
  }

  private CompletableFuture<Reply> sendShared(
      Crowd crowd, Supplier<Command> command, long timeoutNanos) {
    long sentAt = Time.now();
    CompletableFuture<Reply> reply = shared.send(command, timeoutNanos);
    reply.whenComplete(
        (ignored, error) -> {
          if (error instanceof RequestException failure && failure.kind != Kind.REPLY) {
            fail(crowd, failure);
          }
          leave(crowd, Time.now() - sentAt >= SLOW_REPLY_NANOS);
        });
    return reply;
  }

  /** Fails the queued requests, which would otherwise each wait for a timeout of their own. */
  private void fail(Crowd crowd, RequestException cause) {
    List<Turn> queued;
    synchronized (this) {
      queued = crowd.take(Integer.MAX_VALUE);
    }

    var unsent = new RequestException(Kind.UNSENT, cause.getMessage(), cause.getCause());
    queued.forEach(turn -> turn.reply.completeExceptionally(unsent));
  }

  /** Ends a request that was in flight, and admits its successors. */
  private void leave(Crowd crowd, boolean wasSlow) {
    List<Turn> admitted;
    List<Turn> wanting;
    synchronized (this) {
      crowd.inFlight--;
      admitted = crowd.take(wasSlow ? 1 - crowd.inFlight : 2);
      crowd.inFlight += admitted.size();
      wanting = crowd.setSlow(wasSlow);

      if (crowd.timer != null) {
        crowd.timer.cancel();
        crowd.timer = null;
      }
      watch(crowd);
      if (crowd.inFlight == 0) {
        crowd.claim.keys().forEach(byKey::remove);
      }
    }

    for (Turn turn : admitted) {
      turn.completeWith(sendShared(crowd, turn.command, turn.timeoutNanos));
    }
    wanting.forEach(spares::offer);
  }

  private void watch(Crowd crowd) {
    if (!crowd.queue.isEmpty() && !crowd.isSlow && crowd.timer == null) {
      crowd.timer = resources.schedule(SLOW_REPLY_NANOS, () -> onOverdue(crowd));
    }
  }

  private void onOverdue(Crowd crowd) {
    List<Turn> wanting;
    synchronized (this) {
      wanting = crowd.setSlow(true);
    }
    wanting.forEach(spares::offer);
  }
}
