//! A mock server that reproduces the ways in which Dragonfly 1.40 differs from Redis.
//!
//! No package registry has Dragonfly, so most test runs cannot use the real one. These differences were observed on a
//! real server, and are those that a proxy in front of it can notice:
//!
//! * Commands run shortly after they arrive, and are dropped if the client has closed its stream by then.
//! * `HELLO` without a version switches back to RESP2. `CLIENT REPLY`, `NO-EVICT`, `NO-TOUCH` and `UNBLOCK` are
//!   unknown.
//! * `COMMAND` returns command names as simple strings. `COMMAND INFO` takes one name. `DOCS`, `LIST` and `GETKEYS`
//!   return errors.
//! * In a transaction, an unknown command returns an error but does not abort it. After a command with too few
//!   arguments, later commands run immediately.
//! * `INFO` has no `run_id`. A `SELECT` in a script persists after the script: in this mock, every script selects the
//!   database in its argument and returns the previous one. `BLPOP` blocks forever.
//! * `*0` closes the connection. `QUIT` followed by more data closes it without a reply.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout_at};

use super::store::{self, Caller, Store};
use super::{Recorded, name_of};
use crate::background::Background;
use crate::resp::{Arguments, parse_command};
use crate::sockets::Stream;

/// Delay before a received command runs. Long enough to see the EOF of a client that closes right after sending.
const BEFORE_RUN: Duration = Duration::from_millis(20);

/// A running mock of a Dragonfly server. Dropping it closes its port and connections.
pub struct ScriptedDragonfly {
    port: u16,
    state: Shared,
    _background: Background,
}

#[derive(Default)]
struct State {
    store: Store,
    connections: u64,
    /// The commands that were executed, as opposed to only received.
    run: Vec<Recorded>,
}

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<State>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ScriptedDragonfly {
    /// Starts a server on a free port.
    pub fn start() -> Self {
        let background = Background::start("scripted Dragonfly");
        let state = Shared::default();
        let accepting = state.clone();
        let port = background.serve(move |stream| serve(accepting.clone(), stream));
        Self { port, state, _background: background }
    }

    /// Returns the mock server's address as `127.0.0.1:port`.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Returns the executed commands with the given name.
    pub fn commands_named(&self, name: &str) -> Vec<Recorded> {
        self.state.lock().run.iter().filter(|command| command.name().eq_ignore_ascii_case(name)).cloned().collect()
    }

    /// Returns the value of `key`.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<String> {
        let value = self.state.lock().store.value(key.as_ref());
        value.map(|value| String::from_utf8_lossy(&value).into_owned())
    }
}

impl fmt::Debug for ScriptedDragonfly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ScriptedDragonfly(127.0.0.1:{})", self.port)
    }
}

/// Serves one connection until either side closes it.
async fn serve(shared: Shared, mut stream: Stream) {
    let id = {
        let mut state = shared.lock();
        state.connections += 1;
        state.connections
    };
    let mut connection = Connection {
        shared,
        caller: Caller::new(id),
        transaction: Transaction::None,
        channels: vec![],
        database: "0".into(),
    };
    let mut buffer = Vec::new();
    loop {
        if buffer.is_empty() || matches!(parse_command(&buffer), Ok(None)) {
            if !matches!(stream.read_buf(&mut buffer).await, Ok(1..)) {
                return;
            }
            continue;
        }
        let until = Instant::now() + BEFORE_RUN;
        while let Ok(read) = timeout_at(until, stream.read_buf(&mut buffer)).await {
            if !matches!(read, Ok(1..)) {
                return;
            }
        }
        let (replies, is_over) = connection.run(&mut buffer);
        if stream.write_all(&replies).await.is_err() || is_over {
            return;
        }
    }
}

/// The connection's MULTI state.
enum Transaction {
    None,
    Collecting(Vec<Arguments>),
    /// A command queued since MULTI had the wrong number of arguments, so the transaction has failed.
    Failed,
}

struct Connection {
    shared: Shared,
    caller: Caller,
    transaction: Transaction,
    channels: Vec<Vec<u8>>,
    database: String,
}

impl Connection {
    /// Runs all complete commands in `buffer`. Returns their replies, and whether to close the connection after sending
    /// them.
    fn run(&mut self, buffer: &mut Vec<u8>) -> (Vec<u8>, bool) {
        let mut replies = Vec::new();
        loop {
            match parse_command(buffer) {
                Ok(None) => return (replies, false),
                Ok(Some((arguments, length))) if !arguments.is_empty() => {
                    buffer.drain(..length);
                    let is_quit = name_of(&arguments) == "QUIT";
                    if !is_quit || buffer.is_empty() {
                        replies.extend(self.command(arguments));
                    }
                    if is_quit {
                        return (replies, true);
                    }
                }
                Ok(Some(_)) | Err(_) => {
                    replies.extend(store::error("ERR Protocol error: invalid multibulk length"));
                    return (replies, true);
                }
            }
        }
    }

