//! The faults, and the two checks: no step begins once the rival has the lock, and the lock is kept where promised.

use std::cell::OnceCell;
use std::time::{Duration, UNIX_EPOCH};

use rustix::process::Signal;
use support::{ByteClient, Direction, Fault, Server, TIMEOUT, Value};
use tokio::time::{sleep, timeout};

use crate::Stage;
use crate::holder::{Holder, Level, Running};
use crate::site::{Site, restart_behind, restart_in_turn};

/// The ttl that the holders use.
const TTL: Duration = Duration::from_secs(15);
/// Longer than the interval between renewals, so that every holder meets the fault.
const OUTAGE: Duration = Duration::from_millis(5_200);
const BEYOND_TTL: Duration = Duration::from_secs(17);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProxyFault {
    Restarted,
    Killed,
    Frozen,
    CutOff,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scenario {
    /// The only proxy fails, and returns in time.
    OnlyProxy(ProxyFault),
    /// The first of two proxies fails for good.
    OneOfTwo(ProxyFault),
    /// The only proxy is frozen for longer than the ttl.
    LongOutage,
    /// Both proxies restart in turn, and then all primaries.
    RollingRestart,
    SlowPrimaries,
    /// All primaries restart together, empty.
    TotalLoss,
    PausedClient,
    BlockedLoop,
    LostReplies,
    /// A balancer cuts off the first request, and delivers it after its retry has been granted.
    LateRequest,
    LongWait,
    ManyWaiters,
    BrokenLock,
}

pub(crate) const SCENARIOS: [Scenario; 19] = [
    Scenario::ManyWaiters,
    Scenario::OnlyProxy(ProxyFault::Restarted),
    Scenario::OnlyProxy(ProxyFault::Killed),
    Scenario::OnlyProxy(ProxyFault::Frozen),
    Scenario::OnlyProxy(ProxyFault::CutOff),
    Scenario::OneOfTwo(ProxyFault::Restarted),
    Scenario::OneOfTwo(ProxyFault::Killed),
    Scenario::OneOfTwo(ProxyFault::Frozen),
    Scenario::OneOfTwo(ProxyFault::CutOff),
    Scenario::LongOutage,
    Scenario::RollingRestart,
    Scenario::SlowPrimaries,
    Scenario::TotalLoss,
    Scenario::PausedClient,
    Scenario::BlockedLoop,
    Scenario::LostReplies,
    Scenario::LateRequest,
    Scenario::LongWait,
    Scenario::BrokenLock,
];

fn now() -> Duration {
    UNIX_EPOCH.elapsed().expect("it is after 1970")
}

impl Scenario {
    /// Returns a word for each holder, or why it has failed.
    pub(crate) async fn run(self, stage: &Stage) -> Vec<Result<&'static str, String>> {
        let turn = stage.starting.lock().await;
        let mut site = Site::start(stage.built.join("redlock-proxy")).await;
        if self == Self::LateRequest {
            site.front.redirect(site.dawdler.address.clone());
        }
        let running = self.start_holders(stage, &site).await;
        drop(turn);
        let mut rival = site.rival.connect().await;
        let taken = vec![OnceCell::new(); running.len()];
        let story = async {
            if self != Self::ManyWaiters {
                stage.started.wait().await;
            }
            self.inject(&mut site, &running).await;
            sleep(BEYOND_TTL).await;
        };
        tokio::select! {
            () = story => {}
            () = compete(&mut rival, &running, &taken) => {}
        }
        let verdict = |holder: &&Holder| {
            let mut word = "-";
            for (running, taken) in running.iter().zip(&taken).filter(|(it, _)| it.holder.name == holder.name) {
                word = self
                    .judge(running, taken.get().copied())
                    .map_err(|what| format!("{self:?}, {}: {what}\n{}", running.key, running.messages()))?;
            }
            Ok(word)
        };
        stage.holders.iter().map(verdict).collect()
    }

    fn applies_to(self, holder: &Holder) -> bool {
        holder.level == Level::Complete
            || match self {
                Self::OneOfTwo(_) | Self::LongWait | Self::ManyWaiters => false,
                // The other helpers leave the retry to their caller or their library.
                Self::LateRequest => holder.name == "ruby",
                _ => true,
            }
    }

    /// With two proxies, each holder that takes a list of them runs twice: with that list, and with one address.
    async fn start_holders(self, stage: &Stage, site: &Site) -> Vec<Running> {
        let has_two = matches!(self, Self::OneOfTwo(_) | Self::RollingRestart);
        let proxies = [site.front.address(), site.proxies[1].address()].map(|address| format!("redis://{address}"));
        let variables = |proxies: String| {
            [
                ("PROXIES", proxies),
                ("PROXY_PORT", site.front.port().to_string()),
                ("WAITERS", if self == Self::ManyWaiters { 110 } else { 0 }.to_string()),
                ("BLOCK_S", if self == Self::BlockedLoop { BEYOND_TTL.as_secs() } else { 0 }.to_string()),
            ]
        };
        let start =
            |holder, key, proxies| Running::start(holder, key, stage, &format!("{self:?}"), &variables(proxies));
        let mut running = Vec::new();
        for holder in stage.holders.iter().filter(|holder| self.applies_to(holder)) {
            if self == Self::LongWait {
                site.rival.command(&["RLOCK", holder.name, &BEYOND_TTL.as_millis().to_string()]).await.items();
            }
            running.push(start(holder, holder.name.to_owned(), proxies[..=usize::from(has_two)].join(",")));
            // Python's two holders differ only in their threads, and the CPU is scarce.
            if has_two && holder.level == Level::Complete && holder.name != "asyncio" {
                let url = format!("redis://{}", site.balancer.address());
                running.push(start(holder, format!("{}-behind-balancer", holder.name), url));
            }
        }
        if self != Self::LongWait {
            first_steps(&running).await;
        }
        running
    }

    async fn inject(self, site: &mut Site, running: &[Running]) {
        match self {
            Self::OnlyProxy(fault) => {
                fault.begin(site).await;
                sleep(OUTAGE).await;
                fault.end(site).await;
            }
            Self::OneOfTwo(fault) => {
                fault.begin(site).await;
                sleep(fault.balancer_delay()).await;
                site.balancer.redirect(site.proxies[1].address());
            }
            Self::LongOutage => {
                site.proxies[0].pause();
                sleep(BEYOND_TTL).await;
                site.proxies[0].resume();
            }
            Self::RollingRestart => {
                for index in 0..site.proxies.len() {
                    restart_behind(&site.balancer, &mut site.proxies, index, &site.program).await;
                }
                restart_in_turn(&mut site.primaries, &site.rival).await;
            }
            Self::SlowPrimaries => {
                site.links.iter().for_each(|link| link.set_both(Fault::latency(Duration::from_millis(300))));
            }
            Self::TotalLoss => {
                site.primaries.iter_mut().for_each(Server::kill);
                futures_util::future::join_all(site.primaries.iter_mut().map(Server::restart)).await;
            }
            Self::PausedClient => {
                for holder in running {
                    holder.signal(Signal::STOP);
                }
                sleep(BEYOND_TTL).await;
                for holder in running {
                    holder.signal(Signal::CONT);
                }
            }
            Self::LostReplies => {
                site.front.set(Direction::ToClient, Fault::BlackHole);
                sleep(OUTAGE).await;
                site.front.cut();
                site.front.heal();
            }
            Self::LateRequest => assert_eq!(site.dawdler.deliver(&site.proxies[0]).await, running.len()),
            // A restart must not end the wait either.
            Self::LongWait => {
                site.proxies[0].upgrade(&site.program).await;
                first_steps(running).await;
            }
            Self::BlockedLoop | Self::ManyWaiters => sleep(OUTAGE).await,
            Self::BrokenLock => {
                for holder in running {
                    break_lock(site, holder).await;
                }
            }
        }
    }

    /// `taken` is when the rival got the lock.
    fn judge(self, running: &Running, taken: Option<Duration>) -> Result<&'static str, String> {
        let last = running.steps().pop().ok_or("it has made no step")?;
        // A break does not shorten the validity.
        let limit = taken.map(|taken| if self == Self::BrokenLock { taken + TTL } else { taken });
        if let Some(late) = limit.and_then(|limit| last.checked_sub(limit)) {
            return Err(format!("a step began {late:?} after the validity had ended"));
        }
        let renews = running.holder.level >= Level::Renews;
        let is_promised = match self {
            Self::LongOutage | Self::PausedClient | Self::BrokenLock => false,
            // Node renews on its event loop.
            Self::BlockedLoop => renews && running.holder.name != "node",
            _ => renews,
        };
        // A lock that the fault had ended would have expired before this.
        let is_working = last + BEYOND_TTL > now() + TTL;
        match (is_promised, taken.is_none() && is_working) {
            (false, _) => Ok("safe"),
            (true, true) => Ok("kept"),
            (true, false) => {
                Err(format!("it has lost its lock: its last step was {:?} ago", now().saturating_sub(last)))
            }
        }
    }
}

