//! SIGHUP applies the reloadable settings, and an invalid configuration changes nothing.

use std::fs;
use std::os::unix::net::UnixDatagram;

use support::{Fleet, Kind, Proxy, ProxyOptions, Server, ServerOptions, Value, eventually, shared, unique_key};
use tempfile::TempDir;

use crate::common::texts::{error, logged};
use crate::common::{granted, patient, start, voters};

/// A proxy with a configuration file, and the file's folder.
struct Configured {
    proxy: Proxy,
    folder: TempDir,
}

impl Configured {
    async fn start(text: &str, options: ProxyOptions) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("redlock.yaml");
        fs::write(&file, text).expect("the write succeeds");
        let proxy = start(options.argument("--config").argument(file.display().to_string())).await;
        Self { proxy, folder }
    }

    /// Replaces the file's contents, sends SIGHUP, and waits until the log contains `expected_log`. Returns the new
    /// log output.
    async fn reload(&self, text: &str, expected_log: &str) -> String {
        fs::write(self.folder.path().join("redlock.yaml"), text).expect("the write succeeds");
        let before = self.proxy.log().len();
        self.proxy.hang_up();
        eventually(
            async || self.proxy.log()[before..].contains(expected_log),
            format_args!("the log to contain {expected_log}"),
        )
        .await;
        self.proxy.log()[before..].to_owned()
    }
}

#[tokio::test]
async fn sighup_changes_max_long_ttl_for_new_connections() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let configured = Configured::start("max_long_ttl_ms: 60000\n", patient(fleet.addresses())).await;
    let proxy = &configured.proxy;
    let refused = |most| Value::error(error::above_max_ttl("rlock", 4, most));
    assert_eq!(proxy.command(&["RLOCK", "job", "300000"]).await, refused(60_000));

    let logged = configured.reload("max_long_ttl_ms: 300000\n", logged::RELOADED).await;
    assert!(logged.contains("changed=\"max_long_ttl_ms\"") && !logged.contains("WARN"), "{logged}");
    let lock = granted(&proxy.command(&["RLOCK", "job", "300000"]).await);

    configured.reload("max_long_ttl_ms: 5000\n", logged::RELOADED).await;
    assert_eq!(proxy.command(&["RLOCK", "other", "300000"]).await, refused(5_000));
    assert_eq!(proxy.command(&["RUNLOCK", "job", &lock.token]).await, Value::Integer(1));
}

async fn stored_max_ttl(proxy: &Proxy) -> i64 {
    proxy.command(&["RPRIMARIES"]).await.items()[0].field("max_ttl_ms").expect("a marker").integer()
}

#[tokio::test]
async fn sighup_raises_max_ttl() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let configured = Configured::start("attempts: 3\n", patient(fleet.addresses())).await;
    let logged = configured.reload("max_ttl_ms: 300000\n", logged::RELOADED).await;
    assert!(logged.contains("changed=\"max_ttl_ms\""), "{logged}");
    eventually(async || stored_max_ttl(&configured.proxy).await == 300_000, "the raise").await;
}

#[tokio::test]
async fn sighup_says_why_a_raised_max_ttl_has_no_effect() {
    let fleet = shared(Kind::any(), 3).await;
    let plain = || patient(fleet.addresses());
    for (options, reason) in [
        (plain().set("max_ttl_ms", 60_000), "because --set max_ttl_ms overrides it"),
        (plain().environment("REDLOCK_PROXY_MAX_TTL_MS", "60000"), "because REDLOCK_PROXY_MAX_TTL_MS overrides it"),
        (plain(), "require a restart keys=\"max_ttl_ms, fence_retention_ms\""),
    ] {
        let configured = Configured::start("fence_retention_ms: 60000\n", options).await;
        configured.reload("max_ttl_ms: 300000\nfence_retention_ms: 300000\n", reason).await;
        assert_eq!(stored_max_ttl(&configured.proxy).await, 60_000);
    }
}

#[tokio::test]
async fn sighup_changes_limits_and_log_while_locks_are_held() {
    let fleet = shared(Kind::any(), 3).await;
    let configured = Configured::start("limits: {waiters: 1}\n", patient(fleet.addresses())).await;
    let proxy = &configured.proxy;
    let (mut client, key) = (proxy.connect().await, unique_key("reloaded"));
    let lock = granted(&client.call(&["RLOCK", &key, "60000"]).await);
    let mut waiters = [proxy.connect().await, proxy.connect().await, proxy.connect().await];
    waiters[0].send(&["RLOCK", &key, "60000", "WAIT", "60000"]).await;
    eventually(async || proxy.counter("waiters").await == 1, "a waiter").await;
    let full = waiters[1].call(&["RLOCK", &key, "60000", "WAIT", "60000"]).await;
    assert!(full.is_error(), "{full:?}");

    let text = "limits: {waiters: 2, key_bytes: 100}\nlog: {level: debug}\nrbreak: false\nattempts: 7\n";
    let logged = configured.reload(text, "require a restart").await;
    assert!(
        logged.contains(logged::RELOADED) && logged.contains("rbreak, limits.key_bytes, limits.waiters, log.level"),
        "{logged}"
    );
    assert!(logged.contains("keys=\"attempts\""), "{logged}");
    waiters[1].send(&["RLOCK", &key, "60000", "WAIT", "60000"]).await;
    eventually(async || proxy.counter("waiters").await == 2, "a second waiter").await;
    let mut newcomer = proxy.connect().await;
    assert!(newcomer.call(&["RLOCK", &"x".repeat(101), "1000"]).await.is_error_with(&error::key_too_long(100)));
    assert!(newcomer.call(&["RBREAK", &key, "0123456789ab"]).await.is_error_with(error::RBREAK_OFF));
    assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
    proxy.wait_for_log("DEBUG").await;
}

