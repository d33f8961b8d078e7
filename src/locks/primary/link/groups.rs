//! Coalesces the operations of a batch that use the same script into one call with all their keys. No I/O.
//!
//! Starting a script costs the server as much as the lock operation inside it. So script operations are held back until
//! their batch is complete, which adds no latency because the batch is written as a whole. Other operations may
//! overtake them, but never one on the same lock.
//!
//! On a server that shards its keys across threads, there is one call for each thread, unless each lock has several
//! keys anyway.
//!
//! A server can reject the whole call because of one key, for example one that its ACL denies. Nothing has been
//! executed in that case: each operation is resent separately, and grouping is suspended for a while.
//!
//! On Dragonfly, a [barrier](super::barrier) separates the operations on one lock. Inspections are held back too, so that
//! they share the barrier between their two commands. So are the reads of `WATCH` counters, one of which follows each take
//! of an adopted lock.
//!
//! Extensions of single locks do not use `PEXPIRE … GT`, which servers before Redis 7.0 lack.

use std::ops::Range;
use std::{iter, ptr};

use bytes::Bytes;
use tokio::time::Instant;

use super::barrier::BARRIER;
use super::control::{Dialect, ScriptForm};
use super::pipeline::{Pipeline, Queued};
use super::shard::shard_of;
use crate::limits::{GROUP_OPERATIONS, GROUPS_COOLDOWN};
use crate::lock::Resource;
use crate::primary::Operation;
use crate::primary::operation::{Encoder, GroupPart, ScriptCall};
use crate::primary::scripts::GroupScript;
use crate::protocol::{Answer, encode_request};

/// The operations that a connection holds back while it builds a batch, so that those with the same Lua script can
/// share one call.
#[derive(Debug, Default)]
pub(crate) struct Groups {
    /// The held-back operations, grouped by the script that they call. There is one entry for each script used so far.
    by_script: Vec<Group>,
    /// The inspections that are held back to share a barrier.
    inspections: Vec<Queued>,
    /// The reads of `WATCH` counters, which are written last, after a barrier.
    watch_reads: Vec<Queued>,
    /// The number of operations held back.
    held: usize,
    /// The locks of the operations that a later one could overtake: those that are held back and, on a parallel server,
    /// all since the last flush.
    locks: LockFilter,
    /// Until this time, each operation gets its own script call, because the server rejected a combined call.
    cooldown_until: Option<Instant>,
}

#[derive(Debug)]
struct Group {
    script: &'static GroupScript,
    /// Whether the next combined call of this Lua script sends its source (`EVAL`), as the first call does, or only its
    /// digest (`EVALSHA`).
    call: ScriptCall,
    operations: Vec<Queued>,
}

impl Groups {
    /// Returns the number of operations held back.
    pub(crate) fn len(&self) -> usize {
        self.held
    }

    /// Encodes the operation now or, if it can share a script call with others, holds it back until the next
    /// [`flush`](Self::flush).
    pub(crate) fn add(&mut self, queued: Queued, now: Instant, out: &mut Encoder<'_>, pipeline: &mut Pipeline) {
        // It overtakes nothing, so it needs no flush.
        if out.dialect.is_parallel && matches!(queued.operation, Operation::ReadWatch(_)) {
            self.locks.insert(LockFilter::bit_position(queued.operation.resource()));
            self.held += 1;
            self.watch_reads.push(queued);
            return;
        }

        let script = self.script_of(&queued.operation, out.dialect, now);
        let can_be_overtaken = script.is_some() || out.dialect.is_parallel;
        if can_be_overtaken || self.held > 0 {
            let lock = LockFilter::bit_position(queued.operation.resource());
            if self.locks.may_contain(lock) {
                self.flush(out, pipeline);
            }
            if can_be_overtaken {
                self.locks.insert(lock);
            }
        }
        debug_assert!(!self.holds(queued.operation.resource()), "an operation would overtake one on the same lock");

        if out.dialect.is_parallel && matches!(queued.operation, Operation::Inspect(_)) {
            self.held += 1;
            self.inspections.push(queued);
            return;
        }

        let Some(script) = script else { return write_alone(queued, out, pipeline) };
        self.held += 1;
        let operations = self.group_of(script);
        operations.push(queued);
        if operations.len() == GROUP_OPERATIONS {
            self.flush(out, pipeline);
        }
    }

