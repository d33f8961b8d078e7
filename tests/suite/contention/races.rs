//! A race for a free lock has exactly one winner, although each contender reaches its own site's primary first.

use futures_util::future::join_all;
use support::sites::Sites;
use support::{Kind, Proxy, Server, ServerOptions, eventually, unique_key};

use super::{Contender, FENCED, PERMIT, PLAIN, SEVERAL, SHARED, patiently, sites, words};
use crate::common::{PROXY, occupy, settled, voters};

const ADOPTED: [&str; 3] = ["SET lock:KEY a NX PX 60000", "SET lock:KEY b NX PX 60000", "SET lock:KEY c NX PX 60000"];
/// Any two of these share one key.
const OVERLAPPING: [&str; 3] = [SEVERAL, "RMLOCK 2 KEY:2 KEY:3 60000", "RMLOCK 2 KEY:3 KEY 60000"];

/// Sends a request for a new lock to each proxy at once, and returns the number of grants.
async fn race(proxies: &[Proxy], forms: [&str; 3]) -> usize {
    let key = unique_key("race");
    let mut clients = join_all(proxies.iter().map(Proxy::connect)).await;
    let calls = clients.iter_mut().zip(forms).map(async |(client, form)| client.call(&words(form, &key)).await);
    let replies = join_all(calls).await;
    assert!(!replies.iter().any(support::Value::is_error), "{forms:?}: {replies:?}");
    replies.iter().filter(|reply| !reply.is_null()).count()
}

async fn race_every_kind(sites: &Sites) {
    let mut wrong = Vec::new();
    for forms in [[PLAIN; 3], [SHARED, PLAIN, FENCED], [PERMIT; 3], [SEVERAL; 3], OVERLAPPING, ADOPTED] {
        let winners = join_all((0..10).map(|_| race(&sites.proxies, forms))).await;
        if winners.iter().any(|count| *count != 1) {
            wrong.push((forms, winners));
        }
    }
    assert!(wrong.is_empty(), "the winners of each race: {wrong:?}");
}

async fn adopting_sites() -> (Sites, Server) {
    let (mut sites, upstream) = tokio::join!(sites(0), Server::start(Kind::any(), ServerOptions::default()));
    sites
        .add_proxies(PROXY, 3, |options| patiently(options).set("upstream", upstream.address()).set("adopt", "lock:*"))
        .await;
    (sites, upstream)
}

#[apply(simulated)]
async fn every_kind_has_one_winner() {
    let (sites, _upstream) = adopting_sites().await;
    race_every_kind(&sites).await;
}

#[apply(simulated)]
async fn every_kind_has_one_winner_with_a_dead_primary() {
    let (mut sites, _upstream) = adopting_sites().await;
    sites.fleet[0].kill();
    join_all(sites.proxies.iter().map(|proxy| voters(proxy, 2))).await;
    race_every_kind(&sites).await;
}

async fn race_jobs(sites: &Sites) {
    for _ in 0..4 {
        let key = unique_key("race");
        let mut jobs = [0, 1, 2].map(|site| Contender::direct_job(sites, site, &[], &key));
        let grants = join_all(jobs.iter_mut().map(Contender::is_granted)).await;
        let mut winners: Vec<_> = jobs.into_iter().zip(grants).filter_map(|(job, won)| won.then_some(job)).collect();
        assert_eq!(winners.len(), 1);
        winners.remove(0).release().await;
    }
}

#[tokio::test]
async fn one_job_runs_without_a_proxy() {
    race_jobs(&sites(1).await).await;
}

#[tokio::test]
async fn one_job_runs_without_a_proxy_with_a_dead_primary() {
    let mut sites = sites(1).await;
    sites.fleet[0].kill();
    race_jobs(&sites).await;
}

#[tokio::test]
async fn a_refused_job_withdraws_its_record_before_it_exits() {
    let sites = sites(1).await;
    occupy(&sites.fleet[0], "job", "holder").await;
    occupy(&sites.fleet[1], "job", "holder").await;
    assert!(!Contender::direct_job(&sites, 0, &[], "job").is_granted().await);
    assert_eq!(sites.fleet[2].get("job").await, None);
}

#[apply(simulated)]
async fn configured_attempts_are_a_limit() {
    let mut sites = sites(0).await;
    sites.add_proxies(PROXY, 3, |options| patiently(options).set("attempts", 1)).await;
    eventually(async || race(&sites.proxies, [PLAIN; 3]).await == 0, "a split vote to be final").await;
    for proxy in &sites.proxies {
        settled(proxy).await;
        assert_eq!(proxy.counter("rlock_split_retries").await, 0);
    }
}
