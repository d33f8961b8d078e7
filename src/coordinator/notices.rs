//! Notices between proxies, about their wait queues and about locks that were broken: sent and received.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use super::Coordinator;
use super::wait_queues::QueuePosition;
use crate::command::Resources;
use crate::limits::{KEPT_OUT_AT, OTHERS_REMEMBERED, OTHERS_REMEMBERED_FOR, QUEUE_ANNOUNCED_FOR, WINS_IN_A_ROW};
use crate::lock::{Moment, NodeId, NodeSet, Resource};
use crate::primary::operation::Announce;
use crate::primary::{Notice, NoticeKind, NoticeReceiver};

impl Coordinator {
    /// Announces to other proxies the queues in which this waiter is first, unless that was done within `pause`.
    pub(super) fn announce(&self, place: &QueuePosition<'_>, pause: Duration) {
        for resource in place.announce(self.clock.now(), pause) {
            self.publish(NoticeKind::Waiting, &resource);
        }
    }

    /// Tells the other proxies that a lock was ended which may be bound to a connection of theirs.
    pub(super) fn tell_of_break(&self, resource: &Resource) {
        self.publish(NoticeKind::Broken, &resource.client_name());
    }

    fn publish(&self, kind: NoticeKind, resource: &Resource) {
        let notice = Notice { kind, sender: self.rules.sender, resource: resource.clone() }.encode();
        for (_, node) in self.nodes(self.quorum()) {
            self.counters.notices_sent.increment();
            let (resource, notice) = (resource.clone(), notice.clone());
            node.submit(Announce { resource, notice }.into(), self.rules.node_timeout);
        }
    }

    /// What goes behind each withdrawal of a lock that another proxy waits for.
    pub(super) fn notice_of_release(&self, resource: &Resource, now: Moment) -> Option<Arc<[u8]>> {
        let resource = resource.client_name();
        if !self.queues.others_wait_for(&resource, now) {
            return None;
        }
        self.counters.notices_sent.add(self.nodes.len() as u64);
        let (sender, resource) = (self.rules.sender, resource.into_owned());
        Some(Notice { kind: NoticeKind::Released, sender, resource }.encode()[..].into())
    }

    /// The proxy is about to end: nobody waits in the queue from here on.
    pub fn close_queues(&self) {
        self.queues.close();
    }

    /// How many wait for this lock.
    pub fn waiters(&self, resource: &Resource) -> usize {
        self.queues.waiters_for(resource)
    }
}

/// What other proxies know of a waiter that the holders of a shared lock keep out. They let others in again when this is
/// dropped.
pub(super) struct KeptOutNotice<'a> {
    coordinator: &'a Coordinator,
    resources: Resources,
    said_at: Moment,
}

impl<'a> KeptOutNotice<'a> {
    /// The waiter is kept out: says so, unless that was done a moment ago.
    pub(super) fn say(former: Option<Self>, coordinator: &'a Coordinator, place: &QueuePosition<'_>) -> Self {
        let now = coordinator.clock.now();
        let mut notice = match former {
            Some(former) if now < former.said_at.after(QUEUE_ANNOUNCED_FOR / 2) => return former,
            Some(former) => former,
            None => Self { coordinator, resources: place.resources(), said_at: now },
        };
        notice.said_at = now;
        notice.resources.iter().for_each(|resource| coordinator.publish(NoticeKind::KeptOut, resource));
        notice
    }
}

impl Drop for KeptOutNotice<'_> {
    fn drop(&mut self) {
        self.resources.iter().for_each(|resource| self.coordinator.publish(NoticeKind::LetIn, resource));
    }
}

impl NoticeReceiver for Coordinator {
    /// This proxy's own notices are known by their sender.
    fn hear_notice(&self, notice: Notice, node: NodeId) {
        if notice.sender != self.rules.sender {
            self.counters.notices_received.increment();
            if notice.kind == NoticeKind::Broken {
                self.doubt(&notice.resource);
            } else {
                self.queues.hear(notice, node, self.clock.now());
            }
        }
    }

    fn listens_to(&self, node: NodeId, listens: bool) {
        self.queues.subscribed(node, listens);
    }
}

// What is remembered of the locks that other proxies wait for, by their notices.
//
// All of it is convenience: a notice that is lost costs time, never a lock. A proxy with a queue says so (*waiting*);
// a proxy that releases a lock for which another one waits adds a notice to the release (*released*). Proxies that
// nobody waits behind pay nothing.
//
// Pure: the time is an argument.

/// What other proxies have said of the locks that they wait for.
#[derive(Debug)]
pub(super) struct Others {
    locks: HashMap<Resource, WantedElsewhere>,
    next_sweep: Moment,
}