impl ProxyFault {
    async fn begin(self, site: &Site) {
        match self {
            Self::Restarted => {
                site.proxies[0].terminate();
                site.proxies[0].wait_exit().await;
            }
            Self::Killed => site.proxies[0].kill(),
            Self::Frozen => site.proxies[0].pause(),
            Self::CutOff => site.links.iter().for_each(|link| link.set_both(Fault::Stall)),
        }
    }

    /// Returns how long the balancer goes on sending new connections to the failed proxy.
    fn balancer_delay(self) -> Duration {
        match self {
            // By then, every holder has opened its connections for retries to that proxy too.
            Self::CutOff => OUTAGE,
            Self::Restarted | Self::Killed | Self::Frozen => OUTAGE / 2,
        }
    }

    async fn end(self, site: &mut Site) {
        match self {
            Self::Restarted | Self::Killed => site.proxies[0].restart().await,
            Self::Frozen => site.proxies[0].resume(),
            Self::CutOff => site.links.iter().for_each(support::Relay::heal),
        }
    }
}

/// Waits until every holder works. One that never does fails its check later.
async fn first_steps(running: &[Running]) {
    let all_work = async {
        while running.iter().any(|holder| holder.steps().is_empty()) {
            sleep(POLL_INTERVAL / 10).await;
        }
    };
    let _ = timeout(TIMEOUT, all_work).await;
}

