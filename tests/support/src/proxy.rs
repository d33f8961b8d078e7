//! Runs the real `redlock-proxy` binary, as an operator would.
//!
//! Tests pass the binary's path (`env!("CARGO_BIN_EXE_redlock-proxy")`), because only the package that builds it knows
//! the path.

use std::fmt::Display;
use std::io;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;

use rustix::process::Signal;
use tokio::time::Instant;

use crate::client::ByteClient;
use crate::history::logged::LoggedHolds;
use crate::ports::free_port;
use crate::process::{self, Footprint, Process};
use crate::resp::{Value, encode_command};
use crate::waiting::{POLL_INTERVAL, TIMEOUT, eventually};
use log::Log;

mod log;

/// The proxy's exit code when it cannot bind (`EX_UNAVAILABLE`), for example because another process took the port.
const CANNOT_BIND: i32 = 69;

/// Shell script that emulates systemd socket activation: passes its stdin as the listening socket, then execs the
/// program.
const ACTIVATE: &str = "exec 3<&0 </dev/null; export LISTEN_FDS=1 LISTEN_PID=$$ LISTEN_FDNAMES=redlock; exec \"$@\"";

/// Options for starting a proxy. `REDLOCK_PROXY_*` variables of the test process are not inherited.
///
/// The proxy gets four worker threads, since its default on a small machine is one, which hides races.
/// `set("worker_threads", 0)` restores that default, as a benchmark should.
#[derive(Debug, Clone, Default)]
pub struct ProxyOptions {
    primaries: Vec<String>,
    settings: Vec<(String, String)>,
    arguments: Vec<String>,
    environment: Vec<(String, String)>,
    password: Option<String>,
    await_ready: bool,
    refuses_anonymous: bool,
    listens_as_configured: bool,
    activated_by: Option<Arc<TcpListener>>,
    history: Option<LoggedHolds>,
}

impl ProxyOptions {
    /// Returns options for a proxy with the given primaries. Sets `new_set=at_once`, so that primaries that no proxy
    /// has used before can vote immediately.
    pub fn new<A: Into<String>>(primaries: impl IntoIterator<Item = A>) -> Self {
        let options = Self { primaries: primaries.into_iter().map(Into::into).collect(), ..Self::default() };
        let has_credentials = options.primaries.iter().any(|it| has_credential(it));
        options.set("new_set", "at_once").lending_if(has_credentials)
    }

    /// Lets the harness's anonymous clients use primaries that the proxy reaches with a credential.
    fn lending_if(self, has_credentials: bool) -> Self {
        if has_credentials { self.set("auth.allow_anonymous", true) } else { self }
    }

    /// Like `new`, returns options for starting a proxy. Its primaries are hash slots of the Redis Cluster that has
    /// nodes at these seed addresses.
    pub fn cluster<A: Into<String>>(seeds: impl IntoIterator<Item = A>) -> Self {
        seeds.into_iter().fold(Self::new::<A>([]), |options, seed| {
            let seed = seed.into();
            options.lending_if(has_credential(&seed)).argument("--cluster").argument(seed)
        })
    }

    /// Adds `--set key=value`, replacing any previous value for the key.
    #[must_use]
    pub fn set(mut self, key: &str, value: impl Display) -> Self {
        self.settings.retain(|(existing, _)| existing != key);
        self.settings.push((key.into(), format!("{value}")));
        self
    }

    /// Calls [`set`](Self::set) for each pair.
    #[must_use]
    pub fn set_all<V: Display>(self, settings: &[(&str, V)]) -> Self {
        settings.iter().fold(self, |options, (key, value)| options.set(key, value))
    }

    /// Appends a command-line argument, such as `--config`.
    #[must_use]
    pub fn argument(mut self, argument: impl Into<String>) -> Self {
        self.arguments.push(argument.into());
        self
    }

    /// Sets an environment variable.
    #[must_use]
    pub fn environment(mut self, name: &str, value: impl Into<String>) -> Self {
        self.environment.push((name.into(), value.into()));
        self
    }

    /// Sets `auth.password`, and makes the harness authenticate with it.
    #[must_use]
    pub fn password(self, password: &str) -> Self {
        self.known_password(password).set("auth.password", password)
    }

    /// Sets the password that the harness authenticates with, for a proxy whose password is configured elsewhere.
    #[must_use]
    pub fn known_password(mut self, password: &str) -> Self {
        self.password = Some(password.into());
        self
    }

    /// Sets the password of the Redis server behind the proxy, which test connections then send to the proxy in `AUTH`.
    #[must_use]
    pub fn upstream_password(mut self, password: &str) -> Self {
        self.password = Some(password.into());
        self
    }

    /// Makes startup wait until `INFO redlock` reports `ready:1`, not just until the proxy responds.
    #[must_use]
    pub fn await_ready(mut self) -> Self {
        self.await_ready = true;
        self
    }

    /// Makes startup accept any error as the proxy's response, because protected mode refuses the harness too.
    #[must_use]
    pub fn refuses_anonymous(mut self) -> Self {
        self.refuses_anonymous = true;
        self
    }

