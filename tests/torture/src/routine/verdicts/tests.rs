use support::contention::Request;

use super::super::journal::{Grant, Outage};
use super::super::timing::Timing;
use super::*;

const TAKE: Step = Step::Take(Duration::ZERO);

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// With a cause, proxy 0 fails from 1 s to 2 s.
fn entries(cause: Option<Cause>) -> Entries {
    let outages = Vec::from_iter(cause.map(|cause| Outage { proxy: 0, cause, during: ms(1_000)..ms(2_000) }));
    Entries { outages, timing: Timing { distance: ms(20), ..Timing::default() }, ..Entries::default() }
}

fn harms(lock: &Lock, cause: Option<Cause>) -> Vec<Harm> {
    judge(&entries(cause), lock).violations.iter().map(|violation| violation.harm).collect()
}

/// Returns the numbers of violations, of suspicions, and of calls that were not judged.
fn with_stall(lock: &Lock, stall: Period) -> [usize; 3] {
    let mut entries = entries(None);
    entries.timing.stalls.push(stall);
    let verdict = judge(&entries, lock);
    [verdict.violations.len(), verdict.suspicions.len(), verdict.starved]
}

/// After a hold, waiters arrive every 100 ms for 6 s, and each times out behind the previous one.
fn waiters_give_up(held_until: u64) -> Lock {
    let held = Lock::default().turn(0, [0, 20], Some(held_until));
    (1..60).fold(held, |lock, tick| lock.turn(1_000, [100 * tick, 100 * tick + 1_000], None))
}

impl Lock {
    fn call(mut self, proxy: usize, step: Step, [sent, answered]: [u64; 2], reply: Reply) -> Self {
        self.ttl = SHORT_TTL;
        self.calls.push(Call { proxy: Some(proxy), step, during: ms(sent)..ms(answered), reply });
        self
    }

    /// Adds a request at proxy 1, which is granted if it is `released`.
    fn turn(mut self, wait: u64, during: [u64; 2], released: Option<u64>) -> Self {
        let request = Request {
            proxy: 1,
            keys: vec!["key".to_owned()],
            mode: Mode::Exclusive,
            wait: ms(wait),
            sent: ms(during[0]),
            answered: ms(during[1]),
            released: released.map(ms),
            has_failed: false,
        };
        self.holds.extend(request.released.map(|until| Hold {
            request: request.clone(),
            grant: Grant::default(),
            until,
        }));
        self.requests.push(request);
        self.call(1, Step::Take(ms(wait)), during, if released.is_some() { Reply::Yes } else { Reply::No })
    }
}

#[test]
fn only_a_failed_proxys_own_clients_are_interrupted() {
    let at = |proxy, reply| Lock::default().call(proxy, TAKE, [1_100, 1_200], reply);
    let error = || Reply::Error("TRYAGAIN".to_owned());
    assert_eq!(harms(&at(0, Reply::Missing), Some(Cause::Drain)), []);
    assert_eq!(harms(&at(0, Reply::Missing), None), [Harm::Error]);
    assert_eq!(harms(&at(0, error()), Some(Cause::Drain)), [Harm::Error]);
    assert_eq!(harms(&at(0, error()), Some(Cause::Isolation)), []);
    assert_eq!(harms(&at(1, error()), Some(Cause::Isolation)), [Harm::Error]);
}

#[test]
fn an_abandoned_request_blocks_its_lock_for_one_ttl() {
    let null_at = |at| Lock::default().call(0, TAKE, [990, 1_010], Reply::Missing).turn(0, [at, at + 20], None);
    assert_eq!(harms(&null_at(10_000), Some(Cause::Crash)), []);
    assert_eq!(harms(&null_at(12_000), Some(Cause::Crash)), [Harm::FalseNull]);
    assert_eq!(harms(&null_at(10_000), Some(Cause::Drain)), [Harm::FalseNull]);
}

#[test]
fn nothing_excuses_two_holders() {
    let lock = Lock { crashes: vec![ms(0)], ..Lock::default() };
    assert_eq!(harms(&lock.turn(0, [0, 20], Some(500)).turn(0, [100, 120], Some(600)), None), [Harm::TwoHolders]);
}

#[test]
fn an_interrupted_renewal_excuses_no_wrong_reply() {
    for (step, reply, harm) in [
        (Step::Renew, Reply::No, Harm::Lost),
        (Step::Release, Reply::No, Harm::Lost),
        (Step::Revive, Reply::Yes, Harm::Revived),
        (Step::TakeFree, Reply::No, Harm::Blocked),
    ] {
        let lock = Lock::default().call(0, Step::Renew, [990, 1_010], Reply::Missing);
        assert_eq!(harms(&lock.call(1, step, [1_010, 1_030], reply), Some(Cause::Crash)), [harm]);
    }
}

#[test]
fn only_a_holder_explains_a_long_wait() {
    let held_until = |end| Lock::default().turn(0, [0, 20], Some(end)).turn(5_000, [100, 4_500], Some(4_600));
    assert_eq!(harms(&held_until(4_000), None), []);
    assert_eq!(harms(&held_until(1_000), None), [Harm::Late, Harm::Idle]);
    assert_eq!(harms(&Lock::default().call(1, Step::Release, [0, 3_200], Reply::Yes), None), [Harm::Late]);
}

