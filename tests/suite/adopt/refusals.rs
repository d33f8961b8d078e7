//! Commands on an adopted key that are not lock operations are refused by name, and never reach the upstream.

use support::{Kind, Value, unique_key};

use super::{Front, lock, take};
use crate::common::texts::error;

mod warnings;

#[tokio::test]
async fn non_lock_commands_are_refused_and_never_relayed() {
    for &kind in Kind::all() {
        let Front { upstream, proxy, .. } = Front::start(kind).await;
        let (key, data) = (lock(), unique_key("data"));
        let mut client = proxy.connect().await;
        client.call(&["SET", &data, "v"]).await;
        let refused: [&[&str]; 11] = [
            &["SET", &key, "v"],
            &["INCR", &key],
            &["LPUSH", &key, "v"],
            &["MSET", &data, "w", &key, "v"],
            &["RENAME", &data, &key],
            &["COPY", &data, &key],
            &["WATCH", &key, &data],
            &["EVAL", "return redis.call('set', KEYS[1], 'v')", "1", &key],
            &["EVAL", "return redis.call('hset', KEYS[1], 'f', 'v')", "1", &key],
            &["SORT", &data, "STORE", &key],
            &["BITOP", "NOT", &key, &data],
        ];
        for command in refused {
            let answer = client.call(command).await;
            let text = match &answer {
                Value::Error(text) => text,
                other => panic!("{command:?}: {other:?}"),
            };
            assert!(text.contains(&key) && text.contains("adopt"), "{command:?}: {text}");
        }
        assert!(!upstream.exists(&key).await);
        assert_eq!(client.call(&["GET", &data]).await, Value::bulk("v"));
        // Scripts are still loaded on the upstream, and run there if they name no adopted key.
        let digest = client.call(&["SCRIPT", "LOAD", "return redis.call('get', KEYS[1])"]).await.text();
        assert_eq!(client.call(&["EVALSHA", &digest, "1", &data]).await, Value::bulk("v"));
    }
}

#[tokio::test]
async fn each_kind_of_refusal_is_counted_and_logged_once() {
    let Front { upstream, proxy, .. } = Front::start(Kind::any()).await;
    let (key, held, large) = (lock(), lock(), "x".repeat(4_056));
    let long_key = format!("{key:x<4097}");
    proxy.command(&["RLOCK", &held, "50000"]).await.items();
    let served = proxy.counter("adopted_commands").await;
    let not_run = error::not_run("INCR");
    let ways: [(&[&str], &str, &str); 8] = [
        (&["SET", &key, "secret", "NX", "EX", "3000000"], &key, "ask for a shorter lock"),
        (&["SET", &key, "secret", "NX"], &key, "give the lock an expiry"),
        (&["SET", &key, &large, "NX", "EX", "9"], &key, "at most 4055 bytes"),
        (&["SET", &long_key, "secret", "NX", "EX", "9"], &key, "`limits.key_bytes`"),
        (&["SETEX", &held, "9", "you"], &held, "take it with NX"),
        (&["EVAL", "while true do end", "1", &key, "secret"], &key, "`while`"),
        (&["EVAL", &"(".repeat(16_000), "1", &key], &key, "nested"),
        (&["INCR", &key], &key, &not_run),
    ];
    for (command, ..) in ways.iter().flat_map(|way| [way, way]) {
        assert!(proxy.command(command).await.is_error_with(error::REFUSED), "{command:?}");
    }
    assert_eq!((proxy.counter("adopted_commands").await, proxy.counter("adopted_refused").await), (served, 16));
    proxy.wait_for_log(&not_run).await;
    let log = proxy.log();
    let lines: Vec<&str> = log.lines().filter(|line| line.contains("lock code is refused")).collect();
    assert_eq!(lines.len(), ways.len(), "{lines:#?}");
    for (line, (_, key, said)) in lines.iter().zip(ways) {
        assert!(line.contains(key) && line.contains(said) && !line.contains("secret"), "{line}");
    }
    assert_eq!(upstream.command(&["DBSIZE"]).await, Value::Integer(0));
}