/// What is known of those who wait for one lock at other proxies.
#[derive(Debug, Default)]
struct WantedElsewhere {
    /// Until when somebody counts as waiting, unless it is said again.
    until: Option<Moment>,
    /// How often the lock went to a waiter of ours since we last heard that another had it.
    wins: u32,
    kept_out: Vec<KeptOutAt>,
}

impl WantedElsewhere {
    fn is_empty(&self) -> bool {
        self.until.is_none() && self.kept_out.is_empty()
    }
}

impl Others {
    pub(super) fn new() -> Self {
        Self { locks: HashMap::new(), next_sweep: Moment::from_micros(0) }
    }

    /// Another proxy says that it waits for the lock.
    pub(super) fn note(&mut self, resource: Resource, now: Moment) {
        if let Some(other) = self.entry(resource, now) {
            other.until = Some(now.after(OTHERS_REMEMBERED_FOR));
        }
    }

    /// Whether another proxy has said of late that it waits for the lock.
    pub(super) fn wait_for(&mut self, resource: &Resource, now: Moment) -> bool {
        self.sweep(now);
        self.locks.get(resource).is_some_and(|other| other.until > Some(now))
    }

    /// The lock went to a waiter of ours.
    pub(super) fn won(&mut self, resource: &Resource) {
        if let Some(other) = self.locks.get_mut(resource) {
            other.wins += u32::from(other.until.is_some());
        }
    }

    /// The lock was in others' hands: they have had their turn.
    pub(super) fn had_their_turn(&mut self, resource: &Resource) {
        if let Some(other) = self.locks.get_mut(resource) {
            other.wins = 0;
        }
    }

    /// Whether it is the others' turn, since the lock has gone to waiters of ours so many times in a row; asked once
    /// each.
    pub(super) fn are_due(&mut self, resource: &Resource, now: Moment) -> bool {
        let Some(other) = self.locks.get_mut(resource) else { return false };
        let due = other.wins >= WINS_IN_A_ROW && other.until > Some(now);
        if due {
            other.wins = 0;
        }
        due
    }

    pub(super) fn len(&self) -> usize {
        self.locks.len()
    }

    /// Where something is to be noted of a lock; `None` when there is no room for another.
    fn entry(&mut self, resource: Resource, now: Moment) -> Option<&mut WantedElsewhere> {
        self.sweep(now);
        let has_room = self.locks.len() < OTHERS_REMEMBERED || self.locks.contains_key(&resource);
        has_room.then(|| self.locks.entry(resource).or_default())
    }

    /// Forgets, now and then, what is too old.
    fn sweep(&mut self, now: Moment) {
        if now >= self.next_sweep {
            self.locks.retain(|_, other| {
                if other.until <= Some(now) {
                    (other.until, other.wins) = (None, 0);
                }
                other.kept_out.retain(|at| at.until > now);
                !other.is_empty()
            });
            self.next_sweep = now.after(OTHERS_REMEMBERED_FOR / 2);
        }
    }
}

/// How long a queue holds back when it is the others' turn: as long as some round trips, and the more the more luck.
pub(super) fn hold_back(round_trip: Duration, random: u64) -> Duration {
    let shortest = (round_trip * 4).clamp(Duration::from_millis(2), Duration::from_millis(50));
    let range_micros = u64::try_from(shortest.as_micros()).unwrap_or(u64::MAX);
    shortest + Duration::from_micros(random % range_micros)
}

// Exclusive waiters at other proxies that the holders of a shared lock keep out.
//
// Holders that come one after the other without a pause keep an exclusive waiter out for ever, since one of them is always
// there. On one proxy the queue sees to that: nobody overtakes. Between proxies a notice does: the waiter's proxy says that it
// is kept out, again and again until it has had its turn. From the first notice on no further shared holder is let in here.
//
// Who waited here before that notice came goes in all the same. Without that, exclusive waiters that come one after the other
// would keep the others out for ever.
//
// Both notices come over each primary, and one of them may be late: a waiter counts as kept out while so many primaries have
// said so last that they would be believed about a release.
//
// Pure: the time is an argument.

/// A proxy at which somebody is kept out.
#[derive(Debug)]
struct KeptOutAt {
    sender: u64,
    /// The primaries over which that was heard last.
    over: NodeSet,
    /// The first place in the queues of this proxy that is behind it.
    place: u64,
    /// When it is forgotten, unless it is heard of again.
    until: Moment,
}

