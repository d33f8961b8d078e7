//! The states and transitions of the lease model: three primaries and one token.

use super::super::*;
use super::Knowledge;
use crate::lock::tests_support::{node, quorum};
use crate::lock::{AcquireStep, AcquireTally, AcquireVerdict, AcquireVote, ExtendTally, ExtendVote, Holder, NodeId};

const NODES: usize = 3;
pub(super) const QUORUM: usize = 2;

/// A request in flight to one primary. Requests execute in order, or not at all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Request {
    Set,
    Extend,
    Restore,
}

/// A state transition in the model checker: an event on one primary, or for the lock as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Granted,
    RenewalBegins,
    RenewalEnds,
    /// A primary executes a request. `found` says whether it found the lock's record, and `is_answered` whether the
    /// proxy receives the reply.
    Runs {
        primary: usize,
        request: Request,
        found: Found,
        is_answered: bool,
    },
    /// The proxy stops waiting for this request to the primary with this index. The request may still execute later.
    Silent(usize, Request),
    Unsent(usize, Request),
    /// A primary executes a release sent by another proxy. `found` says whether it found the lock's record, and
    /// `is_answered` whether that proxy receives the reply.
    Deletes {
        primary: usize,
        found: Found,
        is_answered: bool,
    },
    /// The other proxy's release of the lock times out, and counts no further replies.
    ReleaseEnds,
    /// The primary loses its data. The loss is detected before any later reply is counted.
    LosesData(usize),
    /// The primary's quarantine (the time without a vote after a data loss) ends.
    QuarantineEnds(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Set {
    Granted,
    Refused,
    Silent,
    Unsent,
}

/// Whether a request found the lock's record on one primary, as far as the proxy knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Found {
    Record,
    Nothing,
    /// The primary has no record of the lock, but it is quarantined after a data loss, so its reply does not count.
    Forgotten,
    Unknown,
}

impl From<bool> for Found {
    fn from(is_there: bool) -> Self {
        if is_there { Self::Record } else { Self::Nothing }
    }
}

/// The requests in flight to one primary, oldest first, each with whether the proxy still waits for its reply. There
/// are at most five: the lock's `SET`, and an extension and a restore for each of two renewals.
pub(super) type Sent = [Option<(Request, bool)>; 5];

/// One primary, and what the proxy that holds the lock knows about it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Primary {
    record: bool,
    pub(super) sent: Sent,
    /// Whether the primary has lost its data and is quarantined, so that its replies do not count.
    is_quarantined: bool,
    /// Whether this primary lost its data after a release of the lock, sent through a second proxy, had begun.
    lost_data_during_release: bool,
    set: Option<Set>,
    /// This primary's reply to the current renewal, or `None` while it is outstanding.
    extended: Option<Found>,
    /// Whether the other proxy's release of the lock counted this primary as having deleted the record. `None` until
    /// the release has received this primary's reply.
    deleted: Option<bool>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct World {
    pub(super) primaries: [Primary; NODES],
    lease: Option<Lease>,
    /// Number of renewals started.
    renewals: u8,
    /// `Some` while a renewal of the lock is in flight. The value says whether that renewal began before a release of
    /// the lock, sent through a second proxy, timed out.
    renewing: Option<Age>,
    /// Whether the other proxy's release of the lock has timed out.
    release_is_over: bool,
    /// Whether the grant or renewal from which the lease has its current validity began before the other proxy's
    /// release of the lock timed out.
    age: Age,
    /// Whether the lease's current validity has expired.
    has_expired: bool,
    /// Number of data losses that may still occur.
    losses: u8,
    quarantine: Quarantine,
}

/// Whether an acquisition or renewal of the lock began before a release of it, sent through a second proxy, timed out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Age {
    BeforeReleaseWasOver,
    Unimportant,
}

/// How long a quarantine lasts: the period in which a primary's votes are ignored because it may have lost locks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Quarantine {
    /// The quarantine has its real length, `max_ttl` plus `node_timeout`. The model checker has no clock, so this is
    /// expressed as an order of events. A release that began before the data loss times out within `node_timeout`, and
    /// the validity that the lease had by then expires `max_ttl` later. Only then does the quarantine end.
    Whole,
    /// Deliberate bug: a primary's quarantine (the time without a vote after a data loss) may end at any moment.
    CutShort,
}

