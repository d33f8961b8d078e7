//! The primaries change while a fleet of proxies is upgraded.

use std::process::Stdio;

use support::{Fleet, Kind, Proxy, unique_key};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;

use super::load::Load;
use super::{LONGEST, apply, options, proxy};
use crate::common::texts::printed;
use crate::common::{PROXY, former, granted, voters};

/// Runs `redlock-proxy primaries apply` and kills it after its first step. Returns its first line of output.
async fn apply_and_be_killed(proxy: &Proxy) -> String {
    let mut command = Command::new(PROXY);
    command.args(["primaries", "apply", &proxy.address()]).stdout(Stdio::piped()).kill_on_drop(true);
    let mut driver = command.spawn().expect("the program starts");
    let mut lines = BufReader::new(driver.stdout.take().expect("it is piped")).lines();
    let first = lines.next_line().await.expect("UTF-8").expect("the output reports the result");
    driver.kill().await.expect("it still runs");
    first
}

#[tokio::test]
async fn membership_changes_work_beside_a_previous_release() {
    let fleet = Fleet::start(Kind::any(), 5).await;
    let mut upgraded = Proxy::start(former(), options(&fleet, &[0, 1, 2])).await;
    voters(&upgraded, 3).await;
    let kept = proxy(&fleet, &[0, 1, 2]).await;
    let all = Proxy::start(PROXY, options(&fleet, &[0, 1, 2, 3, 4])).await;
    voters(&all, 3).await;
    let load = Load::start(&[&kept, &all, &upgraded]).await;
    load.makes_progress().await;

    let first = apply_and_be_killed(&all).await;
    assert!(first.contains(printed::MEMBERS), "{first}");
    upgraded.upgrade(PROXY).await;

    let replaced = Proxy::start(PROXY, options(&fleet, &[0, 1, 3])).await;
    for (driver, members) in [(&all, [0, 1, 2, 3, 4].as_slice()), (&upgraded, &[0, 1, 2]), (&replaced, &[0, 1, 3])] {
        apply_and_be_killed(driver).await;
        let (code, text) = apply(driver).await;
        assert_eq!(code, Some(0), "{text}");
        voters(&all, members.len()).await;
        load.makes_progress_through(0).await;
        load.makes_progress_through(1).await;
    }
    assert_eq!(load.end().await[..2].concat(), [""; 0], "no client of the other proxies has noticed anything");
    granted(&upgraded.command(&["RLOCK", &unique_key("job"), LONGEST]).await);
}
