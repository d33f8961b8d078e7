//! Clients that pipeline their commands: some hold thousands of locks throughout a round, and two race for the same few.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use support::Random;
use support::contention::Request;
use tokio::task::JoinSet;

use super::claim::{Claim, Kind};
use super::commands::Commands;
use super::deployment::Deployment;
use super::journal::{Call, Hold, Journal, Reply, Step};
use super::plan::LONG_TTL;
use super::worker::ATTEMPTS;

/// The commands in one write, each for another lock.
const DEPTH: usize = 10;
const KINDS: [Kind; 4] = [Kind::Fenced, Kind::Adopted, Kind::Permits(1), Kind::Reentrant];
const KEEPERS: usize = 8;
const BATCHES_PER_KEEPER: usize = 25;
const RACERS: usize = 2;

/// Returns once the keepers have their locks, so that no event interrupts the take of a lock that outlasts the round.
pub(super) async fn start(deployment: &Deployment<'_>) -> JoinSet<()> {
    let stock_up = async |number| {
        let mut keeper = Pipeliner::new(deployment, number);
        let mut batches = Vec::new();
        for batch in 0..BATCHES_PER_KEEPER {
            batches.push(keeper.take(&format!("held/{number}:{batch}"), LONG_TTL).await);
        }
        (keeper, batches)
    };

    let mut clients = JoinSet::new();
    for (keeper, batches) in join_all((0..KEEPERS).map(&stock_up)).await {
        clients.spawn(keeper.keep(batches));
    }
    for number in KEEPERS..KEEPERS + RACERS {
        clients.spawn(Pipeliner::new(deployment, number).race(deployment.round.ttl));
    }
    clients
}

/// The locks that one pipeline was granted.
type Batch = Vec<(Claim, Request)>;

struct Pipeliner {
    commands: Commands,
    home: usize,
    random: Random,
    journal: Arc<Journal>,
}

impl Pipeliner {
    fn new(deployment: &Deployment<'_>, number: usize) -> Self {
        let Deployment { round, journal, .. } = deployment;
        let home = number % round.proxies;
        let balancer = round.is_balanced(number).then(|| deployment.balancer());
        let commands = Commands::new(&deployment.addresses(), home, journal).behind(balancer);
        Self { commands, home, random: Random::stream(!round.seed, number as u64), journal: Arc::clone(journal) }
    }

    async fn keep(mut self, mut batches: Vec<Batch>) {
        while !self.journal.entries().is_stopping {
            self.random.pause(6_000).await;
            self.call_anywhere(Step::Renew, &mut batches[0]).await;
            batches.rotate_left(1);
        }
        for batch in batches {
            self.release(batch).await;
        }
    }

    async fn race(mut self, ttl: Duration) {
        while !self.journal.entries().is_stopping {
            self.random.pause(2_000).await;
            let batch = self.take("pipelined/all", ttl).await;
            self.random.pause(1_000).await;
            self.release(batch).await;
        }
    }

    async fn take(&mut self, name: &str, ttl: Duration) -> Batch {
        let claim = |(index, kind): (usize, Kind)| Claim::new(kind, &format!("{}:{name}:{index}", kind.prefix()), ttl);
        let mut claims: Vec<_> = KINDS.into_iter().cycle().take(DEPTH).enumerate().map(claim).collect();
        let takes = self.call(Step::Take(Duration::ZERO), &mut Vec::from_iter(&mut claims)).await;

        let mut batch = Batch::new();
        for (claim, take) in claims.into_iter().zip(takes) {
            let request = claim.request(&take, self.home);
            if take.reply == Reply::Yes {
                batch.push((claim, request));
            } else {
                self.journal.entries().lock(&claim.keys[0]).requests.push(request);
            }
        }
        batch
    }

    async fn release(&mut self, mut batch: Batch) {
        let stopped = self.journal.now();
        self.call_anywhere(Step::Release, &mut batch).await;
        for (claim, mut request) in batch {
            request.released = Some(self.journal.now());
            let hold = Hold { request, grant: claim.grant, until: stopped.min(claim.valid_until) };
            self.journal.entries().lock(&claim.keys[0]).add_hold(hold);
        }
    }

    /// Retries at the next proxy the commands that a failing one has interrupted.
    async fn call_anywhere(&mut self, mut step: Step, batch: &mut Batch) {
        let mut claims: Vec<_> = batch.iter_mut().map(|(claim, _)| claim).collect();
        for _ in 0..ATTEMPTS {
            if claims.is_empty() {
                return;
            }
            let mut calls = self.call(step, &mut claims).await.into_iter();
            claims.retain(|_| calls.next().is_some_and(|call| self.journal.needs_retry(&call)));
            if step == Step::Release {
                step = Step::ReleaseAgain;
            }
        }
    }

    async fn call(&mut self, step: Step, claims: &mut [&mut Claim]) -> Vec<Call> {
        self.commands.prefer(self.home);
        let mut calls = self.commands.pipeline(step, claims).await;
        for (claim, call) in claims.iter_mut().zip(&mut calls) {
            let lock = claim.keys[0].clone();
            claim.record(call, &lock, &self.journal);
        }
        calls
    }
}
