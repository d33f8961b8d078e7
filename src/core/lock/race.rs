//! What a request does after a split vote, so that a race for a free lock has a winner.
//!
//! Random retries do not suffice at a distance: each contender takes its nearest primary again. So only the *favourite*,
//! which got the first member, retries promptly. The others read, which spoils no attempt, and retry after a backoff
//! that is measured in round trips. A request is refused only for a holder on a quorum, or for *lasting* records, which
//! have outlived any attempt.
//!
//! These rules decide when attempts are made. Exclusion does not depend on them.
//!
//! With R the round trip to the slowest member that answers in time, the favourite retries after R/4. The others retry
//! after 3 R to 7 R, and that spread doubles with each split, up to 32 R. A record is lasting after 500 ms + R: it is a
//! leftover, or its holder's other members are unreachable. If lasting records and silent members block every quorum,
//! the reply is null. A request that is undecided after 5 s gets `NOQUORUM contended`.
//!
//! The token of an `RMLOCK` on a quorum proves nothing while that attempt can fail on another key. It counts as a
//! holder if the request finds it on all of its keys, if its proxy confirms the grant, if it is lasting, or if it is
//! the eighth such token in a row or is found 1.5 s after the first.

use alloc::vec::Vec;
use core::time::Duration;

use super::tally::{NodeId, Quorum};
use super::time::Moment;
use crate::limits::{PRIMARIES, PROMPT_REPLY};

/// The resolution of timers, and so the shortest pace: a pause below it would last as long.
const TICK: Duration = Duration::from_millis(1);
/// The pause between reads doubles up to this, or one round trip. It bounds how late a loser learns of the winner, and
/// keeps the reads to about ten until a record is lasting.
const READ_PAUSE_MAX: Duration = Duration::from_millis(50);
/// The usual round trip lags behind the end of a slow period. So the pace is at most this much above twice the last
/// round's time, which still covers a distant member for which that round did not wait.
const PACE_MARGIN: Duration = Duration::from_millis(60);
/// This many RMLOCKs in a row count as holders, although none has lasted. Otherwise short holds would keep
/// a request undecided. They cannot all be retries, because a refused request reads first.
const UNPROVEN_HOLDERS: u8 = 8;
/// At a distance, so many would take seconds to see. Two suffice after this time, which is half of what a reply may be late.
const UNPROVEN_TIME: Duration = Duration::from_millis(1_500);

/// Backoffs are counted in these parts of a round trip.
const PARTS: u32 = 256;
/// The favourite waits for the other contenders' withdrawals, which were sent at about the same time as its own.
const FAVOURITES_DELAY: u32 = PARTS / 4;
/// The others leave it three round trips: for the withdrawals, for its attempt, and for the read that shows its record.
const HEAD_START: u32 = 3 * PARTS;
/// They then spread over four round trips, since attempts within one collide. That doubles with each split, three times,
/// which at 60 ms still lets several attempts fit into a race's 5 s.
const FIRST_SPREAD: u32 = 4;
const DOUBLINGS: u32 = 3;

/// What a round found under one key on one primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found {
    /// Nothing. If the round was an attempt, it got this primary.
    Vacant,
    /// A record that the request may join or take over.
    Compatible,
    Rival(Rival),
    /// The primary gave no usable reply.
    Missing,
    Pending,
}

/// A record that is in a request's way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rival {
    /// Equal for the records of one attempt.
    pub id: u64,
    /// The number of keys that its attempt needs.
    pub keys: usize,
    /// Whether it is already known to have outlived its attempt.
    pub is_lasting: bool,
}

/// The replies to one attempt or read, for each key of a request.
#[derive(Debug, Clone)]
pub struct RaceView {
    pub quorum: Quorum,
    pub keys: Vec<[Found; PRIMARIES]>,
    pub began: Moment,
    pub ended: Moment,
    /// The usual round trip to the slowest member that answers in time.
    pub round_trip: Duration,
}

/// A request's next step, and the delay before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RaceStep {
    Attempt(Duration),
    Read(Duration),
    /// The request has a reason for null.
    Refuse,
}

