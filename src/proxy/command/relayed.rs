//! The table of relayed commands. For each command name it records:
//!
//! - its effect on the reply stream ([`Effect`]). Nearly all commands just produce one reply. The others open
//!   transactions, cause unsolicited messages, switch replies off or leave the protocol, which the proxy must know
//!   because it counts replies;
//! - the connection state that it leaves ([`LeftState`]). An upstream connection can be replaced or dropped only while
//!   it holds no state of its own, such as a selected database, an authentication, a subscription or a watched key;
//! - its category ([`Topic`]), if the relay treats it differently from data commands;
//! - the positions of its keys ([`KeyPositions`]), which are used to detect commands on adopted locks.
//!
//! Commands are recognized by their first words, so requests need not be decoded. The table covers Redis 8, Valkey 9
//! and Dragonfly 1.40. An unknown command is assumed to leave state and to have its first argument as its only key. At
//! worst, a newer command therefore causes an unnecessary disconnect, never a silent loss of state.

use redlock_resp::{Head, Version};

/// How a request that is relayed to the upstream affects its connection: the replies to expect, the state that it
/// leaves, and its category. All three come from one lookup in the command table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Relayed {
    /// How the request affects the replies that follow, for example by opening a transaction or a subscription.
    pub effect: Effect,
    /// The state, such as a selected database, that the request leaves in its upstream connection if it succeeds.
    pub left: LeftState,
    /// Whether the command is one that the proxy handles specially when relaying it, such as `AUTH`, `SELECT` or
    /// `WATCH`.
    pub topic: Topic,
}

/// The category of a relayed command that needs special handling for a reason other than its effect on replies, such as
/// `AUTH`, `SELECT` or `WATCH`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Topic {
    /// The relayed command needs no special handling: it is a data command, a server-wide command or an unknown
    /// command.
    Other,
    /// The relayed command is `AUTH`.
    Auth,
    /// The relayed command is `HELLO`.
    Hello,
    /// The relayed command is `SELECT`.
    Select,
    /// A `CLIENT` subcommand other than `ID` and `SETNAME`.
    Client,
    /// `CLIENT ID`. The client may later refer to the connection by this ID.
    ClientId,
    /// `CLIENT SETNAME`. Other clients may look the connection up by this name.
    ClientName,
    /// A command that stops or inspects a running script, and is accepted while the server is busy with it.
    Kill,
    /// The relayed command is `WATCH`.
    Watch,
    /// `UNWATCH` and the commands that end a transaction, all of which clear the watched keys.
    Unwatch,
    /// `WAIT` and `WAITAOF`, which wait for the durability of writes made on the same connection.
    OwnWrites(Durability),
    /// A search (`FT.*`), which may run for a long time, concurrently with other clients' commands.
    Search,
}

/// What a client's `WAIT` or `WAITAOF` waits for its writes to reach. A write that reaches the append-only file also
/// reaches the replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Durability {
    /// The client waits with `WAIT` until its writes have reached the replicas.
    Replicas,
    /// The client waits with `WAITAOF` until its writes have been synced to the append-only file.
    AppendOnlyFile,
}

impl Relayed {
    /// Classifies a request that is relayed to the upstream, from its first words `head`.
    #[inline]
    pub fn of(head: &Head) -> Self {
        let KnownCommand { effect_rule, state_rule, topic, .. } = KnownCommand::of(head.word(0));
        let topic = match state_rule {
            StateRule::Client if head.word(1) == b"id" => Topic::ClientId,
            StateRule::Client if head.word(1) == b"setname" => Topic::ClientName,
            StateRule::Script if matches!(head.word(1), b"kill" | b"stats") => Topic::Kill,
            _ => topic,
        };
        Self { effect: Effect::from_rule(effect_rule, head), left: LeftState::from_rule(state_rule, head), topic }
    }

    /// Returns whether a request can be classified only after reading one more of its leading words than `head` holds,
    /// such as the subcommand of `CLIENT`.
    #[inline]
    pub fn needs_word(head: &Head) -> bool {
        KnownCommand::connection_command(head.word(0)).is_some_and(|known| match known {
            KnownCommand { topic: Topic::Hello, .. } => true,
            KnownCommand { topic: Topic::Client, .. } => matches!(head.word(1), b"" | b"reply"),
            KnownCommand { topic: Topic::Select, .. }
            | KnownCommand { state_rule: StateRule::Script, .. }
            | KnownCommand { effect_rule: EffectRule::Replconf, .. } => head.word(1).is_empty(),
            _ => false,
        })
    }

