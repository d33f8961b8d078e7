use alloc::collections::BTreeMap;

use proptest::prelude::*;

use super::super::heartbeat::Heartbeat;
use super::*;
use crate::limits::QUEUE_POSITION_TTL;
use crate::lock::ArrivalClock;

/// A roll call's timeout, the interval of the next proxy's notices, their delay, another timeout, and rounding.
const TWO_ROLL_CALLS_MS: u64 = 200 + 1_000 + 50 + 200 + 3;

fn at(ms: u64) -> Moment {
    Moment::from_micros(ms * 1_000)
}

/// An exclusive waiter that arrived at `ms`, which is also its owner.
fn writer(ms: u64) -> Listed {
    Listed {
        arrival: Arrival(ms * 1_000_000),
        access: Access::Exclusive,
        is_lingering: false,
        owner: OwnerHash::new(ms),
    }
}

fn reader(ms: u64) -> Listed {
    Listed { access: Access::Shared, ..writer(ms) }
}

/// Proxies whose notices and heartbeats arrive immediately. The time starts at one second.
#[derive(Default)]
struct Proxies {
    all: Vec<(Roster, Vec<Listed>)>,
    clock: ArrivalClock,
    elapsed_ms: u64,
    log: Vec<QueueNotice>,
    senders: Senders,
    /// The number of each sender's last heartbeat.
    beats: BTreeMap<u64, u64>,
}

impl Proxies {
    /// Starts one proxy after the other, so that the later ones depend on summaries.
    fn new(queues: impl IntoIterator<Item = Vec<Listed>>) -> Self {
        let mut proxies = Self::default();
        queues.into_iter().for_each(|queue| proxies.start(queue));
        proxies
    }

    fn now(&self) -> Moment {
        at(1_000 + self.elapsed_ms)
    }

    fn start(&mut self, queue: Vec<Listed>) {
        self.all.push((Roster::new(self.elapsed_ms, true, self.now()), queue));
        self.run(2);
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms {
            self.elapsed_ms += 1;
            let now = self.now();
            if self.elapsed_ms.is_multiple_of(500) {
                self.beat();
            }
            for index in 0..self.all.len() {
                let (roster, queue) = &mut self.all[index];
                roster.set_own(OwnQueue { head: queue.first().copied(), count: queue.len() }, now);
                let list = || (self.clock.tick(Some(now.as_micros()), now), queue.clone());
                let Some(notice) = roster.poll_notice(&self.senders, now, Duration::ZERO, list) else { continue };
                let notice = QueueNotice::parse(&notice.to_string()).expect("its own format");
                self.all.iter_mut().for_each(|(roster, _)| _ = roster.handle_notice(&notice, now));
                self.log.push(notice);
            }
        }
    }

    fn beat(&mut self) {
        let now = self.now();
        for (roster, _) in self.all.iter().filter(|(roster, _)| roster.is_first()) {
            let sequence = self.beats.entry(roster.sender).or_default();
            *sequence += 1;
            let time = self.clock.tick(Some(now.as_micros()), now);
            self.senders.handle_heartbeat(roster.sender, Heartbeat { sequence: *sequence, time, resent_at: time }, now);
        }
    }

    fn release(&mut self) {
        let now = self.now();
        self.all.iter_mut().for_each(|(roster, _)| roster.handle_release(now));
    }

    fn ahead(&self) -> Vec<usize> {
        self.all.iter().map(|(roster, queue)| roster.ahead_of(queue[0], self.now())).collect()
    }
}

fn writers(count: u64) -> Proxies {
    Proxies::new((1..=count).map(|ms| vec![writer(ms)]))
}

#[test]
fn heartbeats_replace_notices_while_all_wait() {
    let mut proxies = writers(5);
    assert_eq!(proxies.ahead(), [0, 1, 2, 3, 4]);
    proxies.log.clear();
    proxies.run(5_000);
    assert_eq!(proxies.log, []);
    assert_eq!(proxies.ahead(), [0, 1, 2, 3, 4]);
}

#[test]
fn readers_go_together_but_not_past_a_writer() {
    assert_eq!(Proxies::new([reader(1), reader(2), writer(3), reader(4)].map(|it| vec![it])).ahead(), [0, 0, 2, 1]);
}

