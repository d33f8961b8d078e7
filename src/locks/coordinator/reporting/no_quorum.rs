//! Builds the `NOQUORUM` error, which explains why a lock command could not be decided.

use std::fmt;

use crate::coordinator::Coordinator;
use crate::coordinator::acquire::round::AcquireRound;
use crate::limits::NOQUORUM_LINE_BYTES;
use crate::lock::{AcquireVerdict, NodeId, NodeSet, Outlook, Quorum, Ttl};
use crate::primary::members::{SetWait, WaitCause, Youth};
use crate::primary::{NoVoteReason, NoVoteReasons, QuarantineReason};

/// Why a lock command fails with `NOQUORUM` even though a quorum of primaries replied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shortfall {
    /// The primaries that replied disagree on whether they have the lock's record, so the result depends on those that
    /// did not reply.
    Agreement,
    /// Some replies did not count because the set of primaries was changing.
    Members,
    /// The lock's validity had expired before the client could be answered.
    Time,
    /// A quorum granted the lock, but no quorum accepted its fencing number.
    Number,
    /// The request failed because its `OWNER` already held the lock, and the proxy could not take it over.
    TakeOver,
}

impl Shortfall {
    const fn suffix(self) -> &'static str {
        match self {
            Self::Agreement => " that agree",
            Self::Members => " of the newest members",
            Self::Time => " in time",
            Self::Number => " that accept its number",
            Self::TakeOver => " to take it over",
        }
    }
}

fn outlook_of(no_votes: &NoVoteReasons, quorum: Quorum) -> Outlook {
    let count = |is_meant: fn(&&NoVoteReason) -> bool| no_votes.iter().flatten().filter(is_meant).count();
    let missing = count(|_| true);
    let silent = count(|reason| matches!(reason, NoVoteReason::TimedOut(_)));
    let refusing = count(|reason| {
        matches!(reason, NoVoteReason::OutOfMemory | NoVoteReason::Young(_) | NoVoteReason::AuthenticationFailed)
    });
    if refusing == missing || refusing >= quorum.blocking() {
        Outlook::Lasting
    } else if silent > 0 && missing - silent < quorum.blocking() {
        Outlook::Stall
    } else {
        Outlook::Outage
    }
}

/// The `-NOQUORUM` error: one line of at most 1,024 bytes that explains why a command could not be decided.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoQuorum {
    line: String,
    /// Whether the failure is transient, as while a membership change is in progress.
    is_transient: bool,
    /// Whether the command was rejected before anything was sent, because the primaries were overloaded.
    is_busy: bool,
    outlook: Outlook,
}

impl NoQuorum {
    /// Formats `NOQUORUM 1 of 3 primaries voted, 2 needed: ADDR reason; ADDR reason`. If enough primaries replied,
    /// `shortfall` adds what was missing: `2 of 3 primaries voted, 2 needed that agree`.
    pub(crate) fn new(answered: usize, quorum: Quorum, shortfall: Shortfall, reasons: &[(String, String)]) -> Self {
        let total = quorum.total();
        let needed = quorum.needed();
        let mut line = format!("NOQUORUM {answered} of {total} primaries voted, {needed} needed");
        if answered >= needed {
            line.push_str(shortfall.suffix());
        }
        for (index, (address, reason)) in reasons.iter().enumerate() {
            line.push_str(if index == 0 { ": " } else { "; " });
            line.push_str(address);
            line.push(' ');
            line.push_str(reason);
        }
        let longest = (0..=NOQUORUM_LINE_BYTES.min(line.len())).rev().find(|&end| line.is_char_boundary(end));
        line.truncate(longest.unwrap_or(0));
        Self { line, is_transient: false, is_busy: false, outlook: Outlook::Lasting }
    }

    /// Returns the error for a command that was rejected before anything was sent, because the primaries were
    /// overloaded.
    pub(crate) fn busy() -> Self {
        let line = "NOQUORUM busy: the primaries have more to do than they can, so this was not begun; ask again later";
        Self { line: line.to_owned(), is_transient: false, is_busy: true, outlook: Outlook::Lasting }
    }

    /// Returns the error for a request that rivals have kept undecided.
    pub(crate) fn contended() -> Self {
        let line = "NOQUORUM contended: other clients' attempts kept splitting the votes, and none has won; ask again";
        Self { line: line.to_owned(), is_transient: false, is_busy: false, outlook: Outlook::Lasting }
    }

    /// Returns the error for a long ttl, for which the members are too young.
    pub(crate) fn young(youth: Youth) -> Self {
        let line = format!("NOQUORUM {youth}");
        Self { line, is_transient: false, is_busy: false, outlook: Outlook::Lasting }
    }

    /// Returns the error for a waiter whose lock would have expired before its grant.
    pub(crate) fn ttl_too_short(ttl: Ttl) -> Self {
        let line = format!("NOQUORUM a ttl of {} ms ends before the grant; ask for a longer ttl", ttl.as_millis());
        Self { line, is_transient: false, is_busy: false, outlook: Outlook::Lasting }
    }

    /// Refines the failure by the reasons for the missing votes: it is transient if a membership change caused one of
    /// them, and the wait of a new set is reported as such, not as a fault of each primary.
    fn caused_by(self, no_votes: &NoVoteReasons, quorum: Quorum) -> Self {
        let line = new_set_wait(no_votes, quorum).map_or(self.line, |wait| format!("NOQUORUM {wait}"));
        Self {
            line,
            is_transient: is_transient(no_votes),
            is_busy: self.is_busy,
            outlook: outlook_of(no_votes, quorum),
        }
    }

    pub(crate) const fn is_transient(&self) -> bool {
        self.is_transient
    }