    /// Returns whether this is a handshake command, which clients send on a new connection before their first real
    /// command.
    pub fn is_handshake(self) -> bool {
        matches!(
            self.topic,
            Topic::Auth | Topic::Hello | Topic::Select | Topic::Client | Topic::ClientId | Topic::ClientName
        )
    }

    /// Returns whether the command permanently changes the connection's state if it succeeds. Transactions and
    /// subscriptions do not count, since they end.
    pub fn changes_connection_state(self) -> bool {
        self.left == LeftState::Connection
            && !matches!(self.topic, Topic::Watch | Topic::ClientId | Topic::Kill)
            && !matches!(self.effect, Effect::Multi | Effect::Subscribe(..))
    }

    /// Returns whether the command has the default classification for commands that the proxy does not know: it gets
    /// one reply, needs no special handling, and is assumed to leave state in its upstream connection.
    pub fn is_unknown(self) -> bool {
        self == Self { effect: Effect::None, left: LeftState::Connection, topic: Topic::Other }
    }

    /// Returns whether the command is safe on a shared connection: it has one reply, leaves no state and does not
    /// block.
    pub fn is_plain(self) -> bool {
        self.effect == Effect::None
            && self.left == LeftState::Nothing
            && !matches!(self.topic, Topic::Client | Topic::Search | Topic::Kill)
    }
}

/// A command's effect on the reply stream and the connection's mode, as far as the proxy must track it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// The command gets exactly one reply and needs no special tracking.
    None,
    /// The command gets one reply, but may block indefinitely, as `BLPOP` does.
    Blocks,
    /// The command is `MULTI`, which opens a transaction.
    Multi,
    /// The command is `EXEC`, which runs and ends a transaction.
    Exec,
    /// The command is `DISCARD`, which abandons a transaction.
    Discard,
    /// The command is `RESET`, which returns the connection to its initial state.
    Reset,
    /// The command is `QUIT`, after whose reply the server closes the connection.
    Quit,
    /// The command is `HELLO`. Holds the requested protocol version, or `None` if it names no valid one.
    Hello(Option<Version>),
    /// The command is `AUTH`.
    Authenticate,
    /// `SUBSCRIBE` or a variant, with the number of channels or patterns. Each gets one confirmation.
    Subscribe(Class, u64),
    /// `UNSUBSCRIBE` or a variant, with the number of channels or patterns. Zero means all.
    Unsubscribe(Class, u64),
    /// The command is `CLIENT REPLY ON`, after which the server sends replies again.
    RepliesOn,
    /// The command is `CLIENT REPLY OFF`, after which the server sends no replies.
    RepliesOff,
    /// The command is `CLIENT REPLY SKIP`, which suppresses the reply to the next command.
    SkipNext,
    /// `REPLCONF ACK` and `REPLCONF GETACK`, which belong to the replication protocol and get no reply.
    Unanswered,
    /// The command is `MONITOR`, after which the server streams every command that it executes.
    Monitor,
    /// `SYNC` and `PSYNC`, which switch the connection to the replication protocol.
    Replicate,
}

/// The kind of a subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// A Pub/Sub subscription to a channel, made with `SUBSCRIBE`.
    Channel,
    /// A Pub/Sub subscription to a pattern, made with `PSUBSCRIBE`.
    Pattern,
    /// A Pub/Sub subscription to a shard channel, made with `SSUBSCRIBE`.
    Shard,
}

impl Effect {
    /// Returns how the request whose first words are `head` affects the replies on its connection, for example by
    /// opening a transaction or a subscription.
    pub fn of(head: &Head) -> Self {
        Self::from_rule(KnownCommand::of(head.word(0)).effect_rule, head)
    }

    #[inline]
    fn from_rule(effect_rule: EffectRule, head: &Head) -> Self {
        // Subscribing without a channel produces one error reply.
        let names = head.words.saturating_sub(1);
        match effect_rule {
            EffectRule::Always(effect) => effect,
            EffectRule::Hello => Self::Hello(match head.word(1) {
                b"2" => Some(Version::Resp2),
                b"3" => Some(Version::Resp3),
                _ => None,
            }),
            EffectRule::Subscribe(class) => Self::Subscribe(class, names),
            EffectRule::Unsubscribe(class) => Self::Unsubscribe(class, names),
            EffectRule::Client if head.word(1) == b"reply" && head.words == 3 => match head.word(2) {
                b"on" => Self::RepliesOn,
                b"off" => Self::RepliesOff,
                b"skip" => Self::SkipNext,
                _ => Self::None,
            },
            // An option without a value produces one error reply.
            EffectRule::Replconf if matches!(head.word(1), b"ack" | b"getack") && head.words % 2 == 1 => {
                Self::Unanswered
            }
            EffectRule::Client | EffectRule::Replconf => Self::None,
        }
    }
}

