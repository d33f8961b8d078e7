//! One contest: clients of several proxies each request a fresh lock once, hold it, and release it.

use std::ops::Range;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use support::contention::{Contention, Mode, PROBE_INTERVAL, Request};
use support::history::Answer;
use support::{History, Random, Value, unique_key};
use tokio::time::sleep;

use crate::line::{Line, is_failure};
use crate::lock_code::RELEASE;

/// Far longer than all holds of a contest together, so a waiter that times out has starved.
const LONG_WAIT_MS: u64 = 25_000;

/// What all contests of a phase share.
#[derive(Clone)]
pub(crate) struct Arena {
    /// Those of the proxies.
    pub(crate) addresses: Vec<String>,
    pub(crate) ttl_ms: u64,
    pub(crate) began: Instant,
}

/// The kind of lock that a contest is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lock {
    /// Also with `FENCE`, `SESSION` or `OWNER`.
    Plain,
    /// Readers and writers.
    Shared,
    Permits,
    /// `RMLOCK` of overlapping sets of keys.
    Several,
    Adopted,
}

impl Lock {
    pub(crate) const ALL: [Self; 5] = [Self::Plain, Self::Shared, Self::Permits, Self::Several, Self::Adopted];
}

/// The ranges from which the clients of a contest are drawn.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Shape {
    clients: &'static [usize],
    arrival_ms: u64,
    hold_ms: u64,
    waits_ms: &'static [u64],
}

pub(crate) const RACE: Shape = Shape { clients: &[2, 3, 6, 12], arrival_ms: 0, hold_ms: 100, waits_ms: &[0] };
pub(crate) const QUEUE: Shape = Shape {
    clients: &[16],
    arrival_ms: 1_500,
    hold_ms: 500,
    waits_ms: &[0, 700, LONG_WAIT_MS, LONG_WAIT_MS, LONG_WAIT_MS],
};

/// What the clients of a contest have observed.
pub(crate) struct Contest {
    pub(crate) requests: Vec<Request>,
    /// Failed requests and releases, which the faults may explain.
    pub(crate) failures: Vec<String>,
    /// Unexpected replies, starved waiters, and locks with two holders.
    pub(crate) errors: Vec<String>,
}

impl Contest {
    pub(crate) async fn run(arena: &Arena, lock: Lock, shape: Shape, random: &mut Random) -> Self {
        let proxies = &arena.addresses;
        let name = unique_key(if lock == Lock::Adopted { "torture:contest" } else { "contest" });
        let permits = random.pick(&[1, 2, 3]);
        let mut clients = Vec::new();
        // Consecutive proxies are near different primaries. In a long queue, some have two clients.
        for proxy in (0..proxies.len()).cycle().skip(random.below(proxies.len())).take(random.pick(shape.clients)) {
            let mode = match lock {
                Lock::Shared if random.percent(50) => Mode::Shared,
                Lock::Permits => Mode::Permits(permits),
                _ => Mode::Exclusive,
            };
            let keys = if lock == Lock::Several { random.pick(&["a", "ab", "bc", "ca", "abc"]) } else { "a" };
            let mut connection = Line::new(proxy, &proxies[proxy]);
            connection.opened().await;
            clients.push(Client {
                connection,
                ttl_ms: arena.ttl_ms,
                surprise: None,
                proxy,
                lock,
                mode,
                keys: keys.chars().map(|key| format!("{name}:{key}")).collect(),
                option: random.pick(&["", "FENCE", "SESSION", "OWNER"]),
                arrival: Duration::from_millis(random.between(0, shape.arrival_ms)),
                hold: Duration::from_millis(random.between(0, shape.hold_ms)),
                wait_ms: if lock == Lock::Adopted { 0 } else { random.pick(shape.waits_ms) },
            });
        }
        let mut contest = Self { requests: Vec::new(), failures: Vec::new(), errors: Vec::new() };
        let mut history = History::new();
        let outcomes = join_all(clients.iter_mut().map(|client| client.contend(arena.began))).await;
        for (client, (request, token)) in clients.iter().zip(outcomes) {
            if let Some((command, reply)) = &client.surprise {
                let is_failure = matches!(reply, Value::Integer(_)) || is_failure(reply);
                let list = if is_failure { &mut contest.failures } else { &mut contest.errors };
                list.push(format!(
                    "the client of proxy {} at {:.3?}: `{command}`: {reply:?}",
                    client.proxy, request.sent
                ));
            }
            if let Some(token) = token {
                client.record_hold(&request, &token, &mut history);
            }
            contest.requests.push(request);
        }
        contest.errors.extend(history.overlaps().iter().map(ToString::to_string));
        contest
    }
}

