//! What a client does with a lock that it holds.
//!
//! It relies on every validity that it was told until it asks for the release, even after a reply says that the lock is
//! lost: a real client may not have read that reply yet.

use std::sync::Arc;
use std::time::Duration;

use redlock_locks::coordinator::{ClientPresence, LockSession};
use redlock_locks::lock::Ttl;
use tokio::time::timeout;

use super::commands::{Command, Renewed};
use super::request::Held;
use super::{Actor, Client, Ending, Kind, Renewal, connect, is_over};
use crate::canaries::Canary;
use crate::oracles::{Call, Key, Renewer};
use crate::schedule::Ms;
use crate::world::{Proxy, now, sleep, with};

/// The pause before a client in a routine world repeats a renewal.
const RETRY_DELAY: Ms = 100;
const NO_REPLY: &str = "no reply";

impl Held {
    fn until(&self) -> Ms {
        with(|world| world.ledger.grants[self.grant].until)
    }

    fn is_alive(&self) -> bool {
        with(|world| !world.ledger.grants[self.grant].is_lost && world.ledger.grants[self.grant].ended.is_none())
    }
}

impl Actor {
    pub(super) async fn hold(&mut self, mut held: Held) {
        let Client { hold, renewal, .. } = self.client;
        let mut end = now() + self.random.between(hold.0, hold.1);
        // An early use would multiply a crowd's short holds.
        if with(|world| world.setup.is_routine) && !self.client.is_in_crowd && self.random.percent(50) {
            self.use_early(&mut held).await;
        }
        if self.client.reenters && self.random.percent(50) {
            self.reenter(&held).await;
        }
        while now() < end && !self.must_let_go() {
            self.renew(&mut held).await;
            if renewal != Renewal::Never && now() >= held.until() && held.is_alive() {
                with(|world| world.expired(held.grant));
            }
            if now() >= held.until() || !held.is_alive() {
                return;
            }
            let due = held.until().saturating_sub(held.ttl * 2 / 3).max(now() + held.ttl.div_ceil(24));
            let pause = due.min(end).min(held.until()).saturating_sub(now()).min(1_000);
            let skipped = with(|world| world.skipped_until.saturating_sub(world.now));
            if self.is_stirred(pause.max(skipped)).await {
                self.act_up(&mut held).await;
                end = if self.random.percent(40) { 0 } else { end };
            }
        }
        self.end(held).await;
    }

    /// Renews a young lock or takes it over, which a long ttl would give no occasion for.
    async fn use_early(&mut self, held: &mut Held) {
        sleep(self.random.between(0, 500)).await;
        let renewal = self.client.renewal;
        let Some(proxy) = self.proxy().filter(|_| held.session.is_none()) else { return };

        if renewal != Renewal::Never {
            self.extend(held, &proxy, renewal, held.ttl).await;
        } else if self.client.takes_over() {
            match self.take().await {
                Some(successor) => *held = successor,
                // The take-over may have had its effect.
                None => with(|world| world.ledger.grants[held.grant].is_lost = true),
            }
        }
    }

    async fn reenter(&mut self, held: &Held) {
        sleep(self.random.between(0, 200)).await;
        let Some(proxy) = self.proxy().filter(|_| held.is_alive()) else { return };
        let (grant, process) = (held.grant, proxy.process);
        let grounds = with(|world| world.grounds_for_denial(grant, process));
        let call = Call { name: "a re-entry", lock: self.client.lock, process, asked: now(), wait: 0 };

        let reply = self.call(held, &proxy, Command::reenter).await;
        with(|world| {
            world.check_reply(call, reply.as_ref().err());
            match reply {
                // If its lock has ended meanwhile, this has taken another, of which the ledger knows nothing.
                Ok(Renewed::For(_)) if world.is_on_quorum(grant) && world.now < world.ledger.grants[grant].until => {
                    world.verdict.count("re-entries");
                }
                Ok(Renewed::Lost) => world.denied(grant, grounds.or(world.grounds_for_denial(grant, process))),
                // The count is unknown, so the lock is left to expire.
                _ => world.ledger.grants[grant].is_lost = true,
            }
        });
    }

