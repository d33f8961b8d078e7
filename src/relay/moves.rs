//! Requests of different clients reach the server as they came, although one of them has to connect first.
//!
//! Directly, a `PUBLISH` that is sent behind another client's `SUBSCRIBE` is nearly always run behind it, and programs rely on that
//! without knowing. A client that shares has to move to a connection of its own first. So what comes meanwhile is held until the
//! mover's request has been written. Only the latest move is looked at: its client gives way to the one before.
//!
//! No server promises that order, and it is given up before it costs much: a move is waited for only briefly, and all moves
//! together for a small part of the time. A connection that is kept ready would hold nobody, but would double those of clients with
//! names of their own, and serve only the first of two movers.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use crate::limits::{MOVE_PATIENCE, MOVE_WAITS_AT_ONCE, MOVE_WAITS_ONE_IN};

/// The moves of all clients of one upstream.
#[derive(Debug)]
pub(super) struct Moves {
    /// Whether there is a latest: all that a request looks at while nobody moves.
    is_any: AtomicBool,
    ledger: Mutex<MoveLedger>,
}

#[derive(Debug)]
struct MoveLedger {
    latest: Option<Arc<Move>>,
    /// Waiting up to here has been counted: many that wait side by side count once.
    counted: Instant,
    /// When all waiting so far will have been made up for by time without.
    repaid: Instant,
}

#[derive(Debug)]
struct Move {
    /// Without permits, and closed at the end: that wakes those who wait in the order in which they came.
    end: Semaphore,
    until: Instant,
}

/// One client's place among the moves.
#[derive(Debug, Default)]
pub(super) struct Precedence {
    own: Option<Arc<Move>>,
    /// The move that it gives way to, and since when it has held something back for that.
    ahead: Option<(Arc<Move>, Option<Instant>)>,
}

impl Default for Moves {
    fn default() -> Self {
        let now = Instant::now();
        Self { is_any: false.into(), ledger: MoveLedger { latest: None, counted: now, repaid: now }.into() }
    }
}

impl Moves {
    /// The latest, where it is still waited for.
    fn under_way(&self) -> Option<Arc<Move>> {
        let mut ledger = self.ledger();
        if ledger.latest.take_if(|latest| latest.is_over()).is_some() {
            self.is_any.store(false, Relaxed);
        }
        ledger.latest.clone()
    }

    /// `None`: too much has been waited lately.
    fn begin(&self) -> Option<Arc<Move>> {
        let (mut ledger, now) = (self.ledger(), Instant::now());
        if ledger.repaid >= now + MOVE_WAITS_AT_ONCE * MOVE_WAITS_ONE_IN {
            return None;
        }
        ledger.latest = Some(Arc::new(Move { end: Semaphore::new(0), until: now + MOVE_PATIENCE }));
        self.is_any.store(true, Relaxed);
        ledger.latest.clone()
    }

    fn note_wait(&self, from: Instant, to: Instant) {
        let mut ledger = self.ledger();
        let uncounted = to.saturating_duration_since(from.max(ledger.counted));
        ledger.counted = ledger.counted.max(to);
        ledger.repaid = ledger.repaid.max(from) + uncounted * MOVE_WAITS_ONE_IN;
    }

    fn ledger(&self) -> MutexGuard<'_, MoveLedger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Move {
    fn is_over(&self) -> bool {
        self.end.is_closed() || self.until <= Instant::now()
    }
}

impl Precedence {
    /// The client's next request has to wait for a connection.
    pub(super) fn begin_move(&mut self, moves: &Moves) {
        if self.own.is_none() {
            self.ahead = self.ahead.take().or_else(|| Some((moves.under_way()?, None)));
            self.own = moves.begin();
        }
    }

    /// That request has been written, or never will be.
    #[inline]
    pub(super) fn end_move(&mut self) {
        if let Some(own) = self.own.take() {
            own.end.close();
        }
    }

    /// Whether what the client is about to write has to [`wait`](Self::wait). It waits for one move, not for those that begin
    /// meanwhile.
    #[inline]
    pub(super) fn gives_way(&mut self, moves: &Moves) -> bool {
        if self.ahead.is_none() && self.own.is_none() && moves.is_any.load(Relaxed) {
            self.ahead = moves.under_way().map(|ahead| (ahead, None));
        }
        let Some((ahead, since)) = &mut self.ahead else { return false };
        if !ahead.is_over() {
            since.get_or_insert_with(Instant::now);
            return true;
        }
        if let Some(since) = *since {
            moves.note_wait(since, ahead.until.min(Instant::now()));
        }
        self.ahead = None;
        false
    }

    /// Where something is held back: until it may go.
    #[inline]
    pub(super) fn wait(&self) -> Option<impl Future<Output = ()> + use<>> {
        let (ahead, Some(_)) = self.ahead.as_ref()? else { return None };
        let ahead = Arc::clone(ahead);
        // Boxed, so that no session has to have room for its timer.
        Some(Box::pin(async move { drop(timeout_at(ahead.until, ahead.end.acquire()).await) }))
    }
}

impl Drop for Precedence {
    fn drop(&mut self) {
        self.end_move();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::sleep;

    use super::*;

    fn mover(moves: &Moves) -> Precedence {
        let mut client = Precedence::default();
        client.begin_move(moves);
        client
    }

    /// How long a request is held that comes now.
    async fn held(moves: &Moves) -> Duration {
        let (mut client, came) = (Precedence::default(), Instant::now());
        while client.gives_way(moves) {
            client.wait().expect("it is held").await;
        }
        came.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn each_gives_way_to_the_move_before_it_and_to_no_later_one() {
        let (moves, mut plain) = (Moves::default(), Precedence::default());
        let (mut first, mut second) = (mover(&moves), mover(&moves));
        assert!(!first.gives_way(&moves) && second.gives_way(&moves) && plain.gives_way(&moves));
        let _later = mover(&moves);
        first.end_move();
        assert!(!second.gives_way(&moves) && plain.gives_way(&moves));
        drop(second);
        assert!(!plain.gives_way(&moves));
    }

    #[tokio::test(start_paused = true)]
    async fn a_move_that_does_not_end_is_waited_for_briefly_and_once() {
        let moves = Moves::default();
        let _stuck = mover(&moves);
        assert_eq!([held(&moves).await, held(&moves).await], [MOVE_PATIENCE, Duration::ZERO]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_of_movers_takes_a_small_part_of_the_time() {
        let (moves, began, mut waited) = (Moves::default(), Instant::now(), Duration::ZERO);
        for _ in 0..2_000 {
            let _stuck = mover(&moves);
            waited += tokio::join!(held(&moves), held(&moves)).0;
            sleep(MOVE_PATIENCE).await;
        }
        let allowed = MOVE_WAITS_AT_ONCE + began.elapsed() / MOVE_WAITS_ONE_IN;
        assert!(waited.abs_diff(allowed) <= MOVE_PATIENCE, "{waited:?} of {allowed:?}");
    }
}