impl Primary {
    fn send(&mut self, request: Request) {
        let slot = self.sent.iter_mut().find(|slot| slot.is_none()).expect("the channel has enough capacity");
        *slot = Some((request, true));
    }

    fn unsend(&mut self, slot: usize) {
        self.sent[slot] = None;
        self.sent[slot..].rotate_left(1);
    }
}

const NO_DRIFT: Drift = Drift::from_parts_per_million(0);
const RULES: LeaseRules =
    LeaseRules { drift: NO_DRIFT, max_lifetime: None, client_silence: None, longest: Duration::from_secs(1) };

fn confirmed() -> Confirmed {
    Confirmed { started: Moment::from_micros(0), ttl: Ttl::from_millis(1_000).expect("in range") }
}

impl World {
    /// Returns the initial state, in which the `SET` has been sent to all primaries. Up to `losses` data losses may
    /// occur.
    pub(super) fn new(losses: u8, quarantine: Quarantine) -> Self {
        let mut primary = Primary::default();
        primary.send(Request::Set);
        Self {
            primaries: [primary; NODES],
            lease: None,
            renewals: 0,
            renewing: None,
            release_is_over: false,
            age: Age::Unimportant,
            has_expired: false,
            losses,
            quarantine,
        }
    }

    /// Returns whether the invariant is violated: the lock's release has succeeded, but a quorum of voting primaries
    /// would still renew the lock.
    pub(super) fn is_held_after_release(&self) -> bool {
        let records = self.primaries.iter().filter(|primary| primary.record && !primary.is_quarantined).count();
        self.is_released() && records >= QUORUM && !self.has_expired
    }

    pub(super) fn is_released(&self) -> bool {
        self.primaries.iter().filter(|primary| primary.deleted == Some(true)).count() >= QUORUM
    }

    /// Returns every possible next step, with the resulting state.
    pub(super) fn successors(&self, knowledge: Knowledge) -> Vec<(Step, Self)> {
        let mut next = Vec::new();
        for index in 0..NODES {
            self.run_next(index, knowledge, &mut next);
            self.stop_waiting(index, knowledge, &mut next);
            self.release_at(index, &mut next);
            self.lose_data_or_end_quarantine(index, &mut next);
        }
        let mut world = self.clone();
        if self.primaries.iter().any(|primary| primary.lost_data_during_release) && !self.release_is_over {
            world.release_is_over = true;
            world.age = Age::BeforeReleaseWasOver;
            world.renewing = world.renewing.map(|_| Age::BeforeReleaseWasOver);
            next.push((Step::ReleaseEnds, world.clone()));
            world = self.clone();
        }
        if self.lease.is_none() {
            if world.grant(knowledge) {
                next.push((Step::Granted, world));
            }
        } else if self.renewing.is_some() && self.primaries.iter().all(|primary| primary.extended.is_some()) {
            world.finish_renewal(knowledge);
            next.push((Step::RenewalEnds, world));
        } else if self.renewing.is_none()
            && !self.has_expired
            && self.renewals < 2
            && self.lease.as_ref().is_some_and(Lease::is_alive)
        {
            world.begin_renewal();
            next.push((Step::RenewalBegins, world));
        }
        next
    }

    /// Appends to `next` the states in which the primary `index` executes its oldest request and the reply is
    /// delivered. A lost reply is modelled as a request that times out first and executes afterwards.
    fn run_next(&self, index: usize, knowledge: Knowledge, next: &mut Vec<(Step, Self)>) {
        let Some((request, waited)) = self.primaries[index].sent[0] else { return };
        // A `SET` may also be refused because of another client's record, which is not otherwise modelled.
        let refusals: &[bool] = if request == Request::Set { &[false, true] } else { &[false] };
        for &refused in refusals {
            let mut world = self.clone();
            let primary = &mut world.primaries[index];
            primary.unsend(0);
            let found = primary.record || refused;
            primary.record |= request != Request::Extend && !refused;
            if waited {
                world.deliver_reply(index, request, Some(found), knowledge);
            }
            next.push((Step::Runs { primary: index, request, found: found.into(), is_answered: waited }, world));
        }
    }

