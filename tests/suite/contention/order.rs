//! The waiters of all proxies and of `run --primary` form one queue.

use std::cell::RefCell;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use support::sites::Sites;
use support::{Proxy, eventually, run_program};
use tokio::time::sleep;

use super::{
    Contender, FENCED, PERMIT, PLAIN, ROUND_TRIP_MS, SEVERAL, SHARED, count, counted, one_site, patiently, sites,
};
use crate::common::{PROXY, former};

/// Order is promised only for requests that arrive more than 50 ms and two round trips apart.
const GAP: Duration = Duration::from_millis(50 + 3 * ROUND_TRIP_MS);

/// Adds a waiter to the end of the queue.
async fn enqueue(proxy: &Proxy, form: &str, key: &str) -> Contender {
    let ahead = count(proxy, key, "waiters").await;
    let waiter = Contender::waiter(proxy, form, key).await;
    counted(proxy, key, "waiters", ahead + 1).await;
    sleep(GAP).await;
    waiter
}

async fn assert_served_in_order(holder: Contender, waiters: Vec<Contender>, key: &str) {
    let served = RefCell::new(Vec::new());
    let serve = async |(place, mut waiter): (usize, Contender)| {
        assert!(waiter.is_granted().await, "waiter {place} for {key}");
        served.borrow_mut().push(place);
        waiter.release().await;
    };
    tokio::join!(holder.release(), join_all(waiters.into_iter().enumerate().map(&serve)));
    assert!(served.borrow().is_sorted(), "{key}: {:?}", served.borrow());
}

#[apply(simulated)]
async fn waiters_of_every_kind_are_served_in_order() {
    let sites = sites(3).await;
    let serve = async |key, forms: [&str; 7]| {
        let holder = Contender::holder(&sites.proxies[0], forms[0], key).await;
        let mut waiters = Vec::new();
        for (site, form) in [2, 0, 1, 1, 2, 0, 2].into_iter().zip(forms) {
            waiters.push(enqueue(&sites.proxies[site], form, key).await);
        }
        assert_served_in_order(holder, waiters, key).await;
    };
    tokio::join!(
        serve("plain", [PLAIN; 7]),
        serve("permit", [PERMIT; 7]),
        serve("several", [SEVERAL; 7]),
        serve("mixed", [PLAIN, SHARED, SEVERAL, SHARED, FENCED, SHARED, "RLOCK KEY 60000 SESSION"]),
    );
}

#[tokio::test]
async fn jobs_without_a_proxy_take_their_turn() {
    let sites = sites(1).await;
    let mut holder = Contender::direct_job(&sites, 0, &[], "job");
    assert!(holder.is_granted().await);
    let mut waiters = Vec::new();
    for site in [2, 1, 0] {
        waiters.push(Contender::direct_job(&sites, site, &["--wait", "1m"], "job"));
        counted(&sites.proxies[0], "job", "all_waiters", waiters.len()).await;
        sleep(GAP).await;
        waiters.push(enqueue(&sites.proxies[0], PLAIN, "job").await);
    }
    assert_served_in_order(holder, waiters, "job").await;
}

/// The job starts after the writer's notice, and the primaries would let it share the lock.
#[tokio::test]
async fn a_new_job_does_not_read_ahead_of_a_waiting_writer() {
    let sites = sites(1).await;
    let holder = Contender::holder(&sites.proxies[0], SHARED, "job").await;
    let writer = enqueue(&sites.proxies[0], PLAIN, "job").await;
    // With `--verbose`, it also has to find out who holds the lock.
    let mut reader = Contender::direct_job(&sites, 1, &["--wait", "1m", "--shared", "--verbose"], "job");
    let is_queued = async {
        counted(&sites.proxies[0], "job", "all_waiters", 2).await;
        sleep(GAP).await;
    };
    tokio::select! {
        _ = reader.is_granted() => panic!("the reader has not waited"),
        () = is_queued => {}
    }
    assert_served_in_order(holder, vec![writer, reader], "job").await;
}

