package redlock.proxy;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;

/** A queued request. The shared connection and the spares race to take it. */
final class Turn {
  final Supplier<Command> command;
  final long timeoutNanos;
  final CompletableFuture<Reply> reply = new CompletableFuture<>();

  private final BooleanSupplier isCrowdSlow;
  private final AtomicBoolean isTaken = new AtomicBoolean();

  Turn(Supplier<Command> command, long timeoutNanos, BooleanSupplier isCrowdSlow) {
    this.command = command;
    this.timeoutNanos = timeoutNanos;
    this.isCrowdSlow = isCrowdSlow;
  }

  boolean wantsSpare() {
    return isCrowdSlow.getAsBoolean() && !isTaken.get() && !reply.isDone();
  }

  /** Returns true once, unless the request was cancelled. */
  boolean take() {
    return !reply.isDone() && !isTaken.getAndSet(true);
  }

  /** Unlike a derived future, the reply can cancel the request, and has its error unwrapped. */
  void completeWith(CompletableFuture<Reply> request) {
    reply.whenComplete((ignored, error) -> request.cancel(false));
    request.whenComplete(
        (answer, error) -> {
          if (error == null) {
            reply.complete(answer);
          } else {
            reply.completeExceptionally(error);
          }
        });
  }
}
