//! With default timeouts, an adopted lock outlasts the stalls and outages that it would outlast on one server.

use std::time::Duration;

use futures_util::future::join_all;
use support::{ByteClient, Direction, Fault, Fleet, Kind, Proxy, ProxyOptions, Relay, Value, eventually};

use super::{RELEASE, lock, release, take};
use crate::common::{ended, no_primary_holds, relays, settled, start, voters};

/// Longer than `node_timeout_ms` and `silence_timeout_ms`.
const STALL: Duration = Duration::from_millis(1_500);

/// One proxy behind relays, and another that reaches the primaries directly. The fourth server is the upstream.
struct Stage {
    fleet: Fleet,
    relays: Vec<Relay>,
    proxy: Proxy,
    other: Proxy,
}

impl Stage {
    async fn start() -> Self {
        Self::with_shadows(true).await
    }

    async fn with_shadows(has_shadows: bool) -> Self {
        let fleet = Fleet::start(Kind::any(), 4).await;
        let mut relays = relays(&fleet);
        relays.truncate(3);
        let adopting = |options: ProxyOptions| {
            options.set("upstream", fleet[3].address()).set("adopt", "lock:*").set("adopt_shadows", has_shadows)
        };
        let proxy = start(adopting(ProxyOptions::new(relays.iter().map(Relay::address)))).await;
        let other = start(adopting(ProxyOptions::new(&fleet.addresses()[..3]))).await;
        Self { fleet, relays, proxy, other }
    }

    async fn taken(&self, through: &Proxy) -> String {
        let key = lock();
        assert_eq!(take(through, &key, "me").await, Value::ok());
        eventually(async || self.holding(&key).await == 3, "every primary to have the lock").await;
        key
    }

    /// Returns the number of primaries that have a record.
    async fn holding(&self, key: &str) -> usize {
        let found = join_all(self.fleet[..3].iter().map(|primary| primary.exists(key))).await;
        found.into_iter().filter(|exists| *exists).count()
    }

    async fn send(&self, command: &[&str]) -> ByteClient {
        let mut client = self.proxy.connect().await;
        client.send(command).await;
        client
    }

    async fn disconnect(&self) {
        self.relays.iter().for_each(Relay::refuse);
        self.relays.iter().for_each(Relay::reset);
        voters(&self.proxy, 0).await;
    }

    fn heal(&self) {
        self.relays.iter().for_each(Relay::heal);
        self.relays.iter().for_each(Relay::accept);
    }
}

#[apply(simulated)]
async fn commands_are_answered_after_a_stall_of_the_majority() {
    let mut stage = Stage::start().await;
    let mut keys = Vec::new();
    for through in [&stage.proxy, &stage.other, &stage.proxy, &stage.other] {
        keys.push([stage.taken(through).await, stage.taken(through).await, stage.taken(through).await]);
    }
    (0..2).for_each(|primary| stage.fleet[primary].pause());
    let mut clients = Vec::new();
    // The second half is sent when the primaries count as down.
    for half in keys.chunks(2) {
        for [renewed, deleted, read] in half {
            clients.push(stage.send(&["PEXPIRE", renewed, "40000"]).await);
            clients.push(stage.send(&["DEL", deleted]).await);
            clients.push(stage.send(&["EXISTS", read]).await);
            clients.push(stage.send(&["SETNX", &lock(), "me"]).await);
        }
        voters(&stage.proxy, 1).await;
    }
    (0..2).for_each(|primary| stage.fleet[primary].resume());
    assert_eq!(join_all(clients.iter_mut().map(ByteClient::read_reply)).await, vec![Value::Integer(1); 16]);
}

#[apply(simulated)]
async fn late_replies_count() {
    let stage = Stage::start().await;
    let keys = [lock(), stage.taken(&stage.other).await];
    for relay in &stage.relays {
        relay.set(Direction::ToClient, Fault::latency(Duration::from_millis(600)));
    }
    assert_eq!(take(&stage.proxy, &keys[0], "me").await, Value::ok());
    join_all(keys.iter().map(async |key| {
        assert_eq!(stage.proxy.command(&["PEXPIRE", key, "30000"]).await, Value::Integer(1));
        assert_eq!(release(&stage.proxy, key, "me").await, Value::Integer(1));
    }))
    .await;
}

