//! The parts that all operations share: encoding requests, calling scripts, and turning replies into votes.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::{CHANNEL, PendingRelease, shared};
use crate::lock::{FENCE_PREFIX, PERMIT_PREFIX, Resource, Token, Ttl};
use crate::primary::link::control::{Dialect, ScriptForm};
use crate::primary::members::Maturity;
use crate::primary::reason::{classify, is_no_script, is_wrong_type, unexpected};
use crate::primary::scripts::{GroupScript, Script, UNDECLARED_KEYS};
use crate::primary::status::VoteCounts;
use crate::primary::{NoVoteReason, Ticket, Vote};
use crate::protocol::{Answer, write_bulk, write_header};

/// The wire protocol of an operation, from encoding its request to casting its vote.
pub(crate) trait Exchange {
    /// Returns the scripts that the operation may call. They are loaded when a link is opened.
    fn scripts() -> Vec<&'static Script>
    where
        Self: Sized,
    {
        Vec::new()
    }

    /// Returns the resource that the operation acts on. Operations on the same resource are never reordered.
    fn resource(&self) -> &Resource;

    /// Writes the request.
    fn encode(&self, out: &mut Encoder<'_>);

    /// Returns the script that can run this operation in one call with others, if any. The operation's request must
    /// then end with the script call.
    fn group_script(&self, _dialect: Dialect) -> Option<&'static GroupScript> {
        None
    }

    /// Encodes this operation's share of one section of a script call that several operations make together: its
    /// preceding commands, its key or its arguments. Called only if there is a [`group_script`](Self::group_script), and
    /// for inspections, which share a barrier instead.
    fn encode_part(&self, _part: GroupPart, _out: &mut Encoder<'_>) {}

    /// Returns the number of replies that the request produces.
    fn reply_count(&self, dialect: Dialect) -> usize;

    /// Interprets the replies and casts the vote.
    fn complete(&mut self, replies: Replies<'_>) -> Completion;

    /// Whether the request should still be sent to the primary. The lock command that it belongs to may have ended
    /// while it was queued.
    fn may_send(&self) -> bool {
        true
    }

    /// Whether other primaries have decided the command, and a repair or a retry would make up for this request.
    fn is_dispensable(&self) -> bool {
        false
    }

    /// Whether the operation has priority, because it finishes work in progress or keeps a lock held. When operations
    /// have to queue, these are sent before those that start new work.
    fn has_priority(&self) -> bool {
        false
    }

    /// Whether a lock command is waiting for the primary's reply to this operation. If not, as for a retried release,
    /// the operation has no deadline.
    fn is_awaited(&self) -> bool {
        true
    }

    /// Gives up waiting for a reply, and casts a failure vote with `reason`. Returns `false` if no vote was left to
    /// cast. The operation keeps its position in the pipeline, because its reply may still arrive.
    fn cancel(&mut self, cancelled: Cancelled, reason: NoVoteReason) -> bool;

    /// Returns the lock release to retry if this operation fails or is cancelled. `None` for operations other than a
    /// release.
    fn pending_release(&self) -> Option<PendingRelease> {
        None
    }
}

/// How far an operation had progressed when it was cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cancelled {
    /// The request was never sent, so it had no effect.
    Unsent,
    /// The request was sent but got no usable reply, so the primary may have executed it.
    Silent,
}

/// The outcome of an operation after its last reply.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Completion {
    /// The operation is finished.
    Done,
    /// The primary granted the lock after the acquire attempt had timed out on it and been abandoned. The attempt's
    /// release follows on the same connection, and undoes the grant.
    LateGrant,
    /// Resend the request with the script's source, because the server did not have the script. Also used to resend an
    /// oversized `MGET` as single `GET` commands.
    SendSource,
    /// The server could not execute the operation, which must be retried.
    Repeat,
}

/// The replies to one operation.
#[derive(Debug)]
pub(crate) struct Replies<'a> {
    /// The remaining replies of the batch. The first `count` belong to this operation.
    pub(crate) answers: &'a mut VecDeque<Answer>,
    pub(crate) count: usize,
    pub(crate) dialect: Dialect,
    /// The reason why the batch's replies must not count as votes, although the commands were executed; `None` if they
    /// count.
    pub(crate) discard_reason: Option<&'a NoVoteReason>,
    /// The primary's vote statistics.
    pub(crate) votes: &'a VoteCounts,
    /// The operation's timeout if the replies were read after its deadline; `None` if they were on time.
    pub(crate) late: Option<Duration>,
    /// The oldest view in whose rounds these replies count as votes. An older round predates a membership change, or
    /// may have counted the vote of a superseded server.
    pub(crate) oldest_valid_view: u32,
    /// The ttls for which the primary is old enough.
    pub(crate) maturity: Maturity,
}