#[apply(simulated)]
async fn a_killed_proxy_does_not_stop_the_queue() {
    let sites = sites(3).await;
    let holder = Contender::holder(&sites.proxies[0], PLAIN, "job").await;
    let _first = enqueue(&sites.proxies[1], PLAIN, "job").await;
    let mut waiters = Vec::new();
    for site in [2, 0, 2] {
        waiters.push(enqueue(&sites.proxies[site], PLAIN, "job").await);
    }
    sites.proxies[1].kill();
    holder.release().await;
    // A failure may cost order.
    let serve = async |mut waiter: Contender| {
        assert!(waiter.is_granted().await);
        waiter.release().await;
    };
    join_all(waiters.into_iter().map(serve)).await;
}

async fn all_wait(sites: &Sites, expected: usize) {
    let waiting = async || join_all(sites.proxies.iter().map(|proxy| proxy.counter("waiters"))).await;
    eventually(async || waiting().await.iter().sum::<u64>() == expected as u64, "all jobs to wait").await;
}

#[tokio::test]
async fn a_rolling_restart_keeps_the_order_of_jobs() {
    let mut sites = sites(3).await;
    let writer = Contender::holder(&sites.proxies[2], PLAIN, "job").await;
    let permit = Contender::holder(&sites.proxies[2], PERMIT, "pool").await;
    let (mut jobs, mut pool) = (Vec::new(), Vec::new());
    for (first, kind) in [(0, "--fence"), (1, "--shared"), (0, "--fence"), (0, "--shared"), (1, "--fence")] {
        let via = [first, 1 - first].map(|site| sites.proxies[site].address()).join(",");
        jobs.push(Contender::job(&["--via", &via, "--wait", "1m", kind], "job"));
        pool.push(Contender::job(&["--via", &via, "--wait", "1m", "--permits", "1"], "pool"));
        all_wait(&sites, jobs.len() + pool.len()).await;
        sleep(GAP).await;
    }
    for site in [0, 1] {
        sites.proxies[site].upgrade(PROXY).await;
        sites.wait_until_all_vote().await;
        all_wait(&sites, jobs.len() + pool.len()).await;
    }
    tokio::join!(assert_served_in_order(writer, jobs, "job"), assert_served_in_order(permit, pool, "pool"));
}

fn cell(table: &str, heading: &str) -> String {
    let column = table.find(heading).expect("the heading");
    let row = table.lines().nth(1).expect("a row");
    row[column..].split(' ').next().expect("a cell").to_owned()
}

/// Returns the only lock that `program locks` shows: as JSON, and the number of waiters in its row.
async fn listed(program: &Path, proxy: &Proxy) -> (serde_json::Value, String) {
    let (program, address) = (program.display().to_string(), proxy.address());
    let json = run_program(&program, &["locks", &address, "--json"], &[]).await.stdout;
    let [lock]: [serde_json::Value; 1] = serde_json::from_slice(&json).expect("one lock");
    let table = String::from_utf8(run_program(&program, &["locks", &address], &[]).await.stdout).expect("text");
    (lock, cell(&table, "WAITING"))
}

#[tokio::test]
async fn every_proxy_counts_the_waiters_of_all() {
    let sites = sites(3).await;
    let _holder = Contender::holder(&sites.proxies[0], PLAIN, "job").await;
    let waiters = join_all([1, 2, 2].map(|site| Contender::waiter(&sites.proxies[site], PLAIN, "job"))).await;
    for (own, proxy) in sites.proxies.iter().enumerate() {
        counted(proxy, "job", "all_waiters", 3).await;
        assert_eq!(count(proxy, "job", "waiters").await, own);
        let (lock, cell) = listed(PROXY.as_ref(), proxy).await;
        assert_eq!((&lock["waiters"], &lock["all_waiters"], &*cell), (&own.into(), &3.into(), "3"));
        assert_eq!(lock["first_waiters"].as_array().map(Vec::len), Some(3), "{lock}");
    }
    drop(waiters);
    counted(&sites.proxies[0], "job", "all_waiters", 0).await;
}

#[tokio::test]
async fn locks_shows_the_waiters_during_an_upgrade() {
    let (mut sites, older) = (one_site().await, former());
    sites.add_proxies(&older, 1, patiently).await;
    sites.add_proxies(PROXY, 1, patiently).await;
    let _holder = Contender::holder(&sites.proxies[0], PLAIN, "job").await;
    for (program, proxy) in [PROXY.as_ref(), &*older].into_iter().zip(&sites.proxies) {
        let _waiter = enqueue(proxy, PLAIN, "job").await;
        assert_eq!(listed(program, proxy).await.0["waiters"], 1);
    }
}
