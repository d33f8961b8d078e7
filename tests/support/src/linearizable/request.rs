//! What programs send: commands and scripts by their meaning, and the different ways to spell each.

use std::fmt;

/// A lock's value. It is sent as a decimal number.
pub(super) type LockValue = u32;

/// A Redis command or Lua script that a test client runs on the key under test. Times are in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Command {
    Set {
        value: LockValue,
        condition: SetIf,
        expiry: Expiry,
        get: bool,
    },
    SetNx(LockValue),
    Get,
    Mget,
    GetDel,
    GetEx(u64),
    /// `GETEX` with `PERSIST`.
    Persist,
    /// `GETRANGE key -1 -1`, which reads the last digit of the value.
    LastDigit,
    Exists,
    Strlen,
    Type,
    Pttl,
    Ttl,
    Del,
    /// `DELEX` without a condition.
    Delex,
    DelIfEq(LockValue),
    Expire(u64, ExpireIf),
    Script(Script, LockValue, u64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SetIf {
    Always,
    Nx,
    Xx,
    Equal(LockValue),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Expiry {
    After(u64),
    Keep,
    Never,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExpireIf {
    Always,
    Nx,
    Xx,
    Gt,
    Lt,
}

/// A Lua lock script, called with a value and a ttl as its arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Script {
    /// A Lua script that sets the key if it is absent and returns 1, and otherwise returns 0.
    Take,
    /// A Lua script that sets the key if it is absent, or resets its ttl if it has the caller's value. It returns 1 if
    /// it did either, and 0 otherwise.
    TakeOrRenew,
    /// Sets the key if it is absent and returns 1; otherwise returns its current value.
    TakeOrGet,
    /// Sets the key if it is absent and returns nil; otherwise returns its `PTTL`.
    TakeOrPttl,
    /// Returns 1 if the key has the caller's value, and 0 otherwise.
    Holds,
    /// Like `Holds`, which compares the key with the caller's value, but sent with `EVAL_RO`.
    HoldsReadOnly,
    /// If the key is absent, sets it, deletes it again and returns 1; otherwise returns 0.
    Probe,
    /// If the key has the caller's value, sets its ttl and returns 1; otherwise returns 0.
    Renew,
    /// If the key has the caller's value, adds to its ttl, up to [`ADDED_TTL_CAP_MS`], and returns the new ttl;
    /// otherwise returns 0.
    AddTtl,
    /// If the key has the caller's value, deletes it and returns 1; otherwise returns 0.
    Release,
    /// If the key has the caller's value, deletes it and returns 1; otherwise returns its current value.
    ReleaseOrGet,
    /// If the key is absent, or a hash with the caller's field, increments that field, sets the ttl and returns the
    /// count; otherwise returns 0.
    Enter,
    /// If the hash has the caller's field, decrements it, deletes the key at 0 and returns the count; otherwise returns
    /// -1. It sets the ttl unless that is 0.
    Leave,
    /// Returns the count of the caller's field, or 0.
    Count,
}

/// The model stores a hash as one value: its field times this number, plus its count.
pub(super) const COUNTS: LockValue = 10_000;

/// The longest ttl that [`Script::AddTtl`] sets. Must match the number hard-coded in that script's Lua source.
pub(super) const ADDED_TTL_CAP_MS: u64 = 900;

/// The longest ttl that is sent as an absolute time. Low enough that a small clock error cannot push it above the
/// proxy's `max_ttl_ms`.
const ABSOLUTE_TTL_CAP_MS: u64 = 700;

impl Script {
    /// Returns alternative Lua sources for this script, which all behave the same.
    fn texts(self) -> &'static [&'static str] {
        match self {
            Self::Take => &[
                "return redis.call('set', KEYS[1], ARGV[1], 'nx', 'px', ARGV[2]) and 1 or 0",
                "return redis.call('setnx', KEYS[1], ARGV[1]) == 1 and redis.call('pexpire', KEYS[1], ARGV[2]) or 0",
                "if redis.call('exists', KEYS[1]) == 1 then return 0 end \
                 redis.call('psetex', KEYS[1], ARGV[2], ARGV[1]) return 1",
            ],
            Self::TakeOrRenew => &[
                "if (redis.call('get', KEYS[1]) or ARGV[1]) ~= ARGV[1] then return 0 end \
                 redis.call('psetex', KEYS[1], ARGV[2], ARGV[1]) return 1",
                "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('pexpire', KEYS[1], ARGV[2]) end \
                 return redis.call('set', KEYS[1], ARGV[1], 'nx', 'px', ARGV[2]) and 1 or 0",
            ],
            Self::TakeOrGet => &[
                "return redis.call('set', KEYS[1], ARGV[1], 'nx', 'px', ARGV[2]) and 1 or redis.call('get', KEYS[1])",
                "local holder = redis.call('get', KEYS[1]) if holder then return holder end \
                 redis.call('set', KEYS[1], ARGV[1], 'px', ARGV[2]) return 1",
            ],
            Self::TakeOrPttl => &["if redis.call('set', KEYS[1], ARGV[1], 'nx', 'px', ARGV[2]) then return nil end \
                 return redis.call('pttl', KEYS[1])"],
            Self::Probe => &["return redis.call('set', KEYS[1], ARGV[1], 'nx') and redis.call('del', KEYS[1]) or 0"],
            Self::Holds | Self::HoldsReadOnly => &["return redis.call('get', KEYS[1]) == ARGV[1] and 1 or 0"],
            Self::Renew => &[
                "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('pexpire', KEYS[1], ARGV[2]) or 0",
                "if redis.call('get', KEYS[1]) ~= ARGV[1] then return 0 end \
                 redis.call('set', KEYS[1], ARGV[1], 'xx', 'px', ARGV[2]) return 1",
            ],
            Self::AddTtl => &["if redis.call('get', KEYS[1]) ~= ARGV[1] then return 0 end \
                 local ttl = redis.call('pttl', KEYS[1]) + tonumber(ARGV[2]) if ttl > 900 then ttl = 900 end \
                 redis.call('pexpire', KEYS[1], ttl) return ttl"],
            Self::Release => &["return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1]) or 0"],
            Self::ReleaseOrGet => &["local holder = redis.call('get', KEYS[1]) \
                 if holder == ARGV[1] then return redis.call('del', KEYS[1]) end return holder"],
            Self::Enter => &[
                "if redis.call('exists', KEYS[1]) > redis.call('hexists', KEYS[1], ARGV[1]) then return 0 end \
                 local count = redis.call('hincrby', KEYS[1], ARGV[1], 1) \
                 redis.call('pexpire', KEYS[1], ARGV[2]) return count",
                "local count = (redis.call('hget', KEYS[1], ARGV[1]) or 0) + 1 \
                 if count == 1 and redis.call('exists', KEYS[1]) == 1 then return 0 end \
                 redis.call('hset', KEYS[1], ARGV[1], count) redis.call('pexpire', KEYS[1], ARGV[2]) return count",
            ],
            Self::Leave => &["if redis.call('hexists', KEYS[1], ARGV[1]) == 0 then return -1 end \
                 local count = redis.call('hincrby', KEYS[1], ARGV[1], -1) \
                 if count == 0 then redis.call('hdel', KEYS[1], ARGV[1]) \
                 elseif ARGV[2] ~= '0' then redis.call('pexpire', KEYS[1], ARGV[2]) end return count"],
            Self::Count => &["return tonumber(redis.call('hget', KEYS[1], ARGV[1]) or 0)"],
        }
    }
}

impl Command {
    /// Whether the reply or the effect depends on the key's remaining ttl.
    pub(super) fn reads_ttl(self) -> bool {
        match self {
            Self::Expire(_, condition) => condition != ExpireIf::Always,
            Self::Script(script, ..) => matches!(script, Script::TakeOrPttl | Script::AddTtl),
            Self::Pttl | Self::Ttl | Self::Set { expiry: Expiry::Keep, .. } => true,
            _ => false,
        }
    }

    /// Returns the command's ttl if the command also has a form with an absolute time (`PXAT`, `PEXPIREAT`), and `None`
    /// otherwise.
    fn ttl_ms_mut(&mut self) -> Option<&mut u64> {
        match self {
            Self::Set { expiry: Expiry::After(ttl_ms), .. } | Self::GetEx(ttl_ms) | Self::Expire(ttl_ms @ 1.., _) => {
                Some(ttl_ms)
            }
            _ => None,
        }
    }

    /// Returns the command's name and arguments. `request.spelling` selects among equivalent forms, such as `DEL` and
    /// `UNLINK`.
    fn words(self, key: &str, request: &Request) -> Vec<String> {
        let pick = |choices: &[&'static str]| choices[request.spelling % choices.len()];
        let line = match self {
            Self::Set { value, condition, expiry, get } => set_line(key, value, condition, expiry, get, request),
            Self::SetNx(value) => format!("{} {key} {value}", pick(&["SETNX", "SETNX", "MSETNX"])),
            Self::Get => format!("{} {key}", pick(&["GET", "GET", "GETEX"])),
            Self::Mget => format!("MGET {key}"),
            Self::GetDel if request.spelling.is_multiple_of(3) => format!("GETEX {key} PXAT 1"),
            Self::GetDel => format!("GETDEL {key}"),
            Self::GetEx(ttl_ms) => format!("GETEX {key} {}", request.expiry_option(ttl_ms)),
            Self::Persist => format!("GETEX {key} PERSIST"),
            Self::LastDigit => format!("GETRANGE {key} -1 -1"),
            Self::Exists => format!("EXISTS {key}"),
            Self::Strlen => format!("STRLEN {key}"),
            Self::Type => format!("TYPE {key}"),
            Self::Pttl => format!("PTTL {key}"),
            Self::Ttl => format!("TTL {key}"),
            Self::Del => {
                let name = pick(&["DEL", "DEL", "UNLINK"]);
                match (request.spelling % 5, request.framing) {
                    (0, Framing::Single | Framing::Transaction) => format!("{name} {key}:free {key}"),
                    (1, _) => format!("{name} {key} {key}"),
                    _ => format!("{name} {key}"),
                }
            }
            Self::Delex => format!("DELEX {key}"),
            Self::DelIfEq(value) if request.spelling.is_multiple_of(2) => format!("DELIFEQ {key} {value}"),
            Self::DelIfEq(value) => format!("DELEX {key} IFEQ {value}"),
            Self::Expire(0, ExpireIf::Always) => {
                let (name, past) =
                    [("PEXPIRE", 0), ("EXPIRE", -1), ("EXPIREAT", 1), ("PEXPIREAT", 1)][request.spelling % 4];
                format!("{name} {key} {past}")
            }
            Self::Expire(ttl_ms, condition) => {
                let (prefix, time, suffix) = request.time(ttl_ms);
                let option = if condition == ExpireIf::Always { String::new() } else { format!("{condition:?}") };
                format!("{prefix}EXPIRE{suffix} {key} {time} {}", option.to_uppercase())
            }
            Self::Script(script, value, ttl_ms) => {
                let by_digest = if request.spelling % 5 < 2 { "SHA" } else { "" };
                let name = format!("EVAL{by_digest}{}", if script == Script::HoldsReadOnly { "_RO" } else { "" });
                let words = [&name, pick(script.texts()), "1", key, &value.to_string(), &ttl_ms.to_string()];
                return words.map(str::to_owned).into();
            }
        };
        line.split_whitespace().map(str::to_owned).collect()
    }
}

fn set_line(key: &str, value: LockValue, condition: SetIf, expiry: Expiry, get: bool, request: &Request) -> String {
    let has_own_command = condition == SetIf::Always && !get && request.spelling.is_multiple_of(2);
    let expiry = match expiry {
        Expiry::After(ttl_ms) if has_own_command && request.unix_ms.is_none() => {
            let (prefix, time) = in_unit(ttl_ms);
            return format!("{prefix}SETEX {key} {time} {value}");
        }
        Expiry::After(ttl_ms) => request.expiry_option(ttl_ms),
        Expiry::Keep => "KEEPTTL".to_owned(),
        Expiry::Never if has_own_command => return format!("MSET {key} {value}"),
        Expiry::Never => String::new(),
    };
    let condition = match condition {
        SetIf::Always => String::new(),
        SetIf::Nx => "NX".to_owned(),
        SetIf::Xx => "XX".to_owned(),
        SetIf::Equal(expected) => format!("IFEQ {expected}"),
    };
    format!("SET {key} {value} {condition} {expiry} {}", if get { "GET" } else { "" })
}

/// Returns a command prefix and a time: `("", seconds)` if `millis` is a whole number of seconds, and otherwise
/// `("P", millis)`, as in `EXPIRE` and `PEXPIRE`.
fn in_unit(millis: u64) -> (&'static str, u64) {
    if millis.is_multiple_of(1_000) { ("", millis / 1_000) } else { ("P", millis) }
}

/// How the commands of a request are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    /// The request is one command or script, outside any transaction.
    Single,
    /// The commands are sent between `MULTI` and `EXEC`.
    Transaction,
    /// The request is a `WATCH` of the key. The client's next requests are a `GET` and a transaction, unless one of
    /// them fails.
    Watch,
    /// The commands are sent between `MULTI` and `EXEC`, after an earlier `WATCH` request.
    Watched,
}

/// One command, script, transaction or `WATCH`: the unit that gets one reply and must take effect atomically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// Whether the request is a single command, a transaction or a `WATCH`.
    pub framing: Framing,
    pub(super) commands: Vec<Command>,
    /// A random number that selects among equivalent forms of each command, such as `DEL` and `UNLINK`.
    pub(super) spelling: usize,
    /// The Unix time at which the request started, if it sends its expiry as an absolute time. `None` for a relative
    /// ttl.
    pub(super) unix_ms: Option<u64>,
}

