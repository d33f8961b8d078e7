//! Best-effort request ordering across clients while one of them moves to a dedicated connection.
//!
//! Without a proxy, a `PUBLISH` sent after another client's `SUBSCRIBE` nearly always runs after it, and applications
//! unknowingly rely on that. With sharing, the subscriber must first open a dedicated connection. Requests that arrive
//! in the meantime are therefore held back until its request has been written. A request waits only for the latest
//! move, whose client in turn waits for the previous one.
//!
//! No server guarantees this order, so it is abandoned before it becomes expensive: each wait has a short timeout, and
//! a rate limit caps all waiting at a small fraction of the time. A pre-opened connection would avoid the wait, but it
//! would double the connections of clients with unique names, and would serve only the first of two moving clients.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use crate::limits::{MOVE_TIMEOUT, MOVE_WAIT_BURST, MOVE_WAIT_FRACTION};

/// Tracks the clients that are moving from a shared to a dedicated upstream connection, so that later requests of other
/// clients do not overtake theirs.
#[derive(Debug)]
pub(crate) struct Moves {
    /// Whether any client may currently be switching from a shared to a dedicated upstream connection. Fast path: while
    /// none is, a request reads only this flag and takes no mutex.
    is_any: AtomicBool,
    state: Mutex<MoveState>,
}

#[derive(Debug)]
struct MoveState {
    latest: Option<Arc<Move>>,
    /// The time up to which the waits of held-back requests have been charged to their rate limit, so that overlapping
    /// waits count once. Requests are held back so that they do not overtake another client's, and the total time of
    /// such waits is rate limited.
    charged_until: Instant,
    /// The time at which the budget for holding back requests will be fully replenished. Requests are held back so that
    /// they do not overtake another client's, and the total time of such waits is rate limited.
    replenished_at: Instant,
}

#[derive(Debug)]
struct Move {
    /// A semaphore without permits, which is closed when the client has finished switching to a dedicated upstream
    /// connection. Other clients wait on it until then, and are woken in FIFO order.
    end: Semaphore,
    until: Instant,
}

/// One client's state for keeping requests in order while clients move from shared to dedicated upstream connections:
/// its own move, and the move of another client that it waits for.
#[derive(Debug, Default)]
pub(crate) struct MoveOrdering {
    own: Option<Arc<Move>>,
    /// `Some` while another client with an earlier request is switching to a dedicated upstream connection, which this
    /// client must wait for. The `Instant` is when this client began to wait, or `None` if it has had nothing to send
    /// yet.
    ahead: Option<(Arc<Move>, Option<Instant>)>,
}

impl Default for Moves {
    fn default() -> Self {
        let now = Instant::now();
        Self { is_any: false.into(), state: MoveState { latest: None, charged_until: now, replenished_at: now }.into() }
    }
}

impl Moves {
    /// Returns the most recent move of a client to a dedicated connection, unless it has ended or timed out.
    fn in_progress(&self) -> Option<Arc<Move>> {
        let mut state = self.state.lock();
        if state.latest.take_if(|latest| latest.is_over()).is_some() {
            self.is_any.store(false, Relaxed);
        }
        state.latest.clone()
    }

    /// Registers that a client is switching to a dedicated upstream connection, so that later requests of other clients
    /// wait and do not overtake its request. Returns `None`, and registers nothing, if clients have recently spent too
    /// much time on such waits.
    fn begin(&self) -> Option<Arc<Move>> {
        let mut state = self.state.lock();
        let now = Instant::now();
        if state.replenished_at >= now + MOVE_WAIT_BURST * MOVE_WAIT_FRACTION {
            return None;
        }
        state.latest = Some(Arc::new(Move { end: Semaphore::new(0), until: now + MOVE_TIMEOUT }));
        self.is_any.store(true, Relaxed);
        state.latest.clone()
    }

    fn record_wait(&self, from: Instant, to: Instant) {
        let mut state = self.state.lock();
        let uncharged = to.saturating_duration_since(from.max(state.charged_until));
        state.charged_until = state.charged_until.max(to);
        state.replenished_at = state.replenished_at.max(from) + uncharged * MOVE_WAIT_FRACTION;
    }
}

impl Move {
    fn is_over(&self) -> bool {
        self.end.is_closed() || self.until <= Instant::now()
    }
}

impl MoveOrdering {
    /// Records that the client is moving to a dedicated upstream connection. Later requests of other clients are
    /// briefly held back until its request has been written there.
    pub(crate) fn begin_move(&mut self, moves: &Moves) {
        if self.own.is_none() {
            self.ahead = self.ahead.take().or_else(|| Some((moves.in_progress()?, None)));
            self.own = moves.begin();
        }
    }

    /// Ends the client's move to a dedicated connection, because its request has been written or never will be.
    /// Requests of other clients that were held back then proceed.
    #[inline]
    pub(crate) fn end_move(&mut self) {
        if let Some(own) = self.own.take() {
            own.end.close();
        }
    }

    /// Returns whether the client's next write must [`wait`](Self::wait) for another client that is moving to a
    /// dedicated connection with an earlier request. A write waits for one such move only, not for any that begin in
    /// the meantime.
    #[inline]
    pub(crate) fn must_yield(&mut self, moves: &Moves) -> bool {
        if self.ahead.is_none() && self.own.is_none() && moves.is_any.load(Relaxed) {
            self.ahead = moves.in_progress().map(|ahead| (ahead, None));
        }
        let Some((ahead, since)) = &mut self.ahead else { return false };
        if !ahead.is_over() {
            since.get_or_insert_with(Instant::now);
            return true;
        }
        if let Some(since) = *since {
            moves.record_wait(since, ahead.until.min(Instant::now()));
        }
        self.ahead = None;
        false
    }

    /// If the client's write is being held back so that it does not overtake another client's earlier request, returns
    /// a future that completes when it may proceed.
    #[inline]
    pub(crate) fn wait(&self) -> Option<impl Future<Output = ()> + use<>> {
        let (ahead, Some(_)) = self.ahead.as_ref()? else { return None };
        let ahead = Arc::clone(ahead);
        // Boxed, so that the timer does not enlarge every session's future.
        Some(Box::pin(async move { drop(timeout_at(ahead.until, ahead.end.acquire()).await) }))
    }
}

impl Drop for MoveOrdering {
    fn drop(&mut self) {
        self.end_move();
    }
}

#[cfg(test)]
mod tests;
