//! A lock that one process detaches, and another resumes.

use support::{Proxy, Relay, TIMEOUT};
use tokio::process::Command;

use super::{LONG, SHORT, Scene, take_as_rival, until};
use crate::driver::Driver;

const NOT_HELD: &[&str] = &["this token does not hold the lock"];

/// Takes a lock for longer than any errand, and detaches it. Returns its owner and its token.
async fn take_and_detach(driver: &mut Driver, keys: &str, mode: &str) -> Result<(String, String), String> {
    driver.take("taker", keys, LONG, mode, LONG).await;
    driver.expect("taker", &["held"]).await?;
    driver.detach("taker").await
}

async fn resume_and_give(driver: &mut Driver, keys: &str, token: &str) -> Result<(), String> {
    driver.resume("finisher", keys, LONG, token).await;
    driver.expect("finisher", &["held"]).await?;
    driver.say("give finisher").await;
    driver.expect("finisher", &["released"]).await
}

async fn resume_and_detach(driver: &mut Driver, keys: &str, token: &str) -> Result<(String, String), String> {
    driver.resume("carrier", keys, LONG, token).await;
    driver.expect("carrier", &["held"]).await?;
    driver.detach("carrier").await
}

async fn is_refused(driver: &mut Driver, keys: &str, token: &str) -> Result<(), String> {
    driver.resume("stranger", keys, LONG, token).await;
    driver.expect("stranger", NOT_HELD).await
}

impl Scene<'_> {
    /// Each kind of lock keeps its owner and its fencing token from one process to another. A resumption that is refused
    /// releases nothing.
    pub(super) async fn handover(&self, proxy: &Proxy) -> Result<(), String> {
        let (mut first, mut second) = (self.driver_of(proxy), self.driver_of(proxy));
        let kinds = [
            ("handed:plain", "exclusive"),
            ("handed:fenced", "fenced"),
            ("handed:shared", "shared"),
            ("handed:permits", "permits"),
            ("handed:a,handed:b", "exclusive"),
        ];
        for (keys, mode) in kinds {
            let (owner, token) = take_and_detach(&mut first, keys, mode).await?;
            if token.lines().count() != 1 + usize::from(mode == "fenced") {
                return Err(format!("{keys} has the token {token:?}"));
            }

            is_refused(&mut second, "handed:other", &token).await?;
            is_refused(&mut second, keys, &format!("x{token}")).await?;
            if mode == "exclusive" {
                is_refused(&mut second, &format!("{keys},handed:other"), &token).await?;
            }

            let again = resume_and_detach(&mut second, keys, &token).await?;
            if (&again.0, &again.1) != (&owner, &token) {
                return Err(format!("{owner} with {token:?} has become {again:?}"));
            }
            resume_and_give(&mut first, keys, &token).await?;
            is_refused(&mut second, keys, &token).await?;
        }
        self.are_free("handed:*").await
    }

    /// A resumed lock is renewed. A detached one is not, although its process lives, and its token ends with it.
    pub(super) async fn handover_renewals(&self) -> Result<(), String> {
        // No other errand may count here.
        let proxy = self.patient_proxy(self.primaries.addresses()).await;
        let mut driver = self.driver_of(&proxy);
        driver.take("taker", "passed", SHORT, "exclusive", LONG).await;
        driver.expect("taker", &["held"]).await?;
        let (_, token) = driver.detach("taker").await?;

        driver.resume("carrier", "passed", SHORT, &token).await;
        driver.expect("carrier", &["held"]).await?;
        let before = proxy.counter("rextend_extended").await;
        until(TIMEOUT, "it renews", async || proxy.counter("rextend_extended").await >= before + 2).await?;
        driver.detach("carrier").await?;

        let rival = take_as_rival(&proxy, "passed").await?;
        is_refused(&mut driver, "passed", &token).await?;
        let releases = proxy.counter("runlock_released").await + proxy.counter("runlock_not_held").await;
        if releases > 0 {
            return Err(format!("{releases} releases"));
        }
        resume_and_give(&mut driver, "passed", &rival).await
    }

    /// An outage is not reported as a loss, and the token works after it.
    pub(super) async fn handover_outage(&self, proxy: &Proxy) -> Result<(), String> {
        let token = take_as_rival(proxy, "postponed").await?;
        let link = Relay::start(proxy.address());
        link.refuse();
        let mut driver = self.driver_at(&link);
        driver.resume("early", "postponed", LONG, &token).await;
        let report = driver.report("early").await?;
        if !report.starts_with("failed") || report.contains(NOT_HELD[0]) {
            return Err(format!("during an outage: {report:?}"));
        }

        link.accept();
        resume_and_give(&mut driver, "postponed", &token).await
    }

    /// The packages take the whole output of `lock`, and `extend` and `unlock` take their tokens.
    pub(super) async fn handover_to_commands(&self, proxy: &Proxy) -> Result<(), String> {
        let run = async |words: &[&str]| {
            let mut command = Command::new(self.stage.built.join("redlock-proxy"));
            let output = command.args(words).env("REDLOCK_PROXY_URL", proxy.address()).output().await;
            let output = output.expect("it starts");
            let printed = String::from_utf8_lossy(&output.stdout).into_owned();
            if output.status.success() { Ok(printed) } else { Err(format!("{words:?}: {output:?}")) }
        };
        let mut driver = self.driver_of(proxy);

        let printed = run(&["lock", "--fence", "--ttl", "1m", "--reason", "step 1: build", "step:in"]).await?;
        let (_, token) = resume_and_detach(&mut driver, "step:in", &printed).await?;
        if token != printed.trim_end() {
            return Err(format!("{printed:?} has become {token:?}"));
        }
        resume_and_give(&mut driver, "step:in", &token).await?;

        for (keys, mode) in
            [("step:f", "fenced"), ("step:s", "shared"), ("step:p", "permits"), ("step:a,step:b", "exclusive")]
        {
            let (_, token) = take_and_detach(&mut driver, keys, mode).await?;
            for key in keys.split(',') {
                run(&["extend", key, &token]).await?;
                run(&["unlock", key, &token]).await?;
            }
        }
        self.are_free("step:*").await
    }
}
