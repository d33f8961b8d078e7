//! The longest ttl, and the renewals that a young set cuts.

use std::time::Duration;

use support::{Action, ScriptedNode, TIMEOUT};

use super::{LONG, Scene, until};
use crate::driver::Driver;

/// In milliseconds, this exceeds a signed 32-bit integer, and Node's longest timer.
const MONTH: Duration = Duration::from_hours(31 * 24);

impl Scene<'_> {
    /// Each kind of lock can have the longest ttl, with a proxy's default settings.
    pub(super) async fn month_long(&self) -> Result<(), String> {
        let proxy = self.patient_proxy(self.primaries.addresses()).await;
        let url = format!("redis://{}", proxy.address());
        let mut driver = Driver::start(self.stage, self.command, &[("PROXIES", &url)]);
        let modes = ["watch", "shared", "permits"];
        for mode in modes {
            driver.take(mode, &format!("month:{mode}"), MONTH, mode, LONG).await;
            driver.expect(mode, &["held"]).await?;
        }

        let validity = driver.validity("watch").await?;
        if !(MONTH * 98 / 100..MONTH).contains(&validity) {
            return Err(format!("a ttl of {MONTH:?} leaves a validity of {validity:?}"));
        }

        for mode in modes {
            driver.say(&format!("give {mode}")).await;
            driver.expect(mode, &["released"]).await?;
        }
        self.are_free("month:*").await?;

        // A timer that has overflowed fires immediately.
        match proxy.counter("rextend_extended").await {
            0 => Ok(()),
            count => Err(format!("{count} renewals")),
        }
    }

    /// A holder renews within the validity of the latest reply, but without haste, and always requests its whole ttl.
    ///
    /// The proxy is scripted, since a real one would grant a validity whose first renewal is days away.
    pub(super) async fn cut_renewals(&self) -> Result<(), String> {
        const CUT: Duration = Duration::from_secs(6);
        /// A holder that goes by the longest validity so far renews too late.
        const GRANTED: Duration = Duration::from_secs(36);

        let proxy = ScriptedNode::start();
        proxy.on("RLOCK", Action::bytes(format!("*2\r\n$5\r\ntoken\r\n:{}\r\n", GRANTED.as_millis())));
        proxy.on("REXTEND", Action::bytes(format!(":{}\r\n", CUT.as_millis())));
        proxy.on("RUNLOCK", Action::bytes(":1\r\n"));
        let url = format!("redis://{}", proxy.address());
        let mut driver = Driver::start(self.stage, self.command, &[("PROXIES", &url)]);
        driver.take("job", "cut", MONTH, "exclusive", LONG).await;
        driver.expect("job", &["held"]).await?;

        until(GRANTED + TIMEOUT, "it renews", async || proxy.commands_named("REXTEND").len() >= 4).await?;
        driver.say("give job").await;
        driver.expect("job", &["released"]).await?;

        for [previous, next] in proxy.commands_named("REXTEND").array_windows() {
            let (ttl, option) = (next.argument(3), next.argument(4));
            if ttl != MONTH.as_millis().to_string() || option != "WITHIN" {
                return Err(format!("a renewal has the ttl {ttl}, and the option {option:?}"));
            }
            let gap = next.at - previous.at;
            if !(CUT / 20..CUT).contains(&gap) {
                return Err(format!("a validity of {CUT:?} is renewed after {gap:?}"));
            }
        }
        Ok(())
    }
}
