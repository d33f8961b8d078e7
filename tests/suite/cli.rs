//! The command line: exit codes, stdout and stderr, `ping`, startup and signals.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::os::unix::net::UnixListener;
use std::process::{Child, Command, Output, Stdio};
use std::thread::{self, JoinHandle};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

fn program(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_redlock-proxy"));
    command.args(arguments).env_clear().stdin(Stdio::null());
    command
}

fn run(arguments: &[&str]) -> (Option<i32>, String, String) {
    let Output { status, stdout, stderr } = program(arguments).output().expect("the program starts");
    let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
    (status.code(), text(stdout), text(stderr))
}

#[test]
fn help_and_version_go_to_stdout() {
    let (code, stdout, stderr) = run(&["--version"]);
    assert_eq!(
        (code, stdout.as_str(), stderr.as_str()),
        (Some(0), concat!("redlock-proxy ", env!("CARGO_PKG_VERSION"), "\n"), "")
    );
    let (code, stdout, stderr) = run(&["--help"]);
    assert_eq!((code, stderr.as_str()), (Some(0), ""));
    for word in ["--config", "--listen", "--primary", "--log-level", "--log-format", "--set", "check", "ping", "dev"] {
        assert!(stdout.contains(word), "{word} in {stdout}");
    }
    assert!(!stdout.contains("exec-primary"), "{stdout}");
    for subcommand in ["check", "ping", "dev"] {
        assert_eq!(run(&[subcommand, "--help"]).0, Some(0), "{subcommand}");
    }
}

#[test]
fn usage_error_exits_with_64_and_goes_to_stderr() {
    for wrong in [
        &["--no-such-flag"][..],
        &["no-such-command"],
        &["--set", "attempts"],
        &["--set", "=3"],
        &["--config"],
        &["--primary", "a:1", "check"],
        &["check", "--log-level", "info", "--log-level", "warn"],
        &["ping", "localhost"],
        &["ping", "redis://localhost/3"],
        &["dev", "--primaries", "10"],
    ] {
        let (code, stdout, stderr) = run(wrong);
        assert_eq!((code, stdout.as_str()), (Some(64), ""), "{wrong:?}");
        assert!(!stderr.is_empty(), "{wrong:?}");
    }
}

#[test]
fn a_closed_stderr_changes_no_exit_status() {
    for (arguments, status) in [(&["check", "--primary", "nowhere"][..], 78), (&["ping", "localhost"], 64)] {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        let ended = program(arguments).stderr(writer).status().expect("the program starts");
        assert_eq!(ended.code(), Some(status), "{arguments:?}");
    }
}

/// Serves one connection from a script of (expected request, reply) pairs. Returns any data received after the last
/// one.
fn answer(mut stream: impl Read + Write, script: &[(&str, &str)]) -> String {
    for (request, reply) in script {
        let mut bytes = vec![0; request.len()];
        stream.read_exact(&mut bytes).expect("the whole request");
        assert_eq!(String::from_utf8_lossy(&bytes), *request);
        stream.write_all(reply.as_bytes()).expect("the reply");
    }
    let mut rest = String::new();
    // A read error means that the peer is gone, which is equivalent to EOF here.
    let _ = stream.read_to_string(&mut rest);
    rest
}

/// Starts a mock proxy that follows `script`, a list of (expected request, reply) pairs. Returns its address and its
/// thread.
fn scripted(script: &'static [(&str, &str)]) -> (String, JoinHandle<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("the socket is bound").to_string();
    (address, thread::spawn(move || answer(listener.accept().expect("a connection").0, script)))
}

const PING: &str = "*1\r\n$4\r\nPING\r\n";
const INFO: &str = "*2\r\n$4\r\nINFO\r\n$7\r\nredlock\r\n";
const HEALTHY: &str = "$32\r\nmode:relay\r\nready:1\r\nupstream:up\r\n";

#[test]
fn ping_treats_any_reply_as_alive() {
    for (script, expected) in [
        (&[(INFO, HEALTHY)], "PONG\n"),
        (&[(INFO, "-NOAUTH Authentication required.\r\n")], "NOAUTH Authentication required.\n"),
        (&[(INFO, "-ERR a\x1b[31mb\r\n")], "ERR a[31mb\n"),
    ] {
        let (address, proxy) = scripted(script);
        assert_eq!(run(&["ping", &address]), (Some(0), expected.to_owned(), String::new()));
        assert_eq!(proxy.join().expect("the script fits"), "");
    }
}

