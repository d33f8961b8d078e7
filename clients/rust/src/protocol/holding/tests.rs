mod generated;

use super::*;

const TTL: Duration = Duration::from_secs(30);
const TIMES: JobTimes = JobTimes { ttl: TTL, grace: Duration::from_secs(10), limit: None };
const MONTH: Duration = Duration::from_hours(31 * 24);
const DAY_MS: u64 = 86_400_000;
const TERMINATE: JobStep = JobStep::Terminate(StopCause::Lock);

fn at(ms: u64) -> Moment {
    Moment::from_micros(ms * 1_000)
}

/// Returns a holder with two proxies whose request was sent at time 0.
fn granted(times: JobTimes, now_ms: u64) -> Holding {
    Holding::new(times, Rotation::new(2).expect("not empty"), at(0), TTL, at(now_ms))
}

fn running(times: JobTimes) -> Holding {
    let mut holding = granted(times, 0);
    assert_eq!(holding.poll(at(0), 0), HoldingStep::Job(JobStep::Ready));
    assert!(holding.start_job(at(0)));
    holding
}

fn running_for_a_month() -> Holding {
    let mut holding = running(JobTimes { ttl: MONTH, ..TIMES });
    holding.handle_renewed(0, at(0), MONTH);
    holding
}

fn steps(holding: &mut Holding, now_ms: u64) -> Vec<HoldingStep> {
    let steps = std::iter::repeat_with(|| holding.poll(at(now_ms), 0));
    steps.take_while(|step| !matches!(step, HoldingStep::Sleep(_))).collect()
}

fn renew(proxy: usize) -> HoldingStep {
    HoldingStep::Renew { proxy }
}

#[test]
fn the_grace_ends_before_the_validity_does() {
    let mut holding = running(TIMES);
    let steps = [19_799, 19_800, 29_799, 29_800, 40_000].map(|ms| holding.poll_job(at(ms)));
    assert_eq!(steps, [None, Some(TERMINATE), None, Some(JobStep::Kill), None]);
    assert_eq!(holding.end_job(at(40_000)), Some(StopCause::Lock));
}

#[test]
fn renewal_only_moves_the_deadline_forward() {
    let mut holding = running(TIMES);
    holding.handle_renewed(0, at(10_000), TTL);
    holding.handle_renewed(0, at(5_000), TTL);
    assert_eq!([29_000, 39_800].map(|ms| holding.clone().end_job(at(ms))), [None, Some(StopCause::Lock)]);
    assert_eq!([29_799, 29_900].map(|ms| holding.poll_job(at(ms))), [None, Some(TERMINATE)]);
    holding.handle_renewed(0, at(30_000), TTL);
    assert_eq!(holding.poll_job(at(39_800)), Some(JobStep::Kill), "termination is not cancelled");
}

#[test]
fn a_lost_lock_ends_the_job_at_once() {
    for (lost_ms, kill_ms) in [(5_000, 15_000), (25_000, 29_800)] {
        let mut holding = running(TIMES);
        holding.handle_lost(at(lost_ms));
        assert_eq!(steps(&mut holding, lost_ms), [HoldingStep::Job(TERMINATE)]);
        assert_eq!(holding.poll(at(lost_ms), 0), HoldingStep::Sleep(at(kill_ms)));
    }
}

#[test]
fn a_machine_that_slept_ends_the_job_when_it_wakes() {
    assert_eq!(steps(&mut running(TIMES), 90_000)[..2], [TERMINATE, JobStep::Kill].map(HoldingStep::Job));
    let mut holding = granted(TIMES, 0);
    assert_eq!(holding.poll_job(at(0)), Some(JobStep::Ready));
    assert!(!holding.start_job(at(90_000)));
}

