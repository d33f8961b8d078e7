//! A worker takes, renews and releases one lock in a loop, through any kind of client.

use std::sync::Arc;
use std::time::Duration;

use support::Random;
use support::contention::{Mode, Request};
use tokio::time::sleep;

use super::commands::{Commands, Kind};
use super::deployment::PROXIES;
use super::journal::{Call, Grant, Hold, Journal, Reply, Step};
use super::plan::{Client as Misbehaviour, SHORT_TTL};
use super::programs::{self, Library, Package, Run};

pub(super) const PERMITS: usize = 2;

pub(super) enum Client {
    Commands(Commands),
    Library(Library),
    Package(Package),
    Run(Run),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// Polls, so that most grants are won in a race.
    Racer,
    /// Usually queues, if its kind of lock can.
    Waiter,
    /// Holds a lock of its own for the whole round. With no rival at a failing proxy, the lock is always covered.
    Keeper,
}

/// A lock that a worker requests or holds.
pub(super) struct Claim {
    pub(super) keys: Vec<String>,
    pub(super) mode: Mode,
    pub(super) ttl: Duration,
    pub(super) grant: Grant,
    pub(super) valid_until: Duration,
}

pub(super) struct Worker {
    pub(super) lock: String,
    pub(super) ttl: Duration,
    pub(super) client: Client,
    pub(super) role: Role,
    /// The proxy that it prefers.
    pub(super) home: usize,
    pub(super) random: Random,
    pub(super) journal: Arc<Journal>,
}

impl Worker {
    pub(super) async fn work(mut self) {
        while !self.journal.entries().is_stopping {
            sleep(Duration::from_millis(self.random.between(50, 150))).await;
            self.take_turn().await;
        }
    }

    /// Takes every key and permit of the lock, which must be free.
    pub(super) async fn take_free(mut self) {
        let mut claim = self.claim("abc", Mode::Exclusive);
        for _ in 0..if claim.mode == Mode::Exclusive { 1 } else { PERMITS } {
            self.call(Step::TakeFree, &mut claim).await;
        }
    }

    async fn take_turn(&mut self) {
        if let Client::Commands(commands) = &mut self.client
            && self.journal.failure_of(self.home).is_none()
        {
            commands.move_to(self.home);
        }
        let keys = self.random.pick(&["ab", "bc", "ca"]);
        let mode = self.random.pick(&[Mode::Exclusive, Mode::Shared]);
        let mut claim = self.claim(keys, mode);
        let wait = self.wait();

        let take = self.call(Step::Take(wait), &mut claim).await;
        let mut request = Request {
            proxy: take.proxy.unwrap_or(self.home),
            keys: claim.keys.clone(),
            mode: claim.mode,
            wait,
            sent: take.during.start,
            answered: take.during.end,
            released: None,
            has_failed: take.reply.is_failure(),
        };
        if take.reply == Reply::Yes {
            self.use_lock(&mut request, claim).await;
        }
        self.journal.entries().lock(&self.lock).requests.push(request);
    }

    async fn use_lock(&mut self, request: &mut Request, mut claim: Claim) {
        let misbehaviour = self.misbehaviour();
        if let Client::Commands(commands) = &mut self.client
            && matches!(misbehaviour, Some(Misbehaviour::Resets | Misbehaviour::Crashes))
        {
            commands.line.reset();
            if misbehaviour == Some(Misbehaviour::Crashes) {
                request.released = Some(request.answered);
                return self.journal.entries().lock(&self.lock).crashes.push(request.answered);
            }
        }
        self.hold(&mut claim).await;

        let stopped = self.journal.now();
        let is_released = self.call_anywhere(Step::Release, &mut claim).await == Reply::Yes;
        request.released = Some(self.journal.now());

        // A program that renews by itself reports only at the end whether it has kept the lock.
        let until = match (self.renews_itself(), is_released) {
            (true, true) => stopped,
            (true, false) => request.answered,
            (false, _) => stopped.min(claim.valid_until),
        };
        let hold = Hold { request: request.clone(), grant: claim.grant.clone(), until };
        self.journal.entries().lock(&self.lock).holds.push(hold);

        if is_released && self.kind().is_some() && self.random.percent(20) {
            self.call(Step::Revive, &mut claim).await;
        }
    }

