//! The search for a linearization: just-in-time linearization (Lowe, "Testing for linearizability"), with time and
//! failures.
//!
//! The history is replayed in real-time order. The *frontier* holds every configuration that explains it so far: a
//! state of the key, and which of the operations in flight have already taken effect. When an operation returns, each
//! configuration linearizes operations in flight, in every order, until that one is among them. An empty frontier is a
//! violation.
//!
//! Failed operations are applied lazily, where a completed one cannot be explained without them, and each at most once.
//! There can be very many ways to choose them, so this is a beam search: it keeps a few choices for each state of the
//! key, and starts over with more if those explain nothing. Configurations that differ only in the key's expiry are
//! merged into the hull of their ranges.
//!
//! stateright's `LinearizabilityTester` is not used because it has no memoization and no notion of time.

use std::cell::Cell;
use std::collections::VecDeque;
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use super::model::{self, Entry, Outcome, Writes};
use super::request::{Command, Expiry, Framing, LockValue, Request, Script};
use super::{Dialect, Operation, ROUNDING_MS, Spec};
use crate::Value;

/// Number of preceding operations that the report of a violation shows.
const CONTEXT: usize = 24;
/// The beam widths of successive searches for a linearization. A width limits, for each state of the key, the number of
/// alternative guesses about which failed operations took effect.
const BEAM_WIDTHS: [usize; 4] = [1, 4, 16, 64];
/// The expiry time that stands for a key without a ttl.
const NEVER: Duration = Duration::MAX;

/// A linearizability violation: the first reply that no sequential order of the operations can explain.
#[derive(Debug, Clone)]
pub struct Violation {
    /// The operation whose reply is not linearizable.
    pub operation: Box<Operation>,
    /// Text for the error message: the key's possible states before the offending operation, and the surrounding
    /// operations.
    context: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "no linearization explains {}\n{}", self.operation, self.context)
    }
}

/// Whether only a held key explains the reply. A grant does not qualify, nor does the 0 of a renewal or a release.
pub fn shows_holder(spec: &Spec, request: &Request, reply: &Value, during: &Range<Duration>) -> bool {
    // A `WATCH` and its transaction always need a quorum.
    if matches!(request.framing, Framing::Watch | Framing::Watched) {
        return false;
    }

    let Range { start, end } = *during;
    let on_free_key =
        Operation { client: 0, proxy: 0, request: request.clone(), start, end, reply: Some(reply.clone()) };
    check(spec, &[on_free_key]).is_err()
}

/// Checks that the operations on one key are linearizable. The key must not have existed before the first of them.
pub fn check(spec: &Spec, history: &[Operation]) -> Result<(), Violation> {
    let mut history: Vec<&Operation> = history.iter().collect();
    history.sort_by_key(|operation| operation.start);
    let mut events = Vec::new();
    let excused = excused_refusals(spec, &history);
    for (index, operation) in history.iter().enumerate() {
        if operation.reply.is_none() && operation.request.commands.iter().any(|command| may_write(*command)) {
            events.extend([(operation.start, Event::Fail, index), (spec.horizon(operation), Event::Horizon, index)]);
        } else if operation.reply.is_some() {
            events.extend([(operation.start, Event::Invoke, index), (operation.end, Event::Return, index)]);
        }
    }
    events.sort_unstable();

    let mut verdict = Ok(());
    for width in BEAM_WIDTHS {
        let (in_flight, failed, has_pruned) = (Vec::new(), Vec::new(), Cell::new(false));
        let mut search = Search {
            spec,
            history: &history,
            excused: &excused,
            in_flight,
            failed,
            now: Duration::ZERO,
            width,
            has_pruned,
        };
        verdict = search.run(&events);
        if verdict.is_ok() || !search.has_pruned.get() {
            break;
        }
    }
    verdict
}

/// An event that the linearizability checker processes as it replays a history in time order. Events with equal
/// timestamps are processed in the order of these variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Invoke,
    /// The start of an operation that gets no reply, and so may or may not take effect.
    Fail,
    Return,
    Horizon,
}

fn may_write(command: Command) -> bool {
    use Command::{Exists, Get, LastDigit, Mget, Pttl, Strlen, Ttl, Type};
    !matches!(command, Get | Mget | Exists | Strlen | LastDigit | Type | Pttl | Ttl)
        && !matches!(command, Command::Script(Script::Holds | Script::HoldsReadOnly | Script::Count, ..))
}