#[test]
fn ping_sends_auth_first_if_given_a_password() {
    const WRONG: &[(&str, &str)] = &[("*2\r\n$4\r\nAUTH\r\n$4\r\npass\r\n", "-WRONGPASS no\r\n")];
    const USER: &[(&str, &str)] = &[("*3\r\n$4\r\nAUTH\r\n$2\r\nme\r\n$4\r\np@ss\r\n", "+OK\r\n"), (INFO, HEALTHY)];
    let (address, proxy) = scripted(USER);
    assert_eq!(run(&["ping", &format!("redis://me:p%40ss@{address}")]).1, "PONG\n");
    assert_eq!(proxy.join().expect("the script fits"), "");
    for (flags, expected) in [(&[][..], (Some(0), "WRONGPASS no\n")), (&["--ready"], (Some(69), ""))] {
        let (address, proxy) = scripted(WRONG);
        let (code, stdout, stderr) = run(&[&["ping", &format!("redis://:pass@{address}")], flags].concat());
        assert_eq!((code, stdout.as_str()), expected);
        assert!(!stderr.contains("pass@"), "{stderr}");
        assert_eq!(proxy.join().expect("the script fits"), "");
    }
}

#[test]
fn ping_reaches_a_unix_socket() {
    let folder = TempDir::new().expect("a folder");
    let path = folder.path().join("socket");
    let listener = UnixListener::bind(&path).expect("the socket is bound");
    let proxy = thread::spawn(move || answer(listener.accept().expect("a connection").0, &[(INFO, HEALTHY)]));
    assert_eq!(run(&["ping", &format!("unix:{}", path.display())]).1, "PONG\n");
    proxy.join().expect("the script fits");
}

#[test]
fn ping_without_a_reply_exits_with_69() {
    let free = format!("127.0.0.1:{}", support::free_port());
    let (code, stdout, stderr) = run(&["ping", &free]);
    assert_eq!((code, stdout.as_str()), (Some(69), ""));
    assert!(stderr.starts_with(&format!("no answer from {free}: ")), "{stderr}");

    // The connection succeeds, but no reply arrives.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = silent.local_addr().expect("the socket is bound").to_string();
    let (code, stdout, stderr) = run(&["ping", &address]);
    assert_eq!((code, stdout.as_str()), (Some(69), ""));
    assert_eq!(stderr, format!("no answer from {address} within 1000 ms\n"));

    for reply in [&[(INFO, "HTTP/1.1 400 Bad Request\r\n")], &[(INFO, "$99999999999\r\n")], &[(INFO, "\r\n")]] {
        let (address, proxy) = scripted(reply);
        let (code, stdout, stderr) = run(&["ping", &address]);
        assert_eq!((code, stdout.as_str()), (Some(69), ""));
        assert!(stderr.contains("is not valid Redis protocol"), "{stderr}");
        proxy.join().expect("the script fits");
    }
}

/// The `locks` and `primaries` subcommands allow a minute for their requests, but must detect an unresponsive proxy
/// within a second.
#[test]
fn unresponsive_proxy_times_out_after_a_second() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = silent.local_addr().expect("the socket is bound").to_string();
    for subcommand in [&["locks"][..], &["primaries"], &["primaries", "apply"]] {
        let (code, _, stderr) = run(&[subcommand, &[&address]].concat());
        assert_eq!(code, Some(69), "{subcommand:?}");
        assert!(stderr.contains("no answer") && stderr.contains("within 1 s"), "{subcommand:?}: {stderr}");
    }
}

#[test]
fn ping_ready_checks_that_a_quorum_can_vote() {
    const READY: &[(&str, &str)] = &[(INFO, HEALTHY)];
    let (address, _proxy) = scripted(READY);
    assert_eq!(run(&["ping", &address, "--ready"]), (Some(0), "PONG\n".to_owned(), String::new()));
    for (info, expected) in [
        ("$9\r\nready:0\r\n\r\n", "INFO redlock says ready:0"),
        ("$10\r\nready:10\r\n\r\n", "INFO redlock says ready:10"),
        ("$9\r\nalready:1\r\n", "is this a redlock-proxy?"),
        ("-ERR unknown command\r\n", "ERR unknown command"),
    ] {
        let script = Box::leak(Box::new([(INFO, info)]));
        let (address, _proxy) = scripted(script);
        let (code, stdout, stderr) = run(&["ping", &address, "--ready"]);
        assert_eq!((code, stdout.as_str()), (Some(69), ""), "{info:?}");
        assert!(stderr.starts_with(&format!("{address} is not ready: ")) && stderr.contains(expected), "{stderr}");
    }
}

