//! Remembers which locks the upstream lets its named users change, for the time in which it cannot be asked.

use std::collections::HashMap;

use bytes::Bytes;
use dashmap::DashSet;
use parking_lot::Mutex;
use redlock_adopt::Guard;

use super::switches::Switches;
use crate::limits::KNOWN_PERMISSIONS;
use crate::relay::client::UpstreamLink;

/// Parts of the errors of a server that cannot store a shadow now, whoever asks.
const UNAVAILABLE: [&str; 13] = [
    "MOVED",
    "ASK",
    "CLUSTERDOWN",
    "TRYAGAIN",
    "LOADING",
    "BUSY",
    "MASTERDOWN",
    "READONLY",
    "OOM",
    "MISCONF",
    "NOREPLICAS",
    "Out of memory",
    "max number of clients",
];

/// The verdicts by user and key. A pattern's text stands for all of its keys, which is exact for an ACL of letters and `*`.
#[derive(Default)]
pub(super) struct Permissions {
    verdicts: Mutex<HashMap<(Bytes, Bytes), bool>>,
    /// The commands whose latest use by a user was denied.
    denied: DashSet<(Bytes, &'static str)>,
}

impl Permissions {
    /// Whether the client may use `key` while the upstream cannot check that.
    pub(super) fn allows(&self, link: &UpstreamLink, key: &[u8], switches: &Switches) -> bool {
        let Some(user) = &link.user else { return link.is_user_known };
        let is_allowed = |name: &[u8]| self.verdict(user, name) == Some(true);
        switches.of(key).any(|pattern| is_allowed(&pattern.text)) || is_allowed(key)
    }

    pub(super) fn note_command(&self, link: &UpstreamLink, command: &'static str, is_denied: bool) {
        let Some(user) = &link.user else { return };
        if is_denied {
            self.denied.insert((Bytes::copy_from_slice(user), command));
        } else {
            self.denied.remove(&(user.clone(), command));
        }
    }

    pub(super) fn was_denied(&self, link: &UpstreamLink, command: &'static str) -> bool {
        link.user.as_ref().is_some_and(|user| self.denied.contains(&(user.clone(), command)))
    }

    /// Notes that the client's user may change `key`. The first time, also asks about its patterns.
    pub(super) async fn note_allowed(&self, link: &UpstreamLink, key: &[u8], switches: &Switches) {
        let Some(user) = &link.user else { return };
        for pattern in switches.of(key).filter(|pattern| self.verdict(user, &pattern.text).is_none()) {
            if let Some(is_allowed) = ask_about(link, &pattern.text).await {
                self.note(user, &pattern.text, is_allowed);
            }
        }

        if !self.allows(link, key, switches) {
            self.make_room(switches);
            self.note(user, key, true);
        }
    }

    /// Asks again about what allows `key`, since the ACL may have changed.
    pub(super) async fn note_denied(&self, link: &UpstreamLink, key: &[u8], switches: &Switches) {
        let Some(user) = &link.user else { return };
        let names: Vec<&[u8]> = switches.of(key).map(|pattern| &pattern.text[..]).chain([key]).collect();
        for name in names {
            // It is forgotten rather than noted, because the ACL may be restored.
            if self.verdict(user, name) == Some(true) && ask_about(link, name).await == Some(false) {
                self.verdicts.lock().remove(&(user.clone(), Bytes::copy_from_slice(name)));
            }
        }
    }

    /// Forgets the single keys if there are too many. Each renewal brings one back.
    fn make_room(&self, switches: &Switches) {
        let mut verdicts = self.verdicts.lock();
        if verdicts.len() >= KNOWN_PERMISSIONS {
            verdicts.retain(|(_, name), _| switches.find(name).is_some());
        }
    }

    fn verdict(&self, user: &Bytes, name: &[u8]) -> Option<bool> {
        self.verdicts.lock().get(&(user.clone(), Bytes::copy_from_slice(name))).copied()
    }

    fn note(&self, user: &[u8], name: &[u8], is_allowed: bool) {
        self.verdicts.lock().insert((Bytes::copy_from_slice(user), Bytes::copy_from_slice(name)), is_allowed);
    }
}

/// Returns whether the client's user may change the key `name`, if the upstream says so.
async fn ask_about(link: &UpstreamLink, name: &[u8]) -> Option<bool> {
    let guard = Guard { dropped: [b"none", b""], ..Guard::default() };
    let reply = link.ask_promptly(guard.with_text(name)).await?;
    reply.strip_prefix(b"-").map_or(Some(true), |error| (!is_unavailable(error)).then_some(false))
}

/// Whether an error says nothing about the user's rights.
pub(super) fn is_unavailable(error: &[u8]) -> bool {
    // A denial may quote the key.
    let error = String::from_utf8_lossy(error);
    let is_denial = error.starts_with("NOPERM") || error.contains("permissions");
    !is_denial && UNAVAILABLE.iter().any(|part| error.contains(part))
}
