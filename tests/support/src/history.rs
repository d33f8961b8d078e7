//! Mutual exclusion checker: finds two simultaneous holders of a lock in a history of grants.
//!
//! Tests record what their clients observed, and this module checks the record without I/O or a clock. To rule out
//! false positives, it counts only the interval in which a client is *certain* to hold the lock. That interval starts
//! when the reply arrives. It ends when the validity expires, counted from when the command was **sent**, or when the
//! client starts to release the lock, whichever is first. If the intervals of two grants of one key overlap, two
//! clients held the lock at the same time. That is a violation unless both tokens belong to a shared lock.
//!
//! Times are durations since an arbitrary epoch common to all clients. The submodules use the same intervals to check
//! that fencing numbers increase ([`fences`]) and that primaries keep no stale records ([`leaks`]). Another checks
//! that locks are granted at all ([`progress`]), and one that the proxies' logs tell the same story ([`logged`]).

use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::time::Duration;

pub mod fences;
pub mod leaks;
pub mod logged;
pub mod past;
pub mod progress;

/// Identifies one successful lock acquisition in a recorded test history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct GrantId(usize);

/// The timing of a command that granted or extended a lock, and the validity in its reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Answer {
    /// The time just before the command was sent, measured from the start of the test.
    pub sent: Duration,
    /// The time at which the whole reply had been read, measured from the start of the test.
    pub arrived: Duration,
    /// How long the lock is guaranteed to be held, as reported in the reply.
    pub validity: Duration,
}

impl Answer {
    /// Returns the interval in which the client is certain to hold the lock: from the reply's arrival until the send
    /// time plus the validity. It is empty if the round trip took longer than the validity.
    fn certain(self) -> (Duration, Duration) {
        (self.arrived, self.sent + self.validity)
    }
}

#[derive(Debug, Clone)]
struct Grant {
    client: String,
    key: String,
    answers: Vec<Answer>,
    given_up: Option<Duration>,
    fence: Option<u64>,
    token: Option<String>,
}

impl Grant {
    /// Returns the intervals in which the client is certain to hold the lock.
    fn certain(&self) -> impl Iterator<Item = (Duration, Duration)> {
        let until = self.given_up.unwrap_or(Duration::MAX);
        let spans = self.answers.iter().map(move |answer| {
            let (from, to) = answer.certain();
            (from, to.min(until))
        });
        spans.filter(|(from, to)| from < to)
    }
}

/// The grants, extensions and releases that clients observed.
#[derive(Debug, Clone, Default)]
pub struct History {
    grants: Vec<Grant>,
}

impl History {
    /// An empty history.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records that `client` was granted the lock `key`.
    pub fn granted(&mut self, client: impl Into<String>, key: impl Into<String>, answer: Answer) -> GrantId {
        let (client, key) = (client.into(), key.into());
        self.grants.push(Grant { client, key, answers: vec![answer], given_up: None, fence: None, token: None });
        GrantId(self.grants.len() - 1)
    }

    /// Records an extension of the grant, or a confirmed renewal of a session lock.
    pub fn extended(&mut self, grant: GrantId, answer: Answer) {
        self.grants[grant.0].answers.push(answer);
    }

    /// Records that the holder stopped relying on the lock at `at`, because it was about to send RUNLOCK, reacquire the
    /// lock with the same `OWNER`, or disconnect. It does not matter whether that action succeeded.
    pub fn given_up(&mut self, grant: GrantId, at: Duration) {
        let given_up = &mut self.grants[grant.0].given_up;
        *given_up = Some(given_up.map_or(at, |earlier| earlier.min(at)));
    }

    /// Returns the number of grants.
    pub fn len(&self) -> usize {
        self.grants.len()
    }

    /// Returns whether the history has no grants.
    pub fn is_empty(&self) -> bool {
        self.grants.is_empty()
    }