impl Others {
    /// Somebody is kept out at this proxy, as is heard over a primary. `place` is the next in the queues here; `enough` primaries
    /// are believed.
    pub(super) fn note_kept_out(
        &mut self,
        resource: Resource,
        (sender, node): (u64, NodeId),
        place: u64,
        enough: usize,
        now: Moment,
    ) {
        let Some(WantedElsewhere { kept_out: elsewhere, .. }) = self.entry(resource, now) else { return };
        elsewhere.retain(|other| other.until > now);
        if elsewhere.iter().all(|other| other.sender != sender) && elsewhere.len() < KEPT_OUT_AT {
            elsewhere.push(KeptOutAt { sender, over: NodeSet::EMPTY, place, until: now });
        }
        // There are too many already.
        let Some(other) = elsewhere.iter_mut().find(|other| other.sender == sender) else { return };
        if other.over.len() < enough {
            other.place = place;
        }
        other.over.insert(node);
        other.until = now.after(OTHERS_REMEMBERED_FOR);
    }

    /// It has had its turn there, or waits no more, as is heard over a primary.
    pub(super) fn let_in(&mut self, resource: &Resource, (sender, node): (u64, NodeId)) {
        if let Some(wanted) = self.locks.get_mut(resource) {
            let elsewhere = &mut wanted.kept_out;
            elsewhere.iter_mut().filter(|other| other.sender == sender).for_each(|other| other.over.remove(node));
            elsewhere.retain(|other| !other.over.is_empty());
            if wanted.is_empty() {
                self.locks.remove(resource);
            }
        }
    }

    /// Whether somebody elsewhere comes before who stands at this place here.
    pub(super) fn comes_before(&self, resource: &Resource, place: u64, enough: usize, now: Moment) -> bool {
        let elsewhere = self.locks.get(resource).into_iter().flat_map(|wanted| &wanted.kept_out);
        elsewhere.into_iter().any(|other| other.until > now && other.over.len() >= enough && other.place <= place)
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn resource(name: &[u8]) -> Resource {
        Resource::new(name, 100).expect("a short name")
    }

    fn at(ms: u64) -> Moment {
        Moment::from_micros(ms * 1_000)
    }

    #[test]
    fn who_waits_elsewhere_is_remembered_for_a_while() {
        let mut others = Others::new();
        let job = resource(b"job");
        others.note(job.clone(), at(0));
        assert!(others.wait_for(&job, at(4_900)) && !others.wait_for(&resource(b"other"), at(4_900)));
        others.note(job.clone(), at(4_900));
        assert!(others.wait_for(&job, at(9_000)));
        assert!(!others.wait_for(&job, at(9_900)));
        // Two sweeps later nothing is left of it, whatever is asked for.
        others.wait_for(&resource(b"other"), at(20_000));
        assert_eq!(others.len(), 0);
    }

    #[test]
    fn no_more_are_remembered_than_there_is_room_for() {
        let mut others = Others::new();
        for number in 0..OTHERS_REMEMBERED + 10 {
            others.note(resource(number.to_string().as_bytes()), at(0));
        }
        assert_eq!(others.len(), OTHERS_REMEMBERED);
        others.note(resource(b"0"), at(2_000));
        assert!(others.wait_for(&resource(b"0"), at(6_000)), "who is there already stays");
        others.note(resource(b"new"), at(6_000));
        assert!(others.wait_for(&resource(b"new"), at(6_000)), "there is room again");
    }

    #[test]
    fn after_so_many_wins_in_a_row_it_is_the_others_turn_once() {
        let mut others = Others::new();
        let job = resource(b"job");
        (0..2 * WINS_IN_A_ROW).for_each(|_| others.won(&job));
        assert!(!others.are_due(&job, at(0)), "nobody else waits");
        others.note(job.clone(), at(0));
        (1..WINS_IN_A_ROW).for_each(|_| others.won(&job));
        assert!(!others.are_due(&job, at(0)));
        others.won(&job);
        assert!(!others.are_due(&job, at(6_000)), "they have not said so for long");
        assert!(others.are_due(&job, at(0)) && !others.are_due(&job, at(0)));
        (0..WINS_IN_A_ROW).for_each(|_| others.won(&job));
        others.had_their_turn(&job);
        assert!(!others.are_due(&job, at(0)));
    }

    #[test]
    fn hold_back_lasts_some_round_trips() {
        let micros = Duration::from_micros;
        assert_eq!(hold_back(micros(100), 0), Duration::from_millis(2));
        assert_eq!(hold_back(micros(100), 1_999), micros(3_999));
        assert_eq!(hold_back(Duration::from_millis(3), 0), Duration::from_millis(12));
        assert!(hold_back(Duration::from_secs(9), u64::MAX) < Duration::from_millis(100));
    }
}

#[cfg(test)]
mod kept_out_tests {
    use bytes::Bytes;

