//! Each oracle fails on a wrong history, also next to a fault that falls just short of an excuse.

use std::sync::Arc;

use support::contention::{Mode, Request};
use support::excuses::Loss;
use support::{Action, ScriptedNode};

use super::*;
use crate::line::{Line, words};
use crate::plan::{Kind, PlannedFault};
use crate::record::{Round, SeenFault};
use crate::recorder::{AcquireOptions, Held, Recorder};
use crate::rig::QUARANTINE;

const MINORITY: &[usize] = &[0, 1];
const EVERY_PROXY: &[usize; crate::plan::PROXIES] = &[0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11];
const MAJORITY: &[usize] = &[0, 1, 2];

/// Its kind, primaries, proxies and milliseconds.
type Fault = (Kind, &'static [usize], &'static [usize], Range<u64>);

fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

fn outages(faults: &[Fault]) -> Outages {
    let seen = |(kind, primaries, proxies, during): &Fault| SeenFault {
        fault: PlannedFault::unplanned(*kind, primaries, proxies),
        from: ms(during.start),
        to: Some(ms(during.end)),
    };
    let round = Round { seen_faults: faults.iter().map(seen).collect(), ..Round::default() };
    Outages::new(&round, &[], ms(20_000), QUARANTINE, ms(500))
}

/// Returns the excuse that is counted, or `None` if the run fails.
fn verdict(observed: &Observed, faults: &[Fault]) -> Option<Excuse> {
    let record = Record::new();
    observed.judge(&outages(faults), &record, &mut Judged::new());
    record.nonfatal().is_empty().then(|| *record.round().excuses.first().expect("the history needs an excuse"))
}

/// A grant is released 100 ms after its reply.
fn request(proxy: usize, during: Range<u64>, wait: u64, is_granted: bool) -> Request {
    let [sent, answered, wait] = [during.start, during.end, wait].map(ms);
    let released = is_granted.then(|| answered + ms(100));
    Request { proxy, keys: words(&["a"]), mode: Mode::Exclusive, wait, sent, answered, released, has_failed: false }
}

fn contest(requests: [Request; 2]) -> Observed {
    let contest = Contest { requests: requests.into(), failures: Vec::new(), errors: Vec::new() };
    let pings = (0..500).map(|tick| (None, ms(10 * tick)..ms(10 * tick + 1))).collect();
    Observed { contests: vec![contest], pings, ..Observed::default() }
}

/// A client of a proxy that grants every request for an hour, always with the same fencing token.
struct Broken {
    proxy: ScriptedNode,
    line: Line,
    recorder: Recorder,
}

impl Broken {
    fn start() -> Self {
        let proxy = ScriptedNode::start();
        proxy.on("RLOCK", Action::bytes("*3\r\n$1\r\nt\r\n:3600000\r\n:7\r\n"));
        proxy.on("RUNLOCK", Action::bytes(":1\r\n"));
        proxy.on("REXTEND", Action::bytes(":400\r\n"));
        let recorder = Recorder { record: Arc::new(Record::new()), name: "me".into(), mode: crate::score::Mode::Fence };
        Self { line: Line::new(0, &proxy.address()), proxy, recorder }
    }

    async fn take(&mut self) -> Option<Held> {
        let options = AcquireOptions { fence: true, owner: Some("me"), ..AcquireOptions::default() };
        self.recorder.take(&mut self.line, &words(&["a"]), &options).await.ok()
    }
}

#[tokio::test]
async fn two_holders_and_a_repeated_fencing_token_fail() {
    let mut client = Broken::start();
    client.take().await;
    client.take().await;
    client.recorder.record.judge();
    let violations = client.recorder.record.violations().concat();
    assert!(violations.contains("concurrent holders") && violations.contains("do not increase"), "{violations}");
}

#[tokio::test]
async fn an_owner_alone_excuses_no_lost_lock() {
    let mut client = Broken::start();
    let held = client.take().await.expect("it is granted");
    client.proxy.on("RUNLOCK", Action::bytes(":0\r\n"));
    client.recorder.release(&mut client.line, &held).await;
    assert_eq!(client.recorder.record.violations().len(), 1);
    client.proxy.on("RLOCK", Action::error("NOQUORUM busy"));
    client.take().await;
    client.recorder.release(&mut client.line, &held).await;
    assert_eq!(client.recorder.record.round().excuses, [Excuse::TAKEN_OVER]);
}

