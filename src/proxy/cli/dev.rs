//! `redlock-proxy dev`: runs a complete throwaway deployment on one machine.
//!
//! It starts real servers: the primaries, and one more as the upstream. So it behaves as production does: the user can
//! kill or stop a primary, and the locks keep working. All data is in memory and all ports are on loopback. One
//! temporary folder holds the servers' logs and is removed on exit. The proxy is the ordinary one with the ordinary
//! configuration: `dev` passes its choices as flags, and `--set` or environment variables set the rest.
//!
//! Not for production: servers on one machine fail together, and the proxy has no password unless one is set.

use std::ffi::{OsStr, OsString};
use std::fmt::Write as _;
use std::fs::{DirEntry, File};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{ExitCode, ExitStatus, Stdio};
use std::time::Duration;
use std::{env, fmt, fs, io};

use redlock_net::Inherited;
use rustix::fs::{FlockOperation, flock};
use rustix::process::geteuid;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tracing::{info, warn};

use super::args::{DevArgs, ExecArgs, SettingsArgs};
use super::{Exit, exec, log, print};
use crate::config::{Address, Config, Problems};
use crate::server::{BindError, Machine, Server};
use crate::telemetry;

/// The port to which `redis-cli` connects by default.
const DEFAULT_PORT: u16 = 6379;
/// The port of the status page, unless it is taken or the proxy's address was chosen with `--listen`.
const PAGE_PORT: u16 = 9379;
/// Number of further ports to try if the default port is taken.
const PORTS_TRIED: u16 = 100;
/// A free port refuses a connection immediately, unless a firewall drops it.
const PORT_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs `redlock-proxy dev`: starts temporary local Redis-compatible servers and a proxy, and returns once all of them
/// have shut down.
///
/// Must be called on the main thread, because the servers are killed when the thread that started them exits.
pub(super) fn run(args: DevArgs) -> ExitCode {
    let ended = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime.block_on(run_dev(args)),
        Err(source) => Err(DevError::System { what: "start the runtime", source }),
    };
    let exit = match ended {
        Ok(()) => Exit::Done,
        Err(error) => {
            log(&error);
            if matches!(error, DevError::Config(_)) { Exit::Configuration } else { Exit::Unavailable }
        }
    };
    exit.into()
}

/// The hidden `exec-primary` subcommand: replaces this process with a Redis-compatible server for `redlock-proxy dev`.
/// Returns only on failure; `dev` then shows the error from the server's log.
pub(super) fn exec(server: &ExecArgs) -> ExitCode {
    let error = exec::exec(server);
    log(format_args!("cannot run {}: {error}", server.program().display()));
    Exit::Unavailable.into()
}