impl Replies<'_> {
    /// Returns the next reply. If the operation has none left, returns an error reply, which does not count as a vote.
    pub(super) fn next(&mut self) -> Answer {
        if self.count > 0
            && let Some(answer) = self.answers.pop_front()
        {
            self.count -= 1;
            return answer;
        }
        Answer::Error(Bytes::from_static(b"ERR no reply"))
    }

    /// Casts `vote` through `ticket`. A failure vote is cast instead if `vote` is an error or must not count, for
    /// example because the primary is quarantined or the membership has changed. Returns `false` if the ticket had
    /// already been used.
    pub(super) fn cast<V: Vote>(&self, ticket: &mut Ticket<V>, vote: Result<V, NoVoteReason>) -> bool {
        let (vote, reason) = match (vote, self.discard_reason, self.late) {
            (Err(reason), ..) => (V::SILENT, reason),
            (Ok(vote), Some(reason), _) if ticket.voters().include(reason) => {
                return self.counted(ticket.cast(vote, None), None);
            }
            // With no quarantine time left, the quarantine may have ended before this reply, so an absent key proves
            // nothing.
            (Ok(vote), Some(reason @ (NoVoteReason::Quarantined(_, left) | NoVoteReason::InGrace(_, left))), _)
                if !left.is_zero() =>
            {
                (vote.quarantined(), reason.clone())
            }
            (Ok(vote), Some(reason @ (NoVoteReason::MembersUnknown | NoVoteReason::MembersChanged)), _) => {
                (vote.voided(), reason.clone())
            }
            (Ok(_), Some(reason), _) => (V::SILENT, reason.clone()),
            (Ok(vote), ..) if ticket.generation().is_some_and(|view| view < self.oldest_valid_view) => {
                (vote.voided(), NoVoteReason::MembersChanged)
            }
            (Ok(vote), None, Some(waited)) if !vote.counts_late() => (V::SILENT, NoVoteReason::TimedOut(waited)),
            (Ok(vote), None, _) => return self.counted(ticket.cast(vote, None), None),
        };
        self.counted(ticket.cast(vote, Some(reason.clone())), Some(&reason))
    }

    /// Like [`cast`](Self::cast), for a request that writes a record with this `ttl`. The vote that `has_stored` it counts only
    /// if the primary is old enough.
    pub(super) fn cast_for<V: Vote>(
        &self,
        ttl: Ttl,
        ticket: &mut Ticket<V>,
        vote: Result<V, NoVoteReason>,
        has_stored: impl Fn(&V) -> bool,
    ) -> bool {
        match self.maturity.wait_for(ttl) {
            Some(left) if self.discard_reason.is_none() && vote.as_ref().is_ok_and(has_stored) => {
                self.cast(ticket, Err(NoVoteReason::Young(left)))
            }
            _ => self.cast(ticket, vote),
        }
    }

    fn counted(&self, is_cast: bool, reason: Option<&NoVoteReason>) -> bool {
        if is_cast {
            self.votes.add(reason);
        }
        is_cast
    }
}

/// Whether this is a `NOSCRIPT` error: the server does not have the script that was called by its digest.
pub(super) fn is_script_missing(reply: &Answer) -> bool {
    matches!(reply, Answer::Error(error) if is_no_script(error))
}

/// Derives the vote from a reply that gives the number of records changed: `unchanged` for 0 or a `WRONGTYPE` error,
/// and `changed` for any other number.
pub(super) fn changed<V>(reply: &Answer, changed: V, unchanged: V) -> Result<V, NoVoteReason> {
    match reply {
        Answer::Integer(0) => Ok(unchanged),
        Answer::Integer(_) => Ok(changed),
        Answer::Error(error) if is_wrong_type(error) => Ok(unchanged),
        Answer::Error(error) => Err(classify(error)),
        _ => Err(unexpected()),
    }
}

/// Derives the vote from a reply that gives the number of records changed: `done` if any were, otherwise `unchanged`.
/// If `token` belongs to a shared lock, a permission error is reworded to name the sorted-set commands that shared
/// locks need.
pub(super) fn changed_of<V>(token: &Token, reply: &Answer, done: V, unchanged: V) -> Result<V, NoVoteReason> {
    match reply {
        Answer::Error(error) if token.is_shared() && !is_wrong_type(error) => Err(shared::no_vote_reason(error)),
        reply => changed(reply, done, unchanged),
    }
}

/// How a script is called.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScriptCall {
    /// With `EVALSHA`. The server may have evicted the script.
    Digest,
    /// With `EVAL` and the source, after a `NOSCRIPT` error.
    Source,
}

/// A section of a script call that several operations make together: their keys, their arguments, or the commands
/// around it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GroupPart {
    /// The commands that each operation sends on its own, ahead of the shared script call.
    Before,
    Key,
    Arguments,
    /// The commands that each operation sends on its own, after the shared script call.
    After,
}

/// Encodes requests as RESP, using the command variants that one server supports.
pub(crate) struct Encoder<'a> {
    pub(crate) dialect: Dialect,
    pub(crate) call: ScriptCall,
    /// The prefix of every key and channel name.
    pub(crate) prefix: &'a [u8],
    pub(crate) output: &'a mut BytesMut,
}