    /// Encodes all operations that were held back, with one call for each script. No later operation can overtake the
    /// ones so far.
    pub(crate) fn flush(&mut self, out: &mut Encoder<'_>, pipeline: &mut Pipeline) {
        if std::mem::take(&mut self.held) == 0 && !out.dialect.is_parallel {
            return;
        }

        self.locks = LockFilter::default();
        self.by_script.iter_mut().for_each(|group| group.write(out, pipeline));
        if !self.inspections.is_empty() {
            write_parts(&self.inspections, GroupPart::Before, out);
            encode_request(BARRIER, out.output);
            write_parts(&self.inspections, GroupPart::After, out);
            pipeline.push_split(self.inspections.drain(..));
        }
        pipeline.barrier(out.output);

        self.watch_reads.drain(..).for_each(|queued| write_alone(queued, out, pipeline));
        pipeline.barrier(out.output);
    }

    /// Stops combining operations into one script call for `GROUPS_COOLDOWN`, after the server rejected such a call.
    /// The server may also have lost the scripts, so their source is resent.
    pub(crate) fn refused(&mut self, now: Instant) {
        self.cooldown_until = Some(now + GROUPS_COOLDOWN);
        self.by_script.iter_mut().for_each(|group| group.call = ScriptCall::Source);
    }

    /// Returns the operations that were held back, and not yet written, when the connection was lost.
    pub(crate) fn into_operations(self) -> impl Iterator<Item = Queued> {
        self.by_script.into_iter().flat_map(|group| group.operations).chain(self.inspections).chain(self.watch_reads)
    }

    /// Returns whether an operation on this lock is held back. Unlike the Bloom filter in `locks`, this linear search
    /// is exact, but slow.
    fn holds(&self, resource: &Resource) -> bool {
        let grouped = self.by_script.iter().flat_map(|group| &group.operations);
        let mut held = grouped.chain(&self.inspections).chain(&self.watch_reads);
        held.any(|queued| queued.operation.resource().lock_name() == resource.lock_name())
    }

    fn script_of(&self, operation: &Operation, dialect: Dialect, now: Instant) -> Option<&'static GroupScript> {
        let is_allowed = !matches!(dialect.scripts, ScriptForm::Alone | ScriptForm::CrossSlot)
            && self.cooldown_until.is_none_or(|until| until <= now);
        is_allowed.then(|| operation.exchange().group_script(dialect)).flatten()
    }

    fn group_of(&mut self, script: &'static GroupScript) -> &mut Vec<Queued> {
        let index = self.by_script.iter().position(|group| ptr::eq(group.script, script)).unwrap_or_else(|| {
            self.by_script.push(Group { script, call: ScriptCall::Source, operations: Vec::new() });
            self.by_script.len() - 1
        });
        &mut self.by_script[index].operations
    }
}

impl Group {
    fn write(&mut self, out: &mut Encoder<'_>, pipeline: &mut Pipeline) {
        if self.operations.len() < 2 {
            return self.operations.drain(..).for_each(|queued| write_alone(queued, out, pipeline));
        }
        let calls = self.split(out);
        // The preceding commands of all calls go first, because the server runs consecutive commands in parallel.
        write_parts(&self.operations, GroupPart::Before, out);
        for operations in calls.ranges().map(|range| &self.operations[range]) {
            out.group_script(self.script, operations.len(), std::mem::replace(&mut self.call, ScriptCall::Digest));
            write_parts(operations, GroupPart::Key, out);
            write_parts(operations, GroupPart::Arguments, out);
        }
        write_parts(&self.operations, GroupPart::After, out);
        pipeline.push_group(self.operations.drain(..), calls, self.script.commands_after.into());
    }

