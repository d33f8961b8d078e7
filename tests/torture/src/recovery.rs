//! The checks after a fault phase has healed: locks are granted again, pending releases complete, no record is left
//! behind, and no proxy leaks memory or descriptors.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use support::Footprint;
use support::history::leaks::Leak;
use support::history::progress::{Progress, Stall};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::clients::ClientPool;
use crate::record::Record;
use crate::rig::Rig;

/// The time allowed after the faults end for proxies to reconnect and grant locks again, in addition to the quarantine.
/// Includes a margin for a busy machine.
pub(crate) const RESUMES_WITHIN: Duration = Duration::from_secs(30);
/// Maximum time for a client to finish its current workload, including the replies.
const ENDS_WITHIN: Duration = Duration::from_secs(60);
/// Extra time before a leftover lock record counts as a leak, because scanning the primaries and proxies takes time
/// too.
const CHECK_ALLOWANCE: Duration = Duration::from_secs(3);
/// The interval at which the test checks whether the proxies have recovered from the injected faults.
const EVERY: Duration = Duration::from_millis(50);

/// How many bytes an idle proxy's memory may exceed its first idle measurement before that counts as a leak. The
/// allocator retains some freed memory.
const MEMORY_SLACK: u64 = 16 * 1024 * 1024;
/// How many more file descriptors an idle proxy may have than the lowest count first measured, before that counts as a
/// leak. It allows for connections to primaries that are being replaced.
const DESCRIPTOR_SLACK: usize = 6;

/// How long the proxies took to recover.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Recovery {
    /// Time from the end of the faults until the first grant.
    pub(crate) granted: Duration,
    /// Time from the end of the faults until every proxy has granted a lock.
    pub(crate) through_all: Duration,
    /// Time from the end of the faults until every proxy counts the votes of all primaries again.
    pub(crate) all_vote: Duration,
}

/// Waits until every proxy counts the votes of all primaries. Returns how long that took, or reports a violation and
/// returns `None` on timeout.
pub(crate) async fn all_vote(rig: &Rig, record: &Record) -> Option<Duration> {
    let began = Instant::now();
    while !rig.all_vote().await {
        crate::members::begin_if_stuck(rig, record).await;
        if began.elapsed() > rig.quarantine() + RESUMES_WITHIN {
            let (elapsed, describe_primaries) = (began.elapsed(), rig.describe_primaries().await);
            record.report_violation(format!(
                "not every primary votes, {elapsed:?} after the faults ended:\n{describe_primaries}"
            ));
            return None;
        }
        sleep(EVERY).await;
    }
    Some(began.elapsed())
}

/// Waits until all primaries vote and every proxy grants locks again, and returns how long that took. Reports a
/// violation and returns `None` on timeout.
pub(crate) async fn recovered(rig: &Rig, record: &Record) -> Option<Recovery> {
    let healed = record.now();
    let all_vote = all_vote(rig, record).await?;
    loop {
        let last = record.round().last_granted;
        if last[..rig.proxies.len()].iter().all(|last| *last > Some(healed)) {
            break;
        }
        if record.now() > healed + rig.quarantine() + RESUMES_WITHIN {
            record.report_violation(format!(
                "the faults ended at {healed:?}; the last grants through each proxy: {last:?}"
            ));
            return None;
        }
        sleep(EVERY).await;
    }
    let through_all = record.now().saturating_sub(healed);
    let round = record.round();
    let granted = round.attempts.iter().filter(|attempt| attempt.outcome == crate::score::Outcome::Granted);
    let first = granted.map(|attempt| attempt.at).filter(|at| *at > healed).min();
    Some(Recovery { granted: first.expect("there was one").saturating_sub(healed), through_all, all_vote })
}

/// Waits until each of `keys` has been granted since `healed`, and returns how long the slowest took. Reports a
/// violation and returns `None` on timeout.
pub(crate) async fn each_granted(rig: &Rig, record: &Record, keys: &[String], healed: Duration) -> Option<Duration> {
    loop {
        let progress = record.history().progress(keys, healed, rig.quarantine() + RESUMES_WITHIN, record.now());
        match progress {
            Progress::Resumed(after) => return Some(after),
            Progress::Awaited => sleep(EVERY).await,
            Progress::Stalled(stalls) => {
                let stalls: Vec<String> = stalls.iter().map(Stall::to_string).collect();
                record.report_violation(format!(
                    "the faults ended at {healed:?}, but grants have not resumed:\n{}",
                    stalls.join("\n")
                ));
                return None;
            }
        }
    }
}

/// Stops the clients and waits for them. Those that wait for a lock must get their replies in time.
pub(crate) async fn stop_clients(record: &Record, pool: &Arc<ClientPool>, mut clients: JoinSet<()>) {
    pool.end();
    let all = async {
        while let Some(ended) = clients.join_next().await {
            if let Err(failed) = ended {
                record.report_violation(format!("a client failed: {failed}"));
            }
        }
    };
    if timeout(ENDS_WITHIN, all).await.is_err() {
        record.report_violation(format!("{} clients still wait for answers after {ENDS_WITHIN:?}", clients.len()));
    }
}

/// Waits until the primaries have no lock records and the proxies have no pending work. Reports a violation if any
/// remain after the longest ttl has passed.
pub(crate) async fn settled(rig: &Rig, record: &Record) {
    let (gone, bound) = (record.now(), rig.quarantine() + CHECK_ALLOWANCE);
    loop {
        let now = record.now();
        let (found, unfinished) = (rig.locks().await, rig.unfinished().await);
        if found.is_empty() && unfinished.is_empty() {
            return;
        }
        let mut remains = if now > gone + bound { unfinished } else { Vec::new() };
        remains.extend(record.history().leaks(&found, gone, bound, now).iter().map(Leak::to_string));
        if !remains.is_empty() {
            let remains = remains.join("\n");
            record.report_violation(format!("the last client stopped at {gone:?}, but this remains:\n{remains}"));
            return;
        }
        sleep(2 * EVERY).await;
    }
}

/// Detects leaks by comparing each proxy's resource use with that when it was first idle.
///
/// Memory is compared only between phases of one kind. A slow phase has thousands of operations in flight, and glibc
/// keeps the pages that they have freed.
#[derive(Debug, Default)]
pub(crate) struct Growth {
    first: BTreeMap<(u32, bool), Footprint>,
    least_descriptors: Option<usize>,
}

impl Growth {
    /// Compares the resource usage of each idle proxy, given with its process ID, with its first measurement. Returns a
    /// description of each excessive growth.
    pub(crate) fn check(&mut self, footprints: &[(u32, Footprint)], was_slow: bool) -> Vec<String> {
        let least = footprints.iter().map(|(_, footprint)| footprint.descriptors).min();
        let least = *self.least_descriptors.get_or_insert(least.unwrap_or_default());
        let mut grown = Vec::new();
        for (id, footprint) in footprints {
            let first = self.first.entry((*id, was_slow)).or_insert(*footprint);
            if footprint.resident_bytes > first.resident_bytes + MEMORY_SLACK {
                let (from, to) = (first.resident_bytes, footprint.resident_bytes);
                grown.push(format!("process {id}, idle again, has grown from {from} to {to} bytes"));
            }
            if footprint.descriptors > least + DESCRIPTOR_SLACK {
                let count = footprint.descriptors;
                grown.push(format!("process {id}, idle again, has {count} descriptors where {least} were enough"));
            }
        }
        grown
    }
}

#[cfg(test)]
mod tests;