/// Why `redlock-proxy dev`, which runs a proxy with temporary local servers, failed.
#[derive(Debug, thiserror::Error)]
enum DevError {
    #[error(transparent)]
    Program(#[from] ProgramError),
    #[error("{name}: {source}")]
    Start { name: String, source: StartError },
    #[error(
        "127.0.0.1:{DEFAULT_PORT} and the {PORTS_TRIED} ports after it are taken: name another address with --listen"
    )]
    NoPort,
    #[error(transparent)]
    Config(#[from] Problems),
    #[error("cannot log: {0}")]
    Log(String),
    #[error(transparent)]
    Server(#[from] BindError),
    #[error("cannot {what}: {source}")]
    System { what: &'static str, source: io::Error },
}

async fn run_dev(args: DevArgs) -> Result<(), DevError> {
    // Install the signal handlers first, so that a signal cannot end the program and leave a server running.
    let mut shutdown = ShutdownSignals::listen().map_err(cannot("receive signals"))?;
    let search_path = env::var_os("PATH").unwrap_or_default();
    let program = Program::find(args.server.as_deref(), &search_path).await?;
    let folder = RunFolder::make().map_err(cannot("make a folder"))?;

    let servers = tokio::select! {
        servers = start_servers(&program, args.primaries.into(), folder.path()) => servers?,
        () = shutdown.wait() => return Ok(()),
    };
    let addresses = Addresses {
        upstream: servers.upstream.address,
        primaries: servers.primaries.iter().map(|primary| primary.address).collect(),
    };
    // Several instances with chosen addresses may start concurrently, so the kernel picks their pages' ports.
    let page_port = if args.listen.is_some() { 0 } else { first_free(PAGE_PORT).unwrap_or(0) };
    let mut set = settings(page_port, |variable| env::var_os(variable).is_some());
    set.retain(|(key, _)| args.set.iter().all(|(given, _)| given != key));
    set.extend(args.set);

    let (listen, port_note) = listen_address(args.listen)?;
    let announce = |server: &Server| {
        let text = description(&program, &addresses, folder.path(), server.local_addresses(), server.admin_address());
        print(&(port_note + &text));
    };

    let (up, supervisors) = supervise(servers);
    let served = serve(&addresses, &listen, set, announce, shutdown).await;
    drop(up);
    supervisors.join_all().await;
    folder.remove().map_err(cannot("remove the folder"))?;
    served
}

/// The temporary local servers that `redlock-proxy dev` runs: the primaries and the upstream.
struct Servers {
    upstream: LocalPrimary,
    primaries: Vec<LocalPrimary>,
}

/// The addresses of the primaries and the upstream that `redlock-proxy dev` has started.
struct Addresses {
    upstream: SocketAddr,
    primaries: Vec<SocketAddr>,
}

/// Runs the proxy as if started with `--primary ADDR… --upstream ADDR --listen ADDR`. The first signal starts a
/// graceful shutdown, and a second one ends it immediately.
async fn serve(
    addresses: &Addresses,
    listen: &Address,
    set: Vec<(String, String)>,
    announce: impl FnOnce(&Server),
    mut shutdown: ShutdownSignals,
) -> Result<(), DevError> {
    let flags = SettingsArgs {
        primaries: addresses.primaries.iter().map(ToString::to_string).collect(),
        upstream: Some(addresses.upstream.to_string()),
        listen: vec![listen.to_string()],
        set,
        ..SettingsArgs::default()
    };
    let (config, warnings) = Config::load(&flags.sources(env::vars_os()))?;
    // The guard must live until the end: dropping it flushes the log.
    let _log = telemetry::start(&config.log.level, config.log.format).map_err(DevError::Log)?;
    for warning in warnings {
        warn!("{warning}");
    }

    let server = Server::bind(config, Inherited::default()).await?;
    announce(&server);
    let (stop, stopped) = oneshot::channel();
    let signals = async {
        shutdown.wait().await;
        info!("shutting down; a second signal exits immediately");
        // The server may already have stopped.
        let _ = stop.send(());
        shutdown.wait().await;
    };
    tokio::select! {
        _ = server.start(Machine::real()).serve(async { _ = stopped.await }) => {}
        () = signals => {}
    }
    Ok(())
}

/// Returns the configuration keys and values that `redlock-proxy dev` overrides. Logging is reduced so that the startup
/// output ends with the example command, the connection limit is lowered to one that the machine can serve, and the
/// status page is served on `page_port`. Each override is skipped if `is_set` reports that its variable is set.
fn settings(page_port: u16, is_set: impl Fn(&str) -> bool) -> Vec<(String, String)> {
    let page = format!("{}:{page_port}", Ipv4Addr::LOCALHOST);
    let chosen = [
        ("log.level", "warn", "REDLOCK_PROXY_LOG__LEVEL"),
        ("limits.connections", "1000", "REDLOCK_PROXY_LIMITS__CONNECTIONS"),
        ("admin.listen", page.as_str(), "REDLOCK_PROXY_ADMIN__LISTEN"),
    ];
    let chosen = chosen.into_iter().filter(|(_, _, variable)| !is_set(variable)).map(|(key, value, _)| (key, value));
    // The servers are new and have never held a lock, so they can vote immediately.
    chosen.chain([("new_set", "at_once")]).map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

async fn start_servers(program: &Program, count: usize, folder: &Path) -> Result<Servers, DevError> {
    // Start them sequentially on this task: `LocalPrimary::start` must run on the main thread, and two concurrent
    // starts could pick the same free port.
    let mut primaries = Vec::with_capacity(count);
    for number in 1..=count {
        primaries.push(start(program, format!("primary-{number}"), folder).await?);
    }
    Ok(Servers { primaries, upstream: start(program, "upstream".to_owned(), folder).await? })
}

async fn start(program: &Program, name: String, folder: &Path) -> Result<LocalPrimary, DevError> {
    LocalPrimary::start(program, &name, folder).await.map_err(|source| DevError::Start { name, source })
}

/// Spawns a task per server, which logs if the server exits and kills it when the returned sender is dropped. Each task
/// ends once its server has exited.
fn supervise(servers: Servers) -> (watch::Sender<()>, JoinSet<()>) {
    let (up, still_up) = watch::channel(());
    let mut tasks = JoinSet::new();
    let primaries = (1..).zip(servers.primaries).map(|(number, primary)| (format!("primary {number}"), primary));
    for (name, mut server) in primaries.chain([("the upstream".to_owned(), servers.upstream)]) {
        let mut still_up = still_up.clone();
        tasks.spawn(async move {
            tokio::select! {
                ended = server.ended() => {
                    let how = ended.map_or_else(|error| error.to_string(), |status| status.to_string());
                    warn!(address = %server.address, "{name} has ended ({how}); it will not be started again");
                }
                _ = still_up.changed() => server.kill().await,
            }
        });
    }
    (up, tasks)
}

/// Listeners for the signals that end the program: SIGINT, SIGTERM and SIGHUP.
struct ShutdownSignals([Signal; 3]);

impl ShutdownSignals {
    fn listen() -> io::Result<Self> {
        let [interrupt, terminate, hangup] =
            [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()].map(signal);
        Ok(Self([interrupt?, terminate?, hangup?]))
    }

    async fn wait(&mut self) {
        let [interrupt, terminate, hangup] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    }
}

/// Returns the address to listen on, and a note for the user if the default port is taken. An explicit address is not
/// checked here: if it is in use, binding it fails later.
fn listen_address(wanted: Option<Address>) -> Result<(Address, String), DevError> {
    if let Some(wanted) = wanted {
        return Ok((wanted, String::new()));
    }
    let port = first_free(DEFAULT_PORT).ok_or(DevError::NoPort)?;
    let note = if port == DEFAULT_PORT { String::new() } else { format!("{DEFAULT_PORT} is taken, using {port}\n") };
    Ok((Address::Tcp { host: Ipv4Addr::LOCALHOST.to_string(), port }, note))
}

fn first_free(from: u16) -> Option<u16> {
    (from..=from.saturating_add(PORTS_TRIED)).find(|port| is_free((Ipv4Addr::LOCALHOST, *port).into()))
}

/// A bind alone proves nothing on macOS, where it succeeds beside a server that listens on all addresses, and would then
/// take that server's new connections.
fn is_free(address: SocketAddr) -> bool {
    let has_server = std::net::TcpStream::connect_timeout(&address, PORT_CHECK_TIMEOUT).is_ok();
    !has_server && TcpListener::bind(address).is_ok()
}

fn cannot(what: &'static str) -> impl FnOnce(io::Error) -> DevError {
    move |source| DevError::System { what, source }
}

/// Formats the startup message of `redlock-proxy dev`: the servers' addresses, the log folder, the address of the
/// status page and an example command.
fn description(
    program: &Program,
    addresses: &Addresses,
    folder: &Path,
    listening: &[Address],
    page: Option<&Address>,
) -> String {
    let Program { path, kind, version } = program;
    let mut text = format!("{kind} {version} ({})\n", path.display());
    for (number, address) in (1..).zip(&addresses.primaries) {
        let _ = writeln!(text, "  primary {number}  {address}");
    }
    let _ = writeln!(text, "  upstream   {}", addresses.upstream);
    let _ = writeln!(text, "  folder     {} (the servers' logs; removed at the end)", folder.display());
    for address in listening {
        let _ = writeln!(text, "  listening  {address}");
    }
    let _ = match page {
        Some(address @ Address::Tcp { .. }) => writeln!(text, "  status     http://{address}/"),
        Some(address) => writeln!(text, "  status     {address}"),
        None => Ok(()),
    };
    if let Some(address) = listening.first() {
        let _ = writeln!(text, "\ntry: {} RLOCK job 30000", redis_cli(address));
    }
    text
}

/// Returns the `redis-cli` command line that connects to `address`. Its default host is 127.0.0.1.
fn redis_cli(address: &Address) -> String {
    match address {
        Address::Unix(path) => format!("redis-cli -s {}", path.display()),
        Address::Tcp { host, port } if ["127.0.0.1", "localhost", "0.0.0.0"].contains(&host.as_str()) => {
            format!("redis-cli -p {port}")
        }
        Address::Tcp { host, port } => format!("redis-cli -h {host} -p {port}"),
    }
}

const PREFIX: &str = "redlock-proxy-dev-";

/// The temporary folder for the servers' logs of one `dev` run.
///
/// A `dev` that is killed with SIGKILL cannot remove its folder, so the next run does. A folder in use is protected by
/// a `flock`, which the kernel releases however the process ends.
#[derive(Debug)]
struct RunFolder {
    folder: TempDir,
    _in_use: Option<File>,
}

impl RunFolder {
    /// Creates a temporary folder for the server logs of this `redlock-proxy dev` process, and locks it with `flock`.
    /// First removes the folders that killed `dev` processes have left behind.
    fn make() -> io::Result<Self> {
        remove_abandoned(&env::temp_dir());
        loop {
            let folder = tempfile::Builder::new().prefix(PREFIX).tempdir()?;
            // Until it is locked, another run may remove it as abandoned. Retry if that happens.
            match lock(folder.path()) {
                Ok(_) if !folder.path().exists() => {}
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::NotFound) => {}
                // If the file system does not support locks, no run removes another's folder.
                in_use => return Ok(Self { folder, _in_use: in_use.ok() }),
            }
        }
    }

    fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Removes the folder and its contents.
    fn remove(self) -> io::Result<()> {
        self.folder.close()
    }
}

/// Takes an exclusive `flock` on `folder` without blocking. It is held until the returned file is closed.
fn lock(folder: &Path) -> io::Result<File> {
    let file = File::open(folder)?;
    flock(&file, FlockOperation::NonBlockingLockExclusive)?;
    Ok(file)
}

/// Removes the log folders that this user's killed `redlock-proxy dev` processes have left in `temporary`, which are
/// those without a `flock`. Errors are ignored, since leftovers must not keep `dev` from starting.
fn remove_abandoned(temporary: &Path) {
    let Ok(entries) = fs::read_dir(temporary) else { return };
    for folder in entries.flatten().filter(is_own_run_folder) {
        if let Ok(_lock) = lock(&folder.path()) {
            let _ = fs::remove_dir_all(folder.path());
        }
    }
}

/// Returns whether `entry` is a log folder of `redlock-proxy dev` that the current user owns. The name is not enough:
/// any user can create such an entry, even a symlink.
fn is_own_run_folder(entry: &DirEntry) -> bool {
    let is_named = entry.file_name().to_str().is_some_and(|name| name.starts_with(PREFIX));
    is_named && entry.metadata().is_ok_and(|found| found.is_dir() && found.uid() == geteuid().as_raw())
}

/// Maximum time for a new server to answer `PING`. It usually takes milliseconds.
const START_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval between pings of a starting server, which has no other way to signal that it is ready.
const START_POLL: Duration = Duration::from_millis(10);
/// Maximum number of ports to try, since another process may take a free port before the server binds it.
const PORT_ATTEMPTS: usize = 10;
/// Maximum number of bytes of a failed server's output shown in an error. They come from the end, where the cause is.
const OUTPUT_SHOWN_BYTES: usize = 2000;

/// Why a server did not start.
#[derive(Debug, thiserror::Error)]
enum StartError {
    /// A system call for a process, file or port failed.
    #[error("cannot {what}: {source}")]
    System {
        /// A description of the operation that failed, for the error message.
        what: &'static str,
        /// The underlying error.
        source: io::Error,
    },
    /// The server process exited before it answered `PING`.
    #[error("{} ended before it answered on port {port} ({status}); its output:\n{output}", program.display())]
    Ended {
        /// The path of the server's executable.
        program: PathBuf,
        /// The port on which the server was to listen.
        port: u16,
        /// The server's exit status.
        status: ExitStatus,
        /// The last `OUTPUT_SHOWN_BYTES` bytes of the server's output.
        output: String,
    },
    /// The server process is running, but did not answer `PING` within `START_TIMEOUT`.
    #[error("{} did not answer on port {port} within {} s; its output:\n{output}", program.display(), START_TIMEOUT.as_secs())]
    Unresponsive {
        /// The path of the server's executable.
        program: PathBuf,
        /// The port on which the server was to listen.
        port: u16,
        /// The last `OUTPUT_SHOWN_BYTES` bytes of the server's output.
        output: String,
    },
}

/// A running server process, which is killed on drop.
///
/// It must not outlive `dev`, even if `dev` is killed with SIGKILL. The `exec` module ensures that on Linux; on other
/// systems SIGKILL is the one case in which servers are left behind.
///
/// The server has its own process group, so Ctrl-C at the terminal reaches only `dev`. That lets `dev` stop the proxy
/// first, while the primaries can still accept its pending releases.
#[derive(Debug)]
struct LocalPrimary {
    address: SocketAddr,
    process: Child,
}

impl LocalPrimary {
    /// Starts `program` on a free loopback port and waits until it answers; its output goes to `NAME.log`.
    ///
    /// Must be polled on the main thread, which lives as long as the program: Linux sends the parent-death signal when
    /// the *thread* that started the child exits.
    async fn start(program: &Program, name: &str, folder: &Path) -> Result<Self, StartError> {
        let log = folder.join(format!("{name}.log"));
        let mut attempts_left = PORT_ATTEMPTS;
        loop {
            attempts_left -= 1;
            let port = free_port().map_err(|source| StartError::System { what: "find a free port", source })?;
            match Self::start_on(program, port, folder, &log).await {
                Err(StartError::Ended { output, .. }) if attempts_left > 0 && reports_port_in_use(&output) => {}
                started => return started,
            }
        }
    }

    async fn start_on(program: &Program, port: u16, folder: &Path, log: &Path) -> Result<Self, StartError> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let process = spawn(program, port, folder, log)
            .map_err(|source| StartError::System { what: "start a server", source })?;
        let mut primary = Self { address, process };

        let path = || program.path.clone();
        tokio::select! {
            answered = tokio::time::timeout(START_TIMEOUT, wait_until_ready(address)) => match answered {
                Ok(()) => {}
                Err(_) => return Err(StartError::Unresponsive { program: path(), port, output: log_tail(log) }),
            },
            status = primary.process.wait() => return Err(ended(path(), port, status, log)),
        }
        // The reply may have come from another server that took the port first. In that case ours has exited or is
        // about to.
        match primary.process.try_wait() {
            Ok(None) => Ok(primary),
            Ok(Some(status)) => Err(ended(path(), port, Ok(status), log)),
            Err(source) => Err(StartError::System { what: "wait for a server", source }),
        }
    }

    /// Waits for the server to exit.
    async fn ended(&mut self) -> io::Result<ExitStatus> {
        self.process.wait().await
    }

    /// Kills the server with SIGKILL and waits for it to exit. It has no data to save, and a server that the user has
    /// suspended as an experiment would not handle a gentler signal.
    async fn kill(mut self) {
        // It fails only for a process that is gone already.
        let _ = self.process.kill().await;
    }
}

fn spawn(program: &Program, port: u16, folder: &Path, log: &Path) -> io::Result<Child> {
    let output = File::create(log)?;
    Command::from(exec::killed_with_parent(exec::Purpose::Primary)?)
        .arg(&program.path)
        .args(program.arguments(port, folder))
        .stdin(Stdio::null())
        .stderr(output.try_clone()?)
        .stdout(output)
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
}

/// Returns a port that was free a moment ago. If it has been taken since, the server fails to bind it.
fn free_port() -> io::Result<u16> {
    Ok(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port())
}

async fn wait_until_ready(address: SocketAddr) {
    while !answers_ping(address).await.unwrap_or(false) {
        tokio::time::sleep(START_POLL).await;
    }
}

async fn answers_ping(address: SocketAddr) -> io::Result<bool> {
    const PONG: &[u8] = b"+PONG\r\n";
    let mut connection = TcpStream::connect(address).await?;
    connection.write_all(b"PING\r\n").await?;
    let mut answer = [0; PONG.len()];
    connection.read_exact(&mut answer).await?;
    Ok(answer == PONG)
}

fn ended(program: PathBuf, port: u16, status: io::Result<ExitStatus>, log: &Path) -> StartError {
    match status {
        Ok(status) => StartError::Ended { program, port, status, output: log_tail(log) },
        Err(source) => StartError::System { what: "wait for a server", source },
    }
}

/// Returns whether a server's output reports that its port is in use. Redis, Valkey and Dragonfly all print the
/// system's text, `Address already in use`.
fn reports_port_in_use(output: &str) -> bool {
    output.to_lowercase().contains("address already in use")
}

fn log_tail(log: &Path) -> String {
    let output = std::fs::read(log).unwrap_or_default();
    let shown = output.split_at(output.len().saturating_sub(OUTPUT_SHOWN_BYTES)).1;
    String::from_utf8_lossy(shown).trim().to_owned()
}

/// The program names to search for on `PATH`, in order of preference.
const NAMES: [&str; 3] = ["dragonfly", "valkey-server", "redis-server"];

/// Maximum time for `--version`. A program that takes longer is not a supported server.
const VERSION_TIMEOUT: Duration = Duration::from_secs(10);

/// The server implementation of an executable: Dragonfly, Valkey or Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ServerKind {
    Dragonfly,
    Valkey,
    Redis,
}

