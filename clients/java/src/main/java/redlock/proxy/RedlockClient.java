package redlock.proxy;

import static java.util.concurrent.TimeUnit.SECONDS;

import io.lettuce.core.RedisURI;
import io.lettuce.core.SslOptions;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.function.Consumer;
import java.util.function.IntFunction;
import java.util.function.Supplier;
import java.util.stream.Stream;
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
  private static final long OBSERVE_INTERVAL_MS = 500;

  private final String label = hostName() + ":" + ProcessHandle.current().pid();
  private final Proxies proxies;
  private final Cleanup cleanup;

  private RedlockClient(List<Endpoint> endpoints) {
    if (endpoints.isEmpty()) {
      throw new IllegalArgumentException("a client needs the URL of at least one proxy");
    }
    proxies = new Proxies(endpoints);
    cleanup = new Cleanup(proxies);
    proxies.warmUp(WARM_UP_NANOS);
    proxies.checkCredentials();
  }

  /**
   * Creates a client for the proxies at these addresses: {@code host:port}, {@code unix:/path},
   * {@code redis://[[user]:password@]host:port}, or the same with {@code rediss://}. That uses the
   * JVM's trust store, unless it ends in {@code /?ca_file=/path}. Like {@code REDLOCK_PROXY_URL},
   * an argument may list several addresses, separated by commas.
   *
   * <p>It waits up to 10 s for a first attempt to connect, so that loading classes does not count
   * against a short wait. That attempt need not succeed.
   */
  public static RedlockClient create(String... urls) {
    return new RedlockClient(Stream.of(urls).flatMap(Endpoint::parseList).toList());
  }

  /** Like {@link #create(String...)}, with Lettuce's options for credentials and certificates. */
  public static RedlockClient create(List<RedisURI> uris, SslOptions tls) {
    Objects.requireNonNull(tls);
    return new RedlockClient(uris.stream().map(uri -> new Endpoint(uri, tls)).toList());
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
   * Like {@link #acquire}, but takes up a lock with a token from {@link Term#detach} or {@code
   * redlock-proxy lock}. Only the keys, the ttl and the limit on the hold apply: the token decides
   * the mode. A failure or an interrupt releases nothing.
   *
   * @throws LockLostException unless the token holds all keys
   * @throws RedlockException if the proxy rejects the request, or an outage lasts for 5 s
   * @throws IllegalStateException if the client is closed
   */
  public Term resume(LockRequest request, String token) throws InterruptedException {
    return begin(() -> Handover.parse(token).resume(proxies, cleanup, request));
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
        throw new RedlockException("the primaries cannot tell who holds " + election);
      }
      Thread.sleep(POLL_INTERVAL_MS);
    }
  }

  /**
   * Passes the {@linkplain #leader leader} to {@code listener}: first the current one, and then
   * each change. It polls on the caller's thread every 500 ms, so it may miss a shorter term. It
   * outlasts outages, and ends only with an exception, which may be the listener's.
   *
   * @throws InterruptedException if the thread is interrupted
   * @throws RedlockException if the proxy rejects the request or the password
   * @throws IllegalStateException if the client is closed
   */
  public void observe(String election, Consumer<? super Optional<String>> listener)
      throws InterruptedException {
    Objects.requireNonNull(listener);
    for (Optional<String> last = null; ; Thread.sleep(OBSERVE_INTERVAL_MS)) {
      Optional<String> current;
      try {
        current = leader(election);
      } catch (RedlockException e) {
        if (e.getCause() instanceof RequestException cause && !cause.isTransient()) {
          throw e;
        }
        continue;
      }

      if (!current.equals(last)) {
        last = current;
        listener.accept(current);
      }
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
    return begin(() -> new Acquisition(proxies, cleanup, request, label).run());
  }

  private interface Attempts {
    Term run() throws InterruptedException;
  }

  private Term begin(Attempts attempts) throws InterruptedException {
    // A concurrent close must wait for the cleanup that it causes.
    var returned = new CompletableFuture<Void>();
    cleanup.track(() -> returned);
    try {
      return attempts.run();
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

  /** Avoids {@code InetAddress.getLocalHost}, which may wait for a name server. */
  private static String hostName() {
    try {
      return Files.readString(Path.of("/proc/sys/kernel/hostname")).strip();
    } catch (IOException e) {
      return System.getenv().getOrDefault("COMPUTERNAME", "unknown");
    }
  }
}
