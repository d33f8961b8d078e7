//! Random programs on adopted keys of their own, whose histories must be those of one Redis key
//! (`support::linearizable`).

mod quorum_replies;

use std::sync::Arc;
use std::time::Duration;

use support::linearizable::{Dialect, Profile, Spec, Summary, TcpConnection, Workload};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::timeout;

use self::quorum_replies::QuorumReplies;
use crate::clients::ClientPool;
use crate::record::Record;
use crate::rig::Rig;

/// The command mix for each key under test. With more keys than entries, the list repeats.
const PROFILES: [Profile; 7] = [
    Profile::Mixed,
    Profile::Reentrant,
    Profile::RenewalBesideDelete,
    Profile::Mixed,
    Profile::EqualValues,
    Profile::SetnxThenExpire,
    Profile::ValueReaders,
];
const CLIENTS_PER_KEY: usize = 3;
const MAX_PAUSE: Duration = Duration::from_millis(40);
/// The maximum pause between two commands of a random-command client in a run on a Redis Cluster. Requests there fail
/// for seconds on end, and the linearizability checker's cost grows steeply with the number of failures, so the clients
/// must send fewer.
const MAX_PAUSE_ON_CLUSTER: Duration = Duration::from_millis(200);
/// How long the linearizability checker may take for the history of one key.
const CHECK_TIMEOUT: Duration = Duration::from_secs(120);
/// The longest time that the linearizability checker allows for a late message. A fault can hold a message for 2.5 s,
/// and another can then pause the primary or proxy for as long.
const MAX_DELAY: Duration = Duration::from_secs(6);

/// The clients that send random commands to adopted locks during one fault phase, with one history per key that is then
/// checked for linearizability.
#[derive(Debug)]
pub(crate) struct Programs {
    addresses: Vec<String>,
    keys: Vec<(String, Arc<Workload>)>,
}

impl Programs {
    /// Spawns random-command clients for `keys` new keys into `clients`. They run until `pool` is told to end.
    pub(crate) fn start(
        pool: &Arc<ClientPool>,
        clients: &mut JoinSet<()>,
        keys: usize,
        rig: &Arc<Rig>,
        (seed, phase): (u64, u64),
    ) -> Self {
        let addresses = pool.addresses.clone();
        let spec = Spec { dialect: Dialect::Adopted, max_ttl_ms: rig.max_ttl_ms(), max_delay: MAX_DELAY };
        let max_pause = if rig.cluster.is_some() { MAX_PAUSE_ON_CLUSTER } else { MAX_PAUSE };
        let mut programs = Self { addresses, keys: Vec::new() };
        // Numbered across phases, so that every profile has its turn however few keys there are.
        for number in (usize::try_from(phase).expect("few") * keys..).take(keys) {
            let (key, profile) = (format!("torture:program:{number}"), PROFILES[number % PROFILES.len()]);
            let workload = Workload::new(spec, profile, seed ^ (number as u64) << 32, programs.addresses.len());
            for client in 0..CLIENTS_PER_KEY {
                let connection = QuorumReplies::new(&key, &programs.addresses, spec, rig, &pool.record);
                let (mut client, pool) = (workload.client(client, max_pause, connection), Arc::clone(pool));
                clients.spawn(async move {
                    while !pool.is_over() {
                        client.step().await;
                    }
                });
            }
            programs.keys.push((key, workload));
        }
        programs
    }

    /// Checks that each key can still be locked through every proxy and that its history is linearizable, and returns
    /// the operation counts. Call it once the clients have ended and no lock is left on the primaries.
    pub(crate) async fn judge(self, record: &Record) -> Summary {
        let mut total = Summary::default();
        for (key, workload) in self.keys {
            let mut last = workload.client(CLIENTS_PER_KEY, MAX_PAUSE, TcpConnection::new(&key, &self.addresses));
            if let Err(stall) = last.take_through_every_proxy().await {
                record.report_violation(format!("{key}: {stall}"));
            }
            let began = record.now().saturating_sub(workload.elapsed());
            total += workload.summary();
            // The runtime would wait for a blocking task when it shuts down, but not for a thread.
            let (sender, verdict) = oneshot::channel();
            std::thread::spawn(move || sender.send(workload.check()).is_ok());
            let Ok(verdict) = timeout(CHECK_TIMEOUT, verdict).await else {
                record.report_nonfatal(format!("{key}: the checker found no linearization within {CHECK_TIMEOUT:?}"));
                continue;
            };
            if let Err(violation) = verdict.expect("the checker does not panic") {
                let faults = record.faults_around(began + violation.operation.start, began + violation.operation.end);
                record.report_violation(format!("{key}, with times counted from {began:?}: {violation}\n{faults}"));
            }
        }
        total
    }
}
