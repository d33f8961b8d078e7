//! A lock's token is revealed only to the client that acquired the lock. The token is enough to release the lock, so it
//! must not appear in the log at any level, in INFO, in CLIENT LIST or in an error.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use support::{Action, ByteClient, Proxy, ScriptedNode, Value, unique_key};
use tempfile::TempDir;

use crate::auth::fleet_with_password;
use crate::common::{PROXY, granted, patient, start};

/// Returns every lock token that the proxy sent to these mock primaries, including those of failed attempts.
fn tokens(nodes: &[ScriptedNode]) -> BTreeSet<String> {
    let sets = nodes.iter().flat_map(|node| node.commands_named("SET"));
    sets.map(|command| command.argument(2)).filter(|value| value.len() >= 40).collect()
}

/// Returns every run of at least 40 lower-case hex digits, which is what a token looks like.
fn hex_runs(text: &str) -> BTreeSet<String> {
    let is_hex = |byte: char| matches!(byte, '0'..='9' | 'a'..='f');
    text.split(|byte| !is_hex(byte)).filter(|run| run.len() >= 40).map(str::to_owned).collect()
}

/// An error reply that quotes the request, as real servers do. `words` is the message template.
fn quoting(recorded: &support::scripted::Recorded, words: &str) -> Action {
    let arguments: Vec<String> = (1..recorded.arguments.len()).map(|index| recorded.argument(index)).collect();
    Action::error(&words.replace("NAME", &recorded.argument(0)).replace("ARGUMENTS", &arguments.join("' '")))
}

/// Acquires, extends and releases locks, and provokes every kind of failure. Returns the text of all replies except the
/// granted tokens, so that the test can search it for leaked tokens.
async fn mixed_workload(proxy: &Proxy, nodes: &[ScriptedNode]) -> String {
    let mut shown = Vec::new();
    let mut client = proxy.connect().await;
    client.call(&["CLIENT", "SETNAME", "worker"]).await;
    let errors = [
        "ERR unknown command 'NAME', with args beginning with: 'ARGUMENTS' ",
        "ERR syntax error in NAME 'ARGUMENTS'",
        "NOSCRIPT No matching script for 'ARGUMENTS'. Please use EVAL.",
        "OOM command not allowed: NAME 'ARGUMENTS'",
        "ERR Error running script (call to f_NAME): @user_script:1: 'ARGUMENTS'",
    ];
    for (round, words) in errors.into_iter().enumerate() {
        let key = format!("job{round}");
        for owner in [&[][..], &["OWNER", "me", "TAKEOVER"]] {
            let lock = granted(&client.call(&[&["RLOCK", &key, "30000"], owner].concat()).await);
            for command in [
                &["RLOCK", &key, "30000", "OWNER", "other", "TAKEOVER"][..],
                &["RLOCK", &key, "30000", "WAIT", "5"],
                &["RMLOCK", "2", &key, "further", "30000"],
                &["RINSPECT", &key],
                &["RPRIMARIES"],
            ] {
                shown.push(format!("{:?}", client.call(command).await));
            }
            // Now every command fails on every node, with an error that quotes its arguments.
            for node in nodes {
                for command in ["SET", "EVAL", "EVALSHA"] {
                    node.on_call(command, move |recorded| quoting(recorded, words));
                }
            }
            for command in [
                &["RLOCK", "another", "1000"][..],
                &["REXTEND", &key, &lock.token, "30000"],
                &["RUNLOCK", &key, &lock.token],
                // Invalid arguments: the error must not echo the token, even to its sender.
                &["RUNLOCK", &key, &lock.token, "more"],
                &["REXTEND", &key, &lock.token, "x"],
            ] {
                shown.push(format!("{:?}", client.call(command).await));
            }
            for node in nodes {
                node.clear("SET");
                node.on("EVAL", Action::CompareAndDelete);
                node.on("EVALSHA", Action::CompareAndDelete);
            }
            client.call(&["RUNLOCK", &key, &lock.token]).await;
        }
    }
    // No reply, a reset after execution, and a reset before execution.
    nodes[0].once("SET", Action::Silence);
    nodes[1].once("SET", Action::ExecuteThenReset);
    nodes[2].once("SET", Action::Reset);
    shown.push(format!("{:?}", client.call(&["RLOCK", "lost", "1000", "OWNER", "me", "TAKEOVER"]).await));
    let mut leaver = proxy.connect().await;
    leaver.send(&["RLOCK", "left", "1000"]).await;
    leaver.reset();
    shown.push(client.call(&["INFO"]).await.text());
    shown.push(client.call(&["CLIENT", "LIST"]).await.text());
    shown.join("\n")
}

