use super::super::journal::{Grant, Outage};
use super::*;

const TAKE: Step = Step::Take(Duration::ZERO);

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Judges a lock with a ttl of 10 s. With a cause, proxy 0 fails from 1 s to 2 s.
fn harms(lock: &Lock, cause: Option<Cause>) -> Vec<Harm> {
    let outages = Vec::from_iter(cause.map(|cause| Outage { proxy: 0, cause, during: ms(1_000)..ms(2_000) }));
    let probes = (0..1_000).map(|tick| ms(20 * tick)..ms(20 * tick + 20)).collect();
    let entries = Entries { outages, probes, ..Entries::default() };
    judge(&entries, lock, ms(10_000)).violations.iter().map(|violation| violation.harm).collect()
}

impl Lock {
    fn call(mut self, proxy: usize, step: Step, [sent, answered]: [u64; 2], reply: Reply) -> Self {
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
    assert_eq!(harms(&held_until(1_000), None), [Harm::Late]);
    assert_eq!(harms(&Lock::default().call(1, Step::Release, [0, 3_200], Reply::Yes), None), [Harm::Late]);
}

#[test]
fn a_waiter_is_not_overtaken_while_another_proxy_fails() {
    let rival_at = |at| Lock::default().turn(5_000, [1_000, 2_000], Some(2_100)).turn(0, [at, 1_500], Some(1_900));
    assert_eq!(harms(&rival_at(1_050), Some(Cause::Crash)), []);
    assert_eq!(harms(&rival_at(1_400), Some(Cause::Crash)), [Harm::Overtaken]);
}