/// The state that a relayed request leaves in its upstream connection, which determines whether the client's later
/// requests may use another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum LeftState {
    /// The request leaves no state in its upstream connection, so the client's next request could use any other. Only
    /// `WAIT` and `WAITAOF` depend on earlier writes on the same connection.
    #[default]
    Nothing,
    /// The request sets only state that the proxy tracks and can replay on a new upstream connection: the protocol
    /// version, client name or library.
    Handshake,
    /// The request leaves state in its upstream connection that the proxy cannot replay, so it is lost when that
    /// connection closes.
    Connection,
}

impl LeftState {
    /// Returns the state that the request starting with `head` leaves if it succeeds.
    pub fn of(head: &Head) -> Self {
        Self::from_rule(KnownCommand::of(head.word(0)).state_rule, head)
    }

    #[inline]
    fn from_rule(state_rule: StateRule, head: &Head) -> Self {
        match state_rule {
            StateRule::Always(left) => left,
            // Any other form of HELLO contains AUTH or may do so, and therefore changes the connection's user.
            StateRule::Hello if head.words <= 2 || (head.words == 4 && head.word(2) == b"setname") => Self::Handshake,
            StateRule::Client => match head.word(1) {
                b"setname" | b"setinfo" => Self::Handshake,
                b"getname" | b"getredir" | b"help" | b"info" | b"kill" | b"list" | b"pause" | b"trackinginfo"
                | b"unblock" | b"unpause" => Self::Nothing,
                // This includes ID, since the client will later refer to this connection by its ID.
                _ => Self::Connection,
            },
            StateRule::Script if !matches!(head.word(1), b"debug" | b"") => Self::Nothing,
            StateRule::Hello | StateRule::Script => Self::Connection,
        }
    }
}

/// The positions of a command's keys among its arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyPositions {
    /// The command has no key arguments.
    None,
    /// The command has one key, at this argument position. The first argument after the command name is 1.
    One(u64),
    /// The first two arguments are keys.
    Two,
    /// All arguments from this position on are keys. The first argument after the command name is 1.
    From(u64),
    /// All arguments except the last are keys, as in `BLPOP`.
    AllButLast,
    /// The command's arguments alternate between keys and values, as in `MSET`.
    Pairs,
    /// The argument at this position is the number of keys, and the keys follow it, as in `EVAL`.
    Counted(u64),
    /// The command's arguments are a destination key, a key count and that many keys, as in `ZUNIONSTORE`.
    TargetAndCounted,
    /// The command's first argument is a count, which is followed by that many key-value pairs.
    CountedPairs,
    /// The keys are the first argument, and the argument after any keyword with this prefix, such as `STORE` in `SORT`.
    FirstAndAfter(&'static [u8]),
    /// The keys are the first half of the arguments after `STREAMS`, as in `XREAD`.
    Streams,
    /// The keys are the third argument and all arguments after `KEYS`, as in `MIGRATE`.
    Migrate,
}

impl KeyPositions {
    /// Returns the key positions for a lowercase command name.
    pub(super) fn of(name: &[u8]) -> Self {
        KnownCommand::of(name).keys
    }
}

/// What the proxy knows about one Redis command that it relays: its effect on replies, the connection state that it
/// leaves, and its key positions.
#[derive(Debug, Clone, Copy)]
struct KnownCommand {
    effect_rule: EffectRule,
    state_rule: StateRule,
    keys: KeyPositions,
    topic: Topic,
}

/// How to determine a relayed command's effect on the replies of its connection, which is either fixed or depends on
/// the arguments.
#[derive(Debug, Clone, Copy)]
enum EffectRule {
    Always(Effect),
    Hello,
    Subscribe(Class),
    Unsubscribe(Class),
    Client,
    Replconf,
}

/// How to determine the state that a relayed command leaves in its upstream connection, which is either fixed or
/// depends on the arguments.
#[derive(Debug, Clone, Copy)]
enum StateRule {
    Always(LeftState),
    Hello,
    Client,
    Script,
}

