//! The excuses of all oracles, each with the place and the words of the manual that grant it.

use std::collections::BTreeMap;
use std::{fmt, fs};

use Source::{Guarantees, Limit};

/// Where the manual grants an excuse.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// `docs/guarantees.md`, for an exception that is part of a promise.
    Guarantees,
    /// The case with this number in `docs/limits.md`.
    Limit(&'static str),
}

impl Source {
    /// Whether it has these words, apart from line breaks and the markup of links.
    pub fn says(self, words: &str) -> bool {
        let Some(text) = self.markdown() else { return false };

        let mut text = text.split_whitespace().collect::<Vec<_>>().join(" ").replace('[', "");
        while let Some((before, link)) = text.split_once("](") {
            text = before.to_owned() + link.split_once(')').expect("a link ends").1;
        }
        text.contains(words)
    }

    fn markdown(self) -> Option<String> {
        let docs = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs");
        let read = |page: &str| fs::read_to_string(format!("{docs}/{page}")).expect("the page exists");
        let Limit(number) = self else { return Some(read("guarantees.md")) };

        let limits = read("limits.md");
        let (_, rest) = limits.split_once(&format!("\n### {number} "))?;
        rest.split("\n#").next().map(str::to_owned)
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Guarantees => write!(f, "the guarantees"),
            Limit(number) => write!(f, "limit {number}"),
        }
    }
}

/// A documented exception to a guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Excuse {
    /// What a client observes, and why.
    pub name: &'static str,
    /// Where the sentence is.
    pub source: Source,
    /// Without the targets of its links.
    pub sentence: &'static str,
}

/// Defines the constants and their list together, so that the test of the quotes can miss none.
macro_rules! excuses {
    ($($constant:ident, $name:literal, $source:expr, $sentence:literal;)*) => {
        impl Excuse {
            $(#[doc = $name] pub const $constant: Self = Self { name: $name, source: $source, sentence: $sentence };)*
            /// Every excuse.
            pub const ALL: &[Self] = &[$(Self::$constant),*];
        }
    };
}

excuses! {
    MISSED_RELEASE, "revived token: refill", Limit("7.1"),
        "The release has missed a primary, and its record spreads: by a refill";
    DELAYED_REQUEST, "revived token: delayed request", Limit("7.2"),
        "The network delays the request that took the lock until after the release.";
    RECLAIMED, "revived token: reclaim", Limit("7.3"),
        "A primary that ran the release loses its data, and gets the token back from older data or by a reclaim.";
    NO_MAJORITY, "lost lock: no majority", Limit("3.1"),
        "No majority of the primaries can answer before the validity ends.";
    NOT_RENEWING, "lost lock: the session's proxy exited", Limit("3.5"), "The proxy of a session lock exits";
    TAKEN_OVER, "lost lock: take-over", Guarantees, "unless the lock is released, broken or taken over";
    NO_RECORD, "lost lock: not yet repaired", Limit("3.2"),
        "Only primaries that have the lock count towards a renewal's majority.";
    QUARANTINE, "lost lock: quarantine", Limit("3.1"), "A quarantined primary does not count.";
    BEFORE_GRACE, "lost lock: before the grace period", Limit("3.3"),
        "A majority loses its data, and the validity ends before the grace period begins.";
    NO_RECLAIM, "lost lock: no reclaim", Limit("3.4"),
        "A majority loses its data, and the lock is adopted, or renewed by `REXTEND` without `WITHIN`.";
    NO_SOUND_MAJORITY, "pause: no sound majority", Limit("5.1"),
        "Fewer than a quorum of the members answer and are known to have all their records.";
    MAJORITY_LOST, "pause: a majority lost its data", Limit("5.2"), "No new lock is granted for `max_ttl_ms`.";
    OVERLOAD, "pause: overload", Limit("5.5"), "Excess requests get `NOQUORUM busy`.";
    CLOCK_STEP, "pause: clock step", Limit("5.4"), "A majority's clocks step forward.";
    LASTING_RECORDS, "null: lasting records", Limit("6.3"), "Lasting records and silent members block every quorum.";
    FAILING_MULTI_LOCK, "null: a failing RMLOCK", Limit("6.5"),
        "the rival is an `RMLOCK` that fails on another key, and takes over 500 ms + R to withdraw";
    PASSED_OVER, "overtaken: passed over", Limit("8.1"), "A proxy dies, stalls or loses its quorum.";
    SPARE_PERMITS, "overtaken: spare permits", Guarantees, "requests that find more permits free than waiters ahead";
    NEW_PROXY, "overtaken: new proxy", Limit("8.2"), "A proxy started less than a second ago";
    STUCK, "operator needed: stuck set", Limit("5.12"),
        "Fewer than a quorum have their data, and no running proxy has seen a quorum for ten minutes.";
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
        writeln!(f, "| excuse | count | the manual says | in |\n|---|---:|---|---|")?;
        for (Excuse { name, source, sentence }, count) in &self.0 {
            writeln!(f, "| {name} | {count} | {sentence} | {source} |")?;
        }
        Ok(())
    }
}
