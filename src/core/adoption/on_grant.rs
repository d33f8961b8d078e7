//! Decides what a command does with the grant that it has read.
//!
//! A reply may rest only on a record that a quorum has accepted, since any other may yet be lost. Otherwise the command first has
//! that record confirmed, and reads again.

/// What the command's code does on the grant's latest record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Evaluation {
    /// The code has not run: the record shows a release, or the command's own proposal is in doubt.
    Postponed,
    Fails,
    /// It would exceed its [reach](super::Reach), which tells the client nothing.
    LacksReach,
    Unchanged,
    /// It changes the value and keeps the expiry, which only an accepted record fixes.
    KeepsExpiry,
    /// It sets the expiry, or releases the lock.
    Changes,
}

/// How far the grant's latest record has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Acceptance {
    /// It is that of the take, which may still fail.
    Taking,
    /// It is that of a proposal which no quorum is known to have accepted.
    Proposed,
    Chosen,
}

/// What the command does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnGrant {
    /// Return the code's result, which has no effect.
    Answer,
    Propose,
    Confirm,
}

impl OnGrant {
    /// `is_same_on_free` tells whether the code has the same result, and no effect, on a free key.
    pub fn decide(evaluation: Evaluation, acceptance: Acceptance, is_same_on_free: impl FnOnce() -> bool) -> Self {
        match (evaluation, acceptance) {
            (Evaluation::Changes, _) | (Evaluation::KeepsExpiry, Acceptance::Chosen) => Self::Propose,
            (Evaluation::LacksReach, _) | (Evaluation::Fails | Evaluation::Unchanged, Acceptance::Chosen) => {
                Self::Answer
            }
            // Such as a previous holder's renewal. Its ballot would compete with those of the new holder.
            (Evaluation::Unchanged, Acceptance::Taking) if is_same_on_free() => Self::Answer,
            _ => Self::Confirm,
        }
    }
}

#[cfg(test)]
mod tests;
