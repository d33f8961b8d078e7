//! The lock history (`log.history`), and what `locks` and `break --owner` know about holders.

mod ends;

use std::assert_matches;
use std::fmt::Display;
use std::fs;
use std::process::Output;
use std::time::SystemTime;

use serde_json::{Value as Json, json};
use support::{ByteClient, Fleet, Kind, Proxy, ProxyOptions, Server, ServerOptions, Value, eventually, run_program};

use crate::common::texts::logged;
use crate::common::{LONGEST_TTL, PROXY, SESSION_TTL, counted, granted, patient, start};

fn logging(fleet: &Fleet) -> ProxyOptions {
    patient(fleet.addresses()).set("log.format", "json").set("log.level", "warn").set("log.history", "job*")
}

fn lines(proxy: &Proxy, key: &str) -> Vec<Json> {
    let parse = |line| serde_json::from_str::<Json>(line).expect("every line is JSON")["fields"].take();
    proxy.log().lines().map(parse).filter(|line| line["hold"].is_string() && line["key"] == key).collect()
}

/// Waits until the lock has `count` lines, and returns them.
async fn history(proxy: &Proxy, key: &str, count: usize) -> Vec<Json> {
    eventually(async || lines(proxy, key).len() >= count, format_args!("{count} lines of {key}")).await;
    lines(proxy, key)
}

#[track_caller]
fn assert_has(line: &Json, expected: &Json) {
    for (name, value) in expected.as_object().expect("an object") {
        assert_eq!(&line[name], value, "{name} in {line}");
    }
}

async fn named(proxy: &Proxy, name: &str) -> ByteClient {
    let mut client = proxy.connect().await;
    assert_eq!(client.call(&["CLIENT", "SETNAME", name]).await, Value::ok());
    client
}

/// Runs `redlock-proxy history` with `options` on these logs.
async fn query(logs: &[impl AsRef<[u8]>], options: &[&str]) -> Output {
    let folder = tempfile::tempdir().expect("a folder");
    let mut files = Vec::new();
    for (number, log) in logs.iter().enumerate() {
        files.push(folder.path().join(format!("proxy-{number}.log")).display().to_string());
        fs::write(&files[number], [log.as_ref(), b"\nnot JSON\n"].concat()).expect("it is ours");
    }
    let words: Vec<&str> = ["history"].iter().chain(options).copied().chain(files.iter().map(String::as_str)).collect();
    run_program(PROXY, &words, &[("TZ", "CET-1")]).await
}

/// Returns the holds of the lock `job` at the Unix time `at`.
async fn holds_at(logs: &[String], at: impl Display) -> Vec<Json> {
    let output = query(logs, &["--json", "--at", &at.to_string(), "job"]).await;
    assert!(output.status.success(), "{output:?}");
    serde_json::Deserializer::from_slice(&output.stdout).into_iter().map(|it| it.expect("JSON")).collect()
}

fn now_ms() -> u128 {
    SystemTime::UNIX_EPOCH.elapsed().expect("it is after 1970").as_millis()
}

#[tokio::test]
async fn a_hold_has_one_line_at_each_end_and_few_for_renewals() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(logging(&fleet)).await;
    let mut client = named(&proxy, "worker").await;
    granted(&client.call(&["RLOCK", "other", LONGEST_TTL]).await);
    granted(&client.call(&["RLOCK", "job", "1500"]).await);
    let reply = client.call(&["RLOCK", "job", "30000", "OWNER", "web-1", "FENCE", "WAIT", "30000"]).await;
    let token = reply.items()[0].text();
    let holder = client.call(&["RINSPECT", "job"]).await.field("holder").expect("it is held").text();
    for _ in 0..50 {
        assert!(client.call(&["REXTEND", "job", &token, "40000"]).await.integer() > 0);
    }
    assert_eq!(client.call(&["RUNLOCK", "job", &token]).await, Value::Integer(1));

    let (own, first): (Vec<_>, Vec<_>) =
        history(&proxy, "job", 5).await.into_iter().partition(|it| it["hold"] == holder);
    assert_has(&first[1], &json!({ "reason": "expired", "final": false, "hold": first[0]["hold"] }));
    let [begin, renew, end] = &own[..] else { panic!("{own:?}") };
    let (address, fence) = (client.local_address(), reply.items()[2].integer());
    assert_has(begin, &json!({ "event": "begin", "kind": "exclusive", "owner": "web-1", "fence": fence }));
    assert_has(begin, &json!({ "client": address, "client_name": "worker" }));
    assert!(begin["waited_ms"].as_u64() > Some(0) && begin["validity_ms"].as_i64() >= Some(reply.items()[1].integer()));
    assert!(renew["event"] == "renew" && renew["until_ms"].as_u64() > begin["until_ms"].as_u64(), "{renew}");
    assert_has(end, &json!({ "event": "end", "reason": "released", "final": true }));
    assert!(lines(&proxy, "other").is_empty() && !proxy.log().contains(&token[6..]));
}