    /// Returns, for each pair of conflicting grants of a lock, the first interval in which both were held. The result
    /// is empty if mutual exclusion held.
    pub fn overlaps(&self) -> Vec<Overlap> {
        let mut spans: BTreeMap<&str, Vec<Span>> = BTreeMap::new();
        for (index, grant) in self.grants.iter().enumerate() {
            let of_key = spans.entry(&grant.key).or_default();
            of_key.extend(grant.certain().map(|(from, to)| Span { from, to, grant: GrantId(index) }));
        }
        let mut overlaps = Vec::new();
        for (key, mut spans) in spans {
            spans.sort_by_key(|span| (span.from, span.to, span.grant));
            self.overlaps_of(key, &spans, &mut overlaps);
        }
        overlaps
    }

    /// Appends to `overlaps` the conflicts among `spans`, the intervals in which clients held `key`. The spans must be
    /// sorted by start time.
    fn overlaps_of(&self, key: &str, spans: &[Span], overlaps: &mut Vec<Overlap>) {
        let mut open: Vec<Span> = Vec::new();
        let mut shown = HashSet::new();
        for &span in spans {
            // A span that ends exactly when the next one starts does not overlap it.
            open.retain(|earlier| earlier.to > span.from);
            let is_rival = |earlier: &&Span| earlier.grant != span.grant && !self.share(earlier.grant, span.grant);
            for earlier in open.iter().filter(is_rival) {
                let pair = (earlier.grant.min(span.grant), earlier.grant.max(span.grant));
                if shown.insert(pair) {
                    overlaps.push(Overlap {
                        key: key.to_owned(),
                        earlier: self.describe(*earlier),
                        later: self.describe(span),
                        from: span.from,
                        to: span.to.min(earlier.to),
                    });
                }
            }
            open.push(span);
        }
    }

    /// Returns whether both grants are shared, and so may overlap.
    fn share(&self, one: GrantId, other: GrantId) -> bool {
        let is_shared =
            |grant: GrantId| self.grants[grant.0].token.as_ref().is_some_and(|token| token.ends_with(".shared"));
        is_shared(one) && is_shared(other)
    }

    fn describe(&self, span: Span) -> Held {
        Held { grant: span.grant, client: self.grants[span.grant.0].client.clone(), from: span.from, to: span.to }
    }

    /// Panics if any two grants overlap, listing both grants of each overlap.
    #[track_caller]
    pub fn assert_exclusive(&self) {
        let overlaps = self.overlaps();
        let text: Vec<String> = overlaps.iter().map(Overlap::to_string).collect();
        assert!(overlaps.is_empty(), "{} of {} grants overlap:\n{}", overlaps.len(), self.len(), text.join("\n"));
    }
}

#[derive(Debug, Clone, Copy)]
struct Span {
    from: Duration,
    to: Duration,
    grant: GrantId,
}

/// An interval in which a client is certain to hold a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Held {
    /// The lock acquisition under which the client held the lock in this interval.
    pub grant: GrantId,
    /// The client that holds the lock.
    pub client: String,
    /// The start of the interval in which the client is certain to hold the lock.
    pub from: Duration,
    /// The end of the interval in which the client is certain to hold the lock.
    pub to: Duration,
}

impl fmt::Display for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (grant {}) held it from {:?} to {:?}", self.client, self.grant.0, self.from, self.to)
    }
}

/// Two grants of one key that were held at the same time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Overlap {
    /// The key that both clients held.
    pub key: String,
    /// Of the two overlapping intervals in which a client held the lock, the one that started first.
    pub earlier: Held,
    /// Of the two overlapping intervals in which a client held the lock, the one that started second.
    pub later: Held,
    /// The time from which both clients held the lock.
    pub from: Duration,
    /// The time until which both clients held the lock.
    pub to: Duration,
}

impl fmt::Display for Overlap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, earlier, later, from, to } = self;
        write!(f, "{key}: {earlier}, and {later}: both for {:?}", to.saturating_sub(*from))
    }
}

#[cfg(test)]
mod tests;
