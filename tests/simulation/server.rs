//! A simulated Redis-compatible server: its keys, scripts, clock, settings and disk. It knows nothing of proxies.
//!
//! The commands about connections and other hosts are in [`world`](crate::world). `replies`, `scripts` and `sessions` compare
//! both with real servers.

mod info;
mod lua;
#[cfg(test)]
mod replies;
pub(crate) mod resp;
#[cfg(test)]
mod scripts;
#[cfg(test)]
mod sessions;
pub(crate) mod store;
pub(crate) mod users;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use redlock_locks::primary::scripts::Script;
use redlock_locks::protocol::Answer;
use support::Random;

use self::resp::{Command, bulk, count, error, ok};
use self::store::{CROSSSLOT, Store, spans_slots};
use self::users::Users;
use crate::canaries::Canary;
use crate::schedule::{How, Ms};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Product {
    Redis6,
    Redis7,
    #[default]
    Valkey9,
    /// With this many threads.
    Dragonfly(u8),
}

/// How the server's configuration file uses the disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Disk {
    #[default]
    Unused,
    /// A snapshot every few seconds, and at shutdown.
    Periodic,
    Shutdown,
    /// Every write is synced.
    Log,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Eviction {
    #[default]
    Never,
    Volatile,
    AllKeys,
}

/// What `CONFIG SET` changes, until the next restart.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Config {
    pub(crate) has_log: bool,
    pub(crate) saves_periodically: bool,
    pub(crate) saves_at_shutdown: bool,
    pub(crate) eviction: Eviction,
}

/// What `CONFIG RESETSTAT` clears.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Statistics {
    evicted: usize,
    pub(crate) saves: u64,
    save_calls: u64,
    background_calls: u64,
    pub(crate) full_syncs: u64,
}

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent conditions")]
pub(crate) struct Server {
    pub(crate) product: Product,
    pub(crate) canary: Option<Canary>,
    pub(crate) file: Config,
    pub(crate) config: Config,
    pub(crate) statistics: Statistics,
    pub(crate) is_clustered: bool,
    pub(crate) hides_limits: bool,
    /// Whether a Dragonfly reports the fields of 2.2 instead of 1.40.
    pub(crate) is_recent: bool,
    pub(crate) run: String,
    pub(crate) store: Store,
    /// The address and the run id of its master, if it is a replica.
    pub(crate) master: Option<(String, String)>,
    pub(crate) has_replica: bool,
    pub(crate) is_disk_full: bool,
    /// Whether `min-replicas-to-write` refuses the current command.
    pub(crate) lacks_replicas: bool,
    /// Unix time at the world's start, in microseconds, plus all steps since.
    pub(crate) clock_offset: u64,
    pub(crate) clock_rate: u64,
    started_s: u64,
    saved_s: u64,
    has_failed_to_save: bool,
    pub(crate) snapshot: Option<Store>,
    /// The log as it was when the server stopped writing it.
    log: Option<Store>,
    scripts: BTreeSet<&'static str>,
    /// The scripts that are not the engine's, by their digests.
    other_scripts: BTreeMap<String, Bytes>,
    pub(crate) users: Users,
    pub(crate) max_clients: Option<usize>,
    pub(crate) is_over_maxmemory: bool,
}

const SAVE_INTERVAL_S: u64 = 5;

/// The proxy knows the script of Redisson's watchdog by its digest. Under that, every server has one that does the same.
pub(crate) const WATCHDOG_DIGEST: &str = "8e19a1ddbdee9138df9f32a480c57addab4353d1";
const WATCHDOG: &str =
    "return redis.call('hexists', KEYS[1], ARGV[2]) == 1 and redis.call('pexpire', KEYS[1], ARGV[1]) or 0";

impl Config {
    /// Falls back to what the product has.
    pub(crate) fn new(product: Product, disk: Disk, eviction: Eviction) -> Self {
        let (disk, eviction) = match (product, disk, eviction) {
            (Product::Dragonfly(_), _, Eviction::Volatile) => return Self::new(product, disk, Eviction::AllKeys),
            (Product::Dragonfly(_), Disk::Log, _) => (Disk::Shutdown, eviction),
            (Product::Redis6, Disk::Shutdown, _) => (Disk::Log, eviction),
            _ => (disk, eviction),
        };
        let [has_log, saves_periodically, saves_at_shutdown] =
            [Disk::Log, Disk::Periodic, Disk::Shutdown].map(|it| it == disk);
        Self { has_log, saves_periodically, saves_at_shutdown, eviction }
    }
}