#[tokio::test]
async fn every_end_has_its_reason() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(logging(&fleet)).await;
    let (mut client, mut operator) = (proxy.connect().await, named(&proxy, "operator").await);

    granted(&client.call(&["RLOCK", "job:broken", LONGEST_TTL, "SESSION"]).await);
    let holder = operator.call(&["RINSPECT", "job:broken"]).await.field("holder").expect("it is held").text();
    assert_eq!(operator.call(&["RBREAK", "job:broken", &holder]).await, Value::Integer(1));
    let broken =
        json!({ "reason": "broken", "hold": holder, "client": operator.local_address(), "client_name": "operator" });
    assert_has(&history(&proxy, "job:broken", 2).await[1], &broken);

    for _ in 0..2 {
        granted(&client.call(&["RLOCK", "job:retried", LONGEST_TTL, "OWNER", "me", "TAKEOVER"]).await);
    }
    let retried = history(&proxy, "job:retried", 3).await;
    assert_has(&retried[1], &json!({ "reason": "taken_over", "hold": retried[0]["hold"] }));
    assert!(retried[2]["event"] == "begin" && retried[2]["hold"] != retried[0]["hold"]);

    granted(&client.call(&["RLOCK", "job:lost", SESSION_TTL, "SESSION"]).await);
    eventually(async || fleet.holding("job:lost").await == 3, "all records").await;
    for server in fleet.iter() {
        server.command(&["SET", "job:lost", "another", "PX", LONGEST_TTL]).await;
    }
    counted(&proxy, "session_lost", 2).await;
    let is_lost = |line: &Json| line["reason"] == "lost" && line["cause"].is_string() && line["final"] == false;
    eventually(async || lines(&proxy, "job:lost").iter().any(is_lost), "the loss").await;

    for (key, options, kind) in [("job:read", &["SHARED"][..], "shared"), ("job:permit", &["PERMITS", "3"], "permit")] {
        let mut leaving = proxy.connect().await;
        granted(&leaving.call(&[&["RLOCK", key, LONGEST_TTL, "SESSION"], options].concat()).await);
        drop(leaving);
        let left = history(&proxy, key, 2).await;
        assert_has(&left[0], &json!({ "kind": kind }));
        assert_has(&left[1], &json!({ "reason": "abandoned", "hold": left[0]["hold"] }));
        assert!(left[1]["until_ms"].as_u64() > left[1]["time_ms"].as_u64(), "its records remain");
    }
}

#[tokio::test]
async fn an_adopted_lock_keeps_its_id_until_its_holder_changes() {
    let (fleet, upstream) =
        (Fleet::start(Kind::any(), 3).await, Server::start(Kind::any(), ServerOptions::default()).await);
    let proxy = start(logging(&fleet).set("upstream", upstream.address()).set("adopt", "job*")).await;
    let mut client = proxy.connect().await;
    assert_eq!(client.call(&["SET", "job", "secret-1", "NX", "PX", "30000"]).await, Value::ok());
    assert_eq!(client.call(&["PEXPIRE", "job", "40000"]).await, Value::Integer(1));
    assert_eq!(client.call(&["SET", "job", "secret-2", "XX", "PX", "30000"]).await, Value::ok());
    assert_eq!(client.call(&["DEL", "job"]).await, Value::Integer(1));
    eventually(async || lines(&proxy, "job").iter().any(|line| line["reason"] == "released"), "the release").await;
    let ends: Vec<_> = lines(&proxy, "job").into_iter().filter(|line| line["event"] != "renew").collect();
    let [first, replaced, second, released] = &ends[..] else { panic!("{ends:?}") };
    assert_has(first, &json!({ "kind": "adopted", "client": client.local_address(), "owner": null }));
    assert_has(replaced, &json!({ "reason": "taken_over", "hold": first["hold"] }));
    assert_has(released, &json!({ "hold": second["hold"], "client": client.local_address() }));
    assert!(first["hold"] != second["hold"] && !proxy.log().contains("secret-"));
}

