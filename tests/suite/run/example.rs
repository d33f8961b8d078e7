//! examples/shell/with-lock, for hosts that only have redis-cli: it holds the lock for the command's whole process
//! group.

use std::process::Stdio;

use rustix::process::Signal;
use support::unique_key;
use tokio::process::{Child, Command};

use super::tree::Tools;
use super::{ended, lives, output, rig, run, signal};

const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/shell/with-lock");

fn with_lock(tools: &Tools, proxy: &str, key: &str, script: &str) -> Child {
    let path = format!("{}:{}", tools.file("").display(), std::env::var("PATH").expect("PATH is set"));
    let mut command = Command::new(PROGRAM);
    command.args([key, "bash", "-c", script]).env("PATH", path);
    command.env("PROXY_PORT", proxy.rsplit(':').next().expect("a port"));
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command.spawn().expect("it exists")
}

#[tokio::test]
async fn example_keeps_its_lock_for_the_whole_group() {
    let rig = rig().await;
    for (script, status, count) in [("tool; true", 143, 1), ("tool & tool; true", 143, 2)] {
        let (tools, key) = (Tools::new(), unique_key("run"));
        let first = with_lock(&tools, &rig.proxy.address(), &key, script);
        tools.wait_for("begun", count).await;
        signal(&first, Signal::TERM);
        tools.wait_for("told", count).await;
        assert_eq!(ended(run(&rig.proxy.address(), &[&key, "true"])).await.status, Some(75), "{script}");
        tools.finish();
        let first = output(first).await;
        assert_eq!((first.status, tools.with("done").len()), (Some(status), count), "{script}: {first:?}");
        assert_eq!(ended(run(&rig.proxy.address(), &[&key, "true"])).await.status, Some(0), "{script}");
    }
}

#[tokio::test]
async fn example_passes_its_remaining_validity_in_within() {
    let tools = Tools::new();
    // Grants 20 s, and fails every renewal.
    let client = r#"#!/bin/sh
case $4 in
  RLOCK) printf 'token\n20000\n' ;;
  REXTEND) echo "within $9" >> "${0%/*}/log"; exit 1 ;;
esac
"#;
    tools.add("redis-cli", client);
    let job = with_lock(&tools, "unused:1", "job", "tool");
    let distinct = tools.wait_for("within", 2).await;
    assert!(distinct.iter().all(|millis| millis.parse::<u64>().is_ok_and(|millis| millis < 20_000)), "{distinct:?}");
    tools.finish();
    signal(&job, Signal::TERM);
    output(job).await;
}

#[tokio::test]
async fn example_ends_the_whole_group_with_its_lock() {
    let (rig, tools, key) = (rig().await, Tools::new(), unique_key("run"));
    let first = with_lock(&tools, &rig.proxy.address(), &key, "tool & tool; true");
    let processes = tools.wait_for("begun", 2).await;
    for server in rig.fleet.iter() {
        server.connect().await.call(&["DEL", &key]).await;
    }
    assert_eq!(output(first).await.status, Some(70));
    assert_eq!((tools.with("told").len(), processes.iter().any(|process| lives(process))), (2, false));
}