#[tokio::test]
async fn an_extension_after_a_release_fails() {
    let mut client = Broken::start();
    let held = client.take().await.expect("it is granted");
    client.recorder.release(&mut client.line, &held).await;
    let release = client.recorder.record.round().releases.remove(0);
    let renewals = vec![witnesses::renew(&client.recorder.record, &mut client.line, release).await];
    assert_eq!(verdict(&Observed { renewals, ..Observed::default() }, &[]), None);
}

#[test]
fn a_revived_token_needs_one_of_three_causes() {
    let release =
        Release { taken: (0, ms(1_000)..ms(1_010)), released: (1, ms(2_000)..ms(2_010)), ..Release::default() };
    let renewal = LateRenewal { release, proxy: 2, during: ms(3_000)..ms(3_010), may_reclaim: true, is_extended: true };
    let mut revived = Observed { renewals: vec![renewal], ..Observed::default() };
    let refill: [Fault; 2] = [(Kind::CutOff, &[4], &[1], 1_900..2_900), (Kind::Flushed, MINORITY, &[], 2_100..2_101)];
    assert_eq!(verdict(&revived, &refill), Some(Excuse::MISSED_RELEASE));
    assert_eq!(verdict(&revived, &refill[..1]), None);
    assert_eq!(verdict(&revived, &refill[1..]), None);
    assert_eq!(verdict(&revived, &[(Kind::HeldBack, &[4], &[0], 900..2_100)]), Some(Excuse::DELAYED_REQUEST));
    assert_eq!(verdict(&revived, &[(Kind::HeldBack, &[4], &[0], 900..1_900)]), None);
    let flush: [Fault; 1] = [(Kind::Flushed, MAJORITY, &[], 2_100..2_101)];
    assert_eq!(verdict(&revived, &flush), Some(Excuse::RECLAIMED));
    revived.renewals[0].may_reclaim = false;
    assert_eq!(verdict(&revived, &flush), None);
}

#[test]
fn a_lost_lock_fails_if_its_proxy_had_a_majority() {
    let loss = Loss { confirmed: ms(1_000), deadline: ms(3_500), ttl: ms(2_500), patience: ms(5_000) };
    let holder = Observed { fates: vec![(0, Way::Session, Fate::Lost(loss, String::new()))], ..Observed::default() };
    assert_eq!(verdict(&holder, &[(Kind::CutOff, MAJORITY, &[0], 1_500..3_500)]), Some(Excuse::NO_MAJORITY));
    assert_eq!(verdict(&holder, &[(Kind::CutOff, MINORITY, &[0], 1_500..3_500)]), None);
    assert_eq!(verdict(&holder, &[(Kind::CutOff, MAJORITY, &[1], 1_500..3_500)]), None);
    assert_eq!(verdict(&holder, &[(Kind::CutOff, MAJORITY, &[0], 1_500..2_500)]), None);
    assert_eq!(verdict(&holder, &[(Kind::Flushed, MAJORITY, &[], 1_500..1_501)]), Some(Excuse::QUARANTINE));
    assert_eq!(verdict(&holder, &[(Kind::ProxyKilled, &[], &[0], 3_490..4_000)]), Some(Excuse::NOT_RENEWING));
}

#[test]
fn a_pause_fails_if_it_outlasts_its_cause() {
    let pause = |end| Observed { run: ms(0)..ms(end), grants: vec![Vec::new()], ..Observed::default() };
    assert_eq!(verdict(&pause(4_000), &[(Kind::Stopped, MAJORITY, &[], 0..4_000)]), Some(Excuse::NO_SOUND_MAJORITY));
    assert_eq!(verdict(&pause(4_000), &[(Kind::Stopped, MINORITY, &[], 0..4_000)]), None);
    assert_eq!(verdict(&pause(4_000), &[(Kind::Slow, MAJORITY, &[0], 0..4_000)]), None);
    let flush: [Fault; 2] = [(Kind::Flushed, MAJORITY, &[], 0..1), (Kind::Stopped, &[4], &[], 1_000..3_000)];
    assert_eq!(verdict(&pause(4_000), &flush), Some(Excuse::MAJORITY_LOST));
    assert_eq!(verdict(&pause(5_000), &flush), None);
}

