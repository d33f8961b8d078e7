//! What the workers have seen, and the oracles that need no replay.

use std::collections::BTreeSet;
use std::fmt;

use support::Value;

use super::{Excuse, Oracle};
use crate::clients::{Library, Route, Worker};
use crate::hosts::{NONE, PROXIES, U};
use crate::schedule::{Event, How, Ms};
use crate::server::resp::Command;
use crate::world::World;

/// How long after a fault the proxies may still give errors.
const AFTERMATH: Ms = 5_000;

#[derive(Debug, Default)]
pub(crate) struct Workers {
    pub(crate) holds: Vec<Hold>,
    /// The keys of the data commands that an upstream has run.
    written: BTreeSet<String>,
    /// Until when errors may be due to a fault. A graceful restart is none.
    troubled_until: Ms,
    /// Until when a proxy may take the first upstream for down.
    upstream_hidden_until: Ms,
    has_failed_over: bool,
}

/// A command, and what became of it.
#[derive(Debug, Clone)]
pub(crate) struct Exchange {
    pub(crate) words: Vec<String>,
    /// The proxy process to which it went.
    pub(crate) process: Option<usize>,
    /// When its connection was opened.
    pub(crate) connected: Ms,
    pub(crate) sent: Ms,
    pub(crate) answered: Ms,
    pub(crate) outcome: Outcome,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Outcome {
    NotSent,
    Closed,
    TimedOut,
    Reply(Value),
}

/// A worker relies on its lock, from the reply to its take.
#[derive(Debug, Clone)]
pub(crate) struct Hold {
    pub(crate) worker: Worker,
    pub(crate) take: Exchange,
    pub(crate) renewals: Vec<Exchange>,
    pub(crate) until: Ms,
}

impl Hold {
    /// `later` must have been granted no sooner than this one.
    pub(super) fn overlaps(&self, later: &Self) -> bool {
        // A lock of `RLOCK` belongs to no upstream and no database.
        let place = |it: &Worker| (it.library != Library::Native).then_some((it.upstream, it.database));
        let is_same_lock = self.worker.key() == later.worker.key() && place(&self.worker) == place(&later.worker);
        is_same_lock && later.take.answered < self.until.min(later.until)
    }
}

impl Exchange {
    pub(crate) fn reply(&self) -> Option<&Value> {
        if let Outcome::Reply(reply) = &self.outcome { Some(reply) } else { None }
    }
}

impl fmt::Display for Exchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The end of a script tells it from the others.
        let words: Vec<_> = self.words.iter().map(|word| &word[word.len().saturating_sub(40)..]).collect();
        write!(f, "{} gets {:?}", words.join(" "), self.outcome)
    }
}

impl World {
    pub(crate) fn note_trouble(&mut self, event: &Event) {
        let is_graceful = match event {
            Event::Stop(hosts, How::Clean, _) => *hosts & !PROXIES == NONE,
            _ => matches!(event, Event::Start(_) | Event::Reconfigure(..)),
        };
        if is_graceful {
            return;
        }

        let until = self.now + event.clone().outage_mut().map_or(0, |lasts| *lasts) + AFTERMATH;
        let workers = &mut self.ledger.workers;
        workers.troubled_until = workers.troubled_until.max(until);
        workers.has_failed_over |= matches!(event, Event::Failover(..));
        if hides_upstream(event) {
            workers.upstream_hidden_until = workers.upstream_hidden_until.max(until);
        }
    }

    /// Returns the number of the hold.
    pub(crate) fn note_hold(&mut self, hold: Hold) -> usize {
        let Worker { route, user, lock, library, .. } = hold.worker;
        self.verdict.count(if route == Route::Upstream { "direct grants" } else { "grants to workers" });
        if user == Some("guest") {
            let is_hidden = hold.take.sent < self.ledger.workers.upstream_hidden_until;
            let front = hold.take.process.and_then(|process| self.processes[process].settings.front);
            let has_no_guard = library == Library::Native || front.is_some_and(|front| front.lacks_shadows);
            let excuse = (has_no_guard && is_hidden).then_some(Excuse::OpenUpstream);
            self.judge(Oracle::Relay, Some(lock), excuse, "a user without the right has the lock");
        }

        self.ledger.workers.holds.push(hold);
        self.ledger.workers.holds.len() - 1
    }

