//! The lock is held until every descendant of the command has exited, however it was started.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use support::{eventually, unique_key};
use tempfile::TempDir;
use tokio::process::{Child, Command};

use super::{Ended, another_proxy, ended, lives, output, rig, run, signal, written};
use crate::common::PROXY;

/// A temporary directory with the script `tool`, which appends its events to the file `log`: `begun`, `told`
/// (signalled) and `done`. After SIGTERM or SIGINT it keeps running until the file `finish` exists. It also exits when
/// `log` is deleted, so it never outlives a test.
pub(super) struct Tools {
    folder: TempDir,
}

const TOOL: &str = r#"#!/bin/sh
cd "${0%/*}"
trap 'echo told $$ >> log; told=1' TERM INT
echo begun $$ >> log
until [ ! -e log ] || [ "$told" -a -e finish ]; do sleep 0.02; done
echo done $$ >> log
"#;

impl Tools {
    pub(super) fn new() -> Self {
        let folder = TempDir::new().expect("a folder");
        // Some tests run the tool as another user.
        fs::set_permissions(folder.path(), Permissions::from_mode(0o777)).expect("the test owns it");
        let tools = Self { folder };
        tools.add("tool", TOOL);
        fs::write(tools.file("log"), "").expect("a file");
        fs::set_permissions(tools.file("log"), Permissions::from_mode(0o666)).expect("the test owns it");
        tools
    }

    /// Adds an executable script to the directory.
    pub(super) fn add(&self, name: &str, text: &str) {
        support::write_script(&self.file(name), text);
    }

    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Returns a command that runs the bash `script` under `redlock-proxy run` with the lock `key`, and with the test's
    /// helper scripts on its `PATH`.
    pub(super) fn run(&self, proxy: &str, options: &[&str], key: &str, script: &str) -> Command {
        let mut command = run(proxy, &[options, &[key, "bash", "-c", script]].concat());
        command.env("PATH", self.path());
        command
    }

    /// Returns a `PATH` that starts with the directory of the test's helper scripts.
    pub(super) fn path(&self) -> String {
        format!("{}:{}", self.folder.path().display(), std::env::var("PATH").expect("PATH is set"))
    }

    /// Returns the PIDs of the test's helper processes that logged the event `word`. Each appears once, even if it was
    /// signalled several times.
    pub(super) fn with(&self, word: &str) -> Vec<String> {
        let log = fs::read_to_string(self.file("log")).expect("it exists");
        let ids: BTreeSet<&str> = log.lines().filter_map(|line| line.strip_prefix(word)).map(str::trim).collect();
        ids.into_iter().map(str::to_owned).collect()
    }

    pub(super) async fn wait_for(&self, word: &str, count: usize) -> Vec<String> {
        eventually(async || self.with(word).len() >= count, format!("{count} tools with {word}")).await;
        self.with(word)
    }

    pub(super) fn finish(&self) {
        fs::write(self.file("finish"), "").expect("a file");
    }
}

/// Returns whether the lock can be acquired right now.
async fn is_free(proxy: &str, key: &str) -> bool {
    match ended(run(proxy, &[key, "true"])).await.status {
        Some(0) => true,
        Some(75) => false,
        other => panic!("{other:?}"),
    }
}

/// Test cases for the ways in which a job can start child processes, as (description, shell script, number of helper
/// processes that it starts).
const SPAWN_STYLES: [(&str, &str, usize); 10] = [
    ("another command follows", "tool; true", 1),
    ("in the background", "tool & exit 0", 1),
    ("nohup", "nohup tool > /dev/null 2>&1 & exit 0", 1),
    ("a session of its own", "setsid tool; true", 1),
    ("a daemon", "setsid --fork tool; exit 0", 1),
    ("pipes", "echo x | tool | cat; true", 1),
    ("workers", "for n in 1 2 3 4; do (tool; true) & done; wait", 4),
    ("make -j", r"printf 'all: a b c\na b c:\n\ttool; true\n' | make -s -j3 -f -; true", 3),
    // `sudo -u` behaves the same, but is not installed everywhere.
    ("another user", "if [ $EUID = 0 ]; then runuser -u nobody -- tool; else tool; fi; true", 1),
    ("another user's session", "if [ $EUID = 0 ]; then su -s /bin/sh nobody -c tool; else tool; fi; true", 1),
];

