//! Ordering of effects: commands sent before a lock command have completed when the lock changes hands, and commands
//! sent after it do not start before its verdict.
//!
//! Two clients take turns under one lock, each through its own proxy. One proxy has a slow path to the upstream or to
//! the primaries; the other has negligible latency, and would overtake if it could. Each client pipelines
//! `RLOCK job | GET data` and, once granted, `SET data | RUNLOCK job`. The holder must read what the previous holder
//! wrote.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use support::servers::shared;
use support::{
    ByteClient, Direction, Fault, Feature, Fleet, Kind, Proxy, Relay, Server, ServerOptions, TIMEOUT, Value,
    eventually, unique_key,
};
use tokio::time::Instant;

use super::{Front, LONG, PROXY, SLOW, every_primary_holds, granted, options, pipeline, voting};
use crate::common::Random;
use crate::common::texts::error;
use crate::common::with_usage;

/// Total number of locked increments that the clients of a test perform, spread over `KEYS` keys.
const TURNS: u64 = 1000;
const KEYS: u64 = 4;

/// The servers that the slower of two proxies reaches with added latency.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SlowPath {
    Upstream,
    Primaries,
}

/// Two proxies in front of the same primaries and the same upstream.
struct ProxyPair {
    slow: Proxy,
    fast: Proxy,
    _upstream: Server,
    relays: Vec<Relay>,
}

impl ProxyPair {
    /// Starts two proxies, one of which has added latency to the upstream or to the primaries, as `slow_path` selects.
    async fn start(kind: Kind, slow_path: SlowPath) -> Self {
        let is_upstream_slow = slow_path == SlowPath::Upstream;
        let primaries = shared(kind, 3).await;
        let upstream = Server::start(kind, ServerOptions::default()).await;
        let targets = if is_upstream_slow { vec![upstream.address()] } else { primaries.addresses() };
        let relays: Vec<Relay> = targets.into_iter().map(Relay::start).collect();
        let addresses: Vec<String> = relays.iter().map(Relay::address).collect();
        let slow = if is_upstream_slow {
            options(primaries.addresses(), &addresses[0])
        } else {
            options(addresses, &upstream.address())
        };
        let slow = Proxy::start(PROXY, slow).await;
        let fast = Proxy::start(PROXY, options(primaries.addresses(), &upstream.address())).await;
        for proxy in [&slow, &fast] {
            voting(proxy, primaries).await;
        }
        for relay in &relays {
            relay.set_both(SLOW);
        }
        Self { slow, fast, _upstream: upstream, relays }
    }
}

/// The lock and the data key that two clients contend for.
struct Contended {
    job: String,
    data: String,
    /// The last value that a holder started to write. The write precedes the release, so the next holder must read this
    /// value.
    written: AtomicU64,
}

impl Contended {
    fn new() -> Self {
        Self { job: unique_key("job"), data: unique_key("data"), written: AtomicU64::new(0) }
    }
}

/// One of two clients that take turns incrementing a counter under a lock. It increments when the counter modulo 2
/// equals `parity`.
struct Player {
    client: ByteClient,
    /// If set, SET is sent on this separate connection, and the lock is released without waiting for its reply.
    aside: Option<ByteClient>,
    parity: u64,
    random: Random,
}

/// A stale read: the value that a holder found, and the value last written.
#[derive(Debug)]
struct Stale {
    _found: u64,
    _written: u64,
}

impl Player {
    async fn play(&mut self, at: &Contended, until: u64) -> Result<(), Stale> {
        let (mut turn, mut turn_began) = (0, Instant::now());
        loop {
            if turn != at.written.load(Ordering::SeqCst) {
                (turn, turn_began) = (at.written.load(Ordering::SeqCst), Instant::now());
            }
            // Without a timeout, a lock that is never released would hang the test.
            assert!(turn_began.elapsed() < TIMEOUT, "turn {turn} does not complete");
            self.client.send_raw(pipeline(&[&["RLOCK", &at.job, LONG], &["GET", &at.data]])).await;
            let (verdict, data) = (self.client.read_reply().await, self.client.read_reply().await);
            if verdict.is_null() {
                // Random delay, so that the two clients do not stay in lockstep.
                tokio::time::sleep(Duration::from_millis(1 + self.random.below(4) as u64)).await;
                continue;
            }
            let token = granted(&verdict);
            let (found, written) = (number(&data), at.written.load(Ordering::SeqCst));
            if found != written {
                return Err(Stale { _found: found, _written: written });
            }
            let release: &[&str] = &["RUNLOCK", &at.job, &token];
            if found < until && found % 2 == self.parity {
                let next = (found + 1).to_string();
                let set: &[&str] = &["SET", &at.data, &next];
                at.written.store(found + 1, Ordering::SeqCst);
                if let Some(aside) = &mut self.aside {
                    aside.send(set).await;
                    assert_eq!(self.client.call(release).await, Value::Integer(1));
                    aside.expect_bytes("+OK\r\n").await;
                } else {
                    self.client.send_raw(pipeline(&[set, release])).await;
                    assert_eq!(self.client.read_replies(2).await, [Value::ok(), Value::Integer(1)]);
                }
            } else {
                assert_eq!(self.client.call(release).await, Value::Integer(1));
            }
            if found >= until {
                return Ok(());
            }
        }
    }
}