#[tokio::test]
async fn a_reload_switches_it_and_names_stay_text() {
    let (fleet, folder) = (Fleet::start(Kind::any(), 3).await, tempfile::tempdir().expect("a folder"));
    let file = folder.path().join("redlock.yaml");
    fs::write(&file, "attempts: 3").expect("it is ours");
    let proxy = start(patient(fleet.addresses()).argument("--config").argument(file.display().to_string())).await;
    granted(&proxy.command(&["RLOCK", "before", LONGEST_TTL]).await);
    fs::write(&file, "log: {history: ['*']}").expect("it is ours");
    proxy.hang_up();
    proxy.wait_for_log(logged::RELOADED).await;
    granted(&proxy.command(&["RLOCK", "a\nforged\x1b[2J", LONGEST_TTL, "OWNER", "b\nforged\" hold=x"]).await);
    let line = proxy.wait_for_log("lock history").await;
    assert!(line.contains(r#"key="a\nforged\u{1b}[2J""#) && line.contains(r#"owner="b\nforged\" hold=x""#), "{line}");
    assert_eq!(proxy.log().matches("lock history").count(), 1);
}

#[tokio::test]
async fn the_query_joins_the_logs_of_several_proxies() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let (one, other) = (start(logging(&fleet)).await, start(logging(&fleet)).await);
    let first = granted(&one.command(&["RLOCK", "job", LONGEST_TTL, "OWNER", "first"]).await);
    let during_first = history(&one, "job", 1).await[0]["time_ms"].to_string();
    assert_eq!(other.command(&["RUNLOCK", "job", &first.token]).await, Value::Integer(1));
    let second = granted(&one.command(&["RLOCK", "job", "30000", "OWNER", "second", "WAIT", "30000"]).await);
    assert!(other.command(&["REXTEND", "job", &second.token, LONGEST_TTL]).await.integer() > 0);

    for proxy in [&one, &other] {
        history(proxy, "job", 2).await;
    }
    let ask = async |at: &str| holds_at(&[one.log(), other.log()], at).await;
    let released = &ask(&during_first).await;
    assert!(
        released.iter().any(|it| it["first"]["owner"] == "first" && it["last"]["reason"] == "released"),
        "{released:?}"
    );
    // Only the other proxy knows that the lock lasts this long.
    let [renewed] = &ask(&(now_ms() + 45_000).to_string()).await[..] else { panic!("not one holder") };
    assert!(renewed["first"]["owner"] == "second" && renewed["last"]["event"] == "renew", "{renewed}");
    assert_matches!(ask(&(now_ms() + 600_000).to_string()).await[..], []);
}

#[tokio::test]
async fn the_query_reads_logs_as_people_save_them() {
    let fields =
        json!({ "event": "begin", "key": "job", "hold": "1f", "owner": "ann", "time_ms": 0, "until_ms": 60_000 });
    let line = json!({ "fields": fields }).to_string();

    for log in [line.clone(), format!("\u{feff}{line}\r"), format!("Jan 01 01:00:00 web-1 redlock-proxy[7]: {line}")] {
        for at in ["1970-01-01 01:00:30", "1970-01-01T00:00:30Z"] {
            let output = String::from_utf8(query(&[&log], &["--at", at, "job"]).await.stdout).expect("text");
            assert!(output.contains("1970-01-01 01:00:00.000  1970-01-01 01:01:00.000  -    ann"), "{output}");
        }
    }
    let none = String::from_utf8(query(&[&line], &["--at", "03:12", "job"]).await.stdout).expect("text");
    assert!(none.contains("03:12:59.999. Their holds reach from 1970-01-01 01:00:00.000 to"), "{none}");

    // None of these shows that the lock was free.
    let utf_16: Vec<u8> = line.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (log, key, remedy) in
        [(&utf_16[..], "job", "UTF-8"), (b"INFO key=job", "job", "log.format"), (line.as_bytes(), "jb", "log.history")]
    {
        let output = query(&[log], &[key]).await;
        assert!(
            output.status.code() == Some(64) && String::from_utf8_lossy(&output.stderr).contains(remedy),
            "{output:?}"
        );
    }
}

#[tokio::test]
async fn dropped_lines_are_counted() {
    let (fleet, port) = (Fleet::start(Kind::any(), 1).await, support::free_port());
    let listen = format!("127.0.0.1:{port}");
    let mut command = tokio::process::Command::new(PROXY);
    command.args([
        "--listen",
        &listen,
        "--primary",
        &fleet[0].address(),
        "--set=new_set=at_once",
        "--set=log.history=*",
    ]);
    // Nothing reads the pipe.
    let _proxy = command.stderr(std::process::Stdio::piped()).kill_on_drop(true).spawn().expect("it starts");
    eventually(async || ByteClient::try_connect(&listen).await.is_ok(), "the proxy").await;
    let (mut client, owner, mut round) = (ByteClient::connect(&listen).await, "o".repeat(200), 0);
    let has_dropped = async || {
        round += 1;
        let request = |number| {
            support::resp::encode_command(&["RLOCK", &format!("{round}:{number:0200}"), LONGEST_TTL, "OWNER", &owner])
        };
        client.send_raw((0..200).flat_map(request).collect::<Vec<u8>>()).await;
        client.read_replies(200).await;
        let info = client.call(&["INFO", "redlock"]).await.text();
        info.contains("log_lines_dropped:") && !info.contains("log_lines_dropped:0")
    };
    eventually(has_dropped, "a full log buffer").await;
}

async fn subcommand(proxy: &Proxy, words: &[&str]) -> (Option<i32>, String) {
    let output = run_program(PROXY, &[&words[..1], &["--via", &proxy.address()], &words[1..]].concat(), &[]).await;
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[tokio::test]
async fn locks_shows_who_holds_a_lock_and_since_when() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(logging(&fleet)).await;
    let mut client = named(&proxy, "worker").await;
    for words in [&["job"][..], &["session", "SESSION"], &["unlogged"]] {
        granted(&client.call(&[&["RLOCK", words[0], LONGEST_TTL], &words[1..]].concat()).await);
    }
    // The job's grandparent is `run`.
    let job = format!(
        "{PROXY} locks --json --via {}; echo \"$(uname -n):$(ps -o ppid= -p $PPID | tr -d ' ')/\"",
        proxy.address()
    );
    let (_, shown) = subcommand(&proxy, &["run", "ran", "--", "sh", "-c", &job]).await;
    let (locks, process) = shown.trim().split_once('\n').expect("two lines");
    let locks: Vec<Json> = serde_json::from_str(locks).expect("JSON");
    let lock = |key: &str| locks.iter().find(|lock| lock["key"] == key).expect("it is listed");
    for key in ["job", "session", "unlogged"] {
        assert!(lock(key)["age_ms"].is_u64() && lock(key)["client"] == format!("{} worker", client.local_address()));
    }
    assert!(lock("ran")["owner"].as_str().is_some_and(|owner| owner.starts_with(process)), "{shown}");
    assert!(subcommand(&proxy, &["locks"]).await.1.contains("HELD FOR"));
}

#[tokio::test]
async fn break_frees_the_locks_of_one_host_after_listing_them() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses())).await;
    let locks = [
        ("a", "web-1:7", &[][..]),
        ("b", "web-1:8", &["SHARED"]),
        ("b", "web-2:7", &["SHARED"]),
        ("c", "web-1:9", &["PERMITS", "2"]),
        ("d", "web-10:7", &[]),
    ];
    for (key, owner, options) in locks {
        granted(&proxy.command(&[&["RLOCK", key, LONGEST_TTL, "OWNER", owner], options].concat()).await);
    }
    let owners = async || {
        let listed = proxy.command(&["RLOCKS"]).await;
        let mut owners: Vec<_> =
            listed.items().iter().filter_map(|lock| lock.field("owner")).map(Value::text).collect();
        owners.sort_unstable();
        owners
    };
    eventually(async || owners().await.len() == 5, "all records").await;
    let (code, text) = subcommand(&proxy, &["break", "--owner", "web-1:*"]).await;
    assert!(
        code == Some(1) && text.contains("web-1:8") && text.contains("3 locks") && text.contains("--yes"),
        "{text}"
    );
    assert_eq!(owners().await.len(), 5);
    let (code, text) = subcommand(&proxy, &["break", "--owner", "web-1:*", "--yes"]).await;
    assert!(code == Some(0) && text.contains("3 broken"), "{text}");
    assert_eq!(owners().await, ["web-10:7", "web-2:7"]);
    assert_eq!(subcommand(&proxy, &["break", "--owner", "web-1:*", "--yes"]).await.0, Some(1));
}

