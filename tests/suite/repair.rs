//! A held lock is written to the primaries that lack it, so that it survives any one failure.

mod races;
mod strays;

use futures_util::future::join_all;
use redlock_core::lock::{KEY_BLOCKER, Token};
use redlock_locks::entropy::{Entropy as _, SystemEntropy};
use support::{ByteClient, Fleet, Kind, Proxy, ProxyOptions, Server, ServerOptions, Value, eventually};

use crate::common::{counted, granted, no_primary_holds, occupy, searched, settled, start, voters};

const TTL: &str = "50000";
/// Each kind of lock: its name, and the options of its RLOCK. The last is adopted.
const LOCKS: [(&str, &[&str]); 6] = [
    ("plain", &[]),
    ("owned", &["OWNER", "me", "TAKEOVER", "FENCE"]),
    ("read", &["SHARED"]),
    ("session", &["SESSION"]),
    ("pool", &["PERMITS", "1"]),
    ("lock:adopted", &[]),
];

/// Three primaries and two proxies, with default timeouts.
struct Set {
    fleet: Fleet,
    proxies: Vec<Proxy>,
    _upstream: Server,
}

impl Set {
    async fn start(kind: Kind) -> Self {
        let fleet = Fleet::start(kind, 3).await;
        let upstream = Server::start(kind, ServerOptions::default()).await;
        let options =
            || ProxyOptions::new(fleet.addresses()).set("upstream", upstream.address()).set("adopt", "lock:*");
        Self { proxies: vec![start(options()).await, start(options()).await], fleet, _upstream: upstream }
    }

    /// Takes each kind of lock, and leaves it on the first two primaries.
    async fn take_on_bare_majority(&self) -> Vec<Held> {
        let mut locks = Vec::new();
        for lock in LOCKS {
            locks.push(Held::take(&self.proxies[0], lock).await);
            assert!(self.fleet[2].del(key_of(lock.0)).await);
        }
        locks
    }

    async fn lose_data(&mut self, primary: usize) {
        self.fleet[primary].flushall().await;
        for proxy in &self.proxies {
            counted(proxy, "quarantines", 1).await;
            voters(proxy, 3).await;
        }
    }

    /// Returns the digests of the holders that RLOCKS lists.
    async fn holders(&self) -> Vec<String> {
        let listing = self.proxies[0].command(&["RLOCKS"]).await;
        listing.items().iter().map(|lock| lock.field("holder").expect("a holder").text()).collect()
    }
}

struct Held {
    name: &'static str,
    /// `None` for an adopted lock.
    token: Option<String>,
    _client: ByteClient,
}

fn key_of(name: &str) -> &str {
    if name == "pool" { "redlock-proxy:permit:0:pool" } else { name }
}

