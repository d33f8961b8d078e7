//! Runs a test of the suite in a world. The test then takes the place of the schedule, the clients and the oracles.

use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use support::from_environment;
use tokio::runtime::Builder;
use tokio::time::timeout;

use crate::schedule::Setup;
use crate::world;

/// Simulated time after which a test counts as hung.
const LONGEST: Duration = Duration::from_hours(1);

/// `#[apply(simulated)]` takes the place of `#[tokio::test]`. The test's name then ends in `::simulated`.
#[macro_export]
macro_rules! simulated {
    ($(#[$attribute:meta])* async fn $name:ident() $body:block) => {
        $(#[$attribute])*
        async fn $name() $body

        mod $name {
            #[test]
            fn simulated() {
                $crate::run(Box::pin(super::$name()));
            }
        }
    };
}

/// Runs `test` in a world, or with real processes if `REDLOCK_REAL` or `REDLOCK_TEST_SERVER` is set.
pub fn run(test: LocalBoxFuture<'_, ()>) {
    let is_real = ["REDLOCK_REAL", "REDLOCK_TEST_SERVER"].iter().any(|name| std::env::var_os(name).is_some());
    if is_real {
        return Builder::new_current_thread().enable_all().build().expect("a runtime can be made").block_on(test);
    }

    let setup = Setup { seed: from_environment("REDLOCK_SEED").unwrap_or(0), ..Setup::default() };
    let world = world::host(setup, async { timeout(LONGEST, test).await.expect("the test ends") });
    assert!(world.verdict.violations.is_empty(), "{:?}", world.verdict.violations);
}
