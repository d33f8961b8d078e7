//! `RPRIMARIES [CHECK | APPLY [WITHOUT primary ...] | BEGIN [NOW] [confirmation] | LOWER]`: show the primaries, rehearse a
//! restart, change the members of the set, start the set, or lower its `max_ttl_ms`.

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
