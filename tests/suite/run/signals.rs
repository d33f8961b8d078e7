//! Which processes a signal reaches, and what a stopped `run` leaves of `--hold`.

use std::process::Stdio;

use rustix::process::Signal;
use support::{eventually, unique_key};
use tokio::process::{Child, Command};

use super::long_ttls::ttl_ms;
use super::tree::{Tools, keeper, kill};
use super::{ended, lives, output, rig, run, signal};

/// A shell script that imitates a server with one worker process. It logs each signal, and exits once the file `exit`
/// exists.
const SERVER: &str = r#"#!/bin/sh
cd "${0%/*}"
for signal in TERM HUP USR1 USR2; do trap "echo got $signal >> log" $signal; done
./tool &
until [ -e exit ] || [ ! -e log ]; do sleep 0.02; done
"#;

/// A Python program that keeps working in a second thread after its main thread has exited, so that `/proc` shows it as
/// a zombie.
const THREADED: &str = r#"#!/usr/bin/env python3
import ctypes, os, sys, threading, time
log = os.path.dirname(sys.argv[0]) + "/log"
def work():
    while ") Z " not in open(f"/proc/{os.getpid()}/stat").read():
        time.sleep(0.01)
    with open(log, "a") as file:
        print("begun", os.getpid(), file=file)
    while os.path.exists(log):
        time.sleep(0.02)
    os._exit(0)
threading.Thread(target=work).start()
ctypes.CDLL(None).pthread_exit(None)
"#;

#[tokio::test]
async fn workers_are_signalled_only_after_their_server() {
    let rig = rig().await;
    // The server is the command, is left behind by a shell that SIGTERM kills, or has become a daemon.
    let reload_and_stop = [Signal::HUP, Signal::USR1, Signal::TERM];
    for (script, signals) in [
        ("exec server", &reload_and_stop[..]),
        ("server; true", &[Signal::TERM]),
        ("setsid --fork server", &reload_and_stop),
    ] {
        let (tools, key) = (Tools::new(), unique_key("run"));
        tools.add("server", SERVER);
        let first = tools.run(&rig.proxy.address(), &[], &key, script).spawn().expect("it starts");
        let worker = tools.wait_for("begun", 1).await.remove(0);
        if script.starts_with("setsid") {
            let children = format!("/proc/{0}/task/{0}/children", keeper(&first));
            let is_alone =
                async || std::fs::read_to_string(&children).is_ok_and(|ids| ids.split_whitespace().count() == 1);
            eventually(is_alone, "the command to end").await;
        }
        // The last signal only gives the worker time to log any that it has received.
        for (index, one) in signals.iter().chain(&[Signal::USR2]).enumerate() {
            signal(&first, *one);
            tools.wait_for("got", index + 1).await;
        }
        assert!(lives(&worker) && tools.with("told").is_empty(), "{script}");
        std::fs::write(tools.file("exit"), "").expect("a file");
        tools.wait_for("told", 1).await;
        tools.finish();
        output(first).await;
    }
}

#[tokio::test]
async fn reload_does_not_end_what_is_left_behind_later() {
    let (rig, tools, key) = (rig().await, Tools::new(), unique_key("run"));
    tools.add("server", SERVER);
    let first = tools.run(&rig.proxy.address(), &[], &key, "exec server").spawn().expect("it starts");
    let worker = tools.wait_for("begun", 1).await.remove(0);
    signal(&first, Signal::HUP);
    tools.wait_for("got", 1).await;
    std::fs::write(tools.file("exit"), "").expect("a file");
    assert_eq!(ended(run(&rig.proxy.address(), &["--wait", "500ms", &key, "true"])).await.status, Some(75));
    assert!(lives(&worker) && tools.with("told").is_empty());
    tools.finish();
    kill(&worker, Signal::TERM);
    assert_eq!(output(first).await.status, Some(0));
}

