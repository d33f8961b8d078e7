//! Remembers which locks the upstream lets its named users change, for the time in which it cannot be asked.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use redlock_adopt::Guard;

use super::switches::Switches;
use crate::limits::KNOWN_PERMISSIONS;
use crate::relay::client::UpstreamLink;

/// The verdicts by user and key. A pattern's text stands for all of its keys, which is exact for an ACL of letters and `*`.
#[derive(Default)]
pub(super) struct Permissions(Mutex<HashMap<(Bytes, Bytes), bool>>);

impl Permissions {
    /// Whether the client may use `key` while the upstream cannot check that.
    pub(super) fn allows(&self, link: &UpstreamLink, key: &[u8], switches: &Switches) -> bool {
        let Some(user) = &link.user else { return true };
        let is_allowed = |name: &[u8]| self.verdict(user, name) == Some(true);
        switches.of(key).any(|pattern| is_allowed(&pattern.text)) || is_allowed(key)
    }

    /// Notes that the client's user may change `key`. The first time, also asks about its patterns.
    pub(super) async fn note_allowed(&self, link: &UpstreamLink, key: &[u8], switches: &Switches) {
        let Some(user) = &link.user else { return };
        for pattern in switches.of(key).filter(|pattern| self.verdict(user, &pattern.text).is_none()) {
            self.ask_about(link, user, &pattern.text).await;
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
            if self.verdict(user, name) == Some(true) {
                self.ask_about(link, user, name).await;
            }
        }
    }

    async fn ask_about(&self, link: &UpstreamLink, user: &[u8], name: &[u8]) {
        let guard = Guard { dropped: [b"none", b""], ..Guard::default() };
        if let Some(reply) = link.ask_promptly(guard.with_text(name)).await {
            self.note(user, name, !reply.starts_with(b"-"));
        }
    }

    /// Forgets the single keys if there are too many. Each renewal brings one back.
    fn make_room(&self, switches: &Switches) {
        let mut verdicts = self.verdicts();
        if verdicts.len() >= KNOWN_PERMISSIONS {
            verdicts.retain(|(_, name), _| switches.find(name).is_some());
        }
    }

    fn verdict(&self, user: &Bytes, name: &[u8]) -> Option<bool> {
        self.verdicts().get(&(user.clone(), Bytes::copy_from_slice(name))).copied()
    }

    fn note(&self, user: &[u8], name: &[u8], is_allowed: bool) {
        self.verdicts().insert((Bytes::copy_from_slice(user), Bytes::copy_from_slice(name)), is_allowed);
    }

    fn verdicts(&self) -> MutexGuard<'_, HashMap<(Bytes, Bytes), bool>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
