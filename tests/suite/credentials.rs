//! Credentials for the servers: rotated password files, missing and wrong passwords, and an empty `ACL LOG`.

use std::fs;
use std::path::Path;

use support::{
    ByteClient, Cluster, ClusterOptions, Fleet, Kind, Proxy, ProxyOptions, Server, ServerOptions, Value, eventually,
    run_program, unique_key,
};

use crate::common::texts::reason;
use crate::common::{LONGEST_TTL, PROXY, admin_address, get, granted, patient, reasons, start};

fn with_password(password: &str) -> ServerOptions {
    ServerOptions { password: Some(password.to_owned()), ..ServerOptions::default() }
}

/// Replaces the file `password` in `folder` as Kubernetes updates a Secret: by switching a symbolic link.
fn rotate(folder: &Path, password: &str) {
    let (version, link) = (folder.join(unique_key("version").replace(['/', ':'], "-")), folder.join("link"));
    fs::write(&version, format!("{password}\n")).expect("written");
    std::os::unix::fs::symlink(version, &link)
        .and_then(|()| fs::rename(link, folder.join("password")))
        .expect("linked");
}

#[tokio::test]
async fn a_rotated_password_file_is_read_again() {
    let (folder, options) = (tempfile::tempdir().expect("a folder"), with_password("first-secret"));
    let (primary, upstream) =
        tokio::join!(Server::start(Kind::any(), options.clone()), Server::start(Kind::any(), options));
    rotate(folder.path(), "first-secret");
    let file = folder.path().join("password").display().to_string();
    let entry = |server: &Server| format!("{{address: '{}', password_file: {file}}}", server.address());
    let options = patient([entry(&primary)]).environment("REDLOCK_PROXY_UPSTREAM", entry(&upstream));
    let proxy = start(options.set("auth.password_file", &file).known_password("first-secret")).await;

    rotate(folder.path(), "second-secret");
    for server in [&primary, &upstream] {
        let mut operator = server.connect().await;
        assert_eq!(operator.call(&["ACL", "SETUSER", "default", "resetpass", ">second-secret"]).await, Value::ok());
        // Dragonfly closes connections only by their id.
        let own = operator.call(&["CLIENT", "ID"]).await.integer().to_string();
        let clients = operator.call(&["CLIENT", "LIST"]).await.text();
        for id in clients.split_whitespace().filter_map(|field| field.strip_prefix("id=")).filter(|id| *id != own) {
            operator.call(&["CLIENT", "KILL", "ID", id]).await;
        }
    }
    proxy.wait_for_log("password reloaded").await;
    let mut client = ByteClient::connect(proxy.address()).await;
    assert!(client.call(&["AUTH", "first-secret"]).await.is_error_with("WRONGPASS"));
    assert_eq!(client.call(&["AUTH", "second-secret"]).await, Value::ok());
    let locks = async || matches!(client.call(&["RLOCK", &unique_key("rotated"), LONGEST_TTL]).await, Value::Array(_));
    eventually(locks, "the primary to vote again").await;
    assert_eq!(client.call(&["SET", "key", "value"]).await, Value::ok());
    assert!(!proxy.log().contains("-secret"), "{}", proxy.log());
}

#[tokio::test]
async fn a_newline_in_a_secret_is_warned_of_at_start_and_in_check() {
    let server = Server::start(Kind::any(), ServerOptions::default()).await;
    assert_eq!(server.command(&["ACL", "SETUSER", "app", "on", ">Xy7k", "~*", "&*", "+@all"]).await, Value::ok());
    let (name, url) = ("REDLOCK_PROXY_PRIMARIES", format!("redis://app:Xy7k\n@{}", server.address()));
    let warning = "REDLOCK_PROXY_PRIMARIES: primaries[0]: its password contains a line end";
    let check = run_program(PROXY, &["check"], &[(name, &url)]).await;
    assert!(check.status.success() && String::from_utf8_lossy(&check.stderr).contains(warning), "{check:?}");
    let proxy = Proxy::start(PROXY, ProxyOptions::default().environment(name, url).password("own")).await;
    proxy.wait_for_log(warning).await;
    proxy.wait_for_log(reason::AUTH_FAILED).await;
}

#[tokio::test]
async fn missing_wrong_and_needless_passwords_are_told_apart() {
    for &kind in Kind::all() {
        let guarded = Fleet::start_with(kind, 2, with_password("right")).await;
        let open = Server::start(kind, ServerOptions::default()).await;
        let with = |server: &Server| format!("redis://:other@{}", server.address());
        let options = patient([guarded[0].address(), with(&guarded[1]), with(&open)]).set("admin.listen", 0);
        let proxy = Proxy::start(PROXY, options).await;
        let (_, reasons) = reasons(&proxy.command(&["RLOCK", "job", LONGEST_TTL]).await);
        assert_eq!(reasons[0].1, reason::NO_PASSWORD);
        assert_eq!(reasons[1].1, reason::AUTH_FAILED);
        // Dragonfly accepts any password if it has none.
        if kind != Kind::Dragonfly {
            assert_eq!(reasons[2].1, "authentication failed: it has no password, but one is configured");
        }
        let metrics = get(&admin_address(&proxy).await, "/metrics").await.body;
        let is_counted = |line: &&str| line.contains("\"authentication_failed\"") && !line.ends_with(" 0");
        assert!(metrics.lines().filter(is_counted).any(|line| line.contains(&guarded[0].address())), "{metrics}");
        assert!(!proxy.log().contains("not subscribed"), "{}", proxy.log());
    }
}