#[tokio::test]
async fn lock_is_kept_until_last_process_has_ended() {
    let rig = rig().await;
    let other = another_proxy(rig).await;
    let (here, there) = (rig.proxy.address(), other.address());
    for (style, script, count) in SPAWN_STYLES {
        let (tools, key) = (Tools::new(), unique_key("run"));
        let first = tools.run(&here, &[], &key, script).spawn().expect("it starts");
        let processes = tools.wait_for("begun", count).await;
        assert!(!is_free(&there, &key).await, "{style}: the lock is free while {processes:?} work");
        signal(&first, Signal::TERM);
        // The tools get the signal whether or not the shell that started them is still alive.
        tools.wait_for("told", count).await;
        assert!(!is_free(&there, &key).await, "{style}: the lock is free while {processes:?} finish their step");
        tools.finish();
        let done = format!("grep -c done {}", tools.file("log").display());
        let next = ended(tools.run(&there, &["--wait", "30s"], &key, &done)).await;
        assert_eq!((next.status, next.output), (Some(0), format!("{count}\n")), "{style}");
        assert!(!processes.iter().any(|process| lives(process)), "{style}");
        output(first).await;
    }
}

#[tokio::test]
async fn exit_status_of_run_is_that_of_the_command() {
    let (rig, tools, key) = (rig().await, Tools::new(), unique_key("run"));
    let first = tools.run(&rig.proxy.address(), &[], &key, "tool & exit 3").spawn().expect("it starts");
    let process = tools.wait_for("begun", 1).await.remove(0);
    // The tool exits without a signal from `run`.
    tools.finish();
    kill(&process, Signal::TERM);
    assert_eq!(output(first).await, Ended { status: Some(3), output: String::new(), errors: String::new() });
}

#[tokio::test]
async fn lost_lock_ends_everything_that_was_started() {
    let rig = rig().await;
    let mut starts = Vec::new();
    for (style, script, count) in SPAWN_STYLES {
        let (tools, key) = (Tools::new(), unique_key("run"));
        let first = tools.run(&rig.proxy.address(), &["--ttl", "9s", "--grace", "500ms"], &key, script).spawn();
        tools.wait_for("begun", count).await;
        starts.push((style, count, tools, key, first.expect("it starts")));
    }
    for (_, _, _, key, _) in &starts {
        for server in rig.fleet.iter() {
            server.connect().await.call(&["DEL", key]).await;
        }
    }
    for (style, count, tools, _, first) in starts {
        // No tool exits voluntarily, so all are killed after the grace period.
        let Ended { status, errors, .. } = output(first).await;
        assert_eq!((status, tools.with("told").len(), tools.with("done").len()), (Some(70), count, 0), "{style}");
        assert!(!tools.with("begun").iter().any(|process| lives(process)), "{style}");
        assert!(errors.contains("ending the command: the lock was released, or has expired"), "{style}: {errors}");
    }
}

#[tokio::test]
async fn killing_run_kills_all_descendants() {
    let rig = rig().await;
    for (style, script, count) in SPAWN_STYLES {
        let (tools, key) = (Tools::new(), unique_key("run"));
        // With the maximum TTL, to show that the next holder does not have to wait for expiry.
        let mut first = tools.run(&rig.proxy.address(), &["--ttl", "60s"], &key, script).spawn().expect("it starts");
        let processes = tools.wait_for("begun", count).await;
        first.kill().await.expect("it runs");
        let mut check = String::new();
        for process in &processes {
            write!(check, "kill -0 {process} 2> /dev/null && echo {process} lives; ").expect("a string");
        }
        let next = ended(run(&rig.proxy.address(), &["--wait", "30s", &key, "sh", "-c", &(check + "true")])).await;
        assert_eq!((next.status, next.output.as_str()), (Some(0), ""), "{style}");
    }
}

