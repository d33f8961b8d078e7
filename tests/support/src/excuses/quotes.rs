//! The excuses of all oracles, each with the sentence of `docs/guarantees.md` that grants it.

use std::collections::BTreeMap;
use std::fmt;

/// A documented exception to a guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Excuse {
    /// What a client observes, and why.
    pub name: &'static str,
    /// Without the targets of its links.
    pub sentence: &'static str,
}

/// Defines the constants and their list together, so that the test of the quotes can miss none.
macro_rules! excuses {
    ($($constant:ident, $name:literal, $sentence:expr;)*) => {
        impl Excuse {
            $(#[doc = $name] pub const $constant: Self = Self { name: $name, sentence: $sentence };)*
            /// Every excuse.
            pub const ALL: &[Self] = &[$(Self::$constant),*];
        }
    };
}

const KEEPING: &str = "A holder that keeps renewing keeps its lock, unless the lock is released, broken or taken over, \
    or no majority of the primaries can answer before its validity ends.";

excuses! {
    MISSED_RELEASE, "revived token: refill", "The release has missed a primary, and its record spreads: by a refill";
    DELAYED_REQUEST, "revived token: delayed request",
        "The network delays the request that took the lock until after the release.";
    RECLAIMED, "revived token: reclaim",
        "A primary that ran the release loses its data, and gets the token back from older data or by a reclaim.";
    NO_MAJORITY, "lost lock: no majority", KEEPING;
    NOT_RENEWING, "lost lock: the session's proxy exited", KEEPING;
    TAKEN_OVER, "lost lock: take-over", KEEPING;
    NO_RECORD, "lost lock: not yet repaired", "Only primaries that have the lock count towards that majority.";
    QUARANTINE, "lost lock: quarantine",
        "After a restart, flush, failover, eviction or clock jump, the proxy quarantines the primary at its next reply.";
    BEFORE_GRACE, "lost lock: before the grace period", "The remaining validity must cover the outage and those 5.5 s.";
    NO_RECLAIM, "lost lock: no reclaim", "`REXTEND` without `WITHIN`, and adopted locks, reclaim nothing.";
    NO_SOUND_MAJORITY, "pause: no sound majority",
        "While a majority of the members answers and is known to have all its records, a free lock is granted within \
        6 s, plus the time to copy them.";
    MAJORITY_LOST, "pause: a majority lost its data",
        "No new lock is granted for `max_ttl_ms`, even after an atomic slot migration that lost no key.";
    OVERLOAD, "pause: overload", "The primaries are overloaded | Excess requests get `NOQUORUM busy`";
    CLOCK_STEP, "pause: clock step",
        "If a majority's clocks step forward by up to 2 s, locking goes on: for `max_ttl_ms`, each grant is delayed by \
        that step, which its ttl must exceed. A larger step pauses locks for that time.";
    LASTING_RECORDS, "null: lasting records",
        "A request gets null only if, at some moment while it ran, another client held the lock or was being granted \
        it, an earlier waiter was queued for it, or lasting records blocked every quorum.";
    FAILING_MULTI_LOCK, "null: a failing RMLOCK",
        "The rival is an `RMLOCK` that fails on another key, and takes over 100 ms + 3 R to withdraw";
    PASSED_OVER, "overtaken: passed over",
        "A proxy dies, stalls or loses its quorum | Its waiters are passed over, about 250 ms + 4 R after a release";
    SPARE_PERMITS, "overtaken: spare permits", "those that find more permits free than waiters ahead";
    NEW_PROXY, "overtaken: new proxy",
        "A proxy started less than a second ago, as with `run --primary` | Its requests without `WAIT` may not know of \
        the queue yet";
    STUCK, "operator needed: stuck set",
        "It can stay stuck if fewer than a quorum have their data, and no running proxy has seen a quorum for ten minutes.";
}

/// How often each excuse was needed. It is displayed as a Markdown table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Excused(BTreeMap<Excuse, usize>);

impl Extend<Excuse> for Excused {
    fn extend<T: IntoIterator<Item = Excuse>>(&mut self, excuses: T) {
        for excuse in excuses {
            *self.0.entry(excuse).or_default() += 1;
        }
    }
}

impl fmt::Display for Excused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return writeln!(f, "No excuse was needed.");
        }
        writeln!(f, "| excuse | count | docs/guarantees.md |\n|---|---:|---|")?;
        for (Excuse { name, sentence }, count) in &self.0 {
            writeln!(f, "| {name} | {count} | {} |", sentence.replace(" |", ":"))?;
        }
        Ok(())
    }
}