#[test]
fn a_null_fails_unless_leftovers_block_every_quorum() {
    let null = |sent| contest([request(1, 0..10, 0, true), request(0, sent..sent + 10, 0, false)]);
    assert_eq!(verdict(&null(2_000), &[(Kind::CutOff, MAJORITY, &[1], 50..3_000)]), Some(Excuse::LASTING_RECORDS));
    assert_eq!(verdict(&null(2_000), &[(Kind::CutOff, MINORITY, &[1], 50..3_000)]), None);
    assert_eq!(verdict(&null(2_000), &[(Kind::CutOff, MAJORITY, &[1], 50..1_000)]), None, "the release is retried");
    assert_eq!(verdict(&null(2_000), &[(Kind::CutOff, MAJORITY, &[0], 50..3_000)]), None, "silence is no record");
    assert_eq!(verdict(&null(2_000), &[(Kind::ProxyKilled, &[], &[1], 50..200)]), Some(Excuse::LASTING_RECORDS));
    assert_eq!(verdict(&null(3_000), &[(Kind::ProxyKilled, &[], &[1], 50..200)]), None, "the records have expired");
}

#[test]
fn a_failing_rmlock_excuses_a_null_only_if_it_is_slow() {
    let beside = |keys, until| {
        let rival = Request { keys: words(keys), has_failed: true, ..request(1, 0..until, 0, false) };
        verdict(&contest([rival, request(0, 10..130, 0, false)]), &[])
    };
    assert_eq!(beside(&["a", "b"], 500), Some(Excuse::FAILING_MULTI_LOCK));
    assert_eq!([beside(&["a", "b"], 90), beside(&["a"], 500), beside(&["b", "c"], 500)], [None; 3]);
}

#[test]
fn an_overtaken_waiter_of_a_healthy_proxy_fails() {
    let by = |proxy, wait| contest([request(0, 1_000..3_000, 5_000, true), request(proxy, 2_000..2_010, wait, true)]);
    assert_eq!(verdict(&by(1, 0), &[(Kind::CutOff, MAJORITY, &[0], 1_500..2_500)]), Some(Excuse::PASSED_OVER));
    assert_eq!(verdict(&by(1, 0), &[(Kind::CutOff, MINORITY, &[0], 1_500..2_500)]), None);
    assert_eq!(verdict(&by(0, 0), &[(Kind::CutOff, MAJORITY, &[0], 1_500..1_600)]), None);
    assert_eq!(verdict(&by(1, 0), &[(Kind::ProxyKilled, &[], &[1], 0..1_100)]), Some(Excuse::NEW_PROXY));
    assert_eq!(verdict(&by(1, 0), &[(Kind::ProxyKilled, &[], &[1], 0..900)]), None);
    assert_eq!(verdict(&by(1, 50), &[(Kind::ProxyKilled, &[], &[1], 0..1_100)]), None);
}

#[test]
fn only_a_spare_permit_may_pass_a_waiter() {
    let of = |permits| {
        let requests = [request(0, 1_000..3_000, 5_000, true), request(1, 2_000..2_010, 0, true)];
        verdict(&contest(requests.map(|request| Request { mode: Mode::Permits(permits), ..request })), &[])
    };
    assert_eq!([of(1), of(2)], [None, Some(Excuse::SPARE_PERMITS)]);
}

#[test]
fn a_returning_proxy_repeats_only_the_quarantine_of_a_loss_without_a_trace() {
    let pause = Observed { run: ms(0)..ms(6_000), grants: vec![Vec::new()], ..Observed::default() };
    let after = |kind| verdict(&pause, &[(kind, MAJORITY, &[], 0..1), (Kind::ProxyPaused, &[], &[1], 0..2_500)]);
    assert_eq!([after(Kind::Replica), after(Kind::Flushed)], [Some(Excuse::MAJORITY_LOST), None]);
}

#[test]
fn late_replies_excuse_only_a_plain_rextend() {
    // A majority answers 550 ms late, which is beyond the node timeout.
    let slow = outages(&[(Kind::SlowForMinutes, MAJORITY, &[], 3_000..20_000)]);
    let loss = Loss { confirmed: ms(1_000), deadline: ms(11_000), ttl: ms(10_000), patience: ms(5_000) };
    assert_eq!(slow.loss(0, Way::Rextend, &loss), Ok(Excuse::NO_MAJORITY));
    assert!(slow.loss(0, Way::Adopted, &loss).is_err());
}