#[apply(simulated)]
async fn renewals_and_releases_outlast_an_outage_but_not_a_shutdown() {
    let stage = Stage::start().await;
    let [renewed, abandoned] = [stage.taken(&stage.proxy).await, stage.taken(&stage.proxy).await];
    let foreign = stage.taken(&stage.other).await;
    stage.disconnect().await;
    drop(stage.send(&["DEL", &abandoned]).await);
    let mut clients =
        [stage.send(&["PEXPIRE", &renewed, "50000"]).await, stage.send(&["EVAL", RELEASE, "1", &foreign, "me"]).await];
    assert!(clients[0].is_quiet_for(2 * STALL).await);
    stage.heal();
    for client in &mut clients {
        assert_eq!(client.read_reply().await, Value::Integer(1));
    }
    eventually(async || stage.holding(&abandoned).await == 0, "the release of a client that has left").await;

    stage.disconnect().await;
    clients[0].send(&["DEL", &renewed]).await;
    assert!(clients[0].is_quiet_for(STALL / 3).await);
    stage.proxy.terminate();
    assert!(clients[0].read_reply().await.is_error_with("TRYAGAIN NOQUORUM"));
    drop(clients);
    ended(&stage.proxy).await;
}

#[apply(simulated)]
async fn a_late_release_never_touches_a_later_grant() {
    let stage = Stage::start().await;
    let keys = [stage.taken(&stage.proxy).await, stage.taken(&stage.proxy).await, stage.taken(&stage.other).await];
    stage.disconnect().await;
    let mut clients = [
        stage.send(&["DEL", &keys[0]]).await,
        stage.send(&["EVAL", RELEASE, "1", &keys[1], "me"]).await,
        stage.send(&["DEL", &keys[2]]).await,
    ];
    assert!(clients[2].is_quiet_for(2 * STALL).await);
    for key in &keys {
        assert_eq!(release(&stage.other, key, "me").await, Value::Integer(1));
        assert_eq!(take(&stage.other, key, "me").await, Value::ok());
    }
    stage.heal();
    for (client, key) in clients.iter_mut().zip(&keys) {
        assert!(client.read_reply().await.is_error_with("TRYAGAIN"));
        assert_eq!(stage.other.command(&["GET", key]).await, Value::bulk("me"));
    }
}

/// The outage is shorter than the time for retries under contention, and the proxy has seen neither holder.
#[apply(simulated)]
async fn a_delayed_del_ends_the_lock_that_was_held_when_it_arrived() {
    let stage = Stage::start().await;
    let hand_over = async |key: &str| {
        assert_eq!(release(&stage.other, key, "me").await, Value::Integer(1));
        assert_eq!(take(&stage.other, key, "you").await, Value::ok());
    };
    let remembered = stage.taken(&stage.proxy).await;
    hand_over(&remembered).await;
    let lost = [stage.taken(&stage.other).await, stage.taken(&stage.other).await];

    stage.disconnect().await;
    let mut alone = stage.send(&["DEL", &lost[0]]).await;
    let mut pipelined = stage.send(&["DEL", &remembered]).await;
    pipelined.send(&["GET", "page"]).await;
    pipelined.send(&["DEL", &lost[1]]).await;
    assert!(alone.is_quiet_for(STALL / 2).await);
    join_all(lost.iter().map(|key| hand_over(key))).await;
    stage.heal();

    let replies = pipelined.read_replies(3).await;
    for (reply, key) in [&alone.read_reply().await, &replies[2]].into_iter().zip(&lost) {
        assert_eq!(stage.other.command(&["GET", key]).await, Value::bulk("you"));
        assert!(reply.is_error_with("TRYAGAIN"), "{reply:?}");
    }
    assert_eq!(replies[0], Value::Integer(1));
}