impl Held {
    async fn take(proxy: &Proxy, (name, options): (&'static str, &[&str])) -> Self {
        let mut client = proxy.connect().await;
        let token = if name.starts_with("lock:") {
            assert_eq!(client.call(&["SET", name, "me", "NX", "PX", TTL]).await, Value::ok());
            None
        } else {
            Some(client.call(&[&["RLOCK", name, TTL], options].concat()).await.items()[0].text())
        };
        settled(proxy).await;
        Self { name, token, _client: client }
    }

    async fn renew(&self, proxy: &Proxy) {
        let reply = match &self.token {
            Some(token) => proxy.command(&["REXTEND", self.name, token, TTL]).await,
            None => proxy.command(&["PEXPIRE", self.name, TTL]).await,
        };
        assert!(matches!(reply, Value::Integer(1..)), "{}: {reply:?}", self.name);
    }

    async fn release(&self, proxy: &Proxy) {
        let reply = match &self.token {
            Some(token) => proxy.command(&["RUNLOCK", self.name, token]).await,
            None => proxy.command(&["DEL", self.name]).await,
        };
        assert_eq!(reply, Value::Integer(1), "{}", self.name);
    }

    async fn is_everywhere(&self, fleet: &Fleet) {
        eventually(async || fleet.holding(key_of(self.name)).await == 3, format_args!("the repair of {}", self.name))
            .await;
    }
}

#[apply(simulated)]
async fn a_lock_granted_by_a_bare_majority_survives_a_failure() {
    for kind in Kind::all() {
        let mut set = Set::start(*kind).await;
        let mut locks = Vec::new();
        for lock in LOCKS {
            occupy(&set.fleet[2], key_of(lock.0), "rival").await;
            locks.push(Held::take(&set.proxies[0], lock).await);
            set.fleet[2].del(key_of(lock.0)).await;
        }
        join_all(locks.iter().map(|lock| lock.is_everywhere(&set.fleet))).await;
        set.fleet[0].kill();
        for lock in locks {
            let copy = set.fleet[2].pttl(key_of(lock.name)).await;
            assert!((10_000..51_000).contains(&copy), "{kind}, {}: {copy}", lock.name);
            lock.renew(&set.proxies[1]).await;
            lock.release(&set.proxies[1]).await;
        }
    }
}

#[apply(simulated)]
async fn a_lock_survives_a_granters_failure_before_its_repair() {
    for (kind, renews) in Kind::all().iter().flat_map(|kind| [(*kind, false), (*kind, true)]) {
        let mut set = Set::start(kind).await;
        let locks = set.take_on_bare_majority().await;
        set.fleet[0].kill();

        let proxy = &set.proxies[1];
        let use_lock = async |lock: &Held| {
            match &lock.token {
                _ if !renews => {}
                Some(token) => {
                    let reply = proxy.command(&["REXTEND", lock.name, token, TTL, "WITHIN", "20000"]).await;
                    assert!(matches!(reply, Value::Integer(1..)), "{kind}, {}: {reply:?}", lock.name);
                }
                None => lock.renew(proxy).await,
            }
            lock.release(proxy).await;
        };
        join_all(locks.iter().map(use_lock)).await;

        for (name, options) in LOCKS {
            let reply = proxy.command(&[&["RLOCK", name, TTL], options].concat()).await;
            assert!(matches!(reply, Value::Array(_)), "{kind}, {name}: {reply:?}");
        }
    }
}

#[apply(simulated)]
async fn the_check_before_a_restart_repairs_locks_or_refuses() {
    let set = Set::start(Kind::any()).await;
    let locks = set.take_on_bare_majority().await;
    let check = async || set.proxies[1].command(&["RPRIMARIES", "CHECK"]).await;

    // A key without an expiry is no obstacle by itself.
    set.fleet[2].command(&["SET", "plain", "in the way"]).await;
    let refusal = format!("{:?}", check().await);
    assert!(refusal.contains("unrepaired") && refusal.contains("(1, "), "{refusal}");

    set.fleet[2].del("plain").await;
    assert_eq!(check().await.items(), []);
    for lock in locks {
        assert_eq!(set.fleet.holding(key_of(lock.name)).await, 3, "{}", lock.name);
    }
}

#[apply(simulated)]
async fn the_check_before_a_restart_spares_copies_of_tokens() {
    let set = Set::start(Kind::any()).await;
    let proxy = &set.proxies[0];
    let held = granted(&proxy.command(&["RLOCK", "held", TTL]).await).token;
    let released = granted(&proxy.command(&["RLOCK", "released", TTL]).await).token;
    assert_eq!(proxy.command(&["RUNLOCK", "released", &released]).await, Value::Integer(1));

    for commands in [
        format!("SET copy {released}"),
        format!("SET copy {released} EX 3000000"),
        format!("SET copy host:{held} EX 50"),
        format!("SET copy {released} EX 50; HSET job state running"),
    ] {
        for command in commands.split("; ") {
            set.fleet[0].command(&command.split(' ').collect::<Vec<_>>()).await;
        }
        assert_eq!(proxy.command(&["RPRIMARIES", "CHECK"]).await.items(), [], "{commands}");
        assert_eq!(set.fleet.holding("copy").await, 1, "{commands}");
    }
}

#[tokio::test]
async fn the_check_before_a_restart_skims_fencing_counters() {
    let set = Set::start(Kind::any()).await;
    searched(&set.fleet, 2).await;
    let names: Vec<_> = (0..40_000).map(|number| format!("redlock-proxy:fence:order:{number}")).collect();
    for chunk in names.chunks(1_000) {
        let pairs = chunk.iter().flat_map(|name| [name.as_str(), "1"]);
        set.fleet[0].command(&["MSET"].into_iter().chain(pairs).collect::<Vec<_>>()).await;
    }

    assert_eq!(set.proxies[0].command(&["RPRIMARIES", "CHECK"]).await.items(), []);
    let scans = set.fleet[0].calls("scan").await;
    assert!((1..50).contains(&scans), "{scans} round trips");
}

#[apply(simulated)]
async fn one_renewal_through_any_proxy_repairs_a_lock() {
    let set = Set::start(Kind::any()).await;
    let repaired = async |lock| {
        let lock = Held::take(&set.proxies[0], lock).await;
        for (primary, proxy) in [(2, 1), (1, 0)] {
            assert!(set.fleet[primary].del(key_of(lock.name)).await);
            lock.renew(&set.proxies[proxy]).await;
            lock.is_everywhere(&set.fleet).await;
        }
        lock.release(&set.proxies[1]).await;
        no_primary_holds(&set.fleet, key_of(lock.name)).await;
    };
    join_all(LOCKS.map(repaired)).await;
}

#[apply(simulated)]
async fn a_release_during_a_repair_leaves_nothing_behind() {
    let set = Set::start(Kind::any()).await;
    let guards = async || {
        let keys = set.fleet[2].command(&["KEYS", "redlock-proxy:repair:*"]).await;
        keys.items().iter().filter(|key| key.text() != "redlock-proxy:repair:patterns").count()
    };
    for releasing in &set.proxies {
        let lock = Held::take(&set.proxies[0], LOCKS[0]).await;
        set.fleet[2].del(lock.name).await;
        lock.renew(&set.proxies[0]).await;
        eventually(async || guards().await == 1, "the claim").await;
        lock.release(releasing).await;
        eventually(async || guards().await == 0, "the repair to end").await;
        no_primary_holds(&set.fleet, lock.name).await;
    }
}

#[apply(simulated)]
async fn a_blocked_adopted_lock_is_listed_and_can_be_broken() {
    let mut set = Set::start(Kind::any()).await;
    let lock = Held::take(&set.proxies[0], LOCKS[5]).await;
    set.fleet[2].del(lock.name).await;
    set.lose_data(0).await;
    let holders = set.holders().await;
    let records = join_all(set.fleet.iter().map(|server| server.get(lock.name))).await;
    let [holder] = &holders[..] else { panic!("listed: {holders:?}, stored: {records:?}") };
    assert_eq!(set.proxies[1].command(&["RBREAK", lock.name, holder]).await, Value::Integer(1));
    assert_eq!(set.fleet.holding(lock.name).await, 0);
}

#[apply(simulated)]
async fn one_disputed_key_blocks_only_itself() {
    let mut set = Set::start(Kind::any()).await;
    let tokens = [1, 2].map(|_| Token::sign(None, SystemEntropy.token_bytes()));
    for (server, token) in set.fleet[1..].iter().zip(&tokens) {
        server.command(&[&b"SET"[..], &b"job"[..], token.as_bytes(), b"PX", TTL.as_bytes()]).await;
    }
    set.lose_data(0).await;
    assert_eq!(set.fleet[0].get("job").await.as_deref(), Some(KEY_BLOCKER));
    let proxy = &set.proxies[0];
    let extension = proxy.command(&[&b"REXTEND"[..], &b"job"[..], tokens[0].as_bytes(), b"1000"]).await;
    assert!(extension.is_error_with("NOQUORUM"), "either may be the holder: {extension:?}");

    let holders = set.holders().await;
    assert_eq!(holders.len(), 2);
    for holder in holders {
        assert!(proxy.command(&["RLOCK", "job", TTL]).await.is_null());
        assert_eq!(proxy.command(&["RBREAK", "job", &holder]).await, Value::Integer(1));
    }
    let next = Some(granted(&proxy.command(&["RLOCK", "job", "20000"]).await).token);
    eventually(async || set.fleet[0].get("job").await == next, "the next holder to replace the blocker").await;
    assert!(set.fleet[0].pttl("job").await > 20_000, "a repair keeps the blocker's expiry");
}
