//! Follows the lock records on the servers, command by command.

use bytes::Bytes;
use redlock_locks::lock::{AdoptedRecord, Token};
use redlock_locks::primary::scripts;

use super::Standing;
use super::ledger::{Key, Lock};
use crate::history::{label, note};
use crate::hosts::{Host, Hosts, MEMBERS};
use crate::schedule::Ms;
use crate::server::resp::Command;
use crate::server::store::{Entry, Value};
use crate::world::World;

/// One token on one server.
#[derive(Debug, Clone)]
pub(crate) struct Record {
    pub(crate) server: Host,
    pub(crate) value: Bytes,
    pub(crate) from: Ms,
    /// When it expires, or was removed.
    pub(crate) until: Ms,
    /// The latest expiry that it has had.
    pub(crate) longest_until: Ms,
    /// `None` if it came from a disk, a master or another program.
    pub(crate) writer: Option<Writer>,
    /// Whether the member had lost data when it got this record.
    pub(crate) is_after_loss: bool,
    /// Whether it is an adopted lock's, and has had other ballots.
    pub(super) is_revised: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Writer {
    pub(crate) process: usize,
    pub(crate) step: &'static str,
}

impl Writer {
    pub(crate) fn of(process: usize, command: &Command<'_>) -> Self {
        let step = match (command.script.map(|_| command.name()), command.words[0]) {
            (Some("shared_take" | "take"), _) | (None, b"SET") => "acquire",
            (Some("repair"), _) if command.words.windows(4).any(|it| it[0] == b"write" && it[3].starts_with(b"-")) => {
                "rescue"
            }
            (Some(name), _) => scripts::ALL.iter().map(|it| it.name()).find(|it| *it == name).expect("a script's name"),
            (None, b"DELEX" | b"DELIFEQ") => "release",
            (None, _) => "command",
        };
        Self { process, step }
    }
}

impl Record {
    pub(crate) fn is_from(&self, step: &str) -> bool {
        self.writer.is_some_and(|writer| writer.step == step)
    }

    /// Whether it only marks an adopted lock as released or as disputed.
    pub(crate) fn is_placeholder(&self) -> bool {
        AdoptedRecord::parse(&self.value).is_some_and(|record| record.is_released() || record.is_blocker())
    }
}

impl Lock {
    pub(crate) fn all_records(&self) -> impl Iterator<Item = &Record> + Clone {
        self.past_records.iter().chain(&self.records)
    }
}

impl World {
    /// Whether a quorum has had the records of one grant `since` then, but never at the same time. Delayed votes then show
    /// the same as a holder's.
    pub(crate) fn had_staggered_quorum(&self, key: Key, since: Ms) -> bool {
        let Some(lock) = self.ledger.locks.get(&key) else { return false };
        let majority = self.truth.sets[lock.set].majority();
        let records = lock.all_records().filter(|it| since < it.until && !it.is_placeholder());

        records.clone().any(|one| {
            let of_grant = records.clone().filter(|it| Token::grant_in(&it.value) == Token::grant_in(&one.value));
            let is_quorum = |from: Ms, to: Ms| {
                let present = of_grant.clone().filter(|it| it.from <= to && from < it.until);
                present.map(|it| it.server).collect::<Hosts>().count() >= majority
            };
            let mut changes = of_grant.clone().map(|it| it.from.max(since));
            is_quorum(since, self.now) && !changes.any(|at| is_quorum(at, at))
        })
    }