    /// Divides the operations into script calls. If the server has several threads, sorts them by the thread that
    /// stores their script's key; they are on distinct locks, so their order does not matter.
    fn split(&mut self, out: &Encoder<'_>) -> Calls {
        let mut calls = Calls::one(self.operations.len());
        if let ScriptForm::GroupedByThread(threads) = out.dialect.scripts
            && self.script.keys == 1
        {
            let thread = |queued: &Queued| {
                let key = [out.prefix, self.script.key_prefix, queued.operation.resource().as_bytes()];
                shard_of(&key, threads.into())
            };
            let mut sorted: Vec<_> = self.operations.drain(..).map(|queued| (thread(&queued), queued)).collect();
            sorted.sort_by_key(|(thread, _)| *thread);
            (1..sorted.len()).filter(|at| sorted[at - 1].0 != sorted[*at].0).for_each(|at| calls.split_at(at));
            self.operations.extend(sorted.into_iter().map(|(_, queued)| queued));
        }
        calls
    }
}

/// The division of a group of operations into consecutive script calls. Bit `n` is set if a call ends after the first
/// `n` operations.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Calls(u64);

const _: () = assert!(GROUP_OPERATIONS < u64::BITS as usize);

impl Calls {
    fn one(operations: usize) -> Self {
        Self(1 << operations)
    }

    fn split_at(&mut self, index: usize) {
        self.0 |= 1 << index;
    }

    /// Returns the number of operations in all calls.
    pub(crate) fn operations(self) -> usize {
        self.0.ilog2() as usize
    }

    /// Returns the indexes of the operations of each call.
    pub(crate) fn ranges(self) -> impl Iterator<Item = Range<usize>> {
        let mut ends = self.0;
        let mut start = 0;
        iter::from_fn(move || {
            let end = (ends != 0).then(|| ends.trailing_zeros() as usize)?;
            ends &= ends - 1;
            Some(std::mem::replace(&mut start, end)..end)
        })
    }
}

fn write_parts(operations: &[Queued], part: GroupPart, out: &mut Encoder<'_>) {
    for queued in operations {
        queued.operation.exchange().encode_part(part, out);
    }
}

#[inline]
pub(crate) fn write_alone(queued: Queued, out: &mut Encoder<'_>, pipeline: &mut Pipeline) {
    queued.operation.exchange().encode(out);
    pipeline.push(queued);
}

/// Splits the reply to a script call that combined several lock operations into one reply per operation. If the call
/// was rejected or its reply is malformed, returns `Err` with one error reply per operation.
pub(crate) fn shares(answer: Answer, operations: usize) -> Result<Vec<Answer>, Vec<Answer>> {
    let errors = |words| vec![Answer::Error(Bytes::from_static(words)); operations];
    match answer {
        Answer::Array(shares) if shares.len() == operations => Ok(shares),
        // Nothing was executed. Report it as `NOSCRIPT`, which makes each operation resend itself separately.
        Answer::Error(_) => Err(errors(b"NOSCRIPT for several keys")),
        _ => Err(errors(b"ERR no answer for each key")),
    }
}

/// A Bloom filter of lock names, with one hash function. A false positive only causes an early flush. All permits of a
/// semaphore count as one name, because an inspection reads all of them.
#[derive(Debug)]
struct LockFilter([u64; 64]);

impl Default for LockFilter {
    fn default() -> Self {
        Self([0; 64])
    }
}

impl LockFilter {
    /// Returns the word index and bit mask of a lock's name in the Bloom filter. Fibonacci hashing costs a quarter of
    /// the standard hash, and names chosen to collide only prevent operations from sharing a script call.
    fn bit_position(resource: &Resource) -> (usize, u64) {
        let mix = |hash: u64, part: u64| (hash.rotate_left(29) ^ part).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let (words, rest) = resource.lock_name().as_chunks();
        let rest = rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
        let hash = mix(words.iter().map(|word| u64::from_be_bytes(*word)).fold(0, mix), rest);
        ((hash >> 58) as usize, 1 << (hash >> 52 & 63))
    }

    fn may_contain(&self, (word, bit): (usize, u64)) -> bool {
        self.0[word] & bit != 0
    }

    fn insert(&mut self, (word, bit): (usize, u64)) {
        self.0[word] |= bit;
    }
}

#[cfg(test)]
mod tests;
