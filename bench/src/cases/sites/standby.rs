//! The cost of a queue with one waiter on each proxy, as with sidecars: while the lock is held, and for each grant.

use std::fs;
use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};
use support::{ByteClient, Proxy, Server, Sites, Value};
use tokio::time::sleep;

pub(super) const HEADINGS: [&str; 7] = [
    "sites",
    "idle proxies, cores",
    "waiting, cores",
    "waiting/idle",
    "grants a second",
    "commands on a primary for a grant",
    "with the probes",
];

const KEY: &str = "bench:standby";
const HOLD: Duration = Duration::from_millis(5);
/// How long the queue may take to drain. It only guards against hangs.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(120);

/// Measures the proxies for `span` without waiters, as long with them, and then while the queue drains.
pub(super) async fn row(title: &str, sites: &Sites, span: Duration) -> Result<Vec<String>, String> {
    let mut waiters = join_all(sites.proxies.iter().map(Proxy::connect)).await;
    let mut holder = waiters.remove(0);
    let grant = holder.call(&["RLOCK", KEY, "60000", "SESSION"]).await;
    sleep(span / 3).await;
    let (idle, ()) = Rates::during(sites, sleep(span)).await;

    let wait = 2 * span + DRAIN_TIMEOUT;
    for waiter in &mut waiters {
        waiter.send(&["RLOCK", KEY, "30000", "WAIT", &wait.as_millis().to_string()]).await;
    }
    sleep(span / 2).await;
    let (waiting, ()) = Rates::during(sites, sleep(span)).await;

    let turns = waiters.iter_mut().map(async |waiter| {
        // A plain read has a shorter timeout.
        waiter.is_quiet_for(wait).await;
        let grant = waiter.read_reply().await;
        hold_and_release(waiter, grant).await
    });
    let drain = async { tokio::try_join!(hold_and_release(&mut holder, grant), try_join_all(turns)) };
    let (draining, drained) = Rates::during(sites, drain).await;
    drained?;

    let grants = waiters.len() as f64 / draining.seconds;
    let added = draining.commands.iter().zip(&idle.commands).map(|(all, probes)| all - probes);
    Ok(vec![
        title.to_owned(),
        format!("{:.3}", idle.cores),
        format!("{:.3}", waiting.cores),
        format!("{:.2}", waiting.cores / idle.cores),
        format!("{grants:.1}"),
        format!("{:.0}", added.fold(f64::MIN, f64::max) / grants),
        format!("{:.0}", draining.commands.into_iter().fold(0.0, f64::max) / grants),
    ])
}

async fn hold_and_release(client: &mut ByteClient, grant: Value) -> Result<(), String> {
    let Value::Array(grant) = grant else { return Err(format!("a waiter is answered {grant:?}")) };
    sleep(HOLD).await;
    match client.call(&["RUNLOCK", KEY, &grant[0].text()]).await {
        Value::Integer(1) => Ok(()),
        reply => Err(format!("a release is answered {reply:?}")),
    }
}

struct Rates {
    seconds: f64,
    /// Of all proxies together.
    cores: f64,
    /// Per second, on each primary.
    commands: Vec<f64>,
}

impl Rates {
    async fn during<T>(sites: &Sites, work: impl Future<Output = T>) -> (Self, T) {
        let commands = || join_all(sites.fleet.iter().map(Server::commands_processed));
        let used = || sites.proxies.iter().map(processor_time).sum::<Duration>();
        let used_before = used();
        let commands_before = commands().await;
        let began = Instant::now();
        let output = work.await;
        let seconds = began.elapsed().as_secs_f64();
        let commands = commands().await.into_iter().zip(commands_before);
        let commands = commands.map(|(after, before)| (after - before) as f64 / seconds).collect();
        (Self { seconds, cores: used().saturating_sub(used_before).as_secs_f64() / seconds, commands }, output)
    }
}

/// An idle proxy uses less than the 10 ms in which [`Proxy::footprint`] counts.
fn processor_time(proxy: &Proxy) -> Duration {
    let threads = fs::read_dir(format!("/proc/{}/task", proxy.id())).expect("the proxy is running").flatten();
    let statistics = threads.filter_map(|thread| fs::read_to_string(thread.path().join("schedstat")).ok());
    let nanoseconds = statistics.filter_map(|line| line.split(' ').next()?.parse::<u64>().ok()).sum();
    assert!(nanoseconds > 0, "the kernel keeps no scheduler statistics");
    Duration::from_nanos(nanoseconds)
}