/// A holder that does not renew may have outlived its lock while the slowest of the others was starting.
async fn break_lock(site: &Site, running: &Running) {
    let name = running.key.as_str();
    let found = site.rival.command(&["RINSPECT", name]).await;
    let holder = found.field("holder").expect("a field");
    let is_broken =
        !holder.is_null() && site.rival.command(&["RBREAK", name, &holder.text()]).await == Value::Integer(1);
    let age = running.steps().first().map(|first| now().saturating_sub(*first));
    let has_expired = running.holder.level < Level::Renews && age > Some(TTL * 9 / 10);
    assert!(is_broken || has_expired, "{name}, after {age:?}: {found:?}\n{}", running.messages());
}

/// Keeps asking for the lock of each holder that has begun to work, and notes when it was `taken`. Never returns.
async fn compete(rival: &mut ByteClient, running: &[Running], taken: &[OnceCell<Duration>]) {
    let mut has_begun = vec![false; running.len()];
    loop {
        let mut asked = Vec::new();
        for (index, running) in running.iter().enumerate() {
            has_begun[index] = has_begun[index] || !running.steps().is_empty();
            if has_begun[index] && taken[index].get().is_none() {
                rival.send(&["RLOCK", &running.key, "60000"]).await;
                asked.push(index);
            }
        }
        for index in asked {
            if let Value::Array(_) = rival.read_reply().await {
                taken[index].get_or_init(now);
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}