/// Returns, for each operation, whether it is an acquisition that got the reply that any other holder would cause, while
/// another acquisition was in flight. Proxies may refuse those even if the key is free.
fn excused_refusals(spec: &Spec, history: &[&Operation]) -> Vec<bool> {
    let mut excused = vec![false; history.len()];
    if spec.dialect == Dialect::Redis {
        return excused;
    }
    let is_take = |index: &usize| model::run(spec, &history[*index].request, None).key.writes != Writes::Nothing;
    let takes: Vec<usize> = (0..history.len()).filter(is_take).collect();
    let mut earlier_takes_end = None;
    for (position, &index) in takes.iter().enumerate() {
        let operation @ Operation { request, start, end, reply, .. } = history[index];
        let overlaps = earlier_takes_end >= Some(*start)
            || takes.get(position + 1).is_some_and(|next| history[*next].start <= *end);
        let ttl_ms = if let Some(Value::Integer(number @ 0..)) = reply { number.cast_unsigned() } else { 1 };
        let refusal = model::run(spec, request, Some(Entry { value: LockValue::MAX, ttl_ms: Some(ttl_ms) }));
        let reads = refusal.key.value_read || request.commands.iter().any(|command| command.reads_ttl());
        let is_blind = (!reads || request.commands.len() == 1)
            && refusal.key.writes == Writes::Nothing
            && request.framing != Framing::Watched;
        excused[index] = overlaps && is_blind && reply.as_ref().is_some_and(|reply| refusal.matches(reply));
        earlier_takes_end = earlier_takes_end.max(Some(if reply.is_some() { *end } else { spec.horizon(operation) }));
    }
    excused
}

/// The longest delay of a repair's replies for which `PTTL` is excused. It is above the latency of slow links in the tests.
const REPAIR_DELAY: Duration = Duration::from_millis(50);

/// One candidate linearization of the history so far: the key's state, and which pending operations have taken effect.
/// Sets of clients are bit masks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Configuration {
    value: Option<LockValue>,
    /// The earliest time at which the key may expire in this candidate linearization. Zero while the key does not
    /// exist.
    earliest: Duration,
    latest: Duration,
    /// Bit mask of the clients whose in-flight operation has already taken effect.
    linearized: u64,
    /// Bit mask of the clients for which the key may be unchanged since their `WATCH`, so that `EXEC` may succeed.
    unchanged: u64,
    /// Bit mask of the clients for which the key may have changed since their `WATCH`, so that `EXEC` may abort.
    touched: u64,
    /// History indices of transactions with an unknown outcome that may still run, because the key has not changed
    /// since their `WATCH`.
    guarded: Vec<usize>,
    /// The history indices, in ascending order, of the failed operations that this candidate linearization assumes to
    /// have taken effect.
    used: Vec<usize>,
}

impl Configuration {
    fn changed_to(&self, value: Option<LockValue>, (earliest, latest): (Duration, Duration)) -> Self {
        Self { value, earliest, latest, unchanged: 0, touched: u64::MAX, guarded: Vec::new(), ..self.clone() }
    }

    fn freed(&self) -> Self {
        self.changed_to(None, Default::default())
    }

    fn has_state_of(&self, other: &Self) -> bool {
        (self.value, self.linearized, self.earliest == NEVER)
            == (other.value, other.linearized, other.earliest == NEVER)
    }

    /// Whether `self`, a candidate state in the search for a linearization, has the same key contents as `other`, and
    /// allows every expiry time and `WATCH` outcome that `other` allows. Ignores which failed operations each assumes
    /// to have taken effect.
    fn covers(&self, other: &Self) -> bool {
        self.has_state_of(other)
            && (self.earliest <= other.earliest && other.latest <= self.latest)
            && (other.unchanged & !self.unchanged == 0 && other.touched & !self.touched == 0)
            && other.guarded.iter().all(|failed| self.guarded.contains(failed))
    }

    /// Widens the expiry range and the possible `WATCH` outcomes of `self` to include those of `other`.
    fn widen(&mut self, other: &Self) {
        (self.earliest, self.latest) = (self.earliest.min(other.earliest), self.latest.max(other.latest));
        self.unchanged |= other.unchanged;
        self.touched |= other.touched;
        self.guarded.retain(|failed| !other.guarded.contains(failed));
        self.guarded.extend(&other.guarded);
    }

