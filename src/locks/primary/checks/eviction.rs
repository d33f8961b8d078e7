//! Detects evictions, which remove locks but may spare the marker.
//!
//! A connection compares the server's `evicted_keys` with the value from its handshake: after every batch if the server
//! can evict, and otherwise with each probe. Proxies that connect later must learn of the loss too. On a cluster the
//! count is part of the run id. Elsewhere older proxies would not accept that, so the marker is made to look like one
//! from before a restart.

use crate::primary::link::Settings;
use crate::primary::link::wire::Wire;
use crate::primary::reason::{classify, unexpected};
use crate::primary::scripts::RECORD_EVICTIONS;
use crate::primary::{EvictionPolicy, NoVoteReason};
use crate::protocol::{Answer, info_field, write_bulk};

/// The request whose reply has the count of evicted keys.
pub(crate) const READ_COUNT: &[&[u8]] = &[b"INFO", b"stats"];
/// The request whose reply has the eviction policy.
pub(crate) const READ_POLICY: &[&[u8]] = &[b"INFO", b"memory"];

/// Holds `<run id> <evicted_keys>` as of the last recorded eviction, or with 0 if there was none.
const COUNT_KEY: &[u8] = b"redlock-proxy:evicted";

/// What a server reports about evicting keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Evictions {
    /// `None` if the server does not report it.
    pub(crate) count: Option<u64>,
    /// `None` only if the server shows that it cannot evict.
    pub(crate) policy: Option<EvictionPolicy>,
}

impl Evictions {
    pub(crate) fn parse(info: &[u8]) -> Self {
        Self { count: count(info), policy: policy(info) }
    }

    /// Handles the reply to [`READ_COUNT`]. Fails if keys have been evicted, or may have been.
    pub(crate) fn check(&self, reply: &Answer) -> Result<(), NoVoteReason> {
        match count(text(reply)?) {
            None if self.policy.is_some() => Err(NoVoteReason::Other("INFO stats shows no evicted_keys".into())),
            count @ Some(_) if count != self.count => Err(self.reason()),
            _ => Ok(()),
        }
    }

    /// Handles the reply to [`READ_POLICY`].
    pub(crate) fn update_policy(&mut self, reply: &Answer) -> Result<(), NoVoteReason> {
        self.policy = policy(text(reply)?);
        Ok(())
    }

    /// Whether the server reports evictions that may have included the marker.
    pub(crate) fn may_include_marker(self) -> bool {
        self.count > Some(0) && self.policy.is_some_and(|policy| !policy.spares_lasting_keys())
    }

    /// Describes the risk and its remedy, if the server can evict.
    pub(crate) fn warning(self, has_quarantines: bool) -> Option<String> {
        let remedy = match self.policy? {
            EvictionPolicy::CACHE_MODE => "start it without --cache_mode",
            _ => "set its policy to noeviction",
        };
        let effect = match (has_quarantines, self.count) {
            (true, Some(_)) => "stops voting when it does",
            (true, None) => "drops live locks unnoticed when it does, since INFO shows no evicted_keys",
            (false, _) => "drops live locks when it does",
        };
        Some(format!("this primary may evict keys, and {effect}: {remedy}"))
    }

    pub(crate) fn reason(self) -> NoVoteReason {
        NoVoteReason::Evicting(self.policy.unwrap_or_else(|| EvictionPolicy::named(b"noeviction")))
    }

    /// Records evictions that no proxy has recorded yet. Fails if there were any, so that a server that keeps evicting
    /// stays disconnected.
    pub(crate) async fn record(self, wire: &mut Wire, settings: &Settings, run: &str) -> Result<(), NoVoteReason> {
        let Settings { keys, members, locator, .. } = settings;
        let (Some(count), Some(members), None) = (self.count, members, locator.address.slot()) else { return Ok(()) };
        if count == 0 && self.policy.is_none() {
            return Ok(());
        }
        let key = [&keys.prefix, COUNT_KEY].concat();
        let stored = if let Answer::Bulk(stored) = wire.demand(&[b"GET", &key]).await? { stored } else { "".into() };
        let current = format!("{run} {count}");
        // A stored count, even 0, shows that the server could evict while in use, whatever its policy is now.
        let is_watched = stored.starts_with(run.as_bytes());
        if stored == current || (!is_watched && self.policy.is_none()) {
            return Ok(());
        }
        let has_evicted = is_watched || count > 0;
        // Another proxy may have stored a newer count than this connection has read.
        self.check(&wire.ask(READ_COUNT).await?)?;
        let set = members.read(|known| known.set_name().clone());
        keys.encode_eval(&RECORD_EVICTIONS, 2, 4, &mut wire.output);
        let flag = if has_evicted { b"1" } else { b"0" };
        for word in [&key[..], &keys.marker, &stored, current.as_bytes(), set.as_bytes(), flag] {
            write_bulk([word], &mut wire.output);
        }
        match wire.answers(1).await?[..] {
            _ if !has_evicted => Ok(()),
            [Answer::Integer(0)] if !is_watched => Ok(()),
            _ => Err(self.reason()),
        }
    }
}

fn text(reply: &Answer) -> Result<&[u8], NoVoteReason> {
    match reply {
        Answer::Bulk(info) => Ok(info),
        Answer::Error(error) => Err(classify(error)),
        _ => Err(unexpected()),
    }
}

fn count(info: &[u8]) -> Option<u64> {
    info_field(info, "evicted_keys")?.parse().ok()
}

/// Managed services hide some of these fields, so only one that is present can rule out evictions.
fn policy(info: &[u8]) -> Option<EvictionPolicy> {
    match ["cache_mode", "maxmemory_policy", "maxmemory"].map(|name| info_field(info, name)) {
        [Some("cache"), ..] => Some(EvictionPolicy::CACHE_MODE),
        [Some("store"), ..] | [_, Some("noeviction"), _] | [.., Some("0")] => None,
        [_, name, _] => Some(EvictionPolicy::named(name.unwrap_or_default().as_bytes())),
    }
}