#[test]
fn a_job_that_times_out_gets_its_grace_period() {
    let mut holding = running(JobTimes { limit: Some(Duration::from_secs(15)), ..TIMES });
    let steps = [14_999, 15_000, 24_999, 25_000].map(|ms| holding.poll_job(at(ms)));
    assert_eq!(steps, [None, Some(JobStep::Terminate(StopCause::Time)), None, Some(JobStep::Kill)]);
    assert_eq!(holding.end_job(at(25_000)), Some(StopCause::Time));
}

#[test]
fn a_grant_after_a_wait_is_renewed_before_the_job_starts() {
    let mut holding = granted(TIMES, 12_000);
    assert_eq!(steps(&mut holding, 12_000), [renew(0)]);
    assert_eq!(steps(&mut holding.clone(), 42_000), [HoldingStep::Job(JobStep::GiveUp)]);
    holding.handle_renewed(0, at(12_000), TTL);
    assert_eq!(steps(&mut holding, 12_001), [HoldingStep::Job(JobStep::Ready)]);
}

#[test]
fn a_failure_changes_the_proxy_at_once_and_warns_once() {
    let mut holding = running(TIMES);
    assert_eq!(steps(&mut holding, 9_900), [renew(0)]);
    holding.handle_failure(0, at(9_901));
    assert_eq!(steps(&mut holding, 9_901), [renew(1), HoldingStep::Warn]);
    let mut both_fail = holding.clone();
    both_fail.handle_failure(1, at(9_902));
    assert_eq!(steps(&mut both_fail, 9_902), []);
    holding.handle_renewed(1, at(9_901), TTL);
    assert_eq!((steps(&mut holding, 19_800), steps(&mut holding, 19_801)), (vec![], vec![renew(1)]));
}

#[test]
fn a_proxy_that_has_a_request_gets_half_of_the_remaining_time() {
    let mut holding = running(TIMES);
    assert_eq!(steps(&mut holding, 9_900), [renew(0)]);
    holding.handle_receipt(0, at(10_000));
    let requests = |mut holding: Holding, proxy| {
        (10_000..19_800).filter(|ms| steps(&mut holding, *ms).contains(&renew(proxy))).collect::<Vec<_>>()
    };
    assert!((14_900..16_150).contains(&requests(holding.clone(), 0)[0]));
    assert!(requests(holding.clone(), 1).is_sorted_by(|earlier, later| later - earlier <= 1_250));
    holding.handle_failure(0, at(10_000));
    assert!(requests(holding, 0)[0] <= 11_250);
}

#[test]
fn silence_is_reported_halfway_to_the_deadline() {
    let mut holding = running(TIMES);
    let warnings = (0..19_800).filter(|ms| steps(&mut holding, *ms).contains(&HoldingStep::Warn));
    assert_eq!(warnings.collect::<Vec<_>>(), [14_850]);
}

#[test]
fn a_cut_renewal_is_repeated_within_its_own_validity() {
    let mut holding = running_for_a_month();
    holding.handle_renewed(0, at(11 * DAY_MS), Duration::from_mins(1));
    assert_eq!(holding.poll(at(11 * DAY_MS), 0), HoldingStep::Sleep(at(11 * DAY_MS + 30_000)));
    assert_eq!(steps(&mut holding, 11 * DAY_MS + 30_000), [renew(0)]);
    assert_eq!(holding.until(), at(31 * DAY_MS));
}

#[test]
fn a_long_ttl_is_retried_within_seconds() {
    let mut holding = running_for_a_month();
    assert_eq!(steps(&mut holding, 11 * DAY_MS), [renew(0)]);
    assert_eq!(steps(&mut holding, 11 * DAY_MS + 1_250), [renew(1)]);
}

#[test]
fn the_lock_is_renewed_after_the_job_without_a_signal() {
    let mut holding = running(TIMES);
    assert_eq!(holding.end_job(at(0)), None);
    assert_eq!(steps(&mut holding, 9_900), [renew(0)]);
    assert_eq!(steps(&mut holding, 29_900), [renew(1), HoldingStep::Warn]);
}
