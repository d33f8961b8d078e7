//! Flushed script caches and restarts cause no errors, and fencing numbers keep increasing.

use std::time::Duration;

use support::{Feature, Fleet, Kind, Proxy, ProxyOptions, Value, unique_key};

use super::faults::persistent;
use super::{lock_and_release, second_rounds, take};
use crate::common::{LONGEST_TTL, PROMPT, Rig, patient, settled, start, timed, voters};

async fn forget_scripts(fleet: &Fleet, count: usize) {
    for server in fleet.iter().take(count) {
        assert_eq!(server.command(&["SCRIPT", "FLUSH"]).await, Value::ok());
    }
}

#[apply(simulated)]
async fn script_flush_is_unnoticed_by_clients() {
    for &kind in Kind::all() {
        let rig = Rig::direct(kind, 3, &[("probe_interval_ms", 60_000)]).await;
        let (key, owned) = (unique_key("forgotten"), unique_key("forgotten-owned"));
        let mut client = rig.proxy.connect().await;
        let mut held = take(&mut client, &owned, &["OWNER", "me", "TAKEOVER"]).await;
        let mut last = 0;
        for turn in 0..12 {
            // Flush one, two or all three primaries.
            let forgetful = turn % 3 + 1;
            settled(&rig.proxy).await;
            forget_scripts(&rig.fleet, forgetful).await;
            let before = second_rounds(&rig.proxy).await;
            let next = lock_and_release(&rig.proxy, &key).await;
            assert!(next > last, "{kind}, turn {turn}: {next} after {last}");
            // The counter raise that follows the SET is not resent after NOSCRIPT, because the SET has already run.
            let rounds = second_rounds(&rig.proxy).await - before;
            assert!(rounds <= 1 && (forgetful == 1 || rounds == 1), "{kind}, {forgetful} forgetful: {rounds}");
            last = next;

            settled(&rig.proxy).await;
            forget_scripts(&rig.fleet, forgetful).await;
            let next = take(&mut client, &owned, &["OWNER", "me", "TAKEOVER"]).await;
            assert!(next.number > held.number, "{kind}, turn {turn}: {next:?} after {held:?}");
            held = next;
        }
    }
}

async fn passes_promptly(proxy: &Proxy, key: &str, last: &mut u64, what: &str) {
    for _ in 0..3 {
        let (next, took) = timed(lock_and_release(proxy, key)).await;
        assert!(next > *last, "{what}: {next} after {last}");
        assert!(took < PROMPT, "{what} took {took:?}");
        *last = next;
    }
}

/// Each primary in turn is killed and restarts with its data. Fencing numbers still increase, although a majority of
/// the primaries have each missed some grants.
#[apply(simulated)]
async fn restart_with_counters_is_unnoticed_by_clients() {
    for kind in Kind::all_with(Feature::AppendOnlyFile) {
        let mut fleet = Fleet::start_with(kind, 3, persistent(kind)).await;
        let options = |fleet: &Fleet| -> ProxyOptions { patient(fleet.addresses()).set("quarantine", "off") };
        let proxies = [start(options(&fleet)).await, start(options(&fleet)).await];
        let key = unique_key("restarted");
        let mut last = 0;
        for victim in 0..3 {
            let what = |state: &str| format!("{kind}, primary {victim} {state}");
            for proxy in &proxies {
                passes_promptly(proxy, &key, &mut last, &what("well")).await;
                // Grants need only a quorum, so the victim may not have stored the counter yet.
                settled(proxy).await;
            }
            fleet[victim].kill();
            for proxy in &proxies {
                voters(proxy, 2).await;
                passes_promptly(proxy, &key, &mut last, &what("away")).await;
            }
            fleet[victim].restart().await;
            assert!(fleet[victim].exists(super::counter(&key)).await, "{}", what("has kept its data"));
            for proxy in &proxies {
                voters(proxy, 3).await;
                passes_promptly(proxy, &key, &mut last, &what("back")).await;
            }
        }
    }
}

/// A newly started proxy knows earlier fencing numbers only from the counters on the primaries.
#[apply(simulated)]
async fn restarted_proxy_continues_the_fence_counters() {
    for &kind in Kind::all() {
        let fleet = support::shared(kind, 3).await;
        let (key, mut last) = (unique_key("anew"), 0);
        let ahead = super::hours_ahead(2);
        super::set_counters(fleet, &key, &ahead.to_string()).await;
        for _ in 0..3 {
            let proxy = start(patient(fleet.addresses())).await;
            let next = lock_and_release(&proxy, &key).await;
            assert!(next > ahead && next > last, "{kind}: {next} after {last} and {ahead}");
            last = next;
        }
    }
}

/// FENCE can be combined with SESSION, OWNER and WAIT. A waiter gets a larger number than the previous holder.
#[apply(simulated)]
async fn wait_and_session_locks_have_fence_numbers_too() {
    for &kind in Kind::all() {
        let proxy = &Rig::shared(kind, 3).await.proxy;
        let key = unique_key("options");
        let mut holder = proxy.connect().await;
        let mut waiter = proxy.connect().await;
        let first = take(&mut holder, &key, &["SESSION"]).await;
        waiter
            .send(&["RLOCK", &key, LONGEST_TTL, "WAIT", "600000", "OWNER", "me", "TAKEOVER", "FENCE", "SESSION"])
            .await;
        assert!(waiter.is_quiet_for(Duration::from_millis(50)).await);
        super::release(&mut holder, &key, &first).await;
        let second = super::Fenced::of(&waiter.read_reply().await).expect("the waiter gets the lock");
        assert!(second.number > first.number, "{kind}: {second:?} after {first:?}");
        super::release(&mut waiter, &key, &second).await;
    }
}
