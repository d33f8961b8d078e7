//! No sequence of commands makes a client another user of the upstream, or takes an adopted lock past the proxy.

use std::time::Duration;

use futures_util::future::join_all;
use support::{Fleet, Kind, Proxy, Value, eventually};
use tokio::time::sleep;

use crate::common::{Random, granted, patient, start};

/// Requests that change how the proxy reads a connection.
const REQUESTS: [&str; 17] = [
    "RESET",
    "RESET",
    "SYNC",
    "PSYNC ? -1",
    "MONITOR",
    "CLIENT REPLY SKIP",
    "CLIENT REPLY OFF",
    "CLIENT REPLY ON",
    "MULTI",
    "EXEC",
    "SUBSCRIBE a b",
    "HELLO 3",
    "AUTH team hidden",
    "AUTH default any",
    "*1\r\n$4\r\nPINGxx",
    "REPLCONF ACK 0",
    "EVAL 'local t = {} for i = 1, 999 do t = {t} end return t' 0",
];

/// Returns a proxy, and its primary and upstream. Only the upstream's default user may write the key `forbidden`.
async fn site(rights: &str) -> (Proxy, Fleet) {
    let fleet = Fleet::start(Kind::Redis, 2).await;
    let user = format!("ACL SETUSER app on >secret ~lock:* &* {rights}");
    assert_eq!(fleet[1].command(&user.split(' ').collect::<Vec<_>>()).await, Value::ok());
    let users = "[{name: team, password: hidden, lock: ['*'], relay: true}, \
                 {name: default, password: hidden, lock: ['*'], relay: true}]";
    let options = patient([fleet[0].address()]).set("users", users).known_password("hidden").set("adopt", "lock:*");
    (start(options.set("upstream", format!("redis://app:secret@{}", fleet[1].address()))).await, fleet)
}

#[tokio::test]
async fn generated_sequences_stay_within_the_users_rights() {
    for rights in ["+@all", "+@all -@admin"] {
        let (proxy, fleet) = site(rights).await;
        let play = async |seed: u64| {
            let (mut client, mut random) = (proxy.connect().await, Random::stream(seed, 0));
            let mut requests: Vec<String> =
                (0..random.between(1, 5)).map(|_| random.pick(&REQUESTS).to_owned()).collect();
            requests.extend(random.percent(50).then(|| "RESET".to_owned()));
            requests.extend(random.percent(50).then(|| "AUTH team hidden".to_owned()));
            let name = format!("{:?}", requests.join(", "));
            requests.extend([format!("SADD forbidden {name}"), format!("SET lock:a {name} NX PX 60000")]);
            for request in requests {
                let _ = client.try_send_raw(request + "\r\n").await;
                if random.percent(50) {
                    sleep(Duration::from_millis(10)).await;
                }
            }
            sleep(Duration::from_millis(50)).await;
        };
        for batch in 0..20 {
            join_all((50 * batch..50 * (batch + 1)).map(&play)).await;
        }
        eventually(async || fleet[0].exists("lock:a").await, "some client to get its lock").await;
        assert_eq!(fleet[1].command(&["SMEMBERS", "forbidden"]).await.items(), []);
        let on_upstream = fleet[1].get("lock:a").await;
        assert!(on_upstream.as_ref().is_none_or(|it| it.starts_with("redlock-proxy:shadow")), "{on_upstream:?}");
    }
}

#[tokio::test]
async fn a_refused_sync_changes_nothing_and_a_skipped_reset_logs_out() {
    let (proxy, _fleet) = site("+@all -@admin").await;
    let mut client = proxy.connect().await;
    client.send_raw("SYNC\r\nRLOCK job 60000\r\n").await;
    assert!(client.read_reply().await.is_error_with("NOPERM"));
    granted(&client.read_reply().await);
    client.send_raw("CLIENT REPLY SKIP\r\nRESET\r\n").await;
    assert!(client.call(&["ACL", "WHOAMI"]).await.is_error_with("NOAUTH"));
    assert_eq!(client.call(&["AUTH", "team", "hidden"]).await, Value::ok());
    assert_eq!(client.call(&["ACL", "WHOAMI"]).await, Value::bulk("app"));
}
