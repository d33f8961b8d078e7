//! Lock commands leave an application's keys on the primaries as they are.

use support::{Fleet, Kind, Server, Value};

use crate::common::{LONGEST_TTL, counted, granted, patient, settled, start};

const VALUES: [&str; 7] = [
    "SET key text",
    "RPUSH key a b",
    "SADD key a b",
    "HSET key a b",
    "XADD key 1-1 a b",
    "ZADD key 1 a 2 b",
    "ZADD key 4102444800000 due",
];
const MODES: [&str; 8] =
    ["", "FENCE", "OWNER me TAKEOVER", "SESSION", "WAIT 5", "SHARED", "SHARED SESSION", "PERMITS 99"];

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

async fn state(server: &Server, key: &str) -> [Value; 2] {
    [server.command(&["DUMP", key]).await, server.command(&["PEXPIRETIME", key]).await]
}

#[tokio::test]
async fn no_lock_command_changes_a_key_of_any_type() {
    for &kind in Kind::all() {
        let fleet = Fleet::start(kind, 3).await;
        let proxy = start(patient(fleet.addresses()).set("attempts", 1)).await;
        let mut client = proxy.connect().await;
        let token = granted(&client.call(&["RLOCK", "other", LONGEST_TTL]).await).token;
        for (number, (value, expires)) in
            VALUES.into_iter().flat_map(|value| [(value, false), (value, true)]).enumerate()
        {
            let key = format!("data:{number}");
            for server in fleet.iter() {
                assert!(!server.command(&words(&value.replace("key", &key))).await.is_error());
                if expires {
                    server.command(&["EXPIRE", &key, "600"]).await;
                }
            }
            let before = state(&fleet[0], &key).await;
            let mut commands = vec!["RLOCKS".to_owned()];
            commands.extend(
                MODES.iter().flat_map(|mode| ["RLOCK", "RMLOCK 1"].map(|name| format!("{name} {key} 60000 {mode}"))),
            );
            for token in [&token, &format!("{token}.shared"), "a"] {
                commands.extend(["REXTEND", "RMEXTEND 1"].map(|name| format!("{name} {key} {token} 60000 WITHIN 900")));
                commands.extend(["RUNLOCK", "RMUNLOCK 1"].map(|name| format!("{name} {key} {token}")));
            }
            // A string with an expiry is what a Redlock library's lock looks like, which an operator may break.
            if let Some(holder @ Value::Bulk(_)) = client.call(&["RINSPECT", &key]).await.field("holder")
                && !(expires && value.starts_with("SET"))
            {
                commands.push(format!("RBREAK {key} {}", holder.text()));
            }
            for command in commands {
                client.call(&words(&command)).await;
                settled(&proxy).await;
                assert_eq!(state(&fleet[0], &key).await, before, "{kind}: {value}, {command}");
            }
        }
    }
}

#[tokio::test]
async fn a_repair_adds_no_reader_to_an_applications_sorted_set() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses())).await;
    fleet[0].command(&["ZADD", "scores", "1", "a"]).await;
    let (mut client, before) = (proxy.connect().await, state(&fleet[0], "scores").await);
    granted(&client.call(&["RLOCK", "scores", "3000", "SHARED", "SESSION"]).await);
    counted(&proxy, "session_renewals", 1).await;
    assert_eq!(state(&fleet[0], "scores").await, before);
}

#[tokio::test]
async fn a_key_without_an_expiry_stops_no_refill() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses())).await;
    for (number, value) in VALUES.iter().enumerate() {
        fleet[0].command(&words(&value.replace("key", &format!("data:{number}")))).await;
    }
    fleet[1].restart().await;
    fleet[1].command(&["SET", "own", "1"]).await;
    counted(&proxy, "refills", 1).await;
    assert!(fleet[1].exists("own").await && fleet[1].command(&["KEYS", "data:*"]).await.items().is_empty());
}

/// Such data is no rival, so it must not keep a request undecided.
#[tokio::test]
async fn a_key_of_any_type_refuses_a_lock() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses())).await;
    for (number, value) in VALUES.into_iter().enumerate() {
        let key = format!("data:{number}");
        for server in fleet.iter() {
            assert!(!server.command(&words(&value.replace("key", &key))).await.is_error());
        }
        for mode in ["", " SHARED", " WAIT 1"] {
            let reply = proxy.command(&words(&format!("RLOCK {key} 60000{mode}"))).await;
            assert!(reply.is_null(), "{value},{mode}: {reply:?}");
        }
    }
}
