//! Notices when this process has not been running, as after `SIGSTOP` or while it was swapped out.
//!
//! Requests wait in its sockets meanwhile, so one that is read just afterwards may be as old as the stall. Its client may
//! have given up long ago, and have repeated it through another proxy.

use std::time::Duration;

use parking_lot::Mutex;

use super::{ClientPresence, Coordinator};
use crate::lock::Moment;

pub(crate) const HEARTBEAT: Duration = Duration::from_millis(100);
/// A longer gap between two heartbeats is a stall.
const LONGEST_GAP: Duration = Duration::from_millis(300);
/// The number of punctual heartbeats after which the requests that waited have been read.
const CATCH_UP_BEATS: u8 = 2;

#[derive(Debug, Default)]
pub(crate) struct Stalls(Mutex<Heartbeats>);

#[derive(Debug, Default)]
struct Heartbeats {
    last: Option<Moment>,
    stall: Option<Stall>,
}

#[derive(Debug, Clone, Copy)]
struct Stall {
    began: Moment,
    resumed: Moment,
    beats_left: u8,
    /// When the process had caught up.
    ended: Option<Moment>,
}

impl Stalls {
    pub(crate) fn beat(&self, now: Moment) {
        let mut beats = self.0.lock();
        if let Some(stall) = beats.stall.as_mut().filter(|stall| stall.ended.is_none()) {
            stall.beats_left -= 1;
            stall.ended = (stall.beats_left == 0).then_some(now);
        }

        beats.stall = beats.latest_stall(now);
        beats.last = Some(now);
    }

    /// Returns the earliest arrival of a request that was read at `read_at`, if a stall may have delayed it.
    pub(crate) fn arrival(&self, read_at: Moment, now: Moment) -> Option<Moment> {
        let stall = self.0.lock().latest_stall(now)?;
        stall.ended.is_none_or(|ended| read_at < ended).then(|| stall.began.min(read_at))
    }

    /// Returns when this process last resumed after a stall.
    pub(crate) fn resumed(&self, now: Moment) -> Option<Moment> {
        self.0.lock().latest_stall(now).map(|stall| stall.resumed)
    }
}

impl Heartbeats {
    /// A command may run before the first heartbeat after a stall.
    fn latest_stall(&self, now: Moment) -> Option<Stall> {
        let Some(last) = self.last.filter(|last| now.since(*last) > LONGEST_GAP) else { return self.stall };
        Some(Stall { began: last, resumed: now, beats_left: CATCH_UP_BEATS, ended: None })
    }
}

impl Coordinator {
    /// Returns the earliest arrival of the command that `client` `began`, if a stall of this process may have delayed it.
    pub(super) fn arrival_before_stall(&self, client: &ClientPresence, began: Moment) -> Option<Moment> {
        let read_at = client.last_input().map_or(began, |last| last.min(began));
        self.stalls.arrival(read_at, self.clock.now())
    }
}

#[cfg(test)]
mod tests;
