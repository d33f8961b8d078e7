//! The command's environment and streams, the exit status of `run`, and the scheduling of concurrent runs.

use std::path::Path;
use std::process::Stdio;
use std::time::Instant;

use rustix::process::Signal;
use support::{Value, eventually, unique_key};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::tree::Tools;
use super::{Ended, another_proxy, ended, output, rig, run, signal, written};
use crate::common::texts::printed;
use crate::common::{LONGEST_TTL, PROXY, granted};

fn file(folder: &TempDir, name: &str) -> String {
    folder.path().join(name).display().to_string()
}

#[tokio::test]
async fn command_sees_lock_and_its_status_is_returned() {
    let (rig, key) = (rig().await, unique_key("run"));
    let show = r#"echo "$REDLOCK_KEY $REDLOCK_TOKEN ${REDLOCK_FENCE:-none}"; exit 3"#;
    let Ended { status, output, errors } = ended(run(&rig.proxy.address(), &[&key, "--", "sh", "-c", show])).await;
    let words: Vec<&str> = output.split_whitespace().collect();
    assert_eq!((status, errors.as_str(), words[0], words[2]), (Some(3), "", key.as_str(), "none"));
    assert!(words[1].len() > 40, "{output}");
    let fenced = ended(run(&rig.proxy.address(), &["--fence", &key, "printenv", "REDLOCK_FENCE"])).await;
    assert!(fenced.output.trim().parse::<u64>().is_ok_and(|number| number > 1_000_000), "{fenced:?}");
    // The lock was released when the command exited, not left to expire.
    granted(&rig.proxy.command(&["RLOCK", &key, LONGEST_TTL]).await);
}

#[tokio::test]
async fn only_a_skip_without_a_wait_is_silent() {
    let (rig, key) = (rig().await, unique_key("run"));
    granted(&rig.proxy.command(&["RLOCK", &key, "60000"]).await);
    let refused =
        |status, errors: &str| Ended { status: Some(status), output: String::new(), errors: errors.to_owned() };
    assert_eq!(ended(run(&rig.proxy.address(), &[&key, "echo", "x"])).await, refused(75, ""));
    assert_eq!(ended(run(&rig.proxy.address(), &["-E", "0", &key, "echo", "x"])).await, refused(0, ""));
    let shown = format!("redlock-proxy run: {key}: {}: holder ", printed::HELD);
    let verbose = ended(run(&rig.proxy.address(), &["-v", &key, "echo", "x"])).await;
    assert_eq!((verbose.status, verbose.errors.starts_with(&shown)), (Some(75), true), "{verbose:?}");

    // A job that has waited in vain is a failure.
    let expired = ended(run(&rig.proxy.address(), &["--wait", "300ms", &key, "echo", "x"])).await;
    assert_eq!((expired.status, expired.errors.lines().count()), (Some(75), 1), "{expired:?}");
    assert!(expired.errors.starts_with(&shown), "{expired:?}");
}

#[tokio::test]
async fn job_longer_than_ttl_runs_on_one_host() {
    let (rig, key, folder) = (rig().await, unique_key("run"), TempDir::new().expect("a folder"));
    let (other, log) = (another_proxy(rig).await, file(&folder, "log"));
    let job = r#"echo $$ >> "$0"; while [ ! -e "$0.end" ]; do sleep 0.05; done"#;
    let first = run(&rig.proxy.address(), &["--ttl", "3s", &key, "sh", "-c", job, &log]).spawn().expect("it starts");
    written(Path::new(&log)).await;
    let begun = Instant::now();
    while begun.elapsed().as_secs() < 5 {
        assert_eq!(ended(run(&other.address(), &[&key, "sh", "-c", job, &log])).await.status, Some(75));
    }
    std::fs::write(file(&folder, "log.end"), "").expect("a file");
    assert_eq!(output(first).await.status, Some(0));
    assert_eq!(ended(run(&other.address(), &[&key, "sh", "-c", job, &log])).await.status, Some(0));
    assert_eq!(std::fs::read_to_string(&log).expect("the log").lines().count(), 2);
}

#[tokio::test]
async fn permits_allow_several_concurrent_runs() {
    let (rig, key) = (rig().await, unique_key("run"));
    let permits = ["--permits", "2", &key];
    let start = async || {
        run(&rig.proxy.address(), &[&permits[..], &["sh", "-c", "echo; read line"]].concat())
            .stdin(Stdio::piped())
            .spawn()
    };
    let mut running = Vec::new();
    for _ in 0..2 {
        let mut child = start().await.expect("it starts");
        let mut begun = [0];
        child.stdout.as_mut().expect("the stream is piped").read_exact(&mut begun).await.expect("it runs");
        running.push(child);
    }
    assert_eq!(ended(run(&rig.proxy.address(), &[&permits[..], &["true"]].concat())).await.status, Some(75));
    drop(running.pop().expect("two").stdin.take());
    let next = ended(run(&rig.proxy.address(), &[&["--wait", "10s"], &permits[..], &["true"]].concat())).await;
    assert_eq!(next.status, Some(0), "{next:?}");
}

