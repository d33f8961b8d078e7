//! The command table: all commands that the proxy handles itself.
//!
//! Everything that depends on a command's name reads this table: the router (lookup, arity, whether authentication is
//! required), the COMMAND family (which clients use for routing, and redis-cli for hints and help) and the HELP
//! subcommands. So every routed command is listed, and every listed command is handled.
//!
//! Names, flags, categories and argument types are spelled as in Redis, and are documented at
//! <https://redis.io/docs/latest/commands/command/> and <https://redis.io/docs/latest/commands/command-docs/>. A lock
//! command's entry is defined in that command's file.

use std::fmt;

use bytes::Bytes;

use super::{CommandError, rbreak, rextend, rinspect, rlock, rlocks, rprimaries, runlock};

/// All commands that the proxy can answer itself, in the order in which a lookup searches them. Lock commands come
/// first, because they are the most frequent.
pub static COMMANDS: &[&Entry] = &[
    &rlock::RLOCK,
    &runlock::RUNLOCK,
    &rextend::REXTEND,
    &rlock::RMLOCK,
    &runlock::RMUNLOCK,
    &rextend::RMEXTEND,
    &rinspect::RINSPECT,
    &rprimaries::RPRIMARIES,
    &rlocks::RLOCKS,
    &rbreak::RBREAK,
    &PING,
    &ECHO,
    &HELLO,
    &AUTH,
    &SELECT,
    &CLIENT,
    &COMMAND,
    &CONFIG,
    &INFO,
    &RESET,
    &QUIT,
];

/// The metadata of one command or subcommand that the proxy implements, as `COMMAND INFO` and `COMMAND DOCS` report it,
/// and how it is handled.
#[derive(Debug)]
pub struct Entry {
    /// The command's name in lower case. For a subcommand it is the parent command's name, a bar and its own name:
    /// `client|setname`.
    pub name: &'static str,
    /// How the command is handled.
    pub action: Action,
    /// Number of words in a request, including the name. A negative value means at least that many.
    pub arity: i32,
    /// Redis command flags: `write`, `noscript`, `no_auth` …
    pub flags: &'static [&'static str],
    /// The positions of the key arguments.
    pub keys: Keys,
    /// ACL categories, including the leading `@`.
    pub categories: &'static [&'static str],
    /// The command tips in `COMMAND INFO`, which tell cluster clients how to route the command.
    pub tips: &'static [&'static str],
    /// A one-line description.
    pub summary: &'static str,
    /// The version that introduced the command: the proxy's for lock commands, otherwise that of Redis.
    pub since: &'static str,
    /// The command's group in `COMMAND DOCS`, such as `connection`.
    pub group: &'static str,
    /// The command's time complexity, as `COMMAND DOCS` shows it.
    pub complexity: &'static str,
    /// The descriptions of the command's arguments, for `COMMAND DOCS`.
    pub arguments: &'static [Argument],
    /// The command's subcommands, or empty if it has none.
    pub subcommands: &'static [Entry],
}

/// How a command is handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// The command is a lock command, which the proxy runs against the primaries.
    Lock(LockVerb),
    /// The proxy answers the command itself, from its local state.
    Local(LocalCommand),
    /// The command is only a container for subcommands, like `CLIENT`. Its arity ensures that a request names one.
    Subcommands,
}

/// The lock commands' names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockVerb {
    /// `RLOCK`
    Rlock,
    /// `RUNLOCK`
    Runlock,
    /// `REXTEND`
    Rextend,
    /// `RMLOCK`
    Rmlock,
    /// `RMUNLOCK`
    Rmunlock,
    /// `RMEXTEND`
    Rmextend,
    /// `RINSPECT`
    Rinspect,
    /// `RPRIMARIES`
    Rprimaries,
    /// `RLOCKS`
    Rlocks,
    /// `RBREAK`
    Rbreak,
}

