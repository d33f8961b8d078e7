//! Proxies share their scripts, and compare their patterns.

use support::{Kind, Value, eventually};

use super::{RELEASE, adopting, lock, pattern_for, take, with_long_locks};
use crate::common::{ended, patient, start};

#[apply(simulated)]
async fn a_script_that_was_loaded_through_one_proxy_works_through_another() {
    let (fleet, upstream, first) = with_long_locks(Kind::any()).await;
    let early = first.command(&["SCRIPT", "LOAD", RELEASE]).await.text();
    let second = start(adopting(fleet.addresses(), &upstream)).await;
    eventually(
        async || second.command(&["EVALSHA", &early, "1", &lock(), "me"]).await == Value::Integer(0),
        "the proxies to meet",
    )
    .await;
    for (number, [loader, caller]) in [[&first, &second], [&second, &first]].into_iter().cycle().take(16).enumerate() {
        let (key, mut client) = (lock(), caller.connect().await);
        assert_eq!(take(caller, &key, "me").await, Value::ok());
        let digest =
            loader.command(&["SCRIPT", "LOAD", &format!("{RELEASE}{}\n", " ".repeat(1_000 * number))]).await.text();
        client.send(&["EVALSHA", &digest, "1", &key, "me"]).await;
        client.send(&["EVALSHA", &"0".repeat(40), "1", &key, "me"]).await;
        client.shutdown_write().await;
        assert_eq!(client.read_reply().await, Value::Integer(1));
        assert!(client.read_reply().await.is_error_with("NOSCRIPT"));
    }
    assert_eq!(first.counter("adopt_differing_proxies").await, 0);
}

#[apply(simulated)]
async fn a_proxy_without_the_pattern_is_reported_while_it_runs() {
    let (fleet, upstream, old) = with_long_locks(Kind::any()).await;
    let _locks_only = start(patient(fleet.addresses())).await;
    let patterns = format!("{},job:*", pattern_for(&upstream));
    let new = start(patient(fleet.addresses()).set("upstream", upstream.address()).set("adopt", patterns)).await;
    let line = new.wait_for_log("another proxy lacks a pattern").await;
    assert!(line.contains("job:*") && line.contains(&old.port().to_string()), "{line}");
    eventually(async || new.counter("adopt_differing_proxies").await == 1, "the proxy to be counted").await;
    old.terminate();
    ended(&old).await;
    eventually(async || new.counter("adopt_differing_proxies").await == 0, "the proxy to be forgotten").await;
}
