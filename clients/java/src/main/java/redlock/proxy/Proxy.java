package redlock.proxy;

import static java.util.concurrent.TimeUnit.SECONDS;

import io.lettuce.core.RedisURI;
import java.lang.System.Logger.Level;
import java.util.EnumMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Supplier;

/** The connections to one proxy. docs/clients.md has the rule for their use. */
final class Proxy {
  private static final long LOG_INTERVAL_NANOS = SECONDS.toNanos(10);

  /** Replies come in order, so requests that may be slow are kept apart from urgent ones. */
  enum Lane {
    /** Requests for locks, without WAIT. */
    TAKING,
    /** Releases, and renewals with a short WITHIN. */
    KEEPING,
    /** Renewals that wait for late votes. */
    RETRYING
  }

  final Spares spares;

  private final Resources resources;
  private final Dialer dialer;
  private final String address;
  private final Map<Lane, SharedConnection> lanes = new EnumMap<>(Lane.class);
  private final Map<Lane, Crowds> crowds = new EnumMap<>(Lane.class);
  private final AtomicLong nextLogAt = new AtomicLong();

  /** Why this address has failed, or null if it has answered since. */
  private volatile String cause;

  Proxy(Resources resources, Endpoint endpoint) {
    RedisURI uri = endpoint.uri();
    this.resources = resources;
    this.dialer = new Dialer(resources, endpoint);
    this.address = uri.getSocket() != null ? uri.getSocket() : uri.getHost() + ":" + uri.getPort();
    this.spares = new Spares(resources, this::open);
    for (Lane lane : Lane.values()) {
      lanes.put(lane, new SharedConnection(this::open));
      crowds.put(lane, new Crowds(resources, lanes.get(lane), spares));
    }
  }

  CompletableFuture<Reply> send(
      Lane lane, Claim claim, Supplier<Command> command, long timeoutNanos) {
    return crowds.get(lane).send(claim, command, timeoutNanos);
  }

  /** Returns the lane's connection, and opens it if necessary. */
  Connection lane(Lane lane, long timeoutNanos) {
    return lanes.get(lane).usable(timeoutNanos);
  }

  void checkCredentials() {
    spares
        .open()
        .whenComplete(
            (connection, error) -> {
              if (error == null) {
                connection.close();
              } else if (RequestException.unwrap(error).isRefusal()) {
                report(RequestException.unwrap(error));
              }
            });
  }

  /** Returns the address and why it has failed, or null. */
  String cause() {
    return cause;
  }

  void onSuccess() {
    cause = null;
  }

  /** Records and logs a transient error, or a refusal of the credentials. */
  void report(RequestException error) {
    String reason = error.getMessage().replace(address + ": ", "");
    cause = address + ": " + reason;

    if (Time.isDue(nextLogAt, LOG_INTERVAL_NANOS)) {
      String format =
          error.isRefusal()
              ? "the proxy at {0} refuses the credentials of its address: {1}"
              : "a request to {0} has failed, and is retried: {1}";
      Resources.LOG.log(Level.WARNING, format, address, reason);
    }
  }

  private Connection open(long timeoutNanos) {
    return new Connection(resources, dialer, address, timeoutNanos);
  }
}
