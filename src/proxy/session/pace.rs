//! Predicts a client's next request from the pauses between its earlier ones.
//!
//! A pool uses its connections in turn, so one that has been idle for a while is the next to be used. If a drain closed it then, the
//! request would often be lost, and clients such as Redisson do not resend it. So the drain waits, and closes it with the reply.

use std::time::Duration;

use redlock_core::lock::Moment;

/// A client that pauses for longer is unlikely to send a request just as its connection closes.
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
/// How many of its usual pauses a client gets.
const PATIENCE: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct Pace {
    last_input: Option<Moment>,
    /// The longest recent pause.
    pause: Duration,
}

impl Pace {
    pub(super) fn note_input(&mut self, now: Moment) {
        let pause = self.last_input.replace(now).map_or_default(|last| now.since(last));
        self.pause = if pause > LONGEST_PAUSE { Duration::ZERO } else { pause.max(self.pause * 3 / 4) };
    }

    pub(super) fn expects_input(&self, now: Moment) -> bool {
        self.last_input.is_some_and(|last| now.since(last) < PATIENCE * self.pause)
    }
}
