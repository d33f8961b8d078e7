//! `RPRIMARIES [CHECK | APPLY [WITHOUT primary ...] | BEGIN [NOW] [confirmation] | LOWER]`: show the primaries, rehearse a
//! restart, change the members of the set, start the set, or lower its `max_ttl_ms`.
//!
//! Without a subcommand, the reply has a map for each primary:
//!
//! - `address`: as configured; for a Sentinel service, its `name`.
//! - `current_address`: its current server; null while unknown.
//! - `state`: `up`, `connecting`, `down`, `replica`, `duplicate` (of another address), `foreign` (of another set),
//!   `quarantined`, `superseded`, `outside` (not a member) or `not_configured` (a member missing from this
//!   configuration).
//! - `since_ms`: the time in that state.
//! - `server`: name and version.
//! - `rtt_us`: the recent median round trip.
//! - `clock_offset_ms`: the offset from the proxy's clock.
//! - `quarantine_ms`: the remaining quarantine, unless the primary is refilled.
//! - `last_error`: the most recent error.
//! - `max_ttl_ms`: the value that it stores; the smallest applies.
//! - `refill`: a refill's progress or obstacle, the grace period's state, or null.
//! - `slot`, `shard`, `node`: on a cluster, the hash slot (else null), the shard (from 1, by lowest slot) and the
//!   master's node ID.
//! - `pause_ms`: for how long a majority's data loss would pause locks.
//! - `max_ttl_note`: present only while the primaries store a higher `max_ttl_ms` than this proxy has.
//! - `youth_note`: present only while the set is too young for `max_long_ttl_ms`.
//! - `warning`: present only if the last `RPRIMARIES CHECK` found that a replica can block this Dragonfly.
//! - `disk`: present only with `trust_disk`. It shows whether a restart would be trusted, or why not.
//!
//! The subcommands reply as follows:
//!
//! - `CHECK` reads every key and repairs locks. It returns a cause and a sentence for each obstacle. All causes but
//!   `refill_off` and `sync_unknown` forbid a restart.
//! - `APPLY` takes one step of `primaries apply`. It returns `changed`, `raising` (`max_ttl_ms`), `waiting`, `blocked`
//!   or `done`, and an explanation.
//! - `LOWER` lowers the stored `max_ttl_ms` to this proxy's. It returns `lowering`, `blocked` or `done`, and an
//!   explanation.
//! - `BEGIN` plans a recovery. It returns `planned`, the plan with up to ten locks that may be held, and a confirmation
//!   code.
//! - `BEGIN confirmation` executes the plan. It returns `begun`, or `blocked` if the plan has changed or is not needed.
//! - `BEGIN NOW [confirmation]` also ends the set's wait, for short and long locks. It has the same replies, and `done`
//!   if a quorum votes for every ttl already.

use bytes::Bytes;
use redlock_resp::Reply;

use super::table::{Action, Argument, ArgumentKind, Entry, Keys, LockVerb};
use super::{ArgumentCursor, CommandError, LockCommand};
use crate::limits::{MEMBER_NAME_BYTES, PRIMARIES};

/// A parsed `RPRIMARIES APPLY` or `RPRIMARIES BEGIN`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApplyPrimaries {
    /// Address and name of the requesting client, for the log.
    pub client: String,
    pub order: Box<MembersChange>,
}

/// The requested membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembersChange {
    /// Takes the next step in changing the members to this proxy's configured primaries, excluding those in `without`.
    Apply { without: Vec<String> },
    /// Forces a stuck set to start voting, for example when a member is
    /// permanently gone. Without `confirmation`, the reply only describes what would be done and gives a code; sending
    /// that code as `confirmation` carries it out.
    Begin { confirmation: Option<String> },
    /// Makes a set grant locks without waiting for lost locks to expire, on the operator's word that no lock is held.
    /// It is planned and confirmed like `Begin`.
    BeginNow { confirmation: Option<String> },
    /// Lowers the stored `max_ttl_ms` to this proxy's setting.
    Lower,
}

impl ApplyPrimaries {
    /// Builds the reply to `RPRIMARIES APPLY` or `RPRIMARIES BEGIN`: a machine-readable state, a human-readable message
    /// and, if the change must be confirmed, the code to send back with `BEGIN`.
    pub fn applied(state: &'static str, sentence: String, confirmation: Option<String>) -> Reply {
        let parts = [state.to_owned(), sentence].into_iter().chain(confirmation);
        Reply::Array(parts.map(|part| Reply::Bulk(part.into_bytes().into())).collect())
    }
}

impl LockCommand {
    /// Parses the arguments of `RPRIMARIES`. The `client` field of a membership change is left empty for the
    /// connection's handler to fill in.
    pub fn parse_rprimaries(arguments: &[Bytes]) -> Result<Self, CommandError> {
        let mut arguments = ArgumentCursor::new(RPRIMARIES.name, arguments);
        if arguments.next_is(b"CHECK") {
            return arguments.finish().map(|()| Self::CheckPrimaries);
        }
        let text = |word: &Bytes| String::from_utf8_lossy(&word[..word.len().min(MEMBER_NAME_BYTES + 1)]).into_owned();
        let order = if arguments.next_is(b"APPLY") {
            let mut without = Vec::new();
            if arguments.next_is(b"WITHOUT") {
                without.push(text(arguments.value()?));
                without.extend(std::iter::from_fn(|| arguments.option()).take(PRIMARIES - 1).map(text));
            }
            Some(MembersChange::Apply { without })
        } else if arguments.next_is(b"LOWER") {
            Some(MembersChange::Lower)
        } else if !arguments.next_is(b"BEGIN") {
            None
        } else if arguments.next_is(b"NOW") {
            Some(MembersChange::BeginNow { confirmation: arguments.option().map(text) })
        } else {
            Some(MembersChange::Begin { confirmation: arguments.option().map(text) })
        };
        arguments.finish()?;
        let change = |order| Self::ApplyPrimaries(ApplyPrimaries { client: String::new(), order: Box::new(order) });
        Ok(order.map_or(Self::Rprimaries, change))
    }
}

/// The command table entry for RPRIMARIES.
pub(super) static RPRIMARIES: Entry = Entry {
    name: "rprimaries",
    action: Action::Lock(LockVerb::Rprimaries),
    arity: -1,
    flags: &["readonly", "noscript", "no_multi"],
    keys: Keys::None,
    categories: &["@read", "@slow"],
    tips: &["nondeterministic_output"],
    summary: "Shows the primaries: which of them vote, and what is wrong with the others",
    since: "0.1.0",
    group: "redlock",
    complexity: "O(N) where N is the number of primaries",
    arguments: &[Argument::one_of(
        "order",
        &[
            Argument::pure_token("check", "CHECK"),
            Argument::pure_token("lower", "LOWER"),
            Argument::block(
                "apply",
                &[
                    Argument::pure_token("apply", "APPLY"),
                    Argument::new("primary", ArgumentKind::String).token("WITHOUT").optional_multiple(),
                ],
            ),
            Argument::block(
                "begin",
                &[
                    Argument::pure_token("begin", "BEGIN"),
                    Argument::pure_token("now", "NOW").optional(),
                    Argument::new("confirmation", ArgumentKind::String).optional(),
                ],
            ),
        ],
    )
    .optional()],
    subcommands: &[],
};

#[cfg(test)]
mod tests;
