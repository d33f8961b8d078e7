//! The command-line tools as a user, the log of operator commands, and users in front of an upstream with its own.

use support::run_program;

use super::*;
use crate::common::texts::{error, printed};
use crate::common::{PROXY, every_primary_holds, granted};

/// Runs a subcommand with `user` in the proxy's URL. Returns whether it succeeded, and all of its output.
async fn tool(site: &Site, user: &str, arguments: &[&str]) -> (bool, String) {
    let url = format!("redis://{user}:{PASSWORD}@{}", site.proxy.address());
    let output = run_program(PROXY, arguments, &[("REDLOCK_PROXY_URL", &url)]).await;
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[tokio::test]
async fn tools_act_and_are_logged_as_the_user_in_their_url() {
    let site = Site::start(Mode::LocksOnly, TEAMS).await;
    let token = granted(&call(&mut site.log_in("red").await, "RLOCK lock:red:job 60000").await).token;
    every_primary_holds(&site.primaries, "lock:red:job", &token).await;
    for (user, arguments, succeeds, shown) in [
        ("red", &["break", "lock:red:job", "--yes"][..], false, error::no_permission("red", "break").as_str()),
        ("red", &["ping", "--ready"], true, "PONG"),
        ("nobody", &["ping", "--ready"], false, "WRONGPASS"),
        ("red", &["locks"], true, "lock:red:job"),
        ("blue", &["locks"], true, printed::NO_LOCKS),
        ("ops", &["break", "lock:red:job", "--yes"], true, printed::BROKEN),
        ("red", &["primaries"], true, "up"),
        ("red", &["primaries", "apply"], false, &error::no_permission("red", "")),
        ("ops", &["primaries", "apply"], true, ""),
        ("red", &["primaries", "begin", "--yes"], false, &error::no_permission("red", "")),
        ("ops", &["primaries", "begin", "--yes"], false, ""),
        ("red", &["run", "lock:red:cron", "--", "echo", "it ran"], true, "it ran"),
        ("blue", &["run", "lock:red:cron", "--", "echo", "it ran"], false, &error::no_permission("blue", "")),
    ] {
        let (succeeded, output) = tool(&site, user, arguments).await;
        assert!(succeeded == succeeds && output.contains(shown), "{user} {arguments:?}: {output}");
    }
    for (event, user) in
        [("RBREAK", "ops"), ("RPRIMARIES APPLY", "ops"), ("RPRIMARIES BEGIN", "ops"), ("NOPERM", "red")]
    {
        let line = site.proxy.wait_for_log(event).await;
        assert!(line.contains(&format!("user=\"{user}\"")), "{line}");
    }
    assert!(!site.proxy.log().contains(PASSWORD));
}

#[tokio::test]
async fn run_without_a_proxy_ignores_the_users_of_its_file() {
    let primaries = Fleet::start(Kind::any(), 3).await;
    let folder = TempDir::new().expect("a folder");
    let text = format!("new_set: at_once\nnode_timeout_ms: 900\nprimaries: {:?}\nusers:{TEAMS}", primaries.addresses());
    fs::write(config_file(&folder), text).expect("the write succeeds");
    let file = config_file(&folder).display().to_string();
    let output = run_program(PROXY, &["run", "--config", &file, "--wait", "20s", "job", "--", "true"], &[]).await;
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[tokio::test]
async fn upstream_sees_only_the_user_in_its_address() {
    let upstream = Server::start(Kind::Redis, ServerOptions::default()).await;
    for user in [["app", ">secret", "~data:*"], ["red", ">upstream", "~*"]] {
        let words = [&["ACL", "SETUSER"][..], &user, &["on", "+@all"]].concat();
        assert_eq!(upstream.command(&words).await, Value::ok());
    }
    let text = format!("upstream: redis://app:secret@{}\n{}", upstream.address(), with_harness(TEAMS));
    let site = Site::with_file(Mode::LocksOnly, &text, Some(PASSWORD)).await;
    let lines = "GET data:a; AUTH red upstream; AUTH red hidden; ACL WHOAMI; SET data:a v; SET other v; \
                 RESET; HELLO 3 AUTH blue hidden; ACL WHOAMI; GET data:a";
    let replies = pipeline(&mut site.connect().await, lines).await;
    assert_eq!(replies[0], Value::error(error::NO_AUTH));
    assert!(replies[1].is_error_with("WRONGPASS") && replies[5].is_error_with("NOPERM"), "{replies:?}");
    assert_eq!(replies[2..5], [Value::ok(), Value::bulk("app"), Value::ok()]);
    assert_eq!(replies[8..], [Value::bulk("app"), Value::bulk("v")]);
}
