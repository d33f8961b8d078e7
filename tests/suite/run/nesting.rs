//! A `run` inside the job of another `run`.

use std::collections::HashSet;

use support::unique_key;

use super::long_ttls::ttl_ms;
use super::steps::{quietly, ran};
use super::{Ended, ended, rig, run};
use crate::common::{PROXY, granted};

/// Runs `script` under a new lock `$KEY`. In it, `$RUN` starts another `run`, and `show` is the text of a job that prints
/// its token and fencing token.
async fn under_lock(options: &str, script: &str) -> Ended {
    let key = unique_key("nested, 100% \u{fc}");
    let script = script.replace("show", r#"sh -c 'echo "$REDLOCK_TOKEN ${REDLOCK_FENCE-none}"'"#);
    let words: Vec<&str> = options.split_whitespace().chain([&key, "sh", "-ec", &script]).collect();
    let mut outer = run(&rig().await.proxy.address(), &words);
    outer.env("KEY", &key).env("RUN", format!("{PROXY} run"));
    ended(outer).await
}

#[track_caller]
fn lines(ended: &Ended) -> Vec<&str> {
    assert_eq!((ended.status, ended.errors.as_str()), (Some(0), ""), "{ended:?}");
    ended.output.lines().collect()
}

#[tokio::test]
async fn a_nested_run_joins_the_lock_and_releases_nothing() {
    for (outer, inner) in [
        ("", ""),
        ("--fence", "--fence --wait 1s"),
        ("--fence", "--shared"),
        ("--shared", "--shared"),
        ("--permits 1", "--permits 1 --inherit-permit"),
    ] {
        // If the first released the lock, the second would get a new token.
        let script = format!(r#"show; $RUN {inner} "$KEY" show; $RUN "$KEY-2" $RUN "$KEY-3" $RUN {inner} "$KEY" show"#);
        let ended = under_lock(outer, &script).await;
        let lines = lines(&ended);
        assert_eq!(lines, [lines[0]; 3], "{inner} under {outer}");
    }
}

/// A job that writes a line as it begins, and one as it ends.
const STEP: &str = "sh -c 'echo begin; sleep 0.3; echo end'";

#[tokio::test]
async fn parallel_nested_runs_take_turns() {
    for inner in ["", "--wait 1m", "--fence", r#""$KEY-$n" $RUN"#, r#""$KEY" $RUN"#] {
        let script = format!(r#"for n in 1 2 3; do $RUN {inner} "$KEY" {STEP} & done; $RUN "$KEY" {STEP}; wait"#);
        assert_eq!(lines(&under_lock("--fence", &script).await), ["begin", "end"].repeat(4), "{inner}");
    }
}

#[tokio::test]
async fn a_nested_hold_delays_no_other_step() {
    let script = r#"$RUN --hold 10m "$KEY" echo first; $RUN "$KEY" echo second"#;
    assert_eq!(lines(&under_lock("", script).await), ["first", "second"]);
}

#[tokio::test]
async fn the_steps_of_a_nested_run_take_turns_too() {
    let steps = format!(r#"for n in 1 2 3; do $RUN "$KEY" {STEP} & done; wait"#).replace('\'', r"'\''");
    let ended = under_lock("", &format!(r#"$RUN "$KEY" sh -c '{steps}'"#)).await;
    assert_eq!(lines(&ended), ["begin", "end"].repeat(3));
}

#[tokio::test]
async fn nested_readers_overlap_and_exclude_a_writer() {
    // The first reader ends only when its output is closed.
    let script = r#"$RUN --shared "$KEY" sh -c 'echo begun; while echo; do sleep 0.1; done' 2>/dev/null | {
        read -r line
        $RUN --shared --wait 0 "$KEY" echo reader
        $RUN --wait 0 "$KEY" echo writer || echo $?
    }"#;
    assert_eq!(lines(&under_lock("", script).await), ["reader", "75"]);
}

#[tokio::test]
async fn a_step_that_waits_long_for_its_turn_names_the_remedy() {
    let script = r#"$RUN "$KEY" sh -c 'echo begun; while echo; do sleep 0.1; done' 2>/dev/null | {
        read -r line
        $RUN --wait 6s "$KEY" true 2>&1 || true
    }"#;
    let ended = under_lock("", script).await;
    assert!(lines(&ended)[0].contains("as in a pipeline, need --shared"), "{ended:?}");
}

#[tokio::test]
async fn a_nested_job_ends_when_its_turn_is_lost() {
    // The turn's name is the first field there, and ends in a percent-encoded colon and the holder.
    let holder = r#"$(echo "$REDLOCK_OUTER_LOCKS" | sed "s/,.*//; s/.*%3A//")"#;
    let job = format!(r#"sh -c '{PROXY} break --yes "$KEY#nested:{holder}" >/dev/null && exec sleep 600'"#);
    let ended = under_lock("", &format!(r#"$RUN --ttl 3s --on-lost 'echo hook' "$KEY" {job}"#)).await;
    assert_eq!((ended.status, ended.errors.matches("hook").count()), (Some(70), 1), "{ended:?}");
}

#[tokio::test]
async fn a_turn_that_a_job_has_left_delays_no_step_of_the_next() {
    let (rig, key) = (rig().await, unique_key("nested"));
    let step = ["--wait", "0s", &key, PROXY, "locks"];
    let job =
        async || ended(run(&rig.proxy.address(), &[&["--wait", "60s", &key, PROXY, "run"], &step[..]].concat())).await;

    let first = job().await;
    let turn = first.output.split_whitespace().find(|word| word.starts_with(&format!("{key}#nested")));
    let turn = turn.unwrap_or_else(|| panic!("{first:?}"));
    granted(&rig.proxy.command(&["RLOCK", turn, "60000", "WAIT", "60000"]).await);
    assert_eq!(job().await.status, Some(0));
}

#[tokio::test]
async fn a_nested_run_of_another_kind_says_so() {
    for (outer, inner) in [("", "--permits 2"), ("--permits 2", ""), ("--permits 2", "--permits 3")] {
        let ended = under_lock(outer, &format!(r#"$RUN --wait 1h {inner} "$KEY" true"#)).await;
        assert!(ended.status == Some(64) && ended.errors.contains("the same --permits"), "{ended:?}");
    }
}

#[tokio::test]
async fn a_nested_run_takes_a_permit_of_its_own() {
    let nested = |depth| format!("{} show", r#"$RUN --permits 3 "$KEY" "#.repeat(depth));
    // The second would be refused if the first had kept its permits.
    let ended = under_lock("--permits 3", &format!("show; {}; {}", nested(2), nested(2))).await;
    let tokens: HashSet<&str> = lines(&ended).into_iter().collect();
    assert_eq!(tokens.len(), 3, "{ended:?}");
    let ended = under_lock("--permits 3", &nested(3)).await;
    assert_eq!((ended.status, ended.output.as_str()), (Some(75), ""));
}

#[tokio::test]
async fn a_refused_nested_run_names_inherit_permit() {
    let ended = under_lock("--permits 1", r#"$RUN --verbose --permits 1 "$KEY" true"#).await;
    assert!(ended.status == Some(75) && ended.errors.contains("add --inherit-permit"), "{ended:?}");
}

#[tokio::test]
async fn inherit_permit_takes_one_if_there_is_none_to_inherit() {
    let (rig, key) = (rig().await, unique_key("nested"));
    let status =
        async |options: &[&str]| ended(run(&rig.proxy.address(), &[options, &[&key, "true"]].concat())).await.status;
    assert_eq!(status(&["--permits", "1", "--inherit-permit"]).await, Some(0));
    granted(&rig.proxy.command(&["RLOCK", &key, "60000", "PERMITS", "1"]).await);
    assert_eq!(status(&["--permits", "1", "--inherit-permit"]).await, Some(75));
    assert_eq!(status(&["--inherit-permit"]).await, Some(64));
}

#[tokio::test]
async fn another_lock_inherits_neither_token_nor_fence() {
    for inner in [r#""$KEY-2""#, r#"--permits 2 "$KEY-2""#] {
        let ended = under_lock("--fence", &format!("show; $RUN {inner} show")).await;
        let shown: Vec<_> = lines(&ended).into_iter().filter_map(|line| line.split_once(' ')).collect();
        assert!(shown[0].0 != shown[1].0 && shown[0].1 != "none" && shown[1].1 == "none", "{shown:?}");
    }
}

#[tokio::test]
async fn a_nested_run_that_needs_more_than_the_outer_says_so() {
    for (outer, inner, advice) in [("--shared", "", "remove --shared"), ("", "--fence", "add --fence")] {
        let ended = under_lock(outer, &format!(r#"$RUN --wait 1s {inner} "$KEY" show"#)).await;
        assert!(ended.status == Some(64) && ended.output.is_empty() && ended.errors.contains(advice), "{ended:?}");
    }
}

#[tokio::test]
async fn an_inherited_token_counts_only_while_it_holds_the_lock() {
    let (rig, key) = (rig().await, unique_key("nested"));
    let stale = ended(run(&rig.proxy.address(), &[&key, "printenv", "REDLOCK_TOKEN"])).await.output;
    let inherits = async || {
        let mut inner = run(&rig.proxy.address(), &[&key, "true"]);
        inner.env("REDLOCK_KEY", &key).env("REDLOCK_TOKEN", stale.trim());
        ended(inner).await.status
    };
    assert_eq!(inherits().await, Some(0));
    granted(&rig.proxy.command(&["RLOCK", &key, "60000"]).await);
    assert_eq!(inherits().await, Some(75));
    assert_eq!(under_lock("", r#"env -u REDLOCK_TOKEN $RUN "$KEY" true"#).await.status, Some(75));
}

#[tokio::test]
async fn run_joins_the_lock_of_a_token_from_lock() {
    let (address, key) = (rig().await.proxy.address(), unique_key("pipeline"));
    let printed = quietly(&ran(&address, &["lock", "--ttl", "1h", "--fence", &key]).await);
    let show = ["sh", "-c", r#"echo "$REDLOCK_TOKEN"; echo "$REDLOCK_FENCE""#];

    // A job with another lock takes that itself, and passes the token on.
    for outer in [&[][..], &[&format!("{key}-other"), PROXY, "run"]] {
        let mut step = run(&address, &[outer, &["--fence", &key], &show].concat());
        step.env("REDLOCK_TOKEN", format!("{printed}\r\n"));
        assert_eq!(quietly(&ended(step).await), printed);
    }

    assert!(ttl_ms(&rig().await.proxy, &key).await > 3_000_000, "the lock is neither released nor shortened");
    assert_eq!(ended(run(&address, &[&key, "true"])).await.status, Some(75));
}
