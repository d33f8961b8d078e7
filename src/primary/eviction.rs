//! Detects evictions, which remove locks but spare the marker, since it has no expiry.
//!
//! A connection compares the server's `evicted_keys` with the value from its handshake: after every batch if the server
//! can evict, and otherwise with each probe. Proxies that connect later must learn of the loss too. On a cluster the
//! count is part of the run id. Elsewhere older proxies would not accept that, so the marker is deleted instead.

use std::sync::LazyLock;

use super::link::Settings;
use super::link::wire::Wire;
use super::operation::Script;
use super::reason::{classify, unexpected};
use super::{EvictionPolicy, NoVoteReason};
use crate::protocol::{Answer, info_field, write_bulk};

/// The request whose reply has the count of evicted keys.
pub(crate) const READ_COUNT: &[&[u8]] = &[b"INFO", b"stats"];
/// The request whose reply has the eviction policy.
pub(crate) const READ_POLICY: &[&[u8]] = &[b"INFO", b"memory"];

/// Holds `<run id> <evicted_keys>` as of the last deletion of the marker.
const COUNT_KEY: &[u8] = b"redlock-proxy:evicted";

/// Deletes the marker, unless it is another set's, and replaces the stored count by compare-and-set. KEYS: the count,
/// the marker. ARGV: the expected count, the new one, the set's name. Returns 0 if there was no marker to delete.
static RECORD: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "if (redis.call('get', KEYS[1]) or '') ~= ARGV[1] then return 1 end
         local marker = redis.call('get', KEYS[2])
         if marker and marker:match('^%S+ (%S+)') ~= ARGV[3] then return 0 end
         local deleted = redis.call('del', KEYS[2])
         redis.call('set', KEYS[1], ARGV[2])
         return deleted",
    )
});

/// What a server reports about evicting keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Evictions {
    /// `None` if the server does not report it.
    pub(crate) count: Option<u64>,
    /// `None` if the server cannot evict.
    pub(crate) policy: Option<EvictionPolicy>,
}

impl Evictions {
    pub(crate) fn parse(info: &[u8]) -> Self {
        let field = |name| info_field(info, name);
        let is_limited = field("maxmemory").is_some_and(|limit| limit != "0");
        let policy = field("cache_mode").filter(|mode| *mode == "cache").or_else(|| field("maxmemory_policy"));
        Self {
            count: field("evicted_keys").and_then(|count| count.parse().ok()),
            policy: policy
                .filter(|name| is_limited && *name != "noeviction")
                .map(|name| EvictionPolicy::named(name.as_bytes())),
        }
    }

    /// Handles the reply to [`READ_COUNT`] or [`READ_POLICY`]. Fails if keys have been evicted.
    pub(crate) fn check(&mut self, reply: &Answer) -> Result<(), NoVoteReason> {
        let info = match reply {
            Answer::Bulk(info) => info,
            Answer::Error(error) => return Err(classify(error)),
            _ => return Err(unexpected()),
        };
        match info_field(info, "evicted_keys") {
            Some(count) if count.parse().ok() != self.count => return Err(self.reason()),
            Some(_) => {}
            None => self.policy = Self::parse(info).policy,
        }
        Ok(())
    }

    pub(crate) fn reason(self) -> NoVoteReason {
        NoVoteReason::Evicting(self.policy.unwrap_or_else(|| EvictionPolicy::named(b"noeviction")))
    }

    /// Records evictions that no proxy has recorded yet. Fails if there were any, so that a server that keeps evicting
    /// stays disconnected.
    pub(crate) async fn record(mut self, wire: &mut Wire, settings: &Settings, run: &str) -> Result<(), NoVoteReason> {
        let Settings { keys, members, locator, .. } = settings;
        let (Some(count), Some(members), None) = (self.count, members, locator.address.slot()) else { return Ok(()) };
        if count == 0 && self.policy.is_none() {
            return Ok(());
        }
        let key = [&keys.prefix, COUNT_KEY].concat();
        let stored = if let Answer::Bulk(stored) = wire.demand(&[b"GET", &key]).await? { stored } else { "".into() };
        let current = format!("{run} {count}");
        let has_evicted_before = stored.starts_with(run.as_bytes());
        if stored == current || (!has_evicted_before && (count == 0 || self.policy.is_none())) {
            return Ok(());
        }
        // Another proxy may have stored a newer count than this connection has read.
        self.check(&wire.ask(READ_COUNT).await?)?;
        let set = members.read(|known| known.set_name().clone());
        keys.encode_eval(&RECORD, 2, 3, &mut wire.output);
        for word in [&key[..], &keys.marker, &stored, current.as_bytes(), set.as_bytes()] {
            write_bulk([word], &mut wire.output);
        }
        match wire.answers(1).await?[..] {
            [Answer::Integer(0)] if !has_evicted_before => Ok(()),
            _ => Err(self.reason()),
        }
    }
}
