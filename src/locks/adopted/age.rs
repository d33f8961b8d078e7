//! Finds out whether a lock is older than a delayed command, by asking the proxy that wrote it.
//!
//! A record does not show its age, and a bare `DEL` does not show its holder. But a holder's command arrives after its
//! lock was written and, if it is in time, before the next one is. No clocks are compared.
//!
//! | message | meaning |
//! |---|---|
//! | `age? <ID> <time> <hash> <lock>` | Asks for the age of the [`Subject`] with this hash. The time is the asker's |
//! | `age <ID> <time> <microseconds>` | The writer's answer |
//! | `age+ <ID> <time> <microseconds>` | That of a proxy which has only renewed the grant, and knows a lower bound |

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dashmap::DashMap;
use tokio::sync::mpsc;
use tokio::time::timeout;
use xxhash_rust::xxh64::xxh64;

use super::AdoptedLocks;
use super::last_write::{WriteRound, WriteTime};
use crate::adopt::holder_in;
use crate::coordinator::acquire::hints::HashCache;
use crate::limits::{ADOPTION_MESSAGES, RECONNECT_MAX};
use crate::lock::{AdoptedRecord, Moment, Precedence, Resource};

/// Several proxies may answer, each through every primary. A question whose answer is dropped is repeated.
const PENDING_ANSWERS: usize = 32;

#[derive(Default)]
pub(super) struct AgeQueries {
    count: AtomicU64,
    open: DashMap<u64, mpsc::Sender<Answer>>,
    /// Each question arrives through every primary.
    answered: HashCache,
}

/// What a question is about.
#[derive(Clone, Copy)]
pub(super) enum Subject {
    /// A record's version, which its writer knows.
    Version,
    /// Its grant to the present holder, which the proxies that took or renewed it know.
    Grant,
    /// The start of the attempt that has won an unchanged grant. Until then, nobody can have seen that grant.
    Attempt,
}

impl Subject {
    pub(super) fn hash(self, record: &AdoptedRecord) -> u64 {
        match self {
            Self::Version => xxh64(&record.version_id(), 0),
            // An overwrite gives a grant another holder.
            Self::Grant => xxh64(&holder_in(record.value()), xxh64(record.grant(), 0)),
            Self::Attempt => xxh64(&record.version_id(), 1),
        }
    }
}

/// The subject had this `age` at some time between the other two.
struct Answer {
    asked: Moment,
    received: Moment,
    age: Duration,
    is_lower_bound: bool,
}

impl AdoptedLocks {
    /// Returns whether the subject precedes a command, or `None` if that is still unknown after `patience`.
    pub(super) async fn is_older(
        &self,
        (resource, record): (&Resource, &AdoptedRecord),
        subject: Subject,
        precedence: &Precedence,
        patience: Duration,
    ) -> Option<bool> {
        let slack_ms = if matches!(subject, Subject::Attempt) { 0 } else { self.margin_ms() / 2 };
        let slack = Duration::from_millis(slack_ms);
        let hash = subject.hash(record);
        match self.written_at(resource, hash) {
            Some(WriteTime::At(time)) => return precedence.is_older((time, time), slack),
            Some(WriteTime::Before(time)) if precedence.is_older((time, time), slack) == Some(true) => {
                return Some(true);
            }
            Some(WriteTime::Before(_)) | None => {}
        }

        let queries = &self.age_queries;
        let id = self.coordinator.rules().sender.wrapping_add(queries.count.fetch_add(1, Ordering::Relaxed));
        let (sender, mut answers) = mpsc::channel(PENDING_ANSWERS);
        queries.open.insert(id, sender);
        let mut verdict = pin!(async {
            while let Some(Answer { asked, received, age, is_lower_bound }) = answers.recv().await {
                let is_older = precedence.is_older((asked.before(age), received.before(age)), slack);
                if let Some(is_older) = is_older.filter(|is_older| *is_older || !is_lower_bound) {
                    return is_older;
                }
            }
            false
        });

        let give_up = self.coordinator.clock().now().after(patience);
        let mut is_older = None;
        while is_older.is_none() && self.coordinator.clock().now() < give_up {
            let question = format!("age? {id} {} {hash} ", self.coordinator.clock().now().as_micros());
            self.coordinator.tell_proxies([question.as_bytes(), resource.as_bytes()].concat().into());
            is_older = timeout(RECONNECT_MAX.min(patience), &mut verdict).await.ok();
        }
        queries.open.remove(&id);
        is_older
    }

    /// Never returns.
    pub(super) async fn answer_proxies(&self) {
        let (sender, mut inbox) = mpsc::channel(ADOPTION_MESSAGES);
        self.coordinator.hear_proxies(sender, |message| message.starts_with(b"age"));
        while let Some((_, message)) = inbox.recv().await {
            self.receive_age(&message);
        }
    }

    /// Returns `None` if the message is malformed, or concerns other proxies.
    fn receive_age(&self, message: &[u8]) -> Option<()> {
        let mut words = message.splitn(5, |byte| *byte == b' ');
        let kind = words.next()?;
        let mut number = || str::from_utf8(words.next()?).ok()?.parse::<u64>().ok();
        let [id, asked, content] = [number()?, number()?, number()?];
        let now = self.coordinator.clock().now();
        if kind != b"age?" {
            let (asked, age) = (Moment::from_micros(asked), Duration::from_micros(content));
            let answer = Answer { asked, received: now, age, is_lower_bound: kind != b"age" };
            return self.age_queries.open.get(&id)?.try_send(answer).ok();
        }

        let resource = Resource::new(words.next()?, usize::MAX).ok()?;
        let written = self.written_at(&resource, content)?;
        let kind = if matches!(written, WriteTime::At(_)) { "age" } else { "age+" };
        let age = now.since(written.latest());
        let question = xxh64(message, 0);
        if !self.age_queries.answered.contains(question) {
            self.age_queries.answered.insert(question);
            self.coordinator.tell_proxies(format!("{kind} {id} {asked} {}", age.as_micros()).into());
        }
        Some(())
    }

    fn written_at(&self, resource: &Resource, hash: u64) -> Option<WriteTime> {
        let (last, written) = self.last_writes.find_dated(resource, self.coordinator.clock().now())?;
        if Subject::Version.hash(&last.record) == hash {
            return Some(WriteTime::At(written));
        }
        if let WriteRound::Take(round) = &last.round
            && Subject::Attempt.hash(&last.record) == hash
        {
            return Some(WriteTime::At(round.window.started));
        }
        (Subject::Grant.hash(&last.record) == hash).then_some(last.grant_time)
    }
}
