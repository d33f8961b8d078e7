//! A mock Redis server whose replies a test can script, and which records the commands it receives.
//!
//! A real server cannot be made to report OOM on demand, execute a command and lose the reply, send garbage, or be slow
//! for a single command. This one can. By default it behaves like a minimal Redis 7 (`store`) that can take part in a
//! quorum: it answers the proxy's handshake and stores strings with an expiry. It supports the script that writes the
//! marker, but no others: EVALSHA returns NOSCRIPT and EVAL returns an error until a test defines their behaviour
//! ([`Action::CompareAndDelete`]).
//!
//! The commands of a connection are handled sequentially, so a delay holds up all later ones, as in Redis. Connections
//! are independent of each other. Withholding a reply also withholds all later replies on that connection
//! ([`Action::Silence`]): no real server skips a reply, and a client would mistake the next one for it.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::background::Background;
use crate::resp::{Arguments, parse_command};
use crate::sockets::Stream;
use crate::waiting::eventually;

mod action;
mod dragonfly;
mod store;
pub use action::Action;
pub use dragonfly::ScriptedDragonfly;
use store::{Caller, Store};

/// A command that the scripted mock server received.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recorded {
    /// When the complete command had been read.
    pub at: Instant,
    /// The connection's ID, starting at 1, as returned by CLIENT ID.
    pub connection: u64,
    /// The command name as sent, followed by its arguments.
    pub arguments: Arguments,
}

impl Recorded {
    /// The command's name in upper case.
    pub fn name(&self) -> String {
        name_of(&self.arguments)
    }

    /// One argument as text; 0 is the name.
    pub fn argument(&self, index: usize) -> String {
        self.arguments.get(index).map_or_default(|argument| String::from_utf8_lossy(argument).into_owned())
    }
}

fn name_of(arguments: &[Vec<u8>]) -> String {
    arguments.first().map_or_default(|name| String::from_utf8_lossy(name).to_uppercase())
}

type Script = Box<dyn FnMut(&Recorded) -> Action + Send>;

#[derive(Default)]
struct State {
    store: Store,
    /// For each command name, the mock server's queued reactions to its next calls, each used once. They take
    /// precedence over the reactions set for every call.
    once: HashMap<String, VecDeque<Action>>,
    always: HashMap<String, Script>,
    on_connect: Option<Action>,
    recorded: Vec<Recorded>,
    connections: u64,
    open: BTreeMap<u64, watch::Sender<bool>>,
}

