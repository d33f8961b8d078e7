//! The reported validity never exceeds the time for which the primaries keep the lock, whatever delays occur.
//!
//! There are two kinds of delay. A slow *network* holds the primaries' replies back for longer than the TTL
//! ([`Fault`]). A slow *reply* is decided in time, but is queued on its connection behind one that is not
//! ([`Contested`]).

use std::time::Duration;
use tokio::time::Instant;

use support::{ByteClient, Direction, Fault, Fleet, Kind, Proxy, ScriptedNode, Server, Value, eventually, unique_key};

use crate::common::texts::{error, reason};
use crate::common::{
    LONGEST_TTL, Rig, a_quorum_holds, drift, every_primary_holds, every_rig, granted, no_primary_holds, occupy,
    outlive, patient, reasons, settled, start, take, three_and_five,
};

/// A lock that no client holds or can get, because each primary stores a different rival's token. A series of
/// RLOCKs on it backs off for many seconds or until `give_up` is called, which blocks all later replies on that connection.
struct Contested {
    key: String,
    fleet: &'static Fleet,
}

impl Contested {
    /// Each backs off for half a second on average.
    const REQUESTS: usize = 40;

    /// Stores a different rival's token for one lock on each of `count` primaries, and starts a proxy that retries
    /// such a lock once.
    async fn start(kind: Kind, count: usize) -> (Self, Proxy) {
        let fleet = Rig::shared(kind, count).await.fleet;
        let contested = Self { key: unique_key("contested"), fleet };
        for (number, server) in fleet.iter().enumerate() {
            occupy(server, &contested.key, &format!("rival {number}")).await;
        }
        let options = patient(fleet.addresses()).set("attempts", 2).set("retry_delay_ms", 1_000);
        (contested, start(options).await)
    }

    async fn block(&self, client: &mut ByteClient) {
        for _ in 0..Self::REQUESTS {
            client.send(&["RLOCK", &self.key, "30000"]).await;
        }
    }

    /// Deletes the rivals' records, so that the lock can be acquired.
    async fn give_up(&self) {
        for server in self.fleet.iter() {
            server.del(&self.key).await;
        }
    }
}

/// Regression test for a bug in another lock library: an expired lock was granted because its reply was queued behind
/// others.
#[apply(simulated)]
async fn grant_stuck_for_longer_than_its_ttl_is_withdrawn() {
    for (kind, count) in three_and_five() {
        let (contested, proxy) = Contested::start(kind, count).await;
        let fleet = contested.fleet;
        let key = &unique_key("trap8");
        let mut client = proxy.connect().await;
        contested.block(&mut client).await;
        client.send(&["RLOCK", key, "3000"]).await;
        eventually(async || fleet.holding(key).await == count, "the lock to be won").await;
        for server in fleet.iter() {
            // Remove the expiry, so that only a withdrawal can delete the record.
            assert_eq!(server.command(&["PERSIST", key]).await, Value::Integer(1));
        }
        outlive(&fleet[0], "3000").await;
        contested.give_up().await;

        client.read_replies(Contested::REQUESTS).await;
        let late = client.read_reply().await;
        assert!(late.is_error_with("NOQUORUM") && late.text().contains(reason::TOO_LATE), "{late:?}");
        no_primary_holds(fleet, key).await;
        assert_eq!(proxy.counter("rlock_too_late").await, 1);
    }
}

