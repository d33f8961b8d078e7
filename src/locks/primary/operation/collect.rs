//! *Collect*: deletes the tombstones of complete releases. It needs no retry, since a tombstone expires.
//!
//! It keeps no order with other operations on those locks. None can rely on one, since any proxy may have released them.

use std::sync::Arc;

use super::repair::write_guard;
use super::{Cancelled, Completion, Encoder, Exchange, Replies};
use crate::lock::{Resource, Token};
use crate::primary::NoVoteReason;
use crate::primary::link::control::{Dialect, ScriptForm};
use crate::protocol::write_header;

/// The operation that deletes the tombstones of several grants.
#[derive(Debug, Clone)]
pub struct Collect {
    /// The lock and a token of each grant. Never empty.
    grants: Arc<[(Resource, Token)]>,
}

impl Collect {
    /// Returns one operation for every `size` of these `grants`.
    pub(crate) fn in_chunks(grants: &[(Resource, Token)], size: usize) -> impl Iterator<Item = Self> {
        grants.chunks(size).map(|grants| Self { grants: grants.into() })
    }

    fn keys_per_command(&self, dialect: Dialect) -> usize {
        match dialect.scripts {
            ScriptForm::Grouped | ScriptForm::GroupedByThread(_) => self.grants.len(),
            // The server may refuse a command with several keys.
            ScriptForm::Alone | ScriptForm::CrossSlot => 1,
        }
    }
}

impl Exchange for Collect {
    fn resource(&self) -> &Resource {
        &self.grants[0].0
    }

    fn encode(&self, out: &mut Encoder<'_>) {
        for grants in self.grants.chunks(self.keys_per_command(out.dialect)) {
            write_header(b'*', 1 + grants.len() as u64, out.output);
            out.bulk(b"DEL");
            for (resource, token) in grants {
                write_guard(resource, Token::grant_in(token.as_bytes()), out);
            }
        }
    }

    fn reply_count(&self, dialect: Dialect) -> usize {
        self.grants.len() / self.keys_per_command(dialect)
    }

    fn complete(&mut self, _replies: Replies<'_>) -> Completion {
        Completion::Done
    }

    fn is_awaited(&self) -> bool {
        false
    }

    fn cancel(&mut self, _cancelled: Cancelled, _reason: NoVoteReason) -> bool {
        false
    }
}