    /// Appends to `next` the states in which a request to the primary `index` times out, or turns out never to have
    /// been sent.
    fn stop_waiting(&self, index: usize, knowledge: Knowledge, next: &mut Vec<(Step, Self)>) {
        for (slot, sent) in self.primaries[index].sent.iter().enumerate() {
            let &Some((request, true)) = sent else { continue };
            let mut silent = self.clone();
            silent.primaries[index].sent[slot] = Some((request, false));
            silent.deliver_reply(index, request, None, knowledge);
            next.push((Step::Silent(index, request), silent));
            let mut unsent = self.clone();
            unsent.primaries[index].unsend(slot);
            unsent.not_sent(index, request);
            next.push((Step::Unsent(index, request), unsent));
        }
    }

    /// Appends to `next` the states in which the primary `index` executes another proxy's release, with and without
    /// delivery of the reply.
    fn release_at(&self, index: usize, next: &mut Vec<(Step, Self)>) {
        if self.lease.is_none() || self.primaries[index].deleted.is_some() {
            return;
        }
        let mut world = self.clone();
        let found = std::mem::take(&mut world.primaries[index].record);
        if found {
            next.push((Step::Deletes { primary: index, found: found.into(), is_answered: false }, world.clone()));
        }
        // The delete counts only if the primary is not quarantined and the release has not timed out.
        world.primaries[index].deleted = Some(found && !self.primaries[index].is_quarantined && !self.release_is_over);
        next.push((Step::Deletes { primary: index, found: found.into(), is_answered: true }, world));
    }

    fn lose_data_or_end_quarantine(&self, index: usize, next: &mut Vec<(Step, Self)>) {
        let mut world = self.clone();
        let primary = &mut world.primaries[index];
        if primary.is_quarantined {
            let is_behind = primary.lost_data_during_release && self.quarantine == Quarantine::Whole;
            if is_behind && !self.release_is_over {
                return;
            }
            (primary.is_quarantined, primary.lost_data_during_release) = (false, false);
            world.has_expired |= is_behind && self.age == Age::BeforeReleaseWasOver;
            next.push((Step::QuarantineEnds(index), world));
        } else if self.losses > 0 && self.primaries.iter().all(|primary| !primary.is_quarantined) {
            primary.lost_data_during_release = self.primaries.iter().any(|primary| primary.deleted.is_some());
            (world.primaries[index].record, world.primaries[index].is_quarantined) = (false, true);
            world.losses -= 1;
            next.push((Step::LosesData(index), world));
        }
    }

    /// Delivers the reply of the primary `index` to the simulated proxy. `found` is whether the lock's key existed, or
    /// `None` if the request timed out.
    fn deliver_reply(&mut self, index: usize, request: Request, found: Option<bool>, knowledge: Knowledge) {
        let is_quarantined = self.primaries[index].is_quarantined;
        match (request, found.filter(|_| !is_quarantined)) {
            (Request::Extend, None) if is_quarantined && found == Some(false) => {
                self.primaries[index].extended = Some(Found::Forgotten);
            }
            (Request::Extend, found) => {
                self.primaries[index].extended = Some(found.map_or(Found::Unknown, Found::from));
            }
            (Request::Set, Some(true)) => {
                self.primaries[index].set = Some(Set::Refused);
                self.learn(index);
            }
            (Request::Set, Some(false)) => self.primaries[index].set = Some(Set::Granted),
            (Request::Set, None) => {
                self.primaries[index].set = Some(Set::Silent);
                if knowledge == Knowledge::Silent {
                    self.learn(index);
                }
            }
            (Request::Restore, Some(true)) => self.learn(index),
            (Request::Restore, None) if knowledge == Knowledge::Silent => self.learn(index),
            (Request::Restore, _) => {}
        }
    }

    fn not_sent(&mut self, index: usize, request: Request) {
        match request {
            Request::Set => self.primaries[index].set = Some(Set::Unsent),
            Request::Extend => self.primaries[index].extended = Some(Found::Unknown),
            Request::Restore => {}
        }
        if request != Request::Extend {
            self.learn(index);
        }
    }