#[tokio::test]
async fn shared_runs_are_concurrent_and_block_an_exclusive_one() {
    let (rig, key) = (rig().await, unique_key("run"));
    let reads = ["--shared", &key, "sh", "-c", "echo; read line"];
    let mut reader = run(&rig.proxy.address(), &reads).stdin(Stdio::piped()).spawn().expect("it starts");
    let mut begun = [0];
    reader.stdout.as_mut().expect("the stream is piped").read_exact(&mut begun).await.expect("it runs");
    assert_eq!(ended(run(&rig.proxy.address(), &["--shared", &key, "true"])).await.status, Some(0));
    assert_eq!(ended(run(&rig.proxy.address(), &[&key, "true"])).await.status, Some(75));
    drop(reader.stdin.take());
    assert_eq!(ended(run(&rig.proxy.address(), &["--wait", "10s", &key, "true"])).await.status, Some(0));
}

#[tokio::test]
async fn waiting_runs_execute_sequentially() {
    let (rig, key, folder) = (rig().await, unique_key("run"), TempDir::new().expect("a folder"));
    let log = file(&folder, "log");
    let mut runs = Vec::new();
    for number in ["1", "2", "3", "4"] {
        let job = r#"echo "begin $1" >> "$0"; sleep 0.2; echo "end $1" >> "$0""#;
        let words = ["--wait", "1m", &key, "sh", "-c", job, &log, number];
        runs.push(run(&rig.proxy.address(), &words).spawn().expect("it starts"));
        if number == "1" {
            written(Path::new(&log)).await;
        } else {
            let waiters = number.parse::<i64>().expect("a number") - 1;
            let standing = async || {
                let Value::Array(fields) = rig.proxy.command(&["RINSPECT", &key]).await else { return false };
                let index = fields.iter().position(|field| *field == Value::bulk("waiters")).expect("a field");
                fields[index + 1].integer() == waiters
                    || std::fs::read_to_string(&log).is_ok_and(|log| log.contains("end"))
            };
            eventually(standing, "the run to wait in the queue").await;
        }
    }
    for run in runs {
        assert_eq!(output(run).await.status, Some(0));
    }
    let log = std::fs::read_to_string(&log).expect("the log");
    let lines: Vec<&str> = log.lines().collect();
    assert_eq!(lines.len(), 8, "{log}");
    for pair in lines.chunks(2) {
        assert_eq!(pair[0].replace("begin", "end"), pair[1], "two at once: {log}");
    }
}

#[tokio::test]
async fn streams_and_signals_pass_through() {
    let (rig, key) = (rig().await, unique_key("run"));
    let bytes: Vec<u8> = (0..=u8::MAX).cycle().take(300_000).collect();
    let mut child = run(&rig.proxy.address(), &[&key, "cat"]).stdin(Stdio::piped()).spawn().expect("it starts");
    let mut input = child.stdin.take().expect("the stream is piped");
    let sent = bytes.clone();
    let writing = tokio::spawn(async move { input.write_all(&sent).await });
    let output = child.wait_with_output().await.expect("it exits");
    writing.await.expect("the task does not panic").expect("all is read");
    assert!(output.stdout == bytes && output.status.success());

    let trap = "trap 'echo heard; exit 5' USR1; echo ready; while :; do sleep 0.05; done";
    let mut child = run(&rig.proxy.address(), &[&key, "sh", "-c", trap]).spawn().expect("it starts");
    let mut lines =
        tokio::io::AsyncBufReadExt::lines(tokio::io::BufReader::new(child.stdout.take().expect("the stream is piped")));
    assert_eq!(lines.next_line().await.expect("a line").as_deref(), Some("ready"));
    signal(&child, Signal::USR1);
    assert_eq!(lines.next_line().await.expect("a line").as_deref(), Some("heard"));
    assert_eq!(child.wait().await.expect("it exits").code(), Some(5));

    // If a signal kills the command, `run` dies of the same signal, so a shell sees the same status as without `run`.
    let killed = run(&rig.proxy.address(), &[&key, "sh", "-c", "kill -TERM $$"]).status().await.expect("it exits");
    assert_eq!(std::os::unix::process::ExitStatusExt::signal(&killed), Some(15));
}