impl ServerKind {
    /// Detects the kind from the program's `--version` output. The file name is unreliable, because some distributions
    /// link `redis-server` to Valkey.
    fn of(version_output: &str) -> Option<Self> {
        // Match the end of a word: a colour code may precede the name, and "redistribute" in a licence notice must not
        // match.
        let is_named = |name: &str| {
            let first_line = version_output.lines().next().unwrap_or_default().to_lowercase();
            first_line.split(|c: char| !c.is_ascii_alphanumeric()).any(|word| word.ends_with(name))
        };
        [("dragonfly", Self::Dragonfly), ("valkey", Self::Valkey), ("redis", Self::Redis)]
            .into_iter()
            .find_map(|(name, kind)| is_named(name).then_some(kind))
    }
}

impl fmt::Display for ServerKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Dragonfly => "Dragonfly",
            Self::Valkey => "Valkey",
            Self::Redis => "Redis",
        })
    }
}

/// Why no usable server program was found.
#[derive(Debug, thiserror::Error)]
enum ProgramError {
    /// No server is on `PATH`, and `--server` was not given.
    #[error(
        "no server to run: none of {} is on PATH; install one of them or name one with --server PATH",
        NAMES.join(", ")
    )]
    NotFound,
    /// The server executable could not be started to query its version.
    #[error("cannot run {} --version: {source}", path.display())]
    CannotRun {
        /// The path of the server executable.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The program ran, but is not Dragonfly, Valkey or Redis.
    #[error("{} is not a Dragonfly, Valkey or Redis server; --version printed: {output:?}", path.display())]
    Unrecognised {
        /// The path of the executable.
        path: PathBuf,
        /// The first 200 characters of the program's `--version` output.
        output: String,
    },
}

