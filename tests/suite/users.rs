//! Users may lock, inspect and break only the lock names that their rights cover.

use std::fs;
use std::path::PathBuf;

use support::{ByteClient, Fleet, Kind, Proxy, Server, ServerOptions, Value, eventually};
use tempfile::TempDir;

use crate::common::texts::error;
use crate::common::{patient, start};

mod escalation;
mod operators;
mod reload;
mod table;
mod upstream_identity;

/// The password of every user, unless a test says otherwise.
const PASSWORD: &str = "hidden";

/// Two teams, which may each lock and inspect their own names, and an operator who may do everything except lock.
const TEAMS: &str = "
  - {name: red, password: hidden, lock: ['lock:red:*'], inspect: ['lock:red:*'], relay: true}
  - {name: blue, password: hidden, lock: ['lock:blue:*'], inspect: ['lock:blue:*'], relay: true}
  - {name: ops, password: hidden, inspect: ['*'], break: ['*'], admin: true}
";

/// The user `default` without any rights, as which the harness reads `INFO`.
const HARNESS: &str = "  - {name: default, password: hidden}\n";

/// Whether a test's proxy has an upstream. The proxy reads requests along a different path in each case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    LocksOnly,
    /// The proxy has an upstream, and adopts the keys `lock:*`.
    Relaying,
}

const MODES: [Mode; 2] = [Mode::LocksOnly, Mode::Relaying];

/// A proxy with a configuration file, and servers of its own.
struct Site {
    proxy: Proxy,
    primaries: Fleet,
    upstream: Option<Server>,
    folder: TempDir,
}

impl Site {
    /// Starts a proxy whose `users` are the list entries in `users`, and the harness's user.
    async fn start(mode: Mode, users: &str) -> Self {
        Self::with_file(mode, &with_harness(users), Some(PASSWORD)).await
    }

    /// Starts a proxy with the configuration `text`. The harness authenticates with `password`, if there is one.
    async fn with_file(mode: Mode, text: &str, password: Option<&str>) -> Self {
        let folder = TempDir::new().expect("a folder");
        fs::write(config_file(&folder), text).expect("the write succeeds");
        let primaries = Fleet::start(Kind::any(), 3).await;
        let file = config_file(&folder).display().to_string();
        let mut options = patient(primaries.addresses()).argument("--config").argument(file);
        if let Some(password) = password {
            options = options.known_password(password);
        }
        let mut upstream = None;
        if mode == Mode::Relaying {
            let server = Server::start(Kind::any(), ServerOptions::default()).await;
            options = options.set("upstream", server.address()).set("adopt", "lock:*");
            upstream = Some(server);
        }
        Self { proxy: start(options).await, primaries, upstream, folder }
    }

    /// Opens a connection without authenticating.
    async fn connect(&self) -> ByteClient {
        ByteClient::connect(self.proxy.address()).await
    }

    /// Opens a connection and authenticates as `user`.
    async fn log_in(&self, user: &str) -> ByteClient {
        let mut client = self.connect().await;
        assert_eq!(client.call(&["AUTH", user, PASSWORD]).await, Value::ok(), "{user}");
        client
    }

    /// Replaces the configuration file with `text` and reloads it. Returns what the proxy has logged meanwhile.
    async fn reload(&self, text: &str) -> String {
        fs::write(config_file(&self.folder), text).expect("the write succeeds");
        let before = self.proxy.log().len();
        self.proxy.hang_up();
        eventually(async || self.proxy.log()[before..].contains("SIGHUP: "), "the reload").await;
        self.proxy.log()[before..].to_owned()
    }

    /// Asserts that no primary has a key that matches `pattern`.
    async fn assert_no_keys(&self, pattern: &str) {
        for primary in self.primaries.iter() {
            assert_eq!(primary.command(&["KEYS", pattern]).await.items(), [], "{pattern}");
        }
    }

    fn upstream(&self) -> &Server {
        self.upstream.as_ref().expect("the proxy relays")
    }
}

fn config_file(folder: &TempDir) -> PathBuf {
    folder.path().join("redlock.yaml")
}

/// Returns a configuration file whose `users` are the harness's user and the list entries in `users`.
fn with_harness(users: &str) -> String {
    format!("users:\n{HARNESS}{users}")
}

/// Sends `lines`, inline commands separated by `; `, in one write, and returns their replies.
async fn pipeline(client: &mut ByteClient, lines: &str) -> Vec<Value> {
    client.send_raw(lines.replace("; ", "\r\n") + "\r\n").await;
    client.read_replies(lines.split("; ").count()).await
}

/// Sends one inline command and returns its reply.
async fn call(client: &mut ByteClient, line: &str) -> Value {
    pipeline(client, line).await.remove(0)
}

/// Returns the error for a `user` who lacks `right` on `key`.
fn denied(user: &str, right: &str, key: &str) -> Value {
    Value::error(error::no_permission(user, &format!("{right} the '{key}' key")))
}

/// Returns the sorted lock names in a reply to RLOCKS.
fn listed(reply: &Value) -> Vec<String> {
    let mut names: Vec<String> = reply.items().iter().map(|lock| lock.field("key").expect("a key").text()).collect();
    names.sort_unstable();
    names
}
