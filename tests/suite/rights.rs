//! The minimal ACL permissions in the manual are sufficient, and a missing one is named in the error.

use std::fs;

use support::{Feature, Kind, Proxy, Server, ServerOptions, Value, eventually, unique_key};

use crate::common::{LONGEST_TTL, PROXY, ended, granted, patient, start};

/// The ACL permissions that proxies need to notify each other of releases by Pub/Sub. Without them, locks still work,
/// and the log reports that notifications do not.
const FOR_NOTICES: [&str; 2] = ["publish", "subscribe"];

/// The commands whose ACL permissions are needed only to extend locks. Without them, RLOCK and RUNLOCK work, and
/// REXTEND fails with an error that names the missing one.
const FOR_EXTENDING: [&str; 2] = ["pttl", "pexpire"];

/// Without the ACL permission for this command everything works, but the proxy logs that it needs more commands to read
/// keys.
const FOR_LOOKUPS: &str = "mget";

/// The commands whose ACL permissions are needed only for shared locks. Without them, exclusive locks work, and shared
/// locks fail with an error that names the missing one.
const FOR_SHARING: [&str; 6] = ["zadd", "zcount", "zrange", "zrem", "zremrangebyscore", "zscore"];

/// For locks that are then extended to `LONGEST_TTL`. With equal ttls, an extension within a millisecond writes nothing.
const SHORTER_TTL: &str = "50000";

/// Returns the ACL rules that the manual gives for the proxy's user on a primary.
fn documented() -> Vec<String> {
    documented_between("ACL SETUSER redlock ", "\n> done")
}

/// Returns the manual's rules for a primary without the commands that the proxy only tries, and with each command named.
fn required() -> Vec<String> {
    let others = documented().into_iter().filter(|rule| !["+role", "+script", "+@string"].contains(&rule.as_str()));
    others.chain(["+set", "+get", "+mget", "+strlen"].map(str::to_owned)).collect()
}

/// Returns the ACL rules that the manual gives for the proxy's user on the upstream.
fn documented_upstream() -> Vec<String> {
    documented_between("ACL SETUSER app ", "\nOK")
}

fn documented_between(start: &str, end: &str) -> Vec<String> {
    let page = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/operating.md")).expect("it exists");
    let (_, line) = page.split_once(start).expect("the command");
    let (line, _) = line.split_once(end).expect("the end delimiter is present");
    // The manual passes the password on standard input.
    let line = line.replace("\\\n>", "") + " >secret";
    line.split_whitespace().map(|word| word.trim_matches('\'').to_owned()).collect()
}

async fn allow(server: &Server, user: &str, rights: &[String]) -> String {
    let mut command = vec!["ACL", "SETUSER", user];
    command.extend(rights.iter().map(String::as_str));
    assert_eq!(server.command(&command).await, Value::ok(), "{command:?}");
    format!("redis://{user}:secret@{}", server.address())
}

#[tokio::test]
async fn the_documented_rights_are_enough() {
    for &kind in Kind::all() {
        let server = Server::start(kind, ServerOptions::default()).await;
        let proxy = start(patient([allow(&server, "redlock", &documented()).await])).await;
        let (key, mut client) = (unique_key("rights"), proxy.connect().await);
        let take = ["RLOCK", &key, LONGEST_TTL, "OWNER", "me", "TAKEOVER", "FENCE"];
        granted_with_number(&client.call(&take).await);
        let token = granted_with_number(&client.call(&take).await);
        assert!(client.call(&["REXTEND", &key, &token, LONGEST_TTL]).await.integer() > 0);
        assert!(!client.call(&["RINSPECT", &key]).await.is_error());
        let shared = unique_key("rights");
        let reader = granted(&client.call(&["RLOCK", &shared, LONGEST_TTL, "SHARED"]).await);
        assert_eq!(client.call(&["RINSPECT", &shared]).await.field("holders"), Some(&Value::Integer(1)));
        assert!(client.call(&["REXTEND", &shared, &reader.token, LONGEST_TTL]).await.integer() > 0);
        assert_eq!(client.call(&["RUNLOCK", &shared, &reader.token]).await, Value::Integer(1));
        let mut waiter = proxy.connect().await;
        waiter.send(&["RLOCK", &key, LONGEST_TTL, "WAIT", "30000"]).await;
        eventually(async || proxy.counter("waiting_clients").await == 1, "a waiter").await;
        assert_eq!(client.call(&["RUNLOCK", &key, &token]).await, Value::Integer(1));
        let lock = granted(&waiter.read_reply().await);
        assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
        assert!(!proxy.log().contains("NOPERM"), "{kind}: {}", proxy.log());
    }
}