#[tokio::test]
async fn run_and_lock_have_an_age_by_default() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses())).await;
    for words in [
        &["lock", "a"][..],
        &["lock", "--owner=me", "--take-over", "b"],
        &["lock", "--shared", "c"],
        &["lock", "--permits=2", "d"],
    ] {
        assert_eq!(subcommand(&proxy, words).await.0, Some(0));
    }
    let (_, shown) = subcommand(&proxy, &["run", "e", "--", PROXY, "locks", "--json", "--via", &proxy.address()]).await;
    let locks: Vec<Json> = serde_json::from_str(&shown).expect("JSON");
    assert!(
        locks.len() == 5 && locks.iter().all(|lock| lock["age_ms"].is_u64() && lock["client"].is_string()),
        "{shown}"
    );
}

#[tokio::test]
async fn break_finds_an_owner_without_its_random_suffix() {
    let fleet = Fleet::start(Kind::any(), 1).await;
    let proxy = start(patient(fleet.addresses())).await;
    for owner in ["ci-1", "ci-17", "ci-1/step"] {
        assert_eq!(subcommand(&proxy, &["lock", "--owner", owner, owner]).await.0, Some(0));
    }
    for (key, owner) in [("plain", "ci-1"), ("package", "ci-1#0123456789abcdef")] {
        granted(&proxy.command(&["RLOCK", key, LONGEST_TTL, "OWNER", owner]).await);
    }
    for (pattern, outcome) in [("ci-1", "3 broken, 0 had"), ("ci-1[7/]*", "2 broken, 0 had")] {
        let (code, text) = subcommand(&proxy, &["break", "--owner", pattern, "--yes"]).await;
        assert!(code == Some(0) && text.contains(outcome), "{text}");
    }
}

