//! Transactions on adopted locks.
//!
//! There are two kinds of transaction. One that **watches a lock** is handled entirely by the proxy, from WATCH to
//! EXEC. It may only change that lock and publish, because the primaries cannot guard a write to
//! another server. **Any other** runs on the upstream, and its lock commands are held back. They run after the upstream
//! has executed its part, and their replies are interleaved with the upstream's. A lock is therefore released after the
//! writes that it protects, and not at all if those are discarded. For the same reason it may take a lock only if it has
//! no other commands: they would run before the previous holder has finished.

use std::sync::Arc;

use bytes::Bytes;
use redlock_adopt::{LockCode, shown};
use redlock_resp::{Head, Reply};

use super::{Interceptor, run, run_standalone};
use crate::command::CommandError;
use crate::command::adopt::{Adopted, ExecElement};
use crate::limits::{ADOPTED_QUEUED, ADOPTED_QUEUED_BYTES};
use crate::relay::client::{ABORTED, Action, ConnectionView, Verdict};

const WATCHED_ALONE: &str = "a transaction that watches it can watch and change no other key";

const TAKEN_ALONE: &str = "a transaction that takes it can have no other commands, and watch no other key";

const ABORTED_TAKE: &str = "EXECABORT Transaction discarded because it takes a lock that the proxy's setting `adopt` \
    keeps apart from other commands. Take the lock first, with a separate command";

/// A `MULTI`/`EXEC` transaction that uses adopted locks.
#[derive(Debug, Default)]
pub(super) struct LockTransaction {
    stage: TransactionStage,
    /// The transaction's queued commands on locks, grouped into one entry per lock. If the transaction has a `WATCH` on
    /// a lock, that lock's entry is the only one.
    pub(super) codes: Vec<LockCode>,
    /// Describes how to assemble the reply to `EXEC`. There is one entry per queued lock command: where its reply comes
    /// from, and how many ordinary commands, which the upstream answers, follow it before the next lock command.
    queued: Vec<(ExecElement, usize)>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum TransactionStage {
    /// The client has sent `MULTI` without watching a lock. The transaction is open on the upstream, and the proxy
    /// holds back only its commands on locks.
    #[default]
    Relayed,
    /// The client has sent `WATCH` for an adopted lock, and has not sent `MULTI` yet.
    Watching,
    /// The client has sent `MULTI` after watching a lock, so the proxy itself queues the transaction's commands.
    Queuing,
    /// A command was rejected after MULTI, so EXEC will abort.
    Aborted,
}

impl LockTransaction {
    pub(super) fn watched(&self) -> Option<&LockCode> {
        self.codes.first().filter(|_| self.stage != TransactionStage::Relayed)
    }

    /// Queues one lock command of the transaction, and returns the reply to it. `parts` has one entry per lock that the
    /// command names (a `DEL` may name several).
    pub(super) fn queue(&mut self, parts: Vec<LockCode>) -> Result<Action, CommandError> {
        let code = parts.first().ok_or(CommandError::Syntax)?;
        if code.name == "watch" {
            return Ok(error("ERR WATCH inside MULTI is not allowed"));
        }
        if self.watched().is_some_and(|watched| parts.iter().any(|part| part.resource != watched.resource)) {
            return Err(transaction_error(self.watched().unwrap_or(code), WATCHED_ALONE));
        }
        self.check_capacity(&parts)?;
        let locks: Vec<usize> = parts.into_iter().map(|part| self.append(part)).collect();
        let element = if let [lock] = locks[..] { ExecElement::Lock(lock) } else { ExecElement::Sum(locks) };
        self.queued.push((element, 0));
        Ok(Action::Reply(Reply::Status("QUEUED".into())))
    }

    pub(super) fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Counts a command if the upstream's `reply` shows that it is queued. Dragonfly rejects some and still runs the others.
    pub(super) fn note_reply(&mut self, reply: &[u8]) {
        if let Some((_, relayed_after)) = self.queued.last_mut().filter(|_| reply == b"+QUEUED\r\n") {
            *relayed_after += 1;
        }
    }