fn number(reply: &Value) -> u64 {
    if reply.is_null() { 0 } else { reply.text().parse().expect("only numbers are written") }
}

/// Whether a test client sends its writes on the same connection as its lock commands, which keeps them in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Writes {
    OnLockConnection,
    OnSeparateConnection,
}

/// Has one client per proxy take turns incrementing counters under a lock, `turns` times in total. Returns an error if
/// a holder reads a stale value. With `Writes::OnSeparateConnection`, a release can overtake the write before it.
async fn take_turns(pair: &ProxyPair, turns: u64, writes: Writes) -> Result<(), Stale> {
    let skips_barrier = writes == Writes::OnSeparateConnection;
    let games = (0..KEYS).map(|key| async move {
        let at = Contended::new();
        let player = async |proxy: &Proxy, parity| {
            let aside = if skips_barrier { Some(proxy.connect().await) } else { None };
            let client = if skips_barrier { pair.fast.connect().await } else { proxy.connect().await };
            Player { client, aside, parity, random: Random::new(key * 2 + parity) }
        };
        let (mut slow, mut fast) = (player(&pair.slow, 0).await, player(&pair.fast, 1).await);
        tokio::try_join!(slow.play(&at, turns / KEYS), fast.play(&at, turns / KEYS)).map(|_| ())
    });
    try_join_all(games).await.map(drop)
}

#[apply(simulated)]
async fn a_slow_upstream_has_written_before_the_lock_is_free() {
    let pair = ProxyPair::start(Kind::all()[0], SlowPath::Upstream).await;
    take_turns(&pair, TURNS, Writes::OnLockConnection).await.expect("every holder reads what was written");
}

#[apply(simulated)]
async fn slow_primaries_let_nothing_be_read_before_the_verdict() {
    let pair = ProxyPair::start(Kind::all()[Kind::all().len() - 1], SlowPath::Primaries).await;
    take_turns(&pair, TURNS, Writes::OnLockConnection).await.expect("every holder reads what was written");
}

/// Negative control: checks that `take_turns` reports a stale read when a release does overtake a write.
#[apply(simulated)]
async fn turns_detect_a_release_that_overtakes_a_write() {
    let pair = ProxyPair::start(Kind::any(), SlowPath::Upstream).await;
    // Much longer than a release plus a grant, even on a busy machine.
    for relay in &pair.relays {
        relay.set(Direction::ToServer, Fault::latency(Duration::from_secs(1)));
    }
    take_turns(&pair, TURNS, Writes::OnSeparateConnection).await.expect_err("a write that is overtaken by its release");
}

/// A dedicated proxy that reaches each primary and the upstream through a fault-injecting relay.
struct Held {
    primaries: &'static Fleet,
    upstream: Server,
    to_primaries: Vec<Relay>,
    to_upstream: Relay,
    proxy: Proxy,
}

impl Held {
    async fn start(kind: Kind) -> Self {
        let primaries = shared(kind, 3).await;
        let upstream = Server::start(kind, ServerOptions::default()).await;
        let to_primaries: Vec<Relay> = primaries.addresses().into_iter().map(Relay::start).collect();
        let to_upstream = Relay::start(upstream.address());
        let options = options(to_primaries.iter().map(Relay::address), &to_upstream.address());
        let proxy = Proxy::start(PROXY, options).await;
        voting(&proxy, primaries).await;
        Self { primaries, upstream, to_primaries, to_upstream, proxy }
    }
}