struct Client {
    connection: Line,
    ttl_ms: u64,
    /// A command and its reply, if a healthy deployment would not give that.
    surprise: Option<(String, Value)>,
    proxy: usize,
    lock: Lock,
    mode: Mode,
    keys: Vec<String>,
    /// Used only for a plain lock.
    option: &'static str,
    arrival: Duration,
    hold: Duration,
    wait_ms: u64,
}

impl Client {
    /// Returns the request, and its token if it was granted.
    async fn contend(&mut self, began: Instant) -> (Request, Option<String>) {
        let owner = unique_key("client");
        let command = self.command(&owner);
        if !self.arrival.is_zero() {
            sleep(self.arrival).await;
        }
        let sent = began.elapsed();
        let reply = self.connection.call(&command.split_whitespace().collect::<Vec<_>>()).await;
        let answered = began.elapsed();
        let token = match reply {
            Value::Array(grant) => Some(grant[0].text()),
            _ if reply == Value::ok() => Some(owner),
            _ if reply.is_null() && self.wait_ms != LONG_WAIT_MS => None,
            _ => {
                self.surprise = Some((command, reply));
                None
            }
        };
        let has_failed = self.surprise.is_some();
        if let Some(token) = &token {
            sleep(self.hold).await;
            self.release(token).await;
        }
        let released = token.is_some().then(|| began.elapsed());
        let wait = Duration::from_millis(self.wait_ms);
        let keys = self.keys.clone();
        (Request { proxy: self.proxy, keys, mode: self.mode, wait, sent, answered, released, has_failed }, token)
    }

    fn command(&self, owner: &str) -> String {
        let keys = self.keys.join(" ");
        let ttl = self.ttl_ms;
        let wait = if self.wait_ms == 0 { String::new() } else { format!("WAIT {}", self.wait_ms) };
        let option = match (self.lock, self.mode) {
            (Lock::Adopted, _) => return format!("SET {keys} {owner} NX PX {ttl}"),
            (Lock::Several, _) => return format!("RMLOCK {} {keys} {ttl} {wait}", self.keys.len()),
            (_, Mode::Shared) => "SHARED",
            (_, Mode::Permits(permits)) => &format!("PERMITS {permits}"),
            _ if self.option == "OWNER" => &format!("OWNER {owner} TAKEOVER"),
            _ => self.option,
        };
        format!("RLOCK {keys} {ttl} {wait} {option}")
    }

    async fn release(&mut self, token: &str) {
        let count = self.keys.len().to_string();
        let mut command = match self.lock {
            Lock::Adopted => vec!["EVAL", RELEASE, &count],
            Lock::Several => vec!["RMUNLOCK", &count],
            _ => vec!["RUNLOCK"],
        };
        command.extend(self.keys.iter().map(String::as_str).chain([token]));
        match self.connection.call(&command).await {
            Value::Integer(released) if usize::try_from(released) == Ok(self.keys.len()) => {}
            reply => self.surprise = Some((command.join(" "), reply)),
        }
    }

    fn record_hold(&self, request: &Request, token: &str, history: &mut History) {
        let answer = Answer {
            sent: request.sent,
            arrived: request.answered,
            validity: Duration::from_millis(self.ttl_ms * 99 / 100),
        };
        // Each permit is a lock of its own.
        let permit = token.rsplit('.').next().filter(|_| self.lock == Lock::Permits).unwrap_or_default();
        for key in &self.keys {
            let grant = history.granted(format!("a client of proxy {}", self.proxy), format!("{key}{permit}"), answer);
            history.signed(grant, token);
            history.given_up(grant, request.answered + self.hold);
        }
    }
}

/// The oracles search the probes for each pair of requests, which would be too slow with those of a whole phase.
pub(crate) fn probes_around(requests: &[Request], probes: &[Range<Duration>]) -> Vec<Range<Duration>> {
    let start = requests.iter().map(|request| request.sent).min().unwrap_or_default();
    let end = requests.iter().map(|request| request.released.unwrap_or(request.answered)).max().unwrap_or_default();
    probes
        .iter()
        .filter(|probe| start <= probe.end + PROBE_INTERVAL && probe.start <= end + PROBE_INTERVAL)
        .cloned()
        .collect()
}

pub(crate) fn listing(contention: Contention<'_>) -> String {
    let mut requests = contention.requests.to_vec();
    requests.sort_by_key(|request| request.sent);
    let line = |Request { proxy, keys, mode, wait, sent, answered, released, has_failed }| {
        let refusal = if has_failed { "failed" } else { "null" };
        let outcome = released.map_or(refusal.to_owned(), |at| format!("granted, released by {at:.3?}"));
        let round_trip = contention.round_trip(sent..answered);
        let keys = keys.join(" ");
        format!(
            "{sent:.3?} to {answered:.3?}, proxy {proxy}, {mode:?} {keys}, WAIT {wait:?}, R {round_trip:.0?}: {outcome}"
        )
    };
    requests.into_iter().map(line).collect::<Vec<_>>().join("\n")
}