/// Replies from primaries that reach a suspended proxy in time, but are read after `node_timeout_ms`, must not count.
/// The quarantine is calculated on the assumption that a release never counts an older reply. So is the time after
/// which a renewal may restore a missing record.
#[apply(simulated)]
async fn replies_read_after_a_suspend_are_too_late() {
    for (kind, count) in three_and_five() {
        let timeout = Duration::from_millis(1_500);
        let rig = Rig::shared_relayed(kind, count, &[("node_timeout_ms", 1_500)]).await;
        let key = &unique_key("slept");
        let lock = granted(&rig.proxy.command(&["RLOCK", key, LONGEST_TTL]).await);
        for relay in &rig.relays {
            relay.set(Direction::ToClient, Fault::latency(timeout / 2));
        }
        let mut client = rig.proxy.connect().await;
        client.send(&["RUNLOCK", key, &lock.token]).await;
        no_primary_holds(rig.fleet, key).await;
        rig.proxy.pause();
        tokio::time::sleep(timeout + timeout / 2).await;
        rig.proxy.resume();
        let (head, why) = reasons(&client.read_reply().await);
        assert!(head.starts_with("NOQUORUM 0 of "), "{head}");
        assert!(why.iter().all(|(_, reason)| *reason == reason::timed_out(1500)), "{why:?}");
    }
}

/// Regression test for a bug in another lock library: an expired lock was granted because the primaries' replies were
/// slow.
#[apply(simulated)]
async fn grants_that_arrive_after_the_ttl_are_no_lock() {
    for (kind, count) in three_and_five() {
        let rig = Rig::shared_relayed(kind, count, &[]).await;
        for relay in &rig.relays {
            relay.set(Direction::ToClient, Fault::latency(Duration::from_millis(700)));
        }
        let mut client = rig.proxy.connect().await;
        let key = &unique_key("trap8");
        let late = client.call(&["RLOCK", key, "500"]).await;
        assert!(late.is_error_with("NOQUORUM") && late.text().contains(&reason::timed_out(493)), "{late:?}");

        // The late grants change nothing: the client gets no further reply, and can acquire the lock by asking again.
        rig.settled().await;
        assert_eq!(rig.fleet.holding(key).await, 0);
        assert_eq!(rig.proxy.counter("late_grants_undone").await, count as u64);
        for relay in &rig.relays {
            relay.heal();
        }
        take(&mut client, rig.fleet, key, "30000").await;
    }
}

/// Regression test for a bug in another lock library: the validity of a lock that was won on a retry was measured from
/// the first attempt.
#[apply(simulated)]
async fn a_lock_won_on_a_late_retry_has_its_full_validity() {
    for (kind, count) in three_and_five() {
        let (contested, _) = Contested::start(kind, count).await;
        let rig = Rig::shared_relayed(kind, count, &[]).await;
        let mut client = rig.proxy.connect().await;

        // The split vote arrives late, when the rivals are gone.
        rig.relays.iter().for_each(|relay| relay.set(Direction::ToClient, Fault::Hold));
        let sent = Instant::now();
        client.send(&["RLOCK", &contested.key, "30000"]).await;
        outlive(&contested.fleet[0], "1500").await;
        contested.give_up().await;
        rig.relays.iter().for_each(|relay| relay.set(Direction::ToClient, Fault::Forward));

        let lock = granted(&client.read_reply().await);
        let waited = i64::try_from(sent.elapsed().as_millis()).expect("the duration is in range");
        let counted = 30_000 - drift(30_000) - lock.validity;
        assert!(
            waited > 1_500 && (0..waited / 2).contains(&counted),
            "{counted} ms of a command of {waited} ms were counted"
        );
        assert!(rig.proxy.counter("rlock_split_retries").await > 0);
    }
}

/// Regression test for a bug in another lock library: the remaining validity of an extension was not checked when its
/// reply was queued behind others.
#[apply(simulated)]
async fn extension_stuck_for_longer_than_its_ttl_is_noquorum() {
    for (kind, count) in three_and_five() {
        let (contested, proxy) = Contested::start(kind, count).await;
        let fleet = contested.fleet;
        let mut client = proxy.connect().await;
        let key = &unique_key("trap10");
        let lock = take(&mut client, fleet, key, LONGEST_TTL).await;
        contested.block(&mut client).await;
        client.send(&["REXTEND", key, &lock.token, "3000"]).await;
        eventually(async || proxy.counter("rextend_extended").await == 1, "the lock to be extended").await;
        outlive(&fleet[0], "3000").await;
        contested.give_up().await;

        client.read_replies(Contested::REQUESTS).await;
        let late = client.read_reply().await;
        assert!(late.is_error_with("NOQUORUM") && late.text().contains(reason::TOO_LATE), "{late:?}");
        // The previously reported validity still holds.
        settled(&proxy).await;
        every_primary_holds(fleet, key, &lock.token).await;
        assert_eq!(client.call(&["RUNLOCK", key, &lock.token]).await, Value::Integer(1));
    }
}

