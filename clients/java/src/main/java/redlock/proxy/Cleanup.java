package redlock.proxy;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.BiConsumer;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.IntFunction;
import java.util.function.Supplier;
import redlock.proxy.Proxy.Lane;
import redlock.proxy.RequestException.Kind;

/** Gives locks back in the background. Each release is retried until its lock has expired. */
final class Cleanup {
  /** The proxy must see the end of an orphan's connection, or it could still grant its request. */
  private static final long CLOSE_DELAY_NANOS = MILLISECONDS.toNanos(100);

  private final Proxies proxies;
  private final Set<CompletableFuture<?>> pending = ConcurrentHashMap.newKeySet();

  Cleanup(Proxies proxies) {
    this.proxies = proxies;
  }

  /** Releases a lock. The result is whether the token had certainly lost one of its keys. */
  CompletableFuture<Boolean> release(LockRequest request, String token) {
    var isRepeat = new AtomicBoolean();
    BiConsumer<Reply, Throwable> noteDoubt =
        (reply, error) -> {
          if (error != null && RequestException.unwrap(error).kind != Kind.UNSENT) {
            isRepeat.set(true);
          }
        };
    IntFunction<CompletableFuture<Reply>> attempt =
        proxy -> unlock(proxy, request, token).whenComplete(noteDoubt);

    return track(() -> proxies.retry(Time.now() + request.ttlNanos, attempt))
        .thenApply(reply -> reply.number(0) < request.keys.size() && !isRepeat.get());
  }

  /** Releases the grant that an abandoned request may still get. */
  void releaseLater(LockRequest request, CompletableFuture<Reply> abandoned) {
    Consumer<Reply> giveBack =
        reply -> {
          if (!reply.isNull()) {
            release(request, reply.token());
          }
        };
    track(() -> abandoned.thenAccept(giveBack));
  }

  /** Takes back the lock that {@code orphan} may have, and releases it, through one proxy. */
  CompletableFuture<Void> freeOrphan(
      int proxy, LockRequest request, String orphan, long timeoutNanos) {
    var done = CompletableFuture.<Void>completedFuture(null);
    // A release fails if the late request has taken the lock over once more.
    Function<Reply, CompletableFuture<Void>> onRelease =
        reply -> reply.number(0) > 0 ? done : freeOrphan(proxy, request, orphan, timeoutNanos);
    Function<Reply, CompletableFuture<Void>> onTakeOver =
        reply ->
            reply.isNull() ? done : unlock(proxy, request, reply.token()).thenCompose(onRelease);

    var claim = new Claim(request.keys, orphan);
    return proxies
        .send(proxy, Lane.TAKING, claim, () -> Command.takeOver(request, orphan), timeoutNanos)
        .thenCompose(onTakeOver);
  }

  /**
   * Frees the orphan once the abandoned attempt {@code previous} has ended. That could otherwise
   * take the lock over again, and is not retried if its release fails.
   */
  void freeOrphanLater(LockRequest request, String orphan, CompletableFuture<Void> previous) {
    long expiry = Time.now() + request.ttlNanos;
    IntFunction<CompletableFuture<Void>> attempt =
        proxy -> freeOrphan(proxy, request, orphan, Proxies.TIMEOUT_NANOS);
    CompletableFuture<Void> pause =
        previous
            .exceptionally(ignored -> null)
            .thenCompose(ignored -> proxies.resources.delay(CLOSE_DELAY_NANOS));
    track(() -> pause.thenCompose(ignored -> proxies.retry(expiry, attempt)));
  }

  /** Starts work that keeps the client's threads alive, and for which {@link #flush} waits. */
  <T> CompletableFuture<T> track(Supplier<CompletableFuture<T>> work) {
    if (!proxies.resources.retain()) {
      return CompletableFuture.failedFuture(new IllegalStateException(RedlockClient.CLOSED));
    }

    CompletableFuture<T> started = work.get();
    pending.add(started);
    started.whenComplete(
        (value, error) -> {
          pending.remove(started);
          proxies.resources.release();
        });
    return started;
  }

  /** Waits for the tracked work, and for any that it starts. */
  void flush(long timeoutNanos) {
    long deadline = Time.now() + timeoutNanos;
    while (!pending.isEmpty() && Time.now() < deadline) {
      pending.forEach(work -> Time.awaitUninterruptibly(work, Time.until(deadline)));
    }
  }

  private CompletableFuture<Reply> unlock(int proxy, LockRequest request, String token) {
    var claim = new Claim(request.keys, token);
    return proxies.send(
        proxy, Lane.KEEPING, claim, () -> Command.unlock(request, token), Proxies.TIMEOUT_NANOS);
  }
}