#[test]
fn one_roll_call_passes_over_all_dead_proxies() {
    for (is_released, ms) in [(true, 360), (false, 1_360)] {
        let mut proxies = writers(9);
        proxies.all.drain(..7);
        if is_released {
            proxies.release();
        }
        proxies.run(ms - 30);
        assert_eq!(proxies.ahead(), [7, 8]);
        proxies.run(30);
        assert_eq!(proxies.ahead(), [0, 1]);
        assert_eq!(proxies.log.iter().filter(|notice| notice.roll_call.is_some()).count(), 1);
    }
}

#[test]
fn proxy_that_answers_keeps_its_turn_at_a_free_lock() {
    let mut proxies = writers(3);
    proxies.release();
    for _ in 0..3_000 {
        proxies.run(1);
        assert_eq!(proxies.ahead(), [0, 1, 2]);
    }
}

#[test]
fn answer_that_overtakes_its_roll_call_still_counts() {
    let mut proxies = writers(2);
    proxies.release();
    proxies.run(100);
    let mut bystander = Roster::new(99, false, at(0));
    assert!(proxies.log.iter().any(|notice| notice.roll_call.is_some()));
    proxies.log.iter().rev().for_each(|notice| _ = bystander.handle_notice(notice, at(0)));
    assert_eq!(bystander.waiters(at(900)), 2);
}

#[test]
fn handover_is_local_only_within_the_tolerance() {
    let proxies = Proxies::new([writer(1), writer(41), writer(42)].map(|it| vec![it]));
    assert!(proxies.all.iter().map(|(roster, _)| roster.may_hand_over(proxies.now())).eq([true, true, false]));
}

#[test]
fn positions_reach_a_new_proxy_and_last_for_one_grant() {
    let mut proxies = writers(2);
    let departure =
        |ms, kept_for| Departure { owner: writer(ms).owner.expect("not 0"), arrival: writer(ms).arrival, kept_for };
    let (left_at, last) = (proxies.now(), departure(999, Duration::ZERO));
    (10..1_000).for_each(|ms| proxies.all[1].0.handle_departure(departure(ms, QUEUE_POSITION_TTL), left_at));
    proxies.run(2_000);
    proxies.all.pop();
    proxies.start(vec![writer(3_000)]);
    proxies.run(10);
    let kept_after = |ms| proxies.all[1].0.arrival_of(last.owner, left_at.after(Duration::from_millis(ms)));
    assert_eq!((kept_after(9_999), kept_after(10_100)), (Some(last.arrival), None));
    let now = proxies.now();
    proxies.all[1].0.handle_departure(last, now);
    proxies.run(30);
    assert!(proxies.all.iter().all(|(roster, _)| roster.arrival_of(last.owner, now).is_none()));
}

#[test]
fn bystander_forgets_a_silent_queue() {
    let mut proxies = Proxies::new([vec![], vec![writer(1)]]);
    let (bystander, _) = &mut proxies.all[0];
    assert!(bystander.sweep(&mut Senders::default(), at(3_000)) && bystander.waiters(at(3_000)) == 1);
    assert!(!bystander.sweep(&mut Senders::default(), at(5_000)) && bystander.waiters(at(5_000)) == 0);
}

/// The sender is not expected to repeat its notice until it is first, which its own roll call makes it.
#[test]
fn proxy_that_dies_after_its_roll_call_is_passed_over_too() {
    let mut proxies = writers(1);
    let notice = QueueNotice::parse("2,0;1,7,1,2,0,0/2,7,1,1,0,0;;1").expect("well-formed");
    proxies.all[0].0.handle_notice(&notice, at(1_000));
    proxies.run(TWO_ROLL_CALLS_MS - 10);
    assert_eq!(proxies.ahead(), [1]);
    proxies.run(10);
    assert_eq!(proxies.ahead(), [0]);
}

proptest! {
    #[test]
    fn wrong_notice_never_stops_a_waiter(
        text in "[0-7],[0-9];[0-9],[1-7]f{0,15},[0-9](,[0-9]{1,9},[01],[0-2]){0,3}(/[0-9],7f{15},1,1,0,0)?;([12],[0-9],[0-9]/){0,2};1",
    ) {
        let (mut proxies, notice) = (writers(1), QueueNotice::parse(&text).expect("well-formed"));
        proxies.all[0].0.handle_notice(&notice, at(1_000));
        proxies.run(TWO_ROLL_CALLS_MS);
        prop_assert_eq!(proxies.ahead(), [0]);
        prop_assert!(proxies.log.len() < 6);
    }

    #[test]
    fn malformed_notice_does_not_panic(text in "[0-9f,;/ä]{0,40}") {
        let _ = QueueNotice::parse(&text);
    }
}
