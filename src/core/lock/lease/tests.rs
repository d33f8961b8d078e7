use std::collections::HashSet;

use proptest::prelude::*;

use super::*;
use crate::lock::tests_support::node;

const DRIFT: Drift = Drift::from_parts_per_million(10_000);
const FOR_EVER: LeaseRules =
    LeaseRules { drift: DRIFT, max_lifetime: None, client_silence: None, longest: Duration::from_secs(60) };

fn ms(millis: u64) -> Moment {
    Moment::from_micros(millis * 1_000)
}

fn ttl(millis: u64) -> Ttl {
    Ttl::from_millis(millis).expect("in range")
}

fn confirmed(started_ms: u64, ttl_ms: u64) -> Confirmed {
    Confirmed { started: ms(started_ms), ttl: ttl(ttl_ms) }
}

fn nodes(indexes: &[usize]) -> NodeSet {
    indexes.iter().map(|index| node(*index)).collect()
}

/// Returns a 30-second lease whose grant the client received at time 0. Its validity ends at 29,698 ms.
fn lease(rules: &LeaseRules) -> Lease {
    let mut lease = Lease::offered(confirmed(0, 30_000), NodeSet::EMPTY, rules);
    assert!(lease.hand_over(ms(0), rules));
    lease
}

fn poll(lease: &mut Lease, now_ms: u64) -> LeaseStep {
    lease.poll(ms(now_ms), ms(now_ms), &FOR_EVER)
}

#[test]
fn a_renewal_is_due_a_third_of_the_ttl_after_the_last_one_began() {
    let mut lease = lease(&FOR_EVER);
    assert_eq!(poll(&mut lease, 0), LeaseStep::Sleep(ms(10_000)));
    assert_eq!(poll(&mut lease, 9_994), LeaseStep::Sleep(ms(10_000)));
    // A renewal may start slightly early, so that it can share a batch with others.
    assert_eq!(poll(&mut lease, 9_995), LeaseStep::Renew);
    assert_eq!(lease.begin_renewal(ms(10_000)), ttl(30_000));
    assert_eq!(poll(&mut lease, 10_001), LeaseStep::Sleep(ms(29_698)));
    assert!(!lease.renewed(ExtendVerdict::Extended, confirmed(10_000, 30_000), ms(10_040), 0, &FOR_EVER));
    assert_eq!((lease.until(), poll(&mut lease, 10_041)), (ms(39_698), LeaseStep::Sleep(ms(20_000))));
}

#[test]
fn unsettled_renewal_is_retried_while_validity_lasts() {
    let mut lease = lease(&FOR_EVER);
    let mut now = 10_000;
    // Failures do not lengthen the delay, and the last retry is close to the end.
    while now < 29_500 {
        assert_eq!(poll(&mut lease, now), LeaseStep::Renew);
        lease.begin_renewal(ms(now));
        assert!(!lease.renewed(ExtendVerdict::NoQuorum, confirmed(now, 30_000), ms(now), now * 7_919, &FOR_EVER));
        let LeaseStep::Sleep(due) = poll(&mut lease, now) else { panic!("it rests") };
        assert!(due <= ms(now + 1_250) && due < lease.until(), "{due:?} after {now}");
        now = due.as_micros() / 1_000;
    }
    // The confirmed validity holds until its end, and no longer.
    assert_eq!((lease.until(), poll(&mut lease, 29_697)), (ms(29_698), LeaseStep::Renew));
    assert_eq!(poll(&mut lease, 29_698), LeaseStep::Lose);
    assert_eq!((lease.is_lost(), poll(&mut lease, 29_699)), (true, LeaseStep::Over));
}

