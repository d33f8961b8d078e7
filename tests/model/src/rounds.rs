//! Drives the lock core's state machines as the coordinator does: passes in each vote, then polls for a verdict.

use std::sync::Arc;

use redlock_locks::lock::{
    AcquireStep, AcquireTally, AcquireVerdict, AcquireVote, ExtendTally, ExtendVerdict, ExtendVote, Fence, FenceNumber,
    FenceStep, Holder, Moment, NodeId, NodeSet, RecordCheck, ReleaseTally, ReleaseVerdict, ReleaseVote, TakeOverVote,
};

use crate::outcomes::{Reply, Round};
use crate::state::{Answer, Link, Raised, Slot};
use crate::world::{ATTEMPTS, Rules, TTL, World, ttl_of};

/// What the proxy decides after counting the primaries' votes on an acquisition, extension or release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The lock is granted. Holds the fencing number if one was requested, and whether the attempt was a take-over.
    Granted {
        number: Option<u16>,
        took_over: bool,
    },
    /// The lock attempt failed for the given reason, and its records must be deleted from the given primaries.
    Lost(AcquireVerdict, NodeSet),
    /// The lock is held by the same `OWNER`, whose records must now be replaced. Holds the votes so far, and each such
    /// primary with the index of the attempt whose record it has.
    TakeOver(Arc<Acquiring>, Vec<(NodeId, u8)>),
    /// A quorum granted the lock, but has not accepted its fencing number. Holds the votes so far, a new fencing
    /// number, and the primaries whose fencing counters must be raised to it.
    Raise(Arc<Acquiring>, u16, NodeSet),
    Extend(ExtendVerdict),
    Release(ReleaseVerdict),
}

/// The production state machines of one lock acquisition: its vote tally, and its choice of a fencing number if fencing
/// is on.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Acquiring {
    acquire: AcquireTally,
    fence: Option<Fence>,
}

impl Acquiring {
    /// Returns the state of an attempt that has just sent its acquire requests. With fencing, the attempt's clock value
    /// is the first number that it proposes.
    pub(crate) fn new(world: &World, attempt: usize) -> Self {
        let fence = world.bounds.clocks.map(|clocks| Fence::new(world.acceptances(), number(clocks[attempt])));
        Self { acquire: AcquireTally::new(world.quorum(), world.owner(attempt)), fence }
    }
}

impl Round for Acquiring {
    /// Returns the outcomes that the proxy may observe next on `link`, which holds the attempt's requests to one
    /// primary. The replies to a `SET` and to the fencing counter update sent with it arrive together; a later counter
    /// update has its own reply.
    fn choices(&self, link: &Link) -> Vec<Reply> {
        match (link.set, link.raise) {
            (Slot::Ran((answer, _)), _) => possible_replies(answer),
            (Slot::Sent, _) => vec![Reply::Silence, Reply::Unsent],
            _ if link.take_over != Slot::Idle => choices(link.take_over),
            (_, Slot::Ran(_)) => vec![Reply::Yes, Reply::Silence],
            (_, Slot::Sent) => vec![Reply::Silence],
            _ => Vec::new(),
        }
    }

    fn count(&mut self, world: &World, node: NodeId, link: &Link, replies: Reply) {
        if link.found.is_some() {
            let vote = match replies {
                Reply::Yes => TakeOverVote::TakenOver,
                Reply::No => TakeOverVote::Changed,
                _ => TakeOverVote::Silent,
            };
            return self.acquire.handle_take_over_vote(node, vote);
        }
        match (link.set, &mut self.fence, link.raise) {
            (Slot::Ran((_, Raised::Over(before))), Some(fence), _) if replies != Reply::Silence => {
                fence.handle_first(node, before.map(number), RecordCheck::Kept);
            }
            (Slot::Idle | Slot::Abandoned, Some(fence), Slot::Ran((before, is_own_record)))
                if replies == Reply::Yes =>
            {
                let record = if is_own_record { RecordCheck::Kept } else { RecordCheck::Lost };
                return fence.handle_raise(node, number(link.number), before.map(number), record);
            }
            (Slot::Idle | Slot::Abandoned, Some(fence), _) => {
                return fence.handle_silence(node, number(link.number));
            }
            _ => {}
        }
        let vote = match replies {
            Reply::Yes => AcquireVote::Granted,
            Reply::Held(attempt) => {
                let token = world.token(attempt.into());
                AcquireVote::Held(Holder::Value(token.as_bytes().to_vec().into()))
            }
            Reply::Unsent => AcquireVote::Unsent,
            Reply::Nothing | Reply::No | Reply::Silence => AcquireVote::Silent,
        };
        self.acquire.handle_vote(node, vote);
    }

