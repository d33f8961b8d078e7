package redlock.proxy;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.util.concurrent.Executor;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.ThreadPoolExecutor;

/**
 * Runs callbacks, of which any number may block. An outage can end thousands of locks together, so
 * the pool grows beyond its usual size only while its queue is stalled.
 */
final class CallbackPool implements Executor {
  private static final int USUAL_SIZE = 64;
  private static final long STALL_MS = 50;

  private final ThreadPoolExecutor pool;

  /** Whether a thread watches the queue. Guarded by this. */
  private boolean isWatched;

  CallbackPool(ThreadFactory threads) {
    pool =
        new ThreadPoolExecutor(
            USUAL_SIZE, Integer.MAX_VALUE, 1, SECONDS, new LinkedBlockingQueue<>(), threads);
    pool.allowCoreThreadTimeOut(true);
  }

  @Override
  public synchronized void execute(Runnable callback) {
    pool.execute(callback);
    if (!isWatched && !pool.getQueue().isEmpty()) {
      pool.getThreadFactory().newThread(this::watch).start();
      isWatched = true;
    }
  }

  private void watch() {
    for (Runnable head = headOrFinish(); head != null; head = headOrFinish()) {
      try {
        MILLISECONDS.sleep(STALL_MS);
      } catch (InterruptedException e) {
        // The queued callbacks depend on this thread, which ends with the last of them.
        continue;
      }

      if (pool.getQueue().peek() == head) {
        pool.setCorePoolSize(pool.getPoolSize() + USUAL_SIZE);
      }
    }
  }

  /** Returns the next callback. If there is none, the watch ends. */
  private synchronized Runnable headOrFinish() {
    Runnable head = pool.getQueue().peek();
    if (head == null) {
      pool.setCorePoolSize(USUAL_SIZE);
      isWatched = false;
    }
    return head;
  }
}