#[test]
fn lock_absent_on_too_many_primaries_is_lost_for_good() {
    let mut lease = lease(&FOR_EVER);
    lease.begin_renewal(ms(10_000));
    assert!(lease.renewed(ExtendVerdict::Lost, confirmed(10_000, 30_000), ms(10_001), 0, &FOR_EVER));
    assert_eq!(poll(&mut lease, 10_002), LeaseStep::Over);
    let until = lease.until();
    // Later results change nothing, and the loss is not reported again.
    assert!(!lease.renewed(ExtendVerdict::Extended, confirmed(10_000, 30_000), ms(10_003), 0, &FOR_EVER));
    assert!(!lease.extended(confirmed(10_003, 60_000), ms(10_003), &FOR_EVER));
    assert!(!lease.renewed(ExtendVerdict::Lost, confirmed(10_000, 30_000), ms(10_004), 0, &FOR_EVER));
    assert!(!lease.lose() && !lease.end() && lease.is_lost());
    assert_eq!((lease.until(), poll(&mut lease, 10_005)), (until, LeaseStep::Over));
}

#[test]
fn reply_after_expiry_does_not_revive_the_lease() {
    for by_its_holder in [false, true] {
        let mut lease = lease(&FOR_EVER);
        lease.begin_renewal(ms(29_690));
        let (asked, now) = (confirmed(29_690, 30_000), ms(29_700));
        let is_lost = if by_its_holder {
            lease.extended(asked, now, &FOR_EVER)
        } else {
            lease.renewed(ExtendVerdict::Extended, asked, now, 0, &FOR_EVER)
        };
        assert!(is_lost && lease.is_lost());
        assert_eq!(lease.until(), ms(29_698));
    }
}

#[test]
fn rextend_changes_the_renewal_ttl_and_never_shortens() {
    let mut lease = lease(&FOR_EVER);
    assert!(!lease.extended(confirmed(1_000, 60_000), ms(1_001), &FOR_EVER));
    assert_eq!((lease.until(), poll(&mut lease, 1_002)), (ms(60_398), LeaseStep::Sleep(ms(21_000))));
    assert_eq!(lease.begin_renewal(ms(21_000)), ttl(60_000));
    assert!(!lease.renewed(ExtendVerdict::NoQuorum, confirmed(21_000, 60_000), ms(21_001), 0, &FOR_EVER));
    assert!(!lease.extended(confirmed(22_000, 600), ms(22_001), &FOR_EVER));
    assert_eq!((lease.until(), poll(&mut lease, 22_002)), (ms(60_398), LeaseStep::Sleep(ms(22_200))));
    // The renewal ttl is clamped to the minimum session ttl.
    assert!(!lease.extended(confirmed(23_000, 4), ms(23_001), &FOR_EVER));
    assert_eq!((poll(&mut lease, 23_002), lease.ttl), (LeaseStep::Sleep(Moment::from_micros(23_033_333)), ttl(100)));
}

/// A forced release deletes the lock's records one primary at a time, with a notice for each. The renewal that detects
/// the loss must start after the last delete, so every notice must trigger one.
#[test]
fn each_break_notice_triggers_another_renewal() {
    let mut lease = lease(&FOR_EVER);
    lease.renew_now(ms(1_000));
    assert_eq!((lease.next_poll(), poll(&mut lease, 1_000)), (Some(ms(1_000)), LeaseStep::Renew));
    lease.begin_renewal(ms(1_000));
    lease.renew_now(ms(1_001));
    assert_eq!(poll(&mut lease, 1_002), LeaseStep::Sleep(ms(29_698)), "only one renewal is in flight");
    lease.renewed(ExtendVerdict::Extended, confirmed(1_000, 30_000), ms(1_003), 0, &FOR_EVER);
    assert_eq!((lease.next_poll(), poll(&mut lease, 1_003)), (Some(ms(1_001)), LeaseStep::Renew));
    lease.begin_renewal(ms(1_003));
    lease.renewed(ExtendVerdict::Extended, confirmed(1_003, 30_000), ms(1_004), 0, &FOR_EVER);
    assert_eq!(poll(&mut lease, 1_004), LeaseStep::Sleep(ms(11_003)), "the renewal showed that the lock is still held");
}

