//! Arguments, the environment and the text of `--on-lost` arrive byte for byte, and a missing lock name runs nothing.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;
use support::unique_key;

use super::tree::Tools;
use super::{ended, output, rig, run};

/// A shell script that prints each of its arguments, terminated by NUL.
const PRINT_ARGUMENTS: &str = "#!/bin/sh\nfor word; do printf '%s\\0' \"$word\"; done\n";

/// Words that mean something to an argument parser, to a shell, or to `run` itself.
const SPECIAL: [&str; 14] =
    ["-h", "--help", "--help=all", "--", "-", "", "-V", "--parent", "--ttl", "-v", "+x", "=", "%20 \n", "keep-lock"];

fn word() -> impl Strategy<Value = OsString> {
    let bytes = (select(&["", "-", "--"][..]), vec(1..=u8::MAX, 0..12));
    prop_oneof![
        select(&SPECIAL[..]).prop_map(OsString::from),
        bytes.prop_map(|(dashes, bytes)| OsString::from_vec([dashes.as_bytes(), &bytes].concat())),
    ]
}

/// Draws `count` random values from a proptest strategy. Each test case starts several processes, so there are few, and
/// a failing one is printed rather than shrunk.
fn samples<S: Strategy>(strategy: &S, count: usize) -> Vec<S::Value> {
    let mut runner = TestRunner::default();
    (0..count).map(|_| strategy.new_tree(&mut runner).expect("nothing is filtered").current()).collect()
}

fn split_at_nul(bytes: &[u8]) -> Vec<OsString> {
    let words = bytes.split_inclusive(|byte| *byte == 0);
    words.map(|word| OsString::from_vec(word[..word.len() - 1].to_vec())).collect()
}

#[tokio::test]
async fn any_arguments_arrive_unchanged() {
    let (rig, tools) = (rig().await, Tools::new());
    tools.add("print", PRINT_ARGUMENTS);
    let mut cases: Vec<Vec<OsString>> = SPECIAL.iter().map(|first| vec![first.into(), "app".into()]).collect();
    cases.extend(samples(&vec(word(), 0..6), 16));
    for arguments in cases {
        for separator in [&["--"][..], &[]] {
            let mut command = run(&rig.proxy.address(), &[&unique_key("run")]);
            command.args(separator).arg(tools.file("print")).args(&arguments);
            let output = command.output().await.expect("it starts");
            assert!(output.status.success(), "{separator:?} {arguments:?}: {output:?}");
            assert_eq!(split_at_nul(&output.stdout), arguments, "{separator:?}: {output:?}");
        }
    }
}

#[tokio::test]
async fn any_environment_arrives_unchanged() {
    let rig = rig().await;
    let name = word().prop_map(|word| {
        let bytes = word.into_vec().into_iter().filter(|byte| *byte != b'=');
        OsString::from_vec(bytes.chain(*b"_").collect())
    });
    // Variable names that the proxy or an enclosing `run` also uses.
    let own = ["REDLOCK_PARENT", "REDLOCK_KEY", "REDLOCK_TOKEN", "REDLOCK_PROXY_LISTEN", "LISTEN_FDS", "NOTIFY_SOCKET"];
    for (mut variables, value) in samples(&(btree_map(name, word(), 0..6), word()), 12) {
        variables.extend(own.map(|name| (name.into(), value.clone())));
        let key = unique_key("run");
        let mut command = run(&rig.proxy.address(), &[&key, "env", "-0"]);
        command.envs(&variables);
        let given = command.as_std().get_envs().filter_map(|(name, value)| Some((name.into(), value?.into())));
        let mut expected: BTreeMap<OsString, OsString> = given.collect();
        expected.insert("REDLOCK_KEY".into(), key.into());
        expected.remove(&OsString::from("REDLOCK_TOKEN"));

        let output = command.output().await.expect("it starts");
        let mut seen = split_at_nul(&output.stdout);
        let secrets = ["REDLOCK_TOKEN=", "REDLOCK_OUTER_LOCKS="];
        seen.retain(|entry| !secrets.iter().any(|name| entry.as_bytes().starts_with(name.as_bytes())));
        let join = |(name, value): (OsString, OsString)| [name, value].join("=".as_ref());
        let mut expected: Vec<OsString> = expected.into_iter().map(join).collect();
        seen.sort();
        expected.sort();
        assert_eq!(seen, expected, "{output:?}");
    }
}