impl Request {
    pub(super) fn new(framing: Framing, commands: impl Into<Vec<Command>>) -> Self {
        Self { framing, commands: commands.into(), spelling: 0, unix_ms: None }
    }

    pub(super) fn single(command: Command) -> Self {
        Self::new(Framing::Single, [command])
    }

    /// Returns whether the request enters or leaves a hash lock.
    pub fn changes_count(&self) -> bool {
        matches!(self.commands[..], [Command::Script(Script::Enter | Script::Leave, ..)])
    }

    /// Converts the ttl of a single-command request to an absolute time, counted from `unix_ms`, unless it exceeds
    /// `ABSOLUTE_TTL_CAP_MS`. Requests with several commands are left alone, because the time could pass before their
    /// later commands run. A ttl of one second is shortened to end on a whole Unix second, so that it can be sent in
    /// seconds.
    pub(super) fn make_absolute(&mut self, unix_ms: u64) {
        let [command] = &mut self.commands[..] else { return };
        let Some(ttl_ms) = command.ttl_ms_mut() else { return };
        let absolute_ms = if *ttl_ms == 1_000 { 1_000 - unix_ms % 1_000 } else { *ttl_ms };
        if absolute_ms <= ABSOLUTE_TTL_CAP_MS {
            (*ttl_ms, self.unix_ms) = (absolute_ms, Some(unix_ms));
        }
    }