#[tokio::test]
async fn a_pipeline_keeps_its_order_around_adopted_locks() {
    let Front { upstream, proxy, .. } = Front::start(Kind::any()).await;
    let mut client = proxy.connect().await;
    let (key, data) = (lock(), unique_key("data"));
    let (mut bytes, mut expected) = (Vec::new(), Vec::new());
    for round in 0..50 {
        let round = round.to_string();
        for (command, reply) in [
            (&["SET", &key, &round, "NX", "PX", "50000"][..], Value::ok()),
            (&["SET", &data, &round], Value::ok()),
            (&["GET", &key], Value::bulk(&round)),
            (&["GET", &data], Value::bulk(&round)),
            (&["DEL", &key], Value::Integer(1)),
        ] {
            bytes.extend(support::resp::encode_command(command));
            expected.push(reply);
        }
    }
    client.send_raw(bytes).await;
    let replies = client.read_replies(expected.len()).await;
    assert!(upstream.get(&key).await.is_none_or(|shadow| shadow.starts_with("redlock-proxy:shadow ")));
    assert_eq!(replies, expected);
}

#[tokio::test]
async fn a_key_after_large_values_is_seen_or_the_request_refused() {
    let Front { upstream, proxy, .. } = Front::start(Kind::any()).await;
    let (key, data) = (lock(), unique_key("data"));
    let mut client = proxy.connect().await;
    let [large, too_large] = [300_000, 2_000_000].map(|length| "v".repeat(length));
    assert_eq!(client.call(&["MSET", &data, &large, "other", "v"]).await, Value::ok());
    assert!(client.call(&["MSET", &data, &large, &key, "v"]).await.is_error_with(&error::not_run("MSET")));
    assert!(
        client
            .call(&["MSET", &data, &too_large, "other", "v"])
            .await
            .is_error_with("REFUSED a request with several keys")
    );
    // Single-key commands are not subject to the size limit.
    assert_eq!(client.call(&["SET", &data, &too_large]).await, Value::ok());
    assert_eq!(client.call(&["STRLEN", &data]).await, Value::Integer(2_000_000));
    assert!(!upstream.exists(&key).await);
}

/// Checking the later keys would limit bulk loads to `limits.request_bytes`, which no release has done.
#[tokio::test]
async fn only_the_first_key_of_a_modules_command_is_checked() {
    let Front { upstream, proxy, .. } = Front::start(Kind::any()).await;
    let (key, document) = (lock(), format!("\"{}\"", "v".repeat(2_000_000)));
    assert_eq!(take(&proxy, &key, "me").await, Value::ok());
    assert!(proxy.command(&["JSON.MSET", &key, "$", "1"]).await.is_error_with(&error::not_run("JSON.MSET")));
    let relayed: [&[&str]; 3] = [
        &["JSON.MSET", "large", "$", &document, "small", "$", "1"],
        &["JSON.MGET", "small", &key, "$"],
        // At the root path, Dragonfly would replace the shadow, as it would the lock on one server.
        &["JSON.MSET", "small", "$", "2", &key, "$.field", "3"],
    ];
    for command in relayed {
        // A server without the module answers with its own error.
        assert_eq!(proxy.command(command).await, upstream.command(command).await);
    }
    assert_eq!(proxy.command(&["GET", &key]).await, Value::bulk("me"));
    assert!(take(&proxy, &key, "rival").await.is_null());
}

#[tokio::test]
async fn lock_code_that_is_not_adopted_is_shown() {
    let Front { upstream: _upstream, proxy, .. } = Front::start(Kind::any()).await;
    let mut client = proxy.connect().await;
    let key = unique_key("mutex");
    for _ in 0..3 {
        client.call(&["SET", &key, "me", "NX", "EX", "50"]).await;
    }
    client.call(&["SET", &key, "v", "EX", "50"]).await;
    take(&proxy, &lock(), "me").await;
    assert_eq!(proxy.counter("unadopted_locks").await, 3);
    proxy.wait_for_log("a lock on the upstream alone").await;
    let log = proxy.log();
    let lines: Vec<&str> = log.lines().filter(|line| line.contains("a lock on the upstream alone")).collect();
    assert!(lines.len() == 1 && lines[0].contains(&key) && lines[0].contains("SET … NX"), "{lines:#?}");
}
