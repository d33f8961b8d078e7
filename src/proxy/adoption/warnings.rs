//! Counts what goes wrong with adopted locks, and logs each kind once, because an application repeats its requests.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use redlock_adopt::{Idiom, ScriptDigest, shown};
use redlock_resp::HASH_REMEDY;
use tokio::time::Instant;

use super::Adoption;
use crate::clients::Client;
use crate::command::CommandError;
use crate::limits::ADOPTED_WARNINGS;
use crate::relay::client::ReportWrite;
use crate::telemetry::{may_log, text};

/// What has been logged since the proxy started.
#[derive(Debug, Default)]
pub(super) struct LogOnce {
    unsent_write: AtomicBool,
    refused_write: AtomicBool,
    overwrite: AtomicBool,
    missing_expiry: AtomicBool,
    other_database: AtomicBool,
    /// When an undecided renewal was last logged.
    undecided_renewal: Mutex<Option<Instant>>,
    unadopted: Mutex<HashSet<&'static str>>,
    /// The refused commands and scripts, by their remedy.
    refused: Mutex<HashMap<&'static str, HashSet<String>>>,
}

impl ReportWrite for Adoption {
    fn report_failed_write(&self, words: &[Bytes], error: Option<&[u8]>) {
        self.counters.adopted_writes_failed.increment();
        let (logged, what) = match error {
            Some(_) => (&self.log_once.refused_write, "was refused: check the key's type and the user's permissions"),
            None => (
                &self.log_once.unsent_write,
                "was not sent: check that the upstream is reachable and keeps up, and that the user may relay",
            ),
        };
        if !logged.swap(true, Ordering::Relaxed) {
            let [command, key] = [0, 1].map(|index| words.get(index).map(|word| shown(word)));
            tracing::warn!(
                key,
                command,
                error = error.map(shown),
                "a write that follows the change of an adopted lock {what}; this is logged once"
            );
        }
    }
}

impl Adoption {
    /// Logs that a client takes a lock on the single upstream server, and that the `adopt` setting would move it to the
    /// primaries. Logged once for each locking `idiom`, such as `SET NX`.
    pub(super) fn report_unadopted(&self, idiom: &Idiom, client: &Client) {
        if self.log_once.unadopted.lock().insert(idiom.how) {
            tracing::info!(
                key = text(&idiom.key),
                how = idiom.how,
                client = client.named(),
                "a lock on the upstream alone: `adopt` would move it to the primaries; this is logged once for each \
                 kind, and `redlock-proxy adopt list` shows all"
            );
        }
    }

    /// Logs the first lock that stays on the upstream because it has no expiry.
    pub(super) fn report_missing_expiry(&self, key: &[u8]) {
        if !self.log_once.missing_expiry.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                key = shown(key),
                "a lock without an expiry stays on the upstream: take it with SET … NX PX; \
                 this is logged once"
            );
        }
    }

    /// Logs the first lock that stays on the upstream because another database has its pattern.
    pub(super) fn report_other_database(&self, key: &[u8], database: u32) {
        if !self.log_once.other_database.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                key = shown(key),
                "a lock stays on the upstream because database {database} uses its pattern: \
                 give each database a pattern of its own; this is logged once"
            );
        }
    }

    /// Counts a renewal by Redisson's watchdog whose result is unknown, and logs it, at most once a second.
    pub(super) fn report_undecided_renewal(&self, reason: &str) {
        self.counters.adopted_renewals_undecided.increment();
        if may_log(&self.log_once.undecided_renewal) {
            tracing::warn!(
                reason,
                "a renewal by Redisson's watchdog is undecided: unless the next one succeeds, the lock may end without \
                 its holder's knowledge; this is logged at most once a second"
            );
        }
    }

    /// Counts the replacement of an adopted lock's value by a different one, and logs the first.
    pub(super) fn report_overwrite(&self, key: &[u8]) {
        self.counters.adopted_overwritten.increment();
        if !self.log_once.overwrite.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                key = shown(key),
                "a held lock was overwritten with a different value, and may have two holders: renew with a script or \
                 SET IFEQ, or set `adopt_overwrite: false`; this is logged once"
            );
        }
    }

    /// Counts a command or script that the proxy has refused to run on an adopted lock, and logs the first of its kind. The
    /// application may not report the error.
    pub(super) fn report_refused(&self, client: Option<&Client>, command: &str, key: &[u8], error: &CommandError) {
        let Some(remedy) = error.remedy() else { return };
        self.counters.adopted_refused.increment();

        let subject = if let CommandError::AdoptedScript { script, .. } = error { script } else { command };
        let uses_hash =
            ScriptDigest::parse(subject.as_bytes()).is_some_and(|digest| self.scripts.uses_hash(digest, |_| true));
        let remedy = if uses_hash { HASH_REMEDY } else { remedy };

        let mut refused = self.log_once.refused.lock();
        let subjects = refused.entry(remedy).or_default();
        if subjects.len() < ADOPTED_WARNINGS && subjects.insert(subject.to_owned()) {
            tracing::warn!(
                key = shown(key),
                error = error.to_string(),
                client = client.map(Client::named),
                "lock code is refused: {remedy}; this is logged once for each kind"
            );
        }
    }
}
