//! What is known of the commands that go to the upstream: one table of their names, which says of each
//!
//! - what it does to its connection ([`Effect`]). Nearly all commands do nothing of the kind: one reply comes, and that is it.
//!   The others open transactions, bring messages unasked, switch replies off or end the protocol; the proxy, which counts
//!   replies, must know them;
//! - what it leaves there ([`LeftState`]). A connection to the upstream may be replaced by another, or done without, as long as
//!   nothing lives in it that only it has: a selected database, a password that was shown, a subscription, a watched key;
//! - what it is about ([`Topic`]), where the relay treats it apart from commands on data;
//! - where its keys are ([`Places`]), by which commands on adopted locks are found.
//!
//! Commands are recognized by their first words, so that nothing of a request needs to be decoded. The table has those of
//! Redis 8, Valkey 9 and Dragonfly 1.40. Whatever is not in it counts as leaving a state, and as having one key, its first
//! argument: a command that is newer than this table costs a client its connection where it could have kept it, never its state.

use crate::protocol::{Head, Version};

/// All that the table says of one request, looked up once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Relayed {
    /// What it does to its connection.
    pub effect: Effect,
    /// What it leaves there, if it is accepted.
    pub left: LeftState,
    /// What it is about.
    pub topic: Topic,
}

/// What a command is about, where its effect does not say enough.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Topic {
    /// Data, the server as a whole, or something unknown.
    Other,
    /// `AUTH`
    Auth,
    /// `HELLO`
    Hello,
    /// `SELECT`
    Select,
    /// `CLIENT`: the connection, whatever else it asks.
    Client,
    /// `CLIENT ID`: who asks may name the connection by it.
    ClientId,
    /// `CLIENT SETNAME`: somebody may look for the connection by it.
    ClientName,
    /// What ends a script, or looks at it, while the server refuses everything else.
    Kill,
    /// `WATCH`
    Watch,
    /// `UNWATCH`, and those that end a transaction: no key is watched behind them.
    Unwatch,
    /// `WAIT`, `WAITAOF`: how durable the writes of the same connection are.
    OwnWrites(Durability),
    /// A search, which runs beside other clients' commands for as long as it takes.
    Search,
}

/// Where a client waits for its writes to arrive. A write that reaches the append-only file also reaches the replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Durability {
    /// `WAIT`
    Replicas,
    /// `WAITAOF`
    AppendOnlyFile,
}

impl Relayed {
    /// Looks up the request that begins so.
    #[inline]
    pub fn of(head: &Head) -> Self {
        let KnownCommand { does, leaves, topic, .. } = KnownCommand::of(head.word(0));
        let topic = match leaves {
            Leaves::Client if head.word(1) == b"id" => Topic::ClientId,
            Leaves::Client if head.word(1) == b"setname" => Topic::ClientName,
            Leaves::Script if matches!(head.word(1), b"kill" | b"stats") => Topic::Kill,
            _ => topic,
        };
        Self { effect: Effect::by(does, head), left: LeftState::by(leaves, head), topic }
    }

    /// Whether the table needs another word behind those of `head`.
    #[inline]
    pub fn wants_word(head: &Head) -> bool {
        KnownCommand::on_connection(head.word(0)).is_some_and(|known| match known {
            KnownCommand { topic: Topic::Hello, .. } => true,
            KnownCommand { topic: Topic::Client, .. } => matches!(head.word(1), b"" | b"reply"),
            KnownCommand { topic: Topic::Select, .. }
            | KnownCommand { leaves: Leaves::Script, .. }
            | KnownCommand { does: Does::Replconf, .. } => head.word(1).is_empty(),
            _ => false,
        })
    }

    /// Whether clients say this when they open a connection, before the command for which they open it.
    pub fn introduces(self) -> bool {
        matches!(
            self.topic,
            Topic::Auth | Topic::Hello | Topic::Select | Topic::Client | Topic::ClientId | Topic::ClientName
        )
    }

    /// Whether it makes its connection another for good, if it is accepted. Transactions and subscriptions end.
    pub fn identifies(self) -> bool {
        self.left == LeftState::Connection
            && !matches!(self.topic, Topic::Watch | Topic::ClientId | Topic::Kill)
            && !matches!(self.effect, Effect::Multi | Effect::Subscribe(..))
    }

    /// Whether the table knows no more of it than of any name.
    pub fn is_unknown(self) -> bool {
        self == Self { effect: Effect::None, left: LeftState::Connection, topic: Topic::Other }
    }

