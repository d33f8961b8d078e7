//! Remembers which locks the upstream lets its named users change, for the time in which it cannot be asked.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use redlock_adopt::Guard;

use super::switches::Switches;
use crate::limits::KNOWN_PERMISSIONS;
use crate::relay::client::UpstreamLink;

/// The verdicts by user and key. A pattern's text stands for all of its keys, since an ACL that matches the one matches the others.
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
            let guard = Guard { dropped: [b"none", b""], ..Guard::default() };
            if let Some(reply) = link.ask_promptly(guard.with_text(&pattern.text)).await {
                self.note(user, &pattern.text, !reply.starts_with(b"-"));
            }
        }

        if !self.allows(link, key, switches) {
            self.note(user, key, true);
        }
    }

    /// Forgets what a change of the ACL may have outdated.
    pub(super) fn note_denied(&self, link: &UpstreamLink, key: &[u8], switches: &Switches) {
        if let Some(user) = link.user.as_ref().filter(|_| self.allows(link, key, switches)) {
            self.verdicts().retain(|(known, _), _| known != user);
        }
    }

    fn verdict(&self, user: &Bytes, name: &[u8]) -> Option<bool> {
        self.verdicts().get(&(user.clone(), Bytes::copy_from_slice(name))).copied()
    }

    fn note(&self, user: &[u8], name: &[u8], is_allowed: bool) {
        let mut verdicts = self.verdicts();
        if verdicts.len() >= KNOWN_PERMISSIONS {
            verdicts.clear();
        }
        verdicts.insert((Bytes::copy_from_slice(user), Bytes::copy_from_slice(name)), is_allowed);
    }

    fn verdicts(&self) -> MutexGuard<'_, HashMap<(Bytes, Bytes), bool>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
