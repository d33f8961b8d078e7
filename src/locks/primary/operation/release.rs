//! *Release*: deletes a record if it holds the token.
//!
//! A release must reach the primary eventually, whether or not a client waits for it. If it is cancelled at any stage,
//! it becomes a [`PendingRelease`], which is retried until it is answered or the record must have expired.
//!
//! A release with a [`Successor`] replaces the record instead of deleting it. It completes a take-over on a primary
//! that missed it, where the owner's previous record would otherwise outlive the lock's release. Such a
//! *follow-up* must precede that release, so it waits for a reconnect but is never sent twice.

use std::sync::Arc;

use super::exchange::{changed_of, is_script_missing};
use super::permit::Step;
use super::repair::{write_guard, write_token};
use super::{
    Cancelled, Completion, Encoder, Exchange, GroupPart, GroupScript, Operation, Replies, Script, shared, take_over,
};
use crate::lock::{AdoptedRecord, Moment, ReleaseVote, Resource, Token, Ttl};
use crate::primary::link::control::{DeleteForm, Dialect};
use crate::primary::scripts::{
    RELEASE, RELEASE_ADOPTED, RELEASE_MANY, RELEASE_WITH_TOMBSTONE, RELEASE_WITH_TOMBSTONE_MANY, SHARED_RELEASE,
};
use crate::primary::{NoVoteReason, Ticket};
use crate::protocol::Answer;

static GROUP: GroupScript = GroupScript::on_records(&RELEASE_MANY, 1);
static TOMBSTONE_GROUP: GroupScript = GroupScript::on_keys(&RELEASE_WITH_TOMBSTONE_MANY, 2, 3);

/// Deletes the record if it holds the token.
#[derive(Debug)]
pub struct Release {
    pub resource: Resource,
    pub token: Token,
    /// When retries of this release can stop, because the lock's key will have expired by itself (unless the primary
    /// ran the `SET` late).
    pub until: Moment,
    /// An encoded notice to publish right after the release, which tells waiters on other proxies about it.
    pub notice: Option<Arc<[u8]>>,
    /// If set, the released token is replaced with this newer token of the same owner, instead of the key being
    /// deleted. Boxed, since most releases have none.
    pub successor: Option<Box<Successor>>,
    /// If set, the same script writes the grant's tombstone with this ttl.
    pub tombstone: Option<Ttl>,
    /// The ticket for this primary's vote on the release; `None` if no lock command waits for the result, as when the
    /// release is a retry.
    pub ticket: Option<Ticket<ReleaseVote>>,
}

/// A newer token of the same lock owner. A release writes it in place of the old token, instead of deleting the key, on
/// a primary that missed the owner's take-over of the lock.
#[derive(Debug, Clone)]
pub struct Successor {
    pub token: Token,
    /// The minimum ttl that the lock's key has after its token is replaced. `None` keeps the current expiry.
    pub ttl: Option<Ttl>,
}

impl Release {
    /// A blocker under a permit's key has no entry.
    fn drops_entry(&self) -> bool {
        self.resource.is_permit() && self.special_script().is_none()
    }

    fn encode_delete(&self, out: &mut Encoder<'_>) {
        let special = self.special_script();
        let form = if special.is_some() { DeleteForm::Script } else { out.dialect.delete };
        match form {
            DeleteForm::DelexIfeq => out.literal(b"*4\r\n$5\r\nDELEX\r\n"),
            DeleteForm::Delifeq => out.literal(b"*3\r\n$7\r\nDELIFEQ\r\n"),
            DeleteForm::Script => out.script(special.unwrap_or(&RELEASE), 1),
        }
        out.key(&self.resource);
        if form == DeleteForm::DelexIfeq {
            out.literal(b"$4\r\nIFEQ\r\n");
        }
        out.bulk(self.token.as_bytes());
    }

    /// Returns the release script for a shared lock, or for an adopted lock whose stored value may have changed since
    /// it was granted. `None` if a plain compare-and-delete suffices.
    fn special_script(&self) -> Option<&'static Script> {
        if self.token.is_shared() {
            Some(&SHARED_RELEASE)
        } else {
            AdoptedRecord::marks_release(self.token.as_bytes()).then_some(&RELEASE_ADOPTED)
        }
    }
}

impl Operation {
    /// Whether this release is a take-over's follow-up: it has a [`Successor`].
    pub(crate) fn is_follow_up(&self) -> bool {
        matches!(self, Self::Release(release) if release.successor.is_some())
    }
}