/// Regression test for a bug in another lock library: the remaining validity of an extension was not checked when the
/// primaries' replies were slow.
#[apply(simulated)]
async fn extension_slower_than_its_ttl_is_noquorum_and_harmless() {
    for (kind, count) in three_and_five() {
        let rig = Rig::shared_relayed(kind, count, &[]).await;
        let mut client = rig.proxy.connect().await;
        let key = &unique_key("trap10");
        let lock = take(&mut client, rig.fleet, key, LONGEST_TTL).await;
        for relay in &rig.relays {
            relay.set(Direction::ToClient, Fault::latency(Duration::from_millis(700)));
        }
        let late = client.call(&["REXTEND", key, &lock.token, "500"]).await;
        assert!(late.is_error_with("NOQUORUM") && late.text().contains(&reason::timed_out(250)), "{late:?}");
        rig.settled().await;
        for relay in &rig.relays {
            relay.heal();
        }
        every_primary_holds(rig.fleet, key, &lock.token).await;
        for server in rig.fleet.iter() {
            assert!(server.pttl(key).await > 500);
        }
        assert!(client.call(&["REXTEND", key, &lock.token, LONGEST_TTL]).await.integer() > 0);
    }
}

/// Regression test for a bug in another lock library: a TTL was accepted although the allowance for clock drift
/// exceeded it.
#[apply(simulated)]
async fn ttl_without_validity_after_drift_is_refused() {
    let nodes = [ScriptedNode::start(), ScriptedNode::start(), ScriptedNode::start()];
    for (factor, smallest) in [("0.01", 4), ("0.5", 6)] {
        let proxy = start(patient(nodes.iter().map(ScriptedNode::address)).set("clock_drift_factor", factor)).await;
        let mut client = proxy.connect().await;
        let too_small = (0..smallest).map(|ttl: i64| ttl.to_string());
        for ttl in too_small.chain(["-1".into(), i64::MIN.to_string(), "2678400001".into(), i64::MAX.to_string()]) {
            for (verb, command) in [("rlock", &["RLOCK", "job"][..]), ("rextend", &["REXTEND", "job", "token"])] {
                let refused = client.call(&[command, &[&ttl]].concat()).await;
                let is_too_long = ttl.parse().is_ok_and(|ttl: i64| ttl > error::LONGEST);
                let expected = if is_too_long { error::above_max_ttl } else { error::invalid_ttl };
                assert_eq!(refused, Value::error(expected(verb, smallest, error::LONGEST)), "{ttl}");
            }
        }
        settled(&proxy).await;
    }
    for node in &nodes {
        let commands = node.commands();
        let about_the_lock =
            commands.iter().filter(|command| command.arguments.iter().any(|argument| argument == b"job"));
        assert_eq!(about_the_lock.count(), 0, "{commands:?}");
    }
}

/// Regression test for a bug in another lock library: the validity of a tiny TTL underflowed to a huge value.
#[apply(simulated)]
async fn no_tiny_ttl_ever_has_a_validity_beyond_itself() {
    for rig in every_rig().await {
        let mut client = rig.proxy.connect().await;
        let held = &unique_key("trap11");
        let lock = take(&mut client, rig.fleet, held, LONGEST_TTL).await;
        for ttl in 4..40 {
            let most = ttl - drift(ttl);
            let (key, ttl) = (&unique_key("trap11"), &ttl.to_string());
            let taken = client.call(&["RLOCK", key, ttl]).await;
            assert!(
                taken.is_error_with("NOQUORUM") || (1..=most).contains(&granted(&taken).validity),
                "{ttl}: {taken:?}"
            );
            let extended = client.call(&["REXTEND", held, &lock.token, ttl]).await;
            assert!(
                extended.is_error_with("NOQUORUM") || (1..=most).contains(&extended.integer()),
                "{ttl}: {extended:?}"
            );
        }
    }
}

