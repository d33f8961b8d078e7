//! What the Rust package needs from the program around it: runtimes, threads, descriptors and a log.

use std::env;
use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::process::Output;
use std::time::Duration;

use futures_util::future::try_join_all;
use redlock_proxy_client::{Client, Error, Lock};
use rustix::process::{Resource, Rlimit, setrlimit};
use support::{Authority, Relay, TIMEOUT, eventually, free_port, run_program, unique_key};
use tokio::runtime::{Builder, Runtime};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::{becomes, client, lasting, rig};
use crate::common::{patient, start};

/// It is set in a test that [`run_alone`] has started.
const URL_VARIABLE: &str = "REDLOCK_TEST_GUEST_URL";

/// Runs a test of this module in a new process, which has limits and a standard error of its own.
async fn run_alone(test: &str, url: &str) -> Output {
    let program = env::current_exe().expect("a path").display().to_string();
    let name = format!("rust_client::guest::{test}");
    let output = run_program(&program, &["--exact", &name], &[(URL_VARIABLE, url)]).await;
    assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
    output
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().expect("a runtime")
}

#[tokio::test]
async fn a_lock_is_kept_while_the_callers_runtime_is_blocked() -> Result<(), Error> {
    let locks = client([rig().await.proxy.address()]);
    let term = locks.acquire(Lock::new(unique_key("rust")).ttl(Duration::from_secs(4))).await?;
    std::thread::sleep(term.validity());
    term.release().await
}

#[tokio::test]
async fn one_client_serves_several_runtimes() -> Result<(), Error> {
    let locks = client([rig().await.proxy.address()]);
    let program = move || {
        let (first, second, key) = (runtime(), runtime(), unique_key("rust"));
        let term = first.block_on(locks.campaign(lasting(&key), "me"))?;
        assert_eq!(second.block_on(locks.leader(&key))?.as_deref(), Some("me"));

        drop(first);
        second.block_on(term.release())
    };
    spawn_blocking(program).await.expect("it does not panic")
}

#[tokio::test]
async fn a_paused_clock_ends_no_wait() -> Result<(), Error> {
    let (locks, key) = (client([rig().await.proxy.address()]), unique_key("rust"));
    tokio::time::pause();
    locks.acquire(lasting(&key)).await?.release().await?;
    locks.acquire(lasting(&key).wait(Duration::ZERO)).await?.release().await
}

#[tokio::test]
async fn the_last_term_outlives_its_client_and_then_all_ends() -> Result<(), Error> {
    let (proxy, key) = (&rig().await.proxy, unique_key("rust"));
    let relay = Relay::start(proxy.address());
    let term = client([relay.address()]).acquire(lasting(&key)).await?;

    drop(term);
    becomes(proxy, &key, "free").await;
    eventually(async || relay.open() == 0, "the connections to close").await;
    Ok(())
}

#[tokio::test]
async fn waiters_leave_descriptors_for_a_holder() -> Result<(), Error> {
    let Ok(url) = env::var(URL_VARIABLE) else {
        let proxy = start(patient(rig().await.fleet.addresses())).await;
        let url = format!("redis://{}", proxy.address());
        let many_queue = eventually(async || proxy.counter("waiters").await >= 70, "waiters to use what is spare");
        tokio::join!(run_alone("waiters_leave_descriptors_for_a_holder", &url), many_queue);
        return Ok(());
    };

    setrlimit(Resource::Nofile, Rlimit { current: Some(128), maximum: Some(128) }).expect("it may be lowered");
    let (locks, key) = (Client::new([url])?, unique_key("rust"));
    let contended = locks.acquire(lasting(&key)).await?;
    let waiters = (0..150).map(|_| async { locks.acquire(lasting(&key)).await?.release().await });
    let holder = async {
        let few_are_left = async || File::open("/dev/null").map_or(true, |file| file.as_raw_fd() >= 90);
        eventually(few_are_left, "the waiters to connect").await;

        // Its first renewal needs a new connection.
        let term = locks.acquire(lasting(&unique_key("rust")).ttl(Duration::from_secs(4))).await?;
        let surplus = locks.acquire(lasting(&key).wait(term.validity())).await;
        term.release().await?;
        assert_eq!(surplus.err(), Some(Error::NotAcquired));
        contended.release().await
    };
    tokio::try_join!(try_join_all(waiters), holder).map(drop)
}

#[tokio::test]
async fn a_wrong_certificate_is_reported_without_a_subscriber() {
    const TEST: &str = "a_wrong_certificate_is_reported_without_a_subscriber";

    if let Ok(url) = env::var(URL_VARIABLE) {
        if url.ends_with("subscriber") {
            tracing_subscriber::fmt().with_writer(std::io::sink).init();
        }
        let locks = Client::new([url]).expect("it is valid");
        tokio::select! {
            outcome = locks.acquire(Lock::new("job")) => panic!("the wait has ended: {outcome:?}"),
            () = eventually(async || locks.last_error().is_some(), "an error") => return locks.flush().await,
        }
    }

    let (authority, port) = (Authority::new(), free_port());
    let own = authority.issue("proxy", &["another.example"]);
    let listen = format!("--listen=rediss://127.0.0.1:{port}/?cert_file={}&key_file={}", own.cert_file, own.key_file);
    let _proxy = start(patient(rig().await.fleet.addresses()).argument(listen)).await;
    let url = format!("rediss://:secret@127.0.0.1:{port}/?ca_file={}", authority.ca_file());

    let printed = String::from_utf8(run_alone(TEST, &url).await.stderr).expect("it is text");
    assert!(printed.contains("certificate") && !printed.contains("secret"), "{printed:?}");
    assert_eq!(run_alone(TEST, &format!("{url}#subscriber")).await.stderr, b"");
}

#[tokio::test]
async fn a_blocked_log_delays_no_failover() -> Result<(), Error> {
    const TEST: &str = "a_blocked_log_delays_no_failover";

    let Ok(url) = env::var(URL_VARIABLE) else {
        let url = format!("redis://{}", rig().await.proxy.address());
        for url in [format!("{url}#subscriber"), url] {
            let printed = run_alone(TEST, &url).await.stderr;
            assert!(String::from_utf8_lossy(&printed).contains("is retried"), "{printed:?}");
        }
        return Ok(());
    };

    if url.ends_with("subscriber") {
        tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    }
    let locks = Client::new(["127.0.0.1:0", &url])?;
    let stderr = std::io::stderr().lock();
    let taking = locks.acquire(lasting(&unique_key("rust")));
    timeout(TIMEOUT, taking).await.expect("the client's thread is not blocked")?.release().await?;

    drop(stderr);
    locks.flush().await;
    Ok(())
}