impl Exchange for Release {
    fn scripts() -> Vec<&'static Script> {
        vec![&RELEASE, &RELEASE_ADOPTED, &RELEASE_WITH_TOMBSTONE, &SHARED_RELEASE]
    }

    fn resource(&self) -> &Resource {
        &self.resource
    }

    fn encode(&self, out: &mut Encoder<'_>) {
        if let Some(successor) = &self.successor {
            // A follow-up is never resent, so it must not depend on the server's script cache.
            let records = [self.token.as_bytes(), successor.token.as_bytes()];
            take_over::encode(
                &self.resource,
                records,
                successor.ttl.map_or(1, Ttl::as_millis),
                &mut out.with_sources(),
            );
        } else if self.drops_entry() {
            let step = if self.tombstone.is_some() { Step::RELEASE_WITH_TOMBSTONE } else { Step::RELEASE };
            step.encode(&self.resource, out, |out| out.keys_and_arguments(self));
        } else if self.tombstone.is_some() {
            out.multi_key_script(&RELEASE_WITH_TOMBSTONE, 2, 3);
            out.keys_and_arguments(self);
        } else {
            self.encode_delete(out);
        }
        if let Some(notice) = &self.notice {
            out.publish(notice);
        }
    }

    fn group_script(&self, dialect: Dialect) -> Option<&'static GroupScript> {
        match dialect.delete {
            _ if self.notice.is_some() || self.successor.is_some() || self.drops_entry() => None,
            _ if self.tombstone.is_some() => Some(&TOMBSTONE_GROUP),
            _ if self.token.is_shared() => Some(&shared::RELEASE_GROUP),
            DeleteForm::Script if self.special_script().is_none() => Some(&GROUP),
            DeleteForm::Script | DeleteForm::DelexIfeq | DeleteForm::Delifeq => None,
        }
    }

    fn encode_part(&self, part: GroupPart, out: &mut Encoder<'_>) {
        match (part, self.tombstone) {
            (GroupPart::Before | GroupPart::After, _) => {}
            (GroupPart::Key, None) => out.key(&self.resource),
            (GroupPart::Arguments, None) => out.bulk(self.token.as_bytes()),
            (GroupPart::Key, Some(_)) => {
                out.key(&self.resource);
                write_guard(&self.resource, Token::grant_in(self.token.as_bytes()), out);
            }
            (GroupPart::Arguments, Some(ttl)) => {
                write_token(&self.token, out);
                out.integer(ttl.as_millis());
            }
        }
    }

    fn reply_count(&self, _dialect: Dialect) -> usize {
        1 + usize::from(self.notice.is_some())
    }

    fn has_priority(&self) -> bool {
        true
    }

    fn complete(&mut self, mut replies: Replies<'_>) -> Completion {
        let reply = replies.next();
        if self.successor.is_some() {
            // Even if it failed: a follow-up that is sent again could come after the lock's release.
            return Completion::Done;
        }
        if is_script_missing(&reply) {
            return Completion::SendSource;
        }
        let mut vote = changed_of(&self.token, &reply, ReleaseVote::Deleted, ReleaseVote::Lacking);
        let completion = if vote.is_ok() { Completion::Done } else { Completion::Repeat };
        if reply == Answer::Integer(-1) {
            vote = Err(NoVoteReason::Other("may have a later version of the lock".into()));
        }
        if let Some(ticket) = &mut self.ticket {
            replies.cast(ticket, vote);
        }
        completion
    }

    fn is_dispensable(&self) -> bool {
        self.ticket.as_ref().is_some_and(Ticket::is_decided)
    }

    fn is_awaited(&self) -> bool {
        self.ticket.is_some()
    }

    fn cancel(&mut self, cancelled: Cancelled, reason: NoVoteReason) -> bool {
        self.ticket.as_mut().is_some_and(|ticket| ticket.cancel(cancelled, reason))
    }

    fn pending_release(&self) -> Option<PendingRelease> {
        let resource = self.resource.clone();
        let token = self.token.clone();
        // A retry may come at any time, so it must not restart the ttl.
        let successor =
            self.successor.as_ref().map(|next| Box::new(Successor { token: next.token.clone(), ttl: None }));
        let Self { until, tombstone, .. } = *self;
        Some(PendingRelease { resource, token, until, notice: self.notice.clone(), successor, tombstone })
    }
}

/// A lock release that could not be delivered to the primary. It is retried until it is answered or the lock must have
/// expired.
#[derive(Debug)]
pub(crate) struct PendingRelease {
    resource: Resource,
    token: Token,
    /// The time by which any record that the release could delete has expired.
    pub(crate) until: Moment,
    notice: Option<Arc<[u8]>>,
    successor: Option<Box<Successor>>,
    tombstone: Option<Ttl>,
}

impl PendingRelease {
    pub(crate) fn into_operation(self) -> Operation {
        let Self { resource, token, until, notice, successor, tombstone } = self;
        Release { resource, token, until, notice, successor, tombstone, ticket: None }.into()
    }
}