#[tokio::test]
async fn tokens_appear_in_no_log_line_no_state_and_no_error() {
    for format in ["text", "json"] {
        let nodes = [ScriptedNode::start(), ScriptedNode::start(), ScriptedNode::start()];
        for node in &nodes {
            node.on("EVAL", Action::CompareAndDelete);
            node.on("EVALSHA", Action::CompareAndDelete);
        }
        // Shutdown waits for the silent node until its link times out.
        let options = patient(nodes.iter().map(ScriptedNode::address)).set("silence_timeout_ms", 10_000);
        // The nodes treat every script as a release, even one that writes the marker.
        let options = options.set("log.level", "trace").set("log.format", format).set("quarantine", "off");
        let proxy = start(options).await;
        let shown = mixed_workload(&proxy, &nodes).await;
        let run_id = proxy.info("run_id").await.expect("INFO shows it");
        proxy.terminate();
        proxy.wait_exit().await;
        let log = proxy.log();
        assert!(log.lines().count() > 20 && !log.contains("lines were dropped"), "{log}");
        // The log includes the most detailed lines about locks.
        for decision in ["granted", "held", "released"] {
            assert!(log.lines().any(|line| line.contains("DEBUG") && line.contains(decision)), "{decision}: {log}");
        }

        let tokens = tokens(&nodes);
        assert!(tokens.len() > 20, "{tokens:?}");
        for (location, text) in [("the log", &log), ("a client's replies", &shown)] {
            for token in &tokens {
                let digits = &token[token.len() - 40..];
                let line = text.lines().find(|line| line.contains(digits));
                assert_eq!(line, None, "{location} ({format}) leaks {token}");
            }
            // Nothing that looks like a token appears either, apart from run ids and script digests.
            let mut alike = hex_runs(text);
            alike.remove(&run_id);
            for node in &nodes {
                alike.remove(&node.run_id());
                for command in node.commands_named("EVALSHA") {
                    alike.remove(&command.argument(1));
                }
            }
            assert!(alike.is_empty(), "{location} ({format}): {alike:?}");
        }
    }
}

#[tokio::test]
async fn tokens_made_up_by_clients_are_not_logged_either() {
    let nodes = [ScriptedNode::start(), ScriptedNode::start(), ScriptedNode::start()];
    let options = patient(nodes.iter().map(ScriptedNode::address)).set("log.level", "trace");
    let proxy = start(options).await;
    let mut client = proxy.connect().await;
    for node in &nodes {
        node.on_call("EVALSHA", |recorded| {
            quoting(recorded, "ERR unknown command 'NAME', with args beginning with: 'ARGUMENTS' ")
        });
    }
    let secret = "a-library's-own-secret";
    let mut shown = String::new();
    for command in [&["RUNLOCK", "job", secret][..], &["REXTEND", "job", secret, "1000"]] {
        let reply = client.call(command).await;
        assert!(matches!(reply, Value::Error(_)), "{reply:?}");
        shown += &reply.text();
    }
    shown += &client.call(&["INFO"]).await.text();
    shown += &proxy.log();
    assert!(!shown.contains(secret), "{shown}");
}

