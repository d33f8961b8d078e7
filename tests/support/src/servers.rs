//! Runs real servers on free loopback ports.
//!
//! Each server has its own directory, runs without persistence and dies with the test process. Methods that do not
//! disturb other users of the server take `&self`. Those that do (kill, pause, flush, configuration changes) take
//! `&mut self`, so that one test cannot break the servers that the whole test process shares ([`shared()`]).
//!
//! The harness opens a new connection for each query. A server outlives the runtimes of the tests that use it, and a
//! connection would not. This also means that the harness appears in a server's client count only during a query.

use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use std::{fs, io};

use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::client::ByteClient;
use crate::history::leaks::Found;
use crate::ports::free_port;
use crate::process::{self, Process};
use crate::resp::Value;
use crate::waiting::{POLL_INTERVAL, TIMEOUT, eventually};

mod cluster;
mod feature;
mod kind;
mod sentinel;
mod shared;
mod tls;
pub use cluster::{Cluster, ClusterOptions, Migration, SLOTS, slot_of, tag_for};
pub use feature::Feature;
pub use kind::Kind;
pub use sentinel::Sentinel;
pub use shared::shared;
pub use tls::TlsPort;

/// Prefix of the proxy's internal keys on a primary, such as the marker and the fencing counters.
const OWN_KEYS: &str = "redlock-proxy:";
/// Prefix of the keys that store semaphore permits. They count as lock records, although they start with the internal
/// prefix `OWN_KEYS`.
const PERMITS: &str = "redlock-proxy:permit:";

/// Options for starting a server.
#[derive(Debug, Clone, Default)]
pub struct ServerOptions {
    /// `--maxclients`; the server's own default when `None`.
    pub max_clients: Option<u32>,
    /// `--requirepass`. The harness authenticates with it too.
    pub password: Option<String>,
    /// Whether the server evicts any key when its memory is full, under [`Kind::eviction_policy`].
    pub evicts: bool,
    /// The size limit of one argument, in bytes; Redis's default of 512 MiB when `None`.
    pub max_bulk_bytes: Option<u64>,
    /// Extra command-line arguments for the server, appended after those that the test harness sets.
    pub arguments: Vec<String>,
    /// Extra environment variables.
    pub environment: Vec<(String, String)>,
    /// An additional TLS port. Dragonfly then requires a password or client certificates.
    pub tls: Option<TlsPort>,
}

/// A server process, which may be running, paused or killed.
#[derive(Debug)]
pub struct Server {
    kind: Kind,
    port: u16,
    tls_port: Option<u16>,
    options: ServerOptions,
    folder: TempDir,
    process: Process,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Server {
    /// Starts a server and waits until it answers.
    pub async fn start(kind: Kind, options: ServerOptions) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        for _ in 0..20 {
            let (port, mut options) = (free_port(), options.clone());
            let tls_port = options.tls.as_ref().map(|_| free_port());
            options.arguments.extend(
                options.tls.iter().zip(tls_port).flat_map(|(tls, tls_port)| tls.arguments(kind, port, tls_port)),
            );
            if let Some(process) = launch(kind, port, folder.path(), &options).await {
                return Self { kind, port, tls_port, options, folder, process };
            }
        }
        panic!("20 ports in a row were taken before {kind} could bind them");
    }

    /// Returns the kind of server.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns the server's port on 127.0.0.1.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the server's address as `127.0.0.1:port`.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Returns `127.0.0.1:port` for the TLS port; panics if there is none.
    pub fn tls_address(&self) -> String {
        format!("127.0.0.1:{}", self.tls_port.expect("it was started with TLS"))
    }

    /// Opens a connection, and authenticates if the server has a password.
    pub async fn connect(&self) -> ByteClient {
        connect(self.port, &self.options).await.unwrap_or_else(|error| panic!("cannot connect to {self:?}: {error}"))
    }

