package redlock.proxy;

import static java.util.concurrent.TimeUnit.NANOSECONDS;

import java.time.Duration;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicLong;

/** Moments and durations in nanoseconds, in a range in which their sums cannot overflow. */
final class Time {
  /** About 73 years. */
  static final long FOREVER = Long.MAX_VALUE / 4;

  private static final long ORIGIN = System.nanoTime();

  private Time() {}

  /** Unlike those of {@link System#nanoTime}, these moments can be compared directly. */
  static long now() {
    return System.nanoTime() - ORIGIN;
  }

  static long until(long moment) {
    return Math.max(0, moment - now());
  }

  /** Clamps a duration to the range from zero to forever. */
  static long nanos(Duration duration) {
    return Math.max(0, Math.min(NANOSECONDS.convert(duration), FOREVER));
  }

  /** Returns a random time between half and all of {@code nanos}. */
  static long jitter(long nanos) {
    return ThreadLocalRandom.current().nextLong(nanos / 2, nanos + 1);
  }

  /** Waits for any outcome of {@code work}, or the timeout. An interrupt stays pending. */
  static void awaitUninterruptibly(Future<?> work, long timeoutNanos) {
    long deadline = now() + timeoutNanos;
    boolean isInterrupted = false;
    while (!work.isDone()) {
      try {
        work.get(until(deadline), NANOSECONDS);
      } catch (InterruptedException e) {
        isInterrupted = true;
      } catch (ExecutionException | TimeoutException e) {
        break;
      }
    }
    if (isInterrupted) {
      Thread.currentThread().interrupt();
    }
  }

  /** Returns true at most once in each interval. */
  static boolean isDue(AtomicLong nextAt, long intervalNanos) {
    long now = now();
    long due = nextAt.get();
    return now >= due && nextAt.compareAndSet(due, now + intervalNanos);
  }
}
