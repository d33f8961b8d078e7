package redlock.proxy;

import static java.util.concurrent.TimeUnit.SECONDS;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;

/**
 * The keys that are in flight in one lane.
 *
 * <p>The proxy runs a connection's commands for one key in turn. So while another holder's command
 * for one of its keys is in flight, a command bypasses the lane on a connection of its own.
 */
final class Claims {
  private static final int MAX_BYPASSES = 100;
  private static final long BYPASS_PAUSE_NANOS = SECONDS.toNanos(5);

  /** The keys of one command, and its owner or token. */
  static final class Claim {
    private final List<String> keys;
    private final String holder;
    private boolean isBypass;
    private volatile CompletableFuture<Reply> reply;

    Claim(List<String> keys, String holder) {
      this.keys = keys;
      this.holder = holder;
    }

    static Claim none() {
      return new Claim(List.of(), "");
    }

    private boolean hasRival(Claim other) {
      // A reply may wake its caller before the claim is removed.
      boolean isInFlight = other != null && (other.reply == null || !other.reply.isDone());
      return isInFlight && !other.holder.equals(holder);
    }
  }

  // Guarded by this.
  private final Map<String, Claim> latest = new HashMap<>();
  private int bypasses;
  private long pausedUntil;

  /** Returns whether the command bypasses the lane. */
  synchronized boolean begin(Claim claim) {
    boolean hasRival = claim.keys.stream().map(latest::get).anyMatch(claim::hasRival);
    claim.isBypass = hasRival && bypasses < MAX_BYPASSES && Time.now() >= pausedUntil;
    if (claim.isBypass) {
      bypasses++;
    } else {
      claim.keys.forEach(key -> latest.put(key, claim));
    }
    return claim.isBypass;
  }

  /** Keeps commands in the lane for a while, after a bypass has failed to connect. */
  synchronized void pauseBypasses() {
    pausedUntil = Time.now() + BYPASS_PAUSE_NANOS;
  }

  void endWith(Claim claim, CompletableFuture<Reply> reply) {
    claim.reply = reply;
    reply.whenComplete((ignored, error) -> end(claim));
  }

  private synchronized void end(Claim claim) {
    if (claim.isBypass) {
      bypasses--;
    } else {
      claim.keys.forEach(key -> latest.remove(key, claim));
    }
  }
}