    /// Sends a command on a new connection and returns the reply, which may be an error reply.
    pub async fn command<A: AsRef<[u8]>>(&self, arguments: &[A]) -> Value {
        self.connect().await.call(arguments).await
    }

    /// Returns the string value of `key`, or `None` if it does not exist; panics if it has another type.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Option<String> {
        match self.command(&[b"GET".as_slice(), key.as_ref()]).await {
            Value::NullBulk => None,
            value => Some(expect_no_error(value, "GET").text()),
        }
    }

    /// Returns the PTTL of `key`: milliseconds, -1 if it has no expiry, or -2 if it does not exist.
    pub async fn pttl(&self, key: impl AsRef<[u8]>) -> i64 {
        expect_no_error(self.command(&[b"PTTL".as_slice(), key.as_ref()]).await, "PTTL").integer()
    }

    /// Returns whether `key` exists.
    pub async fn exists(&self, key: impl AsRef<[u8]>) -> bool {
        expect_no_error(self.command(&[b"EXISTS".as_slice(), key.as_ref()]).await, "EXISTS").integer() == 1
    }

    /// Deletes `key` and returns whether it existed.
    pub async fn del(&self, key: impl AsRef<[u8]>) -> bool {
        expect_no_error(self.command(&[b"DEL".as_slice(), key.as_ref()]).await, "DEL").integer() == 1
    }

    /// Returns all lock records, which are all keys except the proxy's internal ones. `number` is the index of this
    /// primary, and is copied into the results.
    pub async fn locks(&self, number: usize) -> Vec<Found> {
        let keys = expect_no_error(self.command(&["KEYS", "*"]).await, "KEYS");
        self.locks_among(number, &keys.items().iter().map(Value::text).collect::<Vec<_>>(), "").await
    }

    /// Returns the lock records among `keys`, considering only the keys that begin with the hash tag `tag`. The results
    /// name the keys without that tag. `number` is the index of this primary, and is copied into the results.
    async fn locks_among(&self, number: usize, keys: &[String], tag: &str) -> Vec<Found> {
        let mut locks = Vec::new();
        let is_lock = |name: &&str| !name.starts_with(OWN_KEYS) || name.starts_with(PERMITS);
        for name in keys.iter().filter_map(|key| key.strip_prefix(tag)).filter(is_lock) {
            let key = format!("{tag}{name}");
            // The key may expire between these queries.
            let (tokens, left) = (self.holders(&key).await, self.pttl(&key).await);
            if left != -2 {
                let expires_in = u64::try_from(left).ok().map(Duration::from_millis);
                let found = |token| Found { primary: number, key: name.to_owned(), token, expires_in };
                locks.extend(tokens.into_iter().map(found));
            }
        }
        locks
    }

    /// Returns the tokens in a lock record: one for an exclusive lock, or one per holder of a shared lock.
    async fn holders(&self, key: &str) -> Vec<String> {
        match self.command(&["ZRANGE", key, "0", "-1"]).await {
            Value::Error(_) => self.get(key).await.into_iter().collect(),
            readers => readers.items().iter().map(Value::text).collect(),
        }
    }

    /// Returns a field from any INFO section, such as `run_id` or `uptime_in_seconds`.
    pub async fn info(&self, field: &str) -> Option<String> {
        let info = expect_no_error(self.command(&["INFO", "all"]).await, "INFO").text();
        // Dragonfly shows -1 for the statistics that it does not keep.
        info_field(&info, field).filter(|value| *value != "-1").map(str::to_owned)
    }

    /// Returns the ID of the server process. Dragonfly has no `run_id`, but draws its replication ID at each start.
    pub async fn run_id(&self) -> String {
        let field = if self.kind == Kind::Dragonfly { "master_replid" } else { "run_id" };
        self.info(field).await.expect("INFO shows it")
    }

    /// Returns how many `NOSCRIPT` errors the server has sent.
    pub async fn noscript_errors(&self) -> u64 {
        // Redis has `errorstat_NOSCRIPT:count=3`, and Dragonfly the whole error followed by `:3`.
        let info = expect_no_error(self.command(&["INFO", "errorstats"]).await, "INFO").text();
        let line = info.lines().find(|line| line.contains("NOSCRIPT"));
        line.map_or(0, |line| line.rsplit([':', '=']).next().and_then(|count| count.parse().ok()).expect("a count"))
    }

    /// Returns how many times the server has run `command`, according to `INFO commandstats`.
    ///
    /// Prefer this to the total command count, which also includes the proxy's probes and the test's own queries.
    /// Dragonfly counts all subcommands together, so `client|kill` is the count of `client` there.
    pub async fn calls(&self, command: &str) -> u64 {
        let [calls] = self.calls_of([command]).await;
        calls
    }

    /// Like `calls` for several commands, read from a single snapshot.
    pub async fn calls_of<const N: usize>(&self, commands: [&str; N]) -> [u64; N] {
        let info = expect_no_error(self.command(&["INFO", "commandstats"]).await, "INFO").text();
        commands.map(|command| {
            let command =
                command.split_once('|').filter(|_| self.kind == Kind::Dragonfly).map_or(command, |(name, _)| name);
            let field = format!("cmdstat_{}", command.to_ascii_lowercase());
            let Some(statistics) = info_field(&info, &field) else { return 0 };
            let calls = statistics.split(',').find_map(|part| part.strip_prefix("calls=")?.parse().ok());
            calls.unwrap_or_else(|| panic!("no calls in {field}:{statistics}"))
        })
    }

    /// Returns the total number of commands since the server started. Each query by the harness adds one, or two with a
    /// password.
    pub async fn commands_processed(&self) -> u64 {
        let processed = self.info("total_commands_processed").await;
        processed.and_then(|count| count.parse().ok()).expect("INFO counts commands")
    }

    /// Returns the server's resource usage.
    pub fn footprint(&self) -> process::Footprint {
        self.process.footprint()
    }

    /// Deletes all keys.
    pub async fn flushall(&mut self) {
        expect_no_error(self.command(&["FLUSHALL"]).await, "FLUSHALL");
    }

    /// Runs CLIENT PAUSE, which suspends all clients' commands for the given time. The server still accepts
    /// connections.
    pub async fn client_pause(&mut self, milliseconds: u64) {
        expect_no_error(self.command(&["CLIENT", "PAUSE", &milliseconds.to_string()]).await, "CLIENT PAUSE");
    }

    /// Runs CONFIG SET. The change does not survive a restart.
    pub async fn config_set(&mut self, name: &str, value: &str) {
        expect_no_error(self.command(&["CONFIG", "SET", name, value]).await, "CONFIG SET");
    }

    /// Makes this server a replica of `of` and waits until it has synchronized.
    pub async fn replicate(&mut self, of: &Server) {
        if let Some(password) = &of.options.password {
            expect_no_error(self.command(&["CONFIG", "SET", "masterauth", password]).await, "CONFIG SET masterauth");
        }
        expect_no_error(self.command(&["REPLICAOF", "127.0.0.1", &of.port.to_string()]).await, "REPLICAOF");
        // Dragonfly reports the link as up while it is still loading the data.
        let in_step = async || {
            self.info("master_link_status").await.as_deref() == Some("up")
                && !self.command(&["EXISTS", "any"]).await.is_error_with("LOADING")
        };
        eventually(in_step, format_args!("port {} to be a replica in step with port {}", self.port, of.port)).await;
    }

    /// Promotes a replica to a primary, keeping the replicated data.
    pub async fn promote(&mut self) {
        expect_no_error(self.command(&["REPLICAOF", "NO", "ONE"]).await, "REPLICAOF NO ONE");
    }

    /// Writes a snapshot, which the server loads at each restart from then on.
    pub async fn save(&mut self) {
        if self.kind == Kind::Dragonfly {
            self.config_set("dbfilename", "dump").await;
            self.options.arguments.push("--dbfilename=dump".to_owned());
        }
        // SAVE fails while a background save for a replica is still running. `eventually` would make this future
        // not `Send`.
        let began = Instant::now();
        while self.command(&["SAVE"]).await != Value::ok() {
            assert!(began.elapsed() < crate::TIMEOUT, "the server does not write a snapshot");
            tokio::time::sleep(crate::waiting::POLL_INTERVAL).await;
        }
    }

    /// Closes the connections of the ACL user `user`. Dragonfly cannot select them, so it closes all connections.
    pub async fn kill_clients_of(&self, user: &str) {
        let mut client = self.connect().await;
        if client.call(&["CLIENT", "KILL", "USER", user]).await.is_error() {
            kill_other_clients(&mut client).await;
        }
    }

    /// Moves the server with its data to another port, which must be free. Dragonfly has to restart for that.
    pub async fn move_to(&mut self, port: u16) {
        if self.kind == Kind::Dragonfly {
            self.save().await;
            self.port = port;
            return self.restart().await;
        }
        self.config_set("port", &port.to_string()).await;
        self.port = port;
        eventually(async || answers(port, &self.options).await, format_args!("a server to answer on port {port}"))
            .await;
    }

    /// Sends SIGKILL and waits until the process has exited. Connections are reset and all data is lost.
    pub fn kill(&mut self) {
        self.process.kill();
        // Dragonfly uses io_uring, whose sockets the kernel closes some milliseconds after the process has ended.
        let killed = Instant::now();
        let is_listening = || std::net::TcpListener::bind(("127.0.0.1", self.port)).is_err();
        while self.kind == Kind::Dragonfly && is_listening() && killed.elapsed() < Duration::from_secs(1) {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Kills the server if it is running, and starts it again, empty, on the same port.
    pub async fn restart(&mut self) {
        self.process.kill();
        let started = Instant::now();
        loop {
            if let Some(process) = launch(self.kind, self.port, self.folder.path(), &self.options).await {
                self.process = process;
                return;
            }
            assert!(started.elapsed() < TIMEOUT, "port {} is taken, {} cannot come back to it", self.port, self.kind);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Sends SIGSTOP and waits until the process has stopped. The kernel still accepts connections and data, but
    /// nothing is answered.
    pub fn pause(&mut self) {
        self.process.pause();
    }

    /// Returns the directory in which the server keeps its files.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Stops the server with SIGTERM, and waits for it to exit. [`restart`](Self::restart) starts it again.
    pub async fn shut_down(&mut self) {
        self.process.signal(rustix::process::Signal::TERM);
        let began = Instant::now();
        while self.process.exit_status().is_none() {
            assert!(began.elapsed() < TIMEOUT, "{} does not exit", self.process.name());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.kill();
    }

    /// Sends SIGCONT. The server then processes the commands that arrived while it was stopped.
    pub fn resume(&mut self) {
        self.process.resume();
    }
}

/// A group of independent servers, each a primary.
#[derive(Debug)]
pub struct Fleet(Vec<Server>);

impl Fleet {
    /// Starts `count` servers of one kind concurrently.
    pub async fn start(kind: Kind, count: usize) -> Self {
        Self::start_with(kind, count, ServerOptions::default()).await
    }

    /// Like `start`, with options.
    pub async fn start_with(kind: Kind, count: usize, options: ServerOptions) -> Self {
        let mut starting = JoinSet::new();
        for _ in 0..count {
            starting.spawn(Server::start(kind, options.clone()));
        }
        Self(starting.join_all().await)
    }

    /// Returns the servers' addresses in order, in the format of `--primary`.
    pub fn addresses(&self) -> Vec<String> {
        self.iter().map(Server::address).collect()
    }

    /// Removes the last server from the group, and returns it. It runs until it is dropped.
    pub fn pop(&mut self) -> Option<Server> {
        self.0.pop()
    }

    /// Returns the value of `key` on each server.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Vec<Option<String>> {
        let mut values = Vec::with_capacity(self.len());
        for server in self.iter() {
            values.push(server.get(key.as_ref()).await);
        }
        values
    }

    /// Returns the lock records of all servers.
    pub async fn locks(&self) -> Vec<Found> {
        let mut locks = Vec::new();
        for (number, server) in self.iter().enumerate() {
            locks.extend(server.locks(number).await);
        }
        locks
    }

    /// Returns the number of servers on which `key` exists.
    pub async fn holding(&self, key: impl AsRef<[u8]>) -> usize {
        let mut holding = 0;
        for server in self.iter() {
            holding += usize::from(server.exists(key.as_ref()).await);
        }
        holding
    }
}

impl Deref for Fleet {
    type Target = [Server];

    fn deref(&self) -> &[Server] {
        &self.0
    }
}

impl DerefMut for Fleet {
    fn deref_mut(&mut self) -> &mut [Server] {
        &mut self.0
    }
}

/// Closes all ordinary connections to the server of `client`, except `client` itself.
pub async fn kill_other_clients(client: &mut ByteClient) {
    if !client.call(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]).await.is_error() {
        return;
    }
    // Dragonfly has neither filter.
    let own = client.call(&["CLIENT", "ID"]).await.integer().to_string();
    let list = client.call(&["CLIENT", "LIST"]).await.text();
    for id in list.split_whitespace().filter_map(|field| field.strip_prefix("id=")).filter(|id| *id != own) {
        while client.call(&["CLIENT", "KILL", "ID", id]).await.integer() > 0 {}
    }
}

/// Starts the server and waits until it responds. Returns `None` if another process has taken the port.
async fn launch(kind: Kind, port: u16, folder: &Path, options: &ServerOptions) -> Option<Process> {
    let log_file = folder.join("log");
    let log = fs::File::create(&log_file).expect("a file can be made in a new folder");
    let mut command = process::command(&kind.binary());
    command.args(kind.arguments(port, folder, options)).current_dir(folder).stdin(Stdio::null());
    command.envs(options.environment.iter().cloned());
    command.stdout(log.try_clone().expect("a descriptor can be duplicated")).stderr(log);
    let process = Process::spawn(format!("{kind} on port {port}"), command);

    let started = Instant::now();
    loop {
        if process.listens_on(port) && answers(port, options).await {
            return Some(process);
        }
        let log = || fs::read_to_string(&log_file).unwrap_or_default();
        if let Some(status) = process.exit_status() {
            let log = log();
            assert!(log.contains("ddress already in use"), "{} ended ({status}): {log}", process.name());
            return None;
        }
        assert!(started.elapsed() < TIMEOUT, "{} has not answered for {TIMEOUT:?}: {}", process.name(), log());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn answers(port: u16, options: &ServerOptions) -> bool {
    let Ok(mut client) = connect(port, options).await else { return false };
    let sent = client.try_send_raw(b"PING\r\n").await;
    sent.is_ok() && matches!(client.try_read_reply().await, Ok(reply) if reply == Value::simple("PONG"))
}

async fn connect(port: u16, options: &ServerOptions) -> io::Result<ByteClient> {
    let mut client = ByteClient::try_connect(format!("127.0.0.1:{port}")).await?;
    if let Some(password) = &options.password {
        let reply = client.call(&["AUTH", password]).await;
        assert!(reply == Value::ok(), "port {port} does not take its password: {reply:?}");
    }
    Ok(client)
}

/// Looks up an INFO field case-insensitively, because servers differ in how they capitalize command names.
fn info_field<'a>(info: &'a str, field: &str) -> Option<&'a str> {
    let mut fields = info.lines().filter_map(|line| line.split_once(':'));
    fields.find(|(name, _)| name.eq_ignore_ascii_case(field)).map(|(_, value)| value.trim_end())
}

#[track_caller]
fn expect_no_error(reply: Value, command: &str) -> Value {
    assert!(!reply.is_error(), "{command}: {reply:?}");
    reply
}