#[test]
fn a_slow_repair_excuses_only_a_short_adopted_lock() {
    let faults: [Fault; 2] =
        [(Kind::CutOff, MINORITY, &[0], 0..1_500), (Kind::SlowForMinutes, &[2], &[], 1_500..20_000)];
    let short = Loss { confirmed: ms(1_000), deadline: ms(3_500), ttl: ms(2_500), patience: ms(5_000) };
    let long = Loss { deadline: ms(8_000), ttl: ms(7_000), ..short };

    assert_eq!(outages(&faults).loss(0, Way::Adopted, &short), Ok(Excuse::NO_RECORD));
    assert!(outages(&faults).loss(0, Way::Adopted, &long).is_err());
    assert!(outages(&faults).loss(0, Way::Session, &short).is_err());
    assert!(outages(&faults[1..]).loss(0, Way::Adopted, &short).is_err());
}

#[test]
fn only_an_interrupted_repair_is_deferred() {
    let loss = Loss { confirmed: ms(8_000), deadline: ms(10_500), ttl: ms(2_500), patience: ms(5_000) };
    let holder = Observed { fates: vec![(0, Way::Session, Fate::Lost(loss, String::new()))], ..Observed::default() };
    let with_reset = |at| {
        let cut = |members, during| (Kind::CutOff, members, &[0][..], during);
        verdict(&holder, &[cut(&[4][..], 0..2_000), (Kind::Reset, &[4], &[0], at..at), cut(MINORITY, 8_500..11_000)])
    };
    assert_eq!([with_reset(3_000), with_reset(5_000)], [Some(Excuse::NO_RECORD), None]);
}

#[test]
fn overload_excuses_only_its_own_proxy_and_only_briefly() {
    let reply = |proxy, text: &str| NoQuorum { at: ms(1_500), proxy, text: text.to_owned() };
    let round =
        Round { no_quorum: vec![reply(0, "NOQUORUM busy"), reply(1, "NOQUORUM timed out")], ..Round::default() };
    let outages = Outages::new(&round, &[], ms(20_000), QUARANTINE, ms(500));
    let pauses = [(0, 2_000), (0, 1_400), (0, 7_000), (1, 2_000)];
    assert_eq!(
        pauses.map(|(proxy, end)| outages.pause(proxy, &(ms(0)..ms(end)))),
        [Some(Excuse::OVERLOAD), None, None, None]
    );
    let excuse = |proxy| outages.overtaking(&request(proxy, 0..3_000, 5_000, true), &request(2, 2_000..2_010, 0, true));
    assert_eq!([0, 1].map(excuse), [Some(Excuse::PASSED_OVER), None]);
}

#[test]
fn r_includes_only_members_that_answer_in_time() {
    let round_trips = |fault| outages(&[fault]).round_trips(&[(Some(0), ms(100)..ms(101))]);
    assert_eq!(round_trips((Kind::Saving, &[0], &[], 0..300)), [ms(100)..ms(301)]);
    assert_eq!(round_trips((Kind::Stopped, &[0], &[], 0..900)), [ms(100)..ms(101)]);
    assert_eq!(round_trips((Kind::ProxyPaused, &[], &[0], 0..900)), []);
}

#[test]
fn only_a_set_that_no_proxy_remembers_gets_an_operator() {
    let is_stuck = |lost, restarted: &'static [usize], last_grant, memory| {
        let faults: [Fault; 2] =
            [(Kind::Flushed, lost, &[], 1_000..1_001), (Kind::ProxyKilled, &[], restarted, 2_000..2_100)];
        outages(&faults).stuck_since(ms(last_grant), ms(memory)).is_some()
    };
    assert!(is_stuck(MAJORITY, EVERY_PROXY, 900, 600_000));
    assert!(is_stuck(MAJORITY, &EVERY_PROXY[1..], 900, 2_000));
    assert!(!is_stuck(MAJORITY, &EVERY_PROXY[1..], 900, 600_000));
    assert!(!is_stuck(MINORITY, EVERY_PROXY, 900, 2_000));
    assert!(!is_stuck(MAJORITY, EVERY_PROXY, 9_000, 2_000), "it has recovered since");
}

#[test]
fn a_member_is_silent_only_for_the_proxies_and_the_time_of_its_fault() {
    let outages = outages(&[(Kind::CutOff, &[4], &[1], 1_000..2_000)]);
    assert!(outages.may_lack_member(1, &(ms(1_500)..ms(1_600))));
    assert!(!outages.may_lack_member(0, &(ms(1_500)..ms(1_600))));
    assert!(!outages.may_lack_member(1, &(ms(3_000)..ms(3_100))));
}
