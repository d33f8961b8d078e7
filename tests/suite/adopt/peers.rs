//! Proxies share their scripts.

use support::{Kind, Value, eventually};

use super::{RELEASE, adopting, lock, take, with_long_locks};
use crate::common::start;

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
}