/// Only the second lock of each pair changes hands, with the same value. The connection's own take must not vouch for it.
#[apply(simulated)]
async fn a_release_behind_a_data_command_ends_only_an_older_grant() {
    let mut stage = Stage::with_shadows(false).await;
    let mut keys = Vec::new();
    for through in [&stage.proxy, &stage.other] {
        keys.push([stage.taken(through).await, stage.taken(through).await]);
    }
    let own = lock();

    // A proxy must know that the upstream needs no password before it serves a lock without it.
    let mut successors = [stage.proxy.connect().await, stage.other.connect().await];
    for successor in &mut successors {
        assert_eq!(successor.call(&["GET", "page"]).await, Value::NullBulk);
    }
    let mut client = stage.proxy.connect().await;
    assert_eq!(client.call(&["GET", "page"]).await, Value::NullBulk);
    stage.fleet[3].pause();
    client.send(&["GET", "page"]).await;
    client.send(&["SET", &own, "me", "NX", "PX", "50000"]).await;
    for key in keys.iter().flatten().chain([&own]) {
        client.send(&["EVAL", RELEASE, "1", key, "me"]).await;
    }
    assert!(client.is_quiet_for(STALL / 2).await);

    for ([_, lost], successor) in keys.iter().zip(&mut successors) {
        join_all((0..3).map(async |primary| stage.fleet[primary].command(&["DEL", lost]).await)).await;
        assert_eq!(successor.call(&["SET", lost, "me", "NX", "PX", "50000"]).await, Value::ok());
    }
    stage.fleet[3].resume();

    let replies = client.read_replies(7).await;
    for ([_, lost], replies) in keys.iter().zip(replies[2..].chunks(2)) {
        assert!(replies[0] == Value::Integer(1) && replies[1].is_error_with("TRYAGAIN"), "{replies:?}");
        assert_eq!(stage.other.command(&["GET", lost]).await, Value::bulk("me"));
    }
    assert_eq!(replies[6], Value::Integer(1));
}

#[apply(simulated)]
async fn a_delayed_take_that_renews_shortens_no_later_grant() {
    let stage = Stage::start().await;
    let [longer, equal] = [lock(), lock()];
    let mut client = stage.send(&["BLPOP", "jobs", "0"]).await;
    for (key, ttl) in [(&longer, "100"), (&equal, "50000")] {
        for command in [&["MULTI"][..], &["SETNX", key, "me"], &["PEXPIRE", key, ttl], &["EXEC"]] {
            client.send(command).await;
        }
    }
    assert!(client.is_quiet_for(STALL / 2).await);

    for key in [&longer, &equal] {
        assert_eq!(stage.other.command(&["SET", key, "you", "NX", "PX", "50000"]).await, Value::ok());
    }
    stage.fleet[3].command(&["LPUSH", "jobs", "one"]).await;

    let replies = client.read_replies(9).await;
    assert!(stage.other.command(&["PTTL", &longer]).await.integer() > 1_000, "{replies:?}");
    assert_eq!(replies[8], Value::Array(vec![Value::Integer(0), Value::Integer(1)]));
}

/// The client gives up on a renewal in a frozen proxy, and gets a longer ttl for the same value from another.
#[apply(simulated)]
async fn a_delayed_renewal_shortens_no_later_grant_or_renewal() {
    const SHORTEN: &str = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('pexpire', KEYS[1], 5000)";
    let stage = Stage::start().await;
    let [regranted, renewed, untouched] = [(); 3].map(|()| stage.taken(&stage.other));
    let (regranted, renewed, untouched) = tokio::join!(regranted, renewed, untouched);
    let mut clients = join_all([(); 3].map(|()| stage.proxy.connect())).await;
    join_all(clients.iter_mut().map(|client| client.call(&["GET", "page"]))).await;
    assert!(clients[0].is_quiet_for(STALL / 3).await);

    stage.proxy.pause();
    for (client, key) in clients.iter_mut().zip([&regranted, &renewed, &untouched]) {
        client.send(&["EVAL", SHORTEN, "1", key, "me"]).await;
    }
    assert!(clients[0].is_quiet_for(STALL).await);
    assert_eq!(release(&stage.other, &regranted, "me").await, Value::Integer(1));
    assert_eq!(take(&stage.other, &regranted, "me").await, Value::ok());
    assert_eq!(stage.other.command(&["PEXPIRE", &renewed, "50000"]).await, Value::Integer(1));
    stage.proxy.resume();

    let replies = join_all(clients.iter_mut().map(ByteClient::read_reply)).await;
    assert_eq!(replies, [1; 3].map(Value::Integer));
    for (key, is_shortened) in [(&regranted, false), (&renewed, false), (&untouched, true)] {
        let left_ms = stage.other.command(&["PTTL", key]).await.integer();
        assert_eq!(left_ms < 10_000, is_shortened, "{left_ms} ms after {replies:?}");
    }
}

