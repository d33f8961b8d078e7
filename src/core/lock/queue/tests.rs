use proptest::prelude::*;

use super::*;
use crate::limits::WAITERS_LISTED;
use crate::lock::{NodeId, Permits};

type Numbered = Queues<usize, ()>;

fn key(number: usize) -> Resource {
    Resource::new(number.to_string(), 10).expect("a short name")
}

fn queues(sender: u64) -> Numbered {
    Queues::new(sender, 1, QueueLimits { waiters: 10_000, waiters_per_key: 100 })
}

fn held() -> Finding<()> {
    Finding::Held { by: Some(HeldBy::Record("holder".into())), expiry: None }
}

/// Two proxies. The first has a waiter for each lock, which stays held.
struct Standbys {
    proxies: [Numbered; 2],
    waiters: Vec<WaiterId>,
    elapsed_ms: u64,
    is_cut: bool,
}

impl Standbys {
    fn new(locks: usize) -> Self {
        let mut it = Self { proxies: [queues(0), queues(1)], waiters: Vec::new(), elapsed_ms: 0, is_cut: false };
        (0..locks).for_each(|_| it.add());
        it.run(5_000);
        it
    }

    fn add(&mut self) {
        let number = self.waiters.len();
        self.waiters.push(self.proxies[0].join(&[key(number)], Access::Exclusive, None, number).expect("room"));
        self.refuse(number);
    }

    fn refuse(&mut self, number: usize) {
        while self.proxies[0].poll_step(self.waiters[number], true).uses_primaries() {
            self.proxies[0].handle_findings(self.waiters[number], vec![held()]);
        }
    }

    /// Returns the number of chores and attempts.
    fn run(&mut self, ms: u64) -> usize {
        let mut work = 0;
        for _ in 0..ms / 10 {
            self.elapsed_ms += 10;
            self.proxies.iter_mut().for_each(|it| it.set_time(Moment::from_micros(self.elapsed_ms * 1_000)));
            for from in [0, 1] {
                for chore in self.proxies[from].handle_timeout(true) {
                    self.deliver(from, chore);
                    work += 1;
                }
            }
            for number in self.proxies[0].take_woken() {
                self.refuse(number);
                work += 1;
            }
        }
        work
    }

    fn deliver(&mut self, from: usize, chore: Chore) {
        let other = &mut self.proxies[1 - from];
        match chore {
            _ if self.is_cut => {}
            Chore::Publish(lock, it) => {
                other.handle_notice(&lock, &QueueNotice::parse(&it.to_string()).expect("its format"));
            }
            Chore::Beat(it) => {
                other.handle_heartbeat(from as u64, Heartbeat::parse(&it.to_string()).expect("its format"));
            }
            Chore::AskToResend(_) => other.handle_resend_request(),
            _ => {}
        }
    }

    fn known(&self) -> Vec<usize> {
        (0..self.waiters.len()).map(|number| self.proxies[1].remote_waiters_for(&key(number))).collect()
    }
}

#[test]
fn idle_waiters_cost_two_heartbeats_and_one_poll_a_second() {
    let mut standbys = Standbys::new(1_000);
    assert_eq!(standbys.run(20_000), 60);
    assert_eq!(standbys.known(), [1; 1_000]);
}

#[test]
fn heartbeats_reveal_missed_notices() {
    for cut_ms in [100, 10_000] {
        let mut standbys = Standbys::new(2);
        standbys.is_cut = true;
        standbys.proxies[0].leave(standbys.waiters[0], &Exit::Cancelled);
        standbys.add();
        standbys.run(cut_ms);

        standbys.is_cut = false;
        standbys.run(4_000);
        assert_eq!(standbys.known(), [0, 1, 1]);
        assert_eq!(standbys.run(2_000), 6);
    }
}

#[test]
fn a_writer_behind_more_readers_than_are_listed_holds_back_readers_elsewhere() {
    let mut standbys = Standbys::new(0);
    for (number, access) in [Access::Shared; WAITERS_LISTED].into_iter().chain([Access::Exclusive]).enumerate() {
        standbys.waiters.push(standbys.proxies[0].join(&[key(0)], access, None, number).expect("room"));
        standbys.refuse(number);
    }
    standbys.run(1_000);
    assert_eq!(standbys.proxies[1].obstacle(&[key(0)], Rank::last(Access::Shared)), Obstacle::Unconfirmed(1));
}

