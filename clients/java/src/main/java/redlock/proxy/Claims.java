package redlock.proxy;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.util.ArrayDeque;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;

/**
 * The keys that are in flight in one lane.
 *
 * <p>The proxy runs a connection's commands for one key in turn. So while another holder's command
 * for one of its keys is in flight, a command bypasses the lane on a connection of its own. A try
 * stays in the lane if the measured delay is short, as with near primaries.
 */
final class Claims {
  private static final int MAX_BYPASSES = 100;
  private static final long BYPASS_PAUSE_NANOS = SECONDS.toNanos(5);
  /** For how long a try may expect to queue. Opening MAX_BYPASSES connections takes as long. */
  private static final long MAX_QUEUE_DELAY_NANOS = MILLISECONDS.toNanos(200);

  /** The keys of one command, and its owner or token. */
  static final class Claim {
    private final List<String> keys;
    private final String holder;
    private boolean mayQueue;
    private boolean isBypass;
    private long beganAt;
    private int position = 1;
    private volatile CompletableFuture<Reply> reply;

    Claim(List<String> keys, String holder) {
      this.keys = keys;
      this.holder = holder;
    }

    static Claim none() {
      return new Claim(List.of(), "");
    }

    /** For a try that does not wait. Not for readers, which all go on to release concurrently. */
    static Claim queueing(List<String> keys, String holder) {
      var claim = new Claim(keys, holder);
      claim.mayQueue = true;
      return claim;
    }

    private boolean hasRival(Claim other) {
      // A reply may wake its caller before the claim is removed.
      boolean isInFlight = other.reply == null || !other.reply.isDone();
      return isInFlight && !other.holder.equals(holder);
    }
  }

  // Guarded by this.
  /** For each key, the commands in flight, oldest first. */
  private final Map<String, Deque<Claim>> queues = new HashMap<>();
  /** The time per command for one key, as of the latest reply, or the maximum delay if unknown. */
  private long serviceNanos = MAX_QUEUE_DELAY_NANOS;

  private int bypasses;
  private long pausedUntil;

  /** Returns whether the command bypasses the lane. */
  synchronized boolean begin(Claim claim) {
    boolean isDelayed = claim.keys.stream().anyMatch(key -> isDelayed(claim, key));
    claim.isBypass = isDelayed && bypasses < MAX_BYPASSES && Time.now() >= pausedUntil;
    if (claim.isBypass) {
      bypasses++;
      return true;
    }

    claim.beganAt = Time.now();
    for (String key : claim.keys) {
      Deque<Claim> queue = queues.computeIfAbsent(key, ignored -> new ArrayDeque<>(1));
      queue.add(claim);
      claim.position = Math.max(claim.position, queue.size());
    }
    return false;
  }

  /** Keeps commands in the lane for a while, after a bypass has failed to connect. */
  synchronized void pauseBypasses() {
    pausedUntil = Time.now() + BYPASS_PAUSE_NANOS;
  }

  void endWith(Claim claim, CompletableFuture<Reply> reply) {
    claim.reply = reply;
    reply.whenComplete((ignored, error) -> end(claim, error));
  }

  private boolean isDelayed(Claim claim, String key) {
    Deque<Claim> queue = queues.get(key);
    if (queue == null || !claim.hasRival(queue.getLast())) {
      return false;
    }

    // The oldest command's age reveals a stall before any reply does.
    long delayNanos = Math.max(queue.size() * serviceNanos, Time.now() - queue.getFirst().beganAt);
    return !claim.mayQueue || delayNanos >= MAX_QUEUE_DELAY_NANOS;
  }

  private synchronized void end(Claim claim, Throwable error) {
    if (claim.isBypass) {
      bypasses--;
      return;
    }

    long elapsedNanos = Time.now() - claim.beganAt;
    serviceNanos = error == null ? elapsedNanos / claim.position : MAX_QUEUE_DELAY_NANOS;
    for (String key : claim.keys) {
      Deque<Claim> queue = queues.get(key);
      queue.remove(claim);
      if (queue.isEmpty()) {
        queues.remove(key);
      }
    }
  }
}