const ONE_REPLY: EffectRule = EffectRule::Always(Effect::None);

impl KnownCommand {
    const fn plain(keys: KeyPositions) -> Self {
        Self { effect_rule: ONE_REPLY, state_rule: StateRule::Always(LeftState::Nothing), keys, topic: Topic::Other }
    }

    const fn blocking(keys: KeyPositions) -> Self {
        Self { effect_rule: EffectRule::Always(Effect::Blocks), ..Self::plain(keys) }
    }

    const fn stateless(effect_rule: EffectRule) -> Self {
        Self { effect_rule, ..Self::plain(KeyPositions::None) }
    }

    const fn stateful(effect_rule: EffectRule) -> Self {
        Self {
            effect_rule,
            state_rule: StateRule::Always(LeftState::Connection),
            keys: KeyPositions::None,
            topic: Topic::Other,
        }
    }

    const fn with_topic(self, topic: Topic) -> Self {
        Self { topic, ..self }
    }

    /// Looks up a lowercase command name.
    #[inline]
    fn of(name: &[u8]) -> Self {
        Self::connection_command(name).unwrap_or_else(|| Self::data_command(name))
    }

    /// Returns the table row of a command that affects its connection, such as `MULTI`, `SUBSCRIBE` or `SELECT`, or
    /// `None` for any other lowercase name.
    #[inline]
    fn connection_command(name: &[u8]) -> Option<Self> {
        Some(match name {
            // These clear the state left by MULTI, WATCH and SUBSCRIBE.
            b"discard" => Self::stateless(EffectRule::Always(Effect::Discard)).with_topic(Topic::Unwatch),
            b"exec" => Self::stateless(EffectRule::Always(Effect::Exec)).with_topic(Topic::Unwatch),
            b"quit" => Self::stateless(EffectRule::Always(Effect::Quit)),
            b"reset" => Self::stateless(EffectRule::Always(Effect::Reset)).with_topic(Topic::Unwatch),
            b"unwatch" => Self::stateless(ONE_REPLY).with_topic(Topic::Unwatch),
            b"unsubscribe" => Self::stateless(EffectRule::Unsubscribe(Class::Channel)),
            b"punsubscribe" => Self::stateless(EffectRule::Unsubscribe(Class::Pattern)),
            b"sunsubscribe" => Self::stateless(EffectRule::Unsubscribe(Class::Shard)),
            // These leave connection state, or may do so.
            b"auth" => Self::stateful(EffectRule::Always(Effect::Authenticate)).with_topic(Topic::Auth),
            b"multi" => Self::stateful(EffectRule::Always(Effect::Multi)),
            b"monitor" => Self::stateful(EffectRule::Always(Effect::Monitor)),
            b"subscribe" => Self::stateful(EffectRule::Subscribe(Class::Channel)),
            b"psubscribe" => Self::stateful(EffectRule::Subscribe(Class::Pattern)),
            b"ssubscribe" => Self::stateful(EffectRule::Subscribe(Class::Shard)),
            b"psync" | b"sync" => Self::stateful(EffectRule::Always(Effect::Replicate)),
            b"replconf" => Self::stateful(EffectRule::Replconf),
            b"asking" | b"cluster" | b"failover" | b"module" | b"pfselftest" | b"readonly" | b"readwrite"
            | b"replicaof" | b"slaveof" | b"addreplicaof" | b"repltakeover" | b"rm" => Self::stateful(ONE_REPLY),
            b"stick" => Self { keys: KeyPositions::From(1), ..Self::stateful(ONE_REPLY) },
            b"shutdown" => Self::stateful(ONE_REPLY).with_topic(Topic::Kill),
            b"select" => Self::stateful(ONE_REPLY).with_topic(Topic::Select),
            b"watch" => Self { keys: KeyPositions::From(1), ..Self::stateful(ONE_REPLY) }.with_topic(Topic::Watch),
            b"debug" | b"pfdebug" => Self { keys: KeyPositions::One(2), ..Self::stateful(ONE_REPLY) },
            // The state that these leave depends on their arguments.
            b"hello" => {
                Self { state_rule: StateRule::Hello, ..Self::stateful(EffectRule::Hello) }.with_topic(Topic::Hello)
            }
            b"client" => {
                Self { state_rule: StateRule::Client, ..Self::stateful(EffectRule::Client) }.with_topic(Topic::Client)
            }
            b"function" | b"script" => Self { state_rule: StateRule::Script, ..Self::stateful(ONE_REPLY) },
            _ => return None,
        })
    }