/// The commands that the proxy answers from its local state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LocalCommand {
    /// `PING [message]`
    Ping,
    /// `ECHO message`
    Echo,
    /// `HELLO [protover [AUTH username password] [SETNAME clientname]]`
    Hello,
    /// `AUTH [username] password`
    Auth,
    /// `SELECT index`
    Select,
    /// `CLIENT GETNAME`
    ClientGetName,
    /// `CLIENT SETNAME connection-name`
    ClientSetName,
    /// `CLIENT SETINFO LIB-NAME libname | LIB-VER libver`
    ClientSetInfo,
    /// `CLIENT ID`
    ClientId,
    /// `CLIENT INFO`
    ClientInfo,
    /// `CLIENT LIST [TYPE type] [ID client-id …]`
    ClientList,
    /// `CLIENT NO-EVICT ON | OFF`
    ClientNoEvict,
    /// `CLIENT NO-TOUCH ON | OFF`
    ClientNoTouch,
    /// `CLIENT HELP`
    ClientHelp,
    /// `COMMAND`
    Command,
    /// `COMMAND COUNT`
    CommandCount,
    /// `COMMAND LIST [FILTERBY MODULE name | ACLCAT category | PATTERN pattern]`
    CommandList,
    /// `COMMAND INFO [command-name …]`
    CommandInfo,
    /// `COMMAND DOCS [command-name …]`
    CommandDocs,
    /// `COMMAND GETKEYS command [argument …]`
    CommandGetKeys,
    /// `COMMAND GETKEYSANDFLAGS command [argument …]`
    CommandGetKeysAndFlags,
    /// `COMMAND HELP`
    CommandHelp,
    /// `CONFIG GET parameter …`
    ConfigGet,
    /// `CONFIG HELP`
    ConfigHelp,
    /// `INFO [section …]`
    Info,
    /// `RESET`
    Reset,
    /// `QUIT`
    Quit,
}

/// The positions of a command's key arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keys {
    /// The command takes no keys.
    None,
    /// The first argument is the key. Holds the key's flags, such as `RW`, for the key specification in `COMMAND INFO`.
    First(&'static [&'static str]),
    /// The first argument is the number of keys, and the keys follow it. Holds the flags of the key specification.
    Counted(&'static [&'static str]),
}

impl Keys {
    /// Returns the first key position, the last key position and the step between keys, as `COMMAND INFO` reports them.
    /// All are 0 if the command has no keys or a variable number of them.
    pub fn positions(self) -> (i64, i64, i64) {
        match self {
            // Only a key specification can describe a variable number of keys.
            Self::None | Self::Counted(_) => (0, 0, 0),
            Self::First(_) => (1, 1, 1),
        }
    }
}

/// One argument of a command, as documentation and hints show it.
#[derive(Debug)]
pub struct Argument {
    /// The argument's name, as `COMMAND DOCS` shows it.
    pub name: &'static str,
    /// The argument's type.
    pub kind: ArgumentKind,
    /// The keyword that precedes the value, such as `WAIT`, or that is the whole argument if it takes no value.
    pub token: Option<&'static str>,
    /// The argument's flags in `COMMAND DOCS`: `optional`, `multiple`, both or neither.
    pub flags: &'static [&'static str],
    /// The nested arguments: the parts of a `Block`, or the alternatives of a `OneOf`. Empty for other kinds.
    pub arguments: &'static [Argument],
}

/// The type of an argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArgumentKind {
    /// The command argument is an arbitrary byte string.
    String,
    /// A signed 64-bit integer.
    Integer,
    /// The command argument is a key name. `COMMAND DOCS` links it to the command's first key specification.
    Key,
    /// A glob-style pattern.
    Pattern,
    /// A keyword without a value.
    PureToken,
    /// The command argument is a choice of exactly one of its nested arguments.
    OneOf,
    /// The command argument is a group of nested arguments that appear together.
    Block,
}

impl ArgumentKind {
    /// Returns the type's name in COMMAND DOCS.
    pub fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Integer => "integer",
            Self::Key => "key",
            Self::Pattern => "pattern",
            Self::PureToken => "pure-token",
            Self::OneOf => "oneof",
            Self::Block => "block",
        }
    }
}