/// The state of one request among rivals.
#[derive(Debug, Clone, Default)]
pub struct Race {
    /// Whether it leaves the attempts to another request at its proxy, unless it is the favourite.
    pub follows: bool,
    keys: Vec<KeyHistory>,
    splits: u32,
    times_favourite: u32,
    reads: u32,
    /// The number of rounds that have shown a new rival on a quorum of some key.
    holders: u8,
    first_holder_at: Option<Moment>,
    /// The time of the last split, and the backoff in [`PARTS`]. It is not a duration, because one slow
    /// round on a busy machine would make that far too long.
    backoff: Option<(Moment, u32)>,
}

#[derive(Debug, Clone, Default)]
struct KeyHistory {
    /// The rival last found on each primary, and since when.
    rivals: [Option<(u64, Moment)>; PRIMARIES],
    holder: Option<u64>,
}

impl Race {
    /// Handles an attempt that was not granted. `order` has the members in an order on which all contenders agree.
    pub fn handle_attempt(&mut self, view: &mut RaceView, order: &[NodeId], random: u64) -> RaceStep {
        // Two favourites whose attempts wait for a silent member would overlap after any spread.
        let is_stalemate = self.times_favourite > 0 && view.may_have_timed_out();
        let is_favourite = self.is_favourite(view, order) && !is_stalemate;
        if self.is_refused(view) {
            self.splits = 0;
            self.times_favourite = 0;
            return RaceStep::Refuse;
        }
        let up_to =
            |round_trips: u32| u32::try_from(random % (u64::from(round_trips) * u64::from(PARTS) + 1)).unwrap_or(0);
        self.backoff = Some((view.ended, HEAD_START + up_to(FIRST_SPREAD << self.splits.min(DOUBLINGS))));
        self.splits = self.splits.saturating_add(1);
        self.reads = 0;
        if !is_favourite {
            return RaceStep::Read(view.pace());
        }
        // Requests with different keys or members can both be favourites, and must not retry in lockstep. Their spread
        // grows to 1, 3 and 7 round trips.
        let delay = view.pace() * (FAVOURITES_DELAY + up_to(self.times_favourite)) / PARTS;
        self.times_favourite = (2 * self.times_favourite + 1).min(7);
        RaceStep::Attempt(if delay < TICK { Duration::ZERO } else { delay })
    }

    pub fn handle_read(&mut self, view: &mut RaceView) -> RaceStep {
        if view.is_blocked_by(|_, _, _| false) {
            // The attempt reports why there is no quorum.
            return RaceStep::Attempt(Duration::ZERO);
        }
        if self.is_refused(view) {
            return RaceStep::Refuse;
        }
        let pause = (view.pace() * (1 << self.reads.min(6))).min(READ_PAUSE_MAX.max(view.round_trip.min(view.pace())));
        // Among short holds, a read is lucky to find the lock either held or free.
        let pause = if self.holders > 1 { view.pace() / 4 } else { pause };
        self.reads += 1;
        let backoff = self.backoff_left(view);
        if backoff <= pause && !self.follows && !view.is_blocked_by(|_, _, _| true) {
            RaceStep::Attempt(backoff)
        } else {
            RaceStep::Read(pause)
        }
    }

    /// Returns how long after `view` a contender that is not the favourite may attempt again.
    pub fn backoff_left(&self, view: &RaceView) -> Duration {
        self.backoff.map_or(Duration::ZERO, |(split, parts)| split.after(view.pace() * parts / PARTS).since(view.ended))
    }

    /// Whether the attempt got the first member that is in play. A record that was seen before is no contender's.
    fn is_favourite(&self, view: &RaceView, order: &[NodeId]) -> bool {
        let is_old = |key: usize, node: NodeId, rival: Rival| {
            let before = self.keys.get(key).and_then(|history| history.rivals[node.index()]);
            rival.is_lasting || before.is_some_and(|(id, _)| id == rival.id)
        };
        let got_first = |(key, found): (usize, &[Found; PRIMARIES])| {
            order.iter().find_map(|node| match found[node.index()] {
                Found::Vacant | Found::Compatible => Some(true),
                Found::Rival(rival) if !is_old(key, *node, rival) => Some(false),
                Found::Rival(_) | Found::Missing | Found::Pending => None,
            })
        };
        view.keys.iter().enumerate().all(|key| got_first(key) == Some(true)) && !view.is_blocked_by(is_old)
    }