#[test]
fn ping_upstream_requires_a_reply_from_the_upstream() {
    for (script, expected) in [
        (&[(INFO, HEALTHY), (PING, "+PONG\r\n")][..], None),
        // NOAUTH counts as a reply, whether the proxy or the upstream requires the password.
        (&[(INFO, HEALTHY), (PING, "-NOAUTH Authentication required.\r\n")], None),
        (&[(INFO, HEALTHY), (PING, "-UPSTREAMDOWN a:1: connection refused\r\n")], Some("UPSTREAMDOWN a:1")),
        (&[(INFO, HEALTHY), (PING, "")], Some("the upstream does not answer")),
        (&[(INFO, "$15\r\nupstream:down\r\n\r\n")], Some("INFO redlock says upstream:down")),
        (&[(INFO, "$15\r\nupstream:none\r\n\r\n")], Some("it has no upstream")),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("the socket is bound").to_string();
        let proxy = thread::spawn(move || {
            let mut stream = listener.accept().expect("a connection").0;
            for (request, reply) in script {
                stream.read_exact(&mut vec![0; request.len()]).expect("the whole request");
                stream.write_all(reply.as_bytes()).expect("the reply");
            }
        });
        let (code, stdout, stderr) = run(&["ping", &address, "--upstream"]);
        match expected {
            None => assert_eq!((code, stdout.as_str(), stderr.as_str()), (Some(0), "PONG\n", "")),
            Some(reason) => assert!(code == Some(69) && stdout.is_empty() && stderr.contains(reason), "{stderr}"),
        }
        proxy.join().expect("the script fits");
    }
}

#[test]
fn address_in_use_exits_with_69() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = taken.local_addr().expect("the socket is bound").to_string();
    let (code, stdout, stderr) = run(&["--primary", "127.0.0.1:1", "--listen", &address]);
    assert_eq!((code, stdout.as_str()), (Some(69), ""));
    assert!(stderr.contains(&address), "{stderr}");
}

/// A running proxy process, which is killed on drop.
struct Running {
    child: Child,
    stderr: BufReader<std::process::ChildStderr>,
    _folder: TempDir,
}

impl Running {
    /// Starts the proxy and waits until it logs its listening address. Also returns the lines logged so far.
    fn start(arguments: &[&str]) -> (Self, Vec<String>) {
        let folder = TempDir::new().expect("a folder");
        let socket = folder.path().join("socket").display().to_string();
        let address = format!("unix:{socket}");
        let mut command = program(arguments);
        command.args(["--primary", "127.0.0.1:1", "--listen", &address]).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the program starts");
        let mut stderr = BufReader::new(child.stderr.take().expect("the stream is piped"));
        let mut lines: Vec<String> = Vec::new();
        while !lines.last().is_some_and(|line| line.contains(&socket)) {
            let mut line = String::new();
            assert_ne!(stderr.read_line(&mut line).expect("UTF-8"), 0, "it ended: {lines:?}");
            lines.push(line);
        }
        (Self { child, stderr, _folder: folder }, lines)
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("our own child");
    }

