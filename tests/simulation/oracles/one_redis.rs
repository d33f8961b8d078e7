//! "The proxy is never silently worse than one Redis."
//!
//! Whenever two workers have relied on one lock at once, their commands are replayed in a world without proxies, whose
//! upstream has the same faults. If that server refuses the second worker, only the proxy has given a second holder.

use std::time::Duration;

use futures_util::future::join_all;
use support::resp::encode_command;
use tokio::time::timeout;

use super::workers::{Exchange, Hold, Outcome};
use super::{Excuse, Oracle};
use crate::clients::{Library, Worker};
use crate::history;
use crate::hosts::{APPLICATIONS, Host};
use crate::schedule::{Event, Ms, Schedule, Setup};
use crate::world::{self, World, now, sleep, upstream_address, with};

/// A replayed command that takes longer has no effect on the verdict.
const LONGEST_WAIT: Duration = Duration::from_secs(29);

/// A command of the replay.
struct Step {
    worker: Worker,
    /// It takes the path of the original, so a cut there holds it up too.
    from: Host,
    /// When the original's connection was opened. A failover and `maxclients` tell old connections from new ones.
    connected: Ms,
    at: Ms,
    words: Vec<String>,
}

impl World {
    pub(crate) fn compare_with_one_redis(&mut self, schedule: &Schedule) {
        let holds = std::mem::take(&mut self.ledger.workers.holds);
        for (number, second) in holds.iter().enumerate() {
            for first in holds[..number].iter().filter(|first| first.overlaps(second)) {
                // Through a proxy, a command has taken effect at some time between its sending and its reply.
                let times: [fn(&Exchange) -> Ms; 2] = [|it| it.sent, |it| it.answered];
                let is_adopted = first.worker.library != Library::Native;
                let is_alike =
                    is_adopted && times.iter().any(|time| self.has_two_holders(schedule, first, second, *time));

                self.now = second.take.answered;
                let (one, other) = (first.worker.seed, second.worker.seed);
                let what = format_args!("worker {other} gets {} while worker {one} holds it", first.worker.key());
                self.judge(Oracle::OneRedis, Some(first.worker.lock), is_alike.then_some(Excuse::AsOnOneRedis), what);
            }
        }
        self.ledger.workers.holds = holds;
    }

    /// Whether one Redis grants the lock to both, while the first still relies on it.
    fn has_two_holders(&self, schedule: &Schedule, first: &Hold, second: &Hold, time: fn(&Exchange) -> Ms) -> bool {
        let step = |hold: &Hold, exchange: &Exchange, at| Step {
            worker: hold.worker,
            from: exchange.process.map_or(APPLICATIONS, |process| self.processes[process].host),
            connected: exchange.connected,
            at,
            words: exchange.words.clone(),
        };
        let takes = [step(first, &first.take, time(&first.take)), step(second, &second.take, second.take.answered)];
        let renewals =
            first.renewals.iter().filter(|it| !self.is_lost_with_proxy(it)).map(|it| step(first, it, time(it)));
        let renewals: Vec<_> = renewals.collect();

        let setup = Setup { proxies: Vec::new(), jitter: 0, ..schedule.setup.clone() };
        let faults = schedule.events.iter().filter(|(_, event)| is_replayed(event)).cloned().collect();
        let faults = Schedule { setup: setup.clone(), events: faults, length: schedule.length };

        let mut grants = Vec::new();
        let replay = async {
            sleep(self.began).await;
            with(|world| {
                world.began = world.now;
                world.plan_events(&faults);
            });
            let healing = async {
                sleep(faults.length).await;
                with(World::heal);
            };
            (grants, _, ()) = tokio::join!(biased; join_all(takes.iter().map(Step::take)), join_all(renewals.iter().map(|it| it.run(it.connected))), healing);
        };
        history::unrecorded(|| world::host(setup, replay));
        grants.iter().all(|at| at.is_some_and(|at| at < first.until))
    }

    /// For one Redis, the failure of the proxy is that of the network.
    fn is_lost_with_proxy(&self, exchange: &Exchange) -> bool {
        let Some(process) = exchange.process.map(|process| &self.processes[process]) else {
            return exchange.outcome == Outcome::NotSent;
        };
        let has_stopped = process.stopped.is_some_and(|at| at <= exchange.answered);
        has_stopped && exchange.reply().is_none() || process.has_failed(exchange.sent, exchange.answered)
    }
}

impl Step {
    /// Returns when the take was granted. It is sent over a new connection too, since only a holder may refuse it.
    async fn take(&self) -> Option<Ms> {
        let (old, new) = tokio::join!(biased; self.run(self.connected), self.run(self.at));
        old.into_iter().chain(new).min()
    }

    /// Sends it over a connection that was opened at `connected`, if that still works. Returns when a take was granted.
    async fn run(&self, connected: Ms) -> Option<Ms> {
        let address = upstream_address(self.worker.upstream);
        let round_trip = with(|world| world.round_trip(self.from, world.upstream));
        let setting_up = round_trip * (1 + self.worker.handshake().len() as u64);
        let start = self.at.saturating_sub(setting_up);

        sleep(connected.min(start).saturating_sub(now())).await;
        let lead = Duration::from_millis(start.saturating_sub(now())).min(LONGEST_WAIT);
        let old = if lead.is_zero() { None } else { timeout(lead, self.worker.connect(self.from, address)).await.ok() };
        sleep(start.saturating_sub(now())).await;

        let call = async {
            let mut client = match old.flatten().filter(|client| !client.has_ended()) {
                Some(client) => {
                    sleep(setting_up - round_trip).await;
                    client
                }
                None => self.worker.connect(self.from, address).await?,
            };
            client.try_send_raw(encode_command(&self.words)).await.ok()?;
            client.try_read_reply().await.ok()
        };
        let reply = timeout(LONGEST_WAIT, call).await.ok()??;
        self.worker.is_success(true, &reply).then(|| now() - round_trip)
    }
}

fn is_replayed(event: &Event) -> bool {
    !matches!(event, Event::RunWorker(_) | Event::Run(_) | Event::Reconfigure(..))
}
