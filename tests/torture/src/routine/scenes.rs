//! Clients that time their commands to an event, since random ones rarely meet these windows.
//!
//! Each scene has a fresh lock, and asserts nothing: the verdicts judge its calls like any others. If a slow machine
//! spoils its timing, it only tests less.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use support::contention::Request;
use support::{Random, unique_key};
use tokio::time::{Instant, sleep, sleep_until};

use super::claim::{Claim, Kind};
use super::commands::Commands;
use super::deployment::Deployment;
use super::journal::{Journal, Reply, Step};
use super::plan::{BRIEF_TTL, LONG_TTL, SHORT_TTL};
use super::worker::{Client, Role, Worker};
use crate::line::words;

/// For how long a link is cut. A proxy renews a session lock twice in that time.
pub(super) const CUT: Duration = Duration::from_secs(8);
/// The late renewals take 6 s, and a holder whose repair meets a stray record is on all members after another 10 s.
pub(super) const UNTIL_REPAIRED: Duration = Duration::from_secs(19);
/// Outlasts a cut or a freeze without a renewal.
const TTL: Duration = Duration::from_secs(20);
/// Ends within a brief freeze.
const EXPIRING_TTL: Duration = Duration::from_millis(500);
/// The time for a proxy to give up on a silent member, or to catch up with one that has returned.
const SETTLING: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(150);
/// For each kind of lock.
const LATE_RENEWALS: u32 = 16;

/// What happens after a release whose delete has missed the near site.
#[derive(Debug, Clone, Copy)]
enum Sequel {
    /// The client locks again there, with the same value.
    Retake,
    /// The next holder renews and releases there.
    Successor,
    /// A bystander reads there, or that proxy renews its session lock.
    Revival,
}

/// Takes locks, and returns the scenes to play as soon as the link between the proxies' sites is cut.
pub(super) async fn across_cut(deployment: &Deployment<'_>, proxies: [usize; 2]) -> impl Future<Output = ()> + use<> {
    let mut scenes = Vec::new();
    for (sequel, kind) in [
        (Sequel::Retake, Kind::Reentrant),
        (Sequel::Retake, Kind::TakeOrKeep),
        (Sequel::Successor, Kind::Adopted),
        (Sequel::Successor, Kind::Reentrant),
        (Sequel::Revival, Kind::Adopted),
        (Sequel::Revival, Kind::Session),
    ] {
        let scene = Scene::new(deployment, &format!("{sequel:?}"), kind, proxies);
        let mut holder = scene.actor(if kind == Kind::Session { SHORT_TTL } else { TTL });
        if holder.take(if matches!(sequel, Sequel::Retake) { scene.far } else { scene.near }).await {
            scenes.push(scene.release_across_cut(holder, sequel));
        }
    }
    // A grant is answered before it has reached every site.
    sleep(POLL_INTERVAL).await;
    play(scenes)
}

/// Takes locks, and returns the scenes to play as soon as `proxy` or the upstream is frozen for `span`.
///
/// Each release follows the commands `ahead` on its connection.
pub(super) async fn waiting_releases(
    deployment: &Deployment<'_>,
    proxy: usize,
    span: Duration,
    ahead: Vec<Vec<String>>,
) -> impl Future<Output = ()> + use<> {
    let takes = [Kind::Deleted, Kind::Reentrant, Kind::TakeOrKeep].map(|kind| {
        let scene = Scene::new(deployment, "WaitingRelease", kind, [proxy, proxy + 1]);
        let mut holder = scene.actor(EXPIRING_TTL);
        let ahead = ahead.clone();
        async move { holder.take(proxy).await.then(|| scene.waiting_release(holder, ahead, span)) }
    });
    play(join_all(takes).await.into_iter().flatten().collect())
}

/// Returns scenes whose renewals sweep the time in which a lock expires on one member after another.
pub(super) fn late_renewals(deployment: &Deployment<'_>, proxies: [usize; 2]) -> impl Future<Output = ()> + use<> {
    let distance = deployment.round.distance;
    let mut scenes = Vec::new();
    // An adopted lock's records outlast its ttl by a margin.
    for (kind, sweep) in [(Kind::Plain, distance), (Kind::Adopted, 2 * distance + Duration::from_millis(60))] {
        for index in 0..LATE_RENEWALS {
            let scene = Scene::new(deployment, "LateRenewal", kind, proxies);
            scenes.push(scene.late_renewal(index * POLL_INTERVAL, index * sweep / LATE_RENEWALS));
        }
    }
    play(scenes)
}

async fn play(scenes: Vec<impl Future<Output = ()>>) {
    join_all(scenes).await;
}

/// A lock, and two proxies.
struct Scene {
    lock: String,
    kind: Kind,
    near: usize,
    far: usize,
    addresses: Arc<[String]>,
    journal: Arc<Journal>,
}

impl Scene {
    fn new(deployment: &Deployment<'_>, name: &str, kind: Kind, proxies: [usize; 2]) -> Self {
        let lock = format!("{}:scene/{}", kind.prefix(), unique_key(name));
        let [near, far] = proxies.map(|proxy| proxy % deployment.round.proxies);
        Self { lock, kind, near, far, addresses: deployment.addresses(), journal: Arc::clone(deployment.journal) }
    }

