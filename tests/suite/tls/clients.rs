//! TLS between clients and the proxy.

use std::fs;
use std::process::Stdio;

use support::{
    Authority, ByteClient, Identity, Kind, Proxy, Value, eventually, free_port, run_program, shared, unique_key,
};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;

use crate::common::texts::{error, reason};
use crate::common::{LONGEST_TTL, PROXY, outlive, patient, start};

const CLIENTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/suite/clients");

/// Starts a proxy with an additional TLS listener, with `options` appended to its URL. Returns the proxy and the TLS
/// port.
pub(super) async fn proxy(identity: &Identity, options: &str) -> (Proxy, u16) {
    // With large buffers, the proxy keeps reading from a client that does not read its replies.
    let settings = [("limits.buffer_bytes", 16_777_216), ("limits.output_buffer_bytes", 1_073_741_824)];
    let port = free_port();
    let Identity { cert_file, key_file } = identity;
    let listen = format!("rediss://127.0.0.1:{port}/?cert_file={cert_file}&key_file={key_file}{options}");
    let primaries = shared(Kind::any(), 3).await.addresses();
    (start(patient(primaries).set_all(&settings).argument("--listen").argument(listen)).await, port)
}

/// Runs redis-cli over TLS, and returns its stdout and stderr.
pub(super) async fn redis_cli(port: u16, options: &[&str], command: &[&str]) -> String {
    let port = port.to_string();
    let arguments = [&["-e", "-h", "127.0.0.1", "-p", &port, "--tls"], options, command].concat();
    let output = run_program("redis-cli", &arguments, &[]).await;
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

#[tokio::test]
async fn clients_lock_over_tls_with_client_certificates() {
    let authority = Authority::new();
    let identity = authority.issue("server", &["127.0.0.1", "localhost"]);
    let (ca, own) = (authority.ca_file(), authority.issue("client", &["client.example"]));
    let (proxy, port) = proxy(&identity, &format!("&client_ca_file={ca}")).await;
    let with_own = ["--cacert", &ca, "--cert", &own.cert_file, "--key", &own.key_file];
    let key = unique_key("tls");
    let granted = redis_cli(port, &with_own, &["RLOCK", &key, LONGEST_TTL]).await;
    assert_eq!(granted.lines().next().map(str::len), Some(40), "{granted}");

    let environment = [("TLS_CA", ca.as_str()), ("TLS_CERT", &own.cert_file), ("TLS_KEY", &own.key_file)];
    let primaries = shared(Kind::any(), 3).await;
    for (program, script, arguments) in [("python3", "lock.py", &["3"][..]), ("node", "lock.js", &[])] {
        let mut all = vec![format!("{CLIENTS}/{script}")];
        all.extend(arguments.iter().map(|&argument| argument.to_owned()));
        all.extend([port.to_string(), unique_key("library")]);
        all.extend(primaries.iter().map(|server| server.port().to_string()));
        let output = run_program(program, &all, &environment).await;
        assert!(output.status.success() && output.stdout.ends_with(b"done\n"), "{script}: {output:?}");
    }

    let url = format!("rediss://127.0.0.1:{port}/?ca_file={ca}&cert_file={}&key_file={}", own.cert_file, own.key_file);
    let ping = run_program(PROXY, &["ping", "--ready", &url], &[]).await;
    assert_eq!(ping.stdout, b"PONG\n", "{ping:?}");
    let table = run_program(PROXY, &["primaries", "--accept", "no_refill", &url], &[]).await;
    assert!(table.status.success(), "{table:?}");
    let run = run_program(PROXY, &["run", "--via", &url, &unique_key("run"), "--", "echo", "done"], &[]).await;
    assert_eq!(run.stdout, b"done\n", "{run:?}");

    // Clients without a certificate or without TLS are rejected.
    assert_eq!(proxy.counter("tls_failures").await, 0);
    let without = redis_cli(port, &["--cacert", &ca], &["PING"]).await;
    assert!(!without.contains("PONG"), "{without}");
    let mut plain = ByteClient::connect(format!("127.0.0.1:{port}")).await;
    assert!(plain.call(&["PING"]).await.is_error_with("ERR TLS is spoken here"));
    eventually(async || proxy.counter("tls_failures").await == 2, "both failures to be counted").await;
}

#[tokio::test]
async fn renewed_certificates_apply_to_new_connections() {
    let (previous, next) = (Authority::new(), Authority::new());
    let identity = previous.issue("server", &["127.0.0.1"]);
    let (proxy, port) = proxy(&identity, "").await;
    let mut command = Command::new("redis-cli");
    command.args(["-h", "127.0.0.1", "-p", &port.to_string(), "--tls", "--cacert", &previous.ca_file()]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut client = command.spawn().expect("redis-cli is installed: run `make setup`");
    let (mut input, output) =
        (client.stdin.take().expect("the stream is piped"), client.stdout.take().expect("the stream is piped"));
    let mut lines = BufReader::new(output).lines();
    input.write_all(b"PING\n").await.expect("it reads");
    assert_eq!(lines.next_line().await.expect("text").as_deref(), Some("PONG"));

    let renewed = next.issue("server", &["127.0.0.1"]);
    fs::copy(&renewed.cert_file, &identity.cert_file).expect("the copy succeeds");
    fs::copy(&renewed.key_file, &identity.key_file).expect("the copy succeeds");
    proxy.wait_for_log("certificates reloaded").await;
    assert_eq!(redis_cli(port, &["--cacert", &next.ca_file()], &["PING"]).await, "PONG\n");
    assert!(!redis_cli(port, &["--cacert", &previous.ca_file()], &["PING"]).await.contains("PONG"));
    // The existing connection keeps working.
    input.write_all(b"ECHO still\n").await.expect("it reads");
    assert_eq!(lines.next_line().await.expect("text").as_deref(), Some("still"));
}

#[tokio::test]
async fn a_slow_reader_gets_no_stale_validity_over_tls() {
    const TTL: &str = "2000";
    let authority = Authority::new();
    let (proxy, port) = proxy(&authority.issue("server", &["127.0.0.1"]), "").await;
    let (key, fleet) = (unique_key("slow"), shared(Kind::any(), 3).await);
    let mut command = Command::new("python3");
    command.args([&format!("{CLIENTS}/slow.py"), &port.to_string(), &authority.ca_file(), &key, TTL]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut client = command.spawn().expect("python3 is installed: run `make setup`");
    let (mut input, output) =
        (client.stdin.take().expect("the stream is piped"), client.stdout.take().expect("the stream is piped"));
    let mut lines = BufReader::new(output).lines();
    assert_eq!(lines.next_line().await.expect("text").as_deref(), Some("sent"));
    eventually(async || proxy.counter("rlock_granted").await == 1, "the lock to be won").await;
    outlive(&fleet[0], TTL).await;
    input.write_all(b"\n").await.expect("it reads");
    let reply = lines.next_line().await.expect("text").unwrap_or_default();
    assert!(reply.starts_with("-NOQUORUM") && reply.contains(reason::TOO_LATE), "{reply}");
    assert_eq!(proxy.counter("rlock_too_late").await, 1);
    assert_eq!(proxy.command(&["RUNLOCK", &key, "none"]).await, Value::Integer(0));
}

#[tokio::test]
async fn sighup_reads_certificates_again() {
    let authority = Authority::new();
    let (proxy, port) = proxy(&authority.issue("server", &["127.0.0.1"]), "").await;
    let successor = Authority::new();
    let renewed = successor.issue("server", &["127.0.0.1"]);
    for (from, to) in [("server.pem", renewed.cert_file), ("server.key", renewed.key_file)] {
        fs::copy(to, authority.folder().join(from)).expect("a file can be written");
    }
    proxy.hang_up();
    proxy.wait_for_log("certificates reloaded").await;
    let reply =
        redis_cli(port, &["--cacert", &successor.ca_file()], &["RLOCK", &unique_key("renewed"), "nonsense"]).await;
    assert!(reply.contains(error::NOT_AN_INTEGER), "{reply}");
}
