//! Limits the lock commands of a client that has logged in to the upstream to what its user may do there.
//!
//! That user gets the locks whose keys it may `SET`, also adopted ones without shadows, and the operator's commands if it has `@admin`.
//! To break a lock it needs both, and to change the set every key. The proxy *probes* for that: it sends requests without effect
//! over the client's connection, ahead of a barrier.
//!
//! The usual user has all rights, and reads that in its own ACL. Any other is probed with `SET`, which a pause of writes
//! delays, and which a Dragonfly that is loading or is a replica leaves without a verdict.

use std::collections::HashMap;

use bytes::Bytes;
use memchr::memmem;
use tokio::time::Instant;

use crate::command::{CommandError, LockCommand, printable};
use crate::limits::{PROBED_KEYS, REASON_BYTES, UPSTREAM_CHECK_INTERVAL};
use crate::relay::dial::{ALL_RIGHTS, ANY_KEY_PROBE, DRAGONFLY_FIELD};
use crate::router::main_lock;

/// Together they stand for `@admin`. One of them is also in `@fast`, and the other in `@slow`.
const ADMIN_COMMANDS: [&[&[u8]]; 2] = [&[b"LASTSAVE"], &[b"SLOWLOG", b"LEN"]];

/// What a probe asks about.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Subject {
    /// Whether the server checks the ACL first, as Redis does, so that any other error shows a permission.
    CheckOrder,
    /// The user's name, after a login that the proxy could not follow.
    Name,
    /// Whether the user of this name has all rights.
    Everything(Bytes),
    AnyKey,
    Key(Bytes),
    /// Whether the user may read the key of an adopted lock.
    Read(Bytes),
    /// One of [`ADMIN_COMMANDS`].
    Admin(&'static [&'static [u8]]),
}

/// What the verdicts say about a command.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Allowed,
    Denied(Subject),
    /// These must be probed first.
    Unknown(Vec<Subject>),
}

/// The upstream's verdicts on one login.
#[derive(Debug, Default)]
pub(super) struct Permissions {
    checks_acl_first: Option<bool>,
    reported_user: Option<Bytes>,
    /// When the user last had all rights, and when it was last allowed to write any key.
    everything: Option<Instant>,
    any_key: Option<Instant>,
    reach: Reach,
    /// When each other subject was last allowed.
    allowed: HashMap<Subject, Instant>,
    /// The failure of the last probes. Neither is kept for the next command, since the ACL may change.
    denied: Option<Subject>,
    error: Option<Bytes>,
}

/// The widest right that a probe has not ruled out.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Reach {
    #[default]
    Everything,
    AnyKey,
    SomeKeys,
}

impl Subject {
    pub(super) fn probe(&self) -> Vec<&[u8]> {
        match self {
            Self::CheckOrder => vec![b"HELLO"],
            Self::Name => vec![b"ACL", b"WHOAMI"],
            Self::Everything(user) => vec![b"ACL", b"GETUSER", user],
            Self::AnyKey => ANY_KEY_PROBE.to_vec(),
            // The options contradict each other, which a server notices after the ACL.
            Self::Key(key) => vec![b"SET", key, b"", b"NX", b"XX"],
            Self::Read(key) => vec![b"EXISTS", key],
            Self::Admin(words) => words.to_vec(),
        }
    }

    pub(super) fn denial(&self, user: &[u8], command: &LockCommand) -> CommandError {
        let action = match self {
            Self::Key(key) => {
                format!("use the '{}' lock: allow it to SET that key on the upstream", printable(key, REASON_BYTES))
            }
            Self::Read(key) => {
                format!("read the '{}' lock: allow it EXISTS on that key on the upstream", printable(key, REASON_BYTES))
            }
            Self::AnyKey => format!("run the '{}' command: allow it to SET every key on the upstream", command.name()),
            _ => format!("run the '{}' command: give it @admin on the upstream", command.name()),
        };
        CommandError::NoPermission { user: printable(user, REASON_BYTES), action }
    }
}

impl Permissions {
    /// Decides by the recent verdicts.
    pub(super) fn decide(&self, user: Option<&[u8]>, command: &LockCommand) -> Decision {
        let now = Instant::now();
        self.decide_by(user, command, |allowed_at| now < allowed_at + UPSTREAM_CHECK_INTERVAL)
    }

    /// Whether the last verdicts allow `command`, whatever their age. That is for an upstream that cannot be asked.
    pub(super) fn has_allowed(&self, command: &LockCommand) -> bool {
        let is_authenticated = self.everything.or(self.any_key).is_some() || !self.allowed.is_empty();
        is_authenticated && self.decide_by(None, command, |_| true) == Decision::Allowed
    }

