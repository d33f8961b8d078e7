//! Thousands of session locks, all held through one proxy.
//!
//! They are held while a single primary is slow or fails over, and nothing else fails, so none may be lost.

use std::iter::once;
use std::time::Duration;

use support::Value;
use support::excuses::Excuse;
use tokio::time::{Instant, sleep};

use crate::clients::LONGEST_TTL;
use crate::line::{Line, words};
use crate::plan::{LONG_LIVED_PROXY, PRIMARIES};
use crate::record::Record;
use crate::rig::Rig;
use crate::stalls::Stalls;

const CONNECTIONS: usize = 20;
/// Only guards against a hang.
const REPAIRS: Duration = Duration::from_secs(30);
/// Number of session locks per connection while a primary is slow.
pub(crate) const MANY_LOCKS: usize = 200;
/// Number of session locks that each holding client keeps through all failovers.
pub(crate) const FEW_LOCKS: usize = 10;

/// Clients that hold many session locks during a fault, to check that none of the locks is lost.
pub(crate) struct Holders {
    clients: Vec<(Line, Vec<[String; 2]>)>,
    ttl: Duration,
    stalls: Stalls,
}

impl Holders {
    /// Connects clients and acquires this many session locks on each connection.
    pub(crate) async fn take(rig: &Rig, record: &Record, of_each: usize) -> Self {
        // A short ttl would run out while a whole cluster is down.
        let ttl = if rig.cluster.is_some() { rig.max_ttl_ms() } else { LONGEST_TTL };
        let stalls = Stalls::watch();
        let mut clients = Vec::new();
        for client in 0..CONNECTIONS {
            let mut line = Line::new(LONG_LIVED_PROXY, &rig.addresses[LONG_LIVED_PROXY]);
            let keys: Vec<String> = (0..of_each).map(|number| format!("held:{client}:{number}")).collect();
            let commands: Vec<_> = keys.iter().map(|key| words(&["RLOCK", key, &ttl.to_string(), "SESSION"])).collect();
            line.send(&commands).await;
            let mut locks = Vec::new();
            for key in keys {
                if let Some(Value::Array(granted)) = line.read(record, Duration::ZERO).await {
                    locks.push([key, granted[0].text()]);
                }
            }
            clients.push((line, locks));
        }
        Self { clients, ttl: Duration::from_millis(ttl), stalls }
    }

    /// Waits until every member has every lock. The burst of requests leaves some on a bare majority, which a slow
    /// member could be part of.
    pub(crate) async fn await_repairs(&self, rig: &Rig, record: &Record) {
        let keys = self.clients.iter().flat_map(|(_, locks)| locks).map(|[key, _]| key.as_str());
        let exists: Vec<&str> = once("EXISTS").chain(keys).collect();
        let (all, deadline) = (Value::Integer(i64::try_from(exists.len() - 1).expect("few")), Instant::now() + REPAIRS);
        for primary in 0..PRIMARIES {
            let server = rig.servers[rig.server_index(primary)].lock().await;
            while server.command(&exists).await != all {
                if Instant::now() > deadline {
                    return record.report_violation(format!("primary {primary} lacks session locks after {REPAIRS:?}"));
                }
                sleep(Duration::from_millis(200)).await;
            }
        }
    }

    /// Releases all locks. Returns how many were still held, and which were lost.
    async fn release(&mut self, record: &Record) -> (usize, Vec<String>) {
        let (mut held, mut lost) = (0, Vec::new());
        for (mut line, locks) in self.clients.drain(..) {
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

    /// Releases all locks, and reports a violation if none was held, or any was lost. The only excuse is a stall of the
    /// machine that can cover the time for a renewal. `during` describes the faults.
    pub(crate) async fn release_and_judge(mut self, record: &Record, during: &str) {
        let (kept, lost) = self.release(record).await;
        let is_excused = self.stalls.periods().iter().any(|stall| stall.start + self.ttl / 2 < stall.end);
        let excused = if is_excused { lost.len() } else { 0 };
        record.round().excuses.extend(vec![Excuse::NO_MAJORITY; excused]);
        let held = kept + lost.len();
        let outcome = format!("while {during}: {held} session locks held, {} lost, {excused} excused", lost.len());
        println!("  {outcome}");
        if held == 0 || lost.len() > excused {
            record.report_violation(format!("{outcome}: {:?}", lost.first()));
        }
    }
}
