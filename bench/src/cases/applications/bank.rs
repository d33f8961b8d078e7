//! Waiters for several keys.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use support::{Random, Sites};
use tokio::time::sleep;

use super::{Row, call, connect, take};

const ACCOUNTS: usize = 300;
const WORKERS: usize = 36;
const TRANSFER: Duration = Duration::from_millis(50);
const PAUSE: Duration = Duration::from_millis(250);
const BUSY_HOLD: Duration = Duration::from_millis(300);

/// Compares the workers' rate with and without a held account, for which twelve further transfers wait.
pub(super) async fn transfers(sites: &Sites, span: Duration) -> [Row; 2] {
    let free = rate(sites, span).await;

    let mut holder = connect(sites, 0).await;
    take(&mut holder, "RLOCK account:0 30000 SESSION").await.expect("no worker needs it");
    let mut stuck = join_all((1..=12).map(|number| connect(sites, number))).await;
    for (other, waiter) in (1..).zip(&mut stuck) {
        waiter.send(&["RMLOCK", "2", "account:0", &format!("account:{other}"), "10000", "WAIT", "600000"]).await;
    }

    let held = rate(sites, span).await;
    [
        [format!("transfers a second among {ACCOUNTS} accounts"), format!("{free:.0}")],
        [
            "with one account held, by workers that do not need it".to_owned(),
            format!("{held:.0} ({:.0} %)", 100.0 * held / free),
        ],
    ]
}

async fn rate(sites: &Sites, span: Duration) -> f64 {
    let end = Instant::now() + span;
    let work = async |number: usize| {
        let mut client = connect(sites, number).await;
        let mut random = Random::stream(1, number as u64);
        let mut done = 0;
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            let from = 1 + random.below(ACCOUNTS - 1);
            let to = 1 + (from + random.below(ACCOUNTS - 2)) % (ACCOUNTS - 1);
            let keys = format!("2 account:{from} account:{to}");

            if let Some(token) =
                take(&mut client, &format!("RMLOCK {keys} 10000 WAIT {}", left.as_millis().min(20_000))).await
            {
                sleep(TRANSFER).await;
                call(&mut client, &format!("RMUNLOCK {keys} {token}")).await;
                done += 1;
            }
            sleep(PAUSE).await;
        }
        done
    };
    f64::from(join_all((0..WORKERS).map(&work)).await.into_iter().sum::<u32>()) / span.as_secs_f64()
}

/// Two workers take turns on each of eight keys.
pub(super) async fn busy_keys(sites: &Sites) -> Row {
    let work = async |number: usize| {
        let mut client = connect(sites, number).await;
        let mut random = Random::stream(2, number as u64);
        while let Some(token) = take(&mut client, &format!("RLOCK busy:{} 10000 WAIT 20000", number % 8)).await {
            // Equal holds would end together after each RMLOCK.
            sleep(BUSY_HOLD.mul_f64(random.between(50, 150) as f64 / 100.0)).await;
            call(&mut client, &format!("RUNLOCK busy:{} {token}", number % 8)).await;
        }
    };

    let longest = tokio::select! {
        _ = join_all((0..16).map(&work)) => panic!("the workers starve"),
        longest = longest_wait(sites) => longest,
    };
    [
        "the longest of five waits for eight busy keys, in holds".to_owned(),
        format!("{:.1}", longest.div_duration_f64(BUSY_HOLD)),
    ]
}

async fn longest_wait(sites: &Sites) -> Duration {
    let keys = (0..8).map(|key| format!("busy:{key}")).collect::<Vec<_>>().join(" ");
    let mut longest = Duration::ZERO;
    for number in 0..5 {
        sleep(3 * BUSY_HOLD).await;
        let mut client = connect(sites, number).await;

        let asked = Instant::now();
        let token =
            take(&mut client, &format!("RMLOCK 8 {keys} 10000 WAIT 20000")).await.expect("the RMLOCK does not starve");
        longest = longest.max(asked.elapsed());
        call(&mut client, &format!("RMUNLOCK 8 {keys} {token}")).await;
    }
    longest
}