    /// Tells the lease that the primary `index` did not execute its latest `SET`. Before the grant there is no lease
    /// and this does nothing: the lease then gets that information from the attempt's votes.
    fn learn(&mut self, index: usize) {
        if let Some(lease) = &mut self.lease {
            lease.refused_at([node(index)].into_iter().collect());
        }
    }

    /// Grants the lock if the votes so far are sufficient, and returns whether it did.
    fn grant(&mut self, knowledge: Knowledge) -> bool {
        let mut attempt = AcquireTally::new(quorum(QUORUM, NODES), None);
        for (index, primary) in self.primaries.iter().enumerate() {
            let vote = match primary.set {
                None => continue,
                Some(Set::Granted) => AcquireVote::Granted,
                Some(Set::Refused) => AcquireVote::Held(Holder::Unknown),
                Some(Set::Silent) => AcquireVote::Silent,
                Some(Set::Unsent) => AcquireVote::Unsent,
            };
            attempt.handle_vote(node(index), vote);
        }
        let Confirmed { started, ttl } = confirmed();
        if attempt.poll(started, started, ttl, RULES.drift) != AcquireStep::Done(AcquireVerdict::Granted) {
            return false;
        }
        let mut lease = Lease::offered(confirmed(), attempt.never_set(), attempt.taken_over(), &RULES);
        lease.hand_over(started, &RULES);
        if knowledge == Knowledge::Silent {
            lease.refused_at(self.nodes_where(|primary| primary.set == Some(Set::Silent)));
        }
        self.lease = Some(lease);
        true
    }

    fn begin_renewal(&mut self) {
        self.renewals += 1;
        self.renewing = Some(Age::Unimportant);
        for primary in &mut self.primaries {
            primary.extended = None;
            primary.send(Request::Extend);
        }
    }

    /// Applies the renewal's verdict, once every primary has replied or timed out.
    fn finish_renewal(&mut self, knowledge: Knowledge) {
        let Some(age) = self.renewing.take() else { return };
        let Confirmed { started, ttl } = confirmed();
        let mut renewal = ExtendTally::new(quorum(QUORUM, NODES));
        for (index, primary) in self.primaries.iter().enumerate() {
            let vote = match primary.extended {
                Some(Found::Record) => ExtendVote::Extended,
                Some(Found::Nothing) => ExtendVote::Lacking,
                Some(Found::Forgotten) => ExtendVote::LackingInQuarantine,
                Some(Found::Unknown) | None => ExtendVote::Unknown,
            };
            renewal.handle_vote(node(index), vote);
        }
        let verdict = renewal.poll(started, started, ttl, RULES.drift).expect("all have replied");
        let Some(lease) = self.lease.as_mut().filter(|_| !self.has_expired) else { return };
        lease.renewed(verdict, confirmed(), started, 0, &RULES);
        if verdict != ExtendVerdict::Extended {
            return;
        }
        self.age = age;
        if knowledge == Knowledge::Nothing {
            lease.refused_at(renewal.lacking());
        }
        let put_back = lease.put_back(renewal.lacking(), renewal.forgot(), confirmed(), started);
        for index in put_back.iter().flat_map(|(nodes, _)| nodes.iter()).map(NodeId::index) {
            self.primaries[index].send(Request::Restore);
        }
    }

    /// Returns the same state with its primaries sorted, so that the model checker treats states that differ only in
    /// the numbering of primaries as one.
    pub(super) fn sorted(mut self) -> Self {
        let unset = self.lease.as_ref().map_or(NodeSet::EMPTY, |lease| lease.unset);
        let mut order = std::array::from_fn::<usize, NODES, _>(|index| index);
        order.sort_by_key(|index| (self.primaries[*index], unset.contains(node(*index))));
        self.primaries = order.map(|index| self.primaries[index]);
        if let Some(lease) = &mut self.lease {
            lease.unset = (0..NODES).filter(|slot| unset.contains(node(order[*slot]))).map(node).collect();
        }
        self
    }

    fn nodes_where(&self, is_one: impl Fn(&Primary) -> bool) -> NodeSet {
        (0..NODES).filter(|index| is_one(&self.primaries[*index])).map(node).collect()
    }
}