    /// Returns the states of the key against which to try `operation`: one with the longest possible remaining ttl and,
    /// if the operation reads the ttl, also the shortest and the one that its reply implies. `None` is an absent key.
    fn entries(&self, spec: &Spec, operation: &Operation) -> Vec<Option<Entry>> {
        let Some(value) = self.value else { return vec![None] };
        if self.earliest == NEVER {
            return vec![Some(Entry { value, ttl_ms: None })];
        }
        let millis = |time: Duration| u64::try_from(time.as_millis()).expect("a short time");
        let last_chance = if operation.reply.is_some() { operation.end } else { spec.horizon(operation) };
        let clock_error = spec.clock_error(operation);
        let min = millis(self.earliest.saturating_sub(last_chance + clock_error)).saturating_sub(ROUNDING_MS);
        // So that a repair's copy cannot outlive the lock, it expires earlier by the drift allowance, and by the delay
        // of the replies from which its expiry is computed.
        let min = min.saturating_sub(min / 100 + 2 + millis(spec.max_delay.min(REPAIR_DELAY)));
        let max = millis((self.latest + clock_error).saturating_sub(operation.start)).max(min);
        let mut ttls = vec![max];
        // Programs read the ttl only in the first command of a request.
        if let Some(first) = operation.request.commands.first().filter(|first| first.reads_ttl()) {
            ttls.push(min);
            let reply = match &operation.reply {
                Some(Value::Array(replies)) => replies.first(),
                reply => reply.as_ref(),
            };
            if let Some(&Value::Integer(number @ 0..)) = reply {
                let suggested = match first {
                    Command::Ttl => number.cast_unsigned().saturating_mul(1_000),
                    Command::Script(Script::AddTtl, _, added) => number.cast_unsigned().saturating_sub(*added),
                    _ => number.cast_unsigned(),
                };
                ttls.push(suggested.clamp(min, max));
            }
        }
        ttls.into_iter().map(|ttl_ms| Some(Entry { value, ttl_ms: Some(ttl_ms) })).collect()
    }

    /// Returns this candidate state with the writes of `outcome` applied. A new ttl becomes a range of expiry times,
    /// based on the start and end of `operation`.
    fn after(&self, spec: &Spec, operation: &Operation, outcome: &Outcome) -> Self {
        match (outcome.key.writes, outcome.key.entry) {
            (Writes::Nothing, _) => self.clone(),
            (Writes::Ttl, Some(Entry { value, ttl_ms: None })) => self.changed_to(Some(value), (NEVER, NEVER)),
            (Writes::Ttl, Some(Entry { value, ttl_ms: Some(ttl_ms) })) => {
                let earliest = operation.start + Duration::from_millis(ttl_ms.saturating_sub(1));
                let earliest = earliest.saturating_sub(spec.clock_error(operation));
                self.changed_to(Some(value), (earliest, spec.latest_expiry(operation, ttl_ms)))
            }
            (_, Some(entry)) => self.changed_to(Some(entry.value), (self.earliest, self.latest)),
            (_, None) => self.freed(),
        }
    }

    /// Returns the states that can result if `operation` takes effect next; none if its reply contradicts this state.
    /// For an operation without a reply, returns only the states in which it wrote the key.
    fn apply(&self, spec: &Spec, operation: &Operation) -> Vec<Self> {
        if self.value.is_some() && operation.start > self.latest {
            return Vec::new();
        }
        let client = 1 << operation.client;
        match (operation.request.framing, &operation.reply) {
            (Framing::Watch, Some(reply)) if *reply == Value::ok() => {
                return vec![Self {
                    unchanged: self.unchanged | client,
                    touched: self.touched & !client,
                    ..self.clone()
                }];
            }
            (Framing::Watched, Some(Value::NullArray)) => {
                return if self.touched & client == 0 { Vec::new() } else { vec![self.clone()] };
            }
            (Framing::Watched, Some(_)) if self.unchanged & client == 0 => return Vec::new(),
            _ => {}
        }
        if operation.reply.as_ref().is_some_and(|reply| model::may_refuse_unseen(spec, &operation.request, reply)) {
            return vec![self.clone()];
        }
        let outcomes = self.entries(spec, operation).into_iter().map(|it| model::run(spec, &operation.request, it));
        let fits = |outcome: &Outcome| match &operation.reply {
            Some(reply) => outcome.matches(reply),
            None => outcome.key.writes != Writes::Nothing,
        };
        outcomes.filter(fits).map(|outcome| self.after(spec, operation, &outcome)).collect()
    }
}