#[tokio::test]
async fn killing_the_keeper_kills_all_descendants() {
    let (rig, tools, key) = (rig().await, Tools::new(), unique_key("run"));
    let script = "setsid --fork tool; tool; true";
    let first = tools.run(&rig.proxy.address(), &["--ttl", "3s"], &key, script).spawn().expect("it starts");
    let processes = tools.wait_for("begun", 2).await;
    kill(&keeper(&first), Signal::KILL);
    let Ended { status, errors, .. } = output(first).await;
    assert_eq!((status, processes.iter().any(|process| lives(process))), (Some(70), false));
    assert!(errors.contains("the process that renews the lock has exited"), "{errors}");
}

#[tokio::test]
async fn stopped_keeper_ends_the_command_in_time() {
    let (rig, tools, key) = (rig().await, Tools::new(), unique_key("run"));
    let script = "setsid --fork tool; tool; true";
    let first = tools.run(&rig.proxy.address(), &["--ttl", "2s"], &key, script).spawn().expect("it starts");
    let processes = tools.wait_for("begun", 2).await;
    let keeper = keeper(&first);
    kill(&keeper, Signal::STOP);
    let next = ended(run(&rig.proxy.address(), &["--wait", "30s", &key, "sh", "-c", "cat \"$0\"", &log(&tools)])).await;
    assert_eq!((next.status, processes.iter().any(|process| lives(process))), (Some(0), false), "{next:?}");
    assert_eq!(output(first).await.status, Some(70));
    kill(&keeper, Signal::CONT);
    eventually(async || !lives(&keeper), "the keeper to end").await;
}

/// The command hides `/proc` in a mount namespace of the job's own, so only a kill that needs no process list reaches it.
#[tokio::test]
async fn the_group_is_killed_without_reading_the_process_list() {
    let rig = rig().await;
    for stops_keeper in [true, false] {
        let tools = Tools::new();
        let script = r#"mount -t tmpfs none /proc || exit; sleep 120 & echo $! > "$0"; wait"#;
        // Without a terminal, the command gets a process group of its own.
        let mut command = Command::new("setsid");
        command.args(["unshare", "--map-root-user", "--mount", PROXY, "run", "--ttl", "2s", &unique_key("run")]);
        command.args(["sh", "-c", script, &log(&tools)]).env("REDLOCK_PROXY_URL", rig.proxy.address());
        let mut first = command.stderr(Stdio::null()).kill_on_drop(true).spawn().expect("unshare (util-linux)");
        let worker = written(&tools.file("log")).await;

        if stops_keeper {
            kill(&keeper(&first), Signal::STOP);
        } else {
            first.kill().await.expect("it runs");
        }
        eventually(async || !lives(&worker), "the worker to be killed").await;
    }
}

fn log(tools: &Tools) -> String {
    tools.file("log").display().to_string()
}

/// Returns the PID of the keeper of `redlock-proxy run`.
pub(super) fn keeper(run: &Child) -> String {
    let parent = run.id().expect("it runs").to_string();
    let found = std::process::Command::new("pgrep").args(["-P", &parent, "-f", "keep-lock"]).output();
    String::from_utf8_lossy(&found.expect("pgrep runs").stdout).lines().next().expect("it has one").to_owned()
}

pub(super) fn kill(process: &str, signal: Signal) {
    let process = process.trim().parse().ok().and_then(Pid::from_raw).expect("a process id");
    kill_process(process, signal).expect("it runs");
}

#[tokio::test]
async fn leave_daemons_does_not_wait_for_or_signal_daemons() {
    let (rig, tools, key) = (rig().await, Tools::new(), unique_key("run"));
    // One tool is a daemon; the other is a background job, which counts as part of the command while it runs.
    let script = "setsid --fork tool > /dev/null 2>&1; tool & exit 0";
    let first = tools.run(&rig.proxy.address(), &["--leave-daemons"], &key, script).spawn().expect("it starts");
    tools.wait_for("begun", 2).await;
    assert!(!is_free(&rig.proxy.address(), &key).await, "the job in the background still works");
    signal(&first, Signal::TERM);
    tools.wait_for("told", 1).await;
    tools.finish();
    assert_eq!(output(first).await.status, Some(0));
    assert!(is_free(&rig.proxy.address(), &key).await);
    let (done, begun) = (tools.with("done"), tools.with("begun"));
    let daemon = begun.iter().find(|process| !done.contains(process)).expect("one keeps running");
    assert!(lives(daemon) && tools.with("told") == done);
    kill(daemon, Signal::TERM);
    tools.wait_for("done", 2).await;
}

