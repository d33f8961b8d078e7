//! The build scripts: what fails CI, which test failures it retries, and how a release is linked.

use std::process::Command;

use support::{TIMEOUT, eventually, write_script};

/// Runs `.ci/steps` with stand-ins for the programs that it calls, of which `make` runs the shell code `prebuild` for
/// the background build, and fails for the target `failing`. Returns whether CI has passed, and its summary.
async fn run_steps(prebuild: &str, failing: &str) -> (bool, String) {
    let folder = tempfile::tempdir().expect("a folder");
    let make = format!(
        r#"case "$*" in *build-long) exec flock lock sh -c 'touch started; {prebuild}' ;; *{failing}) exit 1 ;; esac"#
    );
    for (name, code) in [
        ("bin/make", make.as_str()),
        // At idle priority, the other tests would starve the stand-in.
        ("bin/chrt", r#"shift 2; exec "$@""#),
        ("scripts/tools", "for _ in $(seq 600); do [ -e started ] && exit; sleep 0.05; done; exit 1"),
        (".ci/tests", ""),
        (".ci/failures", ""),
    ] {
        let path = folder.path().join(name);
        std::fs::create_dir_all(path.parent().expect("it is in a folder")).expect("a folder");
        write_script(&path, &format!("#!/bin/sh\n{code}\n"));
    }
    let mut steps = tokio::process::Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.ci/steps"));
    steps.current_dir(&folder).env_clear().env("PATH", "bin:/usr/bin:/bin").kill_on_drop(true);
    let output = tokio::time::timeout(TIMEOUT, steps.output()).await.expect("CI ends").expect("it runs");

    let mut lock = Command::new("flock");
    lock.current_dir(&folder).args(["--nonblock", "lock", "true"]);
    eventually(async || lock.status().expect("flock runs").success(), "the background build to end").await;
    let printed = String::from_utf8_lossy(&output.stdout);
    (output.status.success(), printed.split_once("== summary\n").expect("a summary").1.to_owned())
}

#[tokio::test]
async fn steps_fail_ci_but_the_background_build_does_not() {
    for prebuild in ["sleep 120", "exit 1"] {
        let (passed, summary) = run_steps(prebuild, "none").await;
        assert!(passed, "{prebuild}: {summary}");
    }
    let (passed, summary) = run_steps("sleep 120", "worlds").await;
    assert!(!passed && summary.contains("worlds      FAILED") && summary.ends_with(" 1 failed\n"), "{summary}");
}

/// Runs the CI script `.ci/too-slow` on a fake `cargo test` log that has these `failures`, as (test name, message), and
/// `programs` test binaries. Returns the tests that the script would retry, or `None` if a slow machine cannot explain
/// every failure.
fn retried(failures: &[(&str, &str)], programs: usize) -> Option<String> {
    let mut log: Vec<_> = failures.iter().map(|(test, words)| format!("---- {test} stdout ----\n{words}\n")).collect();
    log.extend(["failures:\ntest result: FAILED\n".to_owned(), "error: test failed\n".repeat(programs)]);
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, log.concat()).expect("the write succeeds");
    let output =
        Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.ci/too-slow")).arg(file.path()).output().expect("it runs");
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
fn only_failures_due_to_a_slow_machine_are_retried() {
    let listed = "links::handshake_times_out_after_connect_timeout_ms";
    let slow = (listed, "took 3 s");
    assert_eq!(retried(&[slow], 1), Some(format!("{listed}\n")));
    for other in [
        ("links::handshake", "took 3 s"),
        ("owner::a", "-NOQUORUM busy: …"),
        (listed, "2 of 9 grants overlap"),
        (listed, "the lock is lost"),
        (listed, "no reply: the peer closed the connection"),
    ] {
        assert_eq!(retried(&[slow, other], 1), None, "{other:?}");
    }
    assert_eq!(retried(&[slow], 2), None, "another program has crashed");
    assert_eq!(retried(&[], 0), None, "nothing was compiled");
}

/// CI packages only a debug build, so `scripts/try-package` cannot notice which C library a release would get.
#[test]
fn only_the_archive_is_built_with_musl() {
    let root = env!("CARGO_MANIFEST_DIR");
    let plan = Command::new("make").args(["--dry-run", "-C", root, "dist"]).output().expect("make runs").stdout;
    let plan = String::from_utf8(plan).expect("UTF-8");
    let binaries = plan.lines().find_map(|line| line.strip_prefix("scripts/dist ")).expect("the packaging step");
    assert_eq!(binaries.split(' ').map(|binary| binary.contains("musl")).collect::<Vec<_>>(), [false, true]);
    let image = std::fs::read_to_string(format!("{root}/Dockerfile")).expect("it exists");
    assert!(image.lines().all(|line| line.starts_with('#') || !line.contains("musl")), "{image}");
}

/// Runs `scripts/tools` as an ordinary user on ARM, whose machine has the package manager `manager` and none of the
/// `tools`. Returns its messages.
fn advice(manager: &str, tools: &[&str]) -> String {
    let folder = tempfile::tempdir().expect("a folder");
    // Functions take precedence over programs, wherever those are installed.
    let machine = r#"command() { [ "$2" = "$MANAGER" ]; }; id() { echo 1000; }; uname() { echo aarch64; }
                     python3() { false; }; . "$0""#;
    let mut shell = Command::new("bash");
    shell.args(["-c", machine, concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/tools")]).args(tools);
    let output = shell.env("MANAGER", manager).env("REDLOCK_CACHE", folder.path()).output().expect("bash runs");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn a_user_without_root_gets_one_list_of_missing_tools() {
    let tools = ["redis", "python", "node", "jq", "ip"];
    for (manager, tools, line) in [
        ("apt-get", &["any-server"][..], "run: apt-get install redis-server\n"),
        ("apt-get", &tools, "run: apt-get install redis-server python3 python3-venv jq iproute2\n"),
        ("dnf", &tools, "run: dnf install redis python3 jq iproute\n"),
        ("dnf", &tools, "It provides: redis-server python3 jq\n"),
        ("brew", &["redis", "valkey", "jq"], "tools: run: brew install micromamba jq\n"),
        ("another", &tools, "missing: redis-server python3 jq ip\n"),
    ] {
        let advice = advice(manager, tools);
        assert!(advice.contains(line), "{advice}");
    }
}
