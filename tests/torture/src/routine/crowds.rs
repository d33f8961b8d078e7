//! Crowds of up to a hundred rivals, each on a fresh lock. One runs at a time, so that two cores can serve them.

use std::sync::Arc;
use std::time::Duration;

use support::Random;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::balancer::Balancer;
use super::claim::Kind;
use super::commands::Commands;
use super::deployment::Deployment;
use super::journal::Journal;
use super::plan::{BRIEF_TTL, Crowd, Demand};
use super::worker::{Client, Role, Worker};

const SPAN: Duration = Duration::from_secs(9);
/// In an open loop, the first holders keep the lock until this long after the start, so that waiters time out.
const LONG_HOLD: Duration = Duration::from_secs(3);
/// In an open loop, as many clients as the crowd's size arrive in this time, which is about the longest that one stays.
const TURNOVER: Duration = Duration::from_millis(2_500);
/// The mean time between two requests of a closed loop at full load, if replies took no time.
const POLL_INTERVAL: Duration = Duration::from_millis(3);

pub(super) struct Crowds {
    addresses: Arc<[String]>,
    balancer: Arc<Balancer>,
    journal: Arc<Journal>,
    ttl: Duration,
    poll_interval: Duration,
    random: Random,
}

impl Crowds {
    pub(super) fn new(deployment: &Deployment<'_>) -> Self {
        let slowdown = if deployment.round.has_many_proxies() { 3 } else { 1 };
        Self {
            addresses: deployment.addresses(),
            balancer: deployment.balancer(),
            journal: Arc::clone(deployment.journal),
            ttl: deployment.round.ttl,
            poll_interval: slowdown * POLL_INTERVAL.mul_f64(100.0 / deployment.run.load as f64),
            random: Random::stream(deployment.round.seed, u64::MAX),
        }
    }

    /// Repeats the crowds until the round stops, and returns their locks.
    pub(super) async fn run(mut self, crowds: Vec<Crowd>) -> Vec<(String, Kind)> {
        let mut locks = Vec::new();
        while !crowds.is_empty() && !self.journal.entries().is_stopping {
            let crowd @ Crowd { kind, demand, size } = crowds[locks.len() % crowds.len()];
            let lock = format!("{}:crowd/{}:{demand:?}:{size}", kind.prefix(), locks.len());
            println!("  {:.1?}: {lock}", self.journal.now());

            let clients = match demand {
                Demand::Polls | Demand::Queues => self.closed_loop(crowd, &lock),
                Demand::Arrives | Demand::Leaves => self.open_loop(crowd, &lock).await,
            };
            clients.join_all().await;
            locks.push((lock, kind));
        }
        locks
    }

    fn closed_loop(&mut self, crowd: Crowd, lock: &str) -> JoinSet<()> {
        let start = Instant::now();
        let pause = self.poll_interval * crowd.size;
        let mut clients = JoinSet::new();
        for _ in 0..crowd.size {
            let mut worker = self.worker(crowd.kind, lock);
            clients.spawn(async move {
                while start.elapsed() < SPAN {
                    sleep(jitter(pause, &mut worker.random)).await;
                    visit(&mut worker, crowd.demand, start).await;
                }
            });
        }
        clients
    }

    /// Each client has a new connection, and arrives on schedule, whatever became of the others.
    async fn open_loop(&mut self, crowd: Crowd, lock: &str) -> JoinSet<()> {
        let start = Instant::now();
        let mut clients = JoinSet::new();
        let mut due = start;
        while due < start + SPAN {
            sleep_until(due).await;
            let mut worker = self.worker(crowd.kind, lock);
            clients.spawn(async move { visit(&mut worker, crowd.demand, start + LONG_HOLD).await });
            due += jitter(TURNOVER / crowd.size, &mut self.random);
        }
        clients
    }

    fn worker(&mut self, kind: Kind, lock: &str) -> Worker {
        let home = self.random.below(self.addresses.len());
        let first = self.journal.sound_proxy(home, self.addresses.len());
        let balancer = self.random.percent(50).then(|| Arc::clone(&self.balancer));
        Worker {
            lock: lock.to_owned(),
            kind,
            ttl: self.ttl,
            client: Client::Commands(Commands::new(&self.addresses, first, &self.journal).behind(balancer)),
            role: Role::Racer,
            home,
            random: Random::new(self.random.bits()),
            journal: Arc::clone(&self.journal),
        }
    }
}

/// Asks for the lock once, and releases a grant no sooner than `held_until`.
async fn visit(worker: &mut Worker, demand: Demand, held_until: Instant) {
    let wait = match demand {
        Demand::Queues | Demand::Leaves => Duration::from_secs(3),
        Demand::Arrives if !worker.kind.is_adopted() => Duration::from_secs(1),
        _ => Duration::ZERO,
    };
    let mut claim = worker.claim();
    claim.sends_owner = matches!(demand, Demand::Arrives | Demand::Leaves) || worker.random.percent(50);
    if demand == Demand::Leaves {
        let patience = if worker.random.percent(30) { worker.random.between(1, 1_000) } else { 1_000 };
        // With a brief ttl, a grant that crosses the disconnect need not uncover the lock.
        claim.ttl = BRIEF_TTL;
        claim.disconnects_after = Some(Duration::from_millis(patience));
    }

    let Some(request) = worker.take(&mut claim, wait).await else { return };
    if claim.ttl != BRIEF_TTL {
        let hold = Duration::from_millis(if matches!(worker.kind, Kind::Permits(_)) { 1_000 } else { 20 });
        sleep_until(held_until.max(Instant::now() + jitter(hold, &mut worker.random))).await;
    }
    worker.release(request, &mut claim).await;
}

fn jitter(mean: Duration, random: &mut Random) -> Duration {
    mean.mul_f64(random.between(50, 150) as f64 / 100.0)
}