#[test]
fn a_waiter_is_not_overtaken_while_another_proxy_fails() {
    let rival_at = |at| Lock::default().turn(5_000, [1_000, 2_000], Some(2_100)).turn(0, [at, 1_500], Some(1_900));
    assert_eq!(harms(&rival_at(1_050), Some(Cause::Crash)), []);
    assert_eq!(harms(&rival_at(1_400), Some(Cause::Crash)), [Harm::Overtaken]);
}

#[test]
fn no_waiter_excuses_a_free_lock() {
    assert_eq!(harms(&waiters_give_up(4_000), None), []);
    assert_eq!(harms(&waiters_give_up(2_000), None), [Harm::Idle]);
    assert_eq!(harms(&waiters_give_up(2_000), Some(Cause::Crash)), [Harm::Idle]);
}

#[test]
fn a_free_permit_must_be_granted() {
    let is_idle = |mut lock: Lock| {
        lock.holds.iter_mut().for_each(|hold| hold.request.mode = Mode::Permits(2));
        harms(&lock, None).contains(&Harm::Idle)
    };
    assert!(is_idle(waiters_give_up(7_000)));
    assert!(is_idle(waiters_give_up(7_000).turn(0, [0, 30], Some(1_000))));
    assert!(!is_idle(waiters_give_up(7_000).turn(0, [0, 30], Some(5_000))));
    assert!(!is_idle(waiters_give_up(50).turn(0, [2_500, 2_520], Some(2_600)).turn(0, [5_000, 5_020], Some(5_100))));
}

#[test]
fn clients_that_disconnect_count_while_they_keep_asking() {
    let ask = |lock: Lock, at| lock.call(1, TAKE, [at, at + 10], Reply::GaveUp);
    let every = |interval_ms| (0..5_000).step_by(interval_ms).fold(Lock::default(), ask);
    assert_eq!(harms(&every(500), None), [Harm::Idle]);
    assert_eq!(harms(&every(2_000), None), []);
}

#[test]
fn a_request_that_reached_no_proxy_uncovers_nothing() {
    let lock = Lock::default().call(0, TAKE, [1_100, 1_101], Reply::Unsent).turn(0, [3_000, 3_020], None);
    assert_eq!(harms(&lock, Some(Cause::Crash)), [Harm::FalseNull]);
}

#[test]
fn a_program_uncovers_its_lock_only_at_the_failed_proxy() {
    let mut lock = Lock::default().turn(0, [3_000, 3_020], None);
    lock.calls.push(Call { proxy: None, step: Step::Release, during: ms(990)..ms(1_100), reply: Reply::Yes });
    assert_eq!(harms(&lock, Some(Cause::Crash)), [Harm::FalseNull]);

    lock.stranded.push((0, ms(991)..ms(1_001)));
    assert_eq!(harms(&lock, Some(Cause::Crash)), []);
}

#[test]
fn a_stall_never_makes_a_late_reply_timely() {
    let lock = Lock::default().call(1, Step::Release, [0, 3_500], Reply::Yes);
    assert_eq!(with_stall(&lock, ms(0)..ms(500)), [1, 0, 0]);
    assert_eq!(with_stall(&lock, ms(0)..ms(3_000)), [0, 1, 1]);
}

#[test]
fn an_order_that_a_stall_explains_is_not_judged() {
    let lock = Lock::default().turn(5_000, [1_000, 2_000], Some(2_100)).turn(0, [1_400, 1_500], Some(1_900));
    assert_eq!(with_stall(&lock, ms(1_000)..ms(1_050)), [1, 0, 0]);
    assert_eq!(with_stall(&lock, ms(1_000)..ms(1_300)), [0, 0, 1]);
}

#[test]
fn two_holders_fail_on_a_starved_machine_too() {
    let lock = Lock::default().turn(0, [0, 20], Some(500)).turn(0, [100, 120], Some(600));
    assert_eq!(with_stall(&lock, ms(0)..ms(600)), [1, 0, 2]);
}

#[test]
fn a_cut_link_excuses_failures_and_nulls_but_no_loss_or_return() {
    let mut entries = entries(None);
    entries.cuts.push(ms(1_000)..ms(9_000));
    let harm = |lock: Lock| judge(&entries, &lock).violations.first().map(|violation| violation.harm);
    for (step, reply, expected) in [
        (Step::Renew, Reply::Missing, None),
        (Step::Renew, Reply::Yes, None),
        (Step::Revive, Reply::Yes, None),
        (Step::Overdue, Reply::No, None),
        (Step::Renew, Reply::No, Some(Harm::Lost)),
        (Step::Reenter, Reply::No, Some(Harm::Lost)),
        (Step::Release, Reply::No, Some(Harm::Lost)),
        (Step::TakeFree, Reply::No, Some(Harm::Revived)),
    ] {
        assert_eq!(harm(Lock::default().call(1, step, [2_000, 7_000], reply)), expected, "{step:?}");
    }
    assert_eq!(harm(Lock::default().turn(0, [8_000, 8_020], None)), None);
    assert_eq!(harm(Lock::default().turn(0, [9_100, 9_120], None)), Some(Harm::FalseNull));
}

#[test]
fn a_read_shows_a_certain_holder() {
    let free_at = |at| Lock::default().turn(0, [0, 20], Some(500)).call(0, Step::Read, [at, at + 20], Reply::No);
    assert_eq!(harms(&free_at(100), None), [Harm::FalseRead]);
    assert_eq!(harms(&free_at(490), None), []);
}
