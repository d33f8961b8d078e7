package redlock.proxy;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.NANOSECONDS;

import io.lettuce.core.ClientOptions;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.SocketOptions;
import io.lettuce.core.TimeoutOptions;
import io.lettuce.core.api.StatefulRedisConnection;
import io.lettuce.core.codec.StringCodec;
import io.lettuce.core.metrics.CommandLatencyRecorder;
import io.lettuce.core.protocol.ProtocolVersion;
import io.lettuce.core.resource.ClientResources;
import io.lettuce.core.resource.EpollProvider;
import io.lettuce.core.resource.KqueueProvider;
import io.lettuce.core.resource.SocketAddressResolver;
import io.netty.util.HashedWheelTimer;
import io.netty.util.Timeout;
import io.netty.util.Timer;
import io.netty.util.concurrent.DefaultThreadFactory;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.SocketAddress;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Executor;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.atomic.AtomicInteger;

/**
 * A client's daemon threads, and its instances of Lettuce. They are reference-counted, so that a
 * lock can still be released after its client has been closed.
 */
final class Resources {
  static final System.Logger LOG = System.getLogger("redlock.proxy");

  /** The minimum that Lettuce accepts for each of its two pools. */
  private static final int POOL_THREADS = 2;

  private static final long TICK_MS = 20;

  /** Runs the application's callbacks, which must delay neither renewals nor each other. */
  final Executor callbacks = new CallbackPool(daemon("callback"));

  /** Runs each lookup of a name on a thread of its own. */
  final Executor lookups = task -> daemon("lookup").newThread(task).start();

  /** Almost all timeouts are cancelled, which a timing wheel does without waking its thread. */
  private final Timer timer = new HashedWheelTimer(daemon("timer"), TICK_MS, MILLISECONDS);

  private final AtomicInteger references = new AtomicInteger(1);
  private final List<RedisClient> clients = new CopyOnWriteArrayList<>();
  /** The address for each URI that is being dialed. A URI must keep its name, for TLS. */
  private final Map<RedisURI, InetAddress> pinned =
      Collections.synchronizedMap(new IdentityHashMap<>());

  private final ClientResources shared =
      ClientResources.builder()
          .ioThreadPoolSize(POOL_THREADS)
          .computationThreadPoolSize(POOL_THREADS)
          .commandLatencyRecorder(CommandLatencyRecorder.disabled())
          .threadFactoryProvider(Resources::daemon)
          .timer(timer)
          .socketAddressResolver(new PinningResolver())
          .build();

  /** Each endpoint needs its own instance, which has the options for TLS. They share threads. */
  RedisClient newLettuce(Endpoint endpoint) {
    boolean needsJdkSocket =
        endpoint.uri().getSocket() != null
            && !EpollProvider.isAvailable()
            && !KqueueProvider.isAvailable();
    RedisClient lettuce = needsJdkSocket ? UnixSocketClient.on(shared) : RedisClient.create(shared);
    clients.add(lettuce);

    // HELLO and PING would be relayed, and locks must not depend on the upstream.
    lettuce.setOptions(
        ClientOptions.builder()
            .protocolVersion(ProtocolVersion.RESP2)
            .pingBeforeActivateConnection(false)
            .autoReconnect(false)
            .timeoutOptions(TimeoutOptions.builder().timeoutCommands(false).build())
            .socketOptions(SocketOptions.builder().tcpNoDelay(true).keepAlive(true).build())
            .sslOptions(endpoint.tls())
            .build());
    return lettuce;
  }

  /** If there is an {@code address}, it replaces Lettuce's own, and the URI must be a new one. */
  CompletableFuture<StatefulRedisConnection<String, String>> connect(
      RedisClient lettuce, RedisURI uri, InetAddress address) {
    if (address != null) {
      pinned.put(uri, address);
    }
    // Lettuce may block while it loads classes or resolves a name.
    return CompletableFuture.completedFuture(uri)
        .thenComposeAsync(
            target -> lettuce.connectAsync(StringCodec.UTF8, target), shared.eventExecutorGroup())
        .whenComplete((connection, error) -> pinned.remove(uri));
  }

  /** Runs a task that does not block. */
  Timeout schedule(long delayNanos, Runnable task) {
    return timer.newTimeout(timeout -> task.run(), delayNanos, NANOSECONDS);
  }

  CompletableFuture<Void> delay(long nanos) {
    var elapsed = new CompletableFuture<Void>();
    schedule(nanos, () -> elapsed.complete(null));
    return elapsed;
  }

  /** Adds a reference, unless the last one is gone. */
  boolean retain() {
    return references.getAndUpdate(count -> count == 0 ? 0 : count + 1) > 0;
  }

  void release() {
    if (references.decrementAndGet() == 0) {
      // The caller may be one of the threads that have to end.
      callbacks.execute(this::shutDown);
    }
  }

  private void shutDown() {
    try {
      clients.forEach(RedisClient::shutdown);
    } finally {
      timer.stop();
      shared.shutdown();
    }
  }

  private static ThreadFactory daemon(String name) {
    return new DefaultThreadFactory("redlock-" + name, true);
  }

  private final class PinningResolver extends SocketAddressResolver {
    @Override
    public SocketAddress resolve(RedisURI uri) {
      InetAddress address = pinned.get(uri);
      return address == null ? super.resolve(uri) : new InetSocketAddress(address, uri.getPort());
    }
  }
}
