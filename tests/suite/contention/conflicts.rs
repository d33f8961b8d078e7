//! A waiter delays only the requests with which it conflicts.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use support::{Fleet, Kind, Proxy, eventually};

use super::{Contender, PERMIT, PLAIN, SEVERAL, count, counted, one_site, patiently};
use crate::common::{LONGEST_TTL, PROXY, admin_address, get_until, granted, patient, settled, start};

/// Starts a holder and a waiter for `job`, and waits until `other` knows of that waiter.
async fn standby(proxy: &Proxy, form: &str, other: &Proxy) -> [Contender; 2] {
    let both = [
        Contender::holder(proxy, "RLOCK KEY 60000 OWNER web-1", "job").await,
        Contender::waiter(proxy, form, "job").await,
    ];
    counted(other, "job", "all_waiters", 1).await;
    both
}

#[apply(simulated)]
async fn a_waiting_rmlock_leaves_its_free_key_to_others() {
    let mut sites = one_site().await;
    sites.add_proxies(PROXY, 2, patiently).await;
    let _both = standby(&sites.proxies[0], SEVERAL, &sites.proxies[1]).await;

    for proxy in &sites.proxies {
        Contender::holder(proxy, PLAIN, "job:2").await.release().await;
        Contender::holder(proxy, PERMIT, "job:2").await.release().await;
    }
}

/// Each of them needs another held key. One turn after another would outlast the wait for the key that they share.
#[apply(simulated)]
async fn a_crowd_of_waiting_rmlocks_leaves_its_free_key_to_others() {
    const CROWD: usize = 60;
    let mut sites = one_site().await;
    sites.add_proxies(PROXY, 2, |options| options).await;
    let opener = Contender::holder(&sites.proxies[0], PLAIN, "free").await;
    let mut crowd = Vec::new();
    for number in 0..CROWD {
        let (proxy, held) = (&sites.proxies[number % 2], number.to_string());
        granted(&proxy.command(&["RLOCK", &held, LONGEST_TTL]).await);
        crowd.push(Contender::waiter(proxy, &format!("RMLOCK 2 KEY {held} 60000"), "free").await);
    }
    for proxy in &sites.proxies {
        counted(proxy, "free", "waiters", CROWD / 2).await;
    }
    // Each waits for only one of its held keys, and other proxies count it only there.
    let has_heard = async || count(&sites.proxies[1], "free", "all_waiters").await > CROWD / 2;
    eventually(has_heard, "the other proxy's notice").await;

    opener.release().await;
    granted(&sites.proxies[1].command(&["RLOCK", "free", LONGEST_TTL, "WAIT", "10000"]).await);
    for proxy in &sites.proxies {
        assert_eq!(proxy.counter("waiters").await, CROWD as u64 / 2);
    }
}

/// Each attempt would block the free key for a round trip, and a stream of them would pass for holders.
#[apply(simulated)]
async fn refused_rmlocks_stop_writing_to_their_free_key() {
    let mut sites = one_site().await;
    // Over several links, the refusal may arrive before the free key's write is sent, which is then skipped.
    sites.add_proxies(PROXY, 1, |options| patiently(options).set("links_per_primary", 1)).await;
    let proxy = &sites.proxies[0];
    let holder = Contender::holder(proxy, PLAIN, "held").await;
    let ask = async |third: &str| {
        let reply = proxy.command(&["RMLOCK", "3", "free", "held", third, LONGEST_TTL]).await;
        settled(proxy).await;
        reply
    };
    assert!(ask("first").await.is_null());

    let withdrawals = proxy.counter("withdrawals_sent").await;
    assert!(withdrawals > 0);
    for third in ["second", "third", "fourth"] {
        assert!(ask(third).await.is_null());
        Contender::holder(proxy, PLAIN, "free").await.release().await;
    }
    assert_eq!(proxy.counter("withdrawals_sent").await, withdrawals);

    holder.release().await;
    granted(&ask("last").await);
}

#[apply(simulated)]
async fn sets_in_different_databases_have_their_own_queues() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let in_database = |database| patient(fleet.iter().map(|it| format!("redis://{}/{database}", it.address())));
    let production = start(in_database(0)).await;
    let staging = [start(in_database(1)).await, start(in_database(1)).await];

    let _both = standby(&staging[0], PLAIN, &staging[1]).await;
    Contender::holder(&production, PLAIN, "job").await.release().await;
}

#[apply(simulated)]
async fn waiters_that_ask_together_get_all_permits() {
    let mut sites = one_site().await;
    sites.add_proxies(PROXY, 2, patiently).await;
    let take = async |number: usize| {
        let words = ["RLOCK", "pool", LONGEST_TTL, "PERMITS", "40", "WAIT", LONGEST_TTL];
        let token = granted(&sites.proxies[number % 2].command(&words).await).token;
        token.rsplit('.').next().map(str::to_owned)
    };
    assert_eq!(join_all((0..40).map(&take)).await.into_iter().collect::<BTreeSet<_>>().len(), 40);
}

#[apply(simulated)]
async fn idle_waiters_share_their_polls_and_notices() {
    const LOCKS: u64 = 100;
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses())).await;
    let mut waiters = Vec::new();
    for key in (0..LOCKS).map(|number| number.to_string()) {
        granted(&proxy.command(&["RLOCK", &key, LONGEST_TTL]).await);
        waiters.push(Contender::waiter(&proxy, PLAIN, &key).await);
    }

    let is_quiet = async || {
        let [polls, attempts, notices] = fleet[0].calls_of(["mget", "pttl", "publish"]).await;
        eventually(async || fleet[0].calls_of(["mget"]).await[0] >= polls + 3, "three polls").await;
        fleet[0].calls_of(["pttl", "publish"]).await.iter().sum::<u64>() - attempts - notices < LOCKS / 2
    };
    eventually(is_quiet, "the waiters to back off").await;

    for server in fleet.iter() {
        server.del("7").await;
    }
    assert!(waiters[7].is_granted().await);
}

#[tokio::test]
async fn the_status_page_names_the_holder_behind_another_proxys_waiter() {
    let mut sites = one_site().await;
    sites.add_proxies(PROXY, 2, |options| patiently(options).set("admin.listen", "127.0.0.1:0")).await;
    let _both = standby(&sites.proxies[0], PLAIN, &sites.proxies[1]).await;
    let _second = Contender::waiter(&sites.proxies[1], PLAIN, "job").await;

    for proxy in &sites.proxies {
        get_until(&admin_address(proxy).await, "/locks", |page| page.body.contains(r#""owner":"web-1""#)).await;
    }
}