/// A mock Redis server whose reaction to each command a test can script. Dropping it closes its port and connections.
pub struct ScriptedNode {
    port: u16,
    state: Shared,
    _background: Background,
}

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<State>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        // A test's script may have panicked while holding the lock; the state is still usable.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ScriptedNode {
    /// Starts a mock server on a free port.
    pub fn start() -> Self {
        let background = Background::start("scripted node");
        let state = Shared::default();
        let accepting = state.clone();
        let port = background.serve(move |stream| serve(accepting.clone(), stream));
        Self { port, state, _background: background }
    }

    /// Returns the node's port on 127.0.0.1.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the mock server's address as `127.0.0.1:port`.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Applies `action` to every future command with this name (case-insensitive).
    pub fn on(&self, command: &str, action: Action) {
        self.on_call(command, move |_| action.clone());
    }

    /// Calls `script` to choose the action for every future command with this name.
    pub fn on_call(&self, command: &str, script: impl FnMut(&Recorded) -> Action + Send + 'static) {
        self.state.lock().always.insert(command.to_uppercase(), Box::new(script));
    }

    /// Applies `action` to the next command with this name only. Repeated calls queue up in order.
    pub fn once(&self, command: &str, action: Action) {
        self.state.lock().once.entry(command.to_uppercase()).or_default().push_back(action);
    }

    /// Sets the action for newly accepted connections: `Reply` (send the bytes, then close), `Close`, `Reset`,
    /// `Silence`, or a delay before any of them. With `None`, connections are served normally.
    pub fn on_connect(&self, action: impl Into<Option<Action>>) {
        self.state.lock().on_connect = action.into();
    }

    /// Removes all actions set for this command name.
    pub fn clear(&self, command: &str) {
        let mut state = self.state.lock();
        state.always.remove(&command.to_uppercase());
        state.once.remove(&command.to_uppercase());
    }

    /// Returns all commands received, in order.
    pub fn commands(&self) -> Vec<Recorded> {
        self.state.lock().recorded.clone()
    }

    /// Returns the received commands with the given name.
    pub fn commands_named(&self, name: &str) -> Vec<Recorded> {
        let state = self.state.lock();
        state.recorded.iter().filter(|command| command.name().eq_ignore_ascii_case(name)).cloned().collect()
    }

    /// Clears the record of received commands.
    pub fn forget_commands(&self) {
        self.state.lock().recorded.clear();
    }

    /// Waits until at least `count` commands with the given name have been received, and returns them.
    pub async fn wait_for(&self, name: &str, count: usize) -> Vec<Recorded> {
        let what = format!("{count} of {name} at the scripted node");
        eventually(async || self.commands_named(name).len() >= count, what).await;
        self.commands_named(name)
    }

    /// Returns the number of connections accepted so far.
    pub fn accepted(&self) -> u64 {
        self.state.lock().connections
    }

    /// Returns the number of open connections.
    pub fn open(&self) -> usize {
        self.state.lock().open.len()
    }

    /// Closes every connection, as a server does when it shuts down.
    pub fn close_all(&self) {
        for open in self.state.lock().open.values() {
            open.send_replace(false);
        }
    }

    /// Returns the value of `key`, unless it is missing or expired.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<String> {
        let mut state = self.state.lock();
        state.store.value(key.as_ref()).map(|value| String::from_utf8_lossy(&value).into_owned())
    }

    /// Stores a string, with an optional TTL in milliseconds.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, milliseconds: Option<u64>) {
        self.state.lock().store.put(key.as_ref(), value.as_ref(), milliseconds.map(Duration::from_millis));
    }

    /// Drops all data and changes the `run_id`, like a restart without persistence. Connections stay open (see
    /// `close_all`).
    pub fn restart_empty(&self) {
        self.state.lock().store = Store::default();
    }

    /// Sets a field of INFO, such as `redis_version` or `maxmemory_policy`; an empty value removes it.
    pub fn set_info(&self, field: &str, value: &str) {
        self.state.lock().store.set_info(field, value);
    }

    /// Returns the `run_id` that INFO reports.
    pub fn run_id(&self) -> String {
        self.state.lock().store.run_id().to_owned()
    }
}

impl fmt::Debug for ScriptedNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ScriptedNode(127.0.0.1:{}, {} commands)", self.port, self.state.lock().recorded.len())
    }
}