    /// Returns what the proxy knows about the data command or server-wide command with this lower-case `name`. An
    /// unknown command is assumed to get one reply and to leave connection state.
    #[inline]
    fn data_command(name: &[u8]) -> Self {
        match name {
            // Data commands: one immediate reply and no connection state.
            b"append" | b"bitcount" | b"bitfield" | b"bitfield_ro" | b"bitpos" | b"decr" | b"decrby" | b"delex"
            | b"delifeq" | b"digest" | b"dump" | b"expire" | b"expireat" | b"expiretime" | b"fieldexpire"
            | b"fieldttl" | b"geoadd" | b"geodist" | b"geohash" | b"geopos" | b"georadius_ro" | b"geosearch"
            | b"get" | b"getbit" | b"getdel" | b"getex" | b"getrange" | b"getset" | b"hdel" | b"hexists"
            | b"hexpire" | b"hexpireat" | b"hexpiretime" | b"hget" | b"hgetall" | b"hgetdel" | b"hgetex"
            | b"hincrby" | b"hincrbyfloat" | b"hkeys" | b"hlen" | b"hmget" | b"hmset" | b"hpersist" | b"hpexpire"
            | b"hpexpireat" | b"hpexpiretime" | b"hpttl" | b"hrandfield" | b"hscan" | b"hset" | b"hsetex"
            | b"hsetnx" | b"hstrlen" | b"httl" | b"hvals" | b"incr" | b"incrby" | b"incrbyfloat" | b"lindex"
            | b"linsert" | b"llen" | b"lpop" | b"lpos" | b"lpush" | b"lpushx" | b"lrange" | b"lrem" | b"lset"
            | b"ltrim" | b"move" | b"persist" | b"pexpire" | b"pexpireat" | b"pexpiretime" | b"pfadd" | b"psetex"
            | b"pttl" | b"restore" | b"rpop" | b"rpush" | b"rpushx" | b"sadd" | b"saddex" | b"scard" | b"set"
            | b"setbit" | b"setex" | b"setnx" | b"setrange" | b"sismember" | b"smembers" | b"smismember"
            | b"sort_ro" | b"spop" | b"srandmember" | b"srem" | b"sscan" | b"strlen" | b"substr" | b"ttl" | b"type"
            | b"vadd" | b"vcard" | b"vdim" | b"vemb" | b"vgetattr" | b"vinfo" | b"vismember" | b"vlinks"
            | b"vrandmember" | b"vrange" | b"vrem" | b"vsetattr" | b"vsim" | b"xack" | b"xackdel" | b"xadd"
            | b"xautoclaim" | b"xclaim" | b"xdel" | b"xdelex" | b"xlen" | b"xpending" | b"xrange" | b"xrevrange"
            | b"xsetid" | b"xtrim" | b"zadd" | b"zcard" | b"zcount" | b"zincrby" | b"zlexcount" | b"zmscore"
            | b"zpopmax" | b"zpopmin" | b"zrandmember" | b"zrange" | b"zrangebylex" | b"zrangebyscore" | b"zrank"
            | b"zrem" | b"zremrangebylex" | b"zremrangebyrank" | b"zremrangebyscore" | b"zrevrange"
            | b"zrevrangebylex" | b"zrevrangebyscore" | b"zrevrank" | b"zscan" | b"zscore" => {
                Self::plain(KeyPositions::One(1))
            }
            b"memory" | b"object" | b"xgroup" | b"xinfo" => Self::plain(KeyPositions::One(2)),
            b"copy" | b"geosearchstore" | b"lcs" | b"lmove" | b"lmovem" | b"rename" | b"renamenx" | b"rpoplpush"
            | b"smove" | b"zrangestore" => Self::plain(KeyPositions::Two),
            b"del" | b"exists" | b"mget" | b"pfcount" | b"pfmerge" | b"sdiff" | b"sdiffstore" | b"sinter"
            | b"sinterstore" | b"sunion" | b"sunionstore" | b"touch" | b"unlink" => Self::plain(KeyPositions::From(1)),
            b"bitop" => Self::plain(KeyPositions::From(2)),
            b"mset" | b"msetnx" => Self::plain(KeyPositions::Pairs),
            b"msetex" => Self::plain(KeyPositions::CountedPairs),
            b"lmpop" | b"sintercard" | b"zdiff" | b"zinter" | b"zintercard" | b"zmpop" | b"zunion" => {
                Self::plain(KeyPositions::Counted(1))
            }
            // A SELECT in a script does not outlive the script. On a shared connection the relay enforces this.
            b"eval" | b"eval_ro" | b"evalsha" | b"evalsha_ro" | b"fcall" | b"fcall_ro" => {
                Self::plain(KeyPositions::Counted(2))
            }
            b"zdiffstore" | b"zinterstore" | b"zunionstore" => Self::plain(KeyPositions::TargetAndCounted),
            b"georadius" | b"georadiusbymember" | b"sort" => Self::plain(KeyPositions::FirstAndAfter(b"store")),
            b"migrate" => Self::plain(KeyPositions::Migrate),
            // These may block indefinitely.
            b"blpop" | b"brpop" | b"bzpopmax" | b"bzpopmin" => Self::blocking(KeyPositions::AllButLast),
            b"blmove" | b"blmovem" | b"brpoplpush" => Self::blocking(KeyPositions::Two),
            b"ts.read" => Self::blocking(KeyPositions::One(1)),
            b"blmpop" | b"bzmpop" => Self::blocking(KeyPositions::Counted(2)),
            b"xread" | b"xreadgroup" => Self::blocking(KeyPositions::Streams),
            b"wait" => Self::blocking(KeyPositions::None).with_topic(Topic::OwnWrites(Durability::Replicas)),
            b"waitaof" => Self::blocking(KeyPositions::None).with_topic(Topic::OwnWrites(Durability::AppendOnlyFile)),
            // Server-wide commands.
            b"acl" | b"bgrewriteaof" | b"bgsave" | b"command" | b"commandlog" | b"config" | b"dbsize" | b"echo"
            | b"flushall" | b"flushdb" | b"info" | b"keys" | b"lastsave" | b"latency" | b"lolwut" | b"ping"
            | b"publish" | b"pubsub" | b"randomkey" | b"role" | b"save" | b"scan" | b"slowlog" | b"spublish"
            | b"swapdb" | b"time" => Self::plain(KeyPositions::None),
            name if name.starts_with(b"ft.") => Self::plain(KeyPositions::One(1)).with_topic(Topic::Search),
            name if is_plain_module_command(name) => Self::plain(KeyPositions::One(1)),
            _ => Self { keys: KeyPositions::One(1), ..Self::stateful(ONE_REPLY) },
        }
    }
}

