package redlock.proxy;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.api.StatefulRedisConnection;
import io.netty.util.NetUtil;
import io.netty.util.Timeout;
import java.net.InetAddress;
import java.net.SocketException;
import java.net.UnknownHostException;
import java.util.BitSet;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;

/**
 * Connects to one URL, at any address of its name.
 *
 * <p>Lettuce dials only a name's first address, and caches that for as long as its record lasts,
 * which may be minutes. So its choice is only one target in a ring, and the addresses that the JVM
 * finds are the others. A connection starts with the target that worked last.
 */
final class Dialer {
  /** After this time without a connection, further ones start with the next target. */
  private static final long SLOW_DIAL_NANOS = SECONDS.toNanos(1);
  /** A name server that is down must not delay the failover to another URL for long. */
  private static final long LOOKUP_NANOS = MILLISECONDS.toNanos(500);

  /** Without an address, Lettuce resolves the name. */
  private record Target(int position, InetAddress address) {
    static final Target BY_NAME = new Target(0, null);
  }

  private final Resources resources;
  private final RedisClient lettuce;
  private final RedisURI uri;
  private final boolean hasName;
  private final AtomicInteger start = new AtomicInteger();

  // Guarded by this.
  private CompletableFuture<List<InetAddress>> lookup;

  Dialer(Resources resources, Endpoint endpoint) {
    this.resources = resources;
    lettuce = resources.newLettuce(endpoint);
    uri = withoutClientInfo(endpoint.uri());
    String host = uri.getHost();
    hasName = host != null && NetUtil.createByteArrayFromIpAddressString(host) == null;
  }

  CompletableFuture<StatefulRedisConnection<String, String>> connect() {
    return hasName
        ? connectFrom(start.get(), new BitSet(), null)
        : resources.connect(lettuce, uri, null);
  }

  /** Goes round the ring once, and then fails with the first error. */
  private CompletableFuture<StatefulRedisConnection<String, String>> connectFrom(
      int position, BitSet tried, Throwable firstError) {
    return targetAt(position)
        .thenCompose(
            target -> {
              if (tried.get(target.position)) {
                return CompletableFuture.failedFuture(firstError);
              }
              tried.set(target.position);
              return dial(target)
                  .exceptionallyCompose(
                      error -> {
                        Throwable first = Objects.requireNonNullElse(firstError, error);
                        return isUnreachable(error)
                            ? connectFrom(target.position + 1, tried, first)
                            : CompletableFuture.failedFuture(error);
                      });
            });
  }

  private CompletableFuture<StatefulRedisConnection<String, String>> dial(Target target) {
    start.set(target.position);
    // A dead host is silent for longer than a request waits.
    Runnable passOver = () -> start.compareAndSet(target.position, target.position + 1);
    Timeout slow = resources.schedule(SLOW_DIAL_NANOS, passOver);

    return resources
        .connect(lettuce, withoutClientInfo(uri), target.address)
        .whenComplete(
            (connection, error) -> {
              slow.cancel();
              if (error == null) {
                start.set(target.position);
              }
            });
  }

  private CompletableFuture<Target> targetAt(int position) {
    if (position == Target.BY_NAME.position) {
      return CompletableFuture.completedFuture(Target.BY_NAME);
    }

    CompletableFuture<List<InetAddress>> found = addresses().copy();
    Timeout timeout = resources.schedule(LOOKUP_NANOS, () -> found.complete(List.of()));
    return found.thenApply(
        all -> {
          timeout.cancel();
          // The first address comes last, since it is usually Lettuce's.
          int index = all.size() - position;
          return index < 0 ? Target.BY_NAME : new Target(position, all.get(index));
        });
  }

  /** Concurrent callers share one lookup, since it blocks a thread. */
  private synchronized CompletableFuture<List<InetAddress>> addresses() {
    if (lookup == null || lookup.isDone()) {
      lookup = CompletableFuture.supplyAsync(this::lookUp, resources.lookups);
    }
    return lookup;
  }

  private List<InetAddress> lookUp() {
    try {
      return List.of(InetAddress.getAllByName(uri.getHost()));
    } catch (UnknownHostException e) {
      return List.of();
    }
  }

  /** A wrong password or certificate would be the same at every address. */
  private static boolean isUnreachable(Throwable error) {
    return Stream.iterate(error, Objects::nonNull, Throwable::getCause)
        .anyMatch(it -> it instanceof SocketException || it instanceof UnknownHostException);
  }

  /** CLIENT SETINFO would be relayed, and locks must not depend on the upstream. */
  private static RedisURI withoutClientInfo(RedisURI uri) {
    RedisURI copy = RedisURI.builder(uri).build();
    try {
      copy.setLibraryName("");
      copy.setLibraryVersion("");
    } catch (NoSuchMethodError expected) {
      // Before 6.3, Lettuce does not send it.
    }
    return copy;
  }
}