#[test]
fn sign_holds_back_only_later_readers() {
    let mut queues = queues(0);
    let earlier = queues.join(&[key(0)], Access::Shared, None, 0).expect("room");
    let obstacle = |queues: &Numbered, rank| queues.obstacle(&[key(0)], rank);

    queues.handle_sign_found(&key(0));
    assert_eq!(obstacle(&queues, Rank::last(Access::Shared)), Obstacle::Waiter(None));
    assert_eq!(obstacle(&queues, queues.waiters[&earlier].rank), Obstacle::None);

    queues.handle_sign_gone(&key(0));
    assert_eq!(obstacle(&queues, Rank::last(Access::Shared)), Obstacle::None);
}

#[test]
fn turns_double_up_to_a_limit_and_reserve_nothing_in_between() {
    let mut queues = queues(0);
    let id = queues.join(&[key(0), key(1)], Access::Exclusive, None, 0).expect("room");
    let is_reserved =
        |queues: &Numbered, number| queues.obstacle(&[key(number)], Rank::last(Access::Shared)) != Obstacle::None;

    // Whenever one key comes to it, the other is held.
    for (free, end_ms) in [(1, 0), (0, 250), (1, 750), (0, 1_750), (1, 3_450)] {
        if end_ms > 0 {
            // A grant ends the cooldown that follows the previous turn.
            let other = queues.join(&[key(1 - free)], Access::Exclusive, None, 1).expect("room");
            let holder = HeldBy::Record("holder".into());
            queues.leave(other, &Exit::Granted { holder, expiry: Moment::END });
        }
        queues.handle_release(&Access::Exclusive.name(&key(free)));
        assert_eq!(queues.poll_step(id, true), Step::Attempt(0));
        queues.handle_findings(id, (0..2).map(|it| if it == free { Finding::Free } else { held() }).collect());

        for ms in [u64::saturating_sub(end_ms, 1), end_ms] {
            queues.set_time(Moment::from_micros(ms * 1_000));
            queues.handle_timeout(true);
            assert_eq!((is_reserved(&queues, free), is_reserved(&queues, 1 - free)), (ms < end_ms, true));
        }
    }
}

/// Each waiter needs key 0 and a held key of its own, so none learns anything from another's findings.
#[test]
fn one_turn_in_vain_clears_a_line_of_its_waiters_for_several_keys() {
    let mut queues = queues(0);
    let ids = [1, 2, 3].map(|own| queues.join(&[key(0), key(own)], Access::Exclusive, None, own).expect("room"));
    let step = |queues: &mut Numbered, id, first| {
        let step = queues.poll_step(id, true);
        if step.uses_primaries() {
            queues.handle_findings(id, vec![first, held()]);
        }
        step
    };
    assert_eq!(ids.map(|id| step(&mut queues, id, held())), [Step::Attempt(0), Step::Sleep, Step::Sleep]);

    queues.handle_release(&Access::Exclusive.name(&key(0)));
    assert_eq!(step(&mut queues, ids[0], Finding::Free), Step::Attempt(0));
    queues.set_time(Moment::from_micros(250_000));
    let is_announced = |chore: &Chore| match chore {
        Chore::Publish(lock, it) => {
            *lock == key(0) && QueueNotice::parse(&it.to_string()).expect("its format").starts_cooldown
        }
        _ => false,
    };
    assert!(queues.handle_timeout(true).iter().any(is_announced));

    let late = queues.join(&[key(0), key(4)], Access::Exclusive, None, 4).expect("room");
    for id in [ids[1], ids[2], late] {
        assert_eq!(queues.obstacle(&[key(0)], Rank::last(Access::Exclusive)), Obstacle::None);
        assert_eq!(step(&mut queues, id, Finding::Free), Step::Read);
        assert_eq!(queues.poll_step(id, true), Step::Sleep);
    }
    assert_eq!(queues.obstacle(&[key(0)], Rank::last(Access::Exclusive)), Obstacle::None);
}

#[test]
fn a_turn_that_ends_during_an_earlier_waiters_trial_cools_its_free_key() {
    let mut queues = queues(0);
    let keys = [key(0), key(1)];
    let [earlier, later] = [0, 1].map(|number| queues.join(&keys, Access::Exclusive, None, number).expect("room"));
    assert_eq!(queues.poll_step(earlier, true), Step::Attempt(0));
    assert_eq!(queues.poll_step(later, true), Step::Sleep);
    queues.handle_findings(earlier, vec![Finding::Free, held()]);
    assert_eq!(queues.poll_step(later, true), Step::Read);
    queues.handle_findings(later, vec![Finding::Free, held()]);

    queues.handle_release(&Access::Exclusive.name(&keys[1]));
    assert_eq!(queues.poll_step(earlier, true), Step::Attempt(0));
    queues.set_time(Moment::from_micros(250_000));
    queues.handle_timeout(true);

    let is_cooling = |key| queues.has_cooldown(&[Access::Exclusive.name(key)]);
    assert_eq!(keys.each_ref().map(is_cooling), [true, false]);
    assert!(!queues.waiters[&later].turns.reserved().contains(0));
}