    /// Returns `(prefix, time, suffix)` for sending `ttl_ms`, as in `PEXPIREAT`: the prefix is `P` if the time is in
    /// milliseconds, and the suffix is `AT` if it is absolute.
    fn time(&self, ttl_ms: u64) -> (&'static str, u64, &'static str) {
        let (prefix, time) = in_unit(self.unix_ms.unwrap_or(0) + ttl_ms);
        (prefix, time, if self.unix_ms.is_some() { "AT" } else { "" })
    }

    /// Formats `ttl_ms` as the `EX`, `PX`, `EXAT` or `PXAT` option of `SET` or `GETEX`.
    fn expiry_option(&self, ttl_ms: u64) -> String {
        let (prefix, time, suffix) = self.time(ttl_ms);
        format!("{}{suffix} {time}", if prefix.is_empty() { "EX" } else { "PX" })
    }

    /// Returns the name and arguments of each command, without `MULTI` and `EXEC`. `key` must contain no white space.
    /// `EVALSHA` is followed by the script's source, which the caller must load and replace by its digest.
    pub fn words(&self, key: &str) -> Vec<Vec<String>> {
        if self.framing == Framing::Watch {
            return vec![vec!["WATCH".to_owned(), key.to_owned()]];
        }
        self.commands.iter().map(|command| command.words(key, self)).collect()
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let show = |command: &Command| match command {
            Command::Script(script, value, ttl_ms) => {
                format!("EVAL {script:?}#{} {value} {ttl_ms}", self.spelling % script.texts().len())
            }
            command => command.words("k", self).join(" "),
        };
        let commands = self.commands.iter().map(show).collect::<Vec<_>>().join("; ");
        match self.framing {
            Framing::Single => f.write_str(&commands),
            Framing::Transaction => write!(f, "MULTI; {commands}; EXEC"),
            Framing::Watch => f.write_str("WATCH k"),
            Framing::Watched => write!(f, "MULTI; {commands}; EXEC (watched)"),
        }
    }
}