#[apply(simulated)]
async fn nothing_after_a_lock_command_is_sent_before_its_verdict() {
    for &kind in Kind::all() {
        let held = Held::start(kind).await;
        // The first health check and the idle connection that follows it each send an ECHO through the same relay.
        eventually(async || held.upstream.calls("echo").await >= 2, "the probes at startup").await;
        let mut client = held.proxy.connect().await;
        let [job, data] = ["job", "data"].map(unique_key);
        // Get the proxy's authorization check with the upstream done first, so that it adds no traffic later.
        assert_eq!(client.call(&["RUNLOCK", &job, "nobody"]).await, Value::Integer(0));
        assert_eq!(client.call(&["SET", &data, "old"]).await, Value::ok());
        let forwarded = held.to_upstream.bytes_read(Direction::ToServer);

        held.to_primaries.iter().for_each(|relay| relay.set(Direction::ToClient, Fault::Hold));
        client.send_raw(pipeline(&[&["RLOCK", &job, LONG], &["SET", &data, "new"]])).await;
        // The pipeline was sent in one write, so once the primaries hold the lock, the proxy has also read the SET.
        let asked = async || held.primaries.holding(&job).await == held.primaries.len();
        eventually(asked, "every primary to receive the lock request").await;
        assert_eq!(held.upstream.get(&data).await.as_deref(), Some("old"), "{kind}");
        assert_eq!(held.to_upstream.bytes_read(Direction::ToServer), forwarded, "{kind}");

        held.to_primaries.iter().for_each(|relay| relay.set(Direction::ToClient, Fault::Forward));
        granted(&client.read_reply().await);
        assert_eq!(client.read_reply().await, Value::ok());
        assert_eq!(held.upstream.get(&data).await.as_deref(), Some("new"));
    }
}

#[apply(simulated)]
async fn lock_command_waits_for_replies_to_earlier_commands() {
    for &kind in Kind::all() {
        let held = Held::start(kind).await;
        let mut client = held.proxy.connect().await;
        let [job, data] = ["job", "data"].map(unique_key);
        let token = granted(&client.call(&["RLOCK", &job, LONG]).await);
        every_primary_holds(held.primaries, &job, &token).await;

        client.call(&["GET", &data]).await;
        held.to_upstream.set(Direction::ToClient, Fault::Hold);
        client.send_raw(pipeline(&[&["SET", &data, "v"], &["RUNLOCK", &job, &token]])).await;
        let written = async || held.upstream.exists(&data).await;
        eventually(written, "the upstream to have written").await;
        // The lock stays held until the reply to SET arrives.
        assert!(client.is_quiet_for(Duration::from_millis(100)).await);
        eventually(async || held.primaries.holding(&job).await == 3, "every primary to hold it still").await;

        held.to_upstream.heal();
        assert_eq!(client.read_replies(2).await, [Value::ok(), Value::Integer(1)]);
    }
}

#[apply(simulated)]
async fn a_lock_command_after_a_blocking_one_waits_for_it() {
    for &kind in Kind::all() {
        let front = Front::start(kind).await;
        let [job, queue] = ["job", "queue"].map(unique_key);
        let mut client = front.proxy.connect().await;
        client.send_raw(pipeline(&[&["BLPOP", &queue, "0"], &["RLOCK", &job, LONG]])).await;
        let blocked = async || front.upstream.info("blocked_clients").await.as_deref() == Some("1");
        eventually(blocked, "the client to be blocked").await;
        assert!(client.is_quiet_for(Duration::from_millis(50)).await);
        assert_eq!(front.primaries.holding(&job).await, 0, "{kind}");
        front.upstream.command(&["RPUSH", &queue, "v"]).await;
        assert_eq!(client.read_reply().await, Value::Array(vec![Value::bulk(&queue), Value::bulk("v")]));
        granted(&client.read_reply().await);
    }
}

#[apply(simulated)]
async fn commands_sent_before_a_half_close_are_run_and_answered() {
    for &kind in Kind::all() {
        let held = Held::start(kind).await;
        let relays = held.to_primaries.iter().chain([&held.to_upstream]);
        relays.for_each(|relay| relay.set_both(SLOW));
        let [job, data] = ["job", "data"].map(unique_key);
        let mut client = held.proxy.connect().await;
        let token = granted(&client.call(&["RLOCK", &job, LONG]).await);
        let commands: [&[&str]; 4] =
            [&["SET", &data, "v"], &["RUNLOCK", &job, &token], &["INCR", &data], &["RLOCK", &job, LONG]];
        client.send_raw(pipeline(&commands)).await;
        client.shutdown_write().await;
        assert_eq!(client.read_replies(2).await, [Value::ok(), Value::Integer(1)]);
        assert!(client.read_reply().await.is_error_with("ERR"));
        granted(&client.read_reply().await);
        client.expect_eof().await;
        assert_eq!(held.upstream.get(&data).await.as_deref(), Some("v"), "{kind}");
    }
}

