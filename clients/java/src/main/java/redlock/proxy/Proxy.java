package redlock.proxy;

import static java.util.concurrent.TimeUnit.SECONDS;

import io.lettuce.core.RedisURI;
import java.lang.System.Logger.Level;
import java.util.EnumMap;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Supplier;
import redlock.proxy.Claims.Claim;

/** The connections to one proxy. Only a contended request has one to itself. */
final class Proxy {
  private static final int IDLE_CONNECTIONS = 4;
  /** Further idle connections are kept for this long, or a busy key would keep reconnecting. */
  private static final long TRIM_DELAY_NANOS = SECONDS.toNanos(1);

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

  private final Resources resources;
  private final Dialer dialer;
  private final String address;
  private final Map<Lane, SharedConnection> lanes = new EnumMap<>(Lane.class);
  private final Map<Lane, Claims> claims = new EnumMap<>(Lane.class);
  private final Queue<Connection> idle = new LinkedBlockingQueue<>();
  private final AtomicBoolean isTrimDue = new AtomicBoolean();
  private final AtomicLong nextPurgeAt = new AtomicLong();
  private final AtomicLong nextLogAt = new AtomicLong();

  Proxy(Resources resources, Endpoint endpoint) {
    RedisURI uri = endpoint.uri();
    this.resources = resources;
    this.dialer = new Dialer(resources, endpoint);
    this.address = uri.getSocket() != null ? uri.getSocket() : uri.getHost() + ":" + uri.getPort();
    for (Lane lane : Lane.values()) {
      lanes.put(lane, new SharedConnection(this::open));
      claims.put(lane, new Claims());
    }
  }

  CompletableFuture<Reply> send(
      Lane lane, Claim claim, Supplier<Command> command, long timeoutNanos) {
    boolean isBypass = claims.get(lane).begin(claim);
    CompletableFuture<Reply> reply =
        isBypass
            ? bypass(lane, command, timeoutNanos)
            : lanes.get(lane).send(command, timeoutNanos);
    claims.get(lane).endWith(claim, reply);
    return reply;
  }

  /** Returns the lane's connection, and opens it if necessary. */
  Connection lane(Lane lane, long timeoutNanos) {
    return lanes.get(lane).usable(timeoutNanos);
  }

  /** Sends a request on its own connection. Cancelling the result leaves the lock's queue. */
  CompletableFuture<Reply> sendAlone(Supplier<Command> command, long timeoutNanos) {
    return sendOn(borrow(timeoutNanos), command, timeoutNanos);
  }

  private CompletableFuture<Reply> bypass(Lane lane, Supplier<Command> command, long timeoutNanos) {
    var result = new CompletableFuture<Reply>();
    Connection own = borrow(Math.min(timeoutNanos, Proxies.TIMEOUT_NANOS));
    CompletableFuture<Reply> alone = sendOn(own, command, timeoutNanos);
    result.whenComplete((ignored, error) -> alone.cancel(false));
    alone.whenComplete(
        (ignored, error) -> {
          if (error instanceof RequestException failure && failure.isUnconnected()) {
            // The shared connection may still work, as while the name server is down.
            claims.get(lane).pauseBypasses();
            forward(lanes.get(lane).send(command, timeoutNanos), result);
            return;
          }

          // Without a handshake, a proxy at its limit may seem only to close the connection. The
          // command is then in doubt, but its retry must use the lane.
          if (error instanceof RequestException failure && failure.isDisconnect()) {
            claims.get(lane).pauseBypasses();
          }
          forward(alone, result);
        });
    return result;
  }

  /** Unlike a derived future, the result can cancel the request, and has its error unwrapped. */
  private static void forward(CompletableFuture<Reply> request, CompletableFuture<Reply> result) {
    result.whenComplete((ignored, error) -> request.cancel(false));
    request.whenComplete(
        (reply, error) -> {
          if (error == null) {
            result.complete(reply);
          } else {
            result.completeExceptionally(error);
          }
        });
  }

  private CompletableFuture<Reply> sendOn(
      Connection connection, Supplier<Command> command, long timeoutNanos) {
    CompletableFuture<Reply> reply = connection.send(command, timeoutNanos);
    reply.whenComplete(
        (ignored, error) -> {
          // After an error reply, the proxy may be about to close the connection.
          if (error != null) {
            connection.close();
          } else {
            giveBack(connection);
          }
        });
    return reply;
  }

  /** Closes the idle connections after a refusal, since they may lead to the same proxy. */
  void purge() {
    if (isDue(nextPurgeAt, SharedConnection.TRIAL_PAUSE_NANOS)) {
      closeIdle(0);
    }
  }

  void log(RequestException error) {
    if (isDue(nextLogAt, LOG_INTERVAL_NANOS)) {
      String format = "a request to {0} has failed, and is retried: {1}";
      String reason = error.getMessage().replace(address + ": ", "");
      Resources.LOG.log(Level.WARNING, format, address, reason);
    }
  }

  /** Returns true at most once in each interval. */
  private static boolean isDue(AtomicLong nextAt, long intervalNanos) {
    long now = Time.now();
    long due = nextAt.get();
    return now >= due && nextAt.compareAndSet(due, now + intervalNanos);
  }

  private Connection borrow(long timeoutNanos) {
    for (Connection connection = idle.poll(); connection != null; connection = idle.poll()) {
      if (connection.isUsable()) {
        return connection;
      }
      connection.close();
    }
    return open(timeoutNanos);
  }

  private Connection open(long timeoutNanos) {
    return new Connection(resources, dialer, address, timeoutNanos);
  }

  private void giveBack(Connection connection) {
    idle.add(connection);
    if (idle.size() > IDLE_CONNECTIONS && !isTrimDue.getAndSet(true)) {
      resources.schedule(TRIM_DELAY_NANOS, this::trim);
    }
  }

  private void trim() {
    isTrimDue.set(false);
    closeIdle(IDLE_CONNECTIONS);
  }

  private void closeIdle(int keep) {
    while (idle.size() > keep) {
      Connection surplus = idle.poll();
      if (surplus != null) {
        surplus.close();
      }
    }
  }
}
