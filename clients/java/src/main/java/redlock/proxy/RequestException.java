package redlock.proxy;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import io.lettuce.core.RedisCommandExecutionException;
import java.security.cert.CertificateException;
import java.util.concurrent.CompletionException;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** One request to one proxy has failed. */
final class RequestException extends Exception {
  private static final long serialVersionUID = 1;
  private static final Pattern TRANSIENT =
      Pattern.compile("NOQUORUM|UPSTREAMDOWN|LOADING|ERR (max number|the proxy is shutting down)");
  private static final Pattern REFUSAL = Pattern.compile("NOAUTH|WRONGPASS|ERR AUTH");
  private static final Pattern TOO_FEW_ANSWERS = Pattern.compile("NOQUORUM \\d");
  private static final Pattern MAX_TTL = Pattern.compile("\\[MAXTTL (\\d{1,12})]$");
  private static final Pattern MAX_WAIT = Pattern.compile("\\[MAXWAIT (\\d{1,12})]$");

  enum Kind {
    /** The message is the proxy's error reply. */
    REPLY,
    /** The request has certainly not reached the proxy. */
    UNSENT,
    /** The proxy may have executed the request, or still may. */
    IN_DOUBT
  }

  final Kind kind;

  RequestException(Kind kind, String message, Throwable cause) {
    // An outage causes one for each renewal, and the stack of an I/O thread tells nothing.
    super(message, cause, false, false);
    this.kind = kind;
  }

  /** Converts an error of Lettuce. It is of {@code kind} unless the proxy has replied. */
  static RequestException of(Kind kind, String address, Throwable error) {
    Throwable root = error;
    boolean isTls = false;
    for (; root.getCause() != null; root = root.getCause()) {
      isTls |= root instanceof CertificateException;
    }
    if (root instanceof RedisCommandExecutionException) {
      return new RequestException(Kind.REPLY, root.getMessage(), root);
    }
    String context = isTls ? ": the certificate is not accepted: " : ": ";
    return new RequestException(kind, address + context + root, error);
  }

  /** Returns the exception with which a request's future, or one derived from it, has failed. */
  static RequestException unwrap(Throwable error) {
    Throwable cause = error instanceof CompletionException ? error.getCause() : error;
    return cause instanceof RequestException known
        ? known
        : new RequestException(Kind.IN_DOUBT, cause.toString(), cause);
  }

  boolean isTransient() {
    return kind != Kind.REPLY || TRANSIENT.matcher(getMessage()).lookingAt();
  }

  /** Whether the cause may be one proxy, rather than the request or the set. */
  boolean isProxyFailure() {
    return kind != Kind.REPLY || isDraining() || isCutOff();
  }

  /** Whether the proxy refuses the credentials. */
  boolean isRefusal() {
    return REFUSAL.matcher(getMessage()).lookingAt();
  }

  boolean isNoQuorum() {
    return getMessage().startsWith("NOQUORUM");
  }

  boolean isDraining() {
    return getMessage().startsWith("ERR the proxy is shutting down");
  }

  /** Whether too few primaries have answered the proxy. A busy or new set is so for every proxy. */
  boolean isCutOff() {
    return TOO_FEW_ANSWERS.matcher(getMessage()).lookingAt();
  }

  /** Returns the proxy's maximum ttl if the request has exceeded it, and otherwise forever. */
  long maxTtlNanos() {
    return limit(MAX_TTL);
  }

  /** Returns the proxy's maximum wait if the request has exceeded it, and otherwise forever. */
  long maxWaitNanos() {
    return limit(MAX_WAIT);
  }

  private long limit(Pattern pattern) {
    Matcher match = pattern.matcher(getMessage());
    return match.find() ? MILLISECONDS.toNanos(Long.parseLong(match.group(1))) : Time.FOREVER;
  }
}
