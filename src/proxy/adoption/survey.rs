//! Inspects relayed requests, to cache their scripts and to find locks that could be adopted.

use redlock_adopt::{Idiom, RelayedCall};
use redlock_resp::Head;

use super::Adoption;
use crate::limits::LOCK_SCRIPT_BYTES;
use crate::relay::client::{ConnectionView, Observe};

impl Observe for Adoption {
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

    pub(super) fn relayed_call<'a>(&'a self, request: &'a [u8], view: ConnectionView<'_>) -> RelayedCall<'a> {
        RelayedCall { request, database: view.database(), adopt: self.adopt.as_deref(), texts: &self.scripts }
    }
}
