//! How a proxy treats the keys of one pattern.
//!
//! A holder's commands must all reach its lock, also through a proxy that lacks its pattern. So the primaries store a *listing*
//! of the patterns in use, and every proxy *follows* those. A proxy that misses a pattern is excluded by the shadows, as a client
//! that bypasses the proxies is.

use crate::lock::Moment;

/// Where a proxy's configuration has a pattern.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Setting {
    Adopted,
    Pending,
    Absent,
}

/// Among overlapping patterns, the last stage in this order applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// Requests are relayed.
    Relayed,
    /// Held locks are served from the primaries, and new ones begin on the upstream.
    Followed,
    /// New locks wait until the other proxies have had the time to learn the pattern.
    Announcing,
    /// New locks begin on the primaries.
    Adopted,
}

/// What the listing says about a pattern.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Listed {
    /// Whether the primaries may have locks that this proxy can find.
    pub has_locks: bool,
    /// Whether a running proxy adopts it without shadows.
    pub without_shadows: bool,
}

/// What one proxy knows about the use of a pattern.
#[derive(Debug, Clone, Copy)]
pub struct Usage {
    setting: Setting,
    /// `None` until the listing has been read.
    listed: Option<Listed>,
    /// Until when its locks may last, even if the primaries lose the listing.
    followed_until: Option<Moment>,
    is_announced: bool,
    /// Whether this proxy has prolonged a lock since it last listed the pattern.
    has_prolonged: bool,
}

impl Usage {
    pub fn new(setting: Setting) -> Self {
        Self { setting, listed: None, followed_until: None, is_announced: false, has_prolonged: false }
    }

    pub fn setting(&self) -> Setting {
        self.setting
    }

    pub fn stage(&self) -> Stage {
        match self.setting {
            Setting::Adopted if self.is_announced => Stage::Adopted,
            Setting::Adopted => Stage::Announcing,
            // A proxy without shadows would not see a lock on the upstream.
            Setting::Pending if self.has_unshadowed_proxy() => Stage::Adopted,
            _ if self.is_undecided() => Stage::Followed,
            _ if self.followed_until.is_some() || self.has_prolonged => Stage::Followed,
            _ => Stage::Relayed,
        }
    }

    /// Whether it is pending, and this proxy does not know yet whether another adopts it.
    pub fn is_undecided(&self) -> bool {
        self.setting == Setting::Pending && self.listed.is_none()
    }

    /// Whether a lock that began on the upstream could be granted again by a proxy without shadows.
    pub fn has_unshadowed_proxy(&self) -> bool {
        self.listed.is_some_and(|listed| listed.without_shadows)
    }

    /// Notes the listing as it is `now`. A lock that exists now has ended by `locks_end`, unless it is prolonged.
    pub fn note_listing(&mut self, listed: Listed, now: Moment, locks_end: Moment) {
        self.listed = Some(listed);
        if listed.has_locks {
            self.followed_until = Some(locks_end);
        }
        self.followed_until.take_if(|until| *until <= now);
    }

    pub fn note_announced(&mut self) {
        self.is_announced = true;
    }

    /// Notes that a lock has been taken or renewed on the primaries.
    pub fn note_prolonged(&mut self) {
        self.has_prolonged = true;
    }

    /// Returns whether this proxy must list the pattern. If it then fails to, it must call [`Self::note_prolonged`].
    pub fn begin_listing(&mut self) -> bool {
        core::mem::take(&mut self.has_prolonged) || self.stage() > Stage::Followed
    }
}

#[cfg(test)]
mod tests;