    /// Marks the lasting records in `view`, and returns whether it shows a reason for null.
    fn is_refused(&mut self, view: &mut RaceView) -> bool {
        self.keys.resize_with(view.keys.len(), KeyHistory::default);
        let holders: Vec<Option<Rival>> = view.holders().collect();
        let is_new = |rival: &Rival| self.keys.iter().all(|history| history.holder != Some(rival.id));
        if holders.iter().flatten().any(is_new) {
            let since = *self.first_holder_at.get_or_insert(view.ended);
            let is_overdue = view.ended.since(since) >= UNPROVEN_TIME;
            self.holders = if is_overdue { UNPROVEN_HOLDERS } else { self.holders.saturating_add(1) };
            // That race probably had a winner. A grown backoff would leave every further one to newer requests.
            self.splits = 0;
            self.backoff = self.backoff.map(|(split, parts)| (split, parts.min(HEAD_START + FIRST_SPREAD * PARTS)));
        }
        for ((history, found), holder) in self.keys.iter_mut().zip(&mut view.keys).zip(&holders) {
            history.holder = holder.map(|holder| holder.id).or(history.holder);
            for (before, found) in history.rivals.iter_mut().zip(found) {
                match found {
                    Found::Rival(rival) => {
                        before.take_if(|(id, _)| *id != rival.id);
                        let (_, since) = *before.get_or_insert((rival.id, view.ended));
                        // Its attempt may wait that long for a silent member, if only on another key, and then withdraws.
                        rival.is_lasting |= view.began.since(since) >= PROMPT_REPLY + view.round_trip;
                    }
                    Found::Vacant => *before = None,
                    Found::Compatible | Found::Missing | Found::Pending => {}
                }
            }
        }
        let has_all_keys =
            |one: &Rival| holders.iter().flatten().filter(|other| other.id == one.id).count() >= one.keys;
        holders.iter().flatten().any(has_all_keys)
            || self.holders >= UNPROVEN_HOLDERS
            || view.is_blocked_by(|_, _, rival| rival.is_lasting) && !view.is_blocked_by(|_, _, _| false)
    }
}

impl RaceView {
    /// Returns, for each key, the rival that has it on a quorum.
    pub fn holders(&self) -> impl Iterator<Item = Option<Rival>> {
        self.keys.iter().map(|found| {
            rivals(found).find(|one| rivals(found).filter(|other| other.id == one.id).count() >= self.quorum.needed())
        })
    }

    /// Returns the IDs of the lasting records, for later requests to remember.
    pub fn lasting(&self) -> impl Iterator<Item = u64> {
        self.keys.iter().flat_map(rivals).filter(|rival| rival.is_lasting).map(|rival| rival.id)
    }

    /// Whether the missing members and the rivals that `counts` selects leave some key without a quorum.
    fn is_blocked_by(&self, counts: impl Fn(usize, NodeId, Rival) -> bool) -> bool {
        self.keys.iter().enumerate().any(|(key, found)| {
            let is_open = |node: &NodeId| match found[node.index()] {
                Found::Rival(rival) => !counts(key, *node, rival),
                found => found != Found::Missing,
            };
            self.quorum.nodes().filter(is_open).count() < self.quorum.needed()
        })
    }

    /// The round trip, including this round's delays unless it may have waited for a timeout.
    fn pace(&self) -> Duration {
        let took = self.ended.since(self.began);
        let usual = self.round_trip.min(2 * took + PACE_MARGIN).max(TICK);
        if self.may_have_timed_out() { usual } else { usual.max(took) }
    }

    fn may_have_timed_out(&self) -> bool {
        self.ended.since(self.began) >= PROMPT_REPLY / 2
    }
}

fn rivals(found: &[Found; PRIMARIES]) -> impl Iterator<Item = Rival> {
    found.iter().filter_map(|found| if let Found::Rival(rival) = found { Some(*rival) } else { None })
}

#[cfg(test)]
mod tests;