    fn decide(&mut self, world: &World, elapsed: u8, replies: &[Reply]) -> Option<Verdict> {
        let step = self.acquire.poll(world.moment(elapsed), Moment::from_micros(0), ttl_of(TTL), world.drift());
        let verdict = match step {
            AcquireStep::Wait => return None,
            AcquireStep::TakeOver(found) => {
                let found = found.into_iter().map(|(node, value)| (node, attempt_of(world, &value))).collect();
                return Some(Verdict::TakeOver(Arc::new(self.clone()), found));
            }
            AcquireStep::Done(verdict) => verdict,
        };
        let lost = |verdict| Some(Verdict::Lost(verdict, withdrawn(world, &self.acquire, replies)));
        if verdict != AcquireVerdict::Granted {
            return lost(verdict);
        }
        let Some(fence) = &mut self.fence else {
            return Some(Verdict::Granted { number: None, took_over: self.acquire.took_over() });
        };
        if world.certainty(elapsed, TTL) == 0 {
            return lost(AcquireVerdict::TooLate);
        }
        let granted = match world.rules {
            Rules::RefusersAccept => world.quorum().nodes().collect(),
            _ => self.acquire.granted(),
        };
        match fence.poll(granted, self.acquire.outstanding()) {
            FenceStep::Settled(number) => Some(Verdict::Granted { number: Some(small(number)), took_over: false }),
            FenceStep::Raise(number, nodes) => Some(Verdict::Raise(Arc::new(self.clone()), small(number), nodes)),
            FenceStep::Wait => None,
            FenceStep::Failed => lost(AcquireVerdict::NoQuorum),
        }
    }

    /// Models a client that disconnects before its grant is delivered: returns a failed attempt whose records must be
    /// deleted. Returns `None` if `verdict` is not a grant, or if disconnects are not modelled.
    fn on_disconnect(&self, world: &World, verdict: &Verdict) -> Option<Verdict> {
        let is_granted = matches!(verdict, Verdict::Granted { .. });
        let left = (world.bounds.owner && is_granted).then_some(AcquireVerdict::Abandoned)?;
        Some(Verdict::Lost(left, withdrawn(world, &self.acquire, &[])))
    }
}

impl Round for ExtendTally {
    fn choices(&self, link: &Link) -> Vec<Reply> {
        choices(link.extend)
    }

    fn count(&mut self, _world: &World, node: NodeId, _link: &Link, replies: Reply) {
        let vote = match replies {
            Reply::Yes => ExtendVote::Extended,
            Reply::No => ExtendVote::Lacking,
            _ => ExtendVote::Unknown,
        };
        self.handle_vote(node, vote);
    }

    fn decide(&mut self, world: &World, elapsed: u8, _heard: &[Reply]) -> Option<Verdict> {
        let ttl = ttl_of(world.bounds.extension.unwrap_or(TTL));
        self.poll(world.moment(elapsed), Moment::from_micros(0), ttl, world.drift()).map(Verdict::Extend)
    }
}

impl Round for ReleaseTally {
    fn choices(&self, link: &Link) -> Vec<Reply> {
        choices(link.release)
    }

    fn count(&mut self, _world: &World, node: NodeId, _link: &Link, replies: Reply) {
        let vote = match replies {
            Reply::Yes => ReleaseVote::Deleted,
            Reply::No => ReleaseVote::Lacking,
            _ => ReleaseVote::Unknown,
        };
        self.handle_vote(node, vote);
    }

    fn decide(&mut self, _world: &World, _elapsed: u8, _heard: &[Reply]) -> Option<Verdict> {
        self.poll().map(Verdict::Release)
    }
}

fn choices(slot: Slot<Answer>) -> Vec<Reply> {
    match slot {
        Slot::Ran(answer) => possible_replies(answer),
        Slot::Sent => vec![Reply::Silence],
        Slot::Idle | Slot::Abandoned => Vec::new(),
    }
}

/// Returns what the proxy may observe after a primary has given `answer`: the answer itself or, if it is lost, silence.
fn possible_replies(answer: Answer) -> Vec<Reply> {
    match answer {
        Answer::Unsound => vec![Reply::Silence],
        Answer::Yes => vec![Reply::Yes, Reply::Silence],
        Answer::No => vec![Reply::No, Reply::Silence],
        Answer::Held(attempt) => vec![Reply::Held(attempt), Reply::Silence],
    }
}

/// Returns the primaries from which a failed attempt's lock records must be deleted.
fn withdrawn(world: &World, core: &AcquireTally, replies: &[Reply]) -> NodeSet {
    let targets = core.withdraw_from();
    if world.rules == Rules::TakenOverWithdrawn {
        return if core.took_over() { world.quorum().nodes().collect() } else { targets };
    }
    if world.rules == Rules::SilentKept {
        return targets.iter().filter(|node| replies[node.index()] == Reply::Yes).collect();
    }
    targets
}

/// Returns the attempt that a token belongs to.
fn attempt_of(world: &World, token: &[u8]) -> u8 {
    let attempt = (0..ATTEMPTS).find(|attempt| world.token(*attempt).as_bytes() == token);
    attempt.and_then(|attempt| u8::try_from(attempt).ok()).expect("one of the attempts set it")
}

fn number(number: u16) -> FenceNumber {
    FenceNumber::new(number.into()).expect("not zero")
}

fn small(number: FenceNumber) -> u16 {
    u16::try_from(number.value()).expect("few numbers are drawn")
}
