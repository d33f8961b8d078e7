//! The lock history (`log.history`): log lines that say who held a lock, from when, and how the hold ended.
//!
//! A holder may renew and release through any proxy, and a proxy may be killed, so no proxy is sure to see the end of a
//! hold. Every line therefore has `until_ms`, the time by which the hold ends unless a later line says otherwise. A
//! renewal is logged only if it passes that time, and then moves it well ahead, or if it shortens an adopted lock.
//!
//! A `renew` line's `until_ms` is a minute to an hour after its `expires_ms`. A proxy that stops logs the exact expiry
//! in both fields.

use std::time::{Duration, SystemTime};

use dashmap::DashMap;
use parking_lot::RwLock;

use crate::adopt::holder_in;
use crate::coordinator::Identity;
use crate::limits::{HISTORY_HOLDS, HISTORY_SLACK};
use crate::lock::{Confirmed, Moment, Resource, Token, fingerprint};
use crate::log::text;
use crate::protocol::glob::PatternSet;

/// The target of the lock history's lines.
pub const LOG_TARGET: &str = "redlock_proxy::history";

/// The holds that this proxy has logged and not yet seen end.
#[derive(Debug)]
pub(crate) struct History {
    /// Tells this proxy's lines from those of others, and from its own before a restart.
    proxy: String,
    patterns: RwLock<PatternSet>,
    holds: DashMap<HoldName, Hold>,
}

/// Identifies a hold in the same way on every proxy.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct HoldName {
    resource: Resource,
    id: String,
}

#[derive(Debug)]
struct Hold {
    /// When this proxy first saw the hold.
    since: Moment,
    expires_at: Moment,
    /// When the latest successful renewal began, or 0 without one.
    renewed_at: Moment,
    /// Whether a later renewal has found no quorum.
    is_failing: bool,
    /// The value of `expires_at` at the last line.
    logged_expiry: Moment,
    /// The `until_ms` of the last line.
    logged_until: Moment,
}

impl Hold {
    fn new(since: Moment, expires_at: Moment) -> Self {
        Self {
            since,
            expires_at,
            renewed_at: Moment::from_micros(0),
            is_failing: false,
            logged_expiry: expires_at,
            logged_until: expires_at,
        }
    }

    /// Returns the `until_ms` for a renewal. A hold of days needs a few lines a day, and a short one still gets a close
    /// bound.
    fn bound(&self, now: Moment) -> Moment {
        self.expires_at.after((now.since(self.since) / 4).clamp(*HISTORY_SLACK.start(), *HISTORY_SLACK.end()))
    }
}

/// What a renewal does to a lock's expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Renewal {
    Extends,
    /// Lock code may also set an earlier expiry.
    Replaces,
}

/// What the first line of a hold says about its grant.
pub(super) struct Granted<'a> {
    pub(super) token: &'a Token,
    pub(super) client: &'a Identity,
    pub(super) fence: Option<u64>,
    pub(super) waited: Duration,
    pub(super) validity_ms: u64,
    pub(super) expires_at: Moment,
}

