//! Membership changes during faults: a spare server replaces one primary, which returns in the next such phase.
//!
//! As in a rollout, the proxies are reconfigured one at a time by a graceful restart; the last keeps the old list until
//! all faults have healed. One of the others is asked repeatedly to apply its list, until the change is complete. If a
//! fault interrupts it, the next request continues the change.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use support::Value;
use support::excuses::Excuse;
use tokio::time::{sleep, timeout};

use crate::oracles::Outages;
use crate::plan::{Kind, PRIMARIES, PROXIES, PlannedFault};
use crate::record::Record;
use crate::recovery::RESUMES_WITHIN;
use crate::rig::{Rig, check_for_panic};

/// The timeout for one RPRIMARIES command, which may have to wait for unresponsive primaries.
const STEP: Duration = Duration::from_secs(10);
/// The pause between two RPRIMARIES commands during a membership change.
const EVERY: Duration = Duration::from_millis(200);

/// The value of the proxies' `members_memory_ms`: how long they trust the last confirmed list of member primaries. It
/// is set only when the test first changes that list, so that the phases before it have the default.
const MEMORY: Duration = Duration::from_secs(4);

/// Replaces the last primary by the spare server, or the reverse: restarts all proxies but the last with the new list
/// of primaries, and repeats `RPRIMARIES APPLY` until it reports completion. Reports a violation unless that happens
/// soon after `healed` signals the end of the injected faults.
pub(crate) async fn change(rig: &Arc<Rig>, record: &Arc<Record>, healed: &tokio::sync::Notify) {
    let change = PlannedFault::unplanned(Kind::MembershipChange, &[PRIMARIES - 1], &(0..PROXIES).collect::<Vec<_>>());
    let index = record.fault_started(change);
    rig.has_short_memory.store(true, Ordering::SeqCst);
    // Restart it with the old list first: it must not remember the members for longer than the others wait.
    reconfigure(rig, record, PROXIES - 1).await;
    rig.is_spare_in.fetch_xor(true, Ordering::SeqCst);
    for number in 0..PROXIES - 1 {
        reconfigure(rig, record, number).await;
    }
    let answers = Mutex::new(vec![String::new(); PROXIES - 1]);
    let applied = async {
        for step in 0.. {
            let proxy = step % (PROXIES - 1);
            begin_if_stuck(rig, record).await;
            let Some([state, sentence]) = ask(rig, proxy, &["APPLY"]).await else { continue };
            record.round().changes.extend(sentence.contains(": the members are ").then(|| record.now()));
            if state == "done" {
                return;
            }
            answers.lock().unwrap_or_else(PoisonError::into_inner)[proxy] = format!("proxy {proxy}: {sentence}");
            sleep(EVERY).await;
        }
    };
    let in_time = async {
        healed.notified().await;
        // Allow time for the members to vote again, for the previous change to finish, and then for this one.
        sleep(3 * rig.quarantine() + 2 * MEMORY + RESUMES_WITHIN).await;
    };
    tokio::select! {
        () = applied => record.fault_ended(index),
        () = in_time => {
            let answers = answers.lock().unwrap_or_else(PoisonError::into_inner).join("\n");
            record.report_violation(format!("the members of the set could not be changed:\n{answers}"));
        }
    }
}

/// Restarts the last proxy with the new list of primaries, which the other proxies already use.
pub(crate) async fn follow(rig: &Arc<Rig>, record: &Arc<Record>) {
    reconfigure(rig, record, PROXIES - 1).await;
}

async fn reconfigure(rig: &Rig, record: &Record, number: usize) {
    let mut proxy = rig.proxies[number].lock().await;
    check_for_panic(record, number, &proxy);
    rig.collect_final_counters(number, &proxy).await;
    let index = record.fault_started(PlannedFault::unplanned(Kind::ProxyDrained, &[], &[number]));
    proxy.terminate();
    proxy.wait_exit().await;
    proxy.reconfigure(rig.options(number).set("members_memory_ms", MEMORY.as_millis()));
    proxy.restart().await;
    record.fault_ended(index);
}

/// Restarts the set of primaries from scratch with `RPRIMARIES BEGIN`, as an operator would, if all primaries are
/// reachable, the proxies are stuck, and the faults excuse that. Any other set must recover by itself.
pub(crate) async fn begin_if_stuck(rig: &Rig, record: &Record) {
    let mut whole = None;
    for proxy in 0..rig.proxies.len() {
        let Some([_, plan, confirmation]) = ask(rig, proxy, &["BEGIN"]).await else { return };
        whole = whole.or((!plan.contains("do without")).then_some((proxy, confirmation)));
    }
    let memory = if rig.has_short_memory.load(Ordering::SeqCst) { MEMORY } else { Duration::from_secs(600) };
    let last_grant = record.round().last_granted.into_iter().flatten().max().unwrap_or_default();
    if let Some((proxy, confirmation)) = whole
        && let Some(since) = Outages::of(rig, record).stuck_since(last_grant, memory)
        && ask::<2>(rig, proxy, &["BEGIN", &confirmation]).await.is_some_and(|[state, _]| state == "begun")
    {
        let mut round = record.round();
        round.stuck.push(since..record.now());
        round.excuses.push(Excuse::STUCK);
    }
}

/// Sends RPRIMARIES with these arguments to a proxy. Returns the reply if it has `N` elements.
async fn ask<const N: usize>(rig: &Rig, number: usize, words: &[&str]) -> Option<[String; N]> {
    // Skip a proxy that is currently the target of a fault.
    let answer = match rig.proxies[number].try_lock() {
        Ok(proxy) => timeout(STEP, proxy.command(&[&["RPRIMARIES"], words].concat())).await.ok(),
        Err(_) => None,
    };
    let Some(Value::Array(parts)) = answer else {
        sleep(EVERY).await;
        return None;
    };
    parts.iter().map(Value::text).collect::<Vec<_>>().try_into().ok()
}
