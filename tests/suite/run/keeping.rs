//! A job runs to its end whenever its lock can be renewed.

use std::fs::File;
use std::time::Duration;

use futures_util::future::join_all;
use support::{Direction, Fault, Kind, Relay, Value, eventually, unique_key};

use super::tree::Tools;
use super::{another_proxy, cut_off, ended, output, queued, rig, run};
use crate::common::{Rig, granted};

/// A job that ends when the test calls [`Tools::finish`].
const JOB: &str = "cd $(dirname $(type -p tool)); echo begun $$ >> log; until [ -e finish ]; do sleep 0.05; done";

#[tokio::test]
async fn a_job_is_not_ended_for_having_waited() {
    let proxy = &rig().await.proxy;
    let cases = [("2s", 500), ("2s", 2_000), ("2s", 2_400), ("2s", 2_800), ("2s", 3_500), ("3s", 1_200)];
    let jobs = cases.map(async |(grace, wait_ms)| {
        let key = unique_key("waited");
        let token = granted(&proxy.command(&["RLOCK", &key, "60000"]).await).token;
        let words = ["--ttl", "6s", "--grace", grace, "--wait", "1m", &key, "sleep", "3"];
        let job = run(&proxy.address(), &words).spawn().expect("it starts");
        queued(proxy, &key, 1).await;
        tokio::time::sleep(Duration::from_millis(wait_ms)).await;
        assert_eq!(proxy.command(&["RUNLOCK", &key, &token]).await, Value::Integer(1));
        let ended = output(job).await;
        assert_eq!(ended.status, Some(0), "grace {grace}, waited {wait_ms} ms: {ended:?}");
    });
    join_all(jobs).await;
}

#[tokio::test]
async fn late_replies_to_renewals_count() {
    let (rig, tools, key) = (rig().await, Tools::new(), unique_key("late"));
    let path = Relay::start(rig.proxy.address());
    let job = tools.run(&path.address(), &["--ttl", "6s", "--grace", "0s"], &key, JOB).spawn().expect("it starts");
    tools.wait_for("begun", 1).await;
    path.set(Direction::ToClient, Fault::latency(Duration::from_millis(1_200)));
    assert_eq!(ended(run(&rig.proxy.address(), &["--wait", "7s", &key, "true"])).await.status, Some(75));
    tools.finish();
    assert_eq!(output(job).await.status, Some(0));
}

#[tokio::test]
async fn slow_primaries_cost_a_job_few_connections() {
    let rig = Rig::shared_relayed(Kind::all()[0], 3, &[("silence_timeout_ms", 60_000)]).await;
    let (tools, key, path) = (Tools::new(), unique_key("slow"), Relay::start(rig.proxy.address()));
    let job = tools.run(&path.address(), &["--ttl", "12s", "--grace", "0s"], &key, JOB).spawn().expect("it starts");
    tools.wait_for("begun", 1).await;
    rig.relays.iter().for_each(|relay| relay.set(Direction::ToClient, Fault::latency(Duration::from_secs(4))));
    eventually(async || rig.proxy.counter("rextend_extended").await > 0, "a slow renewal").await;
    // One request per retry delay would make nine or more.
    assert!(path.accepted() <= 5, "{} connections", path.accepted());
    rig.relays.iter().for_each(Relay::heal);
    tools.finish();
    assert_eq!(output(job).await.status, Some(0));
}

#[tokio::test]
async fn a_job_leaves_proxies_that_are_cut_off_or_frozen() {
    let (rig, tools, key) = (rig().await, Tools::new(), unique_key("leaves"));
    let isolated = Rig::shared_relayed(Kind::all()[0], 3, &[]).await;
    let (frozen, healthy) = (another_proxy(rig).await, another_proxy(rig).await);
    let proxies = [isolated.proxy.address(), frozen.address(), healthy.address()].join(",");
    let job = tools.run(&proxies, &["--ttl", "6s"], &key, JOB).spawn().expect("it starts");
    tools.wait_for("begun", 1).await;
    frozen.pause();
    cut_off(&isolated).await;
    eventually(async || healthy.counter("rextend_extended").await >= 2, "renewals through the last proxy").await;
    tools.finish();
    assert_eq!(output(job).await.status, Some(0));
    granted(&healthy.command(&["RLOCK", &key, "30000"]).await);
}

#[tokio::test]
async fn a_job_survives_a_graceful_restart_of_its_only_proxy() {
    let (tools, key) = (Tools::new(), unique_key("restart"));
    let mut proxy = another_proxy(rig().await).await;
    let jobs = [("6s", "0s"), ("10s", "3s")].map(|(ttl, grace)| {
        let mut job = tools.run(&proxy.address(), &["--ttl", ttl, "--grace", grace], &format!("{key}{ttl}"), JOB);
        job.spawn().expect("it starts")
    });
    tools.wait_for("begun", 2).await;
    proxy.terminate();
    crate::common::ended(&proxy).await;
    proxy.restart().await;
    eventually(async || proxy.counter("rextend_extended").await >= 3, "renewals through the new process").await;
    tools.finish();
    for job in jobs {
        assert_eq!(output(job).await.status, Some(0));
    }
}

#[tokio::test]
async fn a_warning_that_cannot_be_written_does_not_end_the_job() {
    let (rig, tools, key) = (rig().await, Tools::new(), unique_key("full"));
    let (dies, stays) = (another_proxy(rig).await, another_proxy(rig).await);
    let mut job = tools.run(&format!("{},{}", dies.address(), stays.address()), &["-v", "--ttl", "6s"], &key, JOB);
    let job = job.stderr(File::create("/dev/full").expect("it exists")).spawn().expect("it starts");
    tools.wait_for("begun", 1).await;
    dies.kill();
    eventually(async || stays.counter("rextend_extended").await > 0, "a renewal after the warning").await;
    tools.finish();
    assert_eq!(output(job).await.status, Some(0));
}