    fn check_capacity(&self, parts: &[LockCode]) -> Result<(), CommandError> {
        let size: usize = self.codes.iter().chain(parts).map(LockCode::size).sum();
        let is_full = self.queued.len().max(self.codes.len()) + parts.len() > ADOPTED_QUEUED;
        match parts.first().filter(|_| is_full || size > ADOPTED_QUEUED_BYTES) {
            Some(code) => {
                Err(transaction_error(code, "this transaction has too many commands on locks, or too long ones"))
            }
            None => Ok(()),
        }
    }

    /// Adds the lock command `code` to the transaction's queued commands for the same lock. Returns that lock's index
    /// among the locks that the transaction uses.
    fn append(&mut self, mut code: LockCode) -> usize {
        // The time before EXEC is the client's own.
        code.dequeued = None;
        if let Some((lock, queued)) =
            self.codes.iter_mut().enumerate().find(|(_, queued)| queued.resource == code.resource)
        {
            queued.append(code);
            return lock;
        }
        self.codes.push(code);
        self.codes.len() - 1
    }

    /// Converts the transaction into one request that runs its queued lock commands. `relayed` holds the elements of
    /// the upstream's reply to `EXEC` for the transaction's other commands. They are interleaved with the lock
    /// commands' replies in request order.
    pub(super) fn into_action(self, relayed: Vec<Bytes>) -> Action {
        let before = relayed.len().saturating_sub(self.queued.iter().map(|(_, relayed_after)| relayed_after).sum());
        let mut relayed = relayed.into_iter().map(ExecElement::Upstream);
        let mut elements: Vec<_> = relayed.by_ref().take(before).collect();
        for (element, relayed_after) in self.queued {
            elements.push(element);
            elements.extend(relayed.by_ref().take(relayed_after));
        }
        if !self.codes.is_empty() {
            return run(Adopted::Transaction(self.codes, elements));
        }

        let reply =
            |element| if let ExecElement::Upstream(reply) = element { Reply::Relayed(reply) } else { Reply::Null };
        Action::Reply(Reply::Array(elements.into_iter().map(reply).collect()))
    }
}

impl Interceptor {
    /// Returns `None` unless the request belongs to a transaction on adopted locks, and the proxy must handle it.
    pub(super) fn take_transactional(&mut self, head: &Head, view: ConnectionView<'_>) -> Option<Verdict> {
        let stage = self.transaction.as_ref()?.stage;
        let is_intercepted = match (stage, head.word(0)) {
            (_, b"quit" | b"reset") => false,
            (TransactionStage::Relayed, name) => name == b"exec" && head.words == 1,
            (TransactionStage::Watching, b"client") => head.word(1) == b"reply",
            (TransactionStage::Watching, name) => {
                matches!(name, b"watch" | b"unwatch" | b"multi" | b"exec" | b"discard")
            }
            (TransactionStage::Queuing | TransactionStage::Aborted, _) => true,
        };

        if !is_intercepted {
            return None;
        }

        if !view.can_accept_local() || view.has_lock_commands_in_flight() {
            return Some(Verdict::Wait);
        }
        if stage == TransactionStage::Relayed
            && let Some(error) = self.check_exec(view)
        {
            self.transaction = None;
            return Some(Verdict::Discard(error));
        }
        Some(Verdict::Decode)
    }

