package redlock.proxy;

/**
 * A request has failed for good. Unless it is of a subclass, the proxy has rejected the request, or
 * no proxy or quorum has answered in time.
 */
public class RedlockException extends RuntimeException {
  private static final long serialVersionUID = 1;

  /** Creates an exception without a cause. */
  public RedlockException(String message) {
    this(message, null);
  }

  /** Creates an exception. The message of {@code cause}, which may be null, is appended. */
  public RedlockException(String message, Throwable cause) {
    super(cause == null ? message : message + ": " + cause.getMessage(), cause);
  }
}
