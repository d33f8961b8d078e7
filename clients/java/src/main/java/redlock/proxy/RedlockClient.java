package redlock.proxy;

import static java.util.concurrent.TimeUnit.SECONDS;

import io.lettuce.core.RedisURI;
import io.lettuce.core.SslOptions;
import java.io.IOException;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.function.IntFunction;
import java.util.function.Supplier;
import java.util.stream.Stream;
import redlock.proxy.Claims.Claim;
import redlock.proxy.Proxy.Lane;

/**
 * A client of the proxies of one set. It is thread-safe, and an application needs only one.
 *
 * <pre>{@code
 * try (Term term = locks.acquire(LockRequest.of("report"))) {
 *   term.check();
 *   writeReport();
 * }
 * }</pre>
 *
 * <p>It has its own connections and daemon threads, so the application's pools and transactions do
 * not affect its locks.
 */
public final class RedlockClient implements AutoCloseable {
  static final String CLOSED = "the client is closed";

  private static final long WARM_UP_NANOS = SECONDS.toNanos(10);
  private static final long POLL_INTERVAL_MS = 100;

  private final String label = hostName() + ":" + ProcessHandle.current().pid();
  private final Proxies proxies;
  private final Cleanup cleanup;

  private RedlockClient(Proxies proxies) {
    this.proxies = proxies;
    this.cleanup = new Cleanup(proxies);
  }

  /**
   * Creates a client for the proxies with these URLs: {@code redis://[[user]:password@]host:port},
   * or the same with {@code rediss://}, which uses the JVM's trust store.
   *
   * <p>It waits up to 10 s for a first attempt to connect, so that loading classes does not count
   * against a short wait. That attempt need not succeed.
   */
  public static RedlockClient create(String... urls) {
    return create(Stream.of(urls).map(RedlockClient::parse).toList(), SslOptions.create());
  }

  /** Like {@link #create(String...)}, with Lettuce's options for credentials and certificates. */
  public static RedlockClient create(List<RedisURI> uris, SslOptions tls) {
    if (uris.isEmpty()) {
      throw new IllegalArgumentException("a client needs the URL of at least one proxy");
    }
    var proxies = new Proxies(List.copyOf(uris), Objects.requireNonNull(tls));
    proxies.warmUp(WARM_UP_NANOS);
    return new RedlockClient(proxies);
  }

  /**
   * Takes the lock, and renews it until the term is closed. It is not re-entrant: pass the term on
   * instead.
   *
   * @throws NotAcquiredException if another client held the lock for the whole wait
   * @throws RedlockException if the proxy rejects the request, or the wait ends in an outage
   * @throws InterruptedException if the thread is interrupted. The request leaves the queue, and a
   *     grant on its way is released. During an outage, the cause is the last error
   * @throws IllegalStateException if the client is closed
   */
  public Term acquire(LockRequest request) throws InterruptedException {
    return acquireAs(request, label);
  }

  /**
   * Waits to become the leader. The term has a fencing token, and closing it resigns. Followers see
   * {@code value}, of up to 183 bytes. In all else, this is {@link #acquire}.
   */
  public Term campaign(LockRequest election, String value) throws InterruptedException {
    return acquireAs(election.fenced(), Objects.requireNonNull(value));
  }

  /**
   * Returns the leader's value, if there is a leader.
   *
   * @throws RedlockException if no proxy can tell
   */
  public Optional<String> leader(String election) throws InterruptedException {
    long deadline = Time.now() + Proxies.TIMEOUT_NANOS;
    while (true) {
      Reply lock = inspect(Objects.requireNonNull(election), deadline);
      if ("held".equals(lock.field("state"))) {
        String owner = Objects.toString(lock.field("owner"), "");
        int end = owner.lastIndexOf(Acquisition.LABEL_END);
        return Optional.of(end < 0 ? owner : owner.substring(0, end));
      }
      // In a grace period, a leader may not have reclaimed its lock yet.
      if ("free".equals(lock.field("state")) && lock.field("incomplete") == null) {
        return Optional.empty();
      }
      if (Time.now() >= deadline) {
        throw new RedlockException("the primaries cannot tell who holds " + election, null);
      }
      Thread.sleep(POLL_INTERVAL_MS);
    }
  }

  /**
   * Ends all waits, and gives the releases in flight 2 s. Open terms are no longer renewed, but can
   * be closed until they expire. The threads and connections end with the last lock.
   */
  @Override
  public void close() {
    if (proxies.closed.complete(null)) {
      cleanup.flush(Proxies.TIMEOUT_NANOS);
      proxies.resources.release();
    }
  }

  private Term acquireAs(LockRequest request, String label) throws InterruptedException {
    // A concurrent close must wait for the cleanup that it causes.
    var returned = new CompletableFuture<Void>();
    cleanup.track(() -> returned);
    try {
      return new Acquisition(proxies, cleanup, request, label).run();
    } finally {
      returned.complete(null);
    }
  }

  private Reply inspect(String key, long deadline) throws InterruptedException {
    if (proxies.closed.isDone()) {
      throw new IllegalStateException(CLOSED);
    }

    Supplier<Command> command = () -> Command.inspect(key);
    IntFunction<CompletableFuture<Reply>> attempt =
        proxy -> proxies.send(proxy, Lane.KEEPING, Claim.none(), command, Proxies.TIMEOUT_NANOS);
    try {
      return cleanup.track(() -> proxies.retry(deadline, attempt)).get();
    } catch (ExecutionException e) {
      throw new RedlockException("cannot tell who holds " + key, e.getCause());
    }
  }

  private static RedisURI parse(String url) {
    try {
      // Lettuce would take a malformed authority for a host name, and log it.
      return RedisURI.create(requireHost(URI.create(url.strip())));
    } catch (IllegalArgumentException e) {
      // Its message may contain the password.
      throw new IllegalArgumentException(
          "a proxy's URL is redis[s]://[[user]:password@]host:port; pass each as one argument");
    }
  }

  private static URI requireHost(URI uri) {
    // URI has no host if the name contains an underscore, which is common among containers.
    boolean isParsed = uri.getHost() != null || uri.getRawAuthority() == null;
    if (!isParsed && !uri.getRawAuthority().matches("(.*@)?[\\w.-]+(:\\d+)?")) {
      throw new IllegalArgumentException();
    }
    return uri;
  }

  /** Avoids {@code InetAddress.getLocalHost}, which may wait for a name server. */
  private static String hostName() {
    try {
      return Files.readString(Path.of("/proc/sys/kernel/hostname")).strip();
    } catch (IOException e) {
      return System.getenv().getOrDefault("COMPUTERNAME", "unknown");
    }
  }
}
