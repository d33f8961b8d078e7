//! Tells the queues what attempts and reads have found.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;

use crate::coordinator::acquire::Attempt;
use crate::coordinator::acquire::contest::Rounds;
use crate::coordinator::acquire::round::AcquireRound;
use crate::coordinator::{AcquireRequest, ClientPresence, Coordinator, NoQuorum};
use crate::lock::queue::{self, Access, Exit, HeldBy};
use crate::lock::{Forecast, Holder, InspectTally, InspectVote, Moment, Quorum, Resource};
use crate::primary::Voters;

pub(super) type Finding = queue::Finding<NoQuorum>;

/// Returns what a refused attempt has found under each key. One that is held excuses those whose votes are pending.
pub(super) fn refusals(rounds: &Rounds) -> Vec<Finding> {
    let has_holder = rounds.iter().any(|round| round.is_held());
    let finding = |round: &AcquireRound| {
        if round.is_held() {
            let by = round.holder().map_or(HeldBy::Readers, |record| held_by(&record));
            Finding::Held { by: Some(by), expiry: round.forecast().quorum_at(round.quorum) }
        } else if has_holder || round.was_won() {
            Finding::Free
        } else {
            Finding::Held { by: round.saw_readers().then_some(HeldBy::Readers), expiry: None }
        }
    };
    rounds.iter().map(|round| finding(round)).collect()
}

pub(super) fn exit_with(attempt: &Attempt, request: &AcquireRequest, now: Moment) -> Exit {
    let holder = match Access::from(request.kind) {
        Access::Exclusive => held_by(attempt.token.as_bytes()),
        Access::Shared => HeldBy::Readers,
        Access::Permit(_) => HeldBy::Permits,
    };
    Exit::Granted { holder, expiry: now.after(request.ttl.as_duration()) }
}

impl Coordinator {
    pub(super) async fn read_findings(&self, request: &AcquireRequest) -> Vec<Finding> {
        let reads = join_all(request.resources.iter().map(|key| self.read_awaited(key))).await;
        let findings: Vec<_> =
            reads.iter().map(|(seen, quorum)| finding(seen, *quorum, request, self.clock.now())).collect();
        if findings.iter().all(|finding| matches!(finding, Finding::Free)) {
            self.hints.note_free(&request.resources);
        }
        findings
    }

    /// Tells a line that may have stalled who has its lock.
    pub(super) async fn probe(self: Arc<Self>, key: Resource, access: Access) {
        let finding = match self.read_holder(&key, access).await {
            Ok(by) => by.map_or(Finding::Free, |by| Finding::Held { by: Some(by), expiry: None }),
            Err(reason) => Finding::Failed(reason),
        };
        self.queues.change(|queues| queues.handle_probe(&access.name(&key), finding));
    }

    pub(super) async fn read_holder(&self, key: &Resource, access: Access) -> Result<Option<HeldBy>, NoQuorum> {
        self.enter(&ClientPresence::default(), std::slice::from_ref(key)).await?;
        if let Access::Permit(permits) = access {
            return Ok((self.unheld_permits(key, permits).await? == 0).then_some(HeldBy::Permits));
        }

        let (seen, quorum) = self.read_awaited(key).await;
        if seen.answered().len() < quorum.needed() { Err(self.timeout_error()) } else { Ok(holder(&seen, quorum)) }
    }

    async fn read_awaited(&self, key: &Resource) -> (InspectTally, Quorum) {
        let read = self.read_records(key, |seen, _| seen.is_agreement_settled(), Voters::Sound);
        (read.answer(|records| records.inspect.clone()).await, read.quorum)
    }
}

/// Without a quorum the key counts as free, so that an attempt reports why there is none.
fn finding(seen: &InspectTally, quorum: Quorum, request: &AcquireRequest, now: Moment) -> Finding {
    let is_compatible = |holder: &Holder| match holder {
        Holder::Value(record) => request.successor().is_some_and(|owner| owner.signed(record)),
        Holder::Shared => request.kind.is_shared(),
        Holder::Unknown => false,
    };

    let mut forecast = Forecast::UNKNOWN;
    for node in seen.answered().iter() {
        let left = match seen.vote(node) {
            InspectVote::Held(holder, left) if !is_compatible(holder) => *left,
            _ => Some(Duration::ZERO),
        };
        forecast.note(node, left.map(|left| now.after(left)));
    }

    let expiry = forecast.quorum_at(quorum);
    if expiry == Some(now) || seen.answered().len() < quorum.needed() {
        return Finding::Free;
    }
    Finding::Held { by: holder(seen, quorum), expiry }
}

fn holder(seen: &InspectTally, quorum: Quorum) -> Option<HeldBy> {
    let has_readers = quorum.nodes().any(|node| matches!(seen.vote(node), InspectVote::Held(Holder::Shared, _)));
    seen.holder().map(held_by).or(has_readers.then_some(HeldBy::Readers))
}

/// Copies the record, so that the queue does not keep a link's read buffer alive.
fn held_by(record: &[u8]) -> HeldBy {
    HeldBy::Record(Bytes::copy_from_slice(record))
}
