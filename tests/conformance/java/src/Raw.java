import io.lettuce.core.api.sync.RedisCommands;
import io.lettuce.core.codec.StringCodec;
import io.lettuce.core.output.ArrayOutput;
import io.lettuce.core.protocol.CommandArgs;
import io.lettuce.core.protocol.ProtocolKeyword;
import java.nio.charset.StandardCharsets;
import java.util.List;

/** Lock commands on a plain connection of Lettuce. */
@SuppressWarnings("deprecation") // Lettuce 6 deprecates name(), which every enum has.
enum Raw implements ProtocolKeyword {
  RLOCK,
  RUNLOCK,
  RINSPECT;

  @Override
  public byte[] getBytes() {
    return name().getBytes(StandardCharsets.US_ASCII);
  }

  List<Object> call(RedisCommands<String, String> redis, String... words) {
    var arguments = new CommandArgs<>(StringCodec.UTF8).addValues(words);
    return redis.dispatch(this, new ArrayOutput<>(StringCodec.UTF8), arguments);
  }
}