    /// Whether it may stand between the requests of others: one reply, no state, and no waiting.
    pub fn is_plain(self) -> bool {
        self.effect == Effect::None
            && self.left == LeftState::Nothing
            && !matches!(self.topic, Topic::Client | Topic::Search | Topic::Kill)
    }
}

/// What a command does to its connection, as far as the proxy has to know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// One reply.
    None,
    /// One reply, which may take for ever.
    Blocks,
    /// `MULTI`
    Multi,
    /// `EXEC`
    Exec,
    /// `DISCARD`
    Discard,
    /// `RESET`
    Reset,
    /// `QUIT`
    Quit,
    /// `HELLO`, with the version that it asks for.
    Hello(Option<Version>),
    /// `AUTH`
    Authenticate,
    /// `SUBSCRIBE` and its kin: one confirmation for each of so many names.
    Subscribe(Class, u64),
    /// `UNSUBSCRIBE` and its kin; no name stands for all.
    Unsubscribe(Class, u64),
    /// `CLIENT REPLY ON`
    RepliesOn,
    /// `CLIENT REPLY OFF`
    RepliesOff,
    /// `CLIENT REPLY SKIP`
    SkipNext,
    /// `REPLCONF ACK`, `REPLCONF GETACK`: no reply, as between servers.
    Unanswered,
    /// `MONITOR`
    Monitor,
    /// `SYNC`, `PSYNC`: what follows is another protocol.
    Replicate,
}

/// What is subscribed to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// `SUBSCRIBE`
    Channel,
    /// `PSUBSCRIBE`
    Pattern,
    /// `SSUBSCRIBE`
    Shard,
}

impl Effect {
    /// The effect of the request that begins so.
    pub fn of(head: &Head) -> Self {
        Self::by(KnownCommand::of(head.word(0)).does, head)
    }

    #[inline]
    fn by(does: Does, head: &Head) -> Self {
        // Without a name to subscribe to it is an error, which is one reply.
        let names = head.words.saturating_sub(1);
        match does {
            Does::Always(effect) => effect,
            Does::Hello => Self::Hello(match head.word(1) {
                b"2" => Some(Version::Resp2),
                b"3" => Some(Version::Resp3),
                _ => None,
            }),
            Does::Subscribe(class) => Self::Subscribe(class, names),
            Does::Unsubscribe(class) => Self::Unsubscribe(class, names),
            Does::Client if head.word(1) == b"reply" && head.words == 3 => match head.word(2) {
                b"on" => Self::RepliesOn,
                b"off" => Self::RepliesOff,
                b"skip" => Self::SkipNext,
                _ => Self::None,
            },
            // With a name that lacks its value it is an error, which is one reply.
            Does::Replconf if matches!(head.word(1), b"ack" | b"getack") && head.words % 2 == 1 => Self::Unanswered,
            Does::Client | Does::Replconf => Self::None,
        }
    }
}

/// What a request leaves in the connection that it is sent over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum LeftState {
    /// Nothing: another connection would answer the next request as well. `WAIT` alone looks back, at what was written
    /// over the same connection.
    #[default]
    Nothing,
    /// What the proxy knows of the client, and can say again for it: its protocol, its name, its library.
    Greeting,
    /// Something that ends with the connection.
    Connection,
}

impl LeftState {
    /// What the request that begins so leaves, if it is accepted.
    pub fn of(head: &Head) -> Self {
        Self::by(KnownCommand::of(head.word(0)).leaves, head)
    }

    #[inline]
    fn by(leaves: Leaves, head: &Head) -> Self {
        match leaves {
            Leaves::Always(left) => left,
            // With AUTH, and where it cannot be seen whether there is one, it says who the client is.
            Leaves::Hello if head.words <= 2 || (head.words == 4 && head.word(2) == b"setname") => Self::Greeting,
            Leaves::Client => match head.word(1) {
                b"setname" | b"setinfo" => Self::Greeting,
                b"getname" | b"getredir" | b"help" | b"info" | b"kill" | b"list" | b"pause" | b"trackinginfo"
                | b"unblock" | b"unpause" => Self::Nothing,
                // ID among them: who asks for it will name this connection by it.
                _ => Self::Connection,
            },
            Leaves::Script if !matches!(head.word(1), b"debug" | b"") => Self::Nothing,
            Leaves::Hello | Leaves::Script => Self::Connection,
        }
    }
}

