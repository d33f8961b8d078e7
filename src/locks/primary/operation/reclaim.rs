//! *Reclaim*: renews or releases a lock on a primary in its grace period.
//!
//! There an absent record may have been lost or released. So each lock gets a *note*, `held` or `ended`, which expires
//! with the grace period, unless it is renewed. A release also leaves a tombstone. That outlasts every validity, because a raise of
//! `max_ttl_ms` or a change of the members begins a new grace period, with new notes, although no data is lost.
//!
//! Each key gets a note too, which names the lock that was reclaimed there. A reclaim replaces any other lock's record.

use std::time::Duration;

use xxhash_rust::xxh64::xxh64;

use super::exchange::is_script_missing;
use super::permit::Step;
use super::repair::write_guard;
use super::{Cancelled, Completion, Encoder, Exchange, GroupPart, GroupScript, Replies, Script};
use crate::lock::{ExtendVote, ReleaseVote, Resource, SafetyBounds, Token, Ttl};
use crate::primary::link::control::{AcquireForm, Dialect};
use crate::primary::members::Grace;
use crate::primary::own_keys::{GUARD_PREFIX, MARKER_KEY};
use crate::primary::reason::{classify, unexpected};
use crate::primary::scripts::{RECLAIM, RECLAIM_MANY};
use crate::primary::{NoVoteReason, Ticket};
use crate::protocol::{Answer, write_bulk};

static GROUP: GroupScript = GroupScript::on_keys(&RECLAIM_MANY, 6, 7);

// The results of the script.
const DONE: i64 = 1;
const ENDED: i64 = 0;
const UNCLAIMED: i64 = -1;
const OCCUPIED: i64 = -2;
const CHANGED: i64 = -3;

/// Returns the name, without the key prefix, of the key that counts the locks reclaimed in this grace period.
pub(crate) fn count_key(grace: &Grace) -> Vec<u8> {
    [GUARD_PREFIX, format!("{:032x}", grace.epoch.0).as_bytes()].concat()
}

/// What a [`Reclaim`] asks of its primary.
#[derive(Debug)]
pub enum ReclaimStep {
    /// Extends a lock that has been reclaimed.
    Renew(Ttl, Ticket<ExtendVote>),
    /// Likewise, but also reclaims it.
    Create(Ttl, Option<Ticket<ExtendVote>>),
    /// Deletes the record, and bars its reclaim.
    End(Option<Ticket<ReleaseVote>>),
}

/// The operation that runs one [`ReclaimStep`].
#[derive(Debug)]
pub struct Reclaim {
    pub resource: Resource,
    pub token: Token,
    /// Boxed, so that other operations need not be larger.
    pub details: Box<(Grace, ReclaimStep)>,
}

impl Reclaim {
    /// The release that follows an `End` removes the entry.
    fn keeps_entry(&self) -> bool {
        self.resource.is_permit() && !matches!(self.details.1, ReclaimStep::End(_))
    }

    fn encode_keys(&self, out: &mut Encoder<'_>) {
        let count = count_key(&self.details.0);
        let key_hash = xxh64(self.resource.as_bytes(), 0);
        let note = format!(":{:016x}", xxh64(self.token.as_bytes(), key_hash));
        out.key(&self.resource);
        write_bulk([out.prefix, &count, note.as_bytes()], out.output);
        write_bulk([out.prefix, &count], out.output);
        write_guard(&self.resource, Token::grant_in(self.token.as_bytes()), out);
        write_bulk([out.prefix, MARKER_KEY], out.output);
        write_bulk([out.prefix, &count, format!(":key:{key_hash:016x}").as_bytes()], out.output);
    }