#[tokio::test]
async fn passwords_appear_in_no_log_line_and_no_state() {
    let fleet = fleet_with_password().await;
    let primaries = fleet.addresses().into_iter().map(|address| format!("redis://:p%3Aa%20s%2Fs@{address}"));
    let proxy = start(patient(primaries).password("open sesame").set("log.level", "trace")).await;
    let mut client = ByteClient::connect(proxy.address()).await;
    for guess in [&["AUTH", "a-wrong-guess"][..], &["HELLO", "3", "AUTH", "default", "a-wrong-guess"]] {
        assert!(matches!(client.call(guess).await, Value::Error(_)), "{guess:?}");
    }
    assert_eq!(client.call(&["AUTH", "open sesame"]).await, Value::ok());
    let key = unique_key("secrecy");
    let lock = granted(&client.call(&["RLOCK", &key, "30000"]).await);
    assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
    let mut shown = Vec::new();
    for command in [&["INFO"][..], &["CLIENT", "LIST"], &["RPRIMARIES"], &["CONFIG", "GET", "*"]] {
        shown.push(format!("{:?}", client.call(command).await));
    }
    let shown = shown.join("\n");
    proxy.terminate();
    proxy.wait_exit().await;
    let log = proxy.log();
    assert!(log.contains(&key), "what happened to the lock is logged: {log}");
    for secret in ["open sesame", "a-wrong-guess", "p:a s/s", "p%3Aa", &lock.token] {
        for (location, text) in [("the log", &log), ("a reply", &shown)] {
            let line = text.lines().find(|line| line.contains(secret));
            assert_eq!(line, None, "{location} shows {secret}");
        }
    }
}

/// Connection strings with passwords, in formats that other Redis clients use. None is a valid address for the proxy.
/// The second contains commas, at which the proxy splits it as if it were a list of addresses.
const CONNECTION_STRINGS: [&str; 5] = [
    "127.0.0.1:1,password=Xy7k=,ssl=True",
    "redis://127.0.0.1:1,Xy7k,Xy7k@127.0.0.1:port",
    "Server=127.0.0.1;Password=Xy7k;",
    "redis://127.0.0.1:1?password=a@Xy7k:port",
    "unix:///nowhere/redis.sock?password=Xy7k",
];

#[test]
fn no_subcommand_quotes_a_refused_connection_string() {
    for text in CONNECTION_STRINGS {
        for line in [
            &["--primary", text][..],
            &["check", "--upstream", text],
            &["ping"],
            &["ping", text],
            &["locks", "--via", text],
            &["run", "job", "--", "true"],
            &["run", "--via", text, "job", "--", "true"],
            &["run", "--primary", text, "job", "--", "true"],
        ] {
            let output = Command::new(PROXY).args(line).env_clear().env("REDLOCK_PROXY_URL", text).output();
            let output = output.expect("the program starts");
            let shown = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).to_lowercase();
            assert!(matches!(output.status.code(), Some(64 | 78)), "{line:?}: {:?}: {shown}", output.status);
            assert!(shown.contains("; write ") && !shown.contains("xy7k"), "{line:?}: {shown}");
        }
    }
}

#[tokio::test]
async fn a_reload_neither_drops_nor_logs_a_mistyped_password() {
    let (node, folder) = (ScriptedNode::start(), TempDir::new().expect("a folder"));
    let file = folder.path().join("redlock.yaml");
    fs::write(&file, "auth:\n  password: first\n").expect("the write succeeds");
    let options = patient([node.address()]).argument("--config").argument(file.display().to_string());
    let proxy = Proxy::start(PROXY, options.known_password("first")).await;
    fs::write(&file, format!("auth:\n  password: #Xy7k\nupstream: {}\n", CONNECTION_STRINGS[2]))
        .expect("the write succeeds");
    proxy.hang_up();
    proxy.wait_for_log("put it in quotes").await;
    assert!(ByteClient::connect(proxy.address()).await.call(&["PING"]).await.is_error_with("NOAUTH"));
    proxy.terminate();
    proxy.wait_exit().await;
    assert!(proxy.log().contains("connection string") && !proxy.log().contains("Xy7k"), "{}", proxy.log());
}

#[test]
fn usage_errors_quote_no_password() {
    for line in [
        "redis://:Xy7k@h:1",
        "--primary a:1 redis://:Xy7k@h:1",
        "--set auth.password:Xy7k",
        "check --set auth.password= Xy7k",
        "dev --listen redis://:Xy7k@h:1",
        "ping --redis://:Xy7k@h",
    ] {
        let output = Command::new(PROXY).args(line.split(' ')).output().expect("the program starts");
        let shown = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(64) && !shown.contains("Xy7k"), "{line}: {shown}");
    }
}