    /// Omits `--listen`, because a configuration file sets the proxy's address. Use with [`Proxy::start_at`].
    #[must_use]
    pub fn listens_as_configured(mut self) -> Self {
        self.listens_as_configured = true;
        self
    }

    /// Passes `socket` to the proxy by socket activation, as systemd does. Use with [`Proxy::start_at`].
    #[must_use]
    pub fn activated_by(mut self, socket: &Arc<TcpListener>) -> Self {
        self.activated_by = Some(Arc::clone(socket));
        self.listens_as_configured()
    }

    /// Turns on the history of all locks, whose lines then go to `holds` instead of [`Proxy::log`].
    #[must_use]
    pub fn logging_to(mut self, holds: &LoggedHolds) -> Self {
        self.history = Some(holds.clone());
        self.set("log.format", "json").set("log.history", "*")
    }

    fn command(&self, binary: &Path, port: u16) -> Command {
        let mut command = process::command(if self.activated_by.is_some() { Path::new("/bin/sh") } else { binary });
        command.stdin(Stdio::null());
        if let Some(socket) = &self.activated_by {
            let socket = socket.try_clone().expect("a descriptor can be duplicated");
            command.stdin(OwnedFd::from(socket)).args(["-c", ACTIVATE, "sh"]).arg(binary);
        }
        if !self.listens_as_configured {
            command.args(["--listen", &format!("127.0.0.1:{port}")]);
        }
        for primary in &self.primaries {
            command.args(["--primary", primary]);
        }
        for (key, value) in &self.settings {
            command.args(["--set", &format!("{key}={value}")]);
        }
        command.args(&self.arguments);
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("REDLOCK_PROXY_")) {
            command.env_remove(name);
        }
        command.env("REDLOCK_PROXY_WORKER_THREADS", "4");
        command.envs(self.environment.iter().cloned());
        command.stdout(Stdio::null()).stderr(Stdio::piped());
        command
    }
}

/// A proxy process. Dropping it kills the process, and fails the test if its log has a panic.
#[derive(Debug)]
pub struct Proxy {
    binary: PathBuf,
    options: ProxyOptions,
    port: u16,
    process: Process,
    log: Log,
}

impl Proxy {
    /// Starts the proxy on a free port and waits until it responds to `INFO redlock` (see also
    /// [`ProxyOptions::await_ready`]).
    pub async fn start(binary: impl AsRef<Path>, options: ProxyOptions) -> Self {
        for _ in 0..20 {
            let port = free_port();
            if let Some((process, log)) = launch(binary.as_ref(), port, &options).await {
                return Self { binary: binary.as_ref().to_owned(), options, port, process, log };
            }
        }
        panic!("20 ports in a row were taken before the proxy could bind them");
    }

    /// Starts the proxy on `port`. The port must be free, or its current listener must allow it to be shared.
    pub async fn start_at(binary: impl AsRef<Path>, port: u16, options: ProxyOptions) -> Self {
        let launched = launch(binary.as_ref(), port, &options).await;
        let (process, log) = launched.unwrap_or_else(|| panic!("port {port} is taken"));
        Self { binary: binary.as_ref().to_owned(), options, port, process, log }
    }

    /// Starts a proxy that is expected to fail, and returns its exit status and log.
    pub async fn fails(binary: impl AsRef<Path>, port: u16, options: &ProxyOptions) -> (ExitStatus, String) {
        let process = Process::spawn("a proxy that fails", options.command(binary.as_ref(), port));
        let log = Log::of(&process, None);
        let status = process.wait_exit().await;
        log.wait_for_end();
        log.assert_no_panic();
        (status, log.text())
    }

    /// Returns the proxy's port on 127.0.0.1.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the proxy's address as `127.0.0.1:port`.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Returns the process ID.
    pub fn id(&self) -> u32 {
        self.process.id()
    }

    /// Opens a connection, and authenticates if the proxy has a password.
    pub async fn connect(&self) -> ByteClient {
        connect(self.port, &self.options).await.unwrap_or_else(|error| panic!("cannot connect to the proxy: {error}"))
    }

    /// Sends a command on a new connection and returns the reply.
    pub async fn command<A: AsRef<[u8]>>(&self, arguments: &[A]) -> Value {
        self.connect().await.call(arguments).await
    }

    /// Returns a field of `INFO redlock`.
    pub async fn info(&self, field: &str) -> Option<String> {
        info(&mut self.connect().await, field).await
    }

    /// Returns a numeric field of `INFO redlock`; panics if it is missing or not a number.
    pub async fn counter(&self, field: &str) -> u64 {
        let value = self.info(field).await;
        value
            .as_deref()
            .and_then(|value| value.parse().ok())
            .unwrap_or_else(|| panic!("INFO redlock: {field} is {value:?}"))
    }

    /// Waits until `INFO redlock` reports `ready:1`.
    pub async fn wait_ready(&self) {
        eventually(async || self.info("ready").await.as_deref() == Some("1"), "the proxy to be ready").await;
    }

    /// Returns the proxy's log, or its most recent lines if it is long.
    pub fn log(&self) -> String {
        self.log.text()
    }

