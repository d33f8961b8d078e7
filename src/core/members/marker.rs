//! The marker: a key without an expiry by which proxies detect that a primary has lost data. No I/O.
//!
//! A primary that loses its data loses the marker too. One restored from an old snapshot has a marker whose run id
//! differs from the server's. Each loss gets a new epoch, so a proxy also notices a loss that another proxy has already
//! marked.
//!
//! The format is `1 <set> <N> <max_ttl_ms> <run> <epoch> <state>`, where the first field is its version:
//!
//! | field | content |
//! |---|---|
//! | version | `1`, or `2` once the members have changed. With `2`, the primary does not vote without its membership record |
//! | set, N | `set_name`, and the number of members. A primary with the marker of another set does not vote, and is not written to |
//! | `max_ttl_ms` | That setting. While it is being [lowered](super::max_ttl), the field is `<old>><new>`: the new value says which locks are long, and the old one sets the quarantine |
//! | run | The server process: its `run_id`, or `master_replid` on Dragonfly before 2.2. On a cluster, `<run_id>/<slot>/<evicted_keys>`. After an eviction elsewhere, `evicted` |
//! | epoch | 32 random hex digits, which change with each data loss. They end in `77617463` if the proxy watches for evictions |
//! | state | `sound` if the member votes, `forgot` in a quarantine, or `grace` in a grace period |

use alloc::string::ToString;
use alloc::sync::Arc;
use core::fmt;

use bytes::Bytes;

use crate::limits::{MAX_TTL_MS, PRIMARIES, SET_NAME_BYTES};
use crate::lock::Ttl;

/// The format version, which is the first field of a marker.
const VERSION: &str = "1";
/// The version once the membership has changed.
const VERSION_WITH_RECORD: &str = "2";

/// 128 random bits that change whenever a primary loses data, or gets a new membership record or maximum ttl.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch(pub u128);

/// Whether a primary may vote, according to its marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum MarkerState {
    /// The primary has lost no short lock that is still held: any that it lost have expired or been restored by a refill.
    Sound,
    /// The primary may have lost locks that are still held, and is quarantined.
    Forgot,
}

/// The parsed value of a marker.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Marker {
    /// The name of the set to which the primary belongs: the `set_name` setting of its proxies.
    pub set: Arc<str>,
    /// Number of primaries in the set.
    pub total: usize,
    /// The longest ttl that a quarantine outlasts.
    pub max_ttl: Ttl,
    /// A lower limit for the locks that are granted or extended from now on.
    pub lowered_to: Option<Ttl>,
    /// The run id of the server to which this marker was written.
    pub run: Arc<str>,
    pub epoch: Epoch,
    pub state: MarkerState,
    /// Whether a primary in the state `Forgot` is in its grace period. The state is then written as `grace`.
    pub is_in_grace: bool,
    /// Whether the set's membership has ever changed, so that a proxy must read the membership record instead of
    /// relying on its configured list of primaries.
    pub needs_record: bool,
}

impl Marker {
    /// Parses a stored value. Returns `None` if no proxy of this version could have written it.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let mut words = core::str::from_utf8(value).ok()?.split(' ');
        let mut next = || words.next().filter(|word| !word.is_empty());
        let version = next()?;
        let set = next().filter(|set| is_set_name(set))?.into();
        let total = number(next()?).and_then(|total| usize::try_from(total).ok())?;
        let (max_ttl, lowered_to) = ttls(next()?)?;
        let marker = Self {
            set,
            total,
            max_ttl,
            lowered_to,
            run: next()?.into(),
            epoch: epoch(next()?)?,
            state: match next()? {
                "sound" => MarkerState::Sound,
                "forgot" | "grace" => MarkerState::Forgot,
                _ => return None,
            },
            is_in_grace: value.ends_with(b" grace"),
            needs_record: version == VERSION_WITH_RECORD,
        };
        let is_known_version = [VERSION, VERSION_WITH_RECORD].contains(&version);
        (is_known_version && words.next().is_none() && (1..=PRIMARIES).contains(&marker.total)).then_some(marker)
    }

    /// Returns the longest ttl that is granted whatever the member's age.
    pub fn limit(&self) -> Ttl {
        self.lowered_to.unwrap_or(self.max_ttl)
    }

    /// Whether both markers describe the same data in the same state, that is, differ at most in `max_ttl`.
    pub fn describes_same_data(&self, other: &Self) -> bool {
        *self == Self { max_ttl: self.max_ttl, ..other.clone() }
    }

    /// Encodes the value that is stored on the primary.
    pub fn encode(&self) -> Bytes {
        self.to_string().into_bytes().into()
    }
}

impl fmt::Display for Marker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { set, total, max_ttl, lowered_to, run, epoch: Epoch(epoch), state, is_in_grace, needs_record } = self;
        let version = if *needs_record { VERSION_WITH_RECORD } else { VERSION };
        let state = match state {
            MarkerState::Sound => "sound",
            MarkerState::Forgot if *is_in_grace => "grace",
            MarkerState::Forgot => "forgot",
        };
        write!(f, "{version} {set} {total} {}", max_ttl.as_millis())?;
        if let Some(lowered_to) = lowered_to {
            write!(f, ">{}", lowered_to.as_millis())?;
        }
        write!(f, " {run} {epoch:032x} {state}")
    }
}

/// Parses `max_ttl`, and the value to which it is being lowered.
fn ttls(word: &str) -> Option<(Ttl, Option<Ttl>)> {
    let ttl = |word| number(word).filter(|millis| MAX_TTL_MS.contains(millis)).and_then(Ttl::from_millis);
    let Some((old, new)) = word.split_once('>') else { return Some((ttl(word)?, None)) };
    let (old, new) = (ttl(old)?, ttl(new)?);
    (new < old).then_some((old, Some(new)))
}

/// Parses a decimal number, accepting only its canonical form: no sign and no leading zeros.
pub(super) fn number(word: &str) -> Option<u64> {
    word.parse().ok().filter(|number: &u64| number.to_string() == word)
}

/// Parses a marker's epoch, which must be exactly 32 lower-case hex digits.
pub(super) fn epoch(word: &str) -> Option<Epoch> {
    let is_written = word.len() == 32 && word.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    u128::from_str_radix(word, 16).ok().filter(|_| is_written).map(Epoch)
}

/// Returns whether `name` is a valid name for a set of primaries.
pub fn is_set_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    (1..=SET_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests;
