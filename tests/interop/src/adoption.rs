//! Checks that a single-server lock library gets its locks from the primaries when the proxy adopts its keys.
//!
//! Two hosts go through a lock's whole lifecycle while the upstream loses its data, and then again with one primary
//! down. Then they lock in the other states: pending and relayed.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::{Duration, Instant};

use support::servers::{Fleet, Kind, Server, ServerOptions};
use support::{Driver, Proxy, TIMEOUT, Value};

use crate::Failure;
use crate::programs::Program;
use crate::stage::{self, Environment};

/// The TTL of the test's locks. It is long because a library's first command may take many seconds on a busy machine.
const TTL_MS: u64 = 120_000;
/// A day, as schedulers take it. The proxy has default settings.
const EXTENDED_MS: u64 = 86_400_000;
/// The TTL of locks that must expire during the test: short enough to wait for, and a whole number of seconds for
/// libraries that count in seconds.
const SHORT_TTL_MS: u64 = 2_000;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Checks that a single-server lock library keeps its locks through the proxy when the upstream loses its data or a
/// primary is down. Returns the library's name and version.
pub(crate) async fn check(program: &Program, environment: &Environment, patience: Duration) -> Result<String, Failure> {
    let errors = tempfile::NamedTempFile::new().expect("a temporary file can be made");
    let outcome = async {
        let mut servers = Servers::start().await;
        let start = async |port: u16| {
            let mut environment = environment.clone();
            environment.retain(|(name, _)| name != "PRIMARY_PORTS");
            environment.push(("PRIMARY_PORTS".to_owned(), port.to_string()));
            let to_file = errors.as_file().try_clone().expect("a descriptor can be duplicated");
            Driver::start(&program.run, &environment, Stdio::from(to_file), patience).await
        };
        let port = servers.upstream.port();
        let mut directly = Hosts { one: start(port).await?, other: start(port).await?, patience };
        directly.lose_a_lock(&mut servers).await.map_err(|what| format!("on one server: {what}"))?;

        let port = servers.proxy.port();
        let mut hosts = Hosts { one: start(port).await?, other: start(port).await?, patience };
        let title = hosts.one.title().to_owned();
        hosts.lock_lifecycle(&mut servers, "adopted:all").await?;
        hosts.expire(&mut servers, "adopted:brief").await?;

        hosts.take("adopted:kept").await?;
        servers.primaries[0].kill();
        let without_one = async {
            hosts.keep(&mut servers, "adopted:kept").await?;
            hosts.lock_lifecycle(&mut servers, "adopted:two").await?;
            hosts.expire(&mut servers, "adopted:brief:two").await
        };
        without_one.await.map_err(|what| format!("without one primary: {what}"))?;

        // These come last, because a library may remember which commands the upstream lacks.
        for key in ["pending:only", "relayed:only"] {
            hosts.hand_over(&servers, key).await.map_err(|what| format!("on the upstream: {what}"))?;
        }
        Ok(title)
    };
    let stderr_text = || std::fs::read_to_string(errors.path()).unwrap_or_default();
    outcome.await.map_err(|what: String| Failure { what: format!("with adopted keys: {what}"), output: stderr_text() })
}

/// The servers that are dedicated to one library.
struct Servers {
    primaries: Fleet,
    upstream: Server,
    proxy: Proxy,
}

impl Servers {
    async fn start() -> Self {
        let kind = Kind::any();
        let primaries = Fleet::start(kind, 3).await;
        let upstream = Server::start(kind, ServerOptions::default()).await;
        // Some libraries prefix the lock's name.
        let options = stage::options(&primaries, &upstream.address()).set("adopt", "*adopted:*");
        let options = options.set("adopt_pending", "*pending:*");
        let proxy = Proxy::start(stage::binary(), options).await;
        Self { primaries, upstream, proxy }
    }

    /// Returns the key under which the library has stored the only lock.
    async fn key_of_the_lock(&self) -> Result<String, String> {
        let began = Instant::now();
        loop {
            // Any one primary may lack the record, for example because the previous holder's had not expired there
            // yet. Primary 0 may be down, and every majority includes one of the others.
            let mut keys = BTreeSet::new();
            for (index, primary) in self.primaries.iter().enumerate().skip(1) {
                keys.extend(primary.locks(index).await.into_iter().map(|record| record.key));
            }
            match keys.first() {
                Some(key) if keys.len() == 1 => return Ok(key.clone()),
                // The release of an earlier lock may not have reached every primary yet.
                _ if began.elapsed() < TIMEOUT => tokio::time::sleep(POLL_INTERVAL).await,
                _ => return Err(format!("there should be one lock: {keys:?}")),
            }
        }
    }

    /// Whether the upstream has the key `name`, and that is no shadow.
    async fn lives_on_upstream(&self, name: &str) -> bool {
        let contents = [self.upstream.command(&["GET", name]).await, self.upstream.command(&["HKEYS", name]).await];
        self.upstream.exists(name).await && !format!("{contents:?}").contains("redlock-proxy:shadow")
    }

    async fn ask(&self, command: &str, key: &str) -> Value {
        self.proxy.command(&[command, key]).await
    }
}

/// Two instances of the library, each with its own locks.
struct Hosts {
    one: Driver,
    other: Driver,
    patience: Duration,
}

