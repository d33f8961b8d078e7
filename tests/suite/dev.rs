//! `redlock-proxy dev`: one command starts a working setup, and one signal removes all of it.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use support::{TIMEOUT, eventually, redis_cli, run_program};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::process::{Child, ChildStderr, Command};
use tokio::time::timeout;

use crate::common::{get, get_until, macos};

const PROXY: &str = env!("CARGO_BIN_EXE_redlock-proxy");

/// A running `redlock-proxy dev` process, and what it printed at startup.
struct Dev {
    process: Child,
    log: Lines<BufReader<ChildStderr>>,
    primaries: Vec<String>,
    folder: PathBuf,
    port: u16,
    printed: String,
    /// Parent of the folder that `redlock-proxy dev` creates. A killed process cannot remove its folder, so the test
    /// removes this parent.
    _temporary: Option<TempDir>,
}

impl Dev {
    /// Starts `redlock-proxy dev` on an ephemeral port, and reads its startup output up to the line that suggests a
    /// command to try.
    async fn start() -> Self {
        let temporary = tempfile::tempdir().expect("a temporary folder");
        let dev = Self::start_in(temporary.path()).await;
        Self { _temporary: Some(temporary), ..dev }
    }

    /// Starts `redlock-proxy dev` with `temporary` as its temporary directory, which several instances can share.
    async fn start_in(temporary: &Path) -> Self {
        Self::start_with(temporary, &[]).await
    }

    async fn start_with(temporary: &Path, flags: &[&str]) -> Self {
        // `exec-primary` makes `dev`, and so its servers, die with this test process.
        let mut command = Command::new(PROXY);
        command.args(["exec-primary", "--parent", &std::process::id().to_string(), "--"]);
        command.args([PROXY, "dev", "--listen", "127.0.0.1:0"]).args(flags);
        command.env("TMPDIR", temporary);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut process = command.spawn().expect("the proxy's own binary runs");
        let log = BufReader::new(process.stderr.take().expect("stderr is piped")).lines();
        let mut output = BufReader::new(process.stdout.take().expect("stdout is piped")).lines();

        let (mut primaries, mut folder, mut port, mut printed) = (Vec::new(), None, None, String::new());
        while !printed.contains("try: ") {
            let line = timeout(TIMEOUT, output.next_line()).await.expect("dev starts").expect("its output is text");
            let line = line.unwrap_or_else(|| panic!("dev ended after it had printed:\n{printed}"));
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                ["primary", _, address] => primaries.push(address.to_owned()),
                ["folder", path, ..] => folder = Some(PathBuf::from(path)),
                ["listening", address] => port = address.rsplit(':').next().and_then(|port| port.parse().ok()),
                _ => {}
            }
            printed += &line;
            printed.push('\n');
        }
        let folder = folder.unwrap_or_else(|| panic!("no folder in:\n{printed}"));
        let port = port.unwrap_or_else(|| panic!("no port in:\n{printed}"));
        Self { process, log, primaries, folder, port, printed, _temporary: None }
    }

    /// Opens a connection to each primary, so that the test can detect when the server exits.
    async fn connections(&self) -> Vec<TcpStream> {
        let mut connections = Vec::new();
        for address in &self.primaries {
            connections.push(TcpStream::connect(address).await.expect("every primary accepts"));
        }
        connections
    }

    async fn stop_with(&mut self, signal: Signal) -> ExitStatus {
        let id = self.process.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)).expect("dev is running");
        kill_process(id, signal).expect("it can be signalled");
        let status = timeout(TIMEOUT, self.process.wait()).await.expect("dev exits").expect("it can be waited for");

        while let Ok(Some(line)) = timeout(TIMEOUT, self.log.next_line()).await.expect("its log ends") {
            support::assert_no_panic(line.as_bytes());
        }
        status
    }
}

/// Waits until each connection is closed by its server, which shows that the server has exited or been killed.
async fn gone(connections: Vec<TcpStream>) {
    for mut connection in connections {
        let end = timeout(TIMEOUT, connection.read(&mut [0; 1])).await.expect("the server exits");
        assert!(matches!(&end, Ok(0)) || end.as_ref().is_err_and(|error| error.kind() == ErrorKind::ConnectionReset));
    }
}

async fn lines_of(dev: &Dev, arguments: &[&str]) -> Vec<String> {
    let output = redis_cli(dev.port, arguments).await;
    String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect()
}

#[tokio::test]
async fn the_command_that_dev_prints_takes_a_lock() {
    let dev = Dev::start().await;
    assert_eq!(dev.primaries.len(), 3, "{}", dev.printed);
    assert!(dev.printed.contains(&format!("try: redis-cli -p {} RLOCK job 30000", dev.port)), "{}", dev.printed);

    let granted = lines_of(&dev, &["RLOCK", "job", "30000"]).await;
    assert_eq!(lines_of(&dev, &["SET", "data", "1"]).await, ["OK"]);
    let [token, validity] = &granted[..] else { panic!("a token and a validity, not {granted:?}") };
    assert!(validity.parse::<u64>().is_ok_and(|validity| (1..=30_000).contains(&validity)), "{validity}");
    assert_eq!(lines_of(&dev, &["RUNLOCK", "job", token]).await, ["1"]);
}