    pub(crate) fn note_renewal(&mut self, hold: usize, renewal: Exchange, until: Ms) {
        self.verdict.count("renewals of workers");
        let hold = &mut self.ledger.workers.holds[hold];
        hold.renewals.push(renewal);
        hold.until = until;
    }

    /// An upstream runs `command`. The key of a worker's data command is new, and names its database and its user.
    pub(crate) fn note_write(&mut self, command: &Command<'_>, database: u32, user: &[u8]) {
        let ([b"INCRBY", key, _], Some(_)) = (&command.words[..], self.setup.upstream_disk) else { return };
        let (key, place) = (key.escape_ascii().to_string(), format!("data:{database}:{}:", user.escape_ascii()));
        if !key.starts_with(&place) {
            self.judge(Oracle::Relay, None, None, format_args!("{key} is written as {place}"));
        }
        if !self.ledger.workers.written.insert(key.clone()) {
            self.judge(Oracle::Relay, None, None, format_args!("{key} is written twice"));
        }
    }

    pub(crate) fn check_write(&mut self, write: &Exchange) {
        let has_run = self.ledger.workers.written.contains(&write.words[1]);
        let is_right = match &write.outcome {
            Outcome::Reply(Value::Integer(sum)) => has_run && sum.to_string() == write.words[2],
            Outcome::Reply(other) if !other.is_error() => false,
            Outcome::NotSent => true,
            // A drain may close a connection just as a command is sent, but must then not run it.
            Outcome::Closed if !has_run && self.is_at_stopped_proxy(write) => true,
            _ => self.is_troubled(write),
        };

        self.verdict.count("data commands");
        if !is_right {
            self.judge(Oracle::Relay, None, None, format_args!("{write}, and has run: {has_run}"));
        }
    }

    /// Without a fault, a lock command gets the reply of one Redis, or a refusal that the manual names.
    pub(crate) fn check_lock_command(&mut self, worker: &Worker, exchange: &Exchange) {
        let is_draining = self.is_at_stopped_proxy(exchange);
        let is_right = match &exchange.outcome {
            Outcome::Reply(Value::Error(error)) if error.contains("NOPERM") => worker.user == Some("guest"),
            Outcome::Reply(Value::Error(error)) if error.contains("shutting down") => {
                worker.library == Library::Native && is_draining
            }
            Outcome::Reply(Value::Error(error)) if error.contains("as a lock of database") => self
                .ledger
                .workers
                .holds
                .iter()
                .any(|it| it.worker.lock == worker.lock && it.worker.database != worker.database),
            Outcome::Reply(reply) => !reply.is_error(),
            Outcome::NotSent => true,
            Outcome::Closed => is_draining,
            Outcome::TimedOut => false,
        };

        if !self.is_troubled(exchange) {
            self.verdict.count("calm lock commands");
            if !is_right {
                self.judge(Oracle::Relay, Some(worker.lock), None, exchange);
            }
        }
    }

    fn is_troubled(&self, exchange: &Exchange) -> bool {
        // A connection to the previous master fails at its next write, however late that comes.
        let is_at_replica =
            ["READONLY", "UPSTREAMDOWN"].iter().any(|code| exchange.reply().is_some_and(|it| it.is_error_with(code)));
        let has_failed_over = self.ledger.workers.has_failed_over;
        exchange.sent < self.ledger.workers.troubled_until || is_at_replica && has_failed_over
    }

    fn is_at_stopped_proxy(&self, exchange: &Exchange) -> bool {
        exchange.process.is_some_and(|process| !self.processes[process].is_serving())
    }
}

fn hides_upstream(event: &Event) -> bool {
    match *event {
        Event::Isolate(hosts, _) => hosts & (U | PROXIES) != NONE,
        Event::Stop(hosts, ..)
        | Event::Freeze(hosts, _)
        | Event::FillClients(hosts, _)
        | Event::Failover(hosts, _)
        | Event::Cut(_, hosts, _)
        | Event::Reset(_, hosts) => hosts == U,
        _ => false,
    }
}
