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
    /// Polls with the same value each time, re-enters if its kind of lock can, and sends each command to any proxy.
    Roamer,
    /// Only reads, through any proxy.
    Bystander,
    /// Sends what its scene prescribes.
    Actor,
}

impl Role {
    /// Whether it keeps connections to several proxies, and chooses one for each command.
    pub(super) fn has_pool(self) -> bool {
        matches!(self, Self::Roamer | Self::Bystander | Self::Actor)
    }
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
        let mut reused = None;
        while !self.journal.entries().is_stopping {
            let longest_pause_ms = if self.role == Role::Expirer { 900 } else { 150 };
            sleep(Duration::from_millis(self.random.between(50, longest_pause_ms))).await;

            let mut claim = self.claim();
            if self.role == Role::Bystander {
                self.read(&mut claim).await;
                continue;
            }

            claim.owner = reused.unwrap_or(claim.owner);
            let wait = self.wait();
            if let Some(request) = self.take(&mut claim, wait).await {
                self.use_lock(request, &mut claim).await;
            }
            // On one server too, a command in doubt could hit the next grant with its value.
            reused = (self.role == Role::Roamer && !claim.is_in_doubt).then_some(claim.owner);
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
        if !self.role.has_pool()
            && let Client::Commands(commands) = &mut self.client
        {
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

    pub(super) async fn release(&mut self, request: Request, claim: &mut Claim) {
        let stopped = self.journal.now();
        let is_released = self.call_anywhere(Step::Release, claim).await == Reply::Yes;

        // A program that renews by itself reports only at the end whether it has kept the lock.
        let until = match (self.renews_itself(), is_released) {
            (true, true) => stopped,
            (true, false) => request.answered,
            (false, _) => stopped.min(claim.valid_until),
        };
        let request = Request { released: Some(self.journal.now()), ..request };
        self.journal.entries().lock(&self.lock).add_hold(Hold { request, grant: claim.grant.clone(), until });

        // Across a cut link this may revive the lock, and a reused value would then re-enter it.
        let may_renew = matches!(self.client, Client::Commands(_)) && !self.role.has_pool();
        if is_released && may_renew && self.random.percent(20) {
            self.call(Step::Revive, claim).await;
        }
    }

    /// Returns the time by which the lock is free.
    pub(super) fn let_expire(&self, mut request: Request, claim: &Claim) -> Duration {
        let expiry = request.answered + lifetime(claim.ttl) + self.margin(&request);
        request.released = Some(expiry);
        let hold = Hold { request, grant: claim.grant.clone(), until: claim.valid_until };
        self.journal.entries().lock(&self.lock).add_hold(hold);
        expiry
    }

    /// A read that shows a holder needs the same reason as a null.
    async fn read(&mut self, claim: &mut Claim) {
        let read = self.call(Step::Read, claim).await;
        if read.reply == Reply::Yes {
            self.journal.entries().lock(&self.lock).requests.push(claim.request(&read, self.home));
        }
    }

    async fn use_lock(&mut self, mut request: Request, claim: &mut Claim) {
        if self.role == Role::Expirer {
            self.let_expire(request, claim);
            return;
        }

        let misbehaviour = self.misbehaviour();
        if let Client::Commands(commands) = &mut self.client
            && matches!(misbehaviour, Some(Misbehaviour::Resets | Misbehaviour::Crashes))
        {
            commands.line.reset();
            if misbehaviour == Some(Misbehaviour::Crashes) {
                claim.is_in_doubt = true;
                request.released = Some(request.answered);
                self.journal.entries().lock(&self.lock).crashes.push(request.answered);
                return self.journal.entries().lock(&self.lock).requests.push(request);
            }
        }
        if self.role != Role::Roamer || self.reenter(claim).await {
            self.hold(claim).await;
        }
        self.release(request, claim).await;
    }

    /// Returns whether the client can still rely on its lock. Nothing is retried, since it might count twice.
    async fn reenter(&mut self, claim: &mut Claim) -> bool {
        let steps: &[_] = match self.kind {
            Kind::Reentrant => &[Step::Reenter, Step::Leave],
            Kind::TakeOrKeep => &[Step::Reenter],
            _ => &[],
        };
        for &step in steps {
            let call = self.call(step, claim).await;
            if call.reply != Reply::Yes || call.during.end > claim.valid_until {
                claim.is_in_doubt = true;
                return false;
            }
        }
        true
    }

    /// An adopted lock outlasts its ttl by three round trips, or by four times a slow write (src/locks/adopted/expiry.rs).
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

    pub(super) async fn call(&mut self, step: Step, claim: &mut Claim) -> Call {
        if let (Role::Roamer | Role::Bystander, Client::Commands(commands)) = (self.role, &mut self.client) {
            commands.roam(&mut self.random);
        }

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

        claim.record(&mut call, &self.lock, &self.journal);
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