    async fn release_across_cut(self, mut holder: Actor, sequel: Sequel) {
        let healed = Instant::now() + CUT;
        holder.release(self.far).await;
        if holder.claim.is_in_doubt {
            return;
        }
        sleep(SETTLING).await;

        let mut other = self.actor(TTL);
        match sequel {
            Sequel::Retake => {
                holder.poll(self.near, healed).await;
                sleep_until(healed).await;
                other.poll(self.far, healed + SETTLING).await;
                other.release(self.far).await;
                holder.release(self.near).await;
            }
            Sequel::Successor => {
                if other.take(self.far).await {
                    other.call(self.near, Step::Renew).await;
                    other.release(self.near).await;
                }
            }
            Sequel::Revival => {
                if self.kind.is_adopted() {
                    other.call(self.near, Step::Read).await;
                }
                sleep_until(healed - SETTLING / 2).await;
                // Both members that this proxy reaches have confirmed the delete.
                if other.call(self.far, Step::TakeFree).await == Reply::Yes {
                    other.call(self.far, Step::Release).await;
                }
            }
        }
    }

    /// The lock expires while its release waits, and is taken again with the same value.
    async fn waiting_release(self, mut holder: Actor, mut commands: Vec<Vec<String>>, span: Duration) {
        let thawed = Instant::now() + span;
        sleep(POLL_INTERVAL).await;
        commands.push(match self.kind {
            Kind::Deleted => words(&["DEL", &self.lock]),
            _ => holder.claim.command(Step::Release, self.journal.now()),
        });
        // The connection stays open. Any reply is right, so none is read.
        holder.at(self.near).line.send(&commands).await;
        sleep(EXPIRING_TTL).await;

        // Before the expiry, the same value would re-enter the grant that the release is meant for.
        sleep(holder.let_expire().saturating_sub(self.journal.now())).await;
        holder.claim.ttl = TTL;
        holder.take(self.far).await;

        sleep_until(thawed).await;
        let mut rival = self.actor(TTL);
        rival.poll(self.far, thawed + SETTLING / 2).await;
        rival.release(self.far).await;
        holder.release(self.far).await;
    }

    /// A renewal may prolong only one record. The next holder must still keep its lock through a member's failure.
    async fn late_renewal(self, stagger: Duration, lateness: Duration) {
        let end = Instant::now() + UNTIL_REPAIRED + SHORT_TTL;
        let mut first = self.actor(BRIEF_TTL);
        for proxy in [self.near, self.far] {
            first.at(proxy).line.opened().await;
        }
        sleep(stagger).await;

        let expiry = Instant::now() + BRIEF_TTL;
        if !first.take(self.near).await {
            return;
        }
        first.claim.ttl = LONG_TTL;
        let renewal = first.claim.command(Step::Renew, self.journal.now());
        sleep_until(expiry + lateness).await;
        // Any reply is right here too, so the lock may be held from now on.
        first.at(self.far).line.send(&[renewal]).await;
        first.let_expire();
        sleep(2 * BRIEF_TTL).await;
        first.at(self.far).line.leave();

        let mut next = self.actor(SHORT_TTL);
        if next.take(self.near).await {
            while Instant::now() < end && next.call(self.near, Step::Renew).await == Reply::Yes {
                sleep(SHORT_TTL / 5).await;
            }
            next.release(self.near).await;
        } else {
            first.call(self.far, Step::ReleaseAgain).await;
        }
    }

    fn actor(&self, ttl: Duration) -> Actor {
        let worker = Worker {
            lock: self.lock.clone(),
            kind: self.kind,
            ttl,
            client: Client::Commands(Commands::new(&self.addresses, self.near, &self.journal)),
            role: Role::Actor,
            home: self.near,
            random: Random::new(0),
            journal: Arc::clone(&self.journal),
        };
        Actor { worker, claim: Claim::new(self.kind, &self.lock, ttl), granted: None }
    }
}

/// A client with one value, whose scene chooses the proxy for each command.
struct Actor {
    worker: Worker,
    claim: Claim,
    granted: Option<Request>,
}

impl Actor {
    async fn take(&mut self, proxy: usize) -> bool {
        self.at(proxy);
        self.granted = self.worker.take(&mut self.claim, Duration::ZERO).await;
        self.granted.is_some()
    }

    /// After a grant it pauses too, so that an overlap has a length.
    async fn poll(&mut self, proxy: usize, until: Instant) {
        while self.granted.is_none() && Instant::now() < until {
            self.take(proxy).await;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Does nothing without a grant.
    async fn release(&mut self, proxy: usize) {
        self.at(proxy);
        if let Some(request) = self.granted.take() {
            self.worker.release(request, &mut self.claim).await;
        }
    }

    /// Returns the time by which the lock is free.
    fn let_expire(&mut self) -> Duration {
        self.worker.let_expire(self.granted.take().expect("it follows a grant"), &self.claim)
    }

    async fn call(&mut self, proxy: usize, step: Step) -> Reply {
        self.at(proxy);
        self.worker.call(step, &mut self.claim).await.reply
    }

    fn at(&mut self, proxy: usize) -> &mut Commands {
        let Client::Commands(commands) = &mut self.worker.client else { unreachable!("an actor is no program") };
        commands.switch_to(proxy);
        commands
    }
}