    async fn hold(&mut self, claim: &mut Claim) {
        loop {
            sleep(Duration::from_millis(self.random.between(50, 500))).await;
            let is_keeping = self.role == Role::Keeper && !self.journal.entries().is_stopping;
            let holds_on = is_keeping || self.misbehaviour() == Some(Misbehaviour::HoldsLong);
            if !holds_on && self.random.percent(60) {
                return;
            }

            let is_due = self.journal.now() + self.ttl >= claim.valid_until + SHORT_TTL / 3;
            let renews = !self.renews_itself() && (is_due || !holds_on);
            if renews && self.call_anywhere(Step::Renew, claim).await != Reply::Yes {
                claim.valid_until = claim.valid_until.min(self.journal.now());
                return;
            }
        }
    }

    /// Retries at the next proxy for as long as the proxies that it tries are failing.
    async fn call_anywhere(&mut self, mut step: Step, claim: &mut Claim) -> Reply {
        for _ in 1..PROXIES {
            let call = self.call(step, claim).await;
            let met_outage = self.journal.entries().outages_of(&call).next().is_some();
            if !(call.reply.is_failure() && call.proxy.is_some() && met_outage) {
                return call.reply;
            }
            if step == Step::Release {
                step = Step::ReleaseAgain;
            }
        }
        self.call(step, claim).await.reply
    }

    async fn call(&mut self, step: Step, claim: &mut Claim) -> Call {
        let sent = self.journal.now();
        let mut proxy = None;
        let reply = match &mut self.client {
            Client::Commands(commands) => {
                proxy = Some(commands.line.proxy);
                let reply = commands.call(step, claim).await;
                if reply.is_failure() {
                    commands.move_to(commands.line.proxy + 1);
                }
                reply
            }
            Client::Library(library) => library.call(step, claim).await,
            Client::Package(package) => package.call(step, claim).await,
            Client::Run(run) => run.call(step, claim).await,
        };
        if reply == Reply::Yes && matches!(step, Step::Take(_) | Step::Renew) {
            claim.valid_until = sent + self.ttl * 98 / 100;
        }

        let call = Call { proxy, step, during: sent..self.journal.now(), reply };
        self.journal.entries().lock(&self.lock).calls.push(call.clone());
        call
    }

    /// `suffixes` and `mode` apply only to the kinds that have that choice.
    fn claim(&self, suffixes: &str, mode: Mode) -> Claim {
        let keys = match self.kind() {
            Some(Kind::Several) => suffixes.chars().map(|suffix| format!("{}:{suffix}", self.lock)).collect(),
            _ => vec![self.lock.clone()],
        };
        let mode = match self.kind() {
            Some(Kind::Shared) => mode,
            Some(Kind::Permits) => Mode::Permits(PERMITS),
            _ => Mode::Exclusive,
        };
        Claim { keys, mode, ttl: self.ttl, grant: Grant::default(), valid_until: Duration::ZERO }
    }

    fn wait(&mut self) -> Duration {
        if self.renews_itself() {
            return programs::WAIT;
        }
        let queues = self.role == Role::Waiter && self.kind().is_some_and(|kind| !kind.is_adopted());
        Duration::from_millis(if queues { self.random.pick(&[0, 700, 5_000, 5_000]) } else { 0 })
    }

    fn misbehaviour(&self) -> Option<Misbehaviour> {
        let (misbehaviour, proxy) = self.journal.entries().misbehaviour?;
        (proxy == self.home).then_some(misbehaviour)
    }

    fn kind(&self) -> Option<Kind> {
        if let Client::Commands(commands) = &self.client { Some(commands.kind) } else { None }
    }

    fn renews_itself(&self) -> bool {
        matches!(self.client, Client::Package(_) | Client::Run(_))
    }
}
