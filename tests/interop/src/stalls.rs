//! Redisson, `ShedLock`, lock4j and redis-py renew locks through generated stalls and delays: on one server, and through two
//! proxies whose primaries have the same faults. The proxies must lose no lock that the one server keeps.
//!
//! Meanwhile, the Java libraries also renew relayed and pending locks, without faults.

use std::time::Duration;

use futures_util::future::join_all;
use support::{Direction, Driver, Fault, Fleet, Kind, LockState, Proxy, ProxyOptions, Random, Relay};
use tempfile::NamedTempFile;
use tokio::time::{Instant, sleep, sleep_until};

use crate::programs::Program;
use crate::redisson::{failure, start};
use crate::states::Deployment;
use crate::{Failure, stage};

const LIBRARIES: [&str; 3] = ["redisson", "shedlock", "lock4j"];
const PATTERNS: &str = "lock:*,job-lock:*,lock4j:*";
/// The locks of each library, taken a second apart so that their renewals meet different faults.
const LOCKS: usize = 6;
const FAULTS: Duration = Duration::from_secs(22);
/// By then, a lock whose renewal has failed during the faults has expired.
const END: Duration = Duration::from_secs(46);

/// The first three servers are the primaries.
const SINGLE: usize = 3;
const UPSTREAM: usize = 4;

pub(crate) async fn check(program: &Program, patience: Duration) -> Result<String, Failure> {
    let errors = NamedTempFile::new().expect("a temporary file can be made");
    let seed = std::env::var("REDLOCK_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(0);
    compare(program, seed, &errors, patience).await.map_err(|what| failure(format!("seed {seed}: {what}"), &errors))
}

async fn compare(program: &Program, seed: u64, errors: &NamedTempFile, patience: Duration) -> Result<String, String> {
    let mut fleet = Fleet::start(Kind::any(), 5).await;
    let relays: Vec<Relay> = fleet.addresses().into_iter().take(UPSTREAM).map(Relay::start).collect();
    let options = ProxyOptions::new(relays[..SINGLE].iter().map(Relay::address))
        .set("upstream", fleet[UPSTREAM].address())
        .set("adopt", PATTERNS)
        .await_ready();
    let proxies = join_all([options.clone(), options].map(|options| Proxy::start(stage::binary(), options))).await;
    let ports = |number: usize| [relays[SINGLE].port(), proxies[number % 2].port()];

    let mut java = start(program, &[], errors, patience).await?;
    let run = program.run.with_file_name("../locks/python/redis-py/run");
    let redis_py = Program { name: "redis-py".into(), kind: program.kind, run };
    let mut pythons = Vec::new();
    for port in ports(0) {
        pythons.push(start(&redis_py, &[("PRIMARY_PORTS", &port.to_string())], errors, patience).await?);
    }
    let states = [LockState::Relayed, LockState::Pending];
    let moving = join_all(states.map(|state| Deployment::start(state, PATTERNS))).await;
    take_in_each(&mut java, &moving, "true").await?;

    for number in 0..LOCKS {
        for library in LIBRARIES {
            let taken = take(&mut java, library, ports(number), number).await?;
            (taken == [true; 2]).then_some(()).ok_or(format!("{library} was refused a free lock"))?;
        }
        sleep(Duration::from_secs(1)).await;
    }
    let end = Instant::now() + END;
    let (renewed, ()) =
        tokio::join!(join_all(pythons.iter_mut().map(|python| renew(python, end))), disturb(&mut fleet, &relays, seed));
    sleep_until(end).await;

    let mut outcomes = vec![("redis-py", [renewed[0].is_err(), renewed[1].is_err()])];
    for number in 0..LOCKS {
        for library in LIBRARIES {
            outcomes.push((library, take(&mut java, library, ports(number + 1), number).await?));
        }
    }
    take_in_each(&mut java, &moving, "false").await?;
    let listed = stage::adopt_list(&moving[0].proxies[0]).await?;
    PATTERNS.split(',').all(|pattern| listed.contains(&format!("\n  - \"{pattern}\""))).then_some(()).ok_or(listed)?;

    outcomes.retain(|(_, [is_lost_on_one, _])| !is_lost_on_one);
    let lost: Vec<&str> = outcomes.iter().filter(|(_, [_, is_lost])| *is_lost).map(|(library, _)| *library).collect();
    let summary = format!("one server kept {} locks, of which the proxies lost {}", outcomes.len(), lost.len());
    if lost.is_empty() && outcomes.len() > 2 * LOCKS {
        Ok(summary)
    } else {
        Err(format!("{summary}: {lost:?}; {renewed:?}"))
    }
}

/// New holders try two locks of each library, which Redisson's watchdog renews in one call.
async fn take_in_each(java: &mut Driver, deployments: &[Deployment], expected: &str) -> Result<(), String> {
    for deployment in deployments {
        let port = deployment.proxies[0].port();
        for order in LIBRARIES.iter().flat_map(|library| [0, 1].map(|number| format!("{library} {port} {number}"))) {
            let answer = java.order(&order).await?;
            (answer == expected).then_some(()).ok_or(format!("{order}: {answer}"))?;
        }
        deployment.check_place().await?;
    }
    Ok(())
}

/// Returns whether a new holder gets the lock at each port.
async fn take(java: &mut Driver, library: &str, ports: [u16; 2], number: usize) -> Result<[bool; 2], String> {
    let mut take = async |port| java.order(&format!("{library} {port} {number}")).await.map(|answer| answer == "true");
    Ok([take(ports[0]).await?, take(ports[1]).await?])
}

/// redis-py has no watchdog. Its caller extends the lock, and gives up at the first exception.
async fn renew(python: &mut Driver, end: Instant) -> Result<(), String> {
    let mut answer = python.order("acquire lock:python 30000").await?;
    while matches!(&*answer, "held" | "extended") {
        sleep(Duration::from_secs(1)).await;
        answer =
            python.order(if Instant::now() < end { "extend lock:python 30000" } else { "release lock:python" }).await?;
    }
    if answer == "released" { Ok(()) } else { Err(answer) }
}

/// Stalls or delays the single server together with two or three primaries.
async fn disturb(fleet: &mut Fleet, relays: &[Relay], seed: u64) {
    let mut random = Random::new(seed);
    let end = Instant::now() + FAULTS;
    while Instant::now() < end {
        sleep(Duration::from_millis(random.between(200, 1_000))).await;
        let spared = random.pick(&[0, 1, 2, UPSTREAM]);
        let delay = random.percent(50).then(|| Duration::from_millis(random.between(300, 900)));
        for server in (0..UPSTREAM).filter(|server| *server != spared) {
            match delay {
                Some(delay) => relays[server].set(Direction::ToClient, Fault::latency(delay)),
                None => fleet[server].pause(),
            }
        }
        sleep(Duration::from_millis(random.between(1_000, 4_000))).await;
        relays.iter().for_each(Relay::heal);
        fleet.iter_mut().for_each(support::Server::resume);
    }
}
