//! Checks that a fault of one shard does not cause NOQUORUM, or TRYAGAIN on an adopted key.
//!
//! Such a reply is allowed only in the cases that [`Observed::excuse`] lists. Whether the cluster is down is read from
//! its nodes, not from the proxies.

use std::time::Duration;

use support::ByteClient;
use tokio::time::sleep;

use super::SLOTS;
use crate::plan::PlannedFault;
use crate::record::{NoQuorum, Record};
use crate::score::count_each;

/// The interval between two reads of `CLUSTER INFO`.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long after its cause a NOQUORUM error may reach the client: `node_timeout_ms` in the proxy's admission queue,
/// and as long again for the primaries' votes.
const LAG: Duration = Duration::from_secs(1);
/// The test machine counts as overloaded if a periodic read of `CLUSTER INFO` is this late. It is the queueing delay at
/// which the proxies begin to throttle requests; such a read normally takes less than a millisecond.
const OVERLOAD_DELAY: Duration = Duration::from_millis(20);
/// The phrases in a NOQUORUM error which say that a primary is slow, as opposed to unavailable.
const SLOW: [&str; 3] = ["timed out", "overloaded", "too late"];

/// What the test observed during one injected fault: when the Redis Cluster was down, and when the test machine was
/// overloaded.
#[derive(Debug)]
pub(super) struct Observed {
    began: Duration,
    /// The times at which a master that the fault does not affect reported `cluster_state:fail`.
    down: Vec<Duration>,
    /// The times at which a periodic read of `CLUSTER INFO` was late, which shows that the test machine was overloaded.
    overloaded: Vec<Duration>,
}

impl Observed {
    /// Runs `fault` while polling `CLUSTER INFO` on the masters at the addresses `unaffected`. Returns the fault's
    /// result and what the polls observed.
    pub(super) async fn during<T>(record: &Record, unaffected: &[String], fault: impl Future<Output = T>) -> (T, Self) {
        let mut observed = Self { began: record.now(), down: Vec::new(), overloaded: Vec::new() };
        let poll = async {
            let mut masters = Vec::new();
            for address in unaffected {
                masters.push(ByteClient::connect(address).await);
            }
            loop {
                let due = record.now() + POLL_INTERVAL;
                sleep(POLL_INTERVAL).await;
                for master in &mut masters {
                    if master.call(&["CLUSTER", "INFO"]).await.text().contains("cluster_state:fail") {
                        observed.down.push(record.now());
                    }
                }
                if record.now() > due + OVERLOAD_DELAY {
                    observed.overloaded.push(record.now());
                }
            }
        };
        let fault = async {
            let result = fault.await;
            // The last replies are judged by the polls after them too.
            sleep(LAG).await;
            result
        };
        let result = tokio::select! {
            result = fault => result,
            () = poll => unreachable!("polling never ends"),
        };
        (result, observed)
    }

    /// Counts the NOQUORUM replies during the fault by their acceptable cause, such as the whole cluster being down.
    /// Reports those without such a cause as a violation. Returns a summary.
    pub(super) fn judge(&self, record: &Record, fault: &PlannedFault) -> String {
        let ended = record.now().saturating_sub(LAG);
        let replies = std::mem::take(&mut record.round().no_quorum);
        let (mut excused, mut unexplained) = (Vec::new(), Vec::new());
        for reply in replies.iter().filter(|reply| (self.began..ended).contains(&reply.at)) {
            match self.excuse(reply, fault) {
                Some(excuse) => excused.push(excuse),
                None => unexplained.push(format!("{:?}, proxy {}: {}", reply.at, reply.proxy, reply.text)),
            }
        }
        record.round().excused.extend(&excused);
        let down = self.down.first().zip(self.down.last());
        if let Some(last) = unexplained.last() {
            let (count, first) = (unexplained.len(), unexplained[..unexplained.len().min(5)].join("\n"));
            let faults = record.faults_around(self.began, record.now());
            record.report_nonfatal(format!(
                "{count} requests failed although a quorum was available (CLUSTERDOWN: {down:?}):\n{first}\n\
                 the last: {last}\n{faults}"
            ));
        }
        let down = down.map_or(0, |(first, last)| last.saturating_sub(*first).as_millis());
        let took = ended.saturating_sub(self.began).as_millis();
        format!("{took} ms, CLUSTERDOWN for {down} ms, NOQUORUM {:?}", count_each(&excused))
    }

    fn excuse(&self, reply: &NoQuorum, fault: &PlannedFault) -> Option<&'static str> {
        let is_near = |times: &[Duration], margin| times.iter().any(|time| reply.at.abs_diff(*time) <= margin);
        if fault.proxies.contains(&reply.proxy) {
            Some("the proxy was cut off")
        } else if is_near(&self.down, LAG) {
            Some("the whole cluster was down")
        } else if !are_others_healthy(&reply.text, &fault.primaries) {
            None
        } else {
            let is_slow = reply.text.contains("NOQUORUM busy") || SLOW.iter().any(|slow| reply.text.contains(slow));
            (is_slow && is_near(&self.overloaded, LAG)).then_some("the machine was overloaded")
        }
    }
}

/// Returns whether the NOQUORUM `error` lists at most one primary as failing for a reason other than slowness, and that
/// primary is among those `affected` by the injected fault.
fn are_others_healthy(error: &str, affected: &[usize]) -> bool {
    let mut failures = error.split(" slot:").skip(1).filter(|reason| !SLOW.iter().any(|slow| reason.contains(slow)));
    let is_affected = |reason: &str| affected.iter().any(|member| reason.starts_with(&format!("{} ", SLOTS[*member])));
    failures.next().is_none_or(is_affected) && failures.next().is_none()
}
