package redlock.proxy;

import static java.util.concurrent.TimeUnit.SECONDS;

import java.util.List;
import java.util.Objects;
import java.util.OptionalLong;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.function.Supplier;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import redlock.proxy.Proxy.Lane;
import redlock.proxy.RequestException.Kind;

/**
 * A lock that changes hands. Its text is what {@code redlock-proxy lock} prints: the token, and a
 * line with the fencing token if there is one.
 */
record Handover(String token, OptionalLong fence) {
  private static final Pattern FENCED =
      Pattern.compile("(.*)\\p{javaWhitespace}(\\d{1,18})", Pattern.DOTALL);
  private static final long PROBE_TTL_NANOS = SECONDS.toNanos(5);

  static Handover parse(String text) {
    Objects.requireNonNull(text, "the token is null, and must be the string that detach returned");
    Matcher fenced = FENCED.matcher(text.stripTrailing());
    if (!fenced.matches()) {
      return new Handover(text.stripTrailing(), OptionalLong.empty());
    }
    var fence = OptionalLong.of(Long.parseLong(fenced.group(2)));
    return new Handover(fenced.group(1).stripTrailing(), fence);
  }

  String text() {
    return fence.isPresent() ? token + "\n" + fence.getAsLong() : token;
  }

  /** Extends the lock, and keeps it. A failure releases nothing. */
  Term resume(Proxies proxies, Cleanup cleanup, LockRequest request) throws InterruptedException {
    if (proxies.closed.isDone()) {
      throw new IllegalStateException(RedlockClient.CLOSED);
    }

    long deadline = Time.now() + Acquisition.BALANCER_DELAY_NANOS;
    Supplier<CompletableFuture<Reply>> attempts =
        () -> proxies.retry(deadline, proxy -> confirm(proxies, proxy, request));
    Reply reply;
    try {
      reply = cleanup.track(attempts).get();
    } catch (ExecutionException e) {
      throw new RedlockException("cannot resume the lock " + request, e.getCause());
    }
    if (reply.isNull()) {
      String causes = "it was released or has expired, or the token is wrong";
      throw new LockLostException("this token does not hold the lock " + request + ": " + causes);
    }

    var grant = new Reply(List.of(token, reply.number(0)), reply.sentAt());
    String owner = token.substring(0, Math.max(0, token.lastIndexOf(':')));
    return new Term(Lease.start(proxies, cleanup, request, grant), owner, fence);
  }

  private CompletableFuture<Reply> confirm(Proxies proxies, int proxy, LockRequest request) {
    long ttlNanos = request.firstTtlNanos();
    if (request.keys.size() == 1) {
      return extend(proxies, proxy, request, ttlNanos);
    }

    // A refused extension still extends the keys that the token does hold, so a short one is first.
    var probe = extend(proxies, proxy, request, Math.min(ttlNanos, PROBE_TTL_NANOS));
    return probe.thenCompose(
        reply -> reply.isNull() ? probe : extend(proxies, proxy, request, ttlNanos));
  }

  private CompletableFuture<Reply> extend(
      Proxies proxies, int proxy, LockRequest request, long ttlNanos) {
    // The remaining validity is unknown, and WITHIN could revive a lock that has ended.
    Supplier<Command> command = () -> Command.extend(request, token, ttlNanos);
    return proxies
        .send(proxy, Lane.KEEPING, new Claim(request.keys, token), command, Proxies.TIMEOUT_NANOS)
        .thenCompose(Handover::requireValid);
  }

  private static CompletableFuture<Reply> requireValid(Reply reply) {
    if (reply.isNull() || reply.validUntil(0) > Time.now()) {
      return CompletableFuture.completedFuture(reply);
    }
    String message = "the extension came too late: raise the ttl";
    return CompletableFuture.failedFuture(new RequestException(Kind.IN_DOUBT, message, null));
  }
}