#[tokio::test]
async fn commands_that_cannot_run_release_the_lock() {
    let (rig, key) = (rig().await, unique_key("run"));
    for (command, status) in [("no-such-command", 127), ("/etc", 126)] {
        let ended = ended(run(&rig.proxy.address(), &[&key, command])).await;
        assert_eq!((ended.status, ended.errors.contains(command)), (Some(status), true), "{ended:?}");
        granted(&rig.proxy.command(&["RLOCK", &format!("{key}{status}"), LONGEST_TTL]).await);
    }
    assert_eq!(ended(run(&rig.proxy.address(), &[&key, "true"])).await.status, Some(0));
}

#[tokio::test]
async fn errors_name_the_problem() {
    let rig = rig().await;
    let address = rig.proxy.address();
    for (proxy, words, status, text) in [
        (address.as_str(), &["--ttl", "30", "x", "true"][..], 64, "write 500ms, 30s, 10m"),
        (&address, &["--grace", "20s", "x", "true"], 64, "--grace 20s leaves no time"),
        (&address, &["--ttl", "32d", "x", "true"], 64, "4 to 2678400000 milliseconds"),
        (&address, &["x"], 64, "COMMAND"),
        ("127.0.0.1:1", &["x", "true"], 69, "cannot ask for the lock: 127.0.0.1:1: "),
        ("http://x", &["x", "true"], 64, "redis://"),
        (&address, &["--primary", "nowhere", "x", "true"], 78, printed::NO_PORT),
    ] {
        let ended = ended(run(proxy, words)).await;
        assert_eq!((ended.status, ended.output.as_str()), (Some(status), ""), "{words:?}: {ended:?}");
        assert!(ended.errors.contains(text), "{words:?}: {ended:?}");
    }
}

#[tokio::test]
async fn ignored_signals_stay_ignored() {
    let (rig, key) = (rig().await, unique_key("run"));
    let command = run(&rig.proxy.address(), &[&key, "sh", "-c", "kill -HUP $$; echo lives; kill -TERM $$; echo lives"]);
    let mut nohup = tokio::process::Command::new("sh");
    nohup.args(["-c", "trap '' HUP; exec \"$0\" \"$@\"", PROXY]).args(command.as_std().get_args());
    nohup.env("REDLOCK_PROXY_URL", rig.proxy.address()).stdin(Stdio::null());
    let nohup = nohup.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
    assert_eq!(output(nohup).await, Ended { status: None, output: "lives\n".to_owned(), errors: String::new() });
}

#[tokio::test]
async fn command_that_takes_too_long_is_ended() {
    let (rig, tools, key) = (rig().await, Tools::new(), unique_key("run"));
    let first = tools.run(&rig.proxy.address(), &["--timeout", "1s", "--grace", "1s"], &key, "tool; true");
    let Ended { status, errors, .. } = ended(first).await;
    let is_reported = errors.starts_with(&format!("redlock-proxy run: {key}: it has run for 1s, ending it\n"));
    assert_eq!((status, is_reported), (Some(124), true), "{errors}");
    assert_eq!((tools.with("told").len(), tools.with("done").len()), (1, 0));
    assert_eq!(
        ended(run(&rig.proxy.address(), &["--timeout", "1m", &key, "sh", "-c", "exit 3"])).await.status,
        Some(3)
    );
}

#[tokio::test]
async fn on_lost_hook_runs_only_when_the_lock_is_lost() {
    let (rig, tools, key) = (rig().await, Tools::new(), unique_key("run"));
    let hook = r#"echo "lost $REDLOCK_KEY $REDLOCK_TOKEN""#;
    let options = ["--ttl", "3s", "--grace", "1s", "--on-lost", hook];
    // A lock that is lost cannot be held, so `run` leaves no hold.
    let held = [&options[..], &["--hold", "1h"]].concat();
    let first = tools.run(&rig.proxy.address(), &held, &key, "echo $REDLOCK_TOKEN; tool; true").spawn();
    tools.wait_for("begun", 1).await;
    for server in rig.fleet.iter() {
        server.connect().await.call(&["DEL", &key]).await;
    }
    // The hook's output goes to stderr, because stdout belongs to the command.
    let Ended { status, output: token, errors } = output(first.expect("it starts")).await;
    assert_eq!((status, errors.contains(&format!("lost {key} {token}"))), (Some(70), true), "{token}: {errors}");
    assert_eq!(rig.fleet.holding(format!("{key}#done")).await, 0);
    let quiet = tools.run(&rig.proxy.address(), &options, &key, "exit 3");
    assert_eq!(ended(quiet).await, Ended { status: Some(3), output: String::new(), errors: String::new() });
}
