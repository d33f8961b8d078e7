package redlock.proxy;

import static java.util.concurrent.TimeUnit.SECONDS;

import java.util.concurrent.CompletableFuture;
import java.util.function.LongFunction;
import java.util.function.Supplier;

/**
 * The connection of one lane, which is replaced when it fails or is refused.
 *
 * <p>The address may be a balancer's, where a new connection reaches another proxy. So a connection
 * to a proxy that drains is replaced. One to a proxy that is cut off is replaced <em>on trial</em>:
 * the first outcome on the new connection decides which of the two stays. If the whole set is down,
 * the previous one may be the only one that can be had.
 */
final class SharedConnection {
  /** The minimum time between trials. If the whole set is down, every connection is refused. */
  private static final long TRIAL_PAUSE_NANOS = SECONDS.toNanos(1);

  /** Opens a connection, with this timeout. */
  private final LongFunction<Connection> open;

  // Guarded by this. No connection is closed under that lock, since that runs callbacks.
  /** It is null until a request needs it. */
  private Connection current;
  /** The connection to return to during a trial, and otherwise null. */
  private Connection previous;

  private long nextTrialAt;

  SharedConnection(LongFunction<Connection> open) {
    this.open = open;
  }

  CompletableFuture<Reply> send(Supplier<Command> command, long timeoutNanos) {
    Connection connection = usable(timeoutNanos);
    CompletableFuture<Reply> reply = connection.send(command, timeoutNanos);
    reply.whenComplete(
        (answer, error) -> {
          Connection replaced = null;
          if (error == null) {
            replaced = answer.isUnknown() ? onCutOff(connection) : onSuccess(connection);
          } else if (error instanceof RequestException failure) {
            replaced = failure.isCutOff() ? onCutOff(connection) : onFailure(connection, failure);
          }
          if (replaced != null) {
            replaced.closeWhenIdle();
          }
        });
    return reply;
  }

  /** Returns the current connection, after replacing one that has failed. */
  Connection usable(long timeoutNanos) {
    while (true) {
      Connection failed;
      synchronized (this) {
        if (current == null) {
          long longestNanos = previous == null ? Time.FOREVER : Proxies.TIMEOUT_NANOS;
          current = open.apply(Math.min(timeoutNanos, longestNanos));
          return current;
        }
        if (current.isUsable()) {
          return current;
        }
        failed = current;
        current = endTrial();
      }
      failed.retire("the connection was lost");
    }
  }

  /** Returns the connection that is no longer needed, or null. */
  private synchronized Connection onSuccess(Connection connection) {
    return connection == current ? endTrial() : null;
  }

  /** Returns the connection that is no longer needed, or null. */
  private synchronized Connection onFailure(Connection connection, RequestException error) {
    if (connection == current && (previous != null || error.isDraining())) {
      current = endTrial();
      return connection;
    }
    return null;
  }

  /** Returns the connection that is no longer needed, or null. */
  private synchronized Connection onCutOff(Connection connection) {
    if (connection != current) {
      return null;
    }
    if (previous != null) {
      current = endTrial();
      return connection;
    }

    if (Time.now() >= nextTrialAt) {
      previous = current;
      current = null;
    }
    return null;
  }

  /** Returns the previous connection, or null if there was no trial. */
  private synchronized Connection endTrial() {
    Connection fallback = previous;
    if (fallback != null) {
      previous = null;
      nextTrialAt = Time.now() + TRIAL_PAUSE_NANOS;
    }
    return fallback;
  }
}
