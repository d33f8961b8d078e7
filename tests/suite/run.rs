//! `redlock-proxy run`: running a command under a lock, from cron, deploy scripts or a terminal.

mod arguments;
mod container;
mod documented;
mod example;
mod faults;
mod keeping;
mod long_ttls;
mod nesting;
mod once;
mod programs;
mod rollout;
mod signals;
mod standby;
mod steps;
mod terminal;
mod tree;
mod upgrade;
mod proxy_selection;

use std::path::Path;
use std::process::{Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use support::{Kind, Proxy, Value, eventually, lives};
use tokio::process::{Child, Command};
use tokio::signal::unix::SignalKind;

use crate::common::{PROXY, Rig, SharedRig, patient, start, voters};

/// Returns the primaries and proxy that most tests of `redlock-proxy run` share.
async fn rig() -> &'static SharedRig {
    handle_ignored_signals();
    Rig::shared(Kind::all()[0], 3).await
}

/// Installs handlers for signals that the test process may have inherited as ignored, under `nohup` or as a background
/// job. A child inherits an ignored signal but resets a handled one, so each `redlock-proxy run` then starts with the
/// defaults.
fn handle_ignored_signals() {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    for signal in [Signal::HUP, Signal::INT, Signal::QUIT].map(Signal::as_raw) {
        if mask.is_some_and(|mask| mask & (1 << (signal - 1)) != 0) {
            drop(tokio::signal::unix::signal(SignalKind::from_raw(signal)).expect("it can be handled"));
        }
    }
}

/// Starts a second proxy in front of the same primaries, to imitate another host.
async fn another_proxy(rig: &SharedRig) -> Proxy {
    start(patient(rig.fleet.addresses())).await
}

/// Cuts the proxy of `rig` off from its primaries. Its clients still reach it.
async fn cut_off(rig: &SharedRig) {
    for relay in &rig.relays {
        relay.refuse();
        relay.cut();
    }
    voters(&rig.proxy, 0).await;
}

/// Waits until `count` clients wait for `key` at `proxy`.
async fn queued(proxy: &Proxy, key: &str, count: i64) {
    let waiters = async || proxy.command(&["RINSPECT", key]).await.field("waiters").map(Value::integer);
    eventually(async || waiters().await == Some(count), format!("{count} waiters")).await;
}

/// Builds a `redlock-proxy run` command with the arguments `words` that uses `proxy`. The child is killed on drop.
fn run(proxy: &str, words: &[&str]) -> Command {
    let mut command = Command::new(PROXY);
    command.arg("run").args(words).env_clear().env("PATH", std::env::var_os("PATH").expect("PATH is set"));
    command.env("REDLOCK_PROXY_URL", proxy).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.kill_on_drop(true);
    command
}

/// Exit status and output of a finished process.
#[derive(Debug, PartialEq, Eq)]
struct Ended {
    status: Option<i32>,
    output: String,
    errors: String,
}

async fn ended(mut command: Command) -> Ended {
    output(command.spawn().expect("it starts")).await
}

async fn output(child: Child) -> Ended {
    let Output { status, stdout, stderr } = child.wait_with_output().await.expect("it exits");
    support::assert_no_panic(&stderr);
    let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
    Ended { status: status.code(), output: text(stdout), errors: text(stderr) }
}

fn signal(child: &Child, signal: Signal) {
    let id = i32::try_from(child.id().expect("it runs")).expect("the value is small");
    kill_process(Pid::from_raw(id).expect("not 0"), signal).expect("it runs");
}

async fn written(file: &Path) -> String {
    eventually(async || file.metadata().is_ok_and(|file| file.len() > 0), file.display()).await;
    std::fs::read_to_string(file).expect("it exists")
}
