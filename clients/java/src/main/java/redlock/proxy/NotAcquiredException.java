package redlock.proxy;

/** Another client held the lock for the whole wait. */
public final class NotAcquiredException extends RedlockException {
  private static final long serialVersionUID = 1;

  /** Creates an exception with this message. */
  public NotAcquiredException(String message) {
    super(message);
  }

  /** Creates an exception whose message names the keys of {@code request}. */
  public NotAcquiredException(LockRequest request) {
    super("another client holds the lock " + request);
  }
}
