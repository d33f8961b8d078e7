//! What the operations on shared locks have in common. `scripts/lib/readers.lua` describes their records.

use super::GroupScript;
use crate::limits::HOLDER_BYTES;
use crate::lock::{AcquireVote, Holder};
use crate::primary::NoVoteReason;
use crate::primary::members::OtherKind;
use crate::primary::reason::{classify, is_forbidden_in_script, is_wrong_type, unexpected};
use crate::primary::scripts::{SHARED_EXTEND_MANY, SHARED_RELEASE_MANY, SHARED_TAKE_MANY};
use crate::protocol::Answer;

pub(super) static TAKE_GROUP: GroupScript = GroupScript::on_records(&SHARED_TAKE_MANY, 2);
pub(super) static EXTEND_GROUP: GroupScript = GroupScript::on_records(&SHARED_EXTEND_MANY, 2);
pub(super) static RELEASE_GROUP: GroupScript = GroupScript::on_records(&SHARED_RELEASE_MANY, 1);

/// Derives a primary's vote on acquiring a shared lock or a permit from its reply to the script.
pub(super) fn taken(answer: Answer) -> Result<AcquireVote, NoVoteReason> {
    let holder = match answer {
        Answer::Integer(1) => return Ok(AcquireVote::Granted),
        Answer::Integer(0) => Holder::Shared,
        Answer::Bulk(value) if value.len() <= HOLDER_BYTES => Holder::Value(value),
        Answer::Bulk(_) | Answer::Oversized => Holder::Unknown,
        Answer::Error(error) if is_wrong_type(&error) => Holder::Shared,
        Answer::Error(error) => return Err(no_vote_reason(&error)),
        _ => return Err(unexpected()),
    };
    Ok(AcquireVote::Held(holder))
}

/// Converts an error from a shared-lock script to a reason for not voting. A permission error is reworded to name the
/// sorted-set commands that these scripts need.
pub(super) fn no_vote_reason(error: &[u8]) -> NoVoteReason {
    // Dragonfly passes the error of a `pcall` on without mentioning the script.
    if is_forbidden_in_script(error) || error.ends_with(b"has no ACL permissions") {
        // Redis does not report which command was denied.
        let rights = "'zadd', 'zcount', 'zrange', 'zrem', 'zremrangebyscore' or 'zscore'";
        return OtherKind::Forbidden
            .because(format!("NOPERM its user may not run {rights}, which shared locks and permits need"));
    }
    classify(error)
}
