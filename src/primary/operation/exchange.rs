//! What all operations have in common: a request, its replies, a vote.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::{CHANNEL, PendingRelease, shared};
use crate::limits::HOLDER_BYTES;
use crate::lock::{FENCE_PREFIX, PERMIT_PREFIX, Resource, Token};
use crate::primary::control::Dialect;
use crate::primary::reason::{classify, is_no_script, is_wrong_type, unexpected};
use crate::primary::status::VoteCounts;
use crate::primary::{NoVoteReason, Ticket, Vote};
use crate::protocol::{Answer, write_bulk, write_header};

/// One operation on the wire, from its request to its vote.
pub(in crate::primary) trait Exchange {
    /// The scripts that it may call; loaded when a link is opened.
    fn scripts() -> Vec<&'static Script>
    where
        Self: Sized,
    {
        Vec::new()
    }

    /// What it is about. Operations on one resource keep their order.
    fn resource(&self) -> &Resource;

    /// Writes the request.
    fn encode(&self, out: &mut Encoder<'_>);

    /// The script by which it can be carried out together with others. Its request then ends with the call.
    fn group_script(&self, _dialect: Dialect) -> Option<&'static GroupScript> {
        None
    }

    /// Writes a part of the request, where it has a [`group_script`](Self::group_script).
    fn encode_part(&self, _part: GroupPart, _out: &mut Encoder<'_>) {}

    /// How many replies the server gives to the request.
    fn reply_count(&self, dialect: Dialect) -> usize;

    /// Casts the vote that the replies hold.
    fn complete(&mut self, replies: Replies<'_>) -> Completion;

    /// Whether the request may be sent now: its round may have ended while it was queued.
    fn may_send(&self) -> bool {
        true
    }

    /// Whether it finishes something begun, or keeps something held. Where something has to wait, that goes before what
    /// begins anew.
    fn goes_first(&self) -> bool {
        false
    }

    /// Whether somebody waits for the vote.
    fn is_awaited(&self) -> bool {
        true
    }

    /// Casts the vote without a reply, if that has not happened yet. The operation stays, since a reply may yet come and
    /// take its place among the others. True when the vote was still to be cast.
    fn cancel(&mut self, cancelled: Cancelled, reason: NoVoteReason) -> bool;

    /// What has to reach the primary nevertheless, after the operation has come to nothing.
    fn pending_release(&self) -> Option<PendingRelease> {
        None
    }
}

/// How far an operation had come when it was given up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::primary) enum Cancelled {
    /// Its request was never sent: the primary cannot have done anything.
    Unsent,
    /// Its request was sent, and no usable reply came: the primary may have done it.
    Silent,
}

/// What became of an operation with its last reply.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::primary) enum Completion {
    /// The server has said what it did.
    Done,
    /// A record was set for an attempt that had counted this primary as silent and has been given up. Its release
    /// stands behind it.
    LateGrant,
    /// The server did not know the script: to be sent again with its source.
    SendSource,
    /// The server could not carry it out, and must be asked again.
    Repeat,
}

/// The replies to one operation.
#[derive(Debug)]
pub(in crate::primary) struct Replies<'a> {
    /// Those of the batch, of which the first `count` are its own.
    pub(in crate::primary) answers: &'a mut VecDeque<Answer>,
    pub(in crate::primary) count: usize,
    pub(in crate::primary) dialect: Dialect,
    /// Why none of the batch's replies count, where that is so: what they say was done, but is no vote.
    pub(in crate::primary) discounted: Option<&'a NoVoteReason>,
    /// Where the vote is counted.
    pub(in crate::primary) votes: &'a VoteCounts,
    /// For how long they were waited for, where they are read behind their deadline.
    pub(in crate::primary) late: Option<Duration>,
    /// Whose members the primary was one of: votes of rounds that count by others are none.
    pub(in crate::primary) generation: u32,
}

impl Replies<'_> {
    /// The next reply. Where there are fewer than the operation counts on, an error that is no vote.
    pub(super) fn next(&mut self) -> Answer {
        if self.count > 0
            && let Some(answer) = self.answers.pop_front()
        {
            self.count -= 1;
            return answer;
        }
        Answer::Error(Bytes::from_static(b"ERR no reply"))
    }

    /// Casts the vote, or the reason why there is none. True when it was still to be cast.
    pub(super) fn cast<V: Vote>(&self, ticket: &mut Ticket<V>, vote: Result<V, NoVoteReason>) -> bool {
        let (vote, reason) = match (vote, self.discounted, self.late) {
            (Err(reason), ..) => (V::SILENT, reason),
            // Where nothing is left, the quarantine may have ended before this was answered: what is missing says nothing.
            (Ok(vote), Some(reason @ NoVoteReason::Quarantined(_, left)), _) if !left.is_zero() => {
                (vote.quarantined(), reason.clone())
            }
            (Ok(_), Some(reason), _) => (V::SILENT, reason.clone()),
            _ if ticket.generation().is_some_and(|generation| generation != self.generation) => {
                (V::SILENT, NoVoteReason::MembersChanged)
            }
            (Ok(vote), None, Some(waited)) if !vote.counts_late() => (V::SILENT, NoVoteReason::TimedOut(waited)),
            (Ok(vote), None, _) => return self.counted(ticket.cast(vote, None), None),
        };
        self.counted(ticket.cast(vote, Some(reason.clone())), Some(&reason))
    }

    fn counted(&self, is_cast: bool, reason: Option<&NoVoteReason>) -> bool {
        if is_cast {
            self.votes.add(reason);
        }
        is_cast
    }
}

/// Whether the server does not know the script that it was asked to run by its digest.
pub(super) fn is_script_missing(reply: &Answer) -> bool {
    matches!(reply, Answer::Error(error) if is_no_script(error))
}

