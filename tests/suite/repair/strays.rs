//! Records that outlast their locks are deleted.

use futures_util::future::join_all;
use support::{Kind, Value, eventually};

use super::{Held, LOCKS, Set, key_of};
use crate::common::{every_primary_holds, granted, no_primary_holds};

/// Every kind of lock but the session lock, which its proxy would renew.
async fn unrenewed_locks(set: &Set) -> Vec<Held> {
    let kinds = LOCKS.into_iter().filter(|(name, _)| *name != "session");
    let locks = join_all(kinds.map(|lock| Held::take(&set.proxies[0], lock))).await;
    join_all(locks.iter().map(|lock| lock.is_everywhere(&set.fleet))).await;
    locks
}

/// Leaves the lock's record on the last primary only.
async fn expire_on_a_quorum(set: &Set, name: &str) {
    for primary in 0..2 {
        assert!(set.fleet[primary].del(key_of(name)).await);
    }
}

#[apply(simulated)]
async fn the_check_before_a_restart_deletes_every_kind_of_stray() {
    let set = Set::start(Kind::any()).await;
    let locks = unrenewed_locks(&set).await;
    for lock in &locks {
        expire_on_a_quorum(&set, lock.name).await;
    }

    let is_ready = async || set.proxies[1].command(&["RPRIMARIES", "CHECK"]).await.items().is_empty();
    eventually(is_ready, "the check to pass").await;
    for lock in &locks {
        assert_eq!(set.fleet.holding(key_of(lock.name)).await, 0, "{}", lock.name);
    }
}

/// The last primary has run the `SET` late.
#[apply(simulated)]
async fn a_record_that_outlasts_its_lock_goes_when_that_expires() {
    let set = Set::start(Kind::any()).await;
    let token = granted(&set.proxies[0].command(&["RLOCK", "job", "12000"]).await).token;
    every_primary_holds(&set.fleet, "job", &token).await;
    set.fleet[2].command(&["PEXPIRE", "job", "3600000"]).await;

    let is_ready = async || set.proxies[1].command(&["RPRIMARIES", "CHECK"]).await.items().is_empty();
    eventually(is_ready, "the check to pass").await;
    assert_eq!(set.fleet.holding("job").await, 0);
}

#[apply(simulated)]
async fn a_record_that_outlasts_a_held_lock_forbids_a_restart() {
    let set = Set::start(Kind::any()).await;
    let proxy = &set.proxies[0];
    let token = granted(&proxy.command(&["RLOCK", "job", "40000"]).await).token;
    every_primary_holds(&set.fleet, "job", &token).await;
    set.fleet[2].command(&["PEXPIRE", "job", "55000"]).await;

    let obstacles = format!("{:?}", proxy.command(&["RPRIMARIES", "CHECK"]).await);
    assert!(obstacles.contains("outlast their locks"), "{obstacles}");

    assert!(!proxy.command(&["REXTEND", "job", &token, "60000"]).await.is_null());
    assert_eq!(proxy.command(&["RPRIMARIES", "CHECK"]).await.items(), []);
}

#[apply(simulated)]
async fn a_client_that_keeps_renewing_does_not_keep_its_stray() {
    let set = Set::start(Kind::any()).await;
    let token = granted(&set.proxies[0].command(&["RLOCK", "job", "60000"]).await).token;
    every_primary_holds(&set.fleet, "job", &token).await;
    expire_on_a_quorum(&set, "job").await;

    let is_gone = async || {
        for proxy in &set.proxies {
            assert!(proxy.command(&["REXTEND", "job", &token, "60000"]).await.is_null());
        }
        set.fleet.holding("job").await == 0
    };
    eventually(is_gone, "the stray to be deleted").await;
}

#[apply(simulated)]
async fn the_check_spares_a_copy_of_a_held_token_that_outlasts_its_namesakes() {
    let set = Set::start(Kind::any()).await;
    let proxy = &set.proxies[0];
    let token = granted(&proxy.command(&["RLOCK", "job", "60000"]).await).token;
    every_primary_holds(&set.fleet, "job", &token).await;
    set.fleet[0].command(&["SET", "last", &token, "EX", "86400"]).await;
    for primary in 1..3 {
        set.fleet[primary].command(&["SET", "last", "none", "EX", "3600"]).await;
    }

    let obstacles = format!("{:?}", proxy.command(&["RPRIMARIES", "CHECK"]).await);
    assert!(!obstacles.contains("outlast"), "{obstacles}");
    assert_eq!(set.fleet[0].command(&["GET", "last"]).await, Value::bulk(token));
}

#[apply(simulated)]
async fn a_lost_renewal_leaves_no_record() {
    let set = Set::start(Kind::any()).await;
    let token = granted(&set.proxies[0].command(&["RLOCK", "job", "60000"]).await).token;
    every_primary_holds(&set.fleet, "job", &token).await;
    expire_on_a_quorum(&set, "job").await;

    assert!(set.proxies[1].command(&["REXTEND", "job", &token, "60000"]).await.is_null());
    no_primary_holds(&set.fleet, "job").await;
}

#[apply(simulated)]
async fn a_lost_renewal_deletes_no_key_without_an_expiry() {
    let set = Set::start(Kind::any()).await;
    let proxy = &set.proxies[0];
    let token = granted(&proxy.command(&["RLOCK", "job", "60000"]).await).token;
    set.fleet[2].command(&["SET", "copy", &token]).await;
    set.fleet[2].command(&["SET", "stray", &token, "PX", "60000"]).await;

    for key in ["copy", "stray"] {
        assert!(proxy.command(&["REXTEND", key, &token, "60000"]).await.is_null());
    }
    no_primary_holds(&set.fleet, "stray").await;
    assert_eq!(set.fleet[2].command(&["GET", "copy"]).await, Value::bulk(token));
}
