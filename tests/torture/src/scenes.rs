//! Short scenes in which nothing excuses a long pause. With an older proxy, they show what the oracle notices.

use std::fmt::Write as _;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use support::pauses::{Event, Timeline, Trouble};
use support::{Fleet, Kind, Proxy, ProxyOptions, Sentinel, Server, ServerOptions, eventually, run_program};
use tokio::time::sleep;

use crate::probes::Probes;
use crate::run::RunOptions;
use crate::stalls::Stalls;
use crate::stepping::SteppingClock;

/// For how long grants are watched after a scene's event.
const AFTERWARDS: Duration = Duration::from_secs(10);
/// More keys than fit into a cache.
const OVERFLOW: Range<u32> = 0..10_000;

#[derive(Debug, Clone, Copy)]
enum Scene {
    AllRestartCleanly,
    OneIsAwayAndAnotherRestarts,
    TwoClocksStep,
    StatisticsAreReset,
    ACacheIsFull,
    SentinelsAreDown,
}

/// Returns the report, and whether the run has passed.
pub(crate) async fn run(options: &RunOptions) -> (String, bool) {
    use Scene::{
        ACacheIsFull, AllRestartCleanly, OneIsAwayAndAnotherRestarts, SentinelsAreDown, StatisticsAreReset,
        TwoClocksStep,
    };
    let (mut text, mut has_passed) = (String::new(), true);
    for scene in [
        AllRestartCleanly,
        OneIsAwayAndAnotherRestarts,
        TwoClocksStep,
        StatisticsAreReset,
        ACacheIsFull,
        SentinelsAreDown,
    ] {
        let (findings, is_excused) = match scene {
            AllRestartCleanly => restart(options, 3).await,
            OneIsAwayAndAnotherRestarts => restart(options, 1).await,
            TwoClocksStep => step(options).await,
            StatisticsAreReset => reset(options).await,
            ACacheIsFull => fill(options).await,
            SentinelsAreDown => lose_sentinels(options).await,
        };
        let _ = write!(text, "\n{scene:?}\n\n{findings}");
        has_passed &= is_excused;
    }
    (text, has_passed)
}

/// Starts a proxy, plays `events`, and judges its grants. A `setting` that the proxy does not know is left out.
async fn watch(
    program: &Path,
    (options, setting): (ProxyOptions, Option<(&str, &str)>),
    events: impl AsyncFnOnce() -> Vec<(Vec<usize>, Trouble)>,
) -> (String, bool) {
    let settings =
        run_program(program.to_str().expect("UTF-8"), &["check", "--primary", "127.0.0.1:1"], &[]).await.stdout;
    let known = setting.filter(|(key, _)| String::from_utf8_lossy(&settings).contains(&format!("{key}:")));
    let proxy = Proxy::start(program, options.set_all(known.as_slice()).await_ready()).await;
    let members = usize::try_from(proxy.counter("primaries").await).expect("a few");
    let stalls = Stalls::watch();
    let probes = Probes::start(std::slice::from_ref(&proxy), stalls.began);
    sleep(Duration::from_secs(2)).await;
    let start = stalls.began.elapsed();
    let troubles = events().await;
    let event = |(members, trouble)| {
        let end = if trouble == Trouble::Away { Duration::from_secs(3_600) } else { stalls.began.elapsed() };
        Event { members, during: start..end, trouble }
    };
    let timeline =
        Timeline { members, quarantine: Duration::from_secs(62), events: troubles.into_iter().map(event).collect() };
    sleep(AFTERWARDS).await;
    probes.judge(timeline, &stalls.periods())
}

/// Restarts `count` members. If that is one, another is away.
async fn restart(options: &RunOptions, count: usize) -> (String, bool) {
    let mut fleet = Fleet::start_with(options.kind, 3, ServerOptions::saving_at_shutdown(options.kind)).await;
    watch(&options.proxy, (ProxyOptions::new(fleet.addresses()), Some(("trust_disk", "on"))), async || {
        let away = if count == 1 { vec![2] } else { Vec::new() };
        for index in &away {
            fleet[*index].kill();
        }
        join_all(fleet[..count].iter_mut().map(Server::shut_down)).await;
        join_all(fleet[..count].iter_mut().map(Server::restart)).await;
        vec![((0..count).collect(), Trouble::Restart), (away, Trouble::Away)]
    })
    .await
}

async fn step(options: &RunOptions) -> (String, bool) {
    let mut members = join_all([(); 3].map(|()| SteppingClock::start(options.kind, ServerOptions::default()))).await;
    let settings = ProxyOptions::new(members.iter().map(|(server, _)| server.address()));
    watch(&options.proxy, (settings, None), async || {
        let step = Duration::from_millis(300);
        members[..2].iter_mut().for_each(|(_, clock)| clock.step(step));
        vec![(vec![0, 1], Trouble::Step(step))]
    })
    .await
}

async fn caches(count: usize) -> Fleet {
    let arguments = ["--maxmemory", "8mb", "--maxmemory-policy", "allkeys-lru"].map(str::to_owned).into();
    Fleet::start_with(Kind::Redis, count, ServerOptions { arguments, ..ServerOptions::default() }).await
}

/// Writes a kilobyte for each number.
async fn write(server: &Server, numbers: Range<u32>) {
    let (mut client, value) = (server.connect().await, "x".repeat(1_000));
    for number in numbers {
        client.call(&["SET", &format!("cache:{number}"), &value]).await;
    }
}

async fn reset(options: &RunOptions) -> (String, bool) {
    let mut fleet = caches(3).await;
    for server in fleet.iter_mut() {
        write(server, OVERFLOW).await;
        server.flushall().await;
        server.config_set("maxmemory-policy", "noeviction").await;
    }
    watch(&options.proxy, (ProxyOptions::new(fleet.addresses()), None), async || {
        join_all(fleet.iter().map(|server| server.command(&["CONFIG", "RESETSTAT"]))).await;
        Vec::new()
    })
    .await
}

async fn fill(options: &RunOptions) -> (String, bool) {
    let fleet = caches(1).await;
    write(&fleet[0], OVERFLOW).await;
    let settings = ProxyOptions::new(fleet.addresses()).set("key_prefix", "locks:");
    watch(&options.proxy, (settings, Some(("evictions", "ignore"))), async || {
        // If all keys were replaced between two probes, the marker would go too, which is a flush.
        for first in (OVERFLOW.end..).step_by(100).take(5) {
            write(&fleet[0], first..first + 100).await;
            sleep(Duration::from_millis(300)).await;
        }
        Vec::new()
    })
    .await
}

async fn lose_sentinels(options: &RunOptions) -> (String, bool) {
    let servers = Fleet::start(Kind::Redis, 2).await;
    servers[1].command(&["REPLICAOF", "localhost", &servers[0].port().to_string()]).await;
    let mut sentinels = join_all([(); 3].map(|()| Sentinel::start("locks", &servers[0], None))).await;
    for sentinel in &sentinels {
        sentinel.knows_replicas(1).await;
        eventually(
            async || sentinel.command(&["SENTINEL", "SENTINELS", "locks"]).await.items().len() == 2,
            "its peers",
        )
        .await;
    }
    let addresses: Vec<String> = sentinels.iter().map(Sentinel::address).collect();
    watch(
        &options.proxy,
        (ProxyOptions::new([format!("{{sentinels: {addresses:?}, service: locks}}")]), None),
        async || {
            sentinels[..2].iter_mut().for_each(Sentinel::kill);
            Vec::new()
        },
    )
    .await
}
