package redlock.proxy.shedlock;

import java.time.Duration;
import java.util.Objects;
import java.util.Optional;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import redlock.proxy.LockRequest;
import redlock.proxy.RedlockClient;

/**
 * A lock provider for ShedLock 6 and 7. Like ShedLock's Redis provider, it holds a task's lock for
 * {@code lockAtMostFor} even if the host is cut off or crashes. That may be up to 31 days. {@link
 * #renewing} is the alternative.
 */
public final class RedlockProvider implements ExtensibleLockProvider {
  private static final String DEFAULT_PREFIX = "shedlock";

  private final RedlockClient client;
  private final String prefix;
  /** The ttl of a provider that relies on renewals, and otherwise null. */
  private final Duration ttl;

  /** Creates a provider whose locks have the keys {@code shedlock:name}. */
  public RedlockProvider(RedlockClient client) {
    this(client, DEFAULT_PREFIX);
  }

  /** Creates a provider whose locks have the keys {@code keyPrefix:name}. */
  public RedlockProvider(RedlockClient client, String keyPrefix) {
    this(client, keyPrefix, null);
  }

  private RedlockProvider(RedlockClient client, String keyPrefix, Duration ttl) {
    this.client = Objects.requireNonNull(client);
    this.prefix = Objects.requireNonNull(keyPrefix) + ":";
    this.ttl = ttl;
  }

  /**
   * Creates a provider that renews a ttl of 30 s, so that neither a crashed host nor a young set
   * delays a task for {@code lockAtMostFor}. If the renewals fail, it interrupts the task before
   * the lock's validity ends. A task that ignores that may run on two hosts.
   */
  public static RedlockProvider renewing(RedlockClient client) {
    return renewing(client, DEFAULT_PREFIX, LockRequest.DEFAULT_TTL);
  }

  /** Like {@link #renewing(RedlockClient)}, with the keys {@code keyPrefix:name} and this ttl. */
  public static RedlockProvider renewing(RedlockClient client, String keyPrefix, Duration ttl) {
    return new RedlockProvider(client, keyPrefix, Objects.requireNonNull(ttl));
  }

  @Override
  public Optional<SimpleLock> lock(LockConfiguration configuration) {
    String key = prefix + configuration.getName();
    return ttl == null
        ? FixedLock.take(client, key, configuration)
        : RenewedLock.take(client, key, ttl, configuration);
  }
}
