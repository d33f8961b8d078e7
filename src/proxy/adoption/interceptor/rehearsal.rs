//! Watches the requests on pending keys, which are relayed byte for byte, for what adoption would refuse.

use bytes::Bytes;
use redlock_adopt::{Cause, LockCode, ScriptDigest, shown};
use redlock_resp::{Head, Reply};

use super::transaction::{TAKEN_ALONE, WATCHED_ALONE, transaction_error};
use super::{Interceptor, words_in};
use crate::adoption::Adoption;
use crate::command::CommandError;
use crate::command::adopt::{Touch, touches};
use crate::limits::{ADOPTED_QUEUED, ADOPTED_QUEUED_BYTES};
use crate::relay::client::mode::ConnectionState;
use crate::relay::client::{ConnectionView, Verdict};

/// What a client has relayed since its last `EXEC`.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct RelayedSequence {
    watched: Option<LockCode>,
    watches_data: bool,
    is_in_transaction: bool,
    /// The queued commands, with one entry for each lock.
    queued: Vec<LockCode>,
    queued_commands: usize,
    has_data: bool,
    has_publish: bool,
}

impl RelayedSequence {
    /// Whether the upstream watches this lock or has queued a command on it. The rest of the transaction must then follow.
    pub(super) fn has(&self, key: &[u8]) -> bool {
        self.watched.iter().chain(&self.queued).any(|code| code.resource.as_bytes() == key)
    }

    fn queue(&mut self, code: LockCode) -> Result<(), CommandError> {
        let size: usize = self.queued.iter().chain([&code]).map(LockCode::size).sum();
        self.queued_commands += 1;
        if self.queued_commands > ADOPTED_QUEUED || size > ADOPTED_QUEUED_BYTES {
            return Err(transaction_error(&code, "this transaction has too many commands on locks, or too long ones"));
        }

        match self.queued.iter_mut().find(|queued| queued.resource == code.resource) {
            Some(queued) => queued.append(code),
            None => self.queued.push(code),
        }
        Ok(())
    }

    /// Notes a request without a pending key.
    fn note_other(&mut self, head: &Head, adoption: &Adoption) {
        match head.word(0) {
            b"multi" => self.is_in_transaction = true,
            b"exec" => std::mem::take(self).judge(adoption),
            b"discard" | b"reset" => *self = Self::default(),
            b"unwatch" if !self.is_in_transaction => *self = Self::default(),
            b"watch" => self.watches_data = true,
            b"publish" => self.has_publish |= self.is_in_transaction,
            _ => self.has_data |= self.is_in_transaction,
        }
    }

    /// Reports what adoption would refuse at `EXEC`.
    fn judge(self, adoption: &Adoption) {
        let report =
            |code: &LockCode, error| adoption.report_future_refusal(&[code.resource.as_bytes()], "exec", &error);
        let uses_data = self.has_data || self.watches_data;

        if let Some(watched) = &self.watched
            && (uses_data || self.queued.iter().any(|code| code.resource != watched.resource))
        {
            report(watched, transaction_error(watched, WATCHED_ALONE));
        }

        for code in &self.queued {
            let is_mixed = self.watched.is_none() && (uses_data || self.has_publish);
            if is_mixed && code.is_take(adoption.coordinator.wall_clock_ms()) {
                report(code, transaction_error(code, TAKEN_ALONE));
            }
            if let Err(error) = adoption.rehearsals.foresee(code) {
                report(code, error);
            }
        }
    }
}

impl Interceptor {
    /// Whether the commands on `key`, which matches a pattern, are relayed.
    pub(super) fn relays(&self, key: &[u8]) -> bool {
        self.adoption.switches.relays(key) || self.sequence.as_ref().is_some_and(|sequence| sequence.has(key))
    }

    /// Lets a request that is to be relayed wait until it can be judged. Answers one call of an unseen script with `NOSCRIPT`,
    /// if `adopt switch` is waiting for its text.
    pub(super) fn prepare_rehearsal(&self, input: &[u8], head: &Head, view: ConnectionView<'_>) -> Option<Verdict> {
        let is_judged =
            is_subscription(head) || touches(input, head.words, |key| self.adopt.is_pending(key)) != Touch::None;
        if !is_judged || input.len() > self.adoption.limits.request_bytes && !head.word(0).starts_with(b"evalsha") {
            return None;
        }

        let Some(words) = words_in(input) else {
            return (input.len() <= self.adoption.limits.request_bytes).then_some(Verdict::ReadMore);
        };

        let digest = words.get(1).filter(|_| head.word(0).starts_with(b"evalsha"))?;
        let digest = ScriptDigest::parse(digest).filter(|digest| self.adoption.rehearsals.may_ask_for(*digest))?;
        if !view.can_accept_local() {
            return Some(Verdict::Wait);
        }

        if view.state() != ConnectionState::Normal || !self.adoption.rehearsals.begin_asking_for(digest) {
            return None;
        }

        Some(Verdict::Answer(Reply::Error("NOSCRIPT No matching script. Please use EVAL.".into())))
    }

