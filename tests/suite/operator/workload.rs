//! An application that holds locks of every kind, and keeps taking others. It fails at the first sign of an outage.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use support::resp::encode_command;
use support::{ByteClient, Proxy, TIMEOUT, Value, eventually, unique_key};
use tokio::task::JoinHandle;

use crate::common::granted;
use crate::common::texts::error;

const KINDS: [&str; 4] = ["FENCE", "OWNER me", "SHARED", "PERMITS 1"];

pub(super) struct Workload {
    shared: Arc<Shared>,
    task: JoinHandle<()>,
}

struct Shared {
    proxies: Vec<String>,
    /// The commands that must succeed on each new connection.
    greeting: Mutex<&'static [&'static str]>,
    rounds: AtomicUsize,
}

impl Workload {
    pub(super) async fn start(proxies: &[Proxy], greeting: &'static [&'static str]) -> Self {
        let proxies = proxies.iter().map(Proxy::address).collect();
        let shared = Arc::new(Shared { proxies, greeting: greeting.into(), rounds: 0.into() });
        let workload = Self { task: tokio::spawn(Arc::clone(&shared).run()), shared };
        workload.is_served().await;
        workload
    }

    pub(super) async fn greet_with(&self, greeting: &'static [&'static str]) {
        *self.shared.greeting.lock().expect("it is not poisoned") = greeting;
        self.is_served().await;
    }

    /// Waits for several complete rounds of grants and renewals.
    pub(super) async fn is_served(&self) {
        let enough = self.shared.rounds.load(Relaxed) + 3;
        eventually(async || self.task.is_finished() || self.shared.rounds.load(Relaxed) >= enough, "grants").await;
        assert!(!self.task.is_finished(), "the application has met an outage");
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Shared {
    async fn run(self: Arc<Self>) {
        let mut held = Vec::new();
        for kind in KINDS {
            let key = unique_key("held");
            held.push((self.ask(&format!("RLOCK {key} 30000 {kind}")).await.items()[0].text(), key));
        }
        loop {
            join_all(held.iter().map(|(token, key)| self.renew_and_take(key, token))).await;
            self.rounds.fetch_add(1, Relaxed);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn renew_and_take(&self, key: &str, token: &str) {
        let renewed = self.ask(&format!("REXTEND {key} {token} 30000")).await;
        assert!(matches!(renewed, Value::Integer(_)), "{key} is lost: {renewed:?}");
        let key = unique_key("taken");
        let lock = granted(&self.ask(&format!("RLOCK {key} 30000 OWNER me")).await);
        let release = format!("RUNLOCK {key} {}", lock.token);
        let retries = async { while self.ask(&release).await.is_error() {} };
        tokio::time::timeout(TIMEOUT, retries).await.unwrap_or_else(|_| panic!("{release} gets no verdict"));
    }

    /// Moves on from a proxy that is stopping. The second pass covers a restart that moves on too.
    async fn ask(&self, line: &str) -> Value {
        for proxy in self.proxies.iter().chain(&self.proxies) {
            if let Some(reply) = self.ask_at(proxy, line).await {
                return reply;
            }
        }
        panic!("no proxy serves {line}");
    }

    async fn ask_at(&self, proxy: &str, line: &str) -> Option<Value> {
        let greeting = *self.greeting.lock().expect("it is not poisoned");
        let (mut client, mut last) = (ByteClient::try_connect(proxy).await.ok()?, None);
        for line in greeting.iter().chain([&line]) {
            client.try_send_raw(encode_command(&line.split(' ').collect::<Vec<_>>())).await.ok()?;
            last = match client.try_read_reply().await.ok()? {
                Value::Error(error) if error == error::SHUTTING_DOWN => return None,
                // A release that is in flight while the voters change has no verdict, and the manual says to repeat it.
                reply if line.starts_with("RUNLOCK") && reply.is_error_with("NOQUORUM") => Some(reply),
                Value::Error(error) => panic!("{line}: {error}"),
                reply => Some(reply),
            };
        }
        last
    }
}
