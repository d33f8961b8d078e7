//! Serves a *renewing take*: a transaction or a script such as `SETNX` and `EXPIRE`, which renews the grant that refuses it.
//!
//! Each needs a ballot, so a few pollers would keep the holder from releasing its lock. Such a take therefore first leaves
//! the record alone for some round trips. If another client sets the same ttl meanwhile, it takes effect just after that
//! write, and has nothing left to change.
//!
//! Its ttl then counts from that write. Pollers with different ttls need a ballot each, so a crowd of those can get
//! `TRYAGAIN`.

use std::time::Duration;

use tokio::time::sleep;

use super::{Execution, OUTDATED, Served, Tried};
use crate::adopt::{Consulted, Evaluated, KeyChange};
use crate::coordinator::reads::Records;
use crate::lock::{GrantState, Moment, SafetyBounds};
use crate::primary::SingleRound;
use crate::protocol::Reply;

/// A release needs this many after the last write: one to see it, and two for its ballot.
const QUIET_ROUND_TRIPS: u32 = 3;

impl Execution<'_> {
    pub(super) fn is_renewing_take(&self, on_held: &Evaluated) -> bool {
        let [refusal @ (Reply::Integer(0) | Reply::Null), ..] = &on_held.replies[..] else { return false };
        let is_blind_renewal =
            matches!(on_held.change, KeyChange::Renew(_)) && on_held.consulted <= Consulted::Existence;
        let succeeds = |on_free: Evaluated| {
            matches!(on_free.change, KeyChange::Take(..)) && on_free.replies.first() != Some(refusal)
        };
        is_blind_renewal && self.code.watch.is_none() && self.evaluate(None).is_ok_and(succeeds)
    }

    /// Returns `None` if the take has to propose its renewal.
    pub(super) async fn try_without_ballot(
        &mut self,
        evaluated: &Evaluated,
        state: &GrantState,
        read: &SingleRound<Records>,
    ) -> Option<Tried> {
        let coordinator = self.coordinator;
        let latest = state.latest();
        let read_at = read.with(|records| records.asked);
        let already_renewed =
            || Some(Served { evaluated: evaluated.clone(), lock: None, grant: Some(latest.grant().to_vec().into()) });
        let was_written = self.patience.first_held.as_ref().is_some_and(|first| {
            first.grant() != latest.grant() || first.version() < latest.version() && state.is_chosen()
        });
        if was_written && self.has_same_ttl(evaluated, state, (self.patience.began, read_at)) {
            return Some(Ok(already_renewed()));
        }

        // The holder's release must not queue behind a crowd.
        let has_yielded = std::mem::replace(&mut self.taking.has_yielded, true) || is_due(evaluated, state);
        if has_yielded && self.guard.is_none() {
            self.guard = self.locks.proposals.try_lock(&self.code.resource);
        }

        if self.guard.is_none() {
            let quiet = (QUIET_ROUND_TRIPS * coordinator.round_trip()).min(SafetyBounds::PROMPT / 2);
            sleep(if has_yielded { Duration::ZERO } else { quiet }).await;
            return Some(self.give_way().await.map(|()| None));
        }

        if self.is_meant_for(latest, &evaluated.change).await {
            return None;
        }

        // The grant itself may have been written after the arrival.
        let arrived = self.code.arrived.unwrap_or(self.patience.began);
        if self.has_same_ttl(evaluated, state, (arrived, read_at)) {
            return Some(Ok(already_renewed()));
        }

        // A take is meant for no particular grant. But after a delay, it must not shorten a later one.
        let shortens =
            matches!(evaluated.change, KeyChange::Renew(ms) if state.left() > Some(Duration::from_millis(ms)));
        if self.client.has_left() || (self.patience.was_delayed() && shortens) {
            return Some(Err(OUTDATED));
        }
        self.patience.precedence.note_older(latest.clone());
        None
    }

    /// Whether the grant expires as if the renewal had run at some time between `since` and the read.
    fn has_same_ttl(&self, evaluated: &Evaluated, state: &GrantState, (since, read_at): (Moment, Moment)) -> bool {
        let (KeyChange::Renew(asked_ms), Some(kept)) = (&evaluated.change, state.kept_for()) else { return false };
        let asked = Duration::from_millis(*asked_ms);
        let left = kept.saturating_sub(self.locks.drift().during(kept));
        let elapsed = read_at.since(since);

        // A slow write gives its records four times its duration to spare.
        let spare = Duration::from_millis(self.locks.margin_ms()) + 4 * elapsed;
        asked <= left + elapsed && left <= asked + spare
    }
}

/// Whether a quarter of the ttl has passed, so that no crowd is renewing the grant. The take may be its holder's.
pub(super) fn is_due(evaluated: &Evaluated, state: &GrantState) -> bool {
    let KeyChange::Renew(asked_ms) = evaluated.change else { return false };
    state.left().is_some_and(|left| left < Duration::from_millis(asked_ms) * 3 / 4)
}