#[test]
fn a_suspended_waiter_reserves_nothing_and_resumes_at_the_back() {
    let mut queues = queues(0);
    let [first, next] = [0, 1].map(|number| queues.join(&[key(0)], Access::Exclusive, None, number).expect("room"));
    assert_eq!(queues.poll_step(next, true), Step::Sleep);

    queues.suspend(first);
    assert_eq!((queues.take_woken(), queues.waiters()), (vec![1], 2));

    queues.resume(first);
    assert_eq!([first, next].map(|id| queues.poll_step(id, true)), [Step::Sleep, Step::Attempt(0)]);
}

#[test]
fn release_notice_needs_a_quorum_of_primaries() {
    let mut standbys = Standbys::new(0);
    standbys.proxies[0] = Queues::new(0, 2, QueueLimits { waiters: 1, waiters_per_key: 1 });
    let nodes = [0, 0, 1].map(|index| NodeId::new(index).expect("a small number"));
    for node in nodes {
        standbys.proxies[0].handle_subscribed(node);
    }
    standbys.add();
    standbys.run(100);

    let woken = nodes.map(|node| {
        standbys.proxies[0].handle_release_notice(&key(0), 1, node);
        standbys.proxies[0].take_woken().len()
    });
    assert_eq!(woken, [0, 0, 1]);
}

fn access() -> impl Strategy<Value = Access> {
    prop::sample::select(vec![Access::Exclusive, Access::Shared, Access::Permit(Permits::new(3).expect("a few"))])
}

proptest! {
    /// The model is a list. Nothing is held, and waiters leave in any order.
    #[test]
    fn exactly_the_waiters_with_room_are_woken_and_nothing_is_left(
        requests in prop::collection::vec((0..3_usize, access(), any::<prop::sample::Index>()), 0..40),
    ) {
        let (mut queues, mut list, mut running) = (queues(0), Vec::new(), BTreeSet::new());
        for (number, (lock, access, _)) in requests.iter().enumerate() {
            let id = queues.join(&[key(*lock)], *access, OwnerHash::new(number as u64), number).expect("room");
            running.extend(queues.poll_step(id, true).uses_primaries().then_some(number));
            list.push((number, id, *lock, *access));
        }

        for (_, _, leaving) in &requests {
            for (place, (number, _, lock, access)) in list.iter().enumerate() {
                let ahead = list[..place].iter().filter(|it| it.2 == *lock && it.3.conflicts_with(*access)).count();
                prop_assert_eq!(running.contains(number), ahead < access.capacity());
            }
            queues.leave(list.remove(leaving.index(list.len())).1, &Exit::Cancelled);
            running.extend(queues.take_woken());
        }

        for seconds in 1..30 {
            queues.set_time(Moment::from_micros(seconds * 1_000_000));
            queues.handle_timeout(true);
        }
        prop_assert!(queues.is_empty() && queues.by_owner.is_empty());
        prop_assert_eq!((queues.waiters(), queues.awaited(), queues.poll_timeout()), (0, 0, Moment::END));
    }
}

#[test]
fn a_waiter_that_joins_before_its_proxy_has_caught_up_overtakes_nobody() {
    const START: u64 = 1_000_000_000;
    for (age_ms, is_behind) in [(0, true), (2_000, false)] {
        let [mut paused, mut other] = [queues(0), queues(1)];
        paused.set_members(Some(START), None);
        let waiter = paused.join(&[key(0)], Access::Exclusive, None, 0).expect("room");
        let own = paused.rank(waiter).expect("it waits").listed.arrival;
        paused.set_time(Moment::from_micros(age_ms * 1_000));

        // The other proxy's waiter has joined 5 s later by the members' clocks, and 100 ms before its notice.
        other.set_members(Some(START + 5_000_000), None);
        let rival = other.join(&[key(0)], Access::Exclusive, None, 0).expect("room");
        let later = other.rank(rival).expect("it waits").listed.arrival;
        for step in 1..=510 {
            let time = own.after(Duration::from_millis(10 * step));
            paused.handle_heartbeat(1, Heartbeat { sequence: step, time, resent_at: Arrival(0) });
        }

        assert_eq!(paused.rank(waiter).expect("it waits").listed.arrival > later, is_behind, "{age_ms} ms");
    }
}
