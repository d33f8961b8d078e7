//! `--once-per` and `--hold`: a job that many hosts start runs once.

use std::process::Stdio;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use support::{Fleet, Kind, Proxy, eventually, unique_key};
use tokio::io::AsyncReadExt as _;
use tokio::process::Child;

use super::long_ttls::ttl_ms;
use super::steps::{fails, quietly, ran};
use super::tree::{keeper, kill};
use super::{Ended, ended, output, queued, rig, run, signal};
use crate::common::{patient, start};

const HOUR_MS: i64 = 3_600_000;
const DAILY: [&str; 2] = ["--once-per", "1d"];

fn skipped() -> Ended {
    Ended { status: Some(75), output: String::new(), errors: String::new() }
}

async fn job(proxy: &Proxy, options: &[&str], key: &str, script: &str) -> Ended {
    ended(run(&proxy.address(), &[options, &[key, "sh", "-c", script]].concat())).await
}

/// Starts a job that ends with `status` when its input is closed.
async fn begun(proxy: &Proxy, options: &[&str], key: &str, status: u8) -> Child {
    let script = format!("echo; read -r line; exit {status}");
    let mut command = run(&proxy.address(), &[options, &[key, "sh", "-c", &script]].concat());
    let mut child = command.stdin(Stdio::piped()).spawn().expect("it starts");
    child.stdout.as_mut().expect("it is piped").read_u8().await.expect("the job begins");
    child
}

fn waiter(proxy: &Proxy, options: &[&str], key: &str) -> Child {
    run(&proxy.address(), &[options, &["--wait", "1m", key, "echo", "ran"]].concat()).spawn().expect("it starts")
}

/// Kills `run` and its keeper, as the end of their host does.
fn kill_host(run: &Child) {
    let keeper = keeper(run);
    signal(run, Signal::STOP);
    kill(&keeper, Signal::KILL);
    signal(run, Signal::KILL);
}

#[tokio::test]
async fn a_success_is_shown_and_skips_the_job_until_it_is_broken() {
    let (proxy, key) = (&rig().await.proxy, unique_key("nightly"));
    let record = format!("{key}#done");
    let owned = [&DAILY[..], &["--owner", "web-7"]].concat();

    assert_eq!(quietly(&job(proxy, &owned, &key, "echo ran").await), "ran");
    assert_eq!(ttl_ms(proxy, &record).await / HOUR_MS, 21);
    assert_eq!(job(proxy, &DAILY, &key, "echo ran").await, skipped());
    assert_eq!(output(waiter(proxy, &DAILY, &key)).await, skipped());
    let verbose = job(proxy, &["-v", "--once-per", "1d"], &key, "echo ran").await;
    fails(&verbose, 75, "the job has run already: web-7 (succeeded at 20");

    let shown = quietly(&ran(&proxy.address(), &["inspect", &key]).await);
    let [state, success, skip] = shown.lines().collect::<Vec<_>>()[..] else { panic!("{shown}") };
    assert!(state == "free" && success.starts_with("last success: 20") && success.ends_with("by web-7"), "{shown}");
    assert!(skip.ends_with(&format!("break the lock {record}")), "{shown}");

    ran(&proxy.address(), &["break", "--yes", "--owner", "web-7"]).await;
    assert_eq!(job(proxy, &DAILY, &key, "echo ran").await, skipped());

    quietly(&ran(&proxy.address(), &["break", "--yes", &record]).await);
    assert_eq!(job(proxy, &DAILY, &key, "exit 3").await.status, Some(3));
    assert_eq!(quietly(&ran(&proxy.address(), &["inspect", &key]).await), format!("free\n{success}"));
    assert_eq!(quietly(&job(proxy, &DAILY, &key, "echo ran").await), "ran");
    assert!(ttl_ms(proxy, &format!("{key}#last")).await > 30 * 24 * HOUR_MS);
}

#[tokio::test]
async fn one_waiter_takes_over_from_a_job_that_fails() {
    let (proxy, key) = (&rig().await.proxy, unique_key("nightly"));
    let first = begun(proxy, &DAILY, &key, 3).await;
    let waiters = [waiter(proxy, &DAILY, &key), waiter(proxy, &DAILY, &key)];
    queued(proxy, &key, 2).await;

    assert_eq!(output(first).await.status, Some(3));
    let mut ends = futures_util::future::join_all(waiters.map(output)).await;
    ends.sort_by_key(|end| end.status);
    assert_eq!((quietly(&ends[0]).as_str(), &ends[1]), ("ran", &skipped()));
}

/// Stores that a period of the job began this long ago.
async fn began_ago(proxy: &Proxy, key: &str, ago: Duration) {
    let owner = format!("period={:.3},late=0", jiff::Timestamp::now() - ago);
    proxy.command(&["RLOCK", &format!("{key}#last"), "3600000", "OWNER", &owner]).await.items();
}

#[tokio::test]
async fn a_late_success_does_not_delay_the_next_start() {
    let proxy = &rig().await.proxy;
    // A start is late, late by days, on time, or on a day of 23 hours.
    for (hours_ago, hours_left) in [(10, 11), (82, 11), (24, 21), (23, 21)] {
        let key = unique_key("nightly");
        began_ago(proxy, &key, Duration::from_hours(hours_ago)).await;
        assert_eq!(quietly(&job(proxy, &DAILY, &key, "echo ran").await), "ran");
        assert_eq!(ttl_ms(proxy, &format!("{key}#done")).await / HOUR_MS, hours_left, "{hours_ago} hours");
    }
}

