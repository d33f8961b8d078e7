//! Predicts a client's next request from the pauses between its earlier ones.
//!
//! A pool uses its connections in turn, so one that has been idle for a while is the next to be used. If a drain closed it then, the
//! request would often be lost, and clients such as Redisson do not resend it. So the drain waits, and closes it with the reply.

use std::time::Duration;

use redlock_core::lock::Moment;

/// A client that pauses for longer is unlikely to send a request just as its connection closes, and must not delay a restart.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// For how long a pause is remembered beside shorter ones, such as those within a burst.
const MEMORY: Duration = Duration::from_secs(3);
/// How many of its pauses a client gets.
const PATIENCE: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct Pace {
    last_input: Option<Moment>,
    /// The longest recent pause, and its end.
    pause: Option<(Duration, Moment)>,
}

impl Pace {
    pub(super) fn note_input(&mut self, now: Moment) {
        let Some(last) = self.last_input.replace(now) else { return };
        let pause = now.since(last);

        self.pause.take_if(|(longest, end)| *longest <= pause || now.since(*end) > MEMORY);
        if pause <= LONGEST_PAUSE {
            self.pause.get_or_insert((pause, now));
        }
    }

    pub(super) fn expects_input(&self, now: Moment) -> bool {
        self.last_input.zip(self.pause).is_some_and(|(last, (pause, _))| now.since(last) < PATIENCE * pause)
    }
}