    use super::*;

    const LASTS_MS: u64 = OTHERS_REMEMBERED_FOR.as_secs() * 1_000;

    fn at(ms: u64) -> Moment {
        Moment::from_micros(ms * 1_000)
    }

    fn resource(name: &'static str) -> Resource {
        Resource::new(Bytes::from_static(name.as_bytes()), 10).expect("a short name")
    }

    /// Over the first primary, which is enough.
    fn from(sender: u64) -> (u64, NodeId) {
        (sender, NodeId::new(0).expect("the first"))
    }

    #[test]
    fn a_late_notice_of_one_primary_keeps_nobody_back() {
        let (mut kept_out, job) = (Others::new(), resource("job"));
        let over = |index| (1, NodeId::new(index).expect("few"));
        kept_out.note_kept_out(job.clone(), over(0), 5, 2, at(0));
        assert!(!kept_out.comes_before(&job, 9, 2, at(1)));
        kept_out.note_kept_out(job.clone(), over(1), 6, 2, at(1));
        assert!(kept_out.comes_before(&job, 6, 2, at(1)) && !kept_out.comes_before(&job, 5, 2, at(1)));
        kept_out.let_in(&job, over(0));
        assert!(!kept_out.comes_before(&job, 9, 2, at(2)));
        kept_out.let_in(&job, over(1));
        assert_eq!(kept_out.len(), 0);
        kept_out.note_kept_out(job.clone(), over(2), 7, 2, at(3));
        assert!(!kept_out.comes_before(&job, 9, 2, at(4)));
    }

    #[test]
    fn who_is_kept_out_elsewhere_comes_before_later_ones_until_let_in() {
        let (mut kept_out, job) = (Others::new(), resource("job"));
        kept_out.note_kept_out(job.clone(), from(1), 5, 1, at(0));
        assert!(!kept_out.comes_before(&job, 4, 1, at(1)), "it waited before");
        assert!(kept_out.comes_before(&job, 5, 1, at(1)) && !kept_out.comes_before(&resource("other"), 5, 1, at(1)));
        // It says so again, and has not come later for that.
        kept_out.note_kept_out(job.clone(), from(1), 9, 1, at(2));
        assert!(kept_out.comes_before(&job, 5, 1, at(LASTS_MS + 1)));
        kept_out.note_kept_out(job.clone(), from(2), 9, 1, at(3));
        kept_out.let_in(&job, from(1));
        assert!(!kept_out.comes_before(&job, 8, 1, at(4)) && kept_out.comes_before(&job, 9, 1, at(4)));
        kept_out.let_in(&job, from(2));
        assert_eq!((kept_out.comes_before(&job, 9, 1, at(4)), kept_out.len()), (false, 0));
    }

    #[test]
    fn a_proxy_that_is_heard_of_no_more_keeps_nobody_back() {
        let (mut kept_out, job) = (Others::new(), resource("job"));
        kept_out.note_kept_out(job.clone(), from(1), 0, 1, at(0));
        assert!(
            kept_out.comes_before(&job, 0, 1, at(LASTS_MS - 1)) && !kept_out.comes_before(&job, 0, 1, at(LASTS_MS))
        );
        // When it is back, those who have come meanwhile go first.
        kept_out.note_kept_out(job.clone(), from(1), 7, 1, at(LASTS_MS));
        assert!(
            !kept_out.comes_before(&job, 6, 1, at(LASTS_MS + 1)) && kept_out.comes_before(&job, 7, 1, at(LASTS_MS + 1))
        );
        kept_out.note_kept_out(resource("other"), from(1), 0, 1, at(3 * LASTS_MS));
        assert_eq!(kept_out.len(), 1);
    }

    #[test]
    fn no_more_locks_are_remembered_than_there_is_room_for() {
        let mut kept_out = Others::new();
        for number in 0..OTHERS_REMEMBERED + 10 {
            let name = Resource::new(number.to_string(), 10).expect("a short name");
            kept_out.note_kept_out(name, from(1), 0, 1, at(0));
        }
        assert_eq!(kept_out.len(), OTHERS_REMEMBERED);

        let (mut kept_out, job) = (Others::new(), resource("job"));
        (0..100_000).for_each(|sender| kept_out.note_kept_out(job.clone(), from(sender), 0, 1, at(0)));
        assert_eq!(kept_out.locks[&job].kept_out.len(), KEPT_OUT_AT);
    }
}