impl Hosts {
    async fn take(&mut self, key: &str) -> Result<(), String> {
        let held = self.one.order(&format!("acquire {key} {TTL_MS}")).await?;
        expect(held.starts_with("held"), format!("acquire: {held}"))
    }

    /// Without the proxy, shows the failure that it prevents: a single server loses its data, and two hosts then hold
    /// the same lock.
    async fn lose_a_lock(&mut self, servers: &mut Servers) -> Result<(), String> {
        self.take("adopted:lost").await?;
        self.is_refused("adopted:lost").await?;
        servers.upstream.flushall().await;
        let held = self.other.order(&format!("acquire adopted:lost {TTL_MS}")).await?;
        expect(held.starts_with("held"), format!("acquire after the server lost its data: {held}"))?;
        servers.upstream.flushall().await;
        Ok(())
    }

    /// One host takes, keeps and releases a lock, and the other then gets it.
    async fn lock_lifecycle(&mut self, servers: &mut Servers, key: &str) -> Result<(), String> {
        self.take(key).await?;
        self.keep(servers, key).await?;
        let held = self.other.order(&format!("acquire {key} {TTL_MS}")).await?;
        expect(held.starts_with("held"), format!("acquire when it was released: {held}"))?;
        let released = self.other.order(&format!("release {key}")).await?;
        expect(released == "released", format!("release: {released}"))
    }

    /// Checks that a held lock is refused to the other host, even after the upstream loses its data. Then extends and
    /// releases it.
    async fn keep(&mut self, servers: &mut Servers, key: &str) -> Result<(), String> {
        self.is_refused(key).await?;
        servers.upstream.flushall().await;
        self.is_refused(key).await.map_err(|what| format!("after the upstream lost its data: {what}"))?;

        let name = servers.key_of_the_lock().await?;
        match self.one.order(&format!("extend {key} {EXTENDED_MS}")).await?.as_str() {
            "extended" => {
                let left = servers.ask("PTTL", &name).await;
                let is_longer = matches!(left, Value::Integer(left) if left > TTL_MS.cast_signed());
                expect(is_longer, format!("PTTL when it was extended: {left:?}"))?;
            }
            "unsupported" => {}
            other => return Err(format!("extend: {other}")),
        }
        expect(!servers.lives_on_upstream(&name).await, "the lock is on the upstream".into())?;
        let released = self.one.order(&format!("release {key}")).await?;
        expect(released == "released", format!("release: {released}"))
    }

    /// A lock on the upstream is taken, refused, extended and released. The other host then gets it.
    async fn hand_over(&mut self, servers: &Servers, key: &str) -> Result<(), String> {
        self.take(key).await?;
        let found = servers.upstream.command(&["KEYS", &format!("*{key}*")]).await;
        let name = found.items().first().ok_or(format!("the upstream lacks {key}"))?.text();
        expect(servers.lives_on_upstream(&name).await, format!("{name} is a shadow"))?;
        self.is_refused(key).await?;

        let answers = [
            self.one.order(&format!("extend {key} {EXTENDED_MS}")).await?,
            self.one.order(&format!("release {key}")).await?,
            self.other.order(&format!("acquire {key} {TTL_MS}")).await?,
            self.other.order(&format!("release {key}")).await?,
        ];
        let words = answers.each_ref().map(|answer| answer.split(' ').next().unwrap_or_default());
        expect(
            matches!(words, ["extended" | "unsupported", "released", "held", "released"]),
            format!("{key}: {answers:?}"),
        )
    }

    async fn is_refused(&mut self, key: &str) -> Result<(), String> {
        let refused = self.other.order(&format!("acquire {key} {TTL_MS}")).await?;
        expect(refused.starts_with("refused"), format!("acquire by another: {refused}"))
    }

    /// Checks that the other host gets an expired lock, and that the previous holder can neither extend nor release it.
    async fn expire(&mut self, servers: &mut Servers, key: &str) -> Result<(), String> {
        // On a busy machine it may have expired before the library has it.
        until_held(&mut self.one, &format!("acquire {key} {SHORT_TTL_MS}"), self.patience).await?;
        until_held(&mut self.other, &format!("acquire {key} {TTL_MS}"), self.patience).await?;
        let name = servers.key_of_the_lock().await?;
        let holder = servers.ask("GET", &name).await;
        expect(!holder.is_null(), "the acquired lock has no record".into())?;
        let extended = self.one.order(&format!("extend {key} {TTL_MS}")).await?;
        expect(extended != "extended", "a stranger has extended it".into())?;
        // Some libraries do not report the result.
        let released = self.one.order(&format!("release {key}")).await?;
        let now = servers.ask("GET", &name).await;
        expect(now == holder, format!("a stranger's release ({released}): {holder:?} held it, and then {now:?}"))?;
        let released = self.other.order(&format!("release {key}")).await?;
        expect(released == "released", format!("release by the holder: {released}"))
    }
}

async fn until_held(host: &mut Driver, order: &str, patience: Duration) -> Result<(), String> {
    let began = Instant::now();
    loop {
        let answer = host.order(order).await?;
        if answer.starts_with("held") {
            return Ok(());
        }
        expect(began.elapsed() < patience, format!("{order}: {answer}"))?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn expect(holds: bool, otherwise: String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise) }
}
