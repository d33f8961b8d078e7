//! Remembers what was logged about a primary. Each of its links observes the same events, and only the first logs them.

/// A server may word each of its errors differently.
use parking_lot::Mutex;

const MAX_FINDINGS: usize = 32;

/// What the links to one primary have logged about it.
#[derive(Debug, Default)]
pub(crate) struct Logged(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    /// The primary's latest state, in the words of the link that reported it.
    state: String,
    /// The findings of handshakes since a connection was last lost.
    findings: Vec<String>,
}

impl Logged {
    /// Records that a link has entered `state`. Returns `false` if another link has just reported the same state.
    pub(crate) fn is_new_state(&self, state: impl Into<String>) -> bool {
        let state = state.into();
        let mut entries = self.0.lock();
        let is_new = entries.state != state;
        entries.state = state;
        is_new
    }

    /// Records what a handshake has found, such as a missing permission. Returns `false` if another handshake has found
    /// the same since a connection was last lost.
    pub(crate) fn is_new_finding(&self, finding: impl Into<String>) -> bool {
        let finding = finding.into();
        let mut entries = self.0.lock();
        let is_new = entries.findings.len() < MAX_FINDINGS && !entries.findings.contains(&finding);
        entries.findings.extend(is_new.then_some(finding));
        is_new
    }

    /// Forgets the findings when a connection is lost, because the next one may reach another server.
    pub(crate) fn forget_findings(&self) {
        self.0.lock().findings.clear();
    }
}
