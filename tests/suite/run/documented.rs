//! Every `run` line of the README, the recipes and `run --help` starts its tool as a shell would without `run`.
//!
//! The lines are read from the pages, so new ones are covered. The tools are stubs that record their arguments.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use support::unique_key;
use tokio::process::Command;

use super::tree::Tools;
use super::{ended, rig, run};
use crate::common::PROXY;

const RUN: &str = "redlock-proxy run ";

const STAND_IN: &str = "#!/bin/sh\nprintf '[%s]' \"${0##*/}\" \"$@\" >> log; echo >> log\n";

/// Extra arguments that the test gives to the jobs in the manual's `redlock-proxy run` examples, because real programs
/// take options that `run` could mistake for its own. For example, most database clients use `-h` for the host.
const SHAPES: [&str; 3] = ["", " -h db app", " -- -file ''"];

/// Returns the shell commands in `text` that invoke `redlock-proxy run`, including continuation lines and multi-line
/// quoted scripts.
fn run_lines(text: &str) -> Vec<String> {
    let mut lines = text.lines();
    let mut found = Vec::new();
    while let Some(line) = lines.next() {
        // Skip mentions in prose, which are in backticks.
        let Some(start) = line.find(RUN).filter(|start| !line[..*start].contains('`')) else { continue };
        let mut command = line[start..].split(" # ").next().expect("a first part").trim_end().to_owned();
        while command.matches('\'').count() % 2 == 1 || command.ends_with('\\') {
            command = format!("{command}\n{}", lines.next().expect("the command keeps running"));
        }
        found.push(command);
    }
    found
}

/// Runs the shell `script`, with each program named in the command line `job` replaced by a stub that logs its calls.
/// Returns the script's stdout and that log.
async fn calls(script: &str, job: &str, proxy: &str) -> (String, String) {
    let tools = Tools::new();
    let program = job.split_whitespace().next();
    let local = job.split([' ', ';', '\n']).filter(|word| word.starts_with("./"));
    for name in program.into_iter().chain(local) {
        assert!(!name.trim_start_matches("./").contains('/'), "no stand-in can take the place of {name}");
        tools.add(name, STAND_IN);
    }
    std::os::unix::fs::symlink(PROXY, tools.file("redlock-proxy")).expect("a link");
    let mut shell = Command::new("sh");
    shell.args(["-c", script]).current_dir(tools.file("")).env("PATH", tools.path());
    shell.env("REDLOCK_PROXY_URL", proxy);
    shell.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let ended = ended(shell).await;
    assert_eq!((ended.status, ended.errors.as_str()), (Some(0), ""), "{script}");
    (ended.output, fs::read_to_string(tools.file("log")).expect("it exists"))
}

#[tokio::test]
async fn documented_lines_start_their_tools_unchanged() {
    let proxy = rig().await.proxy.address();
    let page = |path| fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).expect("it exists");
    let help = ended(run(&proxy, &["--help"])).await.output;
    let examples = help.split_once("Examples:").expect("there are examples").1.to_owned();
    for text in [page("README.md"), page("docs/recipes.md"), examples] {
        let lines = run_lines(&text);
        assert!(!lines.is_empty(), "no `run` line in:\n{text}");
        for line in lines {
            let (prefix, job) = line.split_once(" -- ").unwrap_or_else(|| panic!("no `--` in {line}"));
            let (program, rest) = job.split_at(job.find(' ').unwrap_or(job.len()));
            for shape in SHAPES {
                let job = format!("{program}{shape}{rest}");
                // The last word is the lock's name, which other tests may use.
                let locked = format!("{prefix}{} -- {job}", unique_key(""));
                let expected = calls(&format!("env {job}"), &job, &proxy).await;
                assert!(!expected.1.is_empty(), "{job} calls no tool");
                assert_eq!(calls(&locked, &job, &proxy).await, expected, "{locked}");
            }
        }
    }
}