    /// Judges the request at the start of `input`, which is being relayed. Returns whether it has a pending key.
    pub(super) fn rehearse(&mut self, input: &[u8], head: &Head, view: ConnectionView<'_>) -> bool {
        note_client_kind(head, input, &self.adoption);

        let inspected = input.get(..self.adoption.limits.request_bytes).unwrap_or(input);
        let mut keys = Vec::new();
        let touch = touches(inspected, head.words, |key| {
            keys.extend(self.adopt.is_pending(key).then(|| Bytes::copy_from_slice(key)));
            false
        });
        if keys.is_empty() {
            self.sequence.get_or_insert_default().note_other(head, &self.adoption);
        }

        let too_long = CommandError::AdoptedKeysUnseen(self.adoption.limits.request_bytes);
        let judged = if touch == Touch::Incomplete {
            self.adoption.rehearsals.note_all(|_, refusals| refusals.note_error(&too_long));
            Err(too_long)
        } else if keys.is_empty() {
            Ok(())
        } else {
            words_in(inspected).ok_or(too_long).and_then(|words| self.judge(&words, inspected, view))
        };

        if let Err(error) = judged {
            let keys: Vec<&[u8]> = keys.iter().map(Bytes::as_ref).collect();
            self.adoption.report_future_refusal(&keys, &shown(head.word(0)), &error);
        }
        !keys.is_empty()
    }

    fn judge(&mut self, words: &[Bytes], request: &[u8], view: ConnectionView<'_>) -> Result<(), CommandError> {
        let Adoption { limits, scripts, survey, .. } = &*self.adoption;
        let renewals = self.adopt.read_renewals(words, limits.key_bytes, scripts);

        // Listed too, so that a ttl above `max_ttl_ms` shows before the switch.
        let is_deletion =
            words.first().is_some_and(|name| matches!(&name.to_ascii_lowercase()[..], b"del" | b"unlink"));
        if words.len() > 2 && renewals.is_none() && !is_deletion {
            survey.note_lock(self.adopt.key_in(words), &self.adoption.relayed_call(request, view), 1);
        }

        let codes = match renewals {
            Some(renewals) => renewals?.adopted,
            None => self.adopt.read_all(words, limits.key_bytes, scripts)?,
        };
        view.connection().authorize(|rights| rights.check_adopted(&codes))?;
        codes.into_iter().try_for_each(|code| self.judge_code(code, words, view))
    }

    fn judge_code(&mut self, code: LockCode, words: &[Bytes], view: ConnectionView<'_>) -> Result<(), CommandError> {
        let database = view.database();
        code.check_database(database)?;
        if view.state() == ConnectionState::Muted {
            return Err(transaction_error(&code, "its commands need replies"));
        }

        let unseen = code.unseen_digest(words);
        if let Some(digest) = unseen {
            self.adoption.rehearsals.note_unseen(digest, words, database);
        }

        // An operator's GET in the wrong database must not prevent the switch.
        if !code.is_read_only() || (unseen.is_some() && code.name == "evalsha") {
            let name = code.resource.as_bytes();
            self.adoption.rehearsals.note(name, |refusals| refusals.note_name(name, database));
        }

        let sequence = self.sequence.get_or_insert_default();
        if sequence.is_in_transaction {
            return sequence.queue(code);
        }
        if code.name != "watch" {
            return self.adoption.rehearsals.foresee(&code);
        }

        sequence.watches_data |= sequence.watched.as_ref().is_some_and(|watched| watched.resource != code.resource);
        sequence.watched = Some(code);
        Ok(())
    }
}

/// Notes a client that waits for keyspace events, or that is about to connect to a cluster's nodes.
fn note_client_kind(head: &Head, input: &[u8], adoption: &Adoption) {
    if asks_for_topology(head) {
        adoption.rehearsals.note_all(|_, refusals| refusals.note(Cause::Cluster));
    }
    if !is_subscription(head) {
        return;
    }

    for word in words_in(input).iter().flatten().skip(1).filter(|word| word.len() <= adoption.limits.key_bytes) {
        adoption.rehearsals.note_all(|pattern, refusals| refusals.note_subscription(word, pattern));
    }
}

fn is_subscription(head: &Head) -> bool {
    matches!(head.word(0), b"subscribe" | b"psubscribe")
}

/// Whether the reply would tell a cluster client where the nodes are.
pub(super) fn asks_for_topology(head: &Head) -> bool {
    head.word(0) == b"cluster" && matches!(head.word(1), b"slots" | b"shards" | b"nodes")
}