/// Where the keys of a command are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Places {
    /// There are none.
    Nowhere,
    /// This argument alone; the first is 1.
    One(u64),
    /// The first two.
    Two,
    /// All from this one on.
    From(u64),
    /// All but the last.
    AllButLast,
    /// Each of which a value follows.
    Pairs,
    /// As many as this argument says, behind it.
    Counted(u64),
    /// The first, and as many as the second says, behind it.
    TargetAndCounted,
    /// As many as the first says, each with a value behind it.
    CountedPairs,
    /// The first, and what stands behind this word, or one that begins so.
    FirstAndBehind(&'static [u8]),
    /// The first half of what stands behind STREAMS.
    Streams,
    /// The third, and all behind KEYS.
    Migrate,
}

impl Places {
    /// The places of a command by its name, in lower case.
    pub(super) fn of(name: &[u8]) -> Self {
        KnownCommand::of(name).keys
    }
}

/// One line of the table.
#[derive(Debug, Clone, Copy)]
struct KnownCommand {
    does: Does,
    leaves: Leaves,
    keys: Places,
    topic: Topic,
}

/// What a command does to its connection: always the same, or what its next words say.
#[derive(Debug, Clone, Copy)]
enum Does {
    Always(Effect),
    Hello,
    Subscribe(Class),
    Unsubscribe(Class),
    Client,
    Replconf,
}

/// What it leaves there.
#[derive(Debug, Clone, Copy)]
enum Leaves {
    Always(LeftState),
    Hello,
    Client,
    Script,
}

const ONE_REPLY: Does = Does::Always(Effect::None);

impl KnownCommand {
    const fn plain(keys: Places) -> Self {
        Self { does: ONE_REPLY, leaves: Leaves::Always(LeftState::Nothing), keys, topic: Topic::Other }
    }

    const fn blocking(keys: Places) -> Self {
        Self { does: Does::Always(Effect::Blocks), ..Self::plain(keys) }
    }

    const fn ending(does: Does) -> Self {
        Self { does, ..Self::plain(Places::Nowhere) }
    }

    const fn leaving(does: Does) -> Self {
        Self { does, leaves: Leaves::Always(LeftState::Connection), keys: Places::Nowhere, topic: Topic::Other }
    }

    const fn about(self, topic: Topic) -> Self {
        Self { topic, ..self }
    }

    /// The table, by names in lower case.
    #[inline]
    fn of(name: &[u8]) -> Self {
        Self::on_connection(name).unwrap_or_else(|| Self::on_data(name))
    }

    /// The part of the table that is about the connection.
    #[inline]
    fn on_connection(name: &[u8]) -> Option<Self> {
        Some(match name {
            // They end what MULTI, WATCH and SUBSCRIBE have left.
            b"discard" => Self::ending(Does::Always(Effect::Discard)).about(Topic::Unwatch),
            b"exec" => Self::ending(Does::Always(Effect::Exec)).about(Topic::Unwatch),
            b"quit" => Self::ending(Does::Always(Effect::Quit)),
            b"reset" => Self::ending(Does::Always(Effect::Reset)).about(Topic::Unwatch),
            b"unwatch" => Self::ending(ONE_REPLY).about(Topic::Unwatch),
            b"unsubscribe" => Self::ending(Does::Unsubscribe(Class::Channel)),
            b"punsubscribe" => Self::ending(Does::Unsubscribe(Class::Pattern)),
            b"sunsubscribe" => Self::ending(Does::Unsubscribe(Class::Shard)),
            // They leave something in the connection, or may do so.
            b"auth" => Self::leaving(Does::Always(Effect::Authenticate)).about(Topic::Auth),
            b"multi" => Self::leaving(Does::Always(Effect::Multi)),
            b"monitor" => Self::leaving(Does::Always(Effect::Monitor)),
            b"subscribe" => Self::leaving(Does::Subscribe(Class::Channel)),
            b"psubscribe" => Self::leaving(Does::Subscribe(Class::Pattern)),
            b"ssubscribe" => Self::leaving(Does::Subscribe(Class::Shard)),
            b"psync" | b"sync" => Self::leaving(Does::Always(Effect::Replicate)),
            b"replconf" => Self::leaving(Does::Replconf),
            b"asking" | b"cluster" | b"failover" | b"module" | b"pfselftest" | b"readonly" | b"readwrite"
            | b"replicaof" | b"slaveof" => Self::leaving(ONE_REPLY),
            b"shutdown" => Self::leaving(ONE_REPLY).about(Topic::Kill),
            b"select" => Self::leaving(ONE_REPLY).about(Topic::Select),
            b"watch" => Self { keys: Places::From(1), ..Self::leaving(ONE_REPLY) }.about(Topic::Watch),
            b"debug" | b"pfdebug" => Self { keys: Places::One(2), ..Self::leaving(ONE_REPLY) },
            // Their next words say what they leave.
            b"hello" => Self { leaves: Leaves::Hello, ..Self::leaving(Does::Hello) }.about(Topic::Hello),
            b"client" => Self { leaves: Leaves::Client, ..Self::leaving(Does::Client) }.about(Topic::Client),
            b"function" | b"script" => Self { leaves: Leaves::Script, ..Self::leaving(ONE_REPLY) },
            _ => return None,
        })
    }