/// The vote in a reply that says how many records were changed.
pub(super) fn changed<V>(reply: &Answer, changed: V, unchanged: V) -> Result<V, NoVoteReason> {
    match reply {
        Answer::Integer(0) => Ok(unchanged),
        Answer::Integer(_) => Ok(changed),
        Answer::Error(error) if is_wrong_type(error) => Ok(unchanged),
        Answer::Error(error) => Err(classify(error)),
        _ => Err(unexpected()),
    }
}

/// The vote in the answer about the record of a lock that may be a shared one: then other rights may be missing.
pub(super) fn changed_of<V>(token: &Token, reply: &Answer, done: V, unchanged: V) -> Result<V, NoVoteReason> {
    match reply {
        Answer::Error(error) if token.is_shared() && !is_wrong_type(error) => Err(shared::why_not(error)),
        reply => changed(reply, done, unchanged),
    }
}

// Requests to a primary, as bytes.

/// How a script is called.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::primary) enum ScriptCall {
    /// By its digest; the server may have forgotten it.
    Digest,
    /// With its source, after NOSCRIPT.
    Source,
}

/// What an operation adds to the request of its group. The same part of all operations stands together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::primary) enum GroupPart {
    /// Whole commands that go before the call.
    Before,
    Key,
    Arguments,
}

/// Writes requests in the forms that one server takes.
pub(in crate::primary) struct Encoder<'a> {
    pub(in crate::primary) dialect: Dialect,
    pub(in crate::primary) call: ScriptCall,
    /// What stands before the name of every key and channel.
    pub(in crate::primary) prefix: &'a [u8],
    pub(in crate::primary) output: &'a mut BytesMut,
}

impl Encoder<'_> {
    /// Bytes that are RESP already.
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

    /// The key of the resource's fencing counter.
    pub(super) fn fence_key(&mut self, resource: &Resource) {
        write_bulk([self.prefix, FENCE_PREFIX, resource.as_bytes()], self.output);
    }

    /// The beginning of a call with one key and so many arguments, which are to follow.
    pub(super) fn script(&mut self, script: &Script, arguments: u64) {
        // The command, the script, the number of keys and the key come before them.
        write_header(b'*', 4 + arguments, self.output);
        self.name_script(script, self.call);
        self.literal(b"$1\r\n1\r\n");
    }

    /// The beginning of a call for so many operations, whose keys and arguments are to follow.
    pub(in crate::primary) fn group_script(&mut self, group: &GroupScript, operations: usize, call: ScriptCall) {
        let keys = operations as u64;
        write_header(b'*', 3 + keys * (1 + group.arguments), self.output);
        self.name_script(&group.script, call);
        self.integer(keys);
    }

    fn name_script(&mut self, script: &Script, call: ScriptCall) {
        match call {
            ScriptCall::Digest => self.literal(script.evalsha.as_bytes()),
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

    /// `GET` of the records of these permits of the lock: all in one command, or each in its own.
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
        self.literal(b"*3\r\n$7\r\nPUBLISH\r\n");
        write_bulk([self.prefix, CHANNEL], self.output);
        self.bulk(notice);
    }
}

// Scripts, which servers know by their digests.

/// What every script begins with: a Dragonfly takes the script's flags from it, and has none to take.
///
/// Its operator may have made it run scripts in pieces (`default_lua_flags`, `disable-atomicity`), between which others write: an
/// extension would find the record, and set the expiry of the next holder's. A script with flags of its own runs as one again,
/// and to other servers the line is a comment.
const NO_FLAGS: &str = "--!df flags=\n";

/// A script and the digest by which a server knows it.
#[derive(Debug)]
pub(in crate::primary) struct Script {
    source: String,
    /// The first two words of a call by its digest, as RESP.
    evalsha: String,
}

impl Script {
    pub(in crate::primary) fn new(body: &str) -> Self {
        let source = [NO_FLAGS, body].concat();
        let digest = redis::Script::new(&source).get_hash().to_owned();
        Self { source, evalsha: format!("$7\r\nEVALSHA\r\n$40\r\n{digest}\r\n") }
    }

    pub(in crate::primary) fn source(&self) -> &str {
        &self.source
    }

    #[cfg(test)]
    pub(in crate::primary) fn digest(&self) -> &str {
        self.evalsha.lines().last().unwrap_or_default()
    }
}

/// A script that does for each of its keys, which all differ, what another does for one, and answers an array of what that would.
/// What is wrong with one key is an error in its place. The script itself fails only before it has written.
#[derive(Debug)]
pub(in crate::primary) struct GroupScript {
    script: Script,
    /// How many go with each key.
    arguments: u64,
}

impl GroupScript {
    pub(super) fn new(body: &str, arguments: u64) -> Self {
        Self { script: Script::new(body), arguments }
    }

    /// Runs `prelude`, and then the script `one` for each key. Of a text it answers enough to show that it is no holder's.
    pub(super) fn each(prelude: &str, one: &str, arguments: u64) -> Self {
        let body = format!(
            "{prelude}local function one(KEYS, ARGV) {one} end \
             local answers, key, arguments = {{}}, {{}}, {{}} \
             for i = 1, #KEYS do \
             key[1] = KEYS[i] \
             for j = 1, {arguments} do arguments[j] = ARGV[(i - 1) * {arguments} + j] end \
             local ok, answer = pcall(one, key, arguments) \
             if not ok then answer = {{err = type(answer) == 'table' and answer.err or answer}} \
             elseif type(answer) == 'string' then answer = answer:sub(1, {HOLDER_BYTES} + 1) end \
             answers[i] = answer end \
             return answers"
        );
        Self::new(&body, arguments)
    }
}