#[tokio::test]
async fn invalid_configuration_is_rejected_entirely() {
    let fleet = shared(Kind::any(), 3).await;
    let configured = Configured::start("limits: {key_bytes: 50}\n", patient(fleet.addresses())).await;
    let logged = configured.reload("limits: {key_bytes: 10}\nattempts: many\n", "keeping the previous one").await;
    assert!(logged.contains("redlock.yaml:2: attempts: `many` is not an integer"), "{logged}");
    let mut client = configured.proxy.connect().await;
    let key = unique_key("refused-whole");
    let lock = granted(&client.call(&["RLOCK", &key, "30000"]).await);
    assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
}

#[tokio::test]
async fn passwords_change_for_clients_and_primaries() {
    let server = Server::start(Kind::any(), ServerOptions::default()).await;
    let set = async |password: &str| server.command(&["CONFIG", "SET", "requirepass", password]).await;
    set("first").await;
    let text = |password: &str| {
        let address = server.address();
        format!("primaries: [{{address: '{address}', password: {password}}}]\nauth: {{password: {password}}}\n")
    };
    let options = patient(Vec::<String>::new()).known_password("first");
    let configured = Configured::start(&text("first"), options).await;
    let mut connected = configured.proxy.connect().await;

    let mut operator = server.connect().await;
    operator.call(&["AUTH", "first"]).await;
    operator.call(&["CONFIG", "SET", "requirepass", "second"]).await;
    let logged = configured.reload(&text("second"), logged::RELOADED).await;
    assert!(logged.contains("primaries, auth.password") && !logged.contains("second"), "{logged}");
    // Existing client connections stay authenticated. New connections, to the proxy and to the primary, use the new
    // password.
    support::servers::kill_other_clients(&mut operator).await;
    let mut client = support::ByteClient::connect(configured.proxy.address()).await;
    assert!(client.call(&["AUTH", "first"]).await.is_error_with("WRONGPASS"));
    assert_eq!(client.call(&["AUTH", "second"]).await, Value::simple("OK"));
    let votes = async || matches!(connected.call(&["RLOCK", &unique_key("renewed"), "5000"]).await, Value::Array(_));
    eventually(votes, "the primary to vote again").await;
}

#[tokio::test]
async fn service_manager_is_notified_of_state_changes() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("notify");
    let manager = UnixDatagram::bind(&path).expect("a socket");
    let hear = || {
        let mut message = [0; 200];
        let length = manager.recv(&mut message).expect("a message");
        String::from_utf8_lossy(&message[..length]).into_owned()
    };
    manager.set_read_timeout(Some(support::TIMEOUT)).expect("a socket");
    let options = patient(shared(Kind::any(), 3).await.addresses());
    let proxy = start(options.environment("NOTIFY_SOCKET", path.display().to_string())).await;
    voters(&proxy, 3).await;
    assert_eq!(hear().trim(), "READY=1");
    proxy.hang_up();
    let reloading = hear();
    assert!(reloading.starts_with("RELOADING=1\nMONOTONIC_USEC="), "{reloading}");
    assert_eq!(hear().trim(), "READY=1");
    proxy.terminate();
    assert_eq!(hear().trim(), "STOPPING=1");
}

#[tokio::test]
async fn second_password_allows_password_rotation() {
    let options = patient(shared(Kind::any(), 3).await.addresses()).known_password("old");
    let configured = Configured::start("auth: {password: old}\n", options).await;
    for (auth, taken) in
        [("{password: new, second_password: old}", [true, true, false]), ("{password: new}", [false, true, false])]
    {
        assert!(configured.reload(&format!("auth: {auth}\n"), logged::RELOADED).await.contains("auth.second_password"));
        for (password, is_taken) in ["old", "new", ""].into_iter().zip(taken) {
            let mut client = support::ByteClient::connect(configured.proxy.address()).await;
            assert_eq!(client.call(&["AUTH", password]).await == Value::ok(), is_taken, "{auth}: {password}");
        }
    }
}