#[test]
fn renewal_stops_at_max_lifetime() {
    let rules = LeaseRules { max_lifetime: Some(Duration::from_secs(15)), ..FOR_EVER };
    let mut lease = Lease::offered(confirmed(0, 30_000), NodeSet::EMPTY, &rules);
    lease.hand_over(ms(100), &rules);
    let at = |lease: &mut Lease, now| lease.poll(ms(now), ms(now), &rules);
    assert_eq!(at(&mut lease, 10_000), LeaseStep::Renew);
    lease.begin_renewal(ms(10_000));
    lease.renewed(ExtendVerdict::Extended, confirmed(10_000, 30_000), ms(10_001), 0, &rules);
    assert_eq!(at(&mut lease, 15_099), LeaseStep::Sleep(ms(20_000)));
    assert_eq!(at(&mut lease, 15_100), LeaseStep::Sleep(ms(39_698)));
    assert_eq!(at(&mut lease, 20_000), LeaseStep::Sleep(ms(39_698)));
    assert_eq!(at(&mut lease, 39_698), LeaseStep::Lose);
}

#[test]
fn renewal_pauses_while_the_client_is_silent() {
    let rules = LeaseRules { client_silence: Some(Duration::from_secs(12)), ..FOR_EVER };
    let mut lease = lease(&rules);
    let at = |lease: &mut Lease, now, last_activity| lease.poll(ms(now), ms(last_activity), &rules);
    assert_eq!(at(&mut lease.clone(), 10_000, 0), LeaseStep::Renew);
    assert_eq!(at(&mut lease, 12_000, 0), LeaseStep::Pause(ms(29_698)));
    assert_eq!(at(&mut lease.clone(), 29_000, 29_000), LeaseStep::Renew);
    assert_eq!(at(&mut lease, 29_698, 29_697), LeaseStep::Lose);
}

#[test]
fn lease_is_not_renewed_before_hand_over() {
    let mut lease = Lease::offered(confirmed(0, 30_000), NodeSet::EMPTY, &FOR_EVER);
    assert_eq!(poll(&mut lease, 20_000), LeaseStep::Sleep(ms(29_698)));
    assert_eq!(poll(&mut lease, 40_000), LeaseStep::Sleep(ms(29_698)));
    // The client released the lock before the proxy recorded the hand-over.
    let mut released = lease.clone();
    assert!(released.end() && !released.hand_over(ms(1), &FOR_EVER));
    assert_eq!(poll(&mut released, 10_000), LeaseStep::Over);
    assert!(lease.hand_over(ms(20_001), &FOR_EVER));
    assert_eq!(poll(&mut lease, 20_001), LeaseStep::Renew);
}

/// A grant by take-over must not delete its records while the owner may still rely on its previous grant: until the
/// holder is known to have received the new grant, or all earlier grants have expired.
#[test]
fn taken_over_record_is_spared_while_a_grant_may_need_it() {
    let mut lease = Lease::offered(confirmed(0, 30_000), nodes(&[0, 1]), &FOR_EVER);
    assert_eq!(lease.spared(ms(500_000)), NodeSet::ALL, "the grant was not delivered");
    lease.hand_over(ms(100), &FOR_EVER);
    assert_eq!(lease.spared(ms(60_099)), NodeSet::ALL);
    assert_eq!(lease.spared(ms(60_100)), NodeSet::EMPTY);
    lease.used();
    assert_eq!(lease.spared(ms(101)), NodeSet::EMPTY);
}

/// Every event that can affect a lease, apart from the passing of time.
#[derive(Debug, Clone, Copy)]
enum Event {
    HandOver,
    /// Polls the lease, and starts a renewal if one is due.
    Poll {
        last_activity: bool,
    },
    Verdict(ExtendVerdict),
    Extended(u64),
    Postponed,
    RenewedEarly,
    End,
    Lose,
}

const EVENTS: [Event; 12] = [
    Event::HandOver,
    Event::Poll { last_activity: true },
    Event::Poll { last_activity: false },
    Event::Verdict(ExtendVerdict::Extended),
    Event::Verdict(ExtendVerdict::Lost),
    Event::Verdict(ExtendVerdict::NoQuorum),
    Event::Extended(90),
    Event::Extended(300),
    Event::Postponed,
    Event::RenewedEarly,
    Event::End,
    Event::Lose,
];

/// A lease under test, and the state that its renewal task would track.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct TrackedLease {
    lease: Lease,
    now: Moment,
    delivered: bool,
    /// The start time and ttl of the renewal in flight, or `None` if there is none.
    asked: Option<Confirmed>,
    over: bool,
}

