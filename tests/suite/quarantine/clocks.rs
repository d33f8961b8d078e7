//! Primary clocks that step or are slewed: if a primary's clock jumps ahead, its records expire early.
//!
//! These tests use Valkey, because Redis hangs under libfaketime.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use redlock_core::lock::{Moment, Resource, Token, Ttl};
use redlock_locks::clock::{Clock, Machine};
use redlock_locks::primary::operation::Acquire;
use support::{Fault, Fleet, Kind, Relay, Server, ServerOptions, Value, WallClock, eventually, unique_key};

use super::{MARKER, Quarantine, state};
use crate::common::{LONGEST_TTL, Lock, granted, start, voters};
use crate::revisions::{connect, vote};

/// Starts a server whose wall clock is controlled by `clock`.
async fn shown(clock: &WallClock) -> Server {
    Server::start(Kind::Valkey, ServerOptions::default().shown(clock)).await
}

#[tokio::test]
async fn clock_step_on_one_primary_grants_no_second_holder() {
    for quarantine in Quarantine::BOTH {
        let clock = WallClock::new();
        let (stepping, others) = (shown(&clock).await, Fleet::start(Kind::Valkey, 2).await);
        let relay = Relay::start(others[1].address());
        let holder = start(quarantine.options([stepping.address(), others[0].address(), relay.address()])).await;
        let rival = start(quarantine.options([stepping.address(), others[0].address(), others[1].address()])).await;
        relay.set_both(Fault::BlackHole);
        let key = unique_key("clock");
        granted(&holder.command(&["RLOCK", &key, LONGEST_TTL]).await);
        relay.reset();
        relay.refuse();
        clock.shift("+1h");
        eventually(async || !stepping.exists(&key).await, "the record to end").await;
        // The step is detected in the same batch that would report the key as free.
        let second = Lock::of(&rival.command(&["RLOCK", &key, LONGEST_TTL]).await);
        assert_eq!(second.is_some(), quarantine == Quarantine::Off, "{quarantine:?}");
        if quarantine == Quarantine::Auto {
            let told =
                async || format!("{:?}", rival.command(&["RPRIMARIES"]).await).contains("quarantined: clock stepped");
            eventually(told, "it to be reported").await;
            let marked = async || stepping.get(MARKER).await.is_some_and(|marker| marker.ends_with(" forgot"));
            eventually(marked, "it to be marked").await;
            assert_eq!((state(&rival, 0).await.as_str(), state(&rival, 1).await.as_str()), ("quarantined", "up"));
        }
    }
}

#[tokio::test]
async fn clock_that_gains_gradually_counts_as_stepped() {
    let clock = WallClock::new();
    let (gaining, others) = (shown(&clock).await, Fleet::start(Kind::Valkey, 2).await);
    let proxy = start(Quarantine::Auto.options([gaining.address(), others[0].address(), others[1].address()])).await;
    // Each gain is far below the limit for a step, and the proxy reads the clock before the next.
    for gains in 1..=30 {
        clock.shift(&format!("+0.{:03}", gains * 10));
        let key = unique_key("clock");
        granted(&proxy.command(&["RLOCK", &key, LONGEST_TTL]).await);
        eventually(async || gaining.exists(&key).await || state(&proxy, 0).await != "up", "the clock to be read").await;
    }
    let marked = async || gaining.get(MARKER).await.is_some_and(|marker| marker.ends_with(" forgot"));
    eventually(marked, "it to be marked").await;
    assert_eq!((state(&proxy, 0).await.as_str(), state(&proxy, 1).await.as_str()), ("quarantined", "up"));
}

#[tokio::test]
async fn clock_step_on_all_primaries_stops_votes_without_marking() {
    let clock = WallClock::new();
    let servers = [shown(&clock).await, shown(&clock).await, shown(&clock).await];
    let addresses = || servers.iter().map(Server::address);
    let proxy = start(Quarantine::Auto.options(addresses()).set("max_ttl_ms", 5_000)).await;
    let marker = servers[0].get(MARKER).await;
    clock.shift("+1h");
    voters(&proxy, 0).await;
    assert_eq!(servers[0].get(MARKER).await, marker);
    // A new proxy, which has not seen the step, counts their votes.
    let fresh = start(Quarantine::Auto.options(addresses()).set("max_ttl_ms", 5_000)).await;
    granted(&fresh.command(&["RLOCK", &unique_key("clock"), "5000"]).await);
    voters(&proxy, 3).await;
    assert_eq!(servers[0].get(MARKER).await, marker);
    // A backward step is harmless.
    clock.shift("-1h");
    granted(&proxy.command(&["RLOCK", &unique_key("clock"), "5000"]).await);
}

#[tokio::test]
async fn small_step_of_a_majority_ends_no_lock_and_delays_the_next_holder() {
    let clock = WallClock::new();
    let servers =
        [shown(&clock).await, shown(&clock).await, Server::start(Kind::Valkey, ServerOptions::default()).await];
    let proxy = start(Quarantine::Auto.options(servers.iter().map(Server::address)).set("max_ttl_ms", 3_600_000)).await;
    let mut holder = proxy.connect().await;
    let kept = granted(&holder.call(&["RLOCK", "kept", "15000", "SESSION"]).await);
    let asked = Instant::now();
    let validity =
        Duration::from_millis(granted(&proxy.command(&["RLOCK", "job", "4000"]).await).validity.unsigned_abs());
    // A step between the two servers' readings would be one after another.
    proxy.pause();
    clock.shift("+1.5");
    proxy.resume();
    proxy.wait_for_log("grants are held back").await;
    let is_granted = async || matches!(proxy.command(&["RLOCK", "job", LONGEST_TTL]).await, Value::Array(_));
    eventually(is_granted, "the next holder").await;
    assert!(asked.elapsed() >= validity, "two holders");
    assert_eq!(holder.call(&["RUNLOCK", "kept", &kept.token]).await, Value::Integer(1));
}

/// A machine that has been suspended for this many seconds, which its clock counts and its timers do not.
#[derive(Debug)]
struct Suspended(AtomicU64);

impl Machine for Suspended {
    fn now(&self) -> Moment {
        Clock::System.now().after(Duration::from_secs(self.0.load(Ordering::Relaxed)))
    }

    fn host(&'static self, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        task
    }
}

#[tokio::test]
async fn the_first_vote_after_a_suspend_follows_the_read_of_the_stored_step() {
    static MACHINE: Suspended = Suspended(AtomicU64::new(0));
    let server = Server::start(Kind::any(), ServerOptions::default()).await;
    let primaries = connect(&server, Clock::Simulated(&MACHINE)).await;
    let acquire = |ticket| {
        let resource = Resource::new(unique_key("job"), 1_000).expect("a name");
        let token = Token::new(bytes::Bytes::from("T1")).expect("a token");
        Acquire { resource, token, ttl: Ttl::clamped(30_000), raise: None, wants_ttl: false, ticket }.into()
    };
    vote(&primaries, acquire).await;

    server.command(&["SET", "redlock-proxy:repair:clock-step", "500", "PX", "60000"]).await;
    MACHINE.0.store(100, Ordering::Relaxed);
    vote(&primaries, acquire).await;
    assert_eq!(primaries.set().grant_delay(), Some(Duration::from_millis(500)));
}
