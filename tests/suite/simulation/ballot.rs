//! A ticket for any kind of vote, together with the ticket for the fencing counter raise that follows the request.

use std::time::Duration;

use redlock_proxy::lock::{
    AcquireVote, ExtendVote, Holder, InspectVote, PermitsVote, RaiseVote, ReleaseVote, TakeOverVote,
};
use redlock_proxy::primary::{NoVoteReason, Ticket, Vote};

use super::canaries::Canary;
use super::primary::Answer;

/// The ticket for the raise that follows a request, if any. Like every ticket, it counts as silent if it is dropped.
type Behind = Option<Ticket<RaiseVote>>;

#[derive(Debug)]
pub(super) enum Ballot {
    Acquire(Ticket<AcquireVote>, Behind),
    Look(Ticket<InspectVote>),
    Permits(Ticket<PermitsVote>),
    TakeOver(Ticket<TakeOverVote>, Behind),
    Raise(Ticket<RaiseVote>),
    Extend(Ticket<ExtendVote>),
    Release(Ticket<ReleaseVote>),
}

impl Ballot {
    pub(super) fn may_send(&self) -> bool {
        match self {
            Self::Acquire(ticket, _) => ticket.may_send(),
            Self::Look(ticket) => ticket.may_send(),
            Self::Permits(ticket) => ticket.may_send(),
            Self::TakeOver(ticket, _) => ticket.may_send(),
            Self::Raise(ticket) => ticket.may_send(),
            Self::Extend(ticket) => ticket.may_send(),
            Self::Release(ticket) => ticket.may_send(),
        }
    }

    /// Reports the reply to the raise that followed the request. This must precede the request's own vote.
    pub(super) fn raised(&mut self, vote: RaiseVote) {
        if let Self::Acquire(_, behind) | Self::TakeOver(_, behind) = self
            && let Some(ticket) = behind.take()
        {
            ticket.answer(vote);
        }
    }

    /// Casts the vote for a reply. If `wrong` is set, the operation was executed, but its vote does not count.
    pub(super) fn answer(self, answer: Answer, wrong: Option<&NoVoteReason>) {
        match (self, answer) {
            (Self::Acquire(ticket, _), Answer::Acquire(vote, left_ms)) => {
                ticket.report_ttl(left_ms.map(Duration::from_millis));
                cast(ticket, vote, wrong);
            }
            (Self::Look(ticket), Answer::Look(vote)) => cast(ticket, vote, wrong),
            (Self::Permits(ticket), Answer::Permits(vote)) => cast(ticket, vote, wrong),
            (Self::TakeOver(ticket, _), Answer::TakeOver(vote)) => cast(ticket, vote, wrong),
            (Self::Raise(ticket), Answer::Raise(vote)) => cast(ticket, vote, wrong),
            (Self::Extend(ticket), Answer::Extend(vote)) => cast(ticket, vote, wrong),
            (Self::Release(ticket), Answer::Release(vote)) => cast(ticket, vote, wrong),
            (ballot, Answer::OutOfMemory) => ballot.silent(NoVoteReason::OutOfMemory, None),
            (ballot, answer) => unreachable!("{answer:?} for {ballot:?}: a connection keeps its order"),
        }
    }

    pub(super) fn silent(self, reason: NoVoteReason, canary: Option<Canary>) {
        match self {
            // For this purpose a refusal is equivalent to a request that was never executed.
            Self::Acquire(ticket, _) if canary == Some(Canary::PutBackWhereSilent) => {
                ticket.answer(AcquireVote::Held(Holder::Unknown));
            }
            Self::Acquire(ticket, _) => ticket.silent(reason),
            Self::Look(ticket) => ticket.silent(reason),
            Self::Permits(ticket) => ticket.silent(reason),
            Self::TakeOver(ticket, _) => ticket.silent(reason),
            Self::Raise(ticket) => ticket.silent(reason),
            Self::Extend(ticket) => ticket.silent(reason),
            Self::Release(ticket) => ticket.silent(reason),
        }
    }

    pub(super) fn unsent(self, reason: NoVoteReason, canary: Option<Canary>) {
        let absent = canary == Some(Canary::UnsentCountedAsAbsent);
        match self {
            Self::Acquire(ticket, _) => ticket.unsent(reason),
            Self::Look(ticket) => ticket.unsent(reason),
            Self::Permits(ticket) => ticket.unsent(reason),
            Self::TakeOver(ticket, _) => ticket.unsent(reason),
            Self::Raise(ticket) => ticket.unsent(reason),
            Self::Extend(ticket) if absent => ticket.answer(ExtendVote::Lacking),
            Self::Extend(ticket) => ticket.unsent(reason),
            Self::Release(ticket) if absent => ticket.answer(ReleaseVote::Lacking),
            Self::Release(ticket) => ticket.unsent(reason),
        }
    }
}

/// Casts a vote that counts unless something is wrong, as the production links do.
fn cast<V: Vote>(mut ticket: Ticket<V>, vote: V, wrong: Option<&NoVoteReason>) {
    match wrong {
        None => ticket.cast(vote, None),
        Some(reason @ NoVoteReason::Quarantined(_, left)) if !left.is_zero() => {
            ticket.cast(vote.quarantined(), Some(reason.clone()))
        }
        Some(reason) => ticket.cast(V::SILENT, Some(reason.clone())),
    };
}
