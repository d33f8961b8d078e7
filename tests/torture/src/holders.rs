//! Thousands of session locks, all held through one proxy.
//!
//! They are held while a single primary is slow or fails over, and nothing else fails, so none may be lost.

use std::time::Duration;

use support::Value;
use tokio::time::{Instant, sleep};

use crate::clients::LONGEST_TTL;
use crate::line::{Line, words};
use crate::plan::LONG_LIVED_PROXY;
use crate::record::Record;
use crate::rig::Rig;

const CONNECTIONS: usize = 20;
/// Numbers of session locks per connection to try, in order, until the machine can keep them all renewed. The smaller
/// values are fallbacks for a busy machine.
pub(crate) const MANY_LOCKS: &[usize] = &[200, 50, 10];
/// Number of session locks that each holding client keeps through all failovers.
pub(crate) const FEW_LOCKS: usize = 10;
/// The interval at which the machine is checked for stalls.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// If the test machine freezes for this long, a session lock may expire before the proxy can renew it, so lost locks do
/// not count as a violation.
const STALL: Duration = Duration::from_millis(LONGEST_TTL / 4);
/// The duration of the fault-free trial run that finds out how many session locks this machine can keep renewed.
const TRIAL: Duration = Duration::from_millis(2 * LONGEST_TTL);

/// Clients that hold many session locks during a fault, to check that none of the locks is lost.
pub(crate) struct Holders {
    clients: Vec<(Line, Vec<[String; 2]>)>,
    /// Whether a lost lock counts as a violation. It does only if this machine kept the full number of session locks
    /// renewed in a fault-free trial run; otherwise the machine is too busy.
    is_judged: bool,
}

impl Holders {
    /// Connects clients and acquires session locks on each connection: the first count in `per_connection` that this
    /// machine keeps renewed in a fault-free trial run. Holds none if every trial fails.
    pub(crate) async fn gather(rig: &Rig, record: &Record, per_connection: &[usize]) -> Self {
        for &of_each in per_connection {
            let trial = Self::take(rig, record, of_each).await;
            sleep(TRIAL).await;
            let (held, lost) = trial.release(record).await;
            println!("  without faults, {held} session locks were kept and {} lost", lost.len());
            // Some acquisitions may have failed, because the proxy's timeouts are short.
            if 10 * held >= 9 * CONNECTIONS * of_each && lost.is_empty() {
                let clients = Self::take(rig, record, of_each).await.clients;
                return Self { clients, is_judged: of_each == per_connection[0] };
            }
        }
        Self { clients: Vec::new(), is_judged: false }
    }

    /// Connects clients and acquires this many session locks on each connection.
    pub(crate) async fn take(rig: &Rig, record: &Record, of_each: usize) -> Self {
        // A short ttl would run out while a whole cluster is down.
        let ttl = if rig.cluster.is_some() { rig.max_ttl_ms() } else { LONGEST_TTL }.to_string();
        let mut clients = Vec::new();
        for client in 0..CONNECTIONS {
            let mut line = Line::new(LONG_LIVED_PROXY, &rig.addresses[LONG_LIVED_PROXY]);
            let keys: Vec<String> = (0..of_each).map(|number| format!("held:{client}:{number}")).collect();
            let commands: Vec<_> = keys.iter().map(|key| words(&["RLOCK", key, &ttl, "SESSION"])).collect();
            line.send(&commands).await;
            let mut locks = Vec::new();
            for key in keys {
                if let Some(Value::Array(granted)) = line.read(record, Duration::ZERO).await {
                    locks.push([key, granted[0].text()]);
                }
            }
            clients.push((line, locks));
        }
        Self { clients, is_judged: false }
    }

    /// Releases all locks. Returns how many were still held, and which were lost.
    async fn release(self, record: &Record) -> (usize, Vec<String>) {
        let (mut held, mut lost) = (0, Vec::new());
        for (mut line, locks) in self.clients {
            let commands: Vec<_> = locks.iter().map(|[key, token]| words(&["RUNLOCK", key, token])).collect();
            line.send(&commands).await;
            for [key, _] in locks {
                match line.read(record, Duration::ZERO).await {
                    Some(Value::Integer(1)) => held += 1,
                    other => lost.push(format!("{key}: {other:?}")),
                }
            }
        }
        (held, lost)
    }

    /// Releases all locks, and reports a violation if any were lost or none was held, however busy the machine was.
    /// `during` describes the faults.
    pub(crate) async fn release_and_require_all(self, record: &Record, longest_stall: Duration, during: &str) {
        let (held, lost) = self.release(record).await;
        let outcome = format!("while {during}, {held} session locks were kept and {} lost", lost.len());
        println!("  {outcome}");
        if held == 0 || !lost.is_empty() {
            record.report_violation(format!("{outcome}; the machine stalled for at most {longest_stall:?}: {lost:?}"));
        }
    }

    /// Releases all locks, and reports a violation if any were lost although the machine was not too busy. `during`
    /// describes the fault.
    pub(crate) async fn release_and_judge(self, record: &Record, longest_stall: Duration, during: &str) {
        let is_judged = self.is_judged && longest_stall < STALL;
        let (held, lost) = self.release(record).await;
        let why_not = if is_judged { "" } else { "; not judged, since the machine was too busy" };
        println!("  while {during}, {held} session locks were kept and {} lost{why_not}", lost.len());
        if let Some(first) = lost.first().filter(|_| is_judged) {
            let count = lost.len();
            record.report_violation(format!("{during}, and {count} session locks are lost: {first}"));
        }
    }
}

/// Runs `fault`, and returns the longest time for which the test machine froze meanwhile, measured by how late a timer
/// fired.
pub(crate) async fn longest_stall_during(fault: impl Future<Output = ()>) -> Duration {
    let mut longest = Duration::ZERO;
    let monitor = async {
        loop {
            let before = Instant::now();
            sleep(STALL_CHECK_INTERVAL).await;
            longest = longest.max(before.elapsed().saturating_sub(STALL_CHECK_INTERVAL));
        }
    };
    tokio::select! {
        () = fault => {}
        () = monitor => {}
    }
    longest
}
