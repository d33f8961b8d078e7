package redlock.proxy;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.IntFunction;
import java.util.function.Supplier;
import redlock.proxy.Proxy.Lane;
import redlock.proxy.RequestException.Kind;

/**
 * The proxies of one set, which are tried round robin, starting with the one that answered last. An
 * index wraps around, so a caller adds its number of failures to {@link #current}.
 */
final class Proxies {
  /** After this time, a proxy counts as silent. */
  static final long TIMEOUT_NANOS = SECONDS.toNanos(2);

  private static final long FIRST_BACKOFF_NANOS = MILLISECONDS.toNanos(100);
  private static final int MAX_DOUBLINGS = 3;

  final Resources resources = new Resources();
  /** Completes when the client is closed. */
  final CompletableFuture<Void> closed = new CompletableFuture<>();

  private final List<Proxy> all;
  private final AtomicInteger current = new AtomicInteger();

  Proxies(List<Endpoint> endpoints) {
    all = endpoints.stream().map(endpoint -> new Proxy(resources, endpoint)).toList();
  }

  int count() {
    return all.size();
  }

  int current() {
    return current.get();
  }

  /** Waits for a first attempt to connect, which loads most of Lettuce and Netty. */
  void warmUp(long timeoutNanos) {
    var connections = all.stream().map(proxy -> proxy.lane(Lane.TAKING, timeoutNanos)).toList();
    var attempts = connections.stream().map(Connection::ready).toArray(CompletableFuture<?>[]::new);
    Time.awaitUninterruptibly(CompletableFuture.anyOf(attempts), timeoutNanos);
    connections.forEach(connection -> connection.connectWithin(TIMEOUT_NANOS));
  }

  /** Reports an address that lacks its password, which otherwise only a failover would reveal. */
  void checkCredentials() {
    if (count() > 1) {
      all.forEach(Proxy::checkCredentials);
    }
  }

  CompletableFuture<Reply> send(
      int index, Lane lane, Claim claim, Supplier<Command> command, long timeoutNanos) {
    return observe(index, at(index).send(lane, claim, command, timeoutNanos));
  }

  /** See {@link Spares#sendWait}. */
  CompletableFuture<Reply> sendWait(int index, Supplier<Command> command, long timeoutNanos) {
    return observe(index, at(index).spares.sendWait(command, timeoutNanos));
  }

  /**
   * Calls {@code attempt} with one index after another, until it succeeds or fails for good. It
   * tries each proxy, the first again in case its connection was stale, and then until {@code
   * deadline}.
   */
  <T> CompletableFuture<T> retry(long deadline, IntFunction<CompletableFuture<T>> attempt) {
    var retry = new Retry<>(deadline, attempt);
    retry.run();
    return retry.result;
  }

  /** New requests avoid a proxy that has failed: a short wait may end before it has tried all. */
  void onFailure(int index, RequestException error) {
    current.compareAndSet(index % count(), (index + 1) % count());
    at(index).report(error);
    // While no connection can be opened, the spares are all the more useful.
    if (error.isProxyFailure() && error.kind != Kind.UNSENT) {
      at(index).spares.purge();
    }
  }

  /** Returns the error for the caller. If several addresses have failed, it names each cause. */
  RequestException explain(int index, RequestException error) {
    if (!error.isTransient() && !error.isRefusal()) {
      return error;
    }

    // The request's own callback may not have run yet.
    at(index).report(error);
    List<String> causes = all.stream().map(Proxy::cause).filter(Objects::nonNull).toList();
    if (causes.size() < 2) {
      return error;
    }
    String message = error.getMessage() + " (" + String.join("; ", causes) + ")";
    return new RequestException(error.kind, message, error.getCause());
  }

  /** Returns the pause before a retry. There is one only after each cycle through the proxies. */
  long backoffNanos(int failures) {
    return failures % count() == 0 ? Time.jitter(scaled(FIRST_BACKOFF_NANOS, failures - 1)) : 0;
  }

  /** Doubles a time for each cycle of failures, or reconnects would keep a slow proxy too busy. */
  long scaled(long nanos, int failures) {
    return nanos << Math.min(failures / count(), MAX_DOUBLINGS);
  }

  private Proxy at(int index) {
    return all.get(index % count());
  }

  private CompletableFuture<Reply> observe(int index, CompletableFuture<Reply> reply) {
    reply.whenComplete(
        (answer, error) -> {
          if (error == null) {
            at(index).onSuccess();
            current.set((answer.isUnknown() ? index + 1 : index) % count());
          } else if (error instanceof RequestException failure && failure.isTransient()) {
            onFailure(index, failure);
          }
        });
    return reply;
  }

  /** A loop rather than a chain of futures, which would grow with the outage. */
  private final class Retry<T> implements Runnable {
    final CompletableFuture<T> result = new CompletableFuture<>();

    private final int first = current();
    private final long deadline;
    private final IntFunction<CompletableFuture<T>> attempt;
    private int failures;

    Retry(long deadline, IntFunction<CompletableFuture<T>> attempt) {
      this.deadline = deadline;
      this.attempt = attempt;
    }

    @Override
    public void run() {
      attempt.apply(first + failures).whenComplete(this::onOutcome);
    }

    private void onOutcome(T value, Throwable error) {
      if (error == null) {
        result.complete(value);
        return;
      }

      failures++;
      RequestException failure = RequestException.unwrap(error);
      boolean isOver = failures > count() && Time.now() >= deadline;
      if (isOver || !failure.isTransient()) {
        result.completeExceptionally(explain(first + failures - 1, failure));
      } else {
        resources.schedule(backoffNanos(failures), this);
      }
    }
  }
}