    /// The part of the table that is about data and about the server as a whole.
    #[inline]
    fn on_data(name: &[u8]) -> Self {
        match name {
            // On data: one reply at once, and nothing stays.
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
                Self::plain(Places::One(1))
            }
            b"memory" | b"object" | b"xgroup" | b"xinfo" => Self::plain(Places::One(2)),
            b"copy" | b"geosearchstore" | b"lcs" | b"lmove" | b"lmovem" | b"rename" | b"renamenx" | b"rpoplpush"
            | b"smove" | b"zrangestore" => Self::plain(Places::Two),
            b"del" | b"exists" | b"mget" | b"pfcount" | b"pfmerge" | b"sdiff" | b"sdiffstore" | b"sinter"
            | b"sinterstore" | b"sunion" | b"sunionstore" | b"touch" | b"unlink" => Self::plain(Places::From(1)),
            b"bitop" => Self::plain(Places::From(2)),
            b"mset" | b"msetnx" => Self::plain(Places::Pairs),
            b"msetex" => Self::plain(Places::CountedPairs),
            b"lmpop" | b"sintercard" | b"zdiff" | b"zinter" | b"zintercard" | b"zmpop" | b"zunion" => {
                Self::plain(Places::Counted(1))
            }
            // A script's SELECT ends with the script; on a shared connection the relay sees to that.
            b"eval" | b"eval_ro" | b"evalsha" | b"evalsha_ro" | b"fcall" | b"fcall_ro" => {
                Self::plain(Places::Counted(2))
            }
            b"zdiffstore" | b"zinterstore" | b"zunionstore" => Self::plain(Places::TargetAndCounted),
            b"georadius" | b"georadiusbymember" | b"sort" => Self::plain(Places::FirstAndBehind(b"store")),
            b"migrate" => Self::plain(Places::Migrate),
            // They may wait for ever.
            b"blpop" | b"brpop" | b"bzpopmax" | b"bzpopmin" => Self::blocking(Places::AllButLast),
            b"blmove" | b"blmovem" | b"brpoplpush" => Self::blocking(Places::Two),
            b"ts.read" => Self::blocking(Places::One(1)),
            b"blmpop" | b"bzmpop" => Self::blocking(Places::Counted(2)),
            b"xread" | b"xreadgroup" => Self::blocking(Places::Streams),
            b"wait" => Self::blocking(Places::Nowhere).about(Topic::OwnWrites(Durability::Replicas)),
            b"waitaof" => Self::blocking(Places::Nowhere).about(Topic::OwnWrites(Durability::AppendOnlyFile)),
            // On the server as a whole.
            b"acl" | b"bgrewriteaof" | b"bgsave" | b"command" | b"commandlog" | b"config" | b"dbsize" | b"echo"
            | b"flushall" | b"flushdb" | b"info" | b"keys" | b"lastsave" | b"latency" | b"lolwut" | b"ping"
            | b"publish" | b"pubsub" | b"randomkey" | b"role" | b"save" | b"scan" | b"slowlog" | b"spublish"
            | b"swapdb" | b"time" => Self::plain(Places::Nowhere),
            name if name.starts_with(b"ft.") => Self::plain(Places::One(1)).about(Topic::Search),
            name if is_plain_module_command(name) => Self::plain(Places::One(1)),
            _ => Self { keys: Places::One(1), ..Self::leaving(ONE_REPLY) },
        }
    }
}

/// Whether this is a command of a common module that replies immediately and leaves no state. The module's prefix alone proves
/// nothing: `TS.READ` blocks.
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
mod tests {
    use super::*;
    use crate::protocol::{Beginning, RequestDelimiter};
    use crate::router;