/// How a hold ended.
#[derive(Debug, Clone, Copy)]
pub(crate) enum End<'a> {
    /// Its holder asked for the release at this time.
    Released(Moment),
    /// Likewise, but no quorum confirmed that it still held the lock.
    GivenUp(Moment),
    /// Lock code deleted it. No token proves that this client is the holder.
    Deleted(&'a Identity),
    Broken(&'a Identity),
    TakenOver(&'a Identity),
    /// The text is the cause.
    Lost(&'a str),
    /// The connection of a session lock closed, or the grant was not delivered.
    Abandoned,
    /// Its ttl ran out, as far as this proxy knows.
    Expired,
}

impl End<'_> {
    fn reason(self) -> &'static str {
        match self {
            Self::Released(_) | Self::Deleted(_) => "released",
            Self::Broken(_) => "broken",
            Self::TakenOver(_) => "taken_over",
            Self::Lost(_) | Self::GivenUp(_) => "lost",
            Self::Abandoned => "abandoned",
            Self::Expired => "expired",
        }
    }

    /// Whether the hold has ended for all proxies. Otherwise it lasts until its records expire, and its holder may
    /// renew it through another.
    fn is_final(self) -> bool {
        !matches!(self, Self::Lost(_) | Self::Abandoned | Self::Expired)
    }
}

impl History {
    pub(crate) fn new(proxy: u64) -> Self {
        Self { proxy: format!("{proxy:016x}"), patterns: RwLock::default(), holds: DashMap::new() }
    }

    /// Logs the locks that match `patterns` from now on. The last lines of other holds stay as they are.
    pub(super) fn set_patterns(&self, patterns: &[String]) {
        *self.patterns.write() = patterns.iter().collect();
        self.holds.retain(|name, _| self.covers(&name.resource));
    }

    fn covers(&self, resource: &Resource) -> bool {
        let name = resource.lock_name();
        self.patterns.read().matches(name)
    }

    /// Returns the name of the hold that `record` stands for, or `None` if the history does not cover the lock.
    pub(super) fn name(&self, resource: &Resource, record: &[u8]) -> Option<HoldName> {
        self.covers(resource).then(|| HoldName { resource: resource.clone(), id: hold_id(record) })
    }

    pub(super) fn begin(&self, name: HoldName, grant: &Granted<'_>, now: Moment) {
        let Granted { token, client, fence, waited, validity_ms, expires_at } = *grant;
        let (time_ms, until_ms) = wall_times(now, expires_at);
        tracing::info!(
            target: LOG_TARGET, event = "begin", key = text(name.resource.lock_name()), hold = name.id,
            kind = kind_of(&name.resource, token), owner = Token::owner_in(token.as_bytes()).map(text),
            user = client.user.as_deref(), client = client.address, client_name = client.name.as_deref().map(text),
            fence, waited_ms = millis(waited), validity_ms, time_ms, until_ms, proxy = self.proxy, "lock history"
        );
        self.track(name, Hold::new(now, expires_at));
    }

    pub(super) fn renew(&self, name: HoldName, Confirmed { started, ttl }: Confirmed, renewal: Renewal, now: Moment) {
        let expires_at = started.after(ttl.as_duration());
        let Some(mut hold) = self.holds.get_mut(&name) else {
            let mut hold = Hold { renewed_at: started, ..Hold::new(now, expires_at) };
            self.log_renewal(&name, hold.bound(now), &mut hold, now);
            return self.track(name, hold);
        };
        // Concurrent renewals may finish out of order.
        let replaces = renewal == Renewal::Replaces && started >= hold.renewed_at;
        hold.expires_at = if replaces { expires_at } else { hold.expires_at.max(expires_at) };
        hold.renewed_at = hold.renewed_at.max(started);
        hold.is_failing = false;
        if !(hold.logged_expiry..=hold.logged_until).contains(&hold.expires_at) {
            self.log_renewal(&name, hold.bound(now), &mut hold, now);
        }
    }

    /// Notes that the renewal that began at `started` has found no quorum.
    pub(super) fn fail_renewal(&self, name: &HoldName, started: Moment) {
        if let Some(mut hold) = self.holds.get_mut(name) {
            hold.is_failing |= started >= hold.renewed_at;
        }
    }

    /// Logs the end of a hold. An end that is not final is logged only if this proxy has logged the hold before.
    pub(super) fn end(&self, name: &HoldName, end: End<'_>, now: Moment) {
        let hold = self.holds.remove(name).map(|(_, hold)| hold);
        if matches!((end, &hold), (End::GivenUp(at), Some(hold)) if hold.expires_at <= at) {
            // The next sweep would have logged this earlier end.
            self.log_end(name, End::Expired, hold.as_ref(), now);
        }
        if end.is_final() || hold.is_some() {
            self.log_end(name, end, hold.as_ref(), now);
        }
    }

    /// Logs the end of the holds whose ttl has run out.
    pub(super) fn sweep(&self, now: Moment) {
        self.holds.retain(|name, hold| {
            if hold.expires_at <= now {
                self.log_end(name, End::Expired, Some(hold), now);
            }
            hold.expires_at > now
        });
    }

    /// Lowers each hold's bound to its expiry, since a proxy that stops will not log the end.
    pub(super) fn close(&self, now: Moment) {
        self.sweep(now);
        for mut entry in self.holds.iter_mut().filter(|hold| hold.logged_until > hold.expires_at) {
            let (name, hold) = entry.pair_mut();
            self.log_renewal(name, hold.expires_at, hold, now);
        }
    }

    /// A hold that does not fit is still bounded by its lines, since each of its renewals is then logged.
    fn track(&self, name: HoldName, hold: Hold) {
        if self.holds.len() < HISTORY_HOLDS {
            self.holds.insert(name, hold);
        }
    }

    fn log_renewal(&self, name: &HoldName, until: Moment, hold: &mut Hold, now: Moment) {
        hold.logged_expiry = hold.expires_at;
        hold.logged_until = until;
        let (time_ms, expires_ms) = wall_times(now, hold.expires_at);
        let until_ms = expires_ms + millis(until.since(hold.expires_at));
        tracing::info!(
            target: LOG_TARGET, event = "renew", key = text(name.resource.lock_name()), hold = name.id, time_ms,
            until_ms, proxy = self.proxy, expires_ms, "lock history"
        );
    }

    fn log_end(&self, name: &HoldName, end: End<'_>, hold: Option<&Hold>, now: Moment) {
        let expiry = hold.map_or(now, |hold| hold.expires_at);
        let failure = hold.filter(|hold| hold.is_failing).map(|_| "its last renewal found no quorum");
        let (until, by, cause) = match end {
            End::Released(at) => (at, None, failure),
            End::GivenUp(at) => (at, None, failure.or(Some("its release found no quorum"))),
            End::Deleted(by) | End::Broken(by) | End::TakenOver(by) => (now, Some(by), None),
            End::Lost(cause) => (expiry, None, Some(cause)),
            End::Abandoned | End::Expired => (expiry, None, failure),
        };
        let (time_ms, until_ms) = wall_times(now, until);
        tracing::info!(
            target: LOG_TARGET, event = "end", key = text(name.resource.lock_name()), hold = name.id,
            reason = end.reason(), "final" = end.is_final(), cause, user = by.and_then(|by| by.user.as_deref()),
            client = by.map(|by| &by.address), client_name = by.and_then(|by| by.name.as_deref()).map(text),
            time_ms, until_ms, proxy = self.proxy, "lock history"
        );
    }
}

/// Returns the ID of the hold that `record` stands for. It is also the `holder` that `RLOCKS` shows. The record of
/// an adopted lock changes with each renewal, so only its holder and its grant count.
pub fn hold_id(record: &[u8]) -> String {
    match Token::value_in(record) {
        Some(value) => fingerprint(&[&holder_in(value), Token::grant_in(record)].concat()),
        None => fingerprint(record),
    }
}

fn kind_of(resource: &Resource, token: &Token) -> &'static str {
    if resource.is_permit() {
        "permit"
    } else if Token::value_in(token.as_bytes()).is_some() {
        "adopted"
    } else if token.is_shared() {
        "shared"
    } else {
        "exclusive"
    }
}

/// Converts `now` and `until` to Unix times in milliseconds, rounded outwards.
fn wall_times(now: Moment, until: Moment) -> (u64, u64) {
    let time = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let end = (time + until.since(now)).saturating_sub(now.since(until));
    (millis(time), millis(end) + 1)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
