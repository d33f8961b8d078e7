//! Reads a server's evictions from `INFO`, and stores their count. [`Evictions`] decides what they mean.

use crate::primary::link::Settings;
use crate::primary::link::wire::Wire;
use crate::primary::members::Evictions;
use crate::primary::own_keys::MARKER_KEY;
use crate::primary::reason::{classify, unexpected};
use crate::primary::scripts::RECORD_EVICTIONS;
use crate::primary::{EvictionPolicy, NoVoteReason};
use crate::protocol::{Answer, info_field};
use crate::settings::EvictionCheck;

/// The request whose reply has the count of evicted keys.
pub(crate) const READ_COUNT: &[&[u8]] = &[b"INFO", b"stats"];
/// The request whose reply has the eviction policy.
pub(crate) const READ_POLICY: &[&[u8]] = &[b"INFO", b"memory"];

/// Holds `<run id> <evicted_keys>` as of the last recorded eviction, or with 0 if there was none.
const COUNT_KEY: &[u8] = b"redlock-proxy:evicted";

// The results of the script.
const STORED: i64 = 0;
const LOST: i64 = 1;
const CONFLICT: i64 = 2;

pub(crate) fn parse(info: &[u8], check: EvictionCheck) -> Evictions {
    Evictions::new(count(info), policy(info), check == EvictionCheck::Ignore)
}

/// Records evictions that no proxy has recorded yet. Fails if there were any, so that a server that keeps evicting
/// stays disconnected.
pub(crate) async fn record(
    mut evictions: Evictions,
    wire: &mut Wire,
    settings: &Settings,
    run: &str,
) -> Result<(), NoVoteReason> {
    let Settings { keys, members, locator, .. } = settings;
    let (Some(count), Some(members), None) = (evictions.count_to_store(), members, locator.address.slot()) else {
        return Ok(());
    };
    let key = keys.full(COUNT_KEY);
    let current = format!("{run} {count}");
    let set = members.read(|known| known.set_name().clone());
    let tag = format!("{:08x}", Evictions::WATCH_TAG);
    loop {
        let stored = if let Answer::Bulk(stored) = wire.demand(&[b"GET", &key]).await? { stored } else { "".into() };
        if stored == current {
            return Ok(());
        }
        let evicted = match count {
            0 => "none",
            _ if stored.starts_with(run.as_bytes()) => "new",
            _ => "some",
        };
        // Another proxy may have stored a newer count than this connection has read.
        evictions.observe(self::count(text(&wire.ask(READ_COUNT).await?)?))?;
        if evictions.count_to_store() != Some(count) {
            return Err(NoVoteReason::ConnectionLost);
        }
        let may_evict = if evictions.may_evict_own_keys() { "1" } else { "0" };
        let words =
            [&[&stored[..]][..], &[current.as_str(), &set, &tag, evicted, may_evict].map(str::as_bytes)].concat();
        wire.output.extend_from_slice(&keys.call(&RECORD_EVICTIONS, &[COUNT_KEY, MARKER_KEY], &words));
        match wire.answers(1).await?[..] {
            [Answer::Integer(CONFLICT)] => {}
            [Answer::Integer(LOST)] => return Err(evictions.reason()),
            [Answer::Integer(STORED)] => return Ok(()),
            _ => return evictions.without_stored_count(),
        }
    }
}

pub(crate) fn text(reply: &Answer) -> Result<&[u8], NoVoteReason> {
    match reply {
        Answer::Bulk(info) => Ok(info),
        Answer::Error(error) => Err(classify(error)),
        _ => Err(unexpected()),
    }
}

pub(crate) fn count(info: &[u8]) -> Option<u64> {
    info_field(info, "evicted_keys")?.parse().ok()
}

/// Managed services hide some of these fields, so only one that is present can rule out evictions.
pub(crate) fn policy(info: &[u8]) -> Option<EvictionPolicy> {
    match ["cache_mode", "maxmemory_policy", "maxmemory"].map(|name| info_field(info, name)) {
        [Some("cache"), ..] => Some(EvictionPolicy::CACHE_MODE),
        [Some("store"), ..] | [_, Some("noeviction"), _] | [.., Some("0")] => None,
        [_, name, _] => Some(EvictionPolicy::named(name.unwrap_or_default().as_bytes())),
    }
}
