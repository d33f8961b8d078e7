use clap::Parser;

use super::*;

#[derive(Debug, Parser)]
struct Line {
    #[command(flatten)]
    run: RunArgs,
}

fn parsed(line: &[&str]) -> Result<RunArgs, String> {
    Line::try_parse_from([&["run"], line].concat()).map(|line| line.run).map_err(|error| error.to_string())
}

#[test]
fn a_failure_limits_the_hold_to_a_minute() {
    for (hold, end, seconds) in [("1h", 0, 3_600), ("1h", 3, 60), ("55s", 3, 55)] {
        let run = parsed(&["--hold", hold, "job", "true"]).expect("the arguments are valid");
        assert_eq!(run.hold_for(RunEnd::Status(end)), Duration::from_secs(seconds), "--hold {hold}, status {end}");
    }
}

#[test]
fn options_may_precede_or_follow_the_key() {
    for line in [
        &["--ttl", "5s", "job", "--", "sh", "-c", "exit 3"][..],
        &["job", "--ttl", "5s", "--", "sh", "-c", "exit 3"],
        &["--ttl", "5s", "job", "sh", "-c", "exit 3"],
    ] {
        let run = parsed(line).expect("the arguments are valid");
        assert_eq!((run.key.as_str(), run.ttl), ("job", Duration::from_secs(5)), "{line:?}");
        assert_eq!(run.command, ["sh", "-c", "exit 3"], "{line:?}");
    }
    // Arguments after the command's name belong to the command.
    assert_eq!(
        parsed(&["job", "grep", "--wait", "x"]).expect("the arguments are valid").command,
        ["grep", "--wait", "x"]
    );
    assert!(parsed(&["job"]).is_err() && parsed(&[]).is_err());
}

#[test]
fn grace_period_must_leave_time_to_renew() {
    let times = |line: &[&str]| parsed(&[line, &["job", "true"]].concat()).expect("the arguments are valid").times();
    let seconds = Duration::from_secs;
    assert_eq!(times(&[]), Ok(JobTimes { ttl: seconds(30), grace: seconds(10), limit: None }));
    assert_eq!(times(&["--ttl", "6s"]), Ok(JobTimes { ttl: seconds(6), grace: seconds(2), limit: None }));
    assert_eq!(times(&["--grace", "0s"]), Ok(JobTimes { ttl: seconds(30), grace: seconds(0), limit: None }));
    let error = times(&["--grace", "20s"]).expect_err("too long");
    assert_eq!(error, "--grace 20s leaves no time to renew a lock of --ttl 30s: at most 15s, or a longer --ttl");
    assert!(times(&["--ttl", "30ms"]).expect_err("too short").contains("at least 1s"));
}

#[test]
fn the_proxy_is_named_by_flag_or_environment() {
    let sent_at = |line: &[&str], url: Option<&str>| match parsed(&[line, &["job", "true"]].concat())
        .expect("the arguments are valid")
        .source
        .resolve(url.map(str::to_owned))
    {
        Source::Proxies(proxies) => proxies.join(" "),
        Source::Primaries(settings) => format!("{:?}", settings.primaries),
    };
    assert_eq!(sent_at(&[], None), "127.0.0.1:6379");
    assert_eq!(sent_at(&[], Some("redis://:pw@a,b:1")), "redis://:pw@a b:1");
    assert_eq!(sent_at(&["--via", "c:1,d:2"], Some("redis://a")), "c:1 d:2");
    assert_eq!(sent_at(&["--primary", "p:1", "--primary", "p:2"], Some("redis://a")), r#"["p:1", "p:2"]"#);
    assert!(parsed(&["--via", "a:1", "--primary", "b:1", "job", "true"]).is_err());
}
