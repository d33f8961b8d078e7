//! Fault injection for `order`: a sequence of temporary faults of the servers and of the links to them.

use std::collections::BTreeMap;
use std::time::Duration;

use support::{Direction, Fault, Feature, Fleet, Kind, Relay, ServerOptions, Value};

use super::counter;
use super::work::{PROXIES, Work};
use crate::common::Random;

pub(super) const PRIMARIES: usize = 5;

/// How often a proxy reads the primaries' clocks.
pub(super) const PROBED_EVERY: Duration = Duration::from_secs(1);
/// How far off a proxy's estimate of the primaries' clocks is when the test delays its traffic in one direction: half
/// the latency difference between the two directions.
const SKEW: Duration = Duration::from_millis(300);

/// How often each fault was injected.
pub(super) type Tally = BTreeMap<&'static str, usize>;

/// A fault that the test injects into a primary.
#[derive(Debug, Clone, Copy)]
enum ServerFault {
    /// The primary is paused with SIGSTOP, and later resumed with SIGCONT.
    Stop,
    /// The primary is killed with SIGKILL, and later restarted with its persisted data.
    Kill,
    /// The primary loses its cached Lua scripts through `SCRIPT FLUSH`.
    FlushScripts,
    /// A lock's fence counter is increased, as if by a proxy whose clock is ahead.
    Ahead,
}

const STOP: (ServerFault, &str) = (ServerFault::Stop, "stopped");
const KILL: (ServerFault, &str) = (ServerFault::Kill, "killed");
const FLUSH: (ServerFault, &str) = (ServerFault::FlushScripts, "flushed scripts");
const AHEAD: (ServerFault, &str) = (ServerFault::Ahead, "counter ahead");

/// A network fault.
#[derive(Debug, Clone, Copy)]
enum Cut {
    /// One proxy loses all traffic to and from some primaries, possibly a majority.
    Partition,
    /// One primary is unreachable for all proxies.
    Isolate,
    /// Connections from a proxy to a primary are reset, and new ones are refused.
    Refuse,
    /// The reply stream is cut at a random byte, possibly between the replies to a SET and to the fence counter update
    /// that follows it, and the connection is closed.
    LoseReplies,
    /// Replies are dropped briefly while commands still arrive. Then the connection is reset.
    SwallowReplies,
    /// All traffic is delayed, by a different amount for each pair of proxy and primary.
    Slow,
    /// One proxy's traffic is delayed in one direction, which skews its next estimate of the primaries' clocks. Fencing
    /// numbers derive from that estimate, so until it reads the clocks again, its numbers start ahead of or behind
    /// those of the other proxies.
    Skew,
}

/// Returns options for servers that keep all their data across a crash, if their `kind` can. Data loss is out of scope
/// for these tests.
pub(super) fn persistent(kind: Kind) -> ServerOptions {
    if !kind.has(Feature::AppendOnlyFile) {
        return ServerOptions::default();
    }
    let arguments = ["--appendonly", "yes", "--appendfsync", "always"].map(str::to_owned).to_vec();
    ServerOptions { arguments, ..ServerOptions::default() }
}

/// Sleeps for a random time of 1 to `most` milliseconds.
async fn random_sleep(random: &mut Random, most: usize) {
    tokio::time::sleep(Duration::from_millis(random.below(most) as u64 + 1)).await;
}

/// Picks `count` distinct numbers below `limit`.
fn choose(random: &mut Random, count: usize, limit: usize) -> Vec<usize> {
    let mut all: Vec<usize> = (0..limit).collect();
    (0..count).map(|_| all.swap_remove(random.below(all.len()))).collect()
}

/// Injects faults into the primaries until the workload ends, each kind at least once, and returns how often each was
/// injected. All servers are up afterwards.
pub(super) async fn inject_server_faults(fleet: &mut Fleet, work: &Work, seed: u64) -> Tally {
    let mut random = Random::new(!seed);
    let mut tally = Tally::new();
    let kind = fleet[0].kind();
    let mut server_faults = vec![STOP, FLUSH, KILL, FLUSH, AHEAD, FLUSH];
    server_faults.retain(|(fault, _)| match fault {
        ServerFault::Kill => kind.has(Feature::AppendOnlyFile),
        ServerFault::FlushScripts => kind.has(Feature::ScriptFlushUnderLoad),
        ServerFault::Stop | ServerFault::Ahead => true,
    });
    while !work.is_over() || tally.is_empty() {
        for &(server_fault, name) in &server_faults {
            random_sleep(&mut random, 300).await;
            let victims = match server_fault {
                ServerFault::Stop | ServerFault::Kill => 1 + usize::from(random.below(3) == 0),
                ServerFault::FlushScripts | ServerFault::Ahead => 1 + random.below(PRIMARIES),
            };
            let victims = choose(&mut random, victims, PRIMARIES);
            apply_server_fault(server_fault, fleet, &victims, work, &mut random).await;
            *tally.entry(name).or_default() += 1;
        }
    }
    tally
}