impl Server {
    /// Returns a server that is no member, whose exact clock begins at `epoch`. It counts its calls.
    pub(crate) fn plain(product: Product, epoch: u64) -> Self {
        let product = if product == Product::Valkey9 { product } else { Product::Redis7 };
        let mut server = Self { product, clock_offset: epoch, clock_rate: 1_000, ..Self::default() };
        server.store.calls = Some(BTreeMap::new());
        server
    }

    /// Sets the clock, from the world's time in microseconds.
    pub(crate) fn set_time(&mut self, micros: u64) {
        self.store.micros = self.clock_offset + micros * self.clock_rate / 1_000;
    }

    /// Returns the world's time at which the clock reaches `unix_ms`.
    pub(crate) fn time_of(&self, unix_ms: i64) -> Ms {
        (unix_ms.cast_unsigned() * 1_000).saturating_sub(self.clock_offset).div_ceil(self.clock_rate)
    }

    /// `port` is the one that the client uses for every server.
    pub(crate) fn execute(&mut self, command: &Command<'_>, port: u16) -> Answer {
        self.store.refusal =
            self.refusal().or(self.lacks_replicas.then_some("NOREPLICAS Not enough good replicas to write."));
        self.store.is_clustered = self.is_clustered;
        match (&command.words[..], self.product) {
            _ if self.is_clustered && spans_slots(command.keys()) => error(CROSSSLOT),
            ([b"EVAL" | b"EVALSHA" | b"SCRIPT", ..], _) => self.run_script_command(command),
            ([b"ROLE"], _) => {
                let replicas = self.has_replica.then(|| Answer::Array(Vec::new()));
                Answer::Array(vec![bulk(self.role()), Answer::Array(replicas.into_iter().collect())])
            }
            ([b"INFO", section @ ..], _) => bulk(self.info(section.first().copied(), port)),
            ([b"CONFIG", b"GET", pattern], _) => self.settings(pattern),
            ([b"CONFIG", b"SET", name, value], _) => self.configure(name, value),
            ([b"CONFIG", b"RESETSTAT"], _) => {
                self.statistics = Statistics::default();
                self.store.calls.iter_mut().for_each(BTreeMap::clear);
                ok()
            }
            ([b"SAVE"], _) => {
                self.statistics.save_calls += 1;
                if self.save() { ok() } else { error("ERR") }
            }
            ([b"BGREWRITEAOF"], _) => {
                if !self.is_disk_full {
                    self.log = Some(self.store.clone());
                }
                ok()
            }
            ([b"BGSAVE"], _) => {
                self.statistics.background_calls += 1;
                self.has_failed_to_save = !self.save();
                ok()
            }
            ([b"DELEX", ..], Product::Dragonfly(_)) | ([b"DELIFEQ", ..], Product::Valkey9) => {
                self.store.run(&command.words)
            }
            ([b"DELEX" | b"DELIFEQ", ..], _) => error("ERR unknown command"),
            ([b"SET", .., b"GET"], Product::Redis6) => error("ERR syntax error"),
            (words, _) => self.store.run(words),
        }
    }

    fn run_script_command(&mut self, command: &Command<'_>) -> Answer {
        match &command.words[..] {
            [b"EVAL", source, ..] if command.script.is_none() => {
                self.load_script(source);
                lua::run(&mut self.store, source, command, None)
            }
            [b"EVALSHA", digest, ..] if let Some(source) = self.other_script(digest) => {
                lua::run(&mut self.store, &source, command, None)
            }
            [b"SCRIPT", b"LOAD", source] if resp::script_in(source).is_none() => bulk(self.load_script(source)),
            [b"EVAL", source, ..] => {
                self.scripts.extend(command.script.filter(|it| it.source().len() == source.len()).map(Script::name));
                lua::run(&mut self.store, source, command, self.canary)
            }
            [b"EVALSHA", ..] => match command.script.filter(|script| self.scripts.contains(script.name())) {
                Some(script) => lua::run(&mut self.store, script.source().as_bytes(), command, self.canary),
                None => error("NOSCRIPT No matching script."),
            },
            [b"SCRIPT", b"LOAD", source] => {
                let script = resp::script_in(source).expect("one of the proxy's scripts");
                self.scripts.insert(script.name());
                bulk(script.digest())
            }
            [b"SCRIPT", b"EXISTS", digests @ ..] => {
                let is_loaded = |digest| {
                    self.other_script(digest).is_some()
                        || resp::script_of(digest).is_some_and(|it| self.scripts.contains(it.name()))
                };
                Answer::Array(digests.iter().map(|digest| count(is_loaded(digest).into())).collect())
            }
            [b"SCRIPT", b"FLUSH"] => {
                self.forget_scripts();
                ok()
            }
            words => self.store.run(words),
        }
    }