/// The state of a search for a linearization, which replays a history in time order. Operations are identified by their
/// index in the history.
struct Search<'a> {
    spec: &'a Spec,
    history: &'a [&'a Operation],
    /// See [`excused_refusals`].
    excused: &'a [bool],
    /// The history indices of the operations that have started, and whose reply comes later in the history.
    in_flight: Vec<usize>,
    /// The history indices of the operations that have started, never get a reply, and may still take effect.
    failed: Vec<usize>,
    now: Duration,
    /// The beam width of this search, one of [`BEAM_WIDTHS`]: how many guesses about which failed operations took
    /// effect it keeps for each state of the key.
    width: usize,
    /// Whether a candidate linearization was dropped because of the beam width. If so, a wider search may still
    /// succeed.
    has_pruned: Cell<bool>,
}

impl Search<'_> {
    fn run(&mut self, events: &[(Duration, Event, usize)]) -> Result<(), Violation> {
        let mut frontier = vec![Configuration::default()];
        for &(now, event, index) in events {
            self.now = now;
            match event {
                Event::Invoke => self.in_flight.push(index),
                Event::Fail => self.fail(&mut frontier, index),
                Event::Horizon => frontier = self.retire(frontier, index),
                Event::Return => match self.complete(&frontier, index) {
                    next if next.is_empty() => return Err(self.violation(&frontier, index)),
                    next => frontier = next,
                },
            }
        }
        Ok(())
    }

    /// Handles the start of the operation at index `failed`, which never gets a reply. If it is a transaction after a
    /// `WATCH`, each candidate state in `frontier` tracks that `WATCH` separately, because the client may send another
    /// `WATCH` before the transaction takes effect.
    fn fail(&mut self, frontier: &mut [Configuration], failed: usize) {
        self.failed.push(failed);
        let Operation { client, request, .. } = self.history[failed];
        for configuration in frontier.iter_mut().filter(|it| it.unchanged & 1 << client != 0) {
            configuration.guarded.extend((request.framing == Framing::Watched).then_some(failed));
        }
    }

    /// Adds or merges the candidate state `new` into `set` and returns its index. Returns `None`, leaving `set`
    /// unchanged, if an existing state subsumes `new`, or if the search's limit on alternatives for that key state is
    /// reached.
    fn insert(&self, set: &mut Vec<Configuration>, new: Configuration) -> Option<usize> {
        let mut rivals = 0;
        for known in set.iter().filter(|known| known.covers(&new)) {
            if known.used.iter().all(|failed| new.used.contains(failed)) {
                return None;
            }
            rivals += usize::from(known.used.len() <= new.used.len());
        }
        if rivals >= self.width {
            self.has_pruned.set(true);
            return None;
        }
        let index = set.iter().position(|known| known.has_state_of(&new) && known.used == new.used);
        match index {
            Some(index) => set[index].widen(&new),
            None => set.push(new),
        }
        index.or(Some(set.len() - 1))
    }

    /// Returns `set` with duplicate and subsumed candidate states removed. States that assume fewer failed operations
    /// are preferred.
    fn compacted(&self, mut set: Vec<Configuration>) -> Vec<Configuration> {
        set.sort_by(|one, other| (one.used.len(), &one.used).cmp(&(other.used.len(), &other.used)));
        let mut compact = Vec::new();
        for configuration in set {
            self.insert(&mut compact, configuration);
        }
        compact
    }

    /// Handles the reply to the operation at index `returned`. Returns the states reachable from `frontier` in which
    /// that operation has taken effect; none means that the history is not linearizable.
    fn complete(&mut self, frontier: &[Configuration], returned: usize) -> Vec<Configuration> {
        let returning = 1 << self.history[returned].client;
        let (mut reached, mut layer) = (Vec::new(), frontier.to_vec());
        // Each layer has linearized one more operation than the one before.
        while !layer.is_empty() {
            reached.extend(layer.extract_if(.., |from| from.linearized & returning != 0));
            let mut next = Vec::new();
            for &index in &self.in_flight {
                let operation = self.history[index];
                let apply = |from: &Configuration| match from.value {
                    None if self.excused[index] => vec![from.clone()],
                    _ => from.apply(self.spec, operation),
                };
                let client = 1 << operation.client;
                let (mut successors, mut stuck) = (Vec::new(), Vec::new());
                for from in layer.iter().filter(|from| from.linearized & client == 0) {
                    match apply(from) {
                        direct if direct.is_empty() || hides_state(operation) => stuck.push(from.clone()),
                        direct => successors.extend(direct),
                    }
                }
                successors.extend(self.drift(stuck).iter().flat_map(apply));
                next.extend(
                    successors.into_iter().map(|it| Configuration { linearized: it.linearized | client, ..it }),
                );
            }
            layer = self.compacted(next);
        }
        self.in_flight.retain(|index| *index != returned);
        reached.retain(|configuration| configuration.linearized & returning != 0);
        // The bits of a client that no longer watches would only keep configurations apart.
        let ended_watch = if self.history[returned].request.framing == Framing::Watched { returning } else { 0 };
        for configuration in &mut reached {
            configuration.linearized &= !returning;
            configuration.unchanged &= !ended_watch;
            configuration.touched |= ended_watch;
        }
        self.compacted(reached)
    }

    /// Handles the last moment at which the operation at index `failed`, which got no reply, can take effect. Returns
    /// the candidate states with and without its effect, and stops tracking it.
    fn retire(&mut self, frontier: Vec<Configuration>, failed: usize) -> Vec<Configuration> {
        let mut frontier = self.drift(frontier);
        self.failed.retain(|index| *index != failed);
        for configuration in &mut frontier {
            configuration.used.retain(|index| *index != failed);
            configuration.guarded.retain(|index| *index != failed);
        }
        self.compacted(frontier)
    }

    /// Extends `set` with every state reachable through events that no client observes: the key expires, or an
    /// operation without a reply takes effect.
    fn drift(&self, mut set: Vec<Configuration>) -> Vec<Configuration> {
        // Breadth first, so that the beam is filled with the shortest explanations.
        let mut queue: VecDeque<usize> = (0..set.len()).collect();
        while let Some(index) = queue.pop_front() {
            let from = set[index].clone();
            let mut successors = Vec::new();
            if from.value.is_some() && from.earliest <= self.now {
                successors.push(from.freed());
            }
            let may_run = |failed: &&usize| {
                !from.used.contains(failed)
                    && (self.history[**failed].request.framing != Framing::Watched || from.guarded.contains(failed))
            };
            for &failed in self.failed.iter().filter(may_run) {
                for mut successor in from.apply(self.spec, self.history[failed]) {
                    successor.used.push(failed);
                    successor.used.sort_unstable();
                    successors.push(successor);
                }
            }
            for successor in successors {
                queue.extend(self.insert(&mut set, successor).filter(|index| !queue.contains(index)));
            }
        }
        set
    }

    fn violation(&self, frontier: &[Configuration], culprit: usize) -> Violation {
        let mut lines = vec!["the key before it, without expiry and further failed operations:".to_owned()];
        for Configuration { value, earliest, latest, .. } in frontier {
            let line = value.map_or("  free".to_owned(), |value| {
                format!("  {value}, expires in {:.6}..{:.6}", earliest.as_secs_f64(), latest.as_secs_f64())
            });
            if !lines.contains(&line) {
                lines.push(line);
            }
        }
        lines.push("the history:".to_owned());
        let first = culprit.saturating_sub(CONTEXT);
        let last = self.history.partition_point(|operation| operation.start <= self.now);
        for (index, operation) in self.history[..last].iter().enumerate() {
            if index >= first || operation.end >= self.history[first].start || self.failed.contains(&index) {
                lines.push(format!("{} {operation}", if index == culprit { '>' } else { ' ' }));
            }
        }
        Violation { operation: Box::new(self.history[culprit].clone()), context: lines.join("\n") }
    }
}

/// Whether the operation's effect depends on state that its reply does not reveal, as with `WATCH`, `EXPIRE` and
/// `SET KEEPTTL`. The search normally applies expiry and failed operations only when a reply requires them, but must
/// always try them before such an operation.
fn hides_state(operation: &Operation) -> bool {
    operation.request.framing == Framing::Watch
        || operation
            .request
            .commands
            .iter()
            .any(|it| matches!(it, Command::Expire(..) | Command::Set { expiry: Expiry::Keep, .. }))
}

#[cfg(test)]
mod tests;