    /// Waits until a log line contains `text`, and returns it. Lines logged before the call also match.
    pub async fn wait_for_log(&self, text: &str) -> String {
        let started = Instant::now();
        loop {
            if let Some(line) = self.log.find(text) {
                return line;
            }
            assert!(
                started.elapsed() < TIMEOUT,
                "gave up after {TIMEOUT:?} waiting for the log to say {text:?}:\n{}",
                self.log()
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends SIGTERM, which makes the proxy drain and exit.
    pub fn terminate(&self) {
        self.process.signal(Signal::TERM);
    }

    /// Sends SIGINT, as Ctrl-C does.
    pub fn interrupt(&self) {
        self.process.signal(Signal::INT);
    }

    /// Sends SIGHUP.
    pub fn hang_up(&self) {
        self.process.signal(Signal::HUP);
    }

    /// Sends SIGKILL and waits until the process has exited.
    pub fn kill(&self) {
        self.process.kill();
    }

    /// Sends SIGSTOP and waits until the process has stopped.
    pub fn pause(&self) {
        self.process.pause();
    }

    /// Sends SIGCONT.
    pub fn resume(&self) {
        self.process.resume();
    }

    /// Kills the proxy if it is running, and starts it again with the same port and options and an empty log.
    pub async fn restart(&mut self) {
        self.process.kill();
        self.log.assert_no_panic();
        let launched = launch(&self.binary, self.port, &self.options).await;
        (self.process, self.log) =
            launched.unwrap_or_else(|| panic!("port {} is taken, the proxy cannot come back to it", self.port));
    }

    /// Replaces the options used by the next restart.
    pub fn reconfigure(&mut self, options: ProxyOptions) {
        self.options = options;
    }

    /// Shuts the proxy down gracefully and starts another binary in its place.
    pub async fn upgrade(&mut self, binary: impl AsRef<Path>) {
        self.terminate();
        self.wait_exit().await;
        binary.as_ref().clone_into(&mut self.binary);
        self.restart().await;
    }

    /// Waits for the process to exit.
    pub async fn wait_exit(&self) -> ExitStatus {
        let status = self.process.wait_exit().await;
        self.log.wait_for_end();
        status
    }

    /// Returns the exit status, or `None` if the process is still running.
    pub fn exit_status(&self) -> Option<ExitStatus> {
        self.process.exit_status()
    }

    /// Returns the proxy's resource usage.
    pub fn footprint(&self) -> Footprint {
        self.process.footprint()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.process.kill();
        self.log.assert_no_panic();
    }
}

/// Starts the proxy and waits until it responds. Returns `None` if another process has taken the port.
async fn launch(binary: &Path, port: u16, options: &ProxyOptions) -> Option<(Process, Log)> {
    let process = Process::spawn(format!("the proxy on port {port}"), options.command(binary, port));
    let log = Log::of(&process, options.history.clone());
    let started = Instant::now();
    while !(process.listens_on(port) && answers(port, options).await) {
        if let Some(status) = process.exit_status() {
            log.wait_for_end();
            let text = log.text();
            let taken = status.code() == Some(CANNOT_BIND) && text.to_lowercase().contains("in use");
            assert!(taken, "the proxy ended ({status}) before it answered:\n{text}");
            return None;
        }
        let missing = if options.await_ready { "is not ready" } else { "has not answered" };
        assert!(started.elapsed() < TIMEOUT, "the proxy {missing} after {TIMEOUT:?}:\n{}", log.text());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Some((process, log))
}

fn has_credential(address: &str) -> bool {
    ["@", "password", "cert_file", "unix:"].iter().any(|sign| address.contains(sign))
}

async fn answers(port: u16, options: &ProxyOptions) -> bool {
    let Ok(mut client) = connect(port, options).await else { return false };
    let asked = async {
        // PING would not do, because the upstream may be down.
        client.try_send_raw(encode_command(&["INFO", "redlock"])).await?;
        client.try_read_reply().await
    };
    match asked.await {
        // NOAUTH counts as a response: the harness does not have to know the upstream's password.
        Ok(reply) if !reply.is_error() || reply.is_error_with("NOAUTH") || options.refuses_anonymous => {}
        Ok(other) => panic!("the proxy answers INFO redlock with {other:?}"),
        Err(_) => return false,
    }
    !options.await_ready || info(&mut client, "ready").await.as_deref() == Some("1")
}

async fn connect(port: u16, options: &ProxyOptions) -> io::Result<ByteClient> {
    let mut client = ByteClient::try_connect(format!("127.0.0.1:{port}")).await?;
    if let Some(password) = &options.password {
        let reply = client.call(&["AUTH", password]).await;
        assert!(reply == Value::ok(), "the proxy does not take its password: {reply:?}");
    }
    Ok(client)
}

async fn info(client: &mut ByteClient, field: &str) -> Option<String> {
    let reply = client.call(&["INFO", "redlock"]).await;
    assert!(!reply.is_error(), "INFO redlock: {reply:?}");
    let text = reply.text();
    text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).map(|value| value.trim_end().to_owned())
}

#[cfg(test)]
mod tests;
