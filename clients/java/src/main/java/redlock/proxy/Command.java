package redlock.proxy;

import static java.util.concurrent.TimeUnit.NANOSECONDS;

import io.lettuce.core.codec.StringCodec;
import io.lettuce.core.protocol.CommandArgs;
import io.lettuce.core.protocol.ProtocolKeyword;
import java.nio.charset.StandardCharsets;

/** A request to a proxy. */
record Command(Verb verb, CommandArgs<String, String> arguments) {
  @SuppressWarnings("deprecation") // Lettuce 6 deprecates name(), which every enum has.
  enum Verb implements ProtocolKeyword {
    RLOCK,
    RMLOCK,
    REXTEND,
    RMEXTEND,
    RUNLOCK,
    RMUNLOCK,
    RINSPECT,
    INFO;

    private final byte[] bytes = name().getBytes(StandardCharsets.US_ASCII);

    @Override
    public byte[] getBytes() {
      return bytes;
    }
  }

  /** Requests the lock for an owner that holds nothing. */
  static Command lock(LockRequest request, String owner, long waitNanos) {
    // For a permit, a take-over would cost the proxy a search.
    boolean takesOver = !request.isShared() && !request.mode.contains("PERMITS");
    Command command = takesOver ? takeOver(request, owner) : request(request, owner);
    if (waitNanos > 0) {
      command.arguments.add("WAIT").add(Math.max(1, NANOSECONDS.toMillis(waitNanos)));
    }
    return command;
  }

  static Command takeOver(LockRequest request, String owner) {
    Command command = request(request, owner);
    command.arguments.add("TAKEOVER");
    return command;
  }

  private static Command request(LockRequest request, String owner) {
    Command command = on(request, Verb.RLOCK, Verb.RMLOCK);
    command.arguments.add(NANOSECONDS.toMillis(request.firstTtlNanos()));
    command.arguments.add("OWNER").addValue(owner).addValues(request.mode);
    return command;
  }

  static Command extend(LockRequest request, String token, long ttlNanos) {
    Command command = on(request, Verb.REXTEND, Verb.RMEXTEND);
    command.arguments.addValue(token).add(NANOSECONDS.toMillis(ttlNanos));
    return command;
  }

  /** Mutual exclusion depends on {@code withinNanos} not exceeding the remaining validity. */
  static Command extend(LockRequest request, String token, long ttlNanos, long withinNanos) {
    Command command = extend(request, token, ttlNanos);
    command.arguments.add("WITHIN").add(NANOSECONDS.toMillis(withinNanos));
    return command;
  }

  static Command unlock(LockRequest request, String token) {
    Command command = on(request, Verb.RUNLOCK, Verb.RMUNLOCK);
    command.arguments.addValue(token);
    return command;
  }

  static Command inspect(String key) {
    return new Command(Verb.RINSPECT, new CommandArgs<>(StringCodec.UTF8).addKey(key));
  }

  /** The proxy answers this itself, for any user that has logged in. */
  static Command probe() {
    return new Command(Verb.INFO, new CommandArgs<>(StringCodec.UTF8).add("redlock"));
  }

  private static Command on(LockRequest request, Verb forOne, Verb forSeveral) {
    var arguments = new CommandArgs<>(StringCodec.UTF8);
    return request.keys.size() == 1
        ? new Command(forOne, arguments.addKeys(request.keys))
        : new Command(forSeveral, arguments.add(request.keys.size()).addKeys(request.keys));
  }
}
