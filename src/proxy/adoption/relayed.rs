//! Inspects relayed requests, to cache their scripts and to find locks that could be adopted.

use redlock_adopt::{Idiom, RelayedCall};
use redlock_resp::Head;

use super::Adoption;
use super::interceptor::Interceptor;
use crate::command::adopt::{Touch, touches};
use crate::limits::LOCK_SCRIPT_BYTES;
use crate::relay::client::{ConnectionView, Intercept, Observe};

impl Observe for Adoption {
    fn interceptor(&self) -> Option<Box<dyn Intercept>> {
        let adoption = self.patterns.has_any().then(|| self.this.upgrade())??;
        Some(Box::new(Interceptor::new(adoption)))
    }

    fn on_relayed(&self, head: &Head, request: &mut [u8], view: ConnectionView<'_>) {
        let idiom = self.scripts.inspect_relayed(request, head, LOCK_SCRIPT_BYTES);
        self.survey_relayed(idiom, head, request, view);
    }
}

impl Adoption {
    /// `idiom` is how the request takes a lock, if it appears to.
    #[inline]
    pub(super) fn survey_relayed(&self, idiom: Option<Idiom>, head: &Head, request: &[u8], view: ConnectionView<'_>) {
        if let Some(idiom) = idiom {
            self.counters.unadopted_locks.increment();
            if let Some(calls) = self.survey.sample_lock(&idiom.key) {
                self.report_unadopted(&idiom, view.connection().client());
                self.survey.note_lock(&idiom.key, &self.relayed_call(request, view), calls);
            }
        } else if head.words > 3
            && matches!(head.word(0), b"eval" | b"evalsha")
            && let Some(calls) = self.survey.sample_script(request)
        {
            self.survey.note_script(&self.relayed_call(request, view), calls);
        } else {
            self.survey.note_other(head, request);
        }
    }

    /// Notes a relayed request if it names a pending key, so that `adopt list` reports what adoption would refuse. Returns whether
    /// it does.
    pub(super) fn survey_pending(&self, head: &Head, request: &[u8], view: ConnectionView<'_>) -> bool {
        let is_noted = |key: &[u8]| {
            let is_pending = self.patterns.own().is_pending(key);
            if is_pending {
                self.survey.note_lock(key, &self.relayed_call(request, view), 1);
            }
            is_pending
        };
        !self.patterns.own().pending_patterns().is_empty() && touches(request, head.words, is_noted) == Touch::Some
    }

    fn relayed_call<'a>(&'a self, request: &'a [u8], view: ConnectionView<'_>) -> RelayedCall<'a> {
        RelayedCall { request, database: view.database(), adopt: Some(self.patterns.own()), texts: &self.scripts }
    }
}