impl Argument {
    pub(super) const fn new(name: &'static str, kind: ArgumentKind) -> Self {
        Self { name, kind, token: None, flags: &[], arguments: &[] }
    }

    pub(super) const fn key(name: &'static str) -> Self {
        Self::new(name, ArgumentKind::Key)
    }

    pub(super) const fn pure_token(name: &'static str, token: &'static str) -> Self {
        Self::new(name, ArgumentKind::PureToken).token(token)
    }

    pub(super) const fn one_of(name: &'static str, choices: &'static [Argument]) -> Self {
        Self { arguments: choices, ..Self::new(name, ArgumentKind::OneOf) }
    }

    pub(super) const fn block(name: &'static str, parts: &'static [Argument]) -> Self {
        Self { arguments: parts, ..Self::new(name, ArgumentKind::Block) }
    }

    pub(super) const fn token(self, token: &'static str) -> Self {
        Self { token: Some(token), ..self }
    }

    pub(super) const fn optional(self) -> Self {
        Self { flags: &["optional"], ..self }
    }

    pub(super) const fn multiple(self) -> Self {
        Self { flags: &["multiple"], ..self }
    }

    pub(super) const fn optional_multiple(self) -> Self {
        Self { flags: &["optional", "multiple"], ..self }
    }
}

/// Formats an argument as redis-cli's hints do.
impl fmt::Display for Argument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = match self.kind {
            ArgumentKind::PureToken => String::new(),
            ArgumentKind::OneOf => joined(self.arguments, "|"),
            ArgumentKind::Block => joined(self.arguments, " "),
            _ if self.flags.contains(&"multiple") => format!("{0} [{0} ...]", self.name),
            _ => self.name.to_owned(),
        };
        let text = format!("{} {value}", self.token.unwrap_or_default());

        if self.flags.contains(&"optional") { write!(f, "[{}]", text.trim()) } else { f.write_str(text.trim()) }
    }
}

fn joined(arguments: &[Argument], separator: &str) -> String {
    arguments.iter().map(Argument::to_string).collect::<Vec<_>>().join(separator)
}

impl Entry {
    /// Adds a lock command's usage to its error. Other commands keep Redis' exact message.
    #[cold]
    pub fn explain(&self, error: CommandError) -> CommandError {
        match self.action {
            Action::Lock(_) => {
                error.with_usage(|| format!("{} {}", self.name.to_uppercase(), joined(self.arguments, " ")))
            }
            Action::Local(_) | Action::Subcommands => error,
        }
    }

    /// Whether the arity allows a request of `words` words, including the command name.
    pub fn takes(&self, words: usize) -> bool {
        let named = usize::try_from(self.arity.unsigned_abs()).unwrap_or(usize::MAX);
        if self.arity < 0 { words >= named } else { words == named }
    }

    /// Whether the command is allowed before the connection has authenticated.
    pub fn needs_no_authentication(&self) -> bool {
        self.flags.contains(&"no_auth")
    }

    /// Returns the number of words that the name takes in a request: 2 for a subcommand, otherwise 1.
    pub fn name_words(&self) -> usize {
        if self.name.contains('|') { 2 } else { 1 }
    }

    /// Returns the name without its parent command: `setname` for `client|setname`.
    pub fn last_word(&self) -> &'static str {
        self.name.rsplit('|').next().unwrap_or(self.name)
    }
}

/// Looks up a request's command by its first word and, for a container, its second. Ignores case.
pub fn find(words: &[Bytes]) -> Result<&'static Entry, CommandError> {
    let (name, arguments) = words.split_first().map_or((&[][..], words), |(name, rest)| (&name[..], rest));
    let Some(entry) = COMMANDS.iter().find(|entry| name.eq_ignore_ascii_case(entry.name.as_bytes())) else {
        return Err(CommandError::unknown_command(name, arguments));
    };
    match arguments.first() {
        Some(word) if !entry.subcommands.is_empty() => find_subcommand(entry, word),
        _ => Ok(entry),
    }
}