#[tokio::test]
async fn an_interrupted_check_does_not_pass_for_a_success() {
    let (proxy, key) = (&rig().await.proxy, unique_key("nightly"));
    proxy.command(&["RLOCK", &format!("{key}#done"), "86400000", "OWNER", "checking"]).await.items();
    assert_eq!(quietly(&ran(&proxy.address(), &["inspect", &key]).await), "free");
    assert_eq!(quietly(&job(proxy, &DAILY, &key, "echo ran").await), "ran");
    assert_eq!(job(proxy, &DAILY, &key, "echo ran").await, skipped());
}

#[tokio::test]
async fn a_success_that_cannot_be_recorded_is_reported() {
    let mut fleet = Fleet::start(Kind::any(), 1).await;
    let proxy = start(patient(fleet.addresses())).await;
    let first = begun(&proxy, &["--once-per", "1d", "--ttl", "6s", "--grace", "0"], "job", 0).await;
    fleet[0].kill();

    let Ended { status, errors, .. } = output(first).await;
    assert!(status == Some(0) && errors.contains("another host may repeat it"), "{status:?}: {errors}");
}

#[tokio::test]
async fn a_hold_outlasts_run_and_delays_a_waiter() {
    let proxy = &rig().await.proxy;
    let key = unique_key("held");
    assert_eq!(quietly(&job(proxy, &["--hold", "23h"], &key, "echo ran").await), "ran");
    assert_eq!(job(proxy, &["--hold", "23h"], &key, "echo ran").await, skipped());
    fails(&job(proxy, &["--hold", "23h", "--wait", "300ms"], &key, "echo ran").await, 75, "has run already");

    // This hold is shorter than the ttl.
    let (key, began) = (unique_key("held"), Instant::now());
    quietly(&job(proxy, &["--hold", "2s", "--ttl", "1h"], &key, "true").await);
    assert_eq!(quietly(&output(waiter(proxy, &["--hold", "2s"], &key)).await), "ran");
    assert!(began.elapsed() >= Duration::from_secs(2));
}

#[tokio::test]
async fn a_failed_job_ends_its_hold_early() {
    let proxy = &rig().await.proxy;
    let cases: [(&[&str], &str, i32); 2] = [(&[], "exit 3", 3), (&["--timeout", "100ms"], "exec sleep 600", 124)];
    for (options, script, status) in cases {
        let key = unique_key("held");
        let options = [options, &["--hold", "23h", "--hold-on-failure", "2h"]].concat();
        assert_eq!(job(proxy, &options, &key, script).await.status, Some(status));
        assert_eq!(ttl_ms(proxy, &format!("{key}#done")).await / HOUR_MS, 1);
    }
}

#[tokio::test]
async fn a_hold_counts_against_the_permits() {
    let (proxy, key) = (&rig().await.proxy, unique_key("held"));
    for status in [0, 0, 75] {
        assert_eq!(job(proxy, &["--permits", "2", "--hold", "1h"], &key, "true").await.status, Some(status));
    }
}

#[tokio::test]
async fn a_running_job_counts_against_the_permits_of_a_hold() {
    const OPTIONS: [&str; 8] = ["--permits", "2", "--hold", "1h", "--hold-on-failure", "0", "--owner", "cron"];
    let (proxy, key) = (&rig().await.proxy, unique_key("held"));
    let running = begun(proxy, &OPTIONS, &key, 3).await;
    for status in [0, 75] {
        assert_eq!(job(proxy, &OPTIONS, &key, "true").await.status, Some(status));
    }

    assert_eq!(output(running).await.status, Some(3));
    for status in [0, 75] {
        assert_eq!(job(proxy, &OPTIONS, &key, "true").await.status, Some(status));
    }
}

/// What happens to the first host in one period.
#[derive(Debug, Clone, Copy)]
enum Fate {
    Succeeds,
    Fails,
    Dies,
    IsAbsent,
}

#[tokio::test]
async fn three_hosts_succeed_once_in_each_period() {
    const OPTIONS: [&str; 4] = ["--once-per", "1d", "--ttl", "3s"];

    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let (one, other) = (start(patient(fleet.addresses())).await, start(patient(fleet.addresses())).await);

    for (day, fate) in [Fate::Succeeds, Fate::Fails, Fate::Dies, Fate::IsAbsent].into_iter().enumerate() {
        let first = match fate {
            Fate::IsAbsent => None,
            Fate::Fails => Some(begun(&one, &OPTIONS, "job", 3).await),
            Fate::Succeeds | Fate::Dies => Some(begun(&one, &OPTIONS, "job", 0).await),
        };
        let second = waiter(&other, &OPTIONS, "job");

        let mut ends = Vec::new();
        if let Some(first) = first {
            queued(&other, "job", 1).await;
            if matches!(fate, Fate::Dies) {
                kill_host(&first);
            }
            ends.push(output(first).await);
        }
        ends.push(output(second).await);

        // The record must survive each primary's empty restart.
        for primary in [day % 3, (day + 1) % 3] {
            fleet[primary].kill();
            fleet[primary].restart().await;
            eventually(async || fleet.holding("job#done").await == 3, "the refill").await;
            let waited = ran(&one.address(), &["primaries", "--wait", "1m", "--accept", "shared_host"]).await;
            assert_eq!(waited.status, Some(0), "{waited:?}");
        }
        ends.push(job(&one, &OPTIONS, "job", "echo ran").await);

        let successes = ends.iter().filter(|end| end.status == Some(0)).count();
        assert_eq!((successes, ends.last()), (1, Some(&skipped())), "{fate:?}: {ends:?}");

        // The period ends.
        quietly(&ran(&one.address(), &["break", "--yes", "job#done"]).await);
    }
}