impl Encoder<'_> {
    /// Writes bytes that are already RESP-encoded.
    pub(super) fn literal(&mut self, bytes: &[u8]) {
        self.output.extend_from_slice(bytes);
    }

    pub(super) fn bulk(&mut self, bytes: &[u8]) {
        write_bulk([bytes], self.output);
    }

    pub(super) fn integer(&mut self, number: u64) {
        self.bulk(itoa::Buffer::new().format(number).as_bytes());
    }

    pub(super) fn key(&mut self, resource: &Resource) {
        write_bulk([self.prefix, resource.as_bytes()], self.output);
    }

    /// Writes the keys and then the arguments of an operation's script call.
    pub(super) fn keys_and_arguments(&mut self, operation: &impl Exchange) {
        operation.encode_part(GroupPart::Key, self);
        operation.encode_part(GroupPart::Arguments, self);
    }

    /// Writes the key of the resource's fencing counter.
    pub(super) fn fence_key(&mut self, resource: &Resource) {
        write_bulk([self.prefix, FENCE_PREFIX, resource.as_bytes()], self.output);
    }

    /// Writes the start of a script call with one key and this many arguments. The caller writes the key and the
    /// arguments.
    pub(super) fn script(&mut self, script: &Script, arguments: u64) {
        // The 4 are the command, the script, the number of keys and the key.
        write_header(b'*', 4 + arguments, self.output);
        self.name_script(script, self.call);
        self.literal(b"$1\r\n1\r\n");
    }

    /// Returns an encoder that sends each script's source with `EVAL`, so the call cannot fail with `NOSCRIPT`.
    pub(super) fn with_sources(&mut self) -> Encoder<'_> {
        Encoder { dialect: self.dialect, call: ScriptCall::Source, prefix: self.prefix, output: self.output }
    }

    /// Writes the start of a script call with several keys. A cluster of one shard would refuse them, so there they
    /// become the first arguments.
    pub(super) fn multi_key_script(&mut self, script: &Script, keys: u64, arguments: u64) {
        write_header(b'*', 3 + keys + arguments, self.output);
        if self.dialect.scripts == ScriptForm::CrossSlot {
            self.bulk(b"EVAL");
            write_bulk([UNDECLARED_KEYS, script.source().as_bytes()], self.output);
            self.integer(0);
        } else {
            self.name_script(script, self.call);
            self.integer(keys);
        }
    }

    /// Writes the start of a script call for this many operations. The caller writes their keys and arguments.
    pub(crate) fn group_script(&mut self, group: &GroupScript, operations: usize, call: ScriptCall) {
        let keys = operations as u64 * group.keys;
        write_header(b'*', 3 + keys + operations as u64 * group.arguments, self.output);
        self.name_script(group.script, call);
        self.integer(keys);
    }

    fn name_script(&mut self, script: &Script, call: ScriptCall) {
        match call {
            ScriptCall::Digest => self.literal(script.evalsha()),
            ScriptCall::Source => {
                self.literal(b"$4\r\nEVAL\r\n");
                self.bulk(script.source().as_bytes());
            }
        }
    }

    pub(super) fn get(&mut self, resource: &Resource) {
        self.literal(b"*2\r\n$3\r\nGET\r\n");
        self.key(resource);
    }

    pub(super) fn mget(&mut self, resources: &[Resource]) {
        write_header(b'*', 1 + resources.len() as u64, self.output);
        self.literal(b"$4\r\nMGET\r\n");
        for resource in resources {
            self.key(resource);
        }
    }

    /// Encodes the reads of a semaphore's permit keys with these `numbers`: one `MGET` if `at_once` is set, otherwise
    /// one `GET` each.
    pub(super) fn get_permits(&mut self, resource: &Resource, numbers: Range<u16>, at_once: bool) {
        if at_once {
            write_header(b'*', 1 + numbers.len() as u64, self.output);
            self.literal(b"$4\r\nMGET\r\n");
        }
        for number in numbers {
            if !at_once {
                self.literal(b"*2\r\n$3\r\nGET\r\n");
            }
            let mut digits = itoa::Buffer::new();
            let number = digits.format(number).as_bytes();
            write_bulk([self.prefix, PERMIT_PREFIX, number, b":", resource.as_bytes()], self.output);
        }
    }

    pub(super) fn pttl(&mut self, resource: &Resource) {
        self.literal(b"*2\r\n$4\r\nPTTL\r\n");
        self.key(resource);
    }

    pub(super) fn publish(&mut self, notice: &[u8]) {
        self.literal(if self.dialect.has_shard_channels_only {
            b"*3\r\n$8\r\nSPUBLISH\r\n"
        } else {
            b"*3\r\n$7\r\nPUBLISH\r\n"
        });
        write_bulk([self.prefix, CHANNEL], self.output);
        self.bulk(notice);
    }
}