/// A server executable, with its detected kind and version.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Program {
    path: PathBuf,
    kind: ServerKind,
    /// The version number in the program's `--version` output, such as `7.0.15`.
    version: String,
}

impl Program {
    /// Identifies the program `named`, or else the preferred server found in `search_path` (the value of `PATH`).
    async fn find(named: Option<&Path>, search_path: &OsStr) -> Result<Self, ProgramError> {
        let path = match named {
            Some(path) => path.to_owned(),
            None => first_on_path(search_path).ok_or(ProgramError::NotFound)?,
        };
        let output =
            version_output(&path).await.map_err(|source| ProgramError::CannotRun { path: path.clone(), source })?;
        match (ServerKind::of(&output), version_number(&output)) {
            (Some(kind), Some(version)) => Ok(Self { path, kind, version: version.to_owned() }),
            _ => Err(ProgramError::Unrecognised { path, output: output.trim().chars().take(200).collect() }),
        }
    }

    /// Returns the arguments that make the server listen on this loopback port, with persistence disabled.
    fn arguments(&self, port: u16, folder: &Path) -> Vec<OsString> {
        let port = port.to_string();
        let mut arguments: Vec<OsString> = Vec::new();
        match self.kind {
            ServerKind::Dragonfly => {
                // Use one thread and the minimum of memory, because the servers share this machine with each other and
                // the user. Also disable the online check for a newer version.
                let fixed = [
                    "--bind=127.0.0.1",
                    "--proactor_threads=1",
                    "--maxmemory=512mb",
                    "--dbfilename=",
                    "--logtostderr",
                    "--version_check=false",
                ];
                arguments.push(format!("--port={port}").into());
                arguments.extend(fixed.map(OsString::from));
                let mut directory = OsString::from("--dir=");
                directory.push(folder);
                arguments.push(directory);
            }
            ServerKind::Valkey | ServerKind::Redis => {
                let fixed = ["--port", &port, "--bind", "127.0.0.1", "--save", "", "--appendonly", "no", "--dir"];
                arguments.extend(fixed.map(OsString::from));
                arguments.push(folder.into());
            }
        }
        arguments
    }
}

/// Returns the first of [`NAMES`] that is an executable file in `search_path`. The order of the names takes precedence
/// over the order of the directories.
fn first_on_path(search_path: &OsStr) -> Option<PathBuf> {
    NAMES.iter().find_map(|name| {
        std::env::split_paths(search_path).map(|directory| directory.join(name)).find(|path| is_executable(path))
    })
}

fn is_executable(path: &Path) -> bool {
    path.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
}

async fn version_output(path: &Path) -> io::Result<String> {
    let run = Command::new(path).arg("--version").stdin(Stdio::null()).kill_on_drop(true).output();
    let output = tokio::time::timeout(VERSION_TIMEOUT, run).await.map_err(|_| {
        io::Error::new(io::ErrorKind::TimedOut, format!("no answer in {} s", VERSION_TIMEOUT.as_secs()))
    })??;
    Ok(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// The first dotted number: `7.0.15` in `Redis server v=7.0.15 sha=00000000:0`.
fn version_number(version_output: &str) -> Option<&str> {
    version_output
        .split(|c: char| !(c.is_ascii_digit() || c == '.'))
        .map(|number| number.trim_matches('.'))
        .find(|number| number.contains('.'))
}

#[cfg(test)]
mod tests;