#[apply(simulated)]
async fn a_renewal_behind_a_blocked_command_shortens_no_later_one() {
    const SHORTEN: &str = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('pexpire', KEYS[1], 5000)";
    let stage = Stage::start().await;
    for renewing in [Some(&stage.proxy), Some(&stage.other), None] {
        let keys = [stage.taken(&stage.proxy).await, stage.taken(&stage.proxy).await];
        let mut client = stage.send(&["BLPOP", "go", "0"]).await;
        client.send(&["EVAL", SHORTEN, "1", &keys[0], "me"]).await;
        client.send(&["PEXPIRE", &keys[1], "5000"]).await;
        assert!(client.is_quiet_for(STALL).await);

        if let Some(proxy) = renewing {
            for key in &keys {
                assert_eq!(proxy.command(&["PEXPIRE", key, "50000"]).await, Value::Integer(1));
            }
        }
        stage.other.command(&["LPUSH", "go", "now"]).await;
        client.read_reply().await;

        for key in &keys {
            assert_eq!(client.read_reply().await, Value::Integer(1));
            let left_ms = stage.other.command(&["PTTL", key]).await.integer();
            assert_eq!(left_ms > 10_000, renewing.is_some(), "{left_ms} ms");
        }
    }
}

#[apply(simulated)]
async fn a_delayed_take_that_renews_prolongs_a_later_grant() {
    const TAKE: &str =
        "local took = redis.call('setnx', KEYS[1], 'me') redis.call('pexpire', KEYS[1], 50000) return took";
    let stage = Stage::start().await;
    let key = lock();
    let mut client = stage.send(&["BLPOP", "jobs", "0"]).await;
    client.send(&["EVAL", TAKE, "1", &key]).await;
    assert!(client.is_quiet_for(STALL / 2).await);

    assert_eq!(stage.other.command(&["SET", &key, "you", "NX", "PX", "20000"]).await, Value::ok());
    stage.fleet[3].command(&["LPUSH", "jobs", "one"]).await;
    assert_eq!(client.read_replies(2).await[1], Value::Integer(0));
    assert!(stage.other.command(&["PTTL", &key]).await.integer() > 21_000);
}

#[apply(simulated)]
async fn a_delayed_release_spares_a_later_grant_whose_granter_is_gone() {
    let stage = Stage::start().await;
    let key = stage.taken(&stage.proxy).await;
    let mut client = stage.send(&["BLPOP", "jobs", "0"]).await;
    client.send(&["EVAL", RELEASE, "1", &key, "me"]).await;
    assert!(client.is_quiet_for(STALL / 2).await);

    join_all((0..3).map(async |primary| stage.fleet[primary].command(&["DEL", &key]).await)).await;
    assert_eq!(take(&stage.other, &key, "me").await, Value::ok());
    assert_eq!(stage.proxy.command(&["PEXPIRE", &key, "50000"]).await, Value::Integer(1));
    stage.other.kill();

    stage.fleet[3].command(&["LPUSH", "jobs", "one"]).await;
    assert!(client.read_replies(2).await[1].is_error_with("TRYAGAIN"));
    assert!(take(&stage.proxy, &key, "third").await.is_null());
}

#[apply(simulated)]
async fn a_delayed_del_spares_a_holder_that_has_overwritten_the_lock() {
    let stage = Stage::start().await;
    let key = stage.taken(&stage.other).await;
    let mut client = stage.send(&["BLPOP", "jobs", "0"]).await;
    client.send(&["DEL", &key]).await;
    assert!(client.is_quiet_for(STALL / 2).await);

    assert_eq!(stage.other.command(&["SET", &key, "you", "XX", "PX", "50000"]).await, Value::ok());
    stage.fleet[3].command(&["LPUSH", "jobs", "one"]).await;
    assert!(client.read_replies(2).await[1].is_error_with("TRYAGAIN"));
    assert_eq!(stage.other.command(&["GET", &key]).await, Value::bulk("you"));
}

#[apply(simulated)]
async fn a_delayed_del_ends_a_lock_whose_value_had_changed_before() {
    let stage = Stage::start().await;
    let keys = [stage.taken(&stage.other).await, stage.taken(&stage.proxy).await];
    let mut client = stage.send(&["BLPOP", "jobs", "0"]).await;
    for (key, proxy) in keys.iter().zip([&stage.other, &stage.proxy]) {
        assert_eq!(proxy.command(&["SET", key, "me too", "XX", "KEEPTTL"]).await, Value::ok());
        client.send(&["DEL", key]).await;
    }

    // The connection's own change precedes its next command.
    let own = stage.taken(&stage.proxy).await;
    client.send(&["SET", &own, "me too", "XX", "KEEPTTL"]).await;
    client.send(&["DEL", &own]).await;
    assert!(client.is_quiet_for(STALL / 2).await);

    stage.fleet[3].command(&["LPUSH", "jobs", "one"]).await;
    let one = || Value::Integer(1);
    assert_eq!(client.read_replies(5).await[1..], [one(), one(), Value::ok(), one()]);
}

