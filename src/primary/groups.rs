//! Operations of one batch that call the same script travel together, as one call with all their keys. Pure.
//!
//! Beginning a script costs a server as much as what a lock does in it. So such operations are held back until their batch is
//! gathered, which makes nobody wait: the batch is written as a whole. Others pass them meanwhile, but none on the same lock.
//!
//! A server refuses a call as a whole for the sake of one key, for instance one that its user may not touch. Nothing has been done
//! then: each operation is sent again alone, and for a while all go so.

use std::ptr;

use bytes::Bytes;
use tokio::time::Instant;

use super::Operation;
use super::control::{Dialect, ScriptForm};
use super::operation::{Encoder, GroupPart, GroupScript, ScriptCall};
use super::pipeline::{Pipeline, Queued};
use crate::limits::{GROUP_OPERATIONS, GROUPS_REST};
use crate::lock::Resource;
use crate::protocol::Answer;

/// What one connection holds back of the batch that is being gathered.
#[derive(Debug, Default)]
pub(super) struct Groups {
    /// One for each script that has been called.
    by_script: Vec<Group>,
    /// How many operations are held, and about which locks.
    held: usize,
    locks: LockFilter,
    /// Until then every operation goes alone.
    rest: Option<Instant>,
}

#[derive(Debug)]
struct Group {
    script: &'static GroupScript,
    /// The first call brings the source.
    call: ScriptCall,
    operations: Vec<Queued>,
}

impl Groups {
    /// How many operations are held back.
    pub(super) fn len(&self) -> usize {
        self.held
    }

    /// Writes the operation, now or by the next [`flush`](Self::flush).
    pub(super) fn add(&mut self, queued: Queued, now: Instant, out: &mut Encoder<'_>, pipeline: &mut Pipeline) {
        let script = self.script_of(&queued.operation, out.dialect, now);
        if script.is_some() || self.held > 0 {
            let lock = LockFilter::place(queued.operation.resource());
            if self.locks.may_contain(lock) {
                self.flush(out, pipeline);
            }
            if script.is_some() {
                self.locks.insert(lock);
            }
        }
        let Some(script) = script else { return write_alone(queued, out, pipeline) };
        self.held += 1;
        let operations = self.group_of(script);
        operations.push(queued);
        if operations.len() == GROUP_OPERATIONS {
            self.flush(out, pipeline);
        }
    }

    /// Writes all that is held back.
    pub(super) fn flush(&mut self, out: &mut Encoder<'_>, pipeline: &mut Pipeline) {
        if std::mem::take(&mut self.held) > 0 {
            self.locks = LockFilter::default();
            self.by_script.iter_mut().for_each(|group| group.write(out, pipeline));
        }
    }

    /// The server has refused a call. It may have forgotten the scripts, too.
    pub(super) fn refused(&mut self, now: Instant) {
        self.rest = Some(now + GROUPS_REST);
        self.by_script.iter_mut().for_each(|group| group.call = ScriptCall::Source);
    }

    /// What was held back when the connection was lost.
    pub(super) fn into_operations(self) -> impl Iterator<Item = Queued> {
        self.by_script.into_iter().flat_map(|group| group.operations)
    }

    fn script_of(&self, operation: &Operation, dialect: Dialect, now: Instant) -> Option<&'static GroupScript> {
        let is_allowed = dialect.scripts == ScriptForm::Grouped && self.rest.is_none_or(|until| until <= now);
        is_allowed.then(|| operation.exchange().group_script(dialect)).flatten()
    }

    fn group_of(&mut self, script: &'static GroupScript) -> &mut Vec<Queued> {
        let place = self.by_script.iter().position(|group| ptr::eq(group.script, script)).unwrap_or_else(|| {
            self.by_script.push(Group { script, call: ScriptCall::Source, operations: Vec::new() });
            self.by_script.len() - 1
        });
        &mut self.by_script[place].operations
    }
}

impl Group {
    fn write(&mut self, out: &mut Encoder<'_>, pipeline: &mut Pipeline) {
        if self.operations.len() < 2 {
            return self.operations.drain(..).for_each(|queued| write_alone(queued, out, pipeline));
        }
        let write_parts = |part, out: &mut Encoder<'_>| {
            self.operations.iter().for_each(|queued| queued.operation.exchange().encode_part(part, out));
        };
        write_parts(GroupPart::Before, out);
        out.group_script(self.script, self.operations.len(), std::mem::replace(&mut self.call, ScriptCall::Digest));
        write_parts(GroupPart::Key, out);
        write_parts(GroupPart::Arguments, out);
        pipeline.push_group(self.operations.drain(..));
    }
}

#[inline]
pub(super) fn write_alone(queued: Queued, out: &mut Encoder<'_>, pipeline: &mut Pipeline) {
    queued.operation.exchange().encode(out);
    pipeline.push(queued);
}

/// What each of so many operations is answered by the `answer` to their call; `Err` where that was refused.
pub(super) fn shares(answer: Answer, operations: usize) -> Result<Vec<Answer>, Vec<Answer>> {
    let errors = |words| vec![Answer::Error(Bytes::from_static(words)); operations];
    match answer {
        Answer::Array(shares) if shares.len() == operations => Ok(shares),
        // As to one whose own script the server has forgotten: nothing was done, and it knows how to go on.
        Answer::Error(_) => Err(errors(b"NOSCRIPT for several keys")),
        _ => Err(errors(b"ERR no answer for each key")),
    }
}

/// A set of locks that may take others for its own: that only ends a group early. The permits of a lock count as one, since a look
/// is about all of them.
#[derive(Debug)]
struct LockFilter([u64; 64]);

impl Default for LockFilter {
    fn default() -> Self {
        Self([0; 64])
    }
}

impl LockFilter {
    /// Fibonacci hashing, at a quarter of the standard hash's cost. Names that are chosen to collide only go alone.
    fn place(resource: &Resource) -> (usize, u64) {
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
#[path = "groups_tests.rs"]
mod tests;