#[tokio::test]
async fn leftover_process_that_keeps_the_lock_is_reported() {
    let (rig, tools, key) = (rig().await, Tools::new(), unique_key("run"));
    let mut first = tools.run(&rig.proxy.address(), &[], &key, "tool & exit 0").spawn().expect("it starts");
    let process = tools.wait_for("begun", 1).await.remove(0);
    let errors = first.stderr.take().expect("the stream is piped");
    let mut lines = tokio::io::AsyncBufReadExt::lines(tokio::io::BufReader::new(errors));
    let line = lines.next_line().await.expect("it is open").expect("a line");
    let names = [format!("tool ({process})"), "--leave-daemons".to_owned(), key];
    assert!(names.iter().all(|name| line.contains(name)), "{line}");
    tools.finish();
    kill(&process, Signal::TERM);
    assert_eq!(output(first).await.status, Some(0));
}

#[tokio::test]
async fn process_that_cannot_be_killed_is_reported() {
    let (rig, tools, key) = (rig().await, Tools::new(), unique_key("run"));
    // Root without `CAP_KILL` cannot signal other users' processes, like an ordinary user whose command uses `sudo`.
    let options = ["run", "--ttl", "2s", "--grace", "100ms", &key, "runuser", "-u", "nobody", "--"];
    let mut first = Command::new("setpriv");
    first.args(["--bounding-set", "-kill", "--inh-caps", "-kill", "--", PROXY]).args(options).arg(tools.file("tool"));
    first.env("REDLOCK_PROXY_URL", rig.proxy.address()).stdin(Stdio::null()).stderr(Stdio::piped());
    assert!(rustix::process::geteuid().is_root(), "only root can start a process as another user");
    let mut first = first.kill_on_drop(true).spawn().expect("setpriv (util-linux)");
    let process = tools.wait_for("begun", 1).await.remove(0);
    for server in rig.fleet.iter() {
        server.connect().await.call(&["DEL", &key]).await;
    }
    let errors = first.stderr.take().expect("the stream is piped");
    let mut lines = tokio::io::AsyncBufReadExt::lines(tokio::io::BufReader::new(errors));
    let named =
        format!("cannot kill processes that belong to another user or are stuck in the kernel: tool ({process})");
    loop {
        let line = lines.next_line().await.expect("it is open").expect("it reports that before it exits");
        if line.contains(&named) {
            break;
        }
    }
    kill(&process, Signal::KILL);
    assert_eq!(output(first).await.status, Some(70));
}

#[tokio::test]
async fn children_inherited_through_exec_are_left_alone() {
    let (rig, tools, key) = (rig().await, Tools::new(), unique_key("run"));
    // A shell that execs `run` passes its existing child on to it.
    let script = r#"tool > /dev/null 2>&1 & exec "$PROXY" run --ttl 2s "$KEY" sh -c 'tool & wait'"#;
    let mut first = Command::new("bash");
    let path = format!("{}:{}", tools.file("").display(), std::env::var("PATH").expect("PATH is set"));
    first.args(["-c", script]).env("PATH", path).env("PROXY", PROXY).env("KEY", &key);
    first.env("REDLOCK_PROXY_URL", rig.proxy.address()).stdin(Stdio::null()).kill_on_drop(true);
    let first = first.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
    let processes = tools.wait_for("begun", 2).await;
    kill(&keeper(&first), Signal::KILL);
    assert_eq!(output(first).await.status, Some(70));
    let left: Vec<&String> = processes.iter().filter(|process| lives(process)).collect();
    assert_eq!(left.len(), 1, "{left:?} of {processes:?}");
    kill(left[0], Signal::KILL);
}