#[apply(simulated)]
async fn a_renewer_vouches_for_a_grant_whose_granter_has_gone() {
    let stage = Stage::start().await;
    let options = ProxyOptions::new(&stage.fleet.addresses()[..3]).set("upstream", stage.fleet[3].address());
    let granter = start(options.set("adopt", "lock:*")).await;
    let keys = [stage.taken(&granter).await, stage.taken(&granter).await];
    granter.kill();
    let renew = async || {
        for (key, proxy) in keys.iter().zip([&stage.proxy, &stage.other]) {
            assert_eq!(proxy.command(&["PEXPIRE", key, "50000"]).await, Value::Integer(1));
        }
    };
    renew().await;

    let mut client = stage.send(&["BLPOP", "jobs", "0"]).await;
    for key in &keys {
        client.send(&["EVAL", RELEASE, "1", key, "me"]).await;
    }
    assert!(client.is_quiet_for(STALL / 2).await);
    renew().await;

    stage.fleet[3].command(&["LPUSH", "jobs", "one"]).await;
    assert_eq!(client.read_replies(3).await[1..], [Value::Integer(1), Value::Integer(1)]);
}

#[apply(simulated)]
async fn a_release_that_follows_a_reply_after_a_freeze_is_in_time() {
    let stage = Stage::start().await;
    let mut client = stage.proxy.connect().await;
    client.call(&["GET", "page"]).await;

    stage.proxy.pause();
    assert!(client.is_quiet_for(STALL / 3).await);
    let key = stage.taken(&stage.other).await;
    client.send(&["GET", &key]).await;
    assert!(client.is_quiet_for(STALL / 6).await);
    stage.proxy.resume();

    assert_eq!(client.read_reply().await, Value::bulk("me"));
    assert_eq!(client.call(&["DEL", &key]).await, Value::Integer(1));
}

#[apply(simulated)]
async fn a_release_behind_a_full_window_spares_a_later_grant() {
    let stage = Stage::start().await;
    let key = stage.taken(&stage.proxy).await;
    let mut client = stage.proxy.connect().await;
    client.call(&["GET", "page"]).await;

    // The system accepts this much for a socket that nobody reads, but delivers only a part.
    stage.proxy.pause();
    for command in [&["GET", &lock()][..], &["SET", "page", &"x".repeat(300_000)], &["DEL", &key]] {
        client.send(command).await;
    }
    assert!(client.is_quiet_for(STALL).await);
    join_all((0..3).map(async |primary| stage.fleet[primary].command(&["DEL", &key]).await)).await;
    assert_eq!(take(&stage.other, &key, "you").await, Value::ok());
    assert!(client.is_quiet_for(STALL / 2).await);

    stage.proxy.resume();
    assert!(client.read_replies(3).await[2].is_error_with("TRYAGAIN"));
    assert!(take(&stage.other, &key, "third").await.is_null());
}

#[apply(simulated)]
async fn a_set_that_follows_its_release_is_not_taken_for_a_holder() {
    let mut stage = Stage::start().await;
    let key = lock();
    stage.relays[1].set(Direction::ToServer, Fault::Hold);
    assert_eq!(take(&stage.proxy, &key, "me").await, Value::ok());
    assert_eq!(release(&stage.other, &key, "me").await, Value::Integer(1));

    // Longer than the usual wait for a write in flight.
    assert!(stage.other.connect().await.is_quiet_for(STALL / 2).await);
    stage.relays[1].heal();
    eventually(async || stage.fleet[1].exists(&key).await, "the delayed SET").await;
    stage.fleet[0].pause();
    assert!(stage.other.command(&["GET", &key]).await.is_null());
}