    /// Waits for the process to exit. Returns its exit code, its stdout and the rest of its log.
    fn end(mut self) -> (Option<i32>, String, String) {
        let (mut stdout, mut stderr) = (String::new(), String::new());
        self.stderr.read_to_string(&mut stderr).expect("UTF-8");
        self.child.stdout.take().expect("the stream is piped").read_to_string(&mut stdout).expect("UTF-8");
        (self.child.wait().expect("our own child").code(), stdout, stderr)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // The process has already exited unless the test failed.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn sigterm_and_sigint_exit_with_0_and_a_last_log_line() {
    for (signal, name) in [(Signal::TERM, "SIGTERM"), (Signal::INT, "SIGINT")] {
        let (proxy, _) = Running::start(&[]);
        proxy.signal(signal);
        let (code, stdout, stderr) = proxy.end();
        assert_eq!((code, stdout.as_str()), (Some(0), ""));
        assert!(stderr.contains(name), "{stderr}");
        assert!(stderr.ends_with("shut down\n"), "{stderr}");
    }
}

#[test]
fn sighup_is_logged_and_does_not_stop_the_proxy() {
    let (mut proxy, _) = Running::start(&[]);
    proxy.signal(Signal::HUP);
    let mut line = String::new();
    while !line.contains("SIGHUP") {
        line.clear();
        assert_ne!(proxy.stderr.read_line(&mut line).expect("UTF-8"), 0, "it ended");
    }
    proxy.signal(Signal::TERM);
    assert_eq!(proxy.end().0, Some(0));
}

#[test]
fn json_log_includes_configuration_warnings() {
    let (proxy, lines) = Running::start(&["--log-format", "json"]);
    proxy.signal(Signal::TERM);
    let rest = proxy.end().2;
    assert!(lines.concat().contains("one primary gives no redundancy"), "{lines:?}");
    for line in lines.iter().map(String::as_str).chain(rest.lines()) {
        let line = line.trim_end();
        assert!(line.starts_with("{\"timestamp\":\"") && line.ends_with('}'), "{line}");
    }
    // No colours in a pipe.
    let (proxy, lines) = Running::start(&["--set", "worker_threads=1"]);
    proxy.signal(Signal::TERM);
    assert!(!format!("{}{}", lines.concat(), proxy.end().2).contains('\x1b'));
}

#[test]
fn log_level_filters_out_lower_levels() {
    let (code, _, stderr) = {
        let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = taken.local_addr().expect("the socket is bound").to_string();
        run(&["--primary", "127.0.0.1:1", "--listen", &address, "--log-level", "error"])
    };
    assert_eq!(code, Some(69));
    assert!(stderr.contains("ERROR") && !stderr.contains("WARN"), "{stderr}");
}

/// Returns what the program has printed as its reason for failing.
fn refusal_of(arguments: &[&str]) -> String {
    let output = std::process::Command::new(crate::common::PROXY).args(arguments).output().expect("it starts");
    assert!(!output.status.success(), "{arguments:?}");
    String::from_utf8(output.stderr).expect("it is text")
}

#[test]
fn subcommands_refuse_a_database_in_the_proxys_url() {
    for subcommand in ["locks", "primaries", "lock job", "run job -- true"] {
        let mut arguments: Vec<&str> = subcommand.split(' ').collect();
        arguments.insert(1, "--via=redis://127.0.0.1:1/1");
        let refusal = refusal_of(&arguments);
        assert!(refusal.contains("remove the database"), "{subcommand}: {refusal}");
    }
}

#[test]
fn a_trusted_certificate_and_a_huge_pem_file_are_refused() {
    let trusted = "-----BEGIN TRUSTED CERTIFICATE-----\nAAAA\n-----END TRUSTED CERTIFICATE-----\n";
    for (text, cause) in [(trusted.to_owned(), "TRUSTED CERTIFICATE"), ("\n".repeat(17 << 20), "larger than")] {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, text).expect("it is writable");
        let primary = format!("rediss://127.0.0.1:1?ca_file={}", file.path().display());
        let refusal = refusal_of(&["check", "--primary", &primary]);
        assert!(refusal.contains(cause), "{refusal}");
    }
}

#[test]
fn no_color_disables_the_colours_of_the_log_on_a_terminal() {
    // Prints the first line that a program writes to a terminal. The options of `script` differ between systems.
    const FIRST_LINE: &str = "\
import os, subprocess, sys
screen, terminal = os.openpty()
program = subprocess.Popen(sys.argv[1:], stderr=terminal)
os.close(terminal)
try:
    sys.stdout.buffer.write(open(screen, 'rb').readline())
finally:
    program.kill()
    program.wait()";

    for (no_color, is_coloured) in [("", true), ("1", false)] {
        let folder = TempDir::new().expect("a temporary folder");
        let primary = format!("unix://{}/absent", folder.path().display());
        let output = Command::new("python3")
            .args(["-c", FIRST_LINE, env!("CARGO_BIN_EXE_redlock-proxy")])
            .args(["--listen", "127.0.0.1:0", "--primary", &primary])
            .env("NO_COLOR", no_color)
            .output()
            .expect("python3 is installed");

        let line = String::from_utf8_lossy(&output.stdout);
        assert!(line.contains("redlock_proxy"), "{output:?}");
        assert_eq!(line.contains('\x1b'), is_coloured, "{line:?}");
    }
}