    async fn renew_late(&mut self, held: Held) {
        let Some(proxy) = connect(self.client.proxy + 1) else { return };
        sleep(RETRY_DELAY).await;
        let last_chance = with(|world| {
            let round_trip = |server| world.round_trip(world.processes[proxy.process].host, server);
            let copies = world.copies(held.grant, Key::of(self.client.lock));
            let mut round_trips: Vec<Ms> = copies.clone().map(|it| round_trip(it.server)).collect();
            round_trips.sort_unstable();

            // An adopted lock's renewal first reads, and gets promises.
            let rounds = if self.client.kind == Kind::Adopted { 2 } else { 0 };
            let lead = rounds * round_trips.get(round_trips.len() / 2).unwrap_or(&0) + 2;
            copies.map(|it| it.until.saturating_sub(lead + round_trip(it.server) / 2)).max()
        });
        sleep(last_chance.unwrap_or(0).saturating_sub(now())).await;

        let ttl = proxy.max_ttl.ttl().as_millis();
        let grant = held.grant;
        with(|world| world.ledger.grants[grant].is_lost = true);
        let renew = |command: Command| command.extend(Ttl::clamped(ttl), None, None);
        if let Ok(Renewed::For(validity)) = self.call(&Held { ttl, ..held }, &proxy, renew).await {
            with(|world| world.told(grant, proxy.process, world.now + validity));
        }
    }

