//! `lock`, `extend` and `unlock`, and the messages that they share with `run`.

use std::fs::{self, File};
use std::process::Stdio;

use rustix::process::Signal;
use support::{Action, Fleet, Kind, Value, shared, unique_key};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use super::tree::Tools;
use super::{Ended, ended, output, queued, rig, signal};
use crate::common::texts::printed;
use crate::common::{LONGEST_TTL, PROXY, granted, patient, scripted, start};

/// Builds a `redlock-proxy` command with the arguments `words` that uses `proxy`.
pub(super) fn command(proxy: &str, words: &[&str]) -> Command {
    let mut command = Command::new(PROXY);
    command.args(words).env_clear().env("REDLOCK_PROXY_URL", proxy).kill_on_drop(true);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

pub(super) async fn ran(proxy: &str, words: &[&str]) -> Ended {
    ended(command(proxy, words)).await
}

/// Asserts that a command succeeded without a message, and returns its output without the final newline.
#[track_caller]
pub(super) fn quietly(ended: &Ended) -> String {
    assert_eq!((ended.status, ended.errors.as_str()), (Some(0), ""), "{ended:?}");
    ended.output.trim_end().to_owned()
}

#[track_caller]
pub(super) fn fails(ended: &Ended, status: i32, message: &str) {
    assert!(ended.status == Some(status) && ended.output.is_empty() && ended.errors.contains(message), "{ended:?}");
}

#[tokio::test]
async fn a_lock_outlives_the_process_that_took_it() {
    let rig = rig().await;
    let (address, primaries) = (rig.proxy.address(), rig.fleet.addresses().join(","));
    let several = format!("127.0.0.1:1,{address}");
    for source in [&[][..], &["--via", &several], &["--primary", &primaries, "--set", "node_timeout_ms=900"]] {
        let key = unique_key("steps");
        let step = async |words: &[&str]| ran(&address, &[words, source].concat()).await;
        let token = quietly(&step(&["lock", &key, "--ttl", "20s", "--owner", "ci-17"]).await);
        fails(&step(&["lock", &key]).await, 75, &format!("{}: ci-17/", printed::HELD));
        fails(&step(&["lock", &key, "-E", "3"]).await, 3, "expires in");
        assert_eq!(quietly(&step(&["extend", &key, &token, "--ttl", "1m"]).await), "");
        let ttl = rig.proxy.command(&["RINSPECT", &key]).await.field("ttl").expect("it is held").integer();
        assert!(ttl > 20_000, "{ttl}");
        fails(&step(&["unlock", &key, "another"]).await, 70, printed::NOT_THE_HOLDER);
        assert_eq!(quietly(&step(&["unlock", &key, &token]).await), "");
        fails(&step(&["extend", &key, &token]).await, 70, printed::NOT_THE_HOLDER);
        granted(&rig.proxy.command(&["RLOCK", &key, LONGEST_TTL]).await);
    }
}

#[tokio::test]
async fn lock_takes_every_kind_of_lock_that_run_does() {
    let address = rig().await.proxy.address();
    for (options, holders, lines) in [(&["--fence"][..], 1, 2), (&["--shared"], 2, 1), (&["--permits", "2"], 2, 1)] {
        let key = unique_key("steps");
        let mut outputs = Vec::new();
        for _ in 0..holders {
            outputs.push(quietly(&ran(&address, &[&["lock", &key], options].concat()).await));
        }
        let rival = if options == ["--shared"] { &[] } else { options };
        let holder = if holders > 1 { "(one of 2; expires in" } else { "(expires in" };
        fails(&ran(&address, &[&["lock", &key], rival].concat()).await, 75, holder);
        for output in outputs {
            assert_eq!(output.lines().count(), lines, "{output}");
            // The whole output serves as the token, also after a trip through a Windows file.
            let mut unlock = command(&address, &["unlock", &key]);
            unlock.env("REDLOCK_TOKEN", format!("{output}\n").replace('\n', "\r\n"));
            quietly(&ended(unlock).await);
        }
    }
}

#[tokio::test]
async fn run_and_lock_name_the_holder_that_they_wait_for() {
    let rig = rig().await;
    for words in [&["lock", "--wait", "1m"][..], &["run", "-v", "--wait", "1m"]] {
        let key = unique_key("steps");
        let token = granted(&rig.proxy.command(&["RLOCK", &key, "60000", "OWNER", "web-1"]).await).token;
        let job: &[&str] = if words[0] == "run" { &["/bin/echo", "done"] } else { &[] };
        let mut waiter = command(&rig.proxy.address(), &[words, &[&key], job].concat()).spawn().expect("it starts");
        let mut errors = BufReader::new(waiter.stderr.take().expect("it is piped")).lines();
        let line = errors.next_line().await.expect("text").expect("a line");
        let start = format!("redlock-proxy {}: {key}: {}: web-1 (expires in ", words[0], printed::HELD);
        assert!(line.starts_with(&start) && line.ends_with("; waiting up to 1m"), "{line}");
        assert_eq!(rig.proxy.command(&["RUNLOCK", &key, &token]).await, Value::Integer(1));
        assert_ne!(quietly(&output(waiter).await), "");
    }
}

#[tokio::test]
async fn lock_leaves_no_lock_whose_token_nobody_has() {
    let (rig, key) = (rig().await, unique_key("steps"));
    let mut full = command(&rig.proxy.address(), &["lock", &key, "--ttl", "1m"]);
    full.stdout(File::create("/dev/full").expect("it exists"));
    fails(&ended(full).await, 69, "cannot print the token");
    granted(&rig.proxy.command(&["RLOCK", &key, "60000"]).await);

    let waiter = command(&rig.proxy.address(), &["lock", &key, "--wait", "1m"]).spawn().expect("it starts");
    queued(&rig.proxy, &key, 1).await;
    signal(&waiter, Signal::TERM);
    assert_eq!(output(waiter).await.status, None);
    queued(&rig.proxy, &key, 0).await;
}

#[tokio::test]
async fn mistakes_get_the_exit_statuses_of_run() {
    let address = rig().await.proxy.address();
    for (words, status, message) in [
        (&["lock", ""][..], 64, "the lock's name is empty"),
        (&["lock", "job", "--ttl", "10ms"], 64, "at least 1s"),
        (&["lock", "job", "--ttl", "32d"], 64, "[MAXTTL 2678400000]"),
        (&["extend", "job", "token", "--ttl", "32d"], 64, "[MAXTTL 2678400000]"),
        (&["lock", "job", "--take-over"], 64, "--owner"),
        (&["lock", "job", "--take-over", "--owner", ""], 64, "--owner is empty"),
        (&["lock", "job", "--take-over", "--owner", "ci", "--shared"], 64, "--shared"),
        (&["extend", "job"], 64, "the token is missing"),
        (&["unlock", "job", ""], 64, "the token is missing"),
        (&["lock", "job", "--primary", "nowhere"], 78, printed::NO_PORT),
        (&["lock", "job", "--via", "127.0.0.1:1"], 69, "127.0.0.1:1"),
        (&["unlock", "job", "token", "--via", "127.0.0.1:1", "--wait", "100ms"], 69, "127.0.0.1:1"),
    ] {
        fails(&ran(&address, words).await, status, message);
    }
}

#[tokio::test]
async fn a_retried_step_gets_its_own_lock_back_ahead_of_waiters() {
    let proxy = &rig().await.proxy;
    for kind in [&[][..], &["--fence"], &["--permits", "1"]] {
        let (address, key) = (proxy.address(), unique_key("steps"));
        let lock = |more: &[&str]| command(&address, &[&["lock", &key, "--ttl", "1m"], kind, more].concat());
        let first = quietly(&ended(lock(&["--owner", "ci-17", "--take-over"])).await);
        fails(&ended(lock(&["--owner", "ci-17"])).await, 75, &format!("{}: ci-17 (", printed::HELD));
        let rival = lock(&["--owner", "ci-18", "--take-over", "--wait", "1m"]).spawn().expect("it starts");
        queued(proxy, &key, 1).await;
        let second = quietly(&ended(lock(&["--owner", "ci-17", "--take-over", "--wait", "1m"])).await);
        fails(&ran(&address, &["unlock", &key, &first]).await, 70, printed::NOT_THE_HOLDER);
        quietly(&ran(&address, &["unlock", &key, &second]).await);
        assert_eq!(output(rival).await.status, Some(0));
    }
}

#[tokio::test]
async fn streams_that_cannot_be_written_change_no_exit_status() {
    let (proxy, key) = (&rig().await.proxy, unique_key("steps"));
    let token = granted(&proxy.command(&["RLOCK", &key, "60000"]).await).token;
    for (words, status) in [
        (&["run", "-v", &key, "true"][..], 75),
        (&["run", &unique_key("steps"), "no-such-command"], 127),
        (&["run", "--", "name", "true"], 64),
        (&["lock", &key], 75),
        (&["lock", &unique_key("steps")], 69),
        (&["extend", "-v", &key, &token], 0),
        (&["break", &key], 1),
        (&["unlock", "-v", &key, &token], 0),
        (&["locks", "127.0.0.1:1"], 69),
        (&["primaries", "127.0.0.1:1"], 69),
        (&["ping", "127.0.0.1:1"], 69),
        (&["ping"], 0),
        (&["check", "--primary", "nowhere"], 78),
        (&["--primary", "nowhere"], 78),
        (&["dev", "--server", "/no/such/server"], 69),
        (&["completions", "bash"], 0),
        (&["--help"], 0),
    ] {
        let full = || File::create("/dev/full").expect("it exists");
        let ended = command(&proxy.address(), words).stdout(full()).stderr(full()).status().await;
        assert_eq!(ended.expect("it starts").code(), Some(status), "{words:?}");
    }
}

/// One call of each subcommand. Each would retry for an hour if it took a refusal for a passing error.
const PATIENT_CALLS: [&[&str]; 4] = [
    &["run", "--wait", "1h", "job", "true"],
    &["lock", "--wait", "1h", "job"],
    &["extend", "--wait", "1h", "job", "token"],
    &["unlock", "--wait", "1h", "job", "token"],
];

#[tokio::test]
async fn a_missing_password_is_told_from_a_wrong_one() {
    let guarded = start(patient(shared(Kind::any(), 3).await.addresses()).password("secret")).await;
    let (guarded, open) = (guarded.address(), rig().await.proxy.address());
    for words in PATIENT_CALLS {
        fails(&ran(&guarded, words).await, 69, "no password was given");
        fails(&ran(&format!("redis://:other@{guarded}"), words).await, 69, "correct the user or the password");
        fails(&ran(&format!("redis://:secret\n@{guarded}"), words).await, 69, "The password contains a line end");
        fails(&ran(&format!("redis://:secret@{open}"), words).await, 69, "remove the password");
    }
}

#[tokio::test]
async fn the_user_is_sent_and_a_missing_permission_is_reported() {
    let proxy = scripted();
    proxy.on("AUTH", Action::bytes("+OK\r\n"));
    for name in ["RLOCK", "REXTEND", "RUNLOCK"] {
        proxy.on(name, Action::error("NOPERM User ci has no permissions to access the 'job' key"));
    }
    for words in PATIENT_CALLS {
        let ended = ran(&format!("redis://ci:secret@{}", proxy.address()), words).await;
        fails(&ended, 69, "NOPERM User ci has no permissions to access the 'job' key (give this user the permission");
    }
    let users: Vec<String> = proxy.commands_named("AUTH").iter().map(|auth| auth.argument(1)).collect();
    assert_eq!(users, ["ci"; 4]);
}

#[tokio::test]
async fn the_recipes_hold_the_lock_until_their_last_step() {
    let fleet = Fleet::start(Kind::any(), 1).await;
    let proxy = start(patient(fleet.addresses())).await;
    let page = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/recipes.md")).expect("it exists");
    let blocks = page.split("tests/suite/run/steps.rs runs it -->\n```sh\n").skip(1);
    let blocks: Vec<&str> = blocks.filter_map(|rest| rest.split("```").next()).collect();
    assert_eq!(blocks.len(), 3);
    for (block, key) in blocks.into_iter().zip(["deploy", "staging", "reboot"]) {
        let tools = Tools::new();
        for name in ["./deploy", "./smoke-test", "./drain", "./wait-until-healthy", "systemctl"] {
            tools.add(name, "#!/bin/sh\n");
        }
        std::os::unix::fs::symlink(PROXY, tools.file("redlock-proxy")).expect("a link");
        // An empty line separates the steps, each of which gets its own shell.
        let mut steps: Vec<&str> = block.split("\n\n").collect();
        if steps[0].contains("--take-over") {
            steps.insert(0, steps[0]);
        }
        for (number, step) in steps.iter().enumerate() {
            let mut shell = Command::new("sh");
            shell.args(["-euc", step]).current_dir(tools.file("")).env("PATH", tools.path());
            shell.env("REDLOCK_PROXY_URL", proxy.address()).env("STATE_DIRECTORY", ".").env("CI_PIPELINE_ID", "17");
            shell.env("USER", "ann").stdout(Stdio::piped()).stderr(Stdio::piped());
            quietly(&tokio::time::timeout(support::TIMEOUT, ended(shell)).await.expect("no step waits"));
            assert_eq!(fleet[0].exists(key).await, number + 1 < steps.len(), "{step}");
        }
    }
}

#[tokio::test]
async fn whoever_meets_a_freeze_sees_who_why_and_until_when() {
    let (address, key) = (rig().await.proxy.address(), unique_key("deploy"));
    let step = async |words: &[&str]| ran(&address, words).await;
    assert_eq!(quietly(&step(&["inspect", &key]).await), "free");

    let reason = "release freeze, ask ops@ (it's 100% \u{fc}ber $5)";
    let token = quietly(&step(&["lock", "--ttl", "3d", "--owner", "ann", "--reason", reason, &key]).await);
    assert!(!token.contains([' ', '\'', '$', '(']), "{token}");

    let shown = format!("({reason}; until 20");
    for words in [&["lock", &key][..], &["run", "--wait", "1ms", &key, "true"], &["run", &key, "true"]] {
        let refused = step(words).await;
        fails(&refused, 75, &shown);
        assert!(refused.errors.contains(": ann/"), "{refused:?}");
    }
    let Ended { status, errors, .. } = step(&["run", "--reason", reason, &key, "true"]).await;
    assert_eq!((status, errors.as_str()), (Some(75), ""));
    let Ended { status, output, errors } = step(&["inspect", &key]).await;
    assert_eq!((status, errors.as_str()), (Some(75), ""));
    assert!(output.starts_with("held by ann/") && output.contains(&shown), "{output}");
    assert!(quietly(&step(&["locks", &key]).await).contains("release freeze, ask ops"));

    quietly(&step(&["unlock", &key, &token]).await);
    assert_eq!(quietly(&step(&["inspect", &key]).await), "free");
    fails(&step(&["lock", "--reason", &"x".repeat(200), &key]).await, 64, "bytes too long");
}

#[tokio::test]
async fn inspect_calls_no_lock_free_without_a_quorum() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses())).await;
    fleet[0].kill();
    assert_eq!(quietly(&ran(&proxy.address(), &["inspect", "job"]).await), "free");
    fleet[1].kill();
    fails(&ran(&proxy.address(), &["inspect", "job"]).await, 69, "cannot tell whether job is held");
}

#[tokio::test]
async fn an_error_of_several_proxies_is_printed_once() {
    let proxies = [scripted(), scripted()];
    for (proxy, seconds) in proxies.iter().zip([58, 59]) {
        proxy.on("RLOCK", Action::error(&format!("NOQUORUM new set: no lock is granted for {seconds} s")));
        proxy.on("AUTH", Action::error("WRONGPASS invalid username-password pair"));
    }

    for (prefix, error) in [("", "NOQUORUM"), ("redis://:wrong@", "WRONGPASS")] {
        let addresses = proxies.each_ref().map(|proxy| format!("{prefix}{}", proxy.address())).join(",");
        let ended = ran(&addresses, &["run", "job", "true"]).await;
        assert_eq!((ended.status, ended.errors.matches(error).count()), (Some(69), 1), "{ended:?}");
    }
}