/// Returns the token of a grant, and asserts that the grant has a fencing number.
#[track_caller]
fn granted_with_number(reply: &Value) -> String {
    assert_eq!(reply.items().len(), 3, "{reply:?}");
    reply.items()[0].text()
}

#[tokio::test]
async fn a_right_that_is_missing_is_named() {
    for &kind in Kind::all() {
        let server = Server::start(kind, ServerOptions::default()).await;
        let rights = required();
        for right in rights.iter().filter_map(|word| word.strip_prefix('+')) {
            let others: Vec<String> = rights.iter().filter(|word| word[1..] != *right).cloned().collect();
            let proxy = Proxy::start(PROXY, patient([allow(&server, right, &others).await])).await;
            let named = format!("'{right}");
            if right == FOR_LOOKUPS {
                proxy.wait_ready().await;
                proxy.wait_for_log(&named).await;
                let key = unique_key("rights");
                let permit = granted(&proxy.command(&["RLOCK", &key, LONGEST_TTL, "PERMITS", "3"]).await);
                assert_eq!(proxy.command(&["RINSPECT", &key]).await.field("holders"), Some(&Value::Integer(1)));
                assert_eq!(proxy.command(&["RUNLOCK", &key, &permit.token]).await, Value::Integer(1));
                continue;
            }
            if FOR_NOTICES.contains(&right) {
                proxy.wait_ready().await;
                proxy.wait_for_log(&named).await;
                continue;
            }
            if FOR_EXTENDING.contains(&right) {
                proxy.wait_ready().await;
                proxy.wait_for_log(&named).await;
                let key = unique_key("rights");
                let lock = granted(&proxy.command(&["RLOCK", &key, SHORTER_TTL]).await);
                let reply = proxy.command(&["REXTEND", &key, &lock.token, LONGEST_TTL]).await;
                assert!(matches!(&reply, Value::Error(text) if text.contains(&named)), "{reply:?}");
                assert_eq!(proxy.command(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
                continue;
            }
            if FOR_SHARING.contains(&right) {
                proxy.wait_ready().await;
                let lock = granted(&proxy.command(&["RLOCK", "job", LONGEST_TTL]).await);
                assert_eq!(proxy.command(&["RUNLOCK", "job", &lock.token]).await, Value::Integer(1));
                assert!(shares_nothing(&proxy, &named).await, "{kind}: {right} is not needed");
                continue;
            }
            if right == "strlen" {
                // It only saves a refill from reading large values.
                proxy.wait_ready().await;
                continue;
            }
            if right == "scan" {
                proxy.wait_ready().await;
                let reply = proxy.command(&["RLOCKS"]).await;
                assert!(matches!(&reply, Value::Error(text) if text.contains(&named)), "{reply:?}");
                continue;
            }
            let reported = async || {
                let reply = proxy.command(&["RLOCK", "job", "1000"]).await;
                matches!(reply, Value::Error(text) if text.contains("NOPERM") && text.contains(&named))
            };
            eventually(reported, format_args!("{kind} without {right} to be named")).await;
        }
    }
}

/// Tries to take, inspect, extend and release a shared lock. Returns whether a command fails with an error that
/// contains `named`, or RINSPECT misses the holder.
async fn shares_nothing(proxy: &Proxy, named: &str) -> bool {
    let key = unique_key("rights");
    let is_named = |reply: &Value| matches!(reply, Value::Error(text) if text.contains(named));
    let reply = proxy.command(&["RLOCK", &key, SHORTER_TTL, "SHARED"]).await;
    if reply.is_error() {
        return is_named(&reply);
    }
    let token = granted(&reply).token;
    let found = proxy.command(&["RINSPECT", &key]).await;
    is_named(&proxy.command(&["REXTEND", &key, &token, LONGEST_TTL]).await)
        || is_named(&proxy.command(&["RUNLOCK", &key, &token]).await)
        || found.field("holders") == Some(&Value::Integer(0))
}

#[tokio::test]
async fn an_upstream_user_without_echo_can_lock() {
    let primaries = support::shared(Kind::any(), 3).await;
    let upstream = Server::start(Kind::any(), ServerOptions::default()).await;
    let rights = ["on", ">secret", "~*", "-@all", "+get", "+set"].map(str::to_owned);
    let address = allow(&upstream, "few", &rights).await;
    let proxy = start(patient(primaries.addresses()).set("upstream", address).set("auth.allow_anonymous", true)).await;
    let (key, mut client) = (unique_key("few"), proxy.connect().await);
    let lock = granted(&client.call(&["RLOCK", &key, LONGEST_TTL]).await);
    assert_eq!(client.call(&["SET", "data", "1"]).await, Value::ok());
    assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
    // After SUBSCRIBE the proxy cannot count replies, and needs a barrier to know that all earlier commands have run.
    assert!(client.call(&["SUBSCRIBE", "channel"]).await.is_error_with("NOPERM"));
    granted(&client.call(&["RLOCK", &key, LONGEST_TTL]).await);
    assert_eq!(client.call(&["GET", "data"]).await, Value::bulk("1"));
}

/// Starts a proxy with two upstream addresses: `upstream`, whose user gets `rights`, and an unreachable one.
async fn proxy_of_upstream(upstream: &Server, rights: &[String]) -> Proxy {
    let primaries = support::shared(upstream.kind(), 3).await;
    let servers = format!("{},redis://app:secret@127.0.0.1:1", allow(upstream, "app", rights).await);
    let options = patient(primaries.addresses()).password("own").set("upstream", servers);
    Proxy::start(PROXY, options.set("upstream_down", "error")).await
}

/// Returns the ACL rules `rights` without the rule `word`, which must occur exactly once.
fn without(rights: &[String], word: &str) -> Vec<String> {
    let others: Vec<String> = rights.iter().filter(|right| *right != word).cloned().collect();
    assert_eq!(others.len() + 1, rights.len(), "{rights:?}");
    others
}

/// Shuts a proxy down while a client is blocked in BLPOP. Returns the proxy.
async fn end_while_a_client_blocks(upstream: &Server, rights: &[String]) -> Proxy {
    let proxy = proxy_of_upstream(upstream, rights).await;
    proxy.wait_ready().await;
    let mut client = proxy.connect().await;
    eventually(async || client.call(&["SET", "key", "value"]).await == Value::ok(), "the upstream to be found").await;
    client.send(&["BLPOP", "list", "0"]).await;
    let blocks = async || upstream.info("blocked_clients").await.as_deref() == Some("1");
    eventually(blocks, "the client to be blocked").await;
    proxy.terminate();
    client.expect_eof().await;
    ended(&proxy).await;
    proxy
}

#[tokio::test]
async fn upstream_rights_suffice_and_a_missing_one_is_named() {
    for kind in Kind::all_with(Feature::ClientUnblock) {
        let (upstream, rights) = (Server::start(kind, ServerOptions::default()).await, documented_upstream());
        let proxy = end_while_a_client_blocks(&upstream, &rights).await;
        assert!(!proxy.log().contains("NOPERM"), "{kind}: {}", proxy.log());

        let proxy = end_while_a_client_blocks(&upstream, &without(&rights, "+client|unblock")).await;
        assert!(proxy.log().contains("'client|unblock'"), "{kind}: {}", proxy.log());

        let proxy = proxy_of_upstream(&upstream, &without(&without(&rights, "+role"), "+info")).await;
        proxy.wait_for_log("'info'").await;
        let reply = proxy.command(&["GET", "key"]).await;
        assert!(matches!(&reply, Value::Error(text) if text.contains("'info'")), "{reply:?}");
    }
}

#[tokio::test]
async fn the_documented_user_outlives_a_restart() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("users.acl");
    fs::write(&file, "").expect("it is ours");
    let arguments = vec!["--aclfile".to_owned(), file.display().to_string()];
    let mut server = Server::start(Kind::Redis, ServerOptions { arguments, ..ServerOptions::default() }).await;
    let page = fs::read_to_string("docs/operating.md").expect("it exists");
    let block = page.split("```").find(|block| block.contains("ACL SETUSER redlock")).expect("the commands");
    let script: Vec<_> = block.lines().filter_map(|line| line.strip_prefix("$ ").or(line.strip_prefix("> "))).collect();
    let script =
        script.join("\n").replace("10.0.0.1 10.0.0.2 10.0.0.3", &server.port().to_string()).replace(" -h ", " -p ");
    fs::write(folder.path().join("redlock.password"), "secret\n").expect("it is ours");
    let script = format!("cd '{}'\n{script}", folder.path().display());
    assert!(support::run_program("bash", &["-ec", &script], &[]).await.status.success());
    server.restart().await;
    assert_eq!(server.command(&["AUTH", "redlock", "secret"]).await, Value::ok());
}