    async fn renew_expired(&mut self, mut held: Held, delay: Ms) {
        sleep((held.until() + delay).saturating_sub(now())).await;
        with(|world| world.verdict.count("renewals after expiry"));

        let (grant, ttl, give_up) = (held.grant, Ttl::clamped(held.ttl), now() + 3_000);
        while let Some(proxy) = self.proxy().filter(|_| now() < give_up) {
            match self.ask_extension(&mut held, &proxy, Renewal::Plain, ttl).await {
                Ok(Renewed::For(validity)) => {
                    return with(|world| {
                        world.check_revival(grant);
                        world.told(grant, proxy.process, world.now + validity);
                    });
                }
                Ok(Renewed::Lost) => return,
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Sleeps, and returns whether an erratic client should act now.
    async fn is_stirred(&mut self, pause: Ms) -> bool {
        if !self.client.is_erratic {
            sleep(pause).await;
            return false;
        }
        let struck = with(|world| Arc::clone(&world.struck));
        let is_struck = timeout(Duration::from_millis(pause), struck.notified()).await.is_ok();
        self.random.percent(if is_struck { 70 } else { 10 })
    }

    async fn act_up(&mut self, held: &mut Held) {
        with(|world| world.renewing(held.grant, None));
        let takes_over = self.client.takes_over();
        for action in 0..4 {
            sleep(self.random.between(0, 20)).await;
            let Some(proxy) = self.any_proxy().filter(|_| self.random.percent(40) && held.is_alive()) else { continue };
            match action {
                0 if takes_over => {
                    // A request that the client has abandoned arrives late.
                    let (seed, ending) = (self.random.bits(), self.random.pick(&[Ending::Undelivered, Ending::Unread]));
                    let late = Client {
                        seed,
                        ending,
                        renewal: Renewal::Session,
                        repeats: 0,
                        is_balanced: true,
                        ..self.client
                    };
                    with(|world| late.start(world));
                }
                1 if takes_over => {
                    if let Some(successor) = self.take().await {
                        *held = successor;
                    }
                }
                2 => {
                    let ttl = self.random.between(held.ttl / 4, held.ttl);
                    if held.session.is_some() {
                        with(|world| world.shorten_session(held.grant, ttl));
                    }
                    self.extend(held, &proxy, Renewal::Plain, ttl).await;
                }
                3 => self.extend(held, &proxy, self.client.renewal, held.ttl).await,
                _ => {}
            }
        }
    }

    async fn renew(&mut self, held: &mut Held) {
        let renewal = self.client.renewal;
        if let Some((proxy, session)) = held.session.take_if(|(proxy, _)| proxy.is_unresponsive()) {
            self.fails_over(&proxy);
            proxy.coordinator.abandon_all(&session);
            with(|world| world.renewing(held.grant, None));
        }
        if let Some((proxy, session)) = held.session.clone().filter(|(proxy, _)| !proxy.has_ended()) {
            proxy.coordinator.record_activity(&session);
            return self.poll(held, &proxy).await;
        }
        let is_due = renewal != Renewal::Never && (now() + 1..=now() + held.ttl * 2 / 3).contains(&held.until());
        if let Some(proxy) = is_due.then(|| self.proxy()).flatten() {
            let renewer = Renewer { process: proxy.process, is_patient: renewal != Renewal::Plain };
            with(|world| world.renewing(held.grant, Some(renewer)));
            self.extend(held, &proxy, renewal, held.ttl).await;
        }
    }

    /// Reads the validity of a session lock.
    async fn poll(&mut self, held: &Held, proxy: &Proxy) {
        let until = held.resources.iter().map(|it| proxy.coordinator.bound_until(it, &held.token)).min().flatten();
        let canary = with(|world| {
            let lifetime = world.processes[proxy.process].settings.max_lifetime;
            let is_old = lifetime.is_some_and(|it| world.ledger.grants[held.grant].started + it < world.now + held.ttl);
            world.renewing(held.grant, (!is_old).then_some(Renewer { process: proxy.process, is_patient: true }));
            match until {
                Some(until) => world.told(held.grant, proxy.process, proxy.machine.time_of(until)),
                None if is_old => world.ledger.grants[held.grant].is_lost = true,
                None => world.denied(held.grant, world.grounds_for_denial(held.grant, proxy.process)),
            }
            world.setup.canary
        });
        if until.is_none() && canary == Some(Canary::LostSessionLockDeleted) {
            let _ = self.command(held, proxy.clone(), Arc::default()).release().await;
        }
    }

    async fn extend(&mut self, held: &mut Held, proxy: &Proxy, renewal: Renewal, ttl: Ms) {
        let (grant, process) = (held.grant, proxy.process);
        let (grounds, released) =
            with(|world| (world.grounds_for_denial(grant, process), world.ledger.grants[grant].released));
        let call = Call { name: "a renewal", lock: self.client.lock, process, asked: now(), wait: 0 };
        let may_repeat = renewal == Renewal::Plain && self.client.kind != Kind::Adopted;
        let renewed = loop {
            let renewed = self.ask_extension(held, proxy, renewal, Ttl::clamped(ttl)).await;
            if renewed.is_ok() || self.fails_over(proxy) || !may_repeat || !with(|world| world.has_time(call)) {
                break renewed;
            }
            sleep(RETRY_DELAY).await;
        };

        let error = renewed.as_ref().err();
        with(
            |world| {
                if may_repeat { world.check_plain_renewal(grant, call, error) } else { world.check_reply(call, error) }
            },
        );
        with(|world| match (renewed, released) {
            (Ok(Renewed::For(_)), Some(_)) => world.revived(grant, "is extended"),
            (Ok(Renewed::For(validity)), None) => world.told(grant, process, world.now + validity),
            (Ok(Renewed::Lost), None) => world.denied(grant, grounds.or(world.grounds_for_denial(grant, process))),
            _ => {}
        });
    }

    async fn ask_extension(
        &mut self,
        held: &mut Held,
        proxy: &Proxy,
        renewal: Renewal,
        ttl: Ttl,
    ) -> Result<Renewed, String> {
        let validity = held.until().saturating_sub(now());
        let is_unchecked = with(|world| world.setup.canary == Some(Canary::ValidityUnchecked));
        let validity = if is_unchecked { crate::schedule::EVER } else { validity };
        let within = (renewal != Renewal::Plain && validity > 0).then(|| Duration::from_millis(validity));

        let may_resume = with(|world| !world.processes[proxy.process].settings.release_on_close);
        let resumes = renewal == Renewal::Session && may_resume && held.resources.len() == 1;
        let session = resumes.then(|| LockSession::new(now(), proxy.coordinator.clock().now()));
        let connection = session.clone().map(|session| (proxy.clone(), session));
        self.sessions.extend(connection.clone());

        let renewed = self.call(held, proxy, |command| command.extend(ttl, within, session)).await?;
        let Renewed::For(validity) = renewed else { return Ok(renewed) };
        held.session = connection.or(held.session.take());

        let is_adopted = self.client.kind == Kind::Adopted;
        Ok(Renewed::For(if is_adopted { self.client.adopted_validity(validity) } else { validity }))
    }

    async fn end(&mut self, mut held: Held) {
        with(|world| world.renewing(held.grant, None));
        let proxy = match (self.client.ending, &held.session) {
            (Ending::Quit | Ending::Close, Some((proxy, session))) if !proxy.has_ended() => {
                let quits = self.client.ending == Ending::Quit;
                let (settings, canary) = with(|world| (world.processes[proxy.process].settings, world.setup.canary));
                if quits || settings.release_on_close {
                    with(|world| world.releasing(held.grant, proxy.process));
                }
                if quits || canary == Some(Canary::ReleasedAtTheEndOfTheStream) {
                    return proxy.coordinator.release_all(session);
                }
                return proxy.coordinator.stream_ended(session);
            }
            (Ending::Close, _) => return,
            (Ending::LateRenewal, _) => return self.renew_late(held).await,
            (Ending::RenewalAfter(delay), _) => return self.renew_expired(held, delay).await,
            (Ending::ReleaseAt(proxy), _) => connect(proxy),
            _ => self.proxy(),
        };
        let Some(proxy) = proxy.filter(|_| held.is_alive()) else { return };
        let (asked, before) = (now(), with(|world| world.grounds_for_denial(held.grant, proxy.process)));
        // A member that had the lock may leave the set while the release waits, or vote again without a long one.
        let is_long = self.client.is_long;
        let grounds = |world: &crate::world::World| {
            let has_changed = is_long || asked < world.truth.sets[world.set_of(held.grant)].listed_at;
            before.or(world.grounds_for_denial(held.grant, proxy.process).filter(|_| has_changed))
        };
        with(|world| world.releasing(held.grant, proxy.process));
        match self.release(&held, &proxy).await {
            Some(true) => with(|world| world.released(held.grant)),
            Some(false) => return with(|world| world.denied(held.grant, grounds(world))),
            None => {
                // The first try may have had its effect, so any reply to the second is right.
                if let Some(other) = self.fails_over(&proxy).then(|| self.any_proxy()).flatten() {
                    self.release(&held, &other).await;
                }
                return;
            }
        }
        if matches!(self.client.ending, Ending::ReleaseAt(_)) && !is_over() {
            let ttl = held.ttl;
            sleep(ttl.min(with(|world| world.max_ttl)) * 3 / 4).await;
            self.extend(&mut held, &proxy, Renewal::Plain, ttl).await;
        }
    }

    /// Returns whether the lock was held, or `None` after an error.
    async fn release(&self, held: &Held, proxy: &Proxy) -> Option<bool> {
        let call = Call { name: "a release", lock: self.client.lock, process: proxy.process, asked: now(), wait: 0 };
        let reply = self.call(held, proxy, Command::release).await;
        with(|world| world.check_reply(call, reply.as_ref().err()));
        reply.ok()
    }

    async fn call<T: Send + 'static, F: Future<Output = Result<T, String>> + Send + 'static>(
        &self,
        held: &Held,
        proxy: &Proxy,
        run: impl FnOnce(Command) -> F,
    ) -> Result<T, String> {
        let run = |proxy, client| run(self.command(held, proxy, client));
        proxy.call(self.client.stays_connected, run).await.ok_or(NO_REPLY)?
    }

    fn command(&self, held: &Held, proxy: Proxy, client: Arc<ClientPresence>) -> Command {
        Command { held: held.clone(), kind: self.client.kind, code: self.client.code, proxy, client }
    }
}