/// Creates the user `name` on `server` with the ACL rules that the manual gives for it, followed by `more`.
async fn create_documented_user(server: &Server, name: &str, more: &[&str]) -> String {
    let page = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/operating.md")).expect("it exists");
    let page = page.replace("\\\n>", "");
    let rules = page.lines().find_map(|line| line.split_once(&format!("ACL SETUSER {name} "))).expect("the command").1;
    let rules = rules.split_whitespace().map(|rule| rule.trim_matches('\'')).chain([">secret"]);
    // The manual's notes for Dragonfly.
    let is_dragonfly = server.kind() == Kind::Dragonfly;
    let rules = rules.filter(|rule| !(is_dragonfly && rule.contains('|'))).chain(is_dragonfly.then_some("+delex"));
    let command: Vec<&str> = ["ACL", "SETUSER", name].into_iter().chain(rules).chain(more.iter().copied()).collect();
    assert_eq!(server.command(&command).await, Value::ok(), "{command:?}");
    format!("redis://{name}:secret@{}", server.address())
}

/// Uses every kind of lock, and waits until the proxy has repeated its periodic checks of `primary`.
async fn exercise(proxy: &Proxy, primary: &Server) {
    let mut client = proxy.connect().await;
    for options in
        [&[][..], &["OWNER", "me", "TAKEOVER", "FENCE"], &["SHARED"], &["PERMITS", "2"], &["SESSION", "WAIT", "100"]]
    {
        let key = unique_key("rights");
        let token = client.call(&[&["RLOCK", &key, LONGEST_TTL], options].concat()).await.items()[0].text();
        assert!(client.call(&["REXTEND", &key, &token, LONGEST_TTL]).await.integer() > 0);
        assert!(!client.call(&["RINSPECT", &key]).await.is_error() && !client.call(&["RLOCKS"]).await.is_error());
        assert_eq!(client.call(&["RUNLOCK", &key, &token]).await, Value::Integer(1));
    }
    eventually(async || primary.calls("subscribe").await >= 3, "two checks of the subscription").await;
}

async fn assert_nothing_was_refused(server: &Server) {
    let log = server.command(&["ACL", "LOG"]).await;
    assert!(log.items().is_empty(), "{}: {log:?}", server.kind());
}

#[tokio::test]
async fn with_the_documented_acl_no_server_refuses_anything() {
    for &kind in Kind::all() {
        let (fleet, upstream) = tokio::join!(Fleet::start(kind, 3), Server::start(kind, ServerOptions::default()));
        let mut primaries = Vec::new();
        for index in 0..3 {
            primaries.push(create_documented_user(&fleet[index], "redlock", &[]).await);
        }
        let options = patient(primaries).set("probe_interval_ms", 100).set("max_ttl_ms", 86_400_000);
        let options = options.set("upstream", create_documented_user(&upstream, "app", &[]).await);
        let proxy = start(options.password("own")).await;
        exercise(&proxy, &fleet[0]).await;
        granted(&proxy.command(&["RLOCK", "job", LONGEST_TTL]).await);
        eventually(async || fleet.holding("job").await == 3, "every primary to hold the lock").await;
        assert_eq!(fleet[0].command(&["FLUSHALL"]).await, Value::ok());
        eventually(async || fleet[0].exists("job").await, "the refill").await;
        for server in [&fleet[0], &fleet[1], &fleet[2], &upstream] {
            assert_nothing_was_refused(server).await;
        }
    }
}

#[tokio::test]
async fn with_the_documented_acl_a_cluster_refuses_nothing() {
    let cluster = Cluster::start_with(Kind::Redis, 2, 0, ClusterOptions::default()).await;
    let more = ["&{redlock:*", "+cluster|slots", "+cluster|info", "+cluster|getkeysinslot"];
    let seed = create_documented_user(&cluster[0], "redlock", &more).await;
    create_documented_user(&cluster[1], "redlock", &more).await;
    let proxy =
        start(patient::<&str>([]).argument("--cluster").argument(seed).set("probe_interval_ms", 100).password("own"))
            .await;
    exercise(&proxy, &cluster[0]).await;
    proxy.wait_for_log("cluster-require-full-coverage").await;
    assert_nothing_was_refused(&cluster[0]).await;
    assert_nothing_was_refused(&cluster[1]).await;
}
