//! The other subcommands choose a proxy in the same way as `run`.

use std::process::Stdio;

use support::{Kind, Relay, TIMEOUT, eventually, unique_key};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;
use tokio::time::timeout;

use super::{Ended, another_proxy, cut_off, output, rig, run};
use crate::common::texts::printed;
use crate::common::{LONGEST_TTL, PROXY, Rig, granted, patient, start};

async fn ran(words: &[&str], url: &str) -> Ended {
    let mut command = Command::new(PROXY);
    command.args(words).env("REDLOCK_PROXY_URL", url).stdin(Stdio::null());
    output(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts")).await
}

#[tokio::test]
async fn all_subcommands_use_the_first_proxy_that_answers() {
    let (rig, key) = (rig().await, unique_key("whom"));
    let (address, nowhere) = (rig.proxy.address(), "127.0.0.1:1");
    let several = format!("{nowhere},{address}");
    for (words, shown) in [
        (&["ping"][..], "PONG"),
        (&["locks", "--match", &key], key.as_str()),
        // Other tests leave their keys on these servers.
        (&["primaries", "--accept", "no_refill"], "PRIMARY"),
        (&["break", "--yes", &key], printed::BROKEN),
    ] {
        for (more, url) in [
            (&[][..], several.as_str()),
            (&["--via", &several], nowhere),
            (&["--via", nowhere, "--via", &address], nowhere),
            (&[&address], nowhere),
        ] {
            rig.proxy.command(&["RLOCK", &key, "60000", "OWNER", "whom"]).await;
            let ran = ran(&[words, more].concat(), url).await;
            assert_eq!((ran.status, ran.output.contains(shown)), (Some(0), true), "{words:?} {more:?}: {ran:?}");
        }
        let none = ran(words, nowhere).await;
        assert_eq!((none.status, none.errors.contains(nowhere)), (Some(69), true), "{words:?}: {none:?}");
    }
    granted(&rig.proxy.command(&["RLOCK", &key, LONGEST_TTL]).await);
}

#[tokio::test]
async fn all_subcommands_skip_a_proxy_without_a_quorum() {
    let (rig, key) = (rig().await, unique_key("whom"));
    let isolated = Rig::shared_relayed(Kind::all()[0], 3, &[]).await;
    cut_off(&isolated).await;
    let proxies = format!("{},{}", isolated.proxy.address(), rig.proxy.address());
    let token = granted(&rig.proxy.command(&["RLOCK", &key, "60000"]).await).token;
    for words in [
        &["extend", &key, &token][..],
        &["unlock", &key, &token],
        &["run", &key, "true"],
        &["run", "--wait", "10s", &key, "true"],
        &["lock", &key],
        &["locks", "--match", &key],
        &["break", "--yes", &key],
        &["primaries", "--accept", "no_refill"],
        &["ping", "--ready"],
    ] {
        let ran = ran(words, &proxies).await;
        assert_eq!(ran.status, Some(0), "{words:?}: {ran:?}");
    }
    let alone = ran(&["run", "--wait", "1s", &key, "true"], &isolated.proxy.address()).await;
    assert_eq!((alone.status, alone.errors.contains("NOQUORUM")), (Some(69), true), "{alone:?}");
}

#[tokio::test]
async fn one_address_is_retried_until_the_balancer_notices() {
    let rig = rig().await;
    let isolated = Rig::shared_relayed(Kind::all()[0], 3, &[]).await;
    cut_off(&isolated).await;
    let frozen = another_proxy(rig).await;
    frozen.pause();

    let succeeds = async |words: &[&str], failed: &str, failures: usize| {
        let balancer = Relay::start(failed);
        let address = balancer.address();
        let notice = async {
            eventually(async || balancer.accepted() >= failures, "the attempts").await;
            balancer.redirect(rig.proxy.address());
        };
        let (ran, ()) = tokio::join!(ran(words, &address), notice);
        assert_eq!(ran.status, Some(0), "{words:?} at {failed}: {ran:?}");
        ran.output
    };
    for failed in ["127.0.0.1:1", &isolated.proxy.address()] {
        let key = unique_key("whom");
        let token = succeeds(&["lock", &key], failed, 3).await;
        for words in [["extend", &key, &token], ["unlock", &key, &token], ["run", &key, "true"]] {
            succeeds(&words, failed, 3).await;
        }
    }
    succeeds(&["run", "--ttl", "10s", &unique_key("whom"), "true"], &frozen.address(), 1).await;
}

#[tokio::test]
async fn redials_extend_neither_a_timeout_nor_an_explicit_wait() {
    let closing = Relay::start("127.0.0.1:1");
    let once = ran(&["extend", "--wait", "0s", "job", "token"], &closing.address()).await;
    assert_eq!((once.status, closing.accepted()), (Some(69), 1), "{once:?}");

    // The message has the timeout of the last connection, which gets only what the others have left.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = silent.local_addr().expect("it is bound").to_string();
    let (job, unlock) = tokio::join!(
        ran(&["run", "--ttl", "10s", "job", "true"], &address),
        ran(&["unlock", "job", "token"], &address)
    );
    for ended in [job, unlock] {
        assert_eq!(ended.status, Some(69), "{ended:?}");
        assert!(ended.errors.contains("no answer within") && !ended.errors.contains("within 10"), "{ended:?}");
    }
}

#[tokio::test]
async fn an_address_that_lacks_its_password_is_named() {
    let proxy = start(patient(rig().await.fleet.addresses()).password("secret")).await;
    let (first, second) = (Relay::start(proxy.address()), proxy.address());
    let (with_password, key) = (format!("redis://:secret@{}", first.address()), unique_key("whom"));
    let wrong = format!("{with_password},{second}");
    let warning = format!("{second} refuses the credentials");

    let ping = ran(&["ping", "--ready"], &wrong).await;
    assert_eq!((ping.status, ping.errors.contains(&warning)), (Some(0), true), "{ping:?}");

    // The job lasts until the warning has come.
    let mut job = run(&wrong, &[&key, "cat"]).stdin(Stdio::piped()).spawn().expect("it starts");
    let mut errors = BufReader::new(job.stderr.take().expect("a pipe")).lines();
    let line = timeout(TIMEOUT, errors.next_line()).await.expect("a warning").expect("text");
    assert!(line.as_ref().is_some_and(|line| line.contains(&warning)), "{line:?}");
    assert_eq!(output(job).await.status, Some(0));

    // An address that is down has refused nothing.
    let right = format!("{with_password},127.0.0.1:1,redis://:secret@{second}");
    for words in [&["ping", "--ready"][..], &["run", &key, "true"]] {
        let ran = ran(words, &right).await;
        assert_eq!((ran.status, ran.errors.as_str()), (Some(0), ""), "{words:?}");
    }

    first.refuse();
    let failed = ran(&["run", &key, "true"], &wrong).await;
    let causes = [format!("{}: ", first.address()), format!("NOAUTH Authentication required. (from {second};")];
    assert!(causes.iter().all(|cause| failed.errors.contains(cause)), "{failed:?}");
}