#[tokio::test]
async fn process_without_its_main_thread_is_ended() {
    let rig = rig().await;
    for event in ["lock lost", "run killed", "keeper killed"] {
        let (tools, key) = (Tools::new(), unique_key("run"));
        tools.add("threaded", THREADED);
        // It runs in its own session, where signals to the process group do not reach it.
        let mut first = tools.run(&rig.proxy.address(), &["--ttl", "3s"], &key, "setsid --fork threaded");
        let first = first.spawn().expect("it starts");
        let process = tools.wait_for("begun", 1).await.remove(0);
        assert!(lives(&process));
        match event {
            "run killed" => signal(&first, Signal::KILL),
            "keeper killed" => kill(&keeper(&first), Signal::KILL),
            _ => {
                for server in rig.fleet.iter() {
                    server.connect().await.call(&["DEL", &key]).await;
                }
            }
        }
        eventually(async || !lives(&process), format!("the process to end: {event}")).await;
        output(first).await;
    }
}

#[tokio::test]
async fn a_stopped_run_leaves_the_whole_hold_and_no_process() {
    let proxy = &rig().await.proxy;
    for one in [Signal::TERM, Signal::HUP, Signal::KILL] {
        let (tools, key) = (Tools::new(), unique_key("run"));
        let options = ["--hold", "23h", "--hold-on-failure", "23h"];
        let first = tools.run(&proxy.address(), &options, &key, "exec tool").spawn().expect("it starts");
        tools.wait_for("begun", 1).await;
        tools.finish();

        let keeper = keeper(&first);
        signal(&first, one);
        output(first).await;
        eventually(async || !lives(&keeper), "the keeper to end").await;

        let hours = ttl_ms(proxy, &format!("{key}#done")).await / 3_600_000;
        assert_eq!(hours, 22, "{one:?}");
        assert_eq!(ended(run(&proxy.address(), &["--hold", "23h", &key, "true"])).await.status, Some(75));
    }
}

/// Sends SIGTERM to `processes` from one that is named `sender`, and stays until it is dropped.
async fn terminate_as(tools: &Tools, sender: &str, processes: &[&str]) -> Child {
    tools.add(sender, "#!/bin/sh\nkill -TERM \"$@\"\necho sent >> \"${0%/*}/log\"\nread -r line\n");
    let mut command = Command::new(tools.file(sender));
    let sender = command.args(processes).stdin(Stdio::piped()).kill_on_drop(true).spawn().expect("it starts");
    tools.wait_for("sent", 1).await;
    sender
}

fn is_pending(process: &str) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).expect("it runs");
    !status.contains("ShdPnd:\t0000000000000000")
}

#[tokio::test]
async fn stopping_a_unit_signals_the_job_once() {
    let address = rig().await.proxy.address();
    // The test's own signal to the job is left out, so each one that arrives has been forwarded.
    for (sender, signals_keeper, expected) in
        [("systemd", true, &["USR2"][..]), ("systemd", false, &["TERM", "USR2"]), ("pkill", true, &["TERM", "USR2"])]
    {
        let (tools, key) = (Tools::new(), unique_key("run"));
        tools.add("server", SERVER);
        let first = tools.run(&address, &[], &key, "exec server").spawn().expect("it starts");
        tools.wait_for("begun", 1).await;

        let (own, keeper) = (first.id().expect("it runs").to_string(), keeper(&first));
        let processes = if signals_keeper { vec![&*keeper, &own] } else { vec![&*own] };
        let sender = terminate_as(&tools, sender, &processes).await;

        // Signals are forwarded in their order, once `run` has read them.
        eventually(async || !is_pending(&own), "`run` to receive it").await;
        signal(&first, Signal::USR2);
        eventually(async || tools.with("got").contains(&"USR2".to_owned()), "the last signal").await;
        tools.wait_for("got", expected.len()).await;
        drop(sender);
        assert_eq!(tools.with("got"), expected);
    }
}