#[tokio::test]
async fn dev_accepts_the_setting_that_an_error_advises() {
    let temporary = tempfile::tempdir().expect("a temporary folder");
    // `dev` has a default of its own for the second one.
    let dev = Dev::start_with(temporary.path(), &["--set", "max_ttl_ms=300000", "--set", "log.level=error"]).await;
    let granted = lines_of(&dev, &["RLOCK", "job", "300000"]).await;
    assert!(granted[1].parse::<u64>().is_ok_and(|validity| validity > 60_000), "{granted:?}");
}

#[tokio::test]
async fn run_names_a_plain_server_and_the_way_to_the_proxy() {
    let dev = Dev::start().await;
    let server = &dev.primaries[0];
    for line in ["run job -- true", "run job --wait 5s -- true", "lock job", "unlock job token"] {
        let output = Command::new(PROXY).args(line.split(' ')).env("REDLOCK_PROXY_URL", server).output().await;
        let error = String::from_utf8(output.expect("the proxy's own binary runs").stderr).expect("it is text");
        assert!(error.contains(server) && error.contains("--via"), "{line}: {error}");
    }
}

#[tokio::test]
async fn dev_serves_the_status_page_that_it_prints() {
    let dev = Dev::start().await;
    let page = dev.printed.lines().find_map(|line| line.split_once("http://")?.1.strip_suffix('/'));
    let page = page.unwrap_or_else(|| panic!("no page in:\n{}", dev.printed));
    assert!(get(page, "/").await.headers.contains("text/html"));
    get_until(page, "/ready", |answer| answer.status == 200).await;
}

#[tokio::test]
async fn no_server_outlives_a_dev_that_is_killed() {
    let mut dev = Dev::start().await;
    let connections = dev.connections().await;
    dev.stop_with(Signal::KILL).await;
    gone(connections).await;
}

#[tokio::test]
async fn next_dev_removes_only_the_folder_of_a_killed_one() {
    let temporary = tempfile::tempdir().expect("a temporary folder");
    let others = ["redlock-proxy-dev-notes.txt", "redlock-proxy-demo"].map(|name| temporary.path().join(name));
    fs::write(&others[0], "").expect("a file");
    fs::create_dir(&others[1]).expect("a folder");
    let link = temporary.path().join("redlock-proxy-dev-link");
    symlink(&others[1], &link).expect("a link");

    let (running, mut killed) = (Dev::start_in(temporary.path()).await, Dev::start_in(temporary.path()).await);
    killed.stop_with(Signal::KILL).await;
    assert!(killed.folder.is_dir());
    let next = Dev::start_in(temporary.path()).await;
    assert!(!killed.folder.exists());
    for kept in [&running.folder, &next.folder, &others[0], &others[1], &link] {
        assert!(kept.exists(), "{kept:?}");
    }
}

#[tokio::test]
async fn sigint_and_sigterm_leave_no_server_and_no_folder() {
    for signal in [Signal::INT, Signal::TERM] {
        let mut dev = Dev::start().await;
        assert!(dev.folder.is_dir());
        let connections = dev.connections().await;
        assert!(dev.stop_with(signal).await.success(), "{signal:?}");
        gone(connections).await;
        assert!(!dev.folder.exists(), "{signal:?}");
    }
}

#[tokio::test]
async fn dev_reports_a_lost_primary_and_keeps_locking() {
    let mut dev = Dev::start().await;
    // `dev` prints its addresses before it connects, and a new set begins only with all of its primaries.
    let all_vote = async || lines_of(&dev, &["INFO", "redlock"]).await.iter().any(|line| line == "primaries_voting:3");
    eventually(all_vote, "every primary to vote").await;
    let (victim, port) = dev.primaries[1].rsplit_once(':').map(|(_, port)| (&dev.primaries[1], port)).expect("a port");
    redis_cli(port.parse().expect("a number"), &["SHUTDOWN", "NOSAVE"]).await;
    loop {
        let line = timeout(TIMEOUT, dev.log.next_line()).await.expect("it is reported").expect("the log is text");
        let line = line.expect("dev keeps running");
        if line.contains("primary 2 has ended") {
            assert!(line.contains(victim.as_str()), "{line}");
            break;
        }
    }
    assert_eq!(lines_of(&dev, &["RLOCK", "job", "30000"]).await.len(), 2);
}

#[tokio::test]
async fn a_server_on_all_addresses_keeps_its_port_on_macos() {
    let script = r#"
        ip link set lo up
        redis-server --save '' --dir "$TMPDIR" > /dev/null &
        until redis-cli PING > /dev/null 2>&1; do sleep 0.02; done
        read -r line < <("$0" dev) && echo "$line""#;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let environment = [("LD_PRELOAD", macos::emulation()), ("TMPDIR", folder.path().to_str().expect("UTF-8"))];

    // The PID namespace kills the servers when the shell exits.
    let arguments = ["--map-root-user", "--net", "--pid", "--fork", "--kill-child", "bash", "-c", script, PROXY];
    let output = run_program("unshare", &arguments, &environment).await;
    assert_eq!(String::from_utf8_lossy(&output.stdout), "6379 is taken, using 6380\n", "{output:?}");
}
