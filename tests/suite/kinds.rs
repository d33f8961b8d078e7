//! A name has one kind of holder, and an `OWNER` is a label.

use support::{Kind, Value, unique_key};

use crate::common::{LONGEST_TTL, Rig, granted, no_primary_holds};

const KINDS: [&[&str]; 5] = [&[], &["SHARED"], &["PERMITS", "1"], &["PERMITS", "3"], &["PERMITS", "4", "SESSION"]];

#[apply(simulated)]
async fn a_request_that_disagrees_with_the_holders_is_refused() {
    for &kind in Kind::all() {
        let rig = Rig::shared(kind, 3).await;
        for (first, second) in KINDS.iter().flat_map(|first| KINDS.map(|second| (*first, second))) {
            if first == second {
                continue;
            }
            let (key, mut holder, mut rival) =
                (unique_key("name"), rig.proxy.connect().await, rig.proxy.connect().await);
            let rlock = |options: &[&'static str]| [&["RLOCK", key.as_str(), LONGEST_TTL], options].concat();
            let held = granted(&holder.call(&rlock(first)).await);
            assert!(rival.call(&rlock(second)).await.is_null(), "{second:?} beside {first:?}");

            rival.send(&rlock(&[second, &["WAIT", "60000"]].concat())).await;
            assert_eq!(holder.call(&["RUNLOCK", &key, &held.token]).await, Value::Integer(1));
            let next = granted(&rival.read_reply().await);
            assert_eq!(rival.call(&["RUNLOCK", &key, &next.token]).await, Value::Integer(1));
            no_primary_holds(rig.fleet, &key).await;
        }
    }
}

#[apply(simulated)]
async fn an_owner_takes_over_only_with_takeover() {
    let rig = Rig::shared(Kind::any(), 3).await;
    for options in [&[][..], &["FENCE"], &["PERMITS", "1"], &["WAIT", "50"]] {
        let key = unique_key("label");
        let rlock = [&["RLOCK", &key, LONGEST_TTL, "OWNER", "host-3:4711"], options].concat();
        let first = rig.proxy.command(&rlock).await.items()[0].text();
        assert!(rig.proxy.command(&rlock).await.is_null(), "{options:?}");

        let second = rig.proxy.command(&[&rlock[..], &["TAKEOVER"]].concat()).await.items()[0].text();
        assert_eq!(rig.proxy.command(&["RUNLOCK", &key, &first]).await, Value::Integer(0));
        assert_eq!(rig.proxy.command(&["RUNLOCK", &key, &second]).await, Value::Integer(1));
    }
}

#[apply(simulated)]
async fn takeover_needs_an_owner_and_an_exclusive_record() {
    let proxy = &Rig::shared(Kind::any(), 3).await.proxy;
    for options in [&["TAKEOVER"][..], &["OWNER", "me", "SHARED", "TAKEOVER"]] {
        let reply = proxy.command(&[&["RLOCK", "job", "1000"], options].concat()).await;
        assert!(reply.is_error_with("ERR TAKEOVER needs OWNER"), "{reply:?}");
    }
}
