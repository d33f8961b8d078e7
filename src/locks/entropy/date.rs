//! The time at which a token was issued. A token carries it, so that a lock's age outlasts the proxy that granted it.
//!
//! It is only shown to people, and no decision depends on it. An adopted lock's record has no room for it.

use std::time::Duration;

use crate::limits::{TOKEN_HEX_DIGITS, TOKEN_RANDOM_BYTES};
use crate::lock::Token;

/// This byte tells a dated token from most that are random throughout. An implausible time reveals nearly all others.
const TAG: u8 = 0xda;
const TAG_AT: usize = 7;
/// The position of the Unix time, in seconds.
const TIME_AT: usize = 12;
/// The start of 2025, which precedes every dated token.
const EARLIEST: Duration = Duration::from_hours(482_136);
/// How far the clock that has dated a token may be ahead.
const SKEW: Duration = Duration::from_secs(60);

/// Writes `unix_time` into the `random` bytes of a new token.
pub(crate) fn mark(random: &mut [u8; TOKEN_RANDOM_BYTES], unix_time: Duration) {
    let seconds = u32::try_from(unix_time.as_secs()).unwrap_or(0);
    random[TAG_AT] = TAG;
    random[TIME_AT..][..size_of::<u32>()].copy_from_slice(&seconds.to_be_bytes());
}

/// Returns the age of a proxy's `token` at `unix_time`, or `None` if it has no date.
pub(crate) fn age(token: &[u8], unix_time: Duration) -> Option<Duration> {
    let token = token.strip_suffix(b".shared").unwrap_or(token);
    if Token::value_in(token).is_some() {
        return None;
    }

    let digits = str::from_utf8(token.last_chunk::<TOKEN_HEX_DIGITS>()?).ok()?;
    let number = |at: usize, bytes: usize| u64::from_str_radix(digits.get(2 * at..2 * (at + bytes))?, 16).ok();
    let issued = Duration::from_secs(number(TIME_AT, size_of::<u32>())?);
    let is_dated = number(TAG_AT, 1)? == u64::from(TAG) && (EARLIEST..=unix_time + SKEW).contains(&issued);
    is_dated.then(|| unix_time.saturating_sub(issued))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entropy::{Entropy, SystemEntropy};
    use crate::lock::{Owner, Permits};

    const ISSUED: Duration = Duration::from_secs(1_800_000_001);
    const AGE: Duration = Duration::from_secs(100_001);

    #[test]
    fn every_kind_of_token_shows_its_age() {
        let owner = Owner::new("host:1").expect("it is valid");
        for (keys, is_session, semaphore) in [(1, false, None), (20, true, None), (1, true, Some(Permits::MAX))] {
            let bytes = SystemEntropy.token_bytes_for(keys, is_session, semaphore, Some(ISSUED));
            for token in [Token::sign(None, bytes), Token::sign(Some(&owner), bytes), Token::sign_shared(None, bytes)] {
                assert_eq!(age(token.as_bytes(), ISSUED + AGE), Some(AGE));
                assert_eq!(age(token.as_bytes(), ISSUED.saturating_sub(SKEW)), Some(Duration::ZERO));
                assert_eq!(age(token.as_bytes(), ISSUED.saturating_sub(2 * SKEW)), None);
            }
        }
    }

    #[test]
    fn hardly_any_undated_token_seems_to_have_an_age() {
        let seems_dated = |_: &u32| age(Token::sign(None, SystemEntropy.token_bytes()).as_bytes(), ISSUED).is_some();
        // Six are expected.
        assert!((0..100_000).filter(seems_dated).count() < 50);
    }
}
