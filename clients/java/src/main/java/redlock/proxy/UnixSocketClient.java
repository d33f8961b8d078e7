package redlock.proxy;

import io.lettuce.core.ConnectionBuilder;
import io.lettuce.core.ConnectionEvents;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.resource.ClientResources;
import io.netty.bootstrap.Bootstrap;
import io.netty.channel.EventLoopGroup;
import io.netty.channel.socket.nio.NioDomainSocketChannel;
import java.net.SocketAddress;
import java.net.UnixDomainSocketAddress;
import reactor.core.publisher.Mono;

/**
 * Lettuce on the JDK's Unix sockets, which Netty supports since 4.1.110.
 *
 * <p>Lettuce itself needs a native transport for them. A dependency on one would also switch the
 * application's own connections to that transport.
 */
final class UnixSocketClient extends RedisClient {
  /** It is never dialed. Lettuce sets up the event loop only for a TCP address. */
  private static final RedisURI PLACEHOLDER = RedisURI.create("localhost", 0);

  private UnixSocketClient(ClientResources resources) {
    super(resources, PLACEHOLDER);
  }

  /** Its result has the supertype, so that the verifier loads this class only if it is needed. */
  static RedisClient on(ClientResources resources) {
    return new UnixSocketClient(resources);
  }

  // Lettuce 7 deprecates this method, but calls it and has no replacement.
  @SuppressWarnings("deprecation")
  @Override
  protected void connectionBuilder(
      Mono<SocketAddress> unused,
      ConnectionBuilder builder,
      ConnectionEvents events,
      RedisURI uri) {
    Mono<SocketAddress> path = Mono.just(UnixDomainSocketAddress.of(uri.getSocket()));
    super.connectionBuilder(path, builder, events, PLACEHOLDER);

    EventLoopGroup loops = builder.bootstrap().config().group();
    builder.bootstrap(new Bootstrap().group(loops).channel(NioDomainSocketChannel.class));
    builder.apply(uri);
  }
}