    fn decide_by(&self, user: Option<&[u8]>, command: &LockCommand, is_recent: impl Fn(Instant) -> bool) -> Decision {
        let needs_right = command.is_for_operators() || command.needs_key_rights();
        if !needs_right || self.everything.is_some_and(&is_recent) {
            return Decision::Allowed;
        }

        let is_allowed = |subject: &Subject| self.allowed.get(subject).copied().is_some_and(&is_recent);
        let admin = ADMIN_COMMANDS.map(Subject::Admin);
        // A monitoring user may have those two commands.
        let needs_only_keys = command.is_intervention() && admin.iter().all(is_allowed);

        let mut needed = if self.reach == Reach::Everything {
            vec![user.map_or(Subject::Name, |user| Subject::Everything(Bytes::copy_from_slice(user)))]
        } else if command.is_for_operators() && !needs_only_keys {
            admin.into()
        } else if self.any_key.is_some_and(&is_recent) {
            return Decision::Allowed;
        } else if self.reach == Reach::SomeKeys && matches!(command, LockCommand::ApplyPrimaries(_)) {
            return Decision::Denied(Subject::AnyKey);
        } else if self.reach == Reach::SomeKeys {
            let subject = if command.reads_adopted() { Subject::Read } else { Subject::Key };
            let key = |name: &[u8]| subject(Bytes::copy_from_slice(main_lock(name).unwrap_or(name)));
            command.resources().iter().map(|resource| key(resource.as_bytes())).collect()
        } else {
            vec![Subject::AnyKey]
        };

        needed.retain(|subject| !is_allowed(subject));
        match &self.denied {
            _ if needed.is_empty() => Decision::Allowed,
            Some(denied) if needed.contains(denied) => Decision::Denied(denied.clone()),
            _ if self.checks_acl_first.is_none() => Decision::Unknown([vec![Subject::CheckOrder], needed].concat()),
            _ => Decision::Unknown(needed),
        }
    }

    pub(super) fn reported_user(&self) -> Option<&[u8]> {
        self.reported_user.as_deref()
    }

    pub(super) fn is_restricted_to_some_keys(&self) -> bool {
        self.reach == Reach::SomeKeys
    }

    /// Prepares for the probes of another command.
    pub(super) fn begin(&mut self) {
        (self.denied, self.error) = (None, None);
        if self.allowed.len() > PROBED_KEYS {
            self.allowed.clear();
        }
    }

    /// Returns the encoded error that has left a probe without a verdict.
    pub(super) fn error(&self) -> Option<&Bytes> {
        self.error.as_ref()
    }

    /// Records the encoded `reply` to a probe.
    pub(super) fn answered(&mut self, subject: Subject, reply: &[u8]) {
        let is_error = reply.starts_with(b"-");
        let has = |text: &[u8]| memmem::find(reply, text).is_some();

        if subject == Subject::CheckOrder {
            self.checks_acl_first = Some(!is_error && !has(DRAGONFLY_FIELD));
        } else if subject == Subject::Name {
            self.reported_user = name_in(reply).map(Bytes::copy_from_slice);
            self.reach = if self.reported_user.is_some() { Reach::Everything } else { Reach::AnyKey };
        } else if matches!(subject, Subject::Everything(_)) {
            self.everything = shows_all_rights(reply).then(Instant::now);
            self.reach = if self.everything.is_some() { Reach::Everything } else { Reach::AnyKey };
        } else if reply.starts_with(b"-NOPERM") {
            self.deny(subject);
        } else if !is_error || self.has_passed_acl(reply) {
            self.allow(subject);
        } else {
            self.error = Some(Bytes::copy_from_slice(reply));
        }
    }

    /// Dragonfly checks the ACL last, just before it runs a command.
    fn has_passed_acl(&self, error: &[u8]) -> bool {
        let is_any = |errors: &[&[u8]]| errors.iter().any(|start| error.starts_with(start));
        if self.checks_acl_first == Some(true) {
            !is_any(&[b"-NOAUTH", b"-ERR unknown command"])
        } else {
            is_any(&[b"-ERR syntax error", b"-ERR Out of memory", b"-OOM"])
        }
    }

    fn allow(&mut self, subject: Subject) {
        if subject == Subject::AnyKey {
            self.any_key = Some(Instant::now());
        } else {
            self.allowed.insert(subject, Instant::now());
        }
    }

    fn deny(&mut self, subject: Subject) {
        if subject == Subject::AnyKey {
            (self.any_key, self.reach) = (None, Reach::SomeKeys);
        } else {
            self.allowed.remove(&subject);
            self.denied = Some(subject);
        }
    }
}

/// Takes the encoded reply to `ACL WHOAMI`. Dragonfly answers with a sentence.
fn name_in(reply: &[u8]) -> Option<&[u8]> {
    let line = reply.trim_ascii_end().rsplit(|byte| *byte == b'\n').next().filter(|_| !reply.starts_with(b"-"))?;
    line.rsplit(|byte| *byte == b' ').next()
}

/// Takes the encoded reply to `ACL GETUSER`. Redis has bulk strings there, and Dragonfly simple ones.
fn shows_all_rights(reply: &[u8]) -> bool {
    // The rules of the selectors, which come last, apply only to their own keys.
    let lines =
        || reply.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_end).take_while(|line| *line != b"selectors");
    ALL_RIGHTS.iter().all(|rule| lines().any(|line| line == *rule || line.strip_prefix(b"+") == Some(rule)))
}