#[apply(simulated)]
async fn a_waiting_release_survives_a_renewal_and_its_granters_exit() {
    let stage = Stage::start().await;
    let keys = [stage.taken(&stage.proxy).await, stage.taken(&stage.other).await, stage.taken(&stage.other).await];
    let mut client = stage.send(&["BLPOP", "jobs", "0"]).await;
    client.send(&["DEL", &keys[0]]).await;
    client.send(&["DEL", &keys[1]]).await;
    client.send(&["BLPOP", "jobs", "0"]).await;
    client.send(&["EVAL", RELEASE, "1", &keys[2], "me"]).await;
    assert!(client.is_quiet_for(STALL / 2).await);

    for key in &keys[..2] {
        assert_eq!(stage.proxy.command(&["PEXPIRE", key, "50000"]).await, Value::Integer(1));
    }
    stage.fleet[3].command(&["LPUSH", "jobs", "first"]).await;
    assert_eq!(client.read_replies(3).await[1..], [Value::Integer(1), Value::Integer(1)]);

    stage.other.kill();
    stage.fleet[3].command(&["LPUSH", "jobs", "second"]).await;
    assert_eq!(client.read_replies(2).await[1], Value::Integer(1));
}

#[apply(simulated)]
async fn a_pipeline_changes_the_lock_that_it_took_during_a_stall() {
    let mut stage = Stage::start().await;
    let key = lock();
    (0..2).for_each(|primary| stage.fleet[primary].pause());
    let mut client = stage.send(&["SETNX", &key, "me"]).await;
    client.send(&["EXPIRE", &key, "40"]).await;
    client.send(&["DEL", &key]).await;
    voters(&stage.proxy, 1).await;
    (0..2).for_each(|primary| stage.fleet[primary].resume());
    assert_eq!(client.read_replies(3).await, vec![Value::Integer(1); 3]);
}

#[apply(simulated)]
async fn a_release_after_a_failed_acquisition_does_not_wait() {
    let stage = Stage::start().await;
    let key = stage.taken(&stage.other).await;
    stage.disconnect().await;
    let mut rival = stage.proxy.connect().await;
    assert!(rival.call(&["SET", &key, "you", "NX", "PX", "5000"]).await.is_error_with("TRYAGAIN"));
    let mut holder = stage.send(&["EVAL", RELEASE, "1", &key, "me"]).await;
    assert!(release(&stage.proxy, &key, "you").await.is_error_with("TRYAGAIN NOQUORUM"));
    for command in [&["SETNX", "lock:free", "you"][..], &["DEL", "lock:free"]] {
        assert!(rival.call(command).await.is_error_with("TRYAGAIN NOQUORUM"));
    }
    stage.heal();
    assert_eq!(holder.read_reply().await, Value::Integer(1));
}

#[apply(simulated)]
async fn in_an_outage_a_release_yields_to_later_commands_and_goes_on() {
    let stage = Stage::start().await;
    let [own, renewed, alone] =
        [stage.taken(&stage.proxy).await, stage.taken(&stage.proxy).await, stage.taken(&stage.proxy).await];
    let [foreign, retaken] = [stage.taken(&stage.other).await, stage.taken(&stage.other).await];
    stage.relays.iter().for_each(|relay| relay.set(Direction::ToClient, Fault::BlackHole));
    voters(&stage.proxy, 0).await;

    let mut patient = stage.send(&["DEL", &alone]).await;
    let mut client = stage.proxy.connect().await;
    for key in [&retaken, &renewed, &own, &foreign] {
        client.send(&["EVAL", RELEASE, "1", key, "me"]).await;
        client.send(&["ECHO", "data"]).await;
        assert!(client.read_reply().await.is_error_with("TRYAGAIN NOQUORUM"));
        assert_eq!(client.read_reply().await, Value::bulk("data"));
    }

    assert!(patient.is_quiet_for(STALL / 3).await);
    assert_eq!(release(&stage.other, &retaken, "me").await, Value::Integer(1));
    assert_eq!(take(&stage.other, &retaken, "me").await, Value::ok());
    assert_eq!(stage.other.command(&["EXPIRE", &renewed, "50"]).await, Value::Integer(1));
    stage.disconnect().await;
    stage.heal();
    assert_eq!(patient.read_reply().await, Value::Integer(1));
    for key in [&own, &foreign] {
        eventually(async || stage.holding(key).await < 2, "the release").await;
    }
    assert!(client.is_quiet_for(STALL / 3).await);
    for key in [&retaken, &renewed] {
        assert_eq!(stage.other.command(&["GET", key]).await, Value::bulk("me"));
    }
}

