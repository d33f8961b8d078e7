//! What a line owes to other proxies: notices, a release that it has kept for a waiter of its own, and pauses.

use alloc::vec::Vec;
use core::time::Duration;

use super::access::Name;
use super::exchange::{Chore, Context};
use super::notice::{Listed, QueueNotice};
use super::outsiders::{LONG_PAUSE, SHORT_PAUSE, Streak};
use super::roster::Roster;
use super::vacancy::HeldBy;
use super::{Rank, WaiterId};
use crate::limits::QUEUE_RETRY_MAX;
use crate::lock::{Moment, NodeId, NodeSet};

/// It exists while some proxy has announced waiters for the lock.
#[derive(Debug)]
pub(super) struct Remote {
    pub(super) roster: Roster,
    /// How many waiters of other proxies were ahead of this proxy's first at the last check.
    ahead: usize,
    handover: Handover,
    streak: Streak,
    /// The sender of the last notice of a release, and the members through which it has arrived.
    release_copies: (u64, NodeSet),
    kept_out: Option<KeptOut>,
}

/// A release whose notice is left out, because a waiter of this proxy is next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Handover {
    None,
    To(WaiterId),
    /// The waiter did not take the lock, so the notice is still owed.
    Failed,
}

/// A writer of this proxy that only readers block.
#[derive(Debug)]
struct KeptOut {
    writer: WaiterId,
    has_sign: bool,
    /// When to store or renew its sign.
    sign_at: Moment,
}

impl Remote {
    pub(super) fn new(context: &mut Context) -> Self {
        context.start_ticking();
        Self {
            roster: Roster::new(context.sender, context.is_partial(), context.now),
            ahead: 0,
            handover: Handover::None,
            streak: Streak::new(context.now),
            release_copies: (0, NodeSet::EMPTY),
            kept_out: None,
        }
    }

    pub(super) fn ahead_of(&self, rank: Rank, now: Moment) -> usize {
        if self.handover == Handover::To(rank.id) { 0 } else { self.roster.ahead_of(rank.listed, now) }
    }

    /// Whether fewer waiters are ahead of this proxy's first than at the last call.
    pub(super) fn has_moved_up(&mut self, head: Option<Rank>, now: Moment) -> bool {
        let ahead = head.map_or(0, |head| self.roster.ahead_of(head.listed, now));
        ahead < core::mem::replace(&mut self.ahead, ahead) && head.is_some()
    }

    /// Decides who is next when this proxy releases the lock. Returns whether other proxies must be told.
    pub(super) fn before_release(&mut self, candidate: Option<WaiterId>, now: Moment) -> bool {
        self.roster.handle_release(now);
        if !self.roster.has_peers() {
            return false;
        }

        let next = candidate.filter(|_| self.roster.may_hand_over(now));
        self.handover = next.map_or(Handover::None, Handover::To);
        if next.is_some() {
            self.roster.handle_grant();
        }
        next.is_none()
    }

    pub(super) fn fail_handover(&mut self, id: WaiterId) {
        if self.handover == Handover::To(id) {
            self.handover = Handover::Failed;
        }
    }

    pub(super) fn handle_grant(&mut self, by: &HeldBy) {
        self.roster.note_served();
        self.streak.grants = self.streak.grants.saturating_add(1);
        if matches!(by, HeldBy::Record(_)) {
            self.roster.handle_grant();
            self.handover = Handover::None;
        }
    }

    pub(super) fn handle_release_notice(&mut self, sender: u64, node: NodeId, now: Moment) {
        // A distant member's copy may follow the next grant's notice. Another grant would then seem overdue.
        let (last_sender, nodes) = self.release_copies;
        if sender != last_sender || nodes.is_empty() || nodes.contains(node) {
            self.release_copies = (sender, NodeSet::EMPTY);
            self.roster.handle_release(now);
        }
        self.release_copies.1.insert(node);

        if !self.roster.has_peer(sender) {
            self.streak = Streak::new(now);
        }
    }

    /// Returns whether it is the first copy.
    pub(super) fn handle_notice(&mut self, notice: &QueueNotice, context: &Context) -> bool {
        let is_new = self.roster.handle_notice(notice, context.now);
        if is_new && notice.is_held {
            // The lock was free for a moment, on its way between proxies.
            self.streak = Streak::new(context.now);
        }
        is_new
    }

    /// Returns for how long to pause, if the line has had the lock for long enough.
    pub(super) fn end_streak_if_due(&mut self, context: &Context) -> Option<Duration> {
        let notices_work = context.is_heard() || self.roster.has_peers();
        self.streak.end_if_due(context.now).then_some(if notices_work { SHORT_PAUSE } else { LONG_PAUSE })
    }

    /// `writer` is the first waiter of all, if it is this proxy's and wants the lock exclusively.
    pub(super) fn set_writer(
        &mut self,
        name: &Name,
        writer: Option<WaiterId>,
        has_readers: bool,
        context: &mut Context,
    ) {
        if self.kept_out.take_if(|it| Some(it.writer) != writer).is_some_and(|it| it.has_sign) {
            context.chores.push(Chore::TakeDownSign(name.resource.clone()));
        }
        if let Some(writer) = writer.filter(|_| has_readers) {
            let sign_at = context.now.after(QUEUE_RETRY_MAX);
            self.kept_out.get_or_insert(KeptOut { writer, has_sign: false, sign_at });
        }
    }

    pub(super) fn poll_timeout(&self, context: &Context) -> Moment {
        if self.handover == Handover::Failed {
            return context.now;
        }
        let sign_at = self.kept_out.as_ref().map_or(Moment::END, |it| it.sign_at);
        self.roster.poll_timeout(&context.senders, context.now).map_or(sign_at, |due| due.min(sign_at))
    }

    /// `list` returns this proxy's first waiters.
    pub(super) fn handle_timeout(&mut self, name: &Name, list: impl Fn() -> Vec<Listed>, context: &mut Context) {
        let now = context.now;
        let resource = || name.resource.clone();
        while let Some(mut notice) = self
            .roster
            .poll_notice(&context.senders, now, context.round_trip, || (context.arrivals.tick(None, now), list()))
        {
            notice.is_semaphore = name.is_semaphore;
            notice.sequence = context.next_sequence();
            context.chores.push(Chore::Publish(resource(), notice.into()));
        }

        if self.handover == Handover::Failed {
            self.handover = Handover::None;
            context.chores.push(Chore::ReportRelease(resource()));
        }

        if let Some(kept_out) = self.kept_out.as_mut().filter(|it| it.sign_at <= now) {
            context.chores.push(Chore::PutUpSign(resource()));
            kept_out.has_sign = true;
            kept_out.sign_at = now.after(QUEUE_RETRY_MAX);
        }
    }
}
