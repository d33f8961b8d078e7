//! The servers and proxies that the programs use, and the variables that name them.

use std::path::PathBuf;

use support::relay::Relay;
use support::servers::{Fleet, Kind, Server, ServerOptions};
use support::{Authority, Identity, Proxy, ProxyOptions, Value, free_port};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;

/// The environment variables of one program under test, as names and values.
pub(crate) type Environment = Vec<(String, String)>;

const PASSWORD: &str = "an upstream's password";

/// The servers and proxies that all programs in the interoperability tests share.
pub(crate) struct Stage {
    pub(crate) primaries: Fleet,
    pub(crate) proxy: Proxy,
    /// The TLS port of `proxy`, and the CA that issued its certificate.
    tls: (u16, Authority),
    /// A second proxy with the same primaries and upstream, which simulates a second host.
    pub(crate) second_proxy: Proxy,
    guarded: Proxy,
    pub(crate) upstream: Server,
    _guarded_upstream: Server,
}

impl Stage {
    /// Starts the primaries, upstreams and proxies that all programs share, including a proxy whose upstream requires a
    /// password.
    pub(crate) async fn set() -> Self {
        let kind = Kind::any();
        let primaries = Fleet::start(kind, 3).await;
        let upstream = Server::start(kind, ServerOptions::default()).await;
        let with_password = ServerOptions { password: Some(PASSWORD.into()), ..ServerOptions::default() };
        let guarded_upstream = Server::start(kind, with_password).await;
        let tls = (free_port(), Authority::new());
        let Identity { cert_file, key_file } = tls.1.issue("proxy", &["127.0.0.1"]);
        let encrypted = format!("rediss://127.0.0.1:{}/?cert_file={cert_file}&key_file={key_file}", tls.0);
        let with_tls = options(&primaries, &upstream.address()).argument("--listen").argument(encrypted);
        let proxy = Proxy::start(binary(), with_tls).await;
        let second_proxy = Proxy::start(binary(), options(&primaries, &upstream.address())).await;
        let options = options(&primaries, &guarded_upstream.address()).upstream_password(PASSWORD);
        let guarded = Proxy::start(binary(), options).await;
        Self { primaries, proxy, tls, second_proxy, guarded, upstream, _guarded_upstream: guarded_upstream }
    }

    /// Starts a proxy for the test program `name` alone, on which it can simulate upstream outages. Returns that proxy
    /// together with the program's environment variables.
    pub(crate) async fn of_one_program(&self, name: &str) -> OwnStage {
        let upstream = Relay::start(self.upstream.address());
        // The programs use different databases, which cannot share a pattern.
        let pattern = format!("{name}:*adopted:*");
        let options = options(&self.primaries, &upstream.address());
        let options = options.set_all(&[("adopt", &*pattern), ("adopt_shadows", "false"), ("upstream_down", "auto")]);
        let proxy = Proxy::start(binary(), options).await;
        // Locks work during an outage only if the upstream is known to need no password, which a lock command
        // determines.
        let known = proxy.command(&["RUNLOCK", &format!("{name}:nobody's"), "no token"]).await;
        assert!(known == Value::Integer(0), "RUNLOCK before the outage: {known:?}");
        upstream.refuse();
        upstream.cut();
        let switch = TcpListener::bind(("127.0.0.1", 0)).await.expect("a port is free");
        let switch_port = switch.local_addr().expect("it is bound").port();
        let outage_port = proxy.port();
        let turning = tokio::spawn(serve_switch(switch, upstream)).abort_handle();

        let ports: Vec<String> = self.primaries.iter().map(|primary| primary.port().to_string()).collect();
        let environment = [
            ("PROXY_PORT", self.proxy.port().to_string()),
            ("TLS_PORT", self.tls.0.to_string()),
            ("TLS_CA_FILE", self.tls.1.ca_file()),
            ("AUTH_PORT", self.guarded.port().to_string()),
            ("AUTH_PASSWORD", PASSWORD.to_owned()),
            ("OUTAGE_PORT", outage_port.to_string()),
            ("SWITCH_PORT", switch_port.to_string()),
            ("PRIMARY_PORTS", ports.join(" ")),
            ("UPSTREAM_PORT", self.upstream.port().to_string()),
            ("KEY_PREFIX", format!("{name}:")),
        ];
        let environment = environment.map(|(name, value)| (name.to_owned(), value)).to_vec();
        OwnStage { environment, _outage_proxy: proxy, turning }
    }
}

/// The fixture of one test program: its environment variables, and a dedicated proxy whose upstream it can cut off and
/// restore.
pub(crate) struct OwnStage {
    pub(crate) environment: Environment,
    _outage_proxy: Proxy,
    turning: AbortHandle,
}

impl Drop for OwnStage {
    fn drop(&mut self) {
        self.turning.abort();
    }
}

/// Returns the path of the proxy's binary, which is in the same directory as the running test program.
pub(crate) fn binary() -> PathBuf {
    let own = std::env::current_exe().expect("this program has a path");
    let binary = own.with_file_name("redlock-proxy");
    assert!(binary.is_file(), "{} is not there: run `cargo build`, or `make interop`", binary.display());
    binary
}

/// Runs `redlock-proxy adopt list` against `proxy`, and returns its output: as an error, unless it exits with 0.
pub(crate) async fn adopt_list(proxy: &Proxy) -> Result<String, String> {
    let mut command = tokio::process::Command::new(binary());
    let output = command.args(["adopt", "list", "--via", &proxy.address()]).output().await.expect("it starts");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

pub(crate) fn options(primaries: &Fleet, upstream: &str) -> ProxyOptions {
    // Long timeouts, because building the clients slows the machine down.
    let patient =
        ProxyOptions::new(primaries.addresses()).set("node_timeout_ms", 3_000).set("silence_timeout_ms", 10_000);
    // Keep the connection open during an outage, even for a library that would reconnect.
    let patient = patient.set("upstream_down", "error");
    patient.argument("--upstream").argument(upstream).await_ready()
}

/// Serves a control port through which a program simulates upstream outages: the line `down` cuts the upstream off, and
/// `up` restores it. Each is answered with `ok`.
async fn serve_switch(switch: TcpListener, upstream: Relay) {
    while let Ok((mut stream, _)) = switch.accept().await {
        // A program that disconnects early reports its own failure.
        let _ = apply_switch_commands(&mut stream, &upstream).await;
    }
}

async fn apply_switch_commands(stream: &mut TcpStream, upstream: &Relay) -> std::io::Result<()> {
    let (reader, mut writer) = stream.split();
    let mut lines = BufReader::new(reader).lines();
    while let Some(line) = lines.next_line().await? {
        match line.trim_end() {
            "up" => upstream.accept(),
            "down" => {
                upstream.refuse();
                upstream.cut();
            }
            other => {
                writer.write_all(format!("error: {other:?} is neither up nor down\n").as_bytes()).await?;
                continue;
            }
        }
        writer.write_all(b"ok\n").await?;
    }
    Ok(())
}