/// Looks up a command or subcommand by its full name, as COMMAND INFO does: `ping`, `client|list`.
pub fn find_by_name(name: &[u8]) -> Option<&'static Entry> {
    all().find(|entry| name.eq_ignore_ascii_case(entry.name.as_bytes()))
}

/// Whether `name`, which must be in lower case, is a lock command.
pub fn is_lock_command(name: &[u8]) -> bool {
    COMMANDS
        .iter()
        .take_while(|entry| matches!(entry.action, Action::Lock(_)))
        .any(|entry| name == entry.name.as_bytes())
}

/// Every command, each followed by its subcommands.
pub fn all() -> impl Iterator<Item = &'static Entry> {
    COMMANDS.iter().flat_map(|&entry| std::iter::once(entry).chain(entry.subcommands))
}

fn find_subcommand(container: &'static Entry, word: &[u8]) -> Result<&'static Entry, CommandError> {
    container
        .subcommands
        .iter()
        .find(|entry| word.eq_ignore_ascii_case(entry.last_word().as_bytes()))
        .ok_or_else(|| CommandError::unknown_subcommand(container.name, word))
}

/// Flags of the connection setup commands, which are allowed before authentication.
const SET_UP: &[&str] = &["noscript", "loading", "stale", "fast", "no_auth", "allow_busy"];
const CONNECTION: &[&str] = &["noscript", "loading", "stale"];
const ADMINISTRATION: &[&str] = &["admin", "noscript", "loading", "stale"];
const ALWAYS: &[&str] = &["loading", "stale"];

const FAST: &[&str] = &["@fast", "@connection"];
const SLOW: &[&str] = &["@slow", "@connection"];

/// Returns the command table entry for a command that the proxy answers itself. Its arguments, keys, tips and
/// subcommands are empty, for the caller to override.
const fn row(name: &'static str, command: LocalCommand, arity: i32, summary: &'static str) -> Entry {
    Entry {
        name,
        action: Action::Local(command),
        arity,
        flags: ALWAYS,
        keys: Keys::None,
        categories: SLOW,
        tips: &[],
        summary,
        since: "1.0.0",
        group: "connection",
        complexity: "O(1)",
        arguments: &[],
        subcommands: &[],
    }
}

static PING: Entry = Entry {
    flags: &["fast"],
    categories: FAST,
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    arguments: &[Argument::new("message", ArgumentKind::String).optional()],
    ..row("ping", LocalCommand::Ping, -1, "Answers PONG, or the message")
};

static ECHO: Entry = Entry {
    flags: &["loading", "stale", "fast"],
    categories: FAST,
    arguments: &[Argument::new("message", ArgumentKind::String)],
    ..row("echo", LocalCommand::Echo, 2, "Answers the message")
};

static HELLO: Entry = Entry {
    flags: SET_UP,
    categories: FAST,
    since: "6.0.0",
    arguments: &[Argument::block(
        "arguments",
        &[
            Argument::new("protover", ArgumentKind::Integer),
            Argument::block(
                "auth",
                &[Argument::new("username", ArgumentKind::String), Argument::new("password", ArgumentKind::String)],
            )
            .token("AUTH")
            .optional(),
            Argument::new("clientname", ArgumentKind::String).token("SETNAME").optional(),
        ],
    )
    .optional()],
    ..row("hello", LocalCommand::Hello, -1, "Agrees on the protocol, authenticates and names the connection")
};

static AUTH: Entry = Entry {
    flags: SET_UP,
    categories: FAST,
    arguments: &[
        Argument::new("username", ArgumentKind::String).optional(),
        Argument::new("password", ArgumentKind::String),
    ],
    ..row("auth", LocalCommand::Auth, -2, "Authenticates the connection")
};

static SELECT: Entry = Entry {
    flags: &["loading", "stale", "fast"],
    categories: FAST,
    arguments: &[Argument::new("index", ArgumentKind::Integer)],
    ..row("select", LocalCommand::Select, 2, "Accepts database 0, the only one")
};

static INFO: Entry = Entry {
    categories: &["@slow", "@dangerous"],
    tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
    group: "server",
    arguments: &[Argument::new("section", ArgumentKind::String).optional_multiple()],
    ..row("info", LocalCommand::Info, -1, "Tells the state and the counters of the proxy")
};

static RESET: Entry = Entry {
    flags: SET_UP,
    categories: FAST,
    since: "6.2.0",
    ..row("reset", LocalCommand::Reset, 1, "Takes the connection back to how it began")
};

static QUIT: Entry =
    Entry { flags: SET_UP, categories: FAST, ..row("quit", LocalCommand::Quit, -1, "Closes the connection") };

static CLIENT: Entry = Entry {
    action: Action::Subcommands,
    flags: &[],
    categories: &["@slow"],
    since: "2.4.0",
    complexity: "Depends on subcommand.",
    subcommands: &[
        Entry {
            flags: CONNECTION,
            since: "2.6.9",
            ..row("client|getname", LocalCommand::ClientGetName, 2, "Answers the connection's name")
        },
        Entry {
            flags: CONNECTION,
            since: "2.6.9",
            arguments: &[Argument::new("connection-name", ArgumentKind::String)],
            ..row("client|setname", LocalCommand::ClientSetName, 3, "Names the connection")
        },
        Entry {
            flags: CONNECTION,
            since: "7.2.0",
            tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
            arguments: &[Argument::one_of(
                "attr",
                &[
                    Argument::new("libname", ArgumentKind::String).token("LIB-NAME"),
                    Argument::new("libver", ArgumentKind::String).token("LIB-VER"),
                ],
            )],
            ..row("client|setinfo", LocalCommand::ClientSetInfo, 4, "Notes the client's library and its version")
        },
        Entry {
            flags: CONNECTION,
            since: "5.0.0",
            ..row("client|id", LocalCommand::ClientId, 2, "Answers the connection's id")
        },
        Entry {
            flags: CONNECTION,
            tips: &["nondeterministic_output"],
            since: "6.2.0",
            ..row("client|info", LocalCommand::ClientInfo, 2, "Tells about the connection")
        },
        Entry {
            flags: ADMINISTRATION,
            categories: &["@admin", "@slow", "@dangerous", "@connection"],
            tips: &["nondeterministic_output"],
            since: "2.4.0",
            complexity: "O(N) where N is the number of client connections",
            arguments: &[
                Argument::one_of(
                    "client-type",
                    &[
                        Argument::pure_token("normal", "NORMAL"),
                        Argument::pure_token("master", "MASTER"),
                        Argument::pure_token("replica", "REPLICA"),
                        Argument::pure_token("pubsub", "PUBSUB"),
                    ],
                )
                .token("TYPE")
                .optional(),
                Argument::new("client-id", ArgumentKind::Integer).token("ID").optional_multiple(),
            ],
            ..row("client|list", LocalCommand::ClientList, -2, "Tells about all connections")
        },
        Entry {
            flags: ADMINISTRATION,
            categories: &["@admin", "@slow", "@dangerous", "@connection"],
            since: "7.0.0",
            arguments: ON_OR_OFF,
            ..row("client|no-evict", LocalCommand::ClientNoEvict, 3, "Accepted without effect: nothing is evicted")
        },
        Entry {
            flags: CONNECTION,
            since: "7.2.0",
            arguments: ON_OR_OFF,
            ..row("client|no-touch", LocalCommand::ClientNoTouch, 3, "Accepted without effect: no key has an age")
        },
        Entry { since: "5.0.0", ..row("client|help", LocalCommand::ClientHelp, 2, HELP) },
    ],
    ..row("client", LocalCommand::ClientHelp, -2, "A container for commands about client connections")
};

static COMMAND: Entry = Entry {
    since: "2.8.13",
    group: "server",
    tips: &["nondeterministic_output_order"],
    complexity: ALL_COMMANDS,
    subcommands: &[
        Entry {
            since: "2.8.13",
            group: "server",
            ..row("command|count", LocalCommand::CommandCount, 2, "Answers the number of commands")
        },
        Entry {
            tips: &["nondeterministic_output_order"],
            since: "7.0.0",
            group: "server",
            complexity: ALL_COMMANDS,
            arguments: &[Argument::one_of(
                "filterby",
                &[
                    Argument::new("module-name", ArgumentKind::String).token("MODULE"),
                    Argument::new("category", ArgumentKind::String).token("ACLCAT"),
                    Argument::new("pattern", ArgumentKind::Pattern).token("PATTERN"),
                ],
            )
            .token("FILTERBY")
            .optional()],
            ..row("command|list", LocalCommand::CommandList, -2, "Lists the names of commands")
        },
        Entry {
            tips: &["nondeterministic_output_order"],
            since: "2.8.13",
            group: "server",
            complexity: NAMED_COMMANDS,
            arguments: NAMES,
            ..row("command|info", LocalCommand::CommandInfo, -2, "Tells how commands behave, all or those named")
        },
        Entry {
            tips: &["nondeterministic_output_order"],
            since: "7.0.0",
            group: "server",
            complexity: NAMED_COMMANDS,
            arguments: NAMES,
            ..row("command|docs", LocalCommand::CommandDocs, -2, "Documents commands, all or those named")
        },
        Entry {
            since: "2.8.13",
            group: "server",
            complexity: ALL_ARGUMENTS,
            arguments: FULL_COMMAND,
            ..row("command|getkeys", LocalCommand::CommandGetKeys, -3, "Picks the keys out of a whole command")
        },
        Entry {
            since: "7.0.0",
            group: "server",
            complexity: ALL_ARGUMENTS,
            arguments: FULL_COMMAND,
            ..row(
                "command|getkeysandflags",
                LocalCommand::CommandGetKeysAndFlags,
                -3,
                "Picks the keys out of a whole command, with how it uses them",
            )
        },
        Entry { since: "5.0.0", group: "server", ..row("command|help", LocalCommand::CommandHelp, 2, HELP) },
    ],
    ..row("command", LocalCommand::Command, -1, "Tells how all commands behave")
};

static CONFIG: Entry = Entry {
    action: Action::Subcommands,
    flags: &[],
    categories: &["@slow"],
    since: "2.0.0",
    group: "server",
    complexity: "Depends on subcommand.",
    subcommands: &[
        Entry {
            flags: ADMINISTRATION,
            categories: &["@admin", "@slow", "@dangerous"],
            since: "2.0.0",
            group: "server",
            complexity: "O(N) where N is the number of parameters named",
            arguments: &[Argument::block("parameter", &[Argument::new("parameter", ArgumentKind::String)]).multiple()],
            ..row("config|get", LocalCommand::ConfigGet, -3, "Answers the parameters that match, and their values")
        },
        Entry {
            categories: &["@slow"],
            since: "5.0.0",
            group: "server",
            ..row("config|help", LocalCommand::ConfigHelp, 2, HELP)
        },
    ],
    ..row("config", LocalCommand::ConfigHelp, -2, "A container for commands about the configuration")
};

const HELP: &str = "Lists the subcommands";
const ALL_COMMANDS: &str = "O(N) where N is the number of commands";
const NAMED_COMMANDS: &str = "O(N) where N is the number of commands named";
const ALL_ARGUMENTS: &str = "O(N) where N is the number of arguments of the command";

const ON_OR_OFF: &[Argument] =
    &[Argument::one_of("enabled", &[Argument::pure_token("on", "ON"), Argument::pure_token("off", "OFF")])];

const NAMES: &[Argument] = &[Argument::new("command-name", ArgumentKind::String).optional_multiple()];

const FULL_COMMAND: &[Argument] =
    &[Argument::new("command", ArgumentKind::String), Argument::new("arg", ArgumentKind::String).optional_multiple()];

#[cfg(test)]
mod tests;
