//! `redlock-proxy break` names the holders of a lock, and breaks the chosen ones.

use support::{Fleet, Kind, Server, ServerOptions, Value, eventually};

use super::completeness::take_all;
use super::{field, run};
use crate::common::{LONGEST_TTL, granted, patient, start};

#[tokio::test]
async fn break_lists_all_holders_and_says_what_remains() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses())).await;
    let address = proxy.address();

    for (key, kind) in [("read", "SHARED"), ("pool", "PERMITS 3")] {
        let requests = ["ann", "ben", "cy"].map(|owner| format!("RLOCK {key} {LONGEST_TTL} {kind} OWNER {owner}"));
        take_all(&mut proxy.connect().await, &requests).await;
        let breaking = async |options: &[&str]| run(&[&["break", key, "--via", &address], options].concat()).await;
        let holders = async || field(&proxy.command(&["RINSPECT", key]).await, "holders");

        let (code, table, _) = breaking(&[]).await;
        assert!(code == Some(1) && table.contains("1 lock with 3 holders."), "{table}");
        let oldest = table.lines().find(|line| line.contains(" ann ")).and_then(|line| line.split_whitespace().nth(2));
        let only_oldest = ["--yes", "--holder", oldest.expect("its ID")];

        let (code, stdout, _) = breaking(&only_oldest).await;
        assert!(code == Some(0) && stdout.contains("1 broken") && stdout.ends_with("has 2 holders.\n"), "{stdout}");
        assert_eq!(breaking(&only_oldest).await.0, Some(1));
        assert_eq!(holders().await, Value::Integer(2));

        let (code, stdout, _) = breaking(&["--yes"]).await;
        assert!(code == Some(0) && stdout.contains("2 broken") && !stdout.contains(" ann "), "{stdout}");
        assert_eq!(holders().await, Value::Integer(0));

        // An ID from an old listing does not hit the only holder.
        take_all(&mut proxy.connect().await, &requests[..1]).await;
        assert_eq!(breaking(&only_oldest).await.0, Some(1));
        assert_eq!(holders().await, Value::Integer(1));
    }
}

#[tokio::test]
async fn break_counts_the_waiters_of_other_proxies() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let (here, there) = (start(patient(fleet.addresses())).await, start(patient(fleet.addresses())).await);
    granted(&here.command(&["RLOCK", "job", LONGEST_TTL]).await);
    let mut waiter = there.connect().await;
    waiter.send(&["RLOCK", "job", LONGEST_TTL, "WAIT", "60000"]).await;

    let shows_waiter = async || run(&["break", "job", "--via", &here.address()]).await.1.contains("waiting   1\n");
    eventually(shows_waiter, "the other proxy's notice").await;
}

#[tokio::test]
async fn an_adopted_lock_keeps_its_id_when_it_is_renewed() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let upstream = Server::start(Kind::any(), ServerOptions::default()).await;
    let proxy = start(patient(fleet.addresses()).set("upstream", upstream.address()).set("adopt", "job")).await;
    let mut client = proxy.connect().await;
    assert_eq!(client.call(&["SET", "job", "value", "NX", "PX", "50000"]).await, Value::ok());
    let holder = field(&client.call(&["RINSPECT", "job"]).await, "holder").text();

    assert_eq!(client.call(&["PEXPIRE", "job", "60000"]).await, Value::Integer(1));
    assert_eq!(run(&["break", "job", "--yes", "--holder", "me", "--via", &proxy.address()]).await.0, Some(64));
    assert_eq!(run(&["break", "job", "--yes", "--holder", &holder, "--via", &proxy.address()]).await.0, Some(0));
    assert!(client.call(&["GET", "job"]).await.is_null());
}