    pub(crate) const fn outlook(&self) -> Outlook {
        self.outlook
    }

    pub(crate) const fn is_busy(&self) -> bool {
        self.is_busy
    }

    pub fn into_text(self) -> String {
        self.line
    }
}

impl fmt::Display for NoQuorum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.line)
    }
}

/// Returns whether some primary's vote did not count because a membership change is in progress.
pub(crate) fn is_transient(no_votes: &NoVoteReasons) -> bool {
    no_votes
        .iter()
        .flatten()
        .any(|reason| matches!(reason, NoVoteReason::MembersUnknown | NoVoteReason::MembersChanged))
}

/// Returns the wait of a new set, if that is the only reason why the primaries did not vote.
fn new_set_wait(no_votes: &NoVoteReasons, quorum: Quorum) -> Option<SetWait> {
    let left = |reason: &NoVoteReason| match reason {
        NoVoteReason::Quarantined(QuarantineReason::NewSet, left) => Some(*left),
        _ => None,
    };
    let mut lefts = no_votes.iter().flatten().map(left).collect::<Option<Vec<_>>>()?;
    lefts.sort_unstable();
    let left = *lefts.get(quorum.needed() - 1).filter(|left| !left.is_zero())?;
    Some(SetWait { cause: WaitCause::NewSet, left })
}

/// Returns why a round failed although a quorum replied: a membership change if one invalidated a vote, and otherwise
/// disagreement among the primaries.
fn shortfall_of(no_votes: &NoVoteReasons) -> Shortfall {
    if is_transient(no_votes) { Shortfall::Members } else { Shortfall::Agreement }
}

impl Coordinator {
    /// Returns the error for an attempt that was neither granted nor refused.
    pub(crate) async fn failure_reason(&self, round: &AcquireRound, verdict: AcquireVerdict) -> NoQuorum {
        let (answered, _) = round.report();
        match verdict {
            AcquireVerdict::TooLate => self.explain_too_late(round.report()),
            AcquireVerdict::Abandoned => {
                let reason =
                    ("the take-over".to_owned(), "was not begun, since the client's stream has ended".to_owned());
                self.shortfall(answered, Shortfall::TakeOver, &[reason])
            }
            _ => {
                // The error gives a reason for each primary, so wait for the outstanding votes.
                round.complete().await;
                let (answered, no_votes) = round.report();
                let mut shortfall = shortfall_of(&no_votes);
                let mut reasons = self.reasons(answered, &no_votes, shortfall);
                if round.lacks_number() {
                    shortfall = Shortfall::Number;
                    reasons.push(("the fencing number".to_owned(), "was not accepted by a quorum".to_owned()));
                }

                // A granter has failed before it accepted the number. The next attempt can do without it.
                let failed = no_votes.iter().flatten().count();
                let mut reason = self.shortfall(answered, shortfall, &reasons).caused_by(&no_votes, self.quorum());
                reason.is_transient |= round.lacks_number() && (1..round.quorum.blocking()).contains(&failed);
                reason
            }
        }
    }

    /// Builds the `NOQUORUM` error for a lock operation from the primaries that replied and the reasons why the others
    /// did not.
    pub(crate) fn explain(&self, (answered, no_votes): (NodeSet, NoVoteReasons)) -> NoQuorum {
        self.explain_as(shortfall_of(&no_votes), answered, &no_votes)
    }

    /// Like [`explain`](Self::explain), builds a `NOQUORUM` error, here for a lock whose validity ran out before the
    /// reply. The primaries in `answered` are listed as too late.
    pub(crate) fn explain_too_late(&self, (answered, no_votes): (NodeSet, NoVoteReasons)) -> NoQuorum {
        self.explain_as(Shortfall::Time, answered, &no_votes)
    }

    fn explain_as(&self, shortfall: Shortfall, answered: NodeSet, no_votes: &NoVoteReasons) -> NoQuorum {
        self.shortfall(answered, shortfall, &self.reasons(answered, no_votes, shortfall))
            .caused_by(no_votes, self.quorum())
    }

    fn reasons(&self, answered: NodeSet, no_votes: &NoVoteReasons, shortfall: Shortfall) -> Vec<(String, String)> {
        let too_late = matches!(shortfall, Shortfall::Time);
        let mut reasons = Vec::new();
        let asked: NodeSet = self.quorum().nodes().collect();
        for (id, node) in (0..).map_while(NodeId::new).zip(&self.nodes) {
            let reason = match &no_votes[id.index()] {
                Some(no_vote) => Some(no_vote.to_string()),
                None if !asked.contains(id) => node.last_error(),
                None => (too_late && answered.contains(id)).then(|| NoVoteReason::AnsweredTooLate.to_string()),
            };
            reasons.extend(reason.map(|reason| (node.address().to_owned(), reason)));
        }
        let absent = self.set.not_configured();
        reasons.extend(absent.into_iter().map(|name| (name, "a member of the set that is not configured".to_owned())));
        reasons
    }

    /// Builds the error for replies that do not determine who holds the lock.
    pub(crate) fn no_quorum(&self, answered: NodeSet, reasons: &[(String, String)]) -> NoQuorum {
        self.shortfall(answered, Shortfall::Agreement, reasons)
    }

    fn shortfall(&self, answered: NodeSet, shortfall: Shortfall, reasons: &[(String, String)]) -> NoQuorum {
        let mut reasons = reasons.to_vec();
        if self.set.has_grace() {
            reasons.extend(self.set.wait().map(|wait| ("the set is in a".to_owned(), wait.to_string())));
        }
        NoQuorum::new(answered.len(), self.quorum(), shortfall, &reasons)
    }
}

#[cfg(test)]
mod tests;
