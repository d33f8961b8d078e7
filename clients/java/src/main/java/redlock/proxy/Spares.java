package redlock.proxy;

import static java.util.concurrent.TimeUnit.SECONDS;

import java.util.ArrayDeque;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.LongFunction;
import java.util.function.Supplier;

/** The connections to one address that serve one request at a time: a wait, or a {@link Turn}. */
final class Spares {
  private static final int IDLE_CONNECTIONS = 4;
  /** Further idle connections are kept for this long, or a busy key would keep reconnecting. */
  private static final long TRIM_DELAY_NANOS = SECONDS.toNanos(1);

  private static final int MAX_OPENING = 4;
  private static final int MAX_LENT = 100;
  /** For how long no spare is opened after one has failed to open. */
  private static final long OPENING_PAUSE_NANOS = SECONDS.toNanos(5);
  /** The same while another spare works. */
  private static final long BRIEF_PAUSE_NANOS = OPENING_PAUSE_NANOS / 10;
  /** The minimum time between purges. If the whole set is down, every connection is refused. */
  private static final long PURGE_PAUSE_NANOS = SECONDS.toNanos(1);

  private record Loan(Turn turn, Connection connection) {}

  private final Resources resources;
  /** Opens a connection, with this timeout. */
  private final LongFunction<Connection> connect;

  private final Queue<Connection> idle = new LinkedBlockingQueue<>();
  private final AtomicBoolean isTrimDue = new AtomicBoolean();
  private final AtomicLong nextPurgeAt = new AtomicLong();

  // Guarded by this. Nothing is sent under that lock, since that runs callbacks.
  private final Queue<Turn> wanted = new ArrayDeque<>();
  private int opening;
  /** The number of spares that turns are using. */
  private int lent;

  private long pausedUntil;

  Spares(Resources resources, LongFunction<Connection> connect) {
    this.resources = resources;
    this.connect = connect;
  }

  /** Sends a request with WAIT. Cancelling the result leaves the lock's queue. */
  CompletableFuture<Reply> sendWait(Supplier<Command> command, long timeoutNanos) {
    Connection spare = takeIdle();
    Connection own = spare != null ? spare : connect.apply(timeoutNanos);
    CompletableFuture<Reply> reply = own.send(command, timeoutNanos);
    reply.whenComplete((ignored, error) -> giveBack(own, error));
    return reply;
  }

  /** Sends the request on an idle spare, or else on the next, if its crowd is slow by then. */
  void offer(Turn turn) {
    Loan loan = lend(turn);
    if (loan != null) {
      send(loan);
    } else if (turn.wantsSpare()) {
      synchronized (this) {
        wanted.add(turn);
      }
      serve();
    }
  }

  /** Closes the idle connections after a proxy has failed, since they may lead to it too. */
  void purge() {
    if (Time.isDue(nextPurgeAt, PURGE_PAUSE_NANOS)) {
      closeIdle(0);
    }
  }

  /** Completes after a reply, since a proxy that is full or frozen accepts connections too. */
  CompletableFuture<Connection> open() {
    Connection connection = connect.apply(Proxies.TIMEOUT_NANOS);
    return connection
        .send(Command::probe, Proxies.TIMEOUT_NANOS)
        .thenApply(ignored -> connection)
        .whenComplete(
            (ignored, error) -> {
              if (error != null) {
                connection.close();
              }
            });
  }

  private void serve() {
    for (Loan loan = nextLoan(); loan != null; loan = nextLoan()) {
      send(loan);
    }
    while (beginOpening()) {
      open().whenComplete(this::onOpened);
    }
  }

  private synchronized Loan nextLoan() {
    while (!wanted.isEmpty() && !idle.isEmpty()) {
      Turn first = wanted.peek();
      Loan loan = first.wantsSpare() ? lend(first) : null;
      if (!first.wantsSpare()) {
        wanted.remove();
      }
      if (loan != null) {
        return loan;
      }
    }
    return null;
  }

  /** Returns null if no spare is idle, or the request has been taken. */
  private synchronized Loan lend(Turn turn) {
    Connection spare = takeIdle();
    if (spare == null) {
      return null;
    }
    if (!turn.take()) {
      idle.add(spare);
      return null;
    }

    lent++;
    return new Loan(turn, spare);
  }

  private void send(Loan loan) {
    Turn turn = loan.turn;
    CompletableFuture<Reply> reply = loan.connection.send(turn.command, turn.timeoutNanos);
    turn.completeWith(reply);
    reply.whenComplete(
        (ignored, error) -> {
          synchronized (this) {
            lent--;
          }
          giveBack(loan.connection, error);
        });
  }

  private synchronized boolean beginOpening() {
    while (!wanted.isEmpty() && !wanted.peek().wantsSpare()) {
      wanted.remove();
    }

    // Few are opened until that works, since a lookup that hangs blocks a thread. One alone might
    // reach a frozen proxy.
    int concurrency = Math.min(lent + 2, MAX_OPENING);
    int missing = Math.min(wanted.size(), MAX_LENT - lent);
    if (opening >= Math.min(concurrency, missing) || Time.now() < pausedUntil) {
      return false;
    }
    opening++;
    return true;
  }

  private void onOpened(Connection connection, Throwable error) {
    synchronized (this) {
      opening--;
      if (error != null) {
        boolean isWorking = lent > 0 || !idle.isEmpty();
        pausedUntil = Time.now() + (isWorking ? BRIEF_PAUSE_NANOS : OPENING_PAUSE_NANOS);
        return;
      }
    }
    giveBack(connection, null);
  }

  private void giveBack(Connection connection, Throwable error) {
    // After an error reply, the proxy may be about to close the connection.
    if (error == null) {
      idle.add(connection);
    } else {
      connection.close();
    }

    serve();
    if (idle.size() > IDLE_CONNECTIONS && !isTrimDue.getAndSet(true)) {
      resources.schedule(TRIM_DELAY_NANOS, this::trim);
    }
  }

  private Connection takeIdle() {
    for (Connection connection = idle.poll(); connection != null; connection = idle.poll()) {
      if (connection.isUsable()) {
        return connection;
      }
      // It has no requests, so this runs no callbacks.
      connection.close();
    }
    return null;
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
