//! What the clients of a world do, and what disrupts them.

use std::sync::Arc;
use std::time::Duration;

use support::Random;
use tokio::task::JoinSet;

use super::client::{Client, Kind, LONGEST_RECONNECT, Reply, Request};
use super::stage::{Stage, sleep};
use crate::permits;
use crate::primary::Micros;

/// A wait that is long enough for every waiter to be served.
pub(super) const LONG_WAIT: Micros = 120_000_000;
const RACES: usize = 3;
const TURNS: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Workload {
    /// All clients request a free lock at about the same time. The winners keep it until all have their replies.
    Race,
    /// Clients request the lock repeatedly, and hold it briefly. This percentage of them uses WAIT.
    Loop { waiting: u64 },
    /// Waiters arrive one by one while the lock is held. It is released after the disruption.
    Queue(Option<Disruption>),
    /// All links become this slow, and then two waiters arrive.
    Slow { round_trip: Micros },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Disruption {
    /// The clients of some proxies lose their connections, and retry at the next proxy.
    Reconnects,
    /// Some of the restarted proxies immediately get a new waiter.
    RollingRestart,
    /// Up to four proxies die, among them that of the first waiter.
    Deaths,
    /// As with `Deaths`, but they still reach a minority of the primaries, and can publish there.
    QuorumLosses,
}

impl Workload {
    /// Runs the clients to their end. For a queue, returns the number of attempts after the lock was first released.
    pub(super) async fn run(self, stage: &Arc<Stage>) -> Option<usize> {
        let random = &mut Random::stream(stage.setup.plan.seed, 33);
        let work = async {
            match self {
                Self::Race => races(stage, random).await,
                Self::Loop { waiting } => loops(stage, waiting, random).await,
                Self::Queue(disruption) => return Some(queue(stage, disruption, random).await),
                Self::Slow { round_trip } => slow(stage, round_trip, random).await,
            }
            None
        };
        let ended = tokio::time::timeout(Duration::from_micros(10 * LONG_WAIT), work).await;
        ended.unwrap_or_else(|_| panic!("a request hangs: {}", stage.setup))
    }
}

/// Returns a client for each proxy, and sometimes a few more.
fn clients(stage: &Arc<Stage>, first: usize, random: &mut Random) -> Vec<Client> {
    let proxies = stage.proxies.count();
    (0..proxies + random.pick(&[0, 0, 4])).map(|index| Client::new(stage, first + index, index % proxies)).collect()
}

async fn races(stage: &Arc<Stage>, random: &mut Random) {
    let round_trip = stage.setup.round_trip();
    for race in 0..RACES {
        let spread = random.pick(&[0, 0, round_trip / 2, 3 * round_trip]);
        let racers = clients(stage, 100 * race, random).into_iter().map(|mut client| async move {
            sleep(client.random.between(0, spread)).await;
            (client.acquire_any(0).await, client)
        });
        for (request, mut client) in racers.collect::<JoinSet<_>>().join_all().await {
            client.finish(request).await;
        }
        sleep(random.pick(&[0, 2 * round_trip, 1_000_000])).await;
    }
}

async fn loops(stage: &Arc<Stage>, waiting: u64, random: &mut Random) {
    let tolerance = stage.setup.tolerance();
    let hold = random.pick(&[0, 20_000, tolerance]);
    let pause = random.pick(&[0, stage.setup.round_trip(), 3 * tolerance]);
    let short_waits = random.pick(&[0, 0, 30]);
    let clients = clients(stage, 0, random).into_iter().map(|mut client| async move {
        let waits = client.random.percent(waiting);
        for _ in 0..if waits { TURNS } else { 3 * TURNS } {
            // Beside waiters, polls are spread out so that they last until a queue has formed.
            sleep(client.random.between(0, if waits || waiting == 0 { pause } else { tolerance })).await;
            let is_short = client.random.percent(short_waits);
            let wait = if is_short { client.random.between(1_000, 4 * tolerance) } else { LONG_WAIT };
            client.take_turn(if waits { wait } else { 0 }, hold).await;
        }
    });
    clients.collect::<JoinSet<_>>().join_all().await;
}

async fn queue(stage: &Arc<Stage>, disruption: Option<Disruption>, random: &mut Random) -> usize {
    let proxies = stage.proxies.count();
    let tolerance = stage.setup.tolerance();
    let holders = hold_everything(stage).await;
    // Proxy 0 is spared, for the holders.
    let victims: Vec<usize> = (0..random.pick(&[1, 1, 2, 4])).map(|_| 1 + random.below(proxies - 1)).collect();
    let mut waiters = JoinSet::new();
    for number in 0..random.pick(&[6, 12, 18]) {
        let proxy = victims.get(number).copied().unwrap_or_else(|| random.below(proxies));
        let mut client = Client::new(stage, number, proxy);
        if disruption.is_some_and(Disruption::is_fault) && victims.contains(&proxy) {
            // Nothing is promised to this client.
            tokio::spawn(async move { client.acquire_any(LONG_WAIT).await });
        } else {
            let hold = random.pick(&[0, 20_000, tolerance]);
            waiters.spawn(async move { client.take_turn(LONG_WAIT, hold).await });
        }
        sleep(random.pick(&[1_000, tolerance + 1_000, tolerance + 1_000, 400_000])).await;
    }
    // Some queues outlast whatever a proxy remembers of a single notice.
    sleep(tolerance + if random.percent(10) { 20_000_000 } else { 0 }).await;
    if let Some(disruption) = disruption {
        disruption.strike(stage, &victims, &mut waiters, random).await;
        // A dead proxy's last poll must not find the lock free, or it would hold it until it expires.
        sleep(stage.setup.round_trip()).await;
    }
    sleep(random.pick(&[0, 300_000, 2_500_000])).await;
    let before = stage.attempts();
    for (request, mut client) in holders {
        client.finish(request).await;
    }
    waiters.join_all().await;
    stage.attempts() - before
}

/// Acquires every lock or permit that the world's clients may request.
async fn hold_everything(stage: &Arc<Stage>) -> Vec<(Request, Client)> {
    let (count, kind, keys): (_, _, &[usize]) = match stage.setup.kinds {
        [Kind::Permit] => (permits::COUNT, Kind::Permit, &[permits::LOCK]),
        kinds if kinds.contains(&Kind::Several) => (1, Kind::Several, &[0, 1, 2]),
        _ => (1, Kind::Plain, &[0]),
    };
    let mut holders = Vec::new();
    for number in 0..count {
        let mut client = Client::new(stage, 100 + number, 0);
        let request = client.acquire(kind, keys, LONG_WAIT).await;
        assert!(matches!(request.reply, Reply::Granted(_)), "{request} had no rival: {}", stage.setup);
        holders.push((request, client));
    }
    sleep(stage.setup.round_trip()).await;
    holders
}

impl Disruption {
    pub(super) fn is_fault(self) -> bool {
        matches!(self, Self::Deaths | Self::QuorumLosses)
    }

    /// Returns once every displaced waiter has been back for as long as a new one needs to secure its place.
    async fn strike(self, stage: &Arc<Stage>, victims: &[usize], waiters: &mut JoinSet<()>, random: &mut Random) {
        let settling = LONGEST_RECONNECT + stage.setup.round_trip() + stage.setup.tolerance();
        match self {
            Self::Deaths => victims.iter().for_each(|proxy| stage.cut_off(*proxy, 0)),
            Self::QuorumLosses => victims.iter().for_each(|proxy| stage.cut_off(*proxy, stage.setup.plan.total / 2)),
            Self::Reconnects => {
                for proxy in victims {
                    stage.resets[*proxy].notify_waiters();
                    sleep(settling).await;
                }
            }
            Self::RollingRestart => {
                for proxy in 0..stage.proxies.count() {
                    stage.restart(proxy).await;
                    if random.percent(30) {
                        let mut client = Client::new(stage, 200 + proxy, proxy);
                        waiters.spawn(async move { client.take_turn(LONG_WAIT, 0).await });
                    }
                    sleep(settling + random.pick(&[0, 1_000_000])).await;
                }
            }
        }
    }
}

async fn slow(stage: &Arc<Stage>, round_trip: Micros, random: &mut Random) {
    stage.world.with(|state| {
        state.distance.fill(round_trip / 2);
        state.plan.jitter = 2;
    });
    sleep(random.between(0, 3 * round_trip)).await;
    let mut waiters = JoinSet::new();
    for number in 0..2 {
        let mut client = Client::new(stage, number, number);
        waiters.spawn(async move { client.take_turn(LONG_WAIT, 20_000).await });
        sleep(random.between(0, 3 * round_trip)).await;
    }
    waiters.join_all().await;
}