async fn apply_server_fault(
    server_fault: ServerFault,
    fleet: &mut Fleet,
    victims: &[usize],
    work: &Work,
    random: &mut Random,
) {
    match server_fault {
        ServerFault::Stop => {
            for victim in victims {
                fleet[*victim].pause();
            }
            random_sleep(random, 500).await;
            for victim in victims {
                fleet[*victim].resume();
            }
        }
        ServerFault::Kill => {
            for victim in victims {
                fleet[*victim].kill();
            }
            random_sleep(random, 300).await;
            for victim in victims {
                fleet[*victim].restart().await;
            }
        }
        ServerFault::FlushScripts => {
            for victim in victims {
                assert_eq!(fleet[*victim].command(&["SCRIPT", "FLUSH"]).await, Value::ok());
            }
        }
        ServerFault::Ahead => {
            let key = &work.keys[random.below(work.keys.len())];
            let micros = (1_000 * random.below(100)).to_string();
            for victim in victims {
                let raised = fleet[*victim].command(&["INCRBY", &counter(key), &micros]).await;
                assert!(!raised.is_error(), "{raised:?}");
            }
        }
    }
}

/// Injects network faults between proxies and primaries until the workload ends, each kind at least once, and returns
/// how often each was injected. The network is healthy afterwards.
pub(super) async fn cut(links: &[Vec<Relay>; PROXIES], work: &Work, seed: u64) -> Tally {
    let mut random = Random::new(seed);
    let mut tally = Tally::new();
    let cuts = [
        (Cut::Partition, "partitioned"),
        (Cut::LoseReplies, "replies cut off"),
        (Cut::Isolate, "isolated"),
        (Cut::SwallowReplies, "replies swallowed"),
        (Cut::Refuse, "refused"),
        (Cut::Slow, "slowed down"),
        (Cut::Skew, "clock skewed"),
    ];
    while !work.is_over() || tally.is_empty() {
        for (cut, name) in cuts {
            random_sleep(&mut random, 250).await;
            apply_link_fault(cut, links, &mut random).await;
            *tally.entry(name).or_default() += 1;
        }
    }
    tally
}

async fn apply_link_fault(cut: Cut, links: &[Vec<Relay>; PROXIES], random: &mut Random) {
    let (proxies, primaries) = match cut {
        Cut::Partition => (1, 1 + random.below(4)),
        Cut::Isolate => (PROXIES, 1),
        Cut::Refuse | Cut::LoseReplies | Cut::SwallowReplies => (1 + random.below(PROXIES), 1 + random.below(3)),
        Cut::Slow => (PROXIES, PRIMARIES),
        Cut::Skew => (1, PRIMARIES),
    };
    let (proxies, primaries) = (choose(random, proxies, PROXIES), choose(random, primaries, PRIMARIES));
    let victims: Vec<&Relay> =
        proxies.iter().flat_map(|proxy| primaries.iter().map(|primary| &links[*proxy][*primary])).collect();
    let direction = random.pick(&Direction::BOTH);
    for relay in &victims {
        match cut {
            Cut::Partition | Cut::Isolate => relay.set_both(Fault::BlackHole),
            Cut::Refuse => {
                relay.refuse();
                relay.reset();
            }
            Cut::LoseReplies => relay.set(Direction::ToClient, Fault::Truncate { after: random.below(400) as u64 }),
            Cut::SwallowReplies => relay.set(Direction::ToClient, Fault::BlackHole),
            Cut::Slow => {
                let mut milliseconds = |most| Duration::from_millis(random.below(most) as u64);
                relay.set_both(Fault::Delay { latency: milliseconds(10), jitter: milliseconds(10) });
            }
            Cut::Skew => relay.set(direction, Fault::latency(SKEW * 2)),
        }
    }
    match cut {
        Cut::LoseReplies | Cut::SwallowReplies => random_sleep(random, 40).await,
        // Wait until the next clock probe has been answered.
        Cut::Skew => tokio::time::sleep(PROBED_EVERY + SKEW * 3).await,
        _ => random_sleep(random, 400).await,
    }
    for relay in victims {
        // A connection that has lost bytes cannot be resumed, unlike one that was only delayed.
        if !matches!(cut, Cut::Slow | Cut::Skew) {
            relay.reset();
        }
        relay.heal();
    }
    if matches!(cut, Cut::Skew) {
        // Let the proxy run for a while with its skewed estimate and normal latency.
        tokio::time::sleep(PROBED_EVERY / 2).await;
    }
}