/// Serves one connection until either side closes it.
async fn serve(shared: Shared, mut stream: Stream) {
    let (id, mut open, greeting) = {
        let mut state = shared.lock();
        state.connections += 1;
        let id = state.connections;
        let (sender, open) = watch::channel(true);
        state.open.insert(id, sender);
        (id, open, state.on_connect.clone())
    };
    let mut connection = Connection { shared: shared.clone(), caller: Caller::new(id), mute: Mute::No };
    let ended = tokio::select! {
        biased;
        ended = connection.run(&mut stream, greeting) => ended,
        _ = open.wait_for(|open| !open) => Ended::Closed,
    };
    if ended == Ended::Reset {
        stream.reset();
    }
    drop(stream);
    shared.lock().open.remove(&id);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ended {
    Closed,
    Reset,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mute {
    No,
    /// The mock server executes this connection's commands, but sends no replies.
    Executing,
    /// The mock server neither executes nor answers this connection's commands.
    Dead,
}

struct Connection {
    shared: Shared,
    caller: Caller,
    mute: Mute,
}

impl Connection {
    async fn run(&mut self, stream: &mut Stream, greeting: Option<Action>) -> Ended {
        if let Some(action) = greeting {
            let greeting = Recorded { at: Instant::now(), connection: self.caller.id, arguments: Vec::new() };
            let is_reply = matches!(action, Action::Reply(_));
            if let Some(ended) = self.act(stream, &greeting, action).await {
                return ended;
            }
            if is_reply {
                return Ended::Closed;
            }
        }
        let mut buffer = Vec::new();
        loop {
            match parse_command(&buffer) {
                Ok(Some((arguments, length))) => {
                    buffer.drain(..length);
                    if let Some(ended) = self.command(stream, arguments).await {
                        return ended;
                    }
                }
                Ok(None) => match stream.read_buf(&mut buffer).await {
                    Ok(length) if length > 0 => {}
                    _ => return Ended::Closed,
                },
                // Redis also replies with an error and closes on malformed input, though its message differs.
                Err(_) => {
                    let _ = stream.write_all(b"-ERR Protocol error: expected an array of bulk strings\r\n").await;
                    return Ended::Closed;
                }
            }
        }
    }

    async fn command(&mut self, stream: &mut Stream, arguments: Arguments) -> Option<Ended> {
        let recorded = Recorded { at: Instant::now(), connection: self.caller.id, arguments };
        // The write of a periodic probe would take the action that is meant for a lock.
        let is_probe = matches!(&recorded.arguments[..], [_, key, _, xx] if key.ends_with(b":trial") && xx == b"XX");
        let action = if is_probe {
            Action::Execute
        } else {
            let mut state = self.shared.lock();
            state.recorded.push(recorded.clone());
            let name = recorded.name();
            match state.once.get_mut(&name).and_then(VecDeque::pop_front) {
                Some(action) => action,
                None => state.always.get_mut(&name).map_or(Action::Execute, |script| script(&recorded)),
            }
        };
        if self.mute == Mute::Dead {
            return None;
        }
        self.act(stream, &recorded, action).await
    }

    /// Performs `action`. Returns how the connection ends, or `None` if it stays open.
    async fn act(&mut self, stream: &mut Stream, command: &Recorded, mut action: Action) -> Option<Ended> {
        while let Action::Delay(duration, then) = action {
            tokio::time::sleep(duration).await;
            action = *then;
        }
        let reply = match action {
            Action::Execute | Action::Delay(..) => self.execute(command),
            Action::Reply(bytes) => bytes,
            Action::ExecuteThenReply(bytes) => {
                self.execute(command);
                bytes
            }
            Action::Silence => {
                self.mute = Mute::Dead;
                return None;
            }
            Action::ExecuteSilently => {
                self.mute = Mute::Executing;
                self.execute(command)
            }
            Action::DelayReply(duration) => {
                let reply = self.execute(command);
                tokio::time::sleep(duration).await;
                reply
            }
            Action::Close => return Some(Ended::Closed),
            Action::Reset => return Some(Ended::Reset),
            Action::ExecuteThenReset => {
                self.execute(command);
                return Some(Ended::Reset);
            }
            Action::CompareAndDelete => self.shared.lock().store.compare_and_delete(&command.arguments),
            Action::CompareAndExtend => self.shared.lock().store.compare_and_extend(&command.arguments),
        };
        let is_quit = command.name() == "QUIT";
        if self.mute == Mute::No && stream.write_all(&reply).await.is_err() || is_quit {
            return Some(Ended::Closed);
        }
        None
    }

    fn execute(&mut self, command: &Recorded) -> Vec<u8> {
        let mut state = self.shared.lock();
        let State { store, open, .. } = &mut *state;
        // Remove the connection now instead of when its task notices, so that a second CLIENT KILL finds no match.
        let kill = |id| open.remove(&id).map(|open| open.send_replace(false)).is_some();
        store.execute(&mut self.caller, &command.arguments, kill)
    }
}