    fn encode_arguments(&self, out: &mut Encoder<'_>) {
        let (grace, step) = &*self.details;
        let (step, ttl_ms) = match step {
            ReclaimStep::Renew(ttl, _) => ("renew", ttl.as_millis()),
            ReclaimStep::Create(ttl, _) => ("create", ttl.as_millis()),
            ReclaimStep::End(_) => ("end", (grace.quarantine + SafetyBounds::ROUND).as_secs() * 1_000),
        };
        // The quarantine may restart, so the notes of a held lock last at least as long as its record.
        let life = if step == "end" { grace.left } else { grace.left.max(Duration::from_millis(ttl_ms)) };
        let kind = if self.token.is_shared() { "shared" } else { "exclusive" };
        for word in [&grace.marker, step.as_bytes(), self.token.as_bytes(), kind.as_bytes()] {
            out.bulk(word);
        }
        out.integer(ttl_ms);
        out.integer((life + SafetyBounds::ROUND).as_secs() * 1_000);
        out.integer(grace.is_intact.into());
    }
}

impl Exchange for Reclaim {
    fn scripts() -> Vec<&'static Script> {
        vec![&RECLAIM]
    }

    fn resource(&self) -> &Resource {
        &self.resource
    }

    fn encode(&self, out: &mut Encoder<'_>) {
        if self.keeps_entry() {
            return Step::RECLAIM.encode(&self.resource, out, |out| out.keys_and_arguments(self));
        }
        out.multi_key_script(&RECLAIM, GROUP.keys, GROUP.arguments);
        out.keys_and_arguments(self);
    }

    fn group_script(&self, dialect: Dialect) -> Option<&'static GroupScript> {
        (dialect.acquire == AcquireForm::SetNxGet && !self.keeps_entry()).then_some(&GROUP)
    }

    fn encode_part(&self, part: GroupPart, out: &mut Encoder<'_>) {
        match part {
            GroupPart::Before | GroupPart::After => {}
            GroupPart::Key => self.encode_keys(out),
            GroupPart::Arguments => self.encode_arguments(out),
        }
    }

    fn reply_count(&self, _dialect: Dialect) -> usize {
        1
    }

    fn has_priority(&self) -> bool {
        true
    }

    fn complete(&mut self, mut replies: Replies<'_>) -> Completion {
        let reply = replies.next();
        if is_script_missing(&reply) {
            return Completion::SendSource;
        }
        let votes = match reply {
            Answer::Integer(DONE) => Ok((ExtendVote::Reclaimed, ReleaseVote::Deleted)),
            Answer::Integer(ENDED) => Ok((ExtendVote::Lacking, ReleaseVote::Lacking)),
            Answer::Integer(UNCLAIMED) => Ok((ExtendVote::Reclaimable, ReleaseVote::Unknown)),
            Answer::Integer(OCCUPIED) => Ok((ExtendVote::LackingInQuarantine, ReleaseVote::Lacking)),
            Answer::Integer(CHANGED) => Err(NoVoteReason::MembersChanged),
            Answer::Error(error) => Err(classify(&error)),
            _ => Err(unexpected()),
        };
        replies.discard_reason.take_if(|reason| matches!(reason, NoVoteReason::InGrace(..)));
        match &mut self.details.1 {
            ReclaimStep::Renew(ttl, ticket) | ReclaimStep::Create(ttl, Some(ticket)) => {
                replies.cast_for(*ttl, ticket, votes.map(|(vote, _)| vote), |vote| *vote == ExtendVote::Reclaimed)
            }
            ReclaimStep::End(Some(ticket)) => replies.cast(ticket, votes.map(|(_, vote)| vote)),
            ReclaimStep::Create(_, None) | ReclaimStep::End(None) => false,
        };
        Completion::Done
    }

    fn cancel(&mut self, cancelled: Cancelled, reason: NoVoteReason) -> bool {
        match &mut self.details.1 {
            ReclaimStep::Renew(_, ticket) | ReclaimStep::Create(_, Some(ticket)) => ticket.cancel(cancelled, reason),
            ReclaimStep::End(Some(ticket)) => ticket.cancel(cancelled, reason),
            ReclaimStep::Create(_, None) | ReclaimStep::End(None) => false,
        }
    }
}