    fn command(&mut self, arguments: Arguments) -> Vec<u8> {
        let name = name_of(&arguments);
        match (name.as_str(), &mut self.transaction) {
            ("MULTI", Transaction::Collecting(_)) => store::error("ERR MULTI calls can not be nested"),
            ("MULTI", transaction) => {
                *transaction = Transaction::Collecting(Vec::new());
                store::ok()
            }
            ("EXEC" | "DISCARD", Transaction::None) => store::error(&format!("ERR {name} without MULTI")),
            ("EXEC" | "DISCARD", transaction) => match std::mem::replace(transaction, Transaction::None) {
                _ if name == "DISCARD" => store::ok(),
                Transaction::Collecting(queued) => {
                    let mut reply = format!("*{}\r\n", queued.len()).into_bytes();
                    for arguments in queued {
                        reply.extend(self.execute(arguments));
                    }
                    reply
                }
                _ => store::error("EXECABORT Transaction discarded because of previous errors."),
            },
            (_, transaction @ Transaction::Collecting(_)) if arguments.len() < min_arity(&name) => {
                *transaction = Transaction::Failed;
                store::error(&format!("ERR wrong number of arguments for '{}' command", name.to_lowercase()))
            }
            (_, Transaction::Collecting(queued)) if is_known(&name) => {
                queued.push(arguments);
                b"+QUEUED\r\n".to_vec()
            }
            _ => self.execute(arguments),
        }
    }

    fn execute(&mut self, arguments: Arguments) -> Vec<u8> {
        let recorded = Recorded { at: Instant::now(), connection: self.caller.id, arguments };
        let arguments = &recorded.arguments;
        let second = arguments.get(1).map_or_default(|word| String::from_utf8_lossy(word).to_uppercase());
        let reply = match (name_of(arguments).as_str(), second.as_str()) {
            ("CLIENT", "REPLY" | "NO-EVICT" | "NO-TOUCH" | "UNBLOCK") => {
                let text = "ERR Unknown subcommand or wrong number of arguments for";
                store::error(&format!("{text} '{second}'. Try CLIENT HELP."))
            }
            ("HELLO", "" | "2" | "3") => {
                self.caller.resp3 = second == "3";
                self.greeting()
            }
            ("HELLO", _) => store::error(&format!("ERR unknown command 'HELLO', with args beginning with: '{second}'")),
            ("COMMAND", "") => command_list(&COMMANDS.map(|(name, _)| name)),
            ("COMMAND", "COUNT") => store::integer(COMMANDS.len()),
            ("COMMAND", "INFO") if arguments.len() == 3 => command_list(&[&recorded.argument(2).to_uppercase()]),
            ("COMMAND", _) => store::error("ERR syntax error"),
            ("INFO", "SERVER") => store::bulk("redis_version:7.4.0\r\ndragonfly_version:df-v1.40.1\r\n"),
            ("SELECT", _) => {
                self.database = second;
                store::ok()
            }
            ("EVAL", _) => store::bulk(std::mem::replace(&mut self.database, recorded.argument(3))),
            ("BLPOP", _) => Vec::new(),
            ("SUBSCRIBE", _) => self.subscribe(arguments),
            ("WATCH" | "UNWATCH", _) => store::ok(),
            _ => self.shared.lock().store.execute(&mut self.caller, arguments, |_| false),
        };
        self.shared.lock().run.push(recorded);
        reply
    }

    fn greeting(&self) -> Vec<u8> {
        let mut reply = if self.caller.resp3 { b"%7\r\n".to_vec() } else { b"*14\r\n".to_vec() };
        let fields = [
            ("server", store::bulk("redis")),
            ("version", store::bulk("7.4.0")),
            ("dragonfly_version", store::bulk("df-v1.40.1")),
            ("proto", store::integer(if self.caller.resp3 { 3 } else { 2 })),
            ("id", store::integer(self.caller.id)),
            ("mode", store::bulk("standalone")),
            ("role", store::bulk("master")),
        ];
        for (name, value) in fields {
            reply.extend([store::bulk(name), value].concat());
        }
        reply
    }

    fn subscribe(&mut self, arguments: &[Vec<u8>]) -> Vec<u8> {
        let mut reply = Vec::new();
        for channel in &arguments[1..] {
            self.channels.push(channel.clone());
            reply.extend_from_slice(if self.caller.resp3 { b">3\r\n" } else { b"*3\r\n" });
            reply
                .extend([store::bulk("subscribe"), store::bulk(channel), store::integer(self.channels.len())].concat());
        }
        reply
    }
}

/// A subset of Dragonfly's 310 commands, each with its minimum number of arguments including the name.
const COMMANDS: [(&str, usize); 18] = [
    ("AUTH", 2),
    ("CLIENT", 2),
    ("COMMAND", 1),
    ("DEL", 2),
    ("DISCARD", 1),
    ("ECHO", 2),
    ("EXEC", 1),
    ("EXISTS", 2),
    ("GET", 2),
    ("HELLO", 1),
    ("INFO", 1),
    ("MULTI", 1),
    ("PING", 1),
    ("QUIT", 1),
    ("SELECT", 2),
    ("SET", 3),
    ("SUBSCRIBE", 2),
    ("WATCH", 2),
];

fn is_known(name: &str) -> bool {
    COMMANDS.iter().any(|(known, _)| *known == name)
}

fn min_arity(name: &str) -> usize {
    COMMANDS.iter().find(|(known, _)| *known == name).map_or(0, |(_, words)| *words)
}

fn command_list(names: &[&str]) -> Vec<u8> {
    let mut reply = format!("*{}\r\n", names.len()).into_bytes();
    for name in names {
        if is_known(name) {
            reply.extend(format!("*7\r\n+{name}\r\n:-{}\r\n*0\r\n:1\r\n:1\r\n:1\r\n*0\r\n", min_arity(name)).bytes());
        } else {
            reply.extend_from_slice(b"*-1\r\n");
        }
    }
    reply
}