    /// Returns the error for the `EXEC` of a relayed transaction with lock commands, if it must not run. Otherwise keeps its
    /// code from taking a lock after other commands.
    fn check_exec(&mut self, view: ConnectionView<'_>) -> Option<&'static str> {
        if !view.is_plain_transaction() {
            return Some(ABORTED);
        }

        // The upstream checks a WATCH before the lock is taken, too.
        let transaction = self.transaction.as_mut().filter(|_| view.is_watching() || !self.has_relayed_only_multi)?;
        for code in &mut transaction.codes {
            if code.is_take(self.adoption.coordinator.wall_clock_ms()) {
                let error = transaction_error(code, TAKEN_ALONE);
                self.adoption.report_refused(
                    Some(view.connection().client()),
                    "exec",
                    code.resource.as_bytes(),
                    &error,
                );
                return Some(ABORTED_TAKE);
            }
            code.follows_data = true;
        }
        None
    }

    pub(super) fn begin_watching(
        &mut self,
        mut code: LockCode,
        view: ConnectionView<'_>,
    ) -> Result<Action, CommandError> {
        if view.is_watching() {
            return Err(transaction_error(&code, WATCHED_ALONE));
        }
        let mut exec = LockCode::guarded(code.resource.clone(), Arc::clone(code.watch.get_or_insert_default()));
        exec.has_shadow = code.has_shadow;
        let codes = vec![exec];
        self.transaction =
            Some(Box::new(LockTransaction { stage: TransactionStage::Watching, codes, ..LockTransaction::default() }));
        Ok(run_standalone(vec![code]))
    }

    /// Handles the request `words`, whose command is `name`, from a client that has sent `WATCH` for an adopted lock.
    /// The proxy then runs the whole transaction itself. `key` is the lock key that the request names, or empty, and
    /// `read` parses the request as commands on locks.
    pub(super) fn take_while_watching(
        &mut self,
        name: &str,
        words: &[Bytes],
        key: &[u8],
        read: impl Fn() -> Result<Vec<LockCode>, CommandError>,
    ) -> Result<Action, CommandError> {
        use TransactionStage::{Aborted, Queuing, Watching};
        let mut transaction = self.transaction.take().unwrap_or_default();
        let Some(watched) = transaction.watched() else { return read().map(run_standalone) };
        let resource = watched.resource.clone();
        let watch = watched.watch.clone();
        let is_watched = resource.as_bytes() == key;
        let taken = match (transaction.stage, name, words.len()) {
            // Any → none.
            (Watching, "unwatch", 1) | (Queuing | Aborted, "discard", 1) => return Ok(Action::Reply(Reply::OK)),
            (Queuing, "exec", 1) => return Ok(transaction.into_action(Vec::new())),
            (Aborted, "exec", 1) => return Ok(error(ABORTED)),
            // Watching → Queuing.
            (Watching, "multi", 1) => {
                transaction.stage = Queuing;
                Ok(Action::Reply(Reply::OK))
            }
            (_, "multi", 1) => Ok(error("ERR MULTI calls can not be nested")),
            (_, "exec", 1) => Ok(error("ERR EXEC without MULTI")),
            (_, "discard", 1) => Ok(error("ERR DISCARD without MULTI")),
            (Watching, ..) if is_watched || (name != "watch" && !key.is_empty()) => read().map(|mut parts| {
                for part in parts.iter_mut().filter(|part| part.resource == resource) {
                    part.watch.clone_from(&watch);
                }
                run_standalone(parts)
            }),
            (Queuing | Aborted, "publish", 3) => {
                transaction.queue(vec![LockCode::publish(resource, &words[1], &words[2])])
            }
            _ if is_watched => read().and_then(|parts| transaction.queue(parts)),
            _ => Err(transaction_error(watched, WATCHED_ALONE)),
        };

        match (&taken, transaction.stage) {
            // Queuing → Aborted.
            (Err(_), Queuing) => transaction.stage = Aborted,
            // The client may have pipelined the rest of the transaction, and relies on the failed WATCH. Abort it.
            (Err(_), Watching) if name == "watch" => watch.iter().for_each(|watch| watch.mark_changed()),
            _ => {}
        }
        self.transaction = Some(transaction);
        taken
    }
}

fn error(text: &'static str) -> Action {
    Action::Reply(Reply::Error(text.into()))
}

/// Builds the error for a transaction on the lock of `code` that the proxy cannot run. `rule` describes the restriction
/// that it violates.
fn transaction_error(code: &LockCode, rule: &'static str) -> CommandError {
    CommandError::AdoptedTransaction(shown(code.resource.as_bytes()), rule)
}