impl TrackedLease {
    const RULES: LeaseRules = LeaseRules {
        drift: DRIFT,
        max_lifetime: Some(Duration::from_millis(250)),
        client_silence: Some(Duration::from_millis(120)),
        longest: Duration::from_millis(500),
    };

    fn new() -> Self {
        let lease = Lease::offered(confirmed(0, 100), nodes(&[2]), &Self::RULES);
        let (delivered, over) = (false, false);
        Self { lease, now: ms(0), delivered, asked: None, over }
    }

    /// Applies `event` to the lease and checks its invariants: for example, it is lost at most once, never comes back
    /// to life, and its validity never shrinks.
    fn apply(&mut self, event: Event) {
        let before = self.lease.clone();
        let was_alive = before.is_alive();
        let mut just_lost = false;
        match event {
            Event::HandOver => self.delivered |= self.lease.hand_over(self.now, &Self::RULES) && was_alive,
            Event::Poll { last_activity } => {
                let active_at = if last_activity { self.now } else { ms(0) };
                match self.lease.poll(self.now, active_at, &Self::RULES) {
                    LeaseStep::Renew => {
                        assert!(
                            self.delivered && !self.over && self.asked.is_none(),
                            "only an active lease with no renewal in flight renews"
                        );
                        assert!(self.now < before.until && self.now < before.latest);
                        assert!(self.now.since(active_at) < Duration::from_millis(120));
                        assert!(before.due <= self.now.after(RENEWAL_SLACK));
                        let ttl = self.lease.begin_renewal(self.now);
                        self.asked = Some(Confirmed { started: self.now, ttl });
                    }
                    LeaseStep::Lose => just_lost = true,
                    LeaseStep::Sleep(at) => assert!(at <= self.lease.until() && (!self.delivered || at > self.now)),
                    LeaseStep::Pause(at) => assert!(self.delivered && at == self.lease.until() && at > self.now),
                    LeaseStep::Over => assert!(self.over),
                }
            }
            Event::Verdict(verdict) => {
                let Some(asked) = self.asked.take() else { return };
                just_lost = self.lease.renewed(verdict, asked, self.now, 5, &Self::RULES);
            }
            Event::Extended(ttl_ms) => {
                just_lost =
                    self.lease.extended(Confirmed { started: self.now, ttl: ttl(ttl_ms) }, self.now, &Self::RULES);
            }
            Event::Postponed => self.lease.postpone(),
            Event::RenewedEarly => self.lease.renew_now(self.now),
            Event::End => self.over |= self.lease.end(),
            Event::Lose => just_lost = self.lease.lose(),
        }
        self.over |= just_lost;
        assert!(!just_lost || was_alive, "lost twice");
        assert_eq!(self.over, !self.lease.is_alive());
        assert!(was_alive || !self.lease.is_alive(), "an ended lease became active again");
        assert!(self.lease.until() >= before.until(), "the granted validity is shortened");
    }
}

#[test]
fn lease_ends_once_in_every_order_of_events() {
    let mut visited = HashSet::from([TrackedLease::new()]);
    let mut generation = vec![TrackedLease::new()];
    for _ in 0..6 {
        let mut next_generation = Vec::new();
        for kept in generation {
            for event in EVENTS {
                for pause_ms in [0, 34, 70] {
                    let mut next = kept.clone();
                    next.now = kept.now.after(Duration::from_millis(pause_ms));
                    next.apply(event);
                    // An ended lease must stay ended, and one further step is enough to check that.
                    if visited.insert(next.clone()) && !kept.over {
                        next_generation.push(next);
                    }
                }
            }
        }
        generation = next_generation;
    }
    println!("{} states", visited.len());
    assert!(visited.len() > 50_000);
}

proptest! {
    #[test]
    fn invariants_hold_in_long_random_histories(events in prop::collection::vec((0_usize..EVENTS.len(), 0_u64..60), 1..200)) {
        let mut kept = TrackedLease::new();
        for (event, pause_ms) in events {
            kept.now = kept.now.after(Duration::from_millis(pause_ms));
            kept.apply(EVENTS[event]);
        }
    }
}
