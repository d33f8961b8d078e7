//! A worker takes, renews and releases one lock in a loop, through any kind of client.

use std::sync::Arc;
use std::time::Duration;

use support::Random;
use support::contention::{Mode, Request};
use tokio::time::sleep;

use super::claim::{Claim, Kind};
use super::commands::Commands;
use super::journal::{Call, Hold, Journal, Reply, Step};
use super::periods::length;
use super::plan::{BRIEF_TTL, Client as Misbehaviour, SHORT_TTL};
use super::programs::{self, Library, Package, Run};
use super::verdicts::lifetime;

/// A site's failure or a rolling restart can interrupt a call at consecutive proxies.
pub(super) const ATTEMPTS: usize = 4;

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
    /// Takes the lock with a brief ttl, and lets it expire.
    Expirer,
}

pub(super) struct Worker {
    pub(super) lock: String,
    /// For a program, the kind of raw command that takes the same lock.
    pub(super) kind: Kind,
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
            let longest_pause_ms = if self.role == Role::Expirer { 900 } else { 150 };
            sleep(Duration::from_millis(self.random.between(50, longest_pause_ms))).await;

            let mut claim = self.claim();
            let wait = self.wait();
            if let Some(request) = self.take(&mut claim, wait).await {
                self.use_lock(request, claim).await;
            }
        }
    }

    /// Takes every key and permit of the lock, which must be free.
    pub(super) async fn take_free(mut self) {
        let mut claim = Claim::new(self.kind, &self.lock, self.ttl);
        for _ in 0..if let Kind::Permits(permits) = self.kind { permits } else { 1 } {
            self.call(Step::TakeFree, &mut claim).await;
        }
    }

    /// Chooses the keys and the mode, for the kinds that have that choice.
    pub(super) fn claim(&mut self) -> Claim {
        let mut claim = Claim::new(self.kind, &self.lock, self.ttl);
        match self.kind {
            // Any two such claims have a key in common.
            Kind::Several => {
                claim.keys.rotate_left(self.random.below(3));
                claim.keys.pop();
            }
            Kind::Shared => claim.mode = self.random.pick(&[Mode::Exclusive, Mode::Shared]),
            _ => {}
        }
        claim
    }

    /// Returns the request if it was granted.
    pub(super) async fn take(&mut self, claim: &mut Claim, wait: Duration) -> Option<Request> {
        if let Client::Commands(commands) = &mut self.client {
            commands.prefer(self.home);
        }
        let take = self.call(Step::Take(wait), claim).await;
        let mut request = claim.request(&take, self.home);
        if take.reply == Reply::Yes {
            return Some(request);
        }

        // A grant may have crossed the disconnect. That explains a null, but does not count as a hold.
        if take.reply == Reply::GaveUp {
            request.released = Some(request.answered + lifetime(claim.ttl));
        }
        self.journal.entries().lock(&self.lock).requests.push(request);
        None
    }

    pub(super) async fn release(&mut self, request: Request, mut claim: Claim) {
        let stopped = self.journal.now();
        let is_released = self.call_anywhere(Step::Release, &mut claim).await == Reply::Yes;

        // A program that renews by itself reports only at the end whether it has kept the lock.
        let until = match (self.renews_itself(), is_released) {
            (true, true) => stopped,
            (true, false) => request.answered,
            (false, _) => stopped.min(claim.valid_until),
        };
        let request = Request { released: Some(self.journal.now()), ..request };
        self.journal.entries().lock(&self.lock).add_hold(Hold { request, grant: claim.grant.clone(), until });

        if is_released && matches!(self.client, Client::Commands(_)) && self.random.percent(20) {
            self.call(Step::Revive, &mut claim).await;
        }
    }

    async fn use_lock(&mut self, mut request: Request, mut claim: Claim) {
        if self.role == Role::Expirer {
            request.released = Some(request.answered + lifetime(claim.ttl) + self.margin(&request));
            let hold = Hold { request, grant: claim.grant, until: claim.valid_until };
            return self.journal.entries().lock(&self.lock).add_hold(hold);
        }

        let misbehaviour = self.misbehaviour();
        if let Client::Commands(commands) = &mut self.client
            && matches!(misbehaviour, Some(Misbehaviour::Resets | Misbehaviour::Crashes))
        {
            commands.line.reset();
            if misbehaviour == Some(Misbehaviour::Crashes) {
                request.released = Some(request.answered);
                self.journal.entries().lock(&self.lock).crashes.push(request.answered);
                return self.journal.entries().lock(&self.lock).requests.push(request);
            }
        }
        self.hold(&mut claim).await;
        self.release(request, claim).await;
    }

    /// An adopted lock outlasts its ttl by three round trips, or by four times a slow write (docs/protocol.md).
    fn margin(&self, request: &Request) -> Duration {
        if !self.kind.is_adopted() {
            return Duration::ZERO;
        }
        let during = request.sent..request.answered;
        (3 * self.journal.entries().timing.round_trip(&during)).max(4 * length(&during))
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
        for _ in 1..ATTEMPTS {
            let call = self.call(step, claim).await;
            if !self.journal.needs_retry(&call) {
                return call.reply;
            }
            if step == Step::Release && call.reply != Reply::Unsent {
                step = Step::ReleaseAgain;
            }
        }
        self.call(step, claim).await.reply
    }

    async fn call(&mut self, step: Step, claim: &mut Claim) -> Call {
        let sent = self.journal.now();
        let of_program = |reply| Call { proxy: None, step, during: sent..self.journal.now(), reply };
        let mut call = match &mut self.client {
            Client::Commands(commands) => commands.call(step, claim).await,
            Client::Library(library) => of_program(library.call(step, claim).await),
            Client::Package(package) => of_program(package.call(step, claim).await),
            Client::Run(run) => of_program(run.call(step, claim).await),
        };
        if step == Step::Release && claim.ttl == BRIEF_TTL && call.during.end > claim.valid_until {
            call.step = Step::ReleaseAgain;
        }

        claim.update_validity(&call);
        self.journal.add_call(&self.lock, claim.ttl, &call);
        call
    }

    fn wait(&mut self) -> Duration {
        if self.renews_itself() {
            return programs::WAIT;
        }
        let queues = matches!(self.role, Role::Waiter | Role::Expirer) && !self.kind.is_adopted();
        Duration::from_millis(if queues { self.random.pick(&[0, 700, 5_000, 5_000]) } else { 0 })
    }

    fn misbehaviour(&self) -> Option<Misbehaviour> {
        let (misbehaviour, proxy) = self.journal.entries().misbehaviour?;
        (proxy == self.home).then_some(misbehaviour)
    }

    fn renews_itself(&self) -> bool {
        matches!(self.client, Client::Package(_) | Client::Run(_))
    }
}
