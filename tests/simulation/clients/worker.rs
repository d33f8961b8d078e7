//! An instance of an application, which speaks RESP to a whole proxy or to the upstream itself.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use support::resp::encode_command;
use support::{ByteClient, Random, Value};
use tokio::time::timeout;

use super::{Code, is_over, spawn};
use crate::history::note;
use crate::hosts::{APPLICATIONS, FIRST_PROXY, Hosts};
use crate::oracles::{Exchange, Hold, Outcome};
use crate::schedule::Ms;
use crate::server::WATCHDOG_DIGEST;
use crate::server::users::PASSWORD;
use crate::world::{World, connect, now, sleep, upstream_address, with};

/// How long it waits for a reply.
const PATIENCE: Duration = Duration::from_secs(20);
/// The pause before it repeats a renewal that has failed.
const RETRY: Ms = 1_500;

/// It takes its lock again and again, and sends data commands in the same pipelines. A pair of times is a range.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Worker {
    pub(crate) seed: u64,
    /// 0 or 1.
    pub(crate) upstream: usize,
    pub(crate) route: Route,
    pub(crate) database: u32,
    /// `app` or `guest`, or nothing for the default user.
    pub(crate) user: Option<&'static str>,
    /// The key is this prefix and the number of the lock.
    pub(crate) prefix: &'static str,
    pub(crate) lock: usize,
    pub(crate) library: Library,
    pub(crate) ttl: Ms,
    pub(crate) hold: (Ms, Ms),
    pub(crate) pause: (Ms, Ms),
    pub(crate) repeats: usize,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Route {
    /// It has not moved to the proxies.
    #[default]
    Upstream,
    /// While that proxy is down, it uses another one of its upstream.
    Proxy(usize),
    /// Each command goes to a random one.
    AnyProxy,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Library {
    /// `SET … NX PX`, and scripts that compare the value.
    #[default]
    Set,
    /// `SETNX` and then `PEXPIRE`. It never renews.
    SetThenExpire,
    /// A hash, and a watchdog that tells the holder nothing.
    Redisson,
    /// `RLOCK`, `REXTEND` and `RUNLOCK`.
    Native,
}

struct Actor {
    worker: Worker,
    random: Random,
    /// Each with the time at which it was opened.
    connections: BTreeMap<SocketAddr, (ByteClient, Ms)>,
    /// How many data commands it has sent.
    writes: i64,
}

impl Worker {
    pub(crate) fn start(self, world: &mut World) {
        let random = Random::stream(world.setup.seed, 7_000_000 + self.seed);
        spawn(world, Actor { worker: self, random, connections: BTreeMap::new(), writes: 0 }.live());
    }

    pub(crate) fn key(&self) -> String {
        format!("{}{}", self.prefix, self.lock)
    }

    /// Returns the commands that begin each of its connections.
    pub(crate) fn handshake(&self) -> Vec<Vec<String>> {
        let login = self.user.map(|user| words(&["AUTH", user, PASSWORD]));
        login.into_iter().chain((self.database > 0).then(|| words(&["SELECT", &self.database.to_string()]))).collect()
    }

    /// Whether `reply` to a take or a renewal gives it the lock.
    pub(crate) fn is_success(&self, is_take: bool, reply: &Value) -> bool {
        match (self.library, is_take) {
            (Library::Set, true) => *reply == Value::ok(),
            (Library::Redisson, true) => reply.is_null(),
            (Library::Native, true) => matches!(reply, Value::Array(_)),
            _ => matches!(reply, Value::Integer(1..)),
        }
    }

    fn take(&self, value: &str) -> Vec<String> {
        let (key, ttl) = (self.key(), self.ttl.to_string());
        match self.library {
            Library::Set => words(&["SET", &key, value, "NX", "PX", &ttl]),
            Library::SetThenExpire => words(&["SETNX", &key, value]),
            Library::Redisson => words(&["EVAL", &Code::Redisson.take().expect("a script"), "1", &key, value, &ttl]),
            Library::Native => words(&["RLOCK", &key, &ttl]),
        }
    }

    fn renewal(&self, value: &str) -> Vec<String> {
        let (key, ttl) = (self.key(), self.ttl.to_string());
        match self.library {
            Library::Set => words(&["EVAL", &Code::Set.renew(), "1", &key, value, &ttl]),
            Library::SetThenExpire => words(&["PEXPIRE", &key, &ttl]),
            Library::Redisson => words(&["EVALSHA", WATCHDOG_DIGEST, "1", &key, &ttl, value]),
            Library::Native => words(&["REXTEND", &key, value, &ttl]),
        }
    }

    fn release(&self, value: &str) -> Vec<String> {
        match self.library {
            Library::Set | Library::SetThenExpire => words(&["EVAL", &Code::Set.release(), "1", &self.key(), value]),
            Library::Redisson => words(&["EVAL", &Code::Redisson.release(), "1", &self.key(), value]),
            Library::Native => words(&["RUNLOCK", &self.key(), value]),
        }
    }

    /// Returns until when it may rely on a successful take or renewal. A simulated key expires up to 1 ms early.
    fn validity_end(&self, exchange: &Exchange) -> Ms {
        let validity = match (self.library, exchange.reply()) {
            (Library::Redisson, _) => return Ms::MAX,
            (Library::Native, Some(Value::Array(grant))) => grant[1].integer().unsigned_abs(),
            (Library::Native, Some(validity)) => validity.integer().unsigned_abs(),
            _ => self.ttl,
        };
        exchange.sent + validity.saturating_sub(1)
    }
}

impl Actor {
    async fn live(mut self) {
        for number in 0..=self.worker.repeats {
            let value = format!("holder{}x{number}", self.worker.seed);
            let take = self.call(self.worker.take(&value)).await;
            match take.reply().filter(|reply| self.worker.is_success(true, reply)) {
                Some(Value::Array(grant)) => self.hold(&grant[0].text(), take).await,
                Some(_) => self.hold(&value, take).await,
                None => {}
            }

            if is_over() {
                return;
            }
            sleep(1 + self.random.between(self.worker.pause.0, self.worker.pause.1)).await;
        }
    }

    async fn hold(&mut self, value: &str, take: Exchange) {
        let worker = self.worker;
        let done_at = now() + self.random.between(worker.hold.0, worker.hold.1);
        let mut until = worker.validity_end(&take).min(done_at);
        let hold = with(|world| world.note_hold(Hold { worker, take, renewals: Vec::new(), until }));

        let mut due = now() + if worker.library == Library::SetThenExpire { 0 } else { worker.ttl / 3 };
        while due < until && !is_over() {
            sleep(due.saturating_sub(now())).await;
            let renewal = self.call(worker.renewal(value)).await;
            due = match renewal.reply() {
                Some(reply) if worker.is_success(false, reply) && now() < until => {
                    until = worker.validity_end(&renewal).min(done_at);
                    if worker.library == Library::SetThenExpire { Ms::MAX } else { now() + worker.ttl / 3 }
                }
                Some(reply) if !reply.is_error() => {
                    // A watchdog only stops.
                    until = if worker.library == Library::Redisson { until } else { until.min(now()) };
                    Ms::MAX
                }
                _ => now() + RETRY,
            };
            with(|world| world.note_renewal(hold, renewal, until));
        }

        // After the healing it renews no more, so it must not go on working.
        let end = if due < until { now() } else { until };
        with(|world| world.ledger.workers.holds[hold].until = end);
        sleep(end.saturating_sub(now())).await;
        self.call(worker.release(value)).await;
    }

    /// Sends `command`, often in one pipeline with a data command.
    async fn call(&mut self, command: Vec<String>) -> Exchange {
        self.connections.retain(|_, (client, _)| !client.has_ended());
        let (sent, process) = (now(), with(|world| self.choose_process(world)));
        let mut commands = vec![command.clone()];
        let write = self.random.percent(50).then(|| self.random.below(2));
        if let Some(place) = write {
            self.writes += 1;
            let Worker { database, user, seed, .. } = self.worker;
            let key = format!("data:{database}:{}:{seed}:{}", user.unwrap_or("default"), self.writes);
            commands.insert(place, words(&["INCRBY", &key, &self.writes.to_string()]));
        }

        let (outcomes, connected) = self.send(process, &commands).await;
        let exchange = |(words, outcome)| Exchange { words, process, connected, sent, answered: now(), outcome };
        let mut exchanges: Vec<_> = commands.into_iter().zip(outcomes).map(exchange).collect();
        if let Some(write) = write.map(|place| exchanges.remove(place)) {
            with(|world| world.check_write(&write));
        }

        let exchange = exchanges.remove(0);
        let via = Hosts::one(with(|world| process.map_or(APPLICATIONS, |it| world.processes[it].host)));
        note(Some(self.worker.lock), || {
            format!("worker {} at {via:?}, since {}: {exchange}", self.worker.seed, now() - sent)
        });
        with(|world| world.check_lock_command(&self.worker, &exchange));
        exchange
    }

    /// Returns `None` for the upstream, and also if no proxy of that upstream accepts clients.
    fn choose_process(&mut self, world: &World) -> Option<usize> {
        let is_usable = |number: &usize| {
            let process = &world.processes[*number];
            world.accepts_clients(process)
                && process.settings.front.is_some_and(|it| it.upstream == self.worker.upstream)
        };
        let usable: Vec<_> = (0..world.processes.len()).filter(is_usable).collect();

        // It keeps its connection to a proxy that drains, until that ends it.
        let is_connected = |number: &usize| self.connections.contains_key(&world.processes[*number].address());
        match self.worker.route {
            Route::Upstream => None,
            Route::Proxy(own) => (0..world.processes.len()).find(is_connected).or_else(|| {
                usable.into_iter().min_by_key(|it| world.processes[*it].host.wrapping_sub(FIRST_PROXY + own))
            }),
            Route::AnyProxy => (!usable.is_empty()).then(|| self.random.pick(&usable)),
        }
    }

    /// Also returns when the connection was opened.
    async fn send(&mut self, process: Option<usize>, commands: &[Vec<String>]) -> (Vec<Outcome>, Ms) {
        let mut outcomes = vec![Outcome::NotSent; commands.len()];
        let address = match process {
            Some(process) => with(|world| world.processes[process].address()),
            None if self.worker.route == Route::Upstream => upstream_address(self.worker.upstream),
            None => return (outcomes, now()),
        };

        let open = self.connections.remove(&address);
        let connected = open.as_ref().map_or_else(now, |(_, connected)| *connected);
        let talk = async {
            let mut client = match open {
                Some((client, _)) => client,
                None => self.worker.connect(APPLICATIONS, address).await?,
            };
            outcomes.fill(Outcome::Closed);
            client.try_send_raw(commands.iter().flat_map(|it| encode_command(it)).collect::<Vec<_>>()).await.ok()?;
            for outcome in &mut outcomes {
                *outcome = Outcome::Reply(client.try_read_reply().await.ok()?);
            }
            Some(client)
        };

        match timeout(PATIENCE, talk).await {
            // Libraries reconnect after this error, to find the new master.
            Ok(_)
                if outcomes.iter().any(|it| matches!(it, Outcome::Reply(reply) if reply.is_error_with("READONLY"))) => {
            }
            Ok(client) => self.connections.extend(client.map(|client| (address, (client, connected)))),
            Err(_) => outcomes.iter_mut().filter(|it| **it == Outcome::Closed).for_each(|it| *it = Outcome::TimedOut),
        }
        (outcomes, connected)
    }
}

impl Worker {
    /// Opens a connection from `host`, and sets it up.
    pub(crate) async fn connect(&self, host: usize, address: SocketAddr) -> Option<ByteClient> {
        let mut client = ByteClient::from(connect(host, address).await.ok()?);
        for command in self.handshake() {
            client.try_send_raw(encode_command(&command)).await.ok()?;
            client.try_read_reply().await.ok().filter(|reply| *reply == Value::ok())?;
        }
        Some(client)
    }
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}