    /// Returns the error with which it answers every write now.
    pub(crate) fn refusal(&self) -> Option<&'static str> {
        let is_stopped = self.has_failed_to_save && self.config.saves_periodically && !self.is_dragonfly();
        match self.master {
            Some(_) => Some("READONLY You can't write against a read only replica."),
            None => is_stopped.then_some("MISCONF It is currently unable to persist to disk."),
        }
    }

    pub(crate) fn is_save_due(&self) -> bool {
        self.config.saves_periodically && self.seconds() >= self.saved_s + SAVE_INTERVAL_S
    }

    /// Evicts about half of the keys that the policy allows, and returns their number.
    pub(crate) fn evict(&mut self, random: &mut Random) -> usize {
        let mut keys = self.store.keys();
        keys.retain(|key| match self.config.eviction {
            Eviction::Never => false,
            Eviction::Volatile if self.store.peek(key).is_some_and(|entry| entry.expires_ms.is_none()) => false,
            _ => random.percent(50),
        });
        for key in &keys {
            self.store.remove(key);
        }
        self.statistics.evicted += keys.len();
        keys.len()
    }

    /// Leaves the keys that the next start loads, and returns whether those are all that it had.
    pub(crate) fn stop(&mut self, how: How) -> bool {
        let Config { has_log, saves_periodically, saves_at_shutdown, .. } = self.config;
        let is_saved = how == How::Clean && (saves_periodically || saves_at_shutdown) && self.save();
        self.close_log();
        if how == How::Wipe {
            (self.snapshot, self.log) = (None, None);
        }
        self.store.replace(if self.file.has_log { &self.log } else { &self.snapshot }.clone().unwrap_or_default());
        how != How::Wipe && if self.file.has_log { has_log } else { is_saved }
    }

    pub(crate) fn start(&mut self, run: String) {
        (self.run, self.config, self.statistics) = (run, self.file, Statistics::default());
        (self.started_s, self.saved_s, self.has_failed_to_save) = (self.seconds(), self.seconds(), false);
        self.is_over_maxmemory = false;
        self.store.calls.iter_mut().for_each(BTreeMap::clear);
        self.forget_scripts();
    }

    fn load_script(&mut self, source: &[u8]) -> String {
        let digest = lua::digest(source);
        self.other_scripts.insert(digest.clone(), Bytes::copy_from_slice(source));
        digest
    }

    fn other_script(&self, digest: &[u8]) -> Option<Bytes> {
        if digest == WATCHDOG_DIGEST.as_bytes() {
            return Some(WATCHDOG.into());
        }
        self.other_scripts.get(str::from_utf8(digest).ok()?).cloned()
    }

    fn forget_scripts(&mut self) {
        self.scripts.clear();
        self.other_scripts.clear();
    }

    fn configure(&mut self, name: &[u8], value: &[u8]) -> Answer {
        match (name, value, self.is_dragonfly()) {
            (b"appendonly", b"yes", false) => self.config.has_log = true,
            (b"appendonly", b"no", false) => self.close_log(),
            (b"save", _, false) | (b"snapshot_cron", _, true) => self.config.saves_periodically = !value.is_empty(),
            (b"maxmemory-policy", b"noeviction", false) => self.config.eviction = Eviction::Never,
            (b"maxmemory-policy", b"volatile-lru", false) => self.config.eviction = Eviction::Volatile,
            (b"maxmemory-policy", b"allkeys-lru", false) => self.config.eviction = Eviction::AllKeys,
            (b"maxmemory", b"0" | b"1", false) => self.is_over_maxmemory = value == b"1",
            (b"maxclients", count, false) => self.max_clients = Some(resp::number(count)),
            _ if self.store.calls.is_some() => panic!("the simulated server cannot set {}", name.escape_ascii()),
            _ => return error("ERR Unknown option or number of arguments for CONFIG SET"),
        }
        ok()
    }

    fn close_log(&mut self) {
        if std::mem::take(&mut self.config.has_log) {
            self.log = Some(self.store.clone());
        }
    }

    fn save(&mut self) -> bool {
        self.statistics.saves += 1;
        if !self.is_disk_full {
            (self.snapshot, self.saved_s, self.has_failed_to_save) = (Some(self.store.clone()), self.seconds(), false);
        }
        !self.is_disk_full
    }

    fn role(&self) -> &'static str {
        if self.master.is_some() { "slave" } else { "master" }
    }

    pub(crate) fn is_dragonfly(&self) -> bool {
        matches!(self.product, Product::Dragonfly(_))
    }

    fn seconds(&self) -> u64 {
        self.store.micros / 1_000_000
    }
}
