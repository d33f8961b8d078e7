//! The primaries' fake clocks, and the injection of clock steps.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use support::{Proxy, Server, TIMEOUT, Value, WallClock};
use tokio::sync::MutexGuard;
use tokio::time::{sleep, timeout};

use crate::plan::{Kind, PRIMARIES, PlannedFault};
use crate::record::Record;
use crate::rig::{MARKER, MARKING};

/// The interval at which the test checks whether the proxies have read, or reacted to, the primaries' fake clocks.
const EVERY: Duration = Duration::from_millis(20);

/// The fake wall clocks of the primaries, one each, which the test can make jump.
#[derive(Debug, Default)]
pub(crate) struct Clocks(Vec<Clock>);

#[derive(Debug, Default)]
struct Clock {
    shown: WallClock,
    /// The offset from the machine's clock, in seconds.
    ahead: AtomicI64,
}

impl Clock {
    fn ahead(&self) -> i64 {
        self.ahead.load(Ordering::Relaxed)
    }

    fn set(&self, ahead: i64) {
        self.ahead.store(ahead, Ordering::Relaxed);
        self.shown.shift(&format!("{ahead:+}"));
    }
}

impl Clocks {
    pub(crate) fn new() -> Self {
        Self((0..PRIMARIES).map(|_| Clock::default()).collect())
    }

    /// Returns a primary's fake clock.
    pub(crate) fn shown(&self, primary: usize) -> &WallClock {
        &self.0[primary].shown
    }

    /// Sets all primaries' fake clocks to the time of the one that is furthest ahead.
    pub(crate) fn agree(&self) {
        let furthest = self.0.iter().map(Clock::ahead).max().unwrap_or_default();
        self.0.iter().filter(|clock| clock.ahead() < furthest).for_each(|clock| clock.set(furthest));
    }

    /// Makes the fake clocks of `servers` jump, and waits until the proxies have reacted by rewriting each server's
    /// marker. The proxies must keep running until then, and must have read the clocks beforehand; `before` holds the
    /// clock offsets that each proxy reported then.
    pub(crate) async fn step(
        &self,
        record: &Record,
        fault: &PlannedFault,
        servers: &[MutexGuard<'_, Server>],
        proxies: &[MutexGuard<'_, Proxy>],
        before: &[Offsets],
    ) {
        let move_all = |seconds: i64| {
            let affected = fault.primaries.iter().map(|primary| &self.0[*primary]);
            affected.for_each(|clock| clock.set(clock.ahead() + seconds));
        };
        let (affected, seconds) = (&fault.primaries, fault.seconds());
        if fault.kind == Kind::ClockBack {
            move_all(-seconds);
            sleep(fault.lasts).await;
            // A proxy that misses the backward step would also miss the forward step.
            let seen = async {
                while !have_stepped_back(before, &offsets_of_all(proxies).await, affected, seconds) {
                    sleep(EVERY).await;
                }
            };
            in_time(record, seen, format!("every proxy to see that clocks of {affected:?} have stepped back")).await;
        }
        let markers = markers_of(servers).await;
        move_all(seconds);
        if markers.iter().any(Option::is_none) {
            // With quarantine off, no proxy writes markers.
            return sleep(MARKING).await;
        }
        let marked = async {
            while markers_of(servers).await.iter().zip(&markers).any(|(now, before)| now == before) {
                sleep(EVERY).await;
            }
        };
        in_time(record, marked, format!("{affected:?} to be marked, whose clocks have stepped")).await;
    }
}

/// Awaits `future` and returns its output. On timeout, reports a violation that names `what` and returns `None`.
async fn in_time<T>(record: &Record, future: impl Future<Output = T>, what: String) -> Option<T> {
    let found = timeout(TIMEOUT, future).await.ok();
    if found.is_none() {
        record.report_violation(format!("gave up after {TIMEOUT:?} waiting for {what}"));
    }
    found
}

async fn markers_of(servers: &[MutexGuard<'_, Server>]) -> Vec<Option<String>> {
    let mut markers = Vec::new();
    for server in servers {
        markers.push(server.get(MARKER).await);
    }
    markers
}

/// For each primary, how far its clock is from the median of all primaries' clocks, in milliseconds, as one proxy
/// reports it. `None` if that proxy does not count the primary's votes.
pub(crate) type Offsets = Vec<Option<i64>>;

/// Waits until every proxy counts the votes of `primaries` and of at least one other primary, then returns the
/// primaries' clock offsets as each proxy reports them. Reports a violation and returns `None` on timeout.
pub(crate) async fn known_to_all(
    record: &Record,
    proxies: &[MutexGuard<'_, Proxy>],
    primaries: &[usize],
) -> Option<Vec<Offsets>> {
    let know = |offsets: &Offsets| {
        let known = (0..PRIMARIES).filter(|primary| offsets[*primary].is_some());
        let (of_these, others): (Vec<usize>, _) = known.partition(|primary| primaries.contains(primary));
        of_these.len() == primaries.len() && !others.is_empty()
    };
    let known = async {
        loop {
            let all = offsets_of_all(proxies).await;
            if all.iter().all(know) {
                return all;
            }
            sleep(EVERY).await;
        }
    };
    in_time(record, known, format!("{primaries:?} to vote for every proxy")).await
}

async fn offsets_of_all(proxies: &[MutexGuard<'_, Proxy>]) -> Vec<Offsets> {
    let mut all = Vec::new();
    for proxy in proxies {
        all.push(offsets(&proxy.command(&["RPRIMARIES"]).await));
    }
    all
}

fn offsets(reported: &Value) -> Offsets {
    let offset = |primary: &Value| {
        let field = |name| primary.items().chunks(2).find(|field| field[0] == Value::bulk(name)).map(|field| &field[1]);
        match (field("state"), field("clock_offset_ms")) {
            (Some(state), Some(Value::Integer(offset))) if *state == Value::bulk("up") => Some(*offset),
            _ => None,
        }
    };
    reported.items().iter().map(offset).collect()
}

/// Whether every proxy's reported clock offsets show that the `affected` primaries' clocks have jumped back by at least
/// half of `seconds`. Offsets are relative to the median clock, which may have changed, so each clock is compared with
/// an unaffected one.
fn have_stepped_back(before: &[Offsets], now: &[Offsets], affected: &[usize], seconds: i64) -> bool {
    let most = -1_000 * seconds / 2;
    let has_seen = |before: &Offsets, now: &Offsets, primary: usize| {
        let ahead_of = |offsets: &Offsets, other: usize| Some(offsets[primary]? - offsets[other]?);
        let others = (0..PRIMARIES).filter(|other| !affected.contains(other));
        let mut moved = others.filter_map(|other| Some(ahead_of(now, other)? - ahead_of(before, other)?));
        moved.any(|moved| moved < most)
    };
    before.iter().zip(now).all(|(before, now)| affected.iter().all(|primary| has_seen(before, now, *primary)))
}

#[cfg(test)]
mod tests;
