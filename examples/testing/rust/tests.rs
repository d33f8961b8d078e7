//! The three tests that code under a lock needs.

mod fixture;

use std::process::Command;
use std::time::Duration;

use fixture::{DevProxy, PROGRAM};
use redlock_proxy_client::{Client, Error, Lock};

/// The code under test.
async fn write_report(locks: &Client, work: impl Future<Output = ()>) -> Result<(), Error> {
    let term = locks.acquire(Lock::new("report").ttl(Duration::from_secs(6)).wait(Duration::ZERO)).await?;
    tokio::select! {
        biased;
        loss = term.lost() => return Err(loss),
        () = work => {}
    }
    term.release().await
}

#[tokio::test]
async fn no_work_while_another_holds_the_lock() -> Result<(), Error> {
    let proxy = DevProxy::start();
    let locks = Client::new([&proxy.address])?;
    let _rival = locks.acquire(Lock::new("report")).await?;

    let outcome = write_report(&locks, async { panic!("the work has begun") }).await;
    assert_eq!(outcome, Err(Error::NotAcquired));
    Ok(())
}

#[tokio::test]
async fn the_work_stops_when_the_lock_is_lost() -> Result<(), Error> {
    let proxy = DevProxy::start();
    let locks = Client::new([&proxy.address])?;
    let work = async {
        let broken = Command::new(PROGRAM).args(["break", "report", "--yes", "--via", &proxy.address]).output();
        assert!(broken.is_ok_and(|output| output.status.success()));
        tokio::time::sleep(Duration::from_secs(60)).await;
        panic!("the work has gone on");
    };

    assert_eq!(write_report(&locks, work).await, Err(Error::Broken));
    Ok(())
}

#[tokio::test]
async fn no_work_while_the_proxy_is_away() -> Result<(), Error> {
    let proxy = DevProxy::start();
    let locks = Client::new([&proxy.address])?;
    drop(proxy);

    let outcome = write_report(&locks, async { panic!("the work has begun") }).await;
    assert!(matches!(outcome, Err(Error::Unavailable(_))), "{outcome:?}");
    Ok(())
}
