//! The limit on how long a lock is renewed for work that hangs.

use std::time::{Duration, Instant};

use support::Proxy;

use super::{LONG, SHORT, Scene, take_as_rival};
use crate::driver::Driver;

const AT_LIMIT: &[&str] = &["has reached the time for which it may be held"];

/// Starts a job that blocks after its loss, and waits for that loss. It must not come before the limit.
async fn hang(driver: &mut Driver, job: &str, ttl: Duration, limit: Duration, token: &str) -> Result<(), String> {
    let began = Instant::now();
    let times = format!("{} watch {} {}", ttl.as_millis(), LONG.as_millis(), limit.as_millis());
    driver.say(format!("take {job} {job} {times} {token}").trim_end()).await;
    driver.expect(job, &["held"]).await?;
    driver.expect(job, &["lost"]).await?;

    let validity = driver.validity(job).await?;
    if began.elapsed() < limit || !validity.is_zero() {
        return Err(format!("{job} is lost after {:?} of {limit:?}, with a validity of {validity:?}", began.elapsed()));
    }
    Ok(())
}

impl Scene<'_> {
    /// A holder that hangs keeps its lock until the limit, learns of the loss, and gets a successor.
    pub(super) async fn hold_limit(&self, proxy: &Proxy) -> Result<(), String> {
        let mut driver = self.driver_of(proxy);

        // Only renewals reach this limit.
        hang(&mut driver, "hung", SHORT, SHORT + SHORT / 4, "").await?;
        take_as_rival(proxy, "hung").await?;
        driver.say("give hung").await;
        driver.expect("hung", AT_LIMIT).await?;

        // The lock outlasts this errand, so the news comes from the limit and not from an expiry or a renewal.
        let token = take_as_rival(proxy, "limited").await?;
        hang(&mut driver, "limited", LONG, SHORT / 3, &token).await?;
        driver.say("give limited").await;
        driver.expect("limited", AT_LIMIT).await?;
        self.are_free("limited").await
    }
}
