package redlock.proxy;

import io.lettuce.core.RedisException;
import io.lettuce.core.api.StatefulRedisConnection;
import io.lettuce.core.codec.StringCodec;
import io.lettuce.core.output.ArrayOutput;
import io.lettuce.core.protocol.AsyncCommand;
import io.netty.util.Timeout;
import java.util.ArrayDeque;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeoutException;
import java.util.function.Supplier;
import redlock.proxy.RequestException.Kind;

/**
 * One pipelined connection. It never reconnects, since a repeated request can harm a lock.
 *
 * <p>A sliding window limits the requests in flight. The others wait here, where neither their
 * timeout nor their WITHIN is running yet. Once a request has got no reply, the connection retires:
 * it sends no more, and closes when the last request in flight has ended.
 */
final class Connection {
  private static final int WINDOW = 256;

  private record Call(
      Supplier<Command> command, long timeoutNanos, CompletableFuture<Reply> reply) {}

  private final Resources resources;
  private final String address;

  // Guarded by this. Neither Lettuce nor a callback is called under that lock.
  private final Queue<Call> queue = new ArrayDeque<>();
  private int inFlight;

  private volatile StatefulRedisConnection<String, String> channel;
  /** Why it has retired, or null. */
  private volatile RequestException failure;

  private volatile boolean closesWhenIdle;

  private final CompletableFuture<Void> ready = new CompletableFuture<>();
  private final CompletableFuture<Void> drained = new CompletableFuture<>();

  Connection(Resources resources, Dialer dialer, String address, long timeoutNanos) {
    this.resources = resources;
    this.address = address;

    connectWithin(timeoutNanos);
    dialer.connect().whenComplete(this::onConnect);
  }

  void connectWithin(long nanos) {
    Timeout timeout = resources.schedule(nanos, () -> retire("no connection in time"));
    ready.thenRun(timeout::cancel);
  }

  /** Completes when the attempt to connect has ended. */
  CompletableFuture<Void> ready() {
    return ready;
  }

  boolean isUsable() {
    return failure == null && (channel == null || channel.isOpen());
  }

  /** Queues a command. Cancelling the result skips it, unless it has been sent. */
  CompletableFuture<Reply> send(Supplier<Command> command, long timeoutNanos) {
    var call = new Call(command, timeoutNanos, new CompletableFuture<>());
    synchronized (this) {
      queue.add(call);
    }
    pump();
    return call.reply;
  }

  /** Closes it now, which cancels its requests at the proxy. */
  void close() {
    retire("the connection is closed");
    drained.complete(null);
  }

  /** Closes it once all its requests have ended, including the queued ones. */
  void closeWhenIdle() {
    closesWhenIdle = true;
    pump();
  }

  private void onConnect(StatefulRedisConnection<String, String> opened, Throwable error) {
    if (error == null) {
      channel = opened;
      drained.thenRun(opened::closeAsync);
    } else {
      failure = RequestException.of(Kind.UNSENT, address, error);
    }
    ready.complete(null);
    pump();
  }

  void retire(String reason) {
    failure = new RequestException(Kind.UNSENT, address + ": " + reason, null);
    pump();
  }

  /** Sends the queued calls that fit into the window, or fails them all. */
  private void pump() {
    for (Call call = takeSlot(); call != null; call = takeSlot()) {
      if (failure != null) {
        freeSlot();
        call.reply.completeExceptionally(failure);
      } else if (call.reply.isCancelled()) {
        freeSlot();
      } else {
        dispatch(call);
      }
    }
    if (failure != null && isIdle()) {
      drained.complete(null);
    } else if (closesWhenIdle && isIdle()) {
      retire("the connection was replaced");
    }
  }

  private void dispatch(Call call) {
    long sentAt = Time.now();
    Command command = call.command.get();
    var output = new ArrayOutput<>(StringCodec.UTF8);
    var pending =
        new AsyncCommand<>(
            new io.lettuce.core.protocol.Command<>(command.verb(), output, command.arguments()));

    Runnable giveUp = () -> pending.completeExceptionally(new TimeoutException("no answer"));
    Timeout timeout = resources.schedule(call.timeoutNanos, giveUp);
    pending.whenComplete(
        (values, error) -> {
          timeout.cancel();
          onResponse(call, new Reply(values, sentAt), error);
        });

    try {
      channel.dispatch(pending);
    } catch (RedisException error) {
      pending.completeExceptionally(error);
    }
  }

  private void onResponse(Call call, Reply reply, Throwable error) {
    freeSlot();
    if (error == null) {
      call.reply.complete(reply);
    } else {
      RequestException converted = RequestException.of(Kind.IN_DOUBT, address, error);
      if (converted.kind != Kind.REPLY) {
        retire("an earlier request has got no reply");
      }
      call.reply.completeExceptionally(converted);
    }
    pump();
  }

  private synchronized Call takeSlot() {
    boolean mustWait = failure == null && (channel == null || inFlight >= WINDOW);
    if (mustWait || queue.isEmpty()) {
      return null;
    }
    inFlight++;
    return queue.remove();
  }

  private synchronized void freeSlot() {
    inFlight--;
  }

  private synchronized boolean isIdle() {
    return inFlight == 0 && queue.isEmpty();
  }
}