#[apply(simulated)]
async fn a_change_whose_votes_are_lost_takes_effect_once() {
    const APPEND: &str = "return redis.call('set', KEYS[1], redis.call('get', KEYS[1]) .. '+more', 'px', 40000)";
    let stage = Stage::start().await;
    for reached in 0..=3 {
        let key = stage.taken(&stage.proxy).await;
        stage.relays.iter().for_each(|relay| relay.hold_from("me+more"));
        let mut client = stage.send(&["EVAL", APPEND, "1", &key]).await;
        join_all(stage.relays.iter().map(Relay::holding)).await;
        for (relay, server) in stage.relays.iter().zip(stage.fleet.iter()).take(reached) {
            relay.set(Direction::ToClient, Fault::BlackHole);
            relay.set(Direction::ToServer, Fault::Forward);
            eventually(async || server.get(&key).await.is_some_and(|it| it.starts_with("me+")), "the accept").await;
        }
        stage.disconnect().await;
        stage.heal();
        assert_eq!(client.read_reply().await, Value::ok(), "{reached}");
        assert_eq!(stage.other.command(&["GET", &key]).await, Value::bulk("me+more"), "{reached}");
        voters(&stage.proxy, 3).await;
    }
}

#[apply(simulated)]
async fn takes_whose_votes_are_lost_share_one_entry_of_the_shadow() {
    let stage = Stage::start().await;
    for value in ["first holder", "second holder", "third holder"] {
        stage.relays.iter().for_each(|relay| relay.hold_from(value));
        let mut client = stage.send(&["SET", "lock:a", value, "NX", "PX", "50000"]).await;
        join_all(stage.relays.iter().map(Relay::holding)).await;
        stage.disconnect().await;
        assert!(client.read_reply().await.is_error_with("TRYAGAIN"));
        stage.heal();
        voters(&stage.proxy, 3).await;

        // This follows the update of the shadow.
        client.call(&["GET", "data"]).await;
        let shadow = stage.fleet[3].get("lock:a").await.unwrap_or_default();
        assert_eq!(shadow.matches('=').count(), 1, "{value}: {shadow}");
    }
}

#[apply(simulated)]
async fn a_record_that_another_proxy_has_changed_is_read_again() {
    let stage = Stage::start().await;
    let key = stage.taken(&stage.proxy).await;
    assert_eq!(stage.other.command(&["SET", &key, "you", "XX", "PX", "50000"]).await, Value::ok());
    assert_eq!(release(&stage.proxy, &key, "me").await, Value::Integer(0));
    assert_eq!(release(&stage.proxy, &key, "you").await, Value::Integer(1));
    assert_eq!(release(&stage.other, &key, "you").await, Value::Integer(0));
    settled(&stage.proxy).await;
    no_primary_holds(&stage.fleet, &key).await;
}

#[apply(simulated)]
async fn a_delayed_del_ends_a_lock_with_a_long_name_and_value() {
    let stage = Stage::start().await;
    let long = "x".repeat(4_000);
    let mut client = stage.send(&["BLPOP", "jobs", "0"]).await;
    for proxy in [&stage.proxy, &stage.other] {
        let key = lock() + &long;
        assert_eq!(take(proxy, &key, &long).await, Value::ok());
        client.send(&["DEL", &key]).await;
    }
    assert!(client.is_quiet_for(STALL / 2).await);

    stage.fleet[3].command(&["LPUSH", "jobs", "one"]).await;
    assert_eq!(client.read_replies(3).await[1..], [Value::Integer(1), Value::Integer(1)]);
}

/// Its client may have given up, and the lock then stays until it expires.
#[apply(simulated)]
async fn a_freeze_during_a_take_does_not_widen_the_margin() {
    let stage = Stage::start().await;
    // A pattern's first lock reads its flags, whose replies would be held back too.
    assert_eq!(stage.proxy.command(&["SET", &lock(), "earlier", "NX", "PX", "20000"]).await, Value::ok());
    let key = lock();
    stage.relays.iter().for_each(|relay| relay.set(Direction::ToClient, Fault::Hold));
    let mut client = stage.send(&["SET", &key, "me", "NX", "PX", "20000"]).await;
    eventually(async || stage.holding(&key).await == 3, "every primary to have the lock").await;

    stage.proxy.pause();
    stage.heal();
    assert!(client.is_quiet_for(2 * STALL).await);
    stage.proxy.resume();

    assert_eq!(client.read_reply().await, Value::ok());
    let left = Duration::from_millis(stage.fleet[0].pttl(&key).await.try_into().expect("it expires"));
    assert!(left < Duration::from_secs(20) + 4 * STALL, "{left:?}");
}