#[apply(simulated)]
async fn commands_after_a_refused_lock_command_still_run() {
    for &kind in Kind::all() {
        let front = Front::start(kind).await;
        let mut client = front.proxy.connect().await;
        let [job, data] = ["job", "data"].map(unique_key);
        granted(&front.proxy.command(&["RLOCK", &job, LONG]).await);
        client
            .send_raw(pipeline(&[&["RLOCK", &job, LONG], &["INCR", &data], &["RLOCK", &job, "x"], &["INCR", &data]]))
            .await;
        let replies = client.read_replies(4).await;
        let refusal = Value::error(with_usage("RLOCK", error::NOT_AN_INTEGER));
        assert_eq!(replies, [Value::NullArray, Value::Integer(1), refusal, Value::Integer(2)]);
    }
}

#[apply(simulated)]
async fn upstream_lost_with_an_unanswered_write_keeps_the_lock() {
    type Breakage = fn(&Relay);
    let deaths: [Breakage; 2] = [Relay::cut, Relay::reset];
    for &kind in Kind::all() {
        let held = Held::start(kind).await;
        for (death, loses_reply_only) in deaths.into_iter().flat_map(|death| [(death, true), (death, false)]) {
            let mut client = held.proxy.connect().await;
            let [job, data] = ["job", "data"].map(unique_key);
            let token = granted(&client.call(&["RLOCK", &job, LONG]).await);
            every_primary_holds(held.primaries, &job, &token).await;
            let released = held.proxy.counter("runlock_released").await;

            client.call(&["GET", &data]).await;
            let lost = if loses_reply_only { Direction::ToClient } else { Direction::ToServer };
            held.to_upstream.set(lost, Fault::BlackHole);
            let before = held.to_upstream.bytes_read(lost);
            client.send_raw(pipeline(&[&["SET", &data, "v"], &["RUNLOCK", &job, &token], &["SET", &data, "w"]])).await;
            // The proxy's probes of the upstream use the same relay, so the byte count alone is not enough.
            let is_lost = async || {
                held.to_upstream.bytes_read(lost) > before && (!loses_reply_only || held.upstream.exists(&data).await)
            };
            eventually(is_lost, "the write, or its reply, to be lost").await;
            death(&held.to_upstream);

            assert_eq!(client.try_read_reply().await.map_err(|_| ()), Err(()), "nothing can be answered");
            held.to_upstream.heal();
            let written = if loses_reply_only { Some("v") } else { None };
            assert_eq!(held.upstream.get(&data).await.as_deref(), written, "the later command has not run");
            every_primary_holds(held.primaries, &job, &token).await;
            assert_eq!(held.proxy.counter("runlock_released").await, released);
            // The lock is still held, and any client with the token can release it.
            assert_eq!(held.proxy.command(&["RUNLOCK", &job, &token]).await, Value::Integer(1));
        }
    }
}

/// One client's SET is still in flight when another client sends APPEND. The upstream must run them in the order in
/// which they reached the proxy.
#[tokio::test]
async fn commands_of_two_clients_run_in_arrival_order() {
    const TRIES: usize = 1_000;
    let upstream = Server::start(Kind::any_with(Feature::OrderAcrossConnections), ServerOptions::default()).await;
    let primaries = shared(Kind::any(), 3).await.addresses();
    let proxy = Proxy::start(PROXY, options(primaries, &upstream.address()).set("worker_threads", 1)).await;
    let (mut first, mut second) = (proxy.connect().await, proxy.connect().await);
    let key = unique_key("order");
    let mut overtaken = 0;
    for _ in 0..TRIES {
        first.send(&["SET", &key, "a"]).await;
        second.send(&["APPEND", &key, "b"]).await;
        assert_eq!(first.read_reply().await, Value::ok());
        second.read_reply().await;
        overtaken += usize::from(upstream.get(&key).await.as_deref() != Some("ab"));
    }
    // The proxy forwards both in order, but the upstream may read the second connection first.
    assert!(overtaken < TRIES / 100, "{overtaken} of {TRIES}");
}
