package redlock.proxy;

/**
 * A lock has ended, and another client may hold it. If renewals have failed, the cause is their
 * last error.
 */
public final class LockLostException extends RedlockException {
  private static final long serialVersionUID = 1;

  /** Creates an exception without a cause. */
  public LockLostException(String message) {
    super(message);
  }

  /** Creates an exception. The message of {@code cause}, which may be null, is appended. */
  public LockLostException(String message, Throwable cause) {
    super(message, cause);
  }
}