#[tokio::test]
async fn a_switch_or_curly_quotes_as_a_pattern_get_a_warning() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("redlock.yaml").display().to_string();
    for (setting, warning) in [
        ("log: {history: on}", "not a switch"),
        ("log: {history: [“job*”]}", "curly quotes"),
        ("adopt: ‘lock*’", "curly quotes"),
        ("metrics: {lock_patterns: off}", "not a switch"),
        ("users: [{name: a, password: b, lock: [“*”]}]", "curly quotes"),
        ("log: {history: [online, 'on*']}", ""),
    ] {
        fs::write(&file, format!("primaries: [a:1, b:1, c:1]\nupstream: d:1\n{setting}")).expect("it is ours");
        let output = run_program(PROXY, &["check", "--config", &file], &[]).await;
        let shown = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success() && shown.contains(warning) && shown.is_empty() == warning.is_empty(),
            "{setting}: {shown}"
        );
    }
}

#[tokio::test]
async fn no_table_or_log_has_characters_that_reorder_text() {
    let fleet = Fleet::start(Kind::any(), 1).await;
    let proxy = start(logging(&fleet)).await;
    let name = "job\u{202e}\u{2067}\u{200f}\u{9b}א";
    let assert_escaped = |text: &str| {
        assert!(text.contains("202e") && text.contains('א') && text.replace('א', "").is_ascii(), "{text:?}");
    };
    let (_, token) = subcommand(&proxy, &["lock", "--owner", name, name]).await;
    for words in [&["locks"][..], &["locks", "--json"], &["break", name], &["lock", name]] {
        assert_escaped(&subcommand(&proxy, words).await.1);
    }
    // Programs still get the exact name and token.
    history(&proxy, name, 1).await;
    assert_escaped(&proxy.log());
    assert_eq!(proxy.command(&["RUNLOCK", name, token.trim()]).await, Value::Integer(1));
}
