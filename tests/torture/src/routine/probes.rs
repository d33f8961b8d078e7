//! Detects stalls of the machine, by pinging each member over a route without delay.
//!
//! No probe passes through a proxy, so a proxy that hangs does not look like a starved machine.

use tokio::sync::watch;
use tokio::task::JoinSet;

use super::deployment::Deployment;
use super::periods::{Period, length, overlap, union};
use super::timing::SCHEDULING;
use crate::probes::ping;

pub(super) struct Probes {
    by_member: JoinSet<(usize, Vec<Period>)>,
    /// The probes end when this is dropped.
    running: watch::Sender<()>,
}

impl Probes {
    pub(super) fn start(deployment: &Deployment<'_>) -> Self {
        let running = watch::Sender::new(());
        let mut by_member = JoinSet::new();
        for (index, member) in deployment.members.iter().enumerate() {
            let address = member.probe_route.address();
            let stop = running.subscribe();
            let pings = ping(vec![address], deployment.journal.began, move || stop.has_changed().is_err());
            by_member.spawn(async move { (index, pings.await) });
        }
        Self { by_member, running }
    }

    /// Writes the stalls to the journal.
    pub(super) async fn finish(self, deployment: &Deployment<'_>) {
        drop(self.running);
        let by_member = self.by_member.join_all().await;

        let mut entries = deployment.journal.entries();
        let mut stalls = Vec::new();
        for (member, pings) in by_member {
            // Otherwise a member's failure would excuse the delays that it causes.
            let has_failed = |ping: &Period| {
                entries.events.iter().any(|event| event.member == Some(member) && overlap(&event.during, ping))
            };
            let late = pings.iter().filter(|ping| length(ping) > SCHEDULING && !has_failed(ping));
            stalls.extend(late.map(|ping| ping.start + SCHEDULING..ping.end));
        }
        entries.timing.stalls = union(stalls);
    }
}
