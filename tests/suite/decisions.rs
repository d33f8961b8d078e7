//! Debug logging of lock decisions: the request, its outcome and each primary's vote.

use support::{Kind, Proxy, Value, eventually, shared, unique_key};

use crate::common::{Rig, granted, patient, start};

const FORMATS: [&str; 2] = ["text", "json"];

/// A proxy that logs its lock decisions, in the text or the JSON log format.
struct Logging {
    format: &'static str,
    proxy: Proxy,
}

impl Logging {
    async fn start(format: &'static str) -> Self {
        let options = patient(shared(Kind::any(), 3).await.addresses());
        let proxy = start(options.set("log.level", "info,redlock_proxy=debug").set("log.format", format)).await;
        Self { format, proxy }
    }

    /// Formats `name` and `value` as the proxy under test logs them, in either its text or its JSON log format.
    fn field(&self, name: &str, value: &str) -> String {
        if self.format == "json" { format!("\"{name}\":\"{value}\"") } else { format!("{name}=\"{value}\"") }
    }

    /// Waits for the log line about the lock `key` in which the field `name` has `value`, and asserts that there is
    /// exactly one.
    async fn line(&self, key: &str, (name, value): (&str, &str)) -> String {
        let (key, word) = (self.field("key", key), self.field(name, value));
        let lines = || -> Vec<String> {
            let log = self.proxy.log();
            log.lines().filter(|line| line.contains(&key) && line.contains(&word)).map(str::to_owned).collect()
        };
        eventually(async || !lines().is_empty(), format_args!("a line with {key} and {word}")).await;
        let lines = lines();
        assert_eq!(lines.len(), 1, "{lines:#?}");
        lines[0].clone()
    }
}

#[tokio::test]
async fn each_lock_command_is_one_line_with_its_votes() {
    for format in FORMATS {
        let logging = Logging::start(format).await;
        let (mut client, key) = (logging.proxy.connect().await, unique_key("decisions"));
        let lock = granted(&client.call(&["RLOCK", &key, "30000", "OWNER", "worker:7", "TAKEOVER"]).await);
        let line = logging.line(&key, ("verdict", "granted")).await;
        assert!(line.contains(&logging.field("owner", "worker:7")), "{line}");
        assert!(line.contains("ttl_ms") && line.contains("30000") && line.contains("elapsed_us"), "{line}");
        let servers = shared(Kind::any(), 3).await;
        for server in servers.iter() {
            assert!(line.contains(&server.address()), "{line}");
        }
        let grants = line.matches(" granted").count();
        assert!((2..=3).contains(&grants), "a quorum of votes: {line}");

        assert!(client.call(&["RLOCK", &key, "30000", "OWNER", "other", "TAKEOVER"]).await.is_null());
        let line = logging.line(&key, ("verdict", "held")).await;
        assert!(line.contains(&logging.field("owner", "other")), "{line}");
        granted(&client.call(&["RLOCK", &key, "30000", "OWNER", "worker:7", "TAKEOVER"]).await);
        logging.line(&key, ("verdict", "taken over")).await;
        assert_eq!(client.call(&["REXTEND", &key, &lock.token, "30000"]).await, Value::NullBulk);
        logging.line(&key, ("verdict", "lost")).await;
        assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(0));
        logging.line(&key, ("verdict", "not held")).await;
        assert!(!logging.proxy.log().contains(&lock.token), "no line has a token");
    }
}

#[tokio::test]
async fn a_wait_is_logged_when_it_begins_and_ends() {
    for format in FORMATS {
        let logging = Logging::start(format).await;
        let (mut holder, mut waiter) = (logging.proxy.connect().await, logging.proxy.connect().await);
        let key = unique_key("decisions");
        let lock = granted(&holder.call(&["RLOCK", &key, "30000"]).await);
        waiter.send(&["RLOCK", &key, "30000", "WAIT", "60000"]).await;
        let line = logging.proxy.wait_for_log("wait begins").await;
        assert!(line.contains(&logging.field("key", &key)) && line.contains("wait_ms"), "{line}");
        assert_eq!(holder.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
        granted(&waiter.read_reply().await);
        let line = logging.line(&key, ("outcome", "granted")).await;
        assert!(line.contains("wait ends") && line.contains("waited_us"), "{line}");
    }
}

#[tokio::test]
async fn control_characters_in_logged_keys_are_escaped() {
    for format in FORMATS {
        let logging = Logging::start(format).await;
        let mut client = logging.proxy.connect().await;
        let key = format!("{}\u{1b}[31m\r\nERROR forged", unique_key("decisions"));
        let lock = granted(&client.call(&["RLOCK", &key, "30000"]).await);
        assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
        logging.proxy.wait_for_log("released").await;
        let log = logging.proxy.log();
        assert!(log.contains("ERROR forged") && !log.contains('\u{1b}'), "{log}");
        assert!(!log.lines().any(|line| line.starts_with("ERROR forged")), "{log}");
    }
}

#[tokio::test]
async fn decisions_are_not_logged_at_info() {
    let rig = Rig::shared(Kind::any(), 3).await;
    let key = unique_key("decisions");
    granted(&rig.proxy.command(&["RLOCK", &key, "30000"]).await);
    assert!(!rig.proxy.log().contains(&key), "{}", rig.proxy.log());
}

#[tokio::test]
async fn tiny_ttl_and_empty_name_are_each_logged_once() {
    let proxy = start(patient(shared(Kind::any(), 3).await.addresses())).await;
    let mut client = proxy.connect().await;
    let key = unique_key("seconds");
    // These likely mistakes, a tiny ttl and an empty name, are still executed as requested.
    client.call(&["RLOCK", &key, "30"]).await;
    client.call(&["RLOCK", &key, "99"]).await;
    let line = proxy.wait_for_log("a ttl is in milliseconds").await;
    assert!(line.contains("ttl_ms=30") && line.contains(&key) && line.contains("127.0.0.1:"), "{line}");
    for _ in 0..2 {
        if let Value::Array(lock) = client.call(&["RLOCK", "", "1000"]).await {
            client.call(&["RUNLOCK", "", &lock[0].text()]).await;
        }
    }
    proxy.wait_for_log("a lock with an empty name").await;
    let log = proxy.log();
    assert_eq!((log.matches("this is logged once").count(), log.matches("empty name").count()), (2, 1), "{log}");
}