#[tokio::test]
async fn any_on_lost_command_arrives_unchanged() {
    let rig = rig().await;
    let mut runs = Vec::new();
    // The shell must treat the hook as a command, whatever its first character.
    for (name, (arguments, value)) in
        ["hook", "-h", "--help", "+x"].into_iter().zip(samples(&(vec(word(), 1..8), word()), 4))
    {
        let (tools, key) = (Tools::new(), unique_key("run"));
        tools.add(name, PRINT_ARGUMENTS);
        let mut option = format!(r#"--on-lost={name} > "$RECORD" "$REDLOCK_PARENT""#).into_bytes();
        for argument in &arguments {
            let pieces: Vec<&[u8]> = argument.as_bytes().split(|byte| *byte == b'\'').collect();
            option.extend([b" '", &pieces.join(&br"'\''"[..])[..], b"'"].concat());
        }
        let mut command = run(&rig.proxy.address(), &["--ttl", "6s"]);
        command.arg(OsString::from_vec(option)).args([&key, "tool"]).env("PATH", tools.path());
        command.env("RECORD", tools.file("record")).env("REDLOCK_PARENT", &value);
        let child = command.spawn().expect("it starts");
        tools.wait_for("begun", 1).await;
        tools.finish();
        for server in rig.fleet.iter() {
            server.connect().await.call(&["DEL", &key]).await;
        }
        runs.push((tools, child, [vec![value], arguments].concat()));
    }
    for (tools, child, expected) in runs {
        let ended = output(child).await;
        let record = std::fs::read(tools.file("record")).unwrap_or_default();
        assert_eq!((ended.status, split_at_nul(&record)), (Some(70), expected), "{ended:?}");
    }
}

#[tokio::test]
async fn missing_or_empty_name_runs_nothing() {
    let (rig, key) = (rig().await, unique_key("run"));
    for (words, text) in [
        (&["--", "tool", "echo", "ran"][..], "name is missing"),
        (&["--wait", "1s", "--", "tool", "echo", "--", "ran"], "name is missing"),
        (&["--", "tool", "--", "echo", "ran"], "name is missing"),
        (&["--", "tool", "-h"], "name is missing"),
        (&["--", "name", "echo", "ran"], "`run [OPTIONS] KEY -- COMMAND`"),
        (&["--", "name", "echo", "ran"], "`run [OPTIONS] -- -KEY COMMAND`"),
        (&["-name", "--", "echo", "ran"], "run [OPTIONS] -- <-KEY> <COMMAND>"),
        (&["--", "tool"], "COMMAND"),
        (&["", "--", "echo", "ran"], "name is empty"),
        (&["", "echo", "ran"], "name is empty"),
        // An option whose value is unset takes the name, but never another option.
        (&["--owner", &key, "--", "tool", "echo", "ran"], "name is missing"),
        (&["--on-lost", "--wait", "1s", &key, "echo", "ran"], "--on-lost"),
    ] {
        let ended = ended(run(&rig.proxy.address(), words)).await;
        assert_eq!((ended.status, ended.output.as_str()), (Some(64), ""), "{words:?}: {ended:?}");
        assert!(ended.errors.contains(text), "{words:?}: {ended:?}");
    }
    // A name that begins with a dash can only follow `--`.
    let dashed = ended(run(&rig.proxy.address(), &["--", &format!("-{key}"), "printenv", "REDLOCK_KEY"])).await;
    assert_eq!(dashed.output, format!("-{key}\n"));
}