/// Asserts that each server keeps the record for `ttl` milliseconds, counted from some time between `asked` and now.
async fn all_keep(servers: impl IntoIterator<Item = &Server>, key: &str, ttl: i64, asked: Instant) {
    for server in servers {
        let left = server.pttl(key).await;
        let elapsed = i64::try_from(asked.elapsed().as_millis()).expect("the duration is in range");
        // One millisecond for the server's rounding, one for ours.
        assert!((ttl - elapsed - 2..=ttl).contains(&left), "{left} ms left of {ttl} after {elapsed} ms");
    }
}

/// Regression test for a bug in another lock library: a TTL in milliseconds was mixed up with one in seconds.
#[apply(simulated)]
async fn every_primary_keeps_the_record_for_the_requested_ttl() {
    for rig in every_rig().await {
        let mut client = rig.proxy.connect().await;
        let key = &unique_key("trap13");
        let rlock = |ttl| ["RLOCK", key, ttl, "OWNER", "worker", "TAKEOVER"];

        let asked = Instant::now();
        let lock = granted(&client.call(&rlock("20000")).await);
        every_primary_holds(rig.fleet, key, &lock.token).await;
        all_keep(rig.fleet.iter(), key, 20_000, asked).await;
        assert!((1..=20_000 - drift(20_000)).contains(&lock.validity), "{lock:?}");

        let mut extended_at = Instant::now();
        for (ttl, kept) in [("30000", 30_000), ("5000", 30_000)] {
            if kept.to_string() == ttl {
                extended_at = Instant::now();
            }
            let validity = client.call(&["REXTEND", key, &lock.token, ttl]).await.integer();
            let asked_for: i64 = ttl.parse().expect("a number");
            assert!((1..=asked_for - drift(asked_for)).contains(&validity), "{validity}");
            rig.settled().await;
            all_keep(rig.fleet.iter(), key, kept, extended_at).await;
        }

        // A take-over also keeps the later expiry.
        let shorter = granted(&client.call(&rlock("5000")).await);
        all_keep(a_quorum_holds(rig.fleet, key, &shorter.token).await, key, 30_000, extended_at).await;
        assert!((1..=5_000 - drift(5_000)).contains(&shorter.validity), "{shorter:?}");
        let asked = Instant::now();
        let longer = granted(&client.call(&rlock("40000")).await);
        all_keep(a_quorum_holds(rig.fleet, key, &longer.token).await, key, 40_000, asked).await;

        assert_eq!(client.call(&["RUNLOCK", key, &longer.token]).await, Value::Integer(1));
    }
}

/// Regression test for a bug in another lock library: an acquisition that was rejected for taking too long left the
/// lock's keys behind.
#[apply(simulated)]
async fn lock_given_up_as_too_slow_is_withdrawn_at_once() {
    for &kind in Kind::all() {
        for count in [3, 5] {
            let rig = Rig::shared_relayed(kind, count, &[("node_timeout_ms", 100)]).await;
            for relay in &rig.relays {
                relay.set(Direction::ToClient, Fault::Hold);
            }
            let key = &unique_key("trap14");
            let mut client = rig.proxy.connect().await;
            let late = client.call(&["RLOCK", key, LONGEST_TTL]).await;
            assert!(late.is_error_with("NOQUORUM") && late.text().contains(&reason::timed_out(100)), "{late:?}");
            // The withdrawal does not wait for the primaries' replies.
            no_primary_holds(rig.fleet, key).await;
            for relay in &rig.relays {
                relay.heal();
            }
            rig.settled().await;
            assert_eq!(rig.proxy.counter("late_grants_undone").await, count as u64, "every primary had set it");
            assert_eq!(rig.fleet.holding(key).await, 0);
        }
    }
}
