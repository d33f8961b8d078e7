//! Brings about each event, ends it, and waits as an operator would.

use std::time::{Duration, Instant};

use support::resp::encode_command;
use support::{Fault, Kind, Random, Relay, Server, ServerOptions, TIMEOUT};
use tokio::time::sleep;

use super::deployment::{Deployment, Member};
use super::journal::{Cause, Occurrence};
#[cfg(target_os = "linux")]
use super::packet_loss;
use super::plan::{Client, Event, Operator, Primary, Proxy, SHORT_TTL};
use super::scenes;
use super::verdicts::{MAX_DELAY, lifetime};
use crate::line::words;
use crate::stepping::SteppingClock;

/// The proxy's default. A slower member does not count for R.
const NODE_TIMEOUT: Duration = Duration::from_millis(500);
/// The time to copy a round's 2,000 locks, by which the guarantees extend `primaries --wait`.
const REFILL_ROUND_TRIPS: u32 = 250;
/// No client times out in this time, so a lock that waits for its upstream needs no excuse.
const BRIEF_FREEZE: Duration = Duration::from_millis(1_700);

impl Deployment<'_> {
    /// Returns when the next event may follow. The error is the output of an operator's command that failed.
    pub(super) async fn undergo(&mut self, event: Event, random: &mut Random) -> Result<(), String> {
        // Consecutive failures of different members are the dangerous ones.
        let member = self.journal.entries().events.len() % self.members.len();
        let proxy = random.below(self.round.proxies);
        let span = match event {
            Event::LinkCut => scenes::CUT,
            Event::UpstreamFreezes | Event::Proxy(Proxy::FreezesBriefly) => BRIEF_FREEZE,
            _ => Duration::from_millis(random.between(1_000, 7_000)),
        };
        let start = self.journal.now();
        println!("  {start:.1?}: {event:?} (member {member}, proxy {proxy}, {span:.1?})");
        self.check_proxies();

        let mut outcome = Ok(());
        match event {
            Event::Primary(failure) => self.fail_primary(failure, member, span, random).await,
            Event::Proxy(failure) => outcome = self.fail_proxy(failure, proxy, span).await,
            Event::Site => outcome = self.fail_site(member, span).await,
            Event::LinkCut => self.cut_link([member, member + 1].map(|site| site % 3), span).await,
            Event::UpstreamFreezes => self.freeze_upstream(proxy, span).await,
            Event::Client(failure) => self.fail_clients(failure, proxy, span).await,
            Event::Operator(procedure) => outcome = self.follow(procedure, proxy).await,
        }

        let end = self.journal.now();
        if outcome.is_ok() {
            let may_refill = matches!(event, Event::Primary(_) | Event::Site);
            let copying = if may_refill { REFILL_ROUND_TRIPS * self.round.distance } else { Duration::ZERO };
            outcome = self.wait_for_primaries(proxy, copying).await;
        }
        self.journal.end_outages();

        let member = matches!(event, Event::Primary(_) | Event::Site).then_some(member);
        let waited = self.journal.now().saturating_sub(end);
        self.journal.entries().events.push(Occurrence { event, member, during: start..end, waited });
        std::mem::take(&mut self.scenes).join_all().await;
        outcome
    }

    async fn fail_primary(&mut self, failure: Primary, index: usize, span: Duration, random: &mut Random) {
        if failure == Primary::KilledAfterLateRenewals {
            // The stray records are at the renewing proxy's site, which must survive.
            let scenes = scenes::late_renewals(self, [index + 1, index + 2].map(|site| site % self.round.members));
            self.scenes.spawn(scenes);
            sleep(scenes::UNTIL_REPAIRED).await;
        }

        let Member { server, clock, routes, .. } = &mut self.members[index];
        match failure {
            Primary::Restarts => server.restart().await,
            Primary::Killed | Primary::KilledAfterLateRenewals => {
                server.kill();
                sleep(span).await;
                server.restart().await;
            }
            Primary::StopsWithData => {
                server.save().await;
                server.shut_down().await;
                sleep(span).await;
                server.restart().await;
            }
            Primary::Flushed => server.flushall().await,
            Primary::Freezes => {
                server.pause();
                sleep(span).await;
                server.resume();
            }
            Primary::Slow => {
                let delay = Duration::from_millis(random.pick(&[100, 400, 700, 1_500]));
                let start = self.journal.now();
                impair(routes.iter(), Fault::latency(delay / 2), span).await;
                // The event lasts until the last late reply has arrived.
                sleep(delay).await;
                if delay < NODE_TIMEOUT {
                    self.journal.entries().timing.slowdowns.push((start..self.journal.now(), delay));
                }
            }
            Primary::RefusesWrites => refuse_writes(server, span, random).await,
            Primary::FailsOver => fail_over(&mut self.members[index]).await,
            Primary::CutOff => impair(routes.iter(), Fault::Stall, span).await,
            Primary::PartlyCutOff => impair(routes.iter().skip(random.below(2)).step_by(2), Fault::Stall, span).await,
            #[cfg(target_os = "linux")]
            Primary::DropsPackets => {
                packet_loss::at_ports(&routes.iter().map(Relay::port).collect::<Vec<_>>(), span).await;
            }
            #[cfg(not(target_os = "linux"))]
            Primary::DropsPackets => panic!("{failure:?} needs Linux"),
            Primary::ClockSteps => clock.step(Duration::from_millis(random.pick(&[300, 3_000, 400_000]))),
        }
    }

    async fn fail_proxy(&mut self, failure: Proxy, index: usize, span: Duration) -> Result<(), String> {
        match failure {
            Proxy::Restarts => self.restart_proxy(index).await?,
            Proxy::Killed => {
                self.journal.begin_outage(index, Cause::Crash);
                self.proxies[index].kill();
                sleep(span).await;
                self.bring_back(&[index]).await?;
            }
            Proxy::Freezes | Proxy::FreezesBriefly => {
                let scenes = scenes::waiting_releases(self, index, span, Vec::new()).await;
                self.journal.begin_outage(index, Cause::Isolation);
                self.proxies[index].pause();
                self.scenes.spawn(scenes);
                sleep(span).await;
                self.proxies[index].resume();
            }
            Proxy::ClockStops => {
                self.journal.begin_outage(index, Cause::Isolation);
                self.proxies[index].pause();
                sleep(span).await;
                // Some threads stop later than the first, and their clock must not run backwards.
                self.proxy_clocks[index].hold_back(span * 19 / 20);
                self.proxies[index].resume();
            }
            #[cfg(target_os = "linux")]
            Proxy::LosesPower => {
                self.journal.begin_outage(index, Cause::Isolation);
                packet_loss::power_cut(&self.proxies[index], span).await;
                self.bring_back(&[index]).await?;
            }
            #[cfg(not(target_os = "linux"))]
            Proxy::LosesPower => panic!("{failure:?} needs Linux"),
            Proxy::CutOff => {
                self.journal.begin_outage(index, Cause::Isolation);
                impair(self.members.iter().map(|member| &member.routes[index]), Fault::Stall, span).await;
            }
        }
        Ok(())
    }

    async fn fail_site(&mut self, site: usize, span: Duration) -> Result<(), String> {
        let proxies: Vec<_> = (0..self.round.proxies).filter(|proxy| self.site_of(*proxy) == site).collect();
        for &proxy in &proxies {
            self.journal.begin_outage(proxy, Cause::Crash);
        }
        for &proxy in &proxies {
            self.proxies[proxy].kill();
        }
        self.members[site].server.kill();
        sleep(span).await;

        self.members[site].server.restart().await;
        self.bring_back(&proxies).await
    }

    /// Returns when the locks that the cut may have blocked have expired.
    async fn cut_link(&self, sites: [usize; 2], span: Duration) {
        let scenes = scenes::across_cut(self, sites).await;
        let mut routes = Vec::new();
        for [from, to] in [sites, [sites[1], sites[0]]] {
            routes.extend(self.members[to].routes.iter().skip(from).step_by(self.round.members));
        }

        let aftermath = MAX_DELAY + lifetime(self.round.ttl);
        let start = self.journal.now();
        self.journal.entries().cuts.push(start..start + span + aftermath);
        tokio::join!(biased; impair(routes.into_iter(), Fault::Stall, span), scenes, sleep(span + aftermath));
    }

    async fn freeze_upstream(&mut self, proxy: usize, span: Duration) {
        let scenes = scenes::waiting_releases(self, proxy, span, vec![words(&["GET", "data"])]).await;
        self.upstream.pause();
        self.scenes.spawn(scenes);
        sleep(span).await;
        self.upstream.resume();
    }

    async fn fail_clients(&self, failure: Client, proxy: usize, span: Duration) {
        let span = match failure {
            Client::StopsReading => return self.stop_reading(proxy, span).await,
            Client::HoldsLong => SHORT_TTL + span / 2,
            // Most locks are spared, and so stay covered.
            Client::Crashes => Duration::from_millis(500),
            Client::Resets => span,
        };
        self.journal.entries().misbehaviour = Some((failure, proxy));
        sleep(span).await;
        self.journal.entries().misbehaviour = None;
    }

    /// Requests locks between replies that fill the socket's buffers.
    async fn stop_reading(&self, proxy: usize, span: Duration) {
        self.upstream.command(&["SET", "large", &"x".repeat(1 << 20)]).await;
        let pair = [encode_command(&["GET", "large"]), encode_command(&["RLOCK", "unread", "10000", "SHARED"])];

        let mut client = self.proxies[proxy].connect().await;
        client.send_raw(pair.concat().repeat(16)).await;
        sleep(span).await;
    }

    async fn follow(&mut self, procedure: Operator, via: usize) -> Result<(), String> {
        match procedure {
            Operator::RaisesTtl => {
                self.max_ttl *= 2;
                self.roll_out().await
            }
            Operator::ChangesMembers if self.members.len() == 3 => {
                self.add_server().await;
                self.roll_out().await?;
                self.operate(via, &["primaries", "apply"]).await
            }
            Operator::ChangesMembers => {
                let last = self.members.last().expect("there are five").name();
                self.operate(via, &["primaries", "apply", "--without", &last]).await?;

                // The server stops once no proxy lists it.
                let _removed = self.members.pop();
                self.roll_out().await
            }
            Operator::Adopts => {
                self.has_moved = true;
                self.roll_out().await
            }
        }
    }

    /// Repeats a subcommand until it succeeds, where the manual has the operator do so.
    async fn poll(&self, via: usize, arguments: &[&str]) -> Result<(), String> {
        let began = Instant::now();
        loop {
            let outcome = self.operate(via, arguments).await;
            if outcome.is_ok() || began.elapsed() > TIMEOUT {
                return outcome;
            }
            sleep(Duration::from_millis(200)).await;
        }
    }

    /// Restarts the proxies one by one, as an upgrade does.
    async fn roll_out(&mut self) -> Result<(), String> {
        self.configure_jobs();
        for index in 0..self.round.proxies {
            self.restart_proxy(index).await?;
        }
        Ok(())
    }

    async fn restart_proxy(&mut self, index: usize) -> Result<(), String> {
        self.journal.begin_outage(index, Cause::Drain);
        self.proxies[index].terminate();
        let status = self.proxies[index].wait_exit().await;
        let log = self.proxies[index].log();

        self.bring_back(&[index]).await?;
        if !status.success() || log.contains("panicked") {
            return Err(format!("proxy {index} did not shut down cleanly ({status}):\n{log}"));
        }
        Ok(())
    }

    /// Starts proxies again. Their clients return as soon as they are ready.
    async fn bring_back(&mut self, proxies: &[usize]) -> Result<(), String> {
        for &index in proxies {
            self.start_proxy(index).await;
            self.poll(index, &["ping", "--ready"]).await?;
        }
        self.journal.end_outages();
        Ok(())
    }
}

async fn impair(routes: impl Iterator<Item = &Relay> + Clone, fault: Fault, span: Duration) {
    routes.clone().for_each(|route| route.set_both(fault));
    sleep(span).await;
    routes.for_each(Relay::heal);
}

async fn refuse_writes(server: &mut Server, span: Duration, random: &mut Random) {
    // Dragonfly lacks `min-replicas-to-write`, but a replica refuses writes too.
    if server.kind() == Kind::Dragonfly {
        let master = Server::start(server.kind(), ServerOptions::default()).await;
        server.replicate(&master).await;
        sleep(span).await;
        return server.promote().await;
    }

    let setting = random.pick(&["maxmemory", "min-replicas-to-write"]);
    server.config_set(setting, "1").await;
    sleep(span).await;
    server.config_set(setting, "0").await;
}

/// Promotes a replica behind the same address, and kills the previous server.
async fn fail_over(member: &mut Member) {
    let (mut successor, clock) = SteppingClock::start(member.server.kind(), ServerOptions::default()).await;
    successor.replicate(&member.server).await;
    successor.promote().await;

    for route in member.routes.iter().chain([&member.probe_route]) {
        route.redirect(successor.address());
    }
    member.server = successor;
    member.clock = clock;
}