    /// Takes in the keys that have changed on a server, and checks their locks.
    pub(crate) fn mirror(&mut self, host: Host, writer: Option<Writer>) {
        if self.servers[host].store.changed.is_empty() {
            return;
        }
        let mut changed = std::mem::take(&mut self.servers[host].store.changed);
        let mut keys = Vec::new();
        changed.sort();
        changed.dedup();
        for stored in changed {
            let untagged = stored.rsplit(|byte| *byte == b'}').next().unwrap_or_default();
            let in_set = |set| Some((set, untagged.strip_prefix(self.key_prefix(set).as_bytes())?));
            let Some((set, name)) = (0..self.truth.sets.len()).find_map(in_set) else { continue };
            if let Some(key) = Key::parse(name) {
                self.ledger.locks.entry(key).or_default().set = set;
                self.mirror_lock(host, key, self.tokens_in(host, &stored), writer);
                keys.push(key);
            } else if name == b"redlock-proxy:incarnations" {
                self.mirror_incarnations(host, set);
            } else if name == b"redlock-proxy:refill" {
                self.truth.sets[set].refillers[host % MEMBERS] = writer.map(|it| it.process);
            } else if matches!(name, b"redlock-proxy:marker" | b"redlock-proxy:members")
                && self.mirror_marks(host, set, writer)
            {
                keys.extend(self.ledger.held.iter().flat_map(|grant| self.ledger.grants[*grant].keys.iter()));
            }
        }
        for key in keys {
            self.check_lock(key);
        }
    }

    /// Returns the key's unexpired tokens, and when each expires.
    fn tokens_in(&self, host: Host, key: &[u8]) -> Vec<(Bytes, Ms)> {
        let server = &self.servers[host];
        let Some(Entry { value, expires_ms }) = server.store.peek(key) else { return Vec::new() };
        let until = expires_ms.map_or(Ms::MAX, |expiry| server.time_of(expiry));
        let mut tokens = match value {
            Value::Text(token) => vec![(token.clone(), until)],
            Value::Set(readers) => {
                readers.iter().map(|it| (it.1.clone(), until.min(server.time_of(it.0 + 1)))).collect()
            }
            Value::Hash(_) | Value::List(_) => unreachable!("no proxy writes that type to a member"),
        };
        tokens.retain(|(_, until)| self.now < *until);
        tokens
    }

    fn mirror_lock(&mut self, server: Host, key: Key, mut tokens: Vec<(Bytes, Ms)>, writer: Option<Writer>) {
        let now = self.now;
        let lock = self.ledger.locks.entry(key).or_default();
        let is_after_loss = self.truth.sets[lock.set].members[server % MEMBERS].standing > Standing::Intact;
        let show = |what: &str, value: &[u8]| {
            let by = |it: Writer| format!(" ({} of {:?})", it.step, Hosts::one(self.processes[it.process].host));
            note(Some(key.lock), || {
                format!("  {:?} {what} {}{}", Hosts::one(server), label(value), writer.map_or_default(by))
            });
        };
        // A throttled server runs a command as of its turn. A record that expires before then is not removed early.
        let turn = now.max(self.conditions[server].idle_at / 1_000);
        let mut removed = Vec::new();
        for record in lock.records.iter_mut().filter(|record| record.server == server && turn < record.until) {
            let before = record.clone();
            if let Some(same) = tokens.iter().position(|(it, _)| Token::grant_in(it) == Token::grant_in(&before.value))
            {
                (record.value, record.until) = tokens.swap_remove(same);
                record.longest_until = record.longest_until.max(record.until);
            } else {
                record.until = now;
                show("loses", &record.value);
            }
            if record.value != before.value {
                record.is_revised = true;
                show("has", &record.value);
            }
            removed.extend((record.until == now || record.is_placeholder()).then_some(before));
        }
        lock.past_records.extend(lock.records.extract_if(.., |record| record.until <= now));
        for (value, until) in tokens {
            show("gets", &value);
            self.verdict.count(writer.map_or("loaded", |writer| writer.step));
            lock.records.push(Record {
                server,
                value,
                from: now,
                until,
                longest_until: until,
                writer,
                is_after_loss,
                is_revised: false,
            });
        }
        for record in removed.iter().filter(|record| writer.is_some() && !record.is_placeholder()) {
            self.note_removal(record);
        }
    }

    /// Returns the records of a grant on the masters.
    pub(crate) fn copies(&self, grant: usize, key: Key) -> impl Iterator<Item = &Record> + Clone {
        let grant = &self.ledger.grants[grant];
        let records = self.ledger.locks[&key].records.iter();
        records.filter(|it| {
            self.now < it.until && self.is_master(it.server) && grant.owns(&it.value) && !it.is_placeholder()
        })
    }
}
