package redlock.proxy;

/** Another client held the lock for the whole wait. */
public final class NotAcquiredException extends RedlockException {
  private static final long serialVersionUID = 1;

  NotAcquiredException(LockRequest request) {
    super("another client holds the lock " + request, null);
  }
}