    fn effect(line: &str) -> Effect {
        match RequestDelimiter::beginning(format!("{line}\r\n").as_bytes(), |_| true) {
            Beginning::Request(head) => Effect::of(&head),
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn commands_that_change_their_connection_are_known_in_any_case() {
        for (line, expected) in [
            ("MULTI", Effect::Multi),
            ("Exec", Effect::Exec),
            ("HELLO", Effect::Hello(None)),
            ("HELLO 3 AUTH a b", Effect::Hello(Some(Version::Resp3))),
            ("HELLO 4", Effect::Hello(None)),
            ("subscribe a b c", Effect::Subscribe(Class::Channel, 3)),
            ("SUBSCRIBE", Effect::Subscribe(Class::Channel, 0)),
            ("PUNSUBSCRIBE", Effect::Unsubscribe(Class::Pattern, 0)),
            ("SUNSUBSCRIBE a", Effect::Unsubscribe(Class::Shard, 1)),
            ("client REPLY off", Effect::RepliesOff),
            ("CLIENT REPLY skip", Effect::SkipNext),
            ("CLIENT REPLY ON", Effect::RepliesOn),
            ("BLPOP a 0", Effect::Blocks),
            ("BLMOVEM a b LEFT LEFT 0", Effect::Blocks),
            ("TS.READ a 0 BLOCK 0 1", Effect::Blocks),
            ("PSYNC ? -1", Effect::Replicate),
            ("REPLCONF ACK 1", Effect::Unanswered),
            ("replconf getack *", Effect::Unanswered),
            ("REPLCONF ACK 1 FACK 1", Effect::Unanswered),
        ] {
            assert_eq!(effect(line), expected, "{line}");
        }
    }

    #[test]
    fn all_others_are_answered_by_one_reply() {
        for line in [
            "GET a",
            "SET a b",
            "CLIENT REPLY",
            "CLIENT REPLY OFF x",
            "CLIENT REPLY MAYBE",
            "CLIENT ID",
            "PING",
            "EVAL x 0",
            "MULTIPLY",
            "SUBSCRIBED a",
            "REPLCONF ACK",
            "REPLCONF capa eof",
        ] {
            assert_eq!(effect(line), Effect::None, "{line}");
        }
    }

    fn left(line: &str) -> LeftState {
        match RequestDelimiter::beginning(format!("{line}\r\n").as_bytes(), router::is_word_wanted) {
            Beginning::Request(head) => LeftState::of(&head),
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn what_only_the_connection_has_is_known() {
        for line in [
            "SELECT 3",
            "SELECT 0",
            "AUTH secret",
            "AUTH user secret",
            "HELLO 3 AUTH user secret",
            "HELLO 3 SETNAME me AUTH user secret",
            "SUBSCRIBE a",
            "psubscribe a*",
            "SSUBSCRIBE a",
            "WATCH a",
            "MULTI",
            "MONITOR",
            "SYNC",
            "PSYNC ? -1",
            "REPLCONF capa eof",
            "CLIENT REPLY OFF",
            "CLIENT REPLY SKIP",
            "CLIENT TRACKING ON",
            "CLIENT CACHING YES",
            "CLIENT NO-EVICT ON",
            "CLIENT NO-TOUCH ON",
            "CLIENT CAPA redirect",
            "CLIENT ID",
            "CLIENT",
            "ASKING",
            "READONLY",
            "SCRIPT DEBUG YES",
            "SCRIPT",
        ] {
            assert_eq!(left(line), LeftState::Connection, "{line}");
        }
    }

    #[test]
    fn what_is_not_known_counts_as_leaving_a_state() {
        for line in
            ["DEBUG SLEEP 0", "NEWCOMMAND a", "CLIENT NEWSUBCOMMAND", "ATTACH.SESSION 1", "JSON.NEW a", "GETX", ""]
        {
            assert_eq!(left(&format!("{line} x")), LeftState::Connection, "{line}");
        }
    }

    #[test]
    fn a_greeting_can_be_said_again() {
        for line in ["HELLO", "HELLO 3", "hello 2 setname me", "CLIENT SETNAME me", "CLIENT SETINFO LIB-NAME x"] {
            assert_eq!(left(line), LeftState::Greeting, "{line}");
        }
    }

    #[test]
    fn commands_on_data_and_on_the_server_leave_nothing() {
        for line in [
            "GET a",
            "set a b",
            "BLPOP a 0",
            "EVALSHA x 0",
            "EXEC",
            "UNWATCH",
            "UNSUBSCRIBE",
            "CLIENT LIST",
            "PING",
            "INFO",
            "SCRIPT LOAD x",
            "JSON.GET a",
            "FT.SEARCH a b",
            "ZREVRANGEBYSCORE a 1 2",
            "XREADGROUP GROUP a b STREAMS c >",
        ] {
            assert_eq!(left(line), LeftState::Nothing, "{line}");
        }
    }
}