/// Returns whether `name` is a command of a common Redis module that is known to reply immediately and leave no
/// connection state. A module's prefix alone does not show that: `TS.READ` blocks, for example.
#[rustfmt::skip]
fn is_plain_module_command(name: &[u8]) -> bool {
    let mut parts = name.splitn(2, |byte| *byte == b'.');
    let (Some(module), Some(command)) = (parts.next(), parts.next()) else { return false };
    let commands: &[&[u8]] = match module {
        b"json" => &[
            b"arrappend", b"arrindex", b"arrinsert", b"arrlen", b"arrpop", b"arrtrim", b"clear", b"debug", b"del",
            b"forget", b"get", b"merge", b"mget", b"mset", b"numincrby", b"nummultby", b"numpowby", b"objkeys",
            b"objlen", b"resp", b"set", b"strappend", b"strlen", b"toggle", b"type",
        ],
        b"bf" => &[
            b"add", b"card", b"exists", b"info", b"insert", b"loadchunk", b"madd", b"mexists", b"reserve", b"scandump",
        ],
        b"cf" => &[
            b"add", b"addnx", b"compact", b"count", b"del", b"exists", b"info", b"insert", b"insertnx", b"loadchunk",
            b"mexists", b"reserve", b"scandump",
        ],
        b"cms" => &[
            b"incrby", b"info", b"initbydim", b"initbyprob", b"merge", b"query",
        ],
        b"topk" => &[
            b"add", b"count", b"incrby", b"info", b"list", b"query", b"reserve",
        ],
        b"tdigest" => &[
            b"add", b"byrank", b"cdf", b"create", b"info", b"max", b"merge", b"min", b"quantile", b"rank", b"reset",
            b"revrank",
        ],
        b"ts" => &[
            b"add", b"alter", b"create", b"createrule", b"decrby", b"del", b"deleterule", b"get", b"incrby", b"info",
            b"madd", b"mget", b"mrange", b"mrevrange", b"queryindex", b"range", b"revrange",
        ],
        b"cl" => &[b"throttle"],
        _ => &[],
    };
    commands.contains(&command)
}

#[cfg(test)]
mod tests;
