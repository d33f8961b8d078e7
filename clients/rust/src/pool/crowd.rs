//! The requests for one key that take turns on a shared connection.
//!
//! The proxy runs a connection's commands for one key in turn, and a command that has been sent cannot move. So rivals
//! queue here, where a spare connection can still take them. As in TCP's slow start, each fast reply admits two to the
//! shared connection. While replies are slow, it has one at a time.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};

use super::spares::{Lent, Spares};
use crate::protocol::{Command, RequestError};

/// After this time, a reply is slow enough to be worth a further connection.
const SLOW_REPLY: Duration = Duration::from_millis(50);
const ADMISSIONS_PER_FAST_REPLY: usize = 2;

/// The crowds of one lane, by key.
#[derive(Default)]
pub(super) struct Crowds(Mutex<HashMap<String, Arc<Crowd>>>);

impl Crowds {
    pub(super) fn join(&self, command: Command<'_>) -> Member<'_> {
        let (keys, holder) = match command {
            Command::Lock { lock, owner, .. } => (&*lock.keys, owner),
            Command::Extend { lock, token, .. } | Command::Unlock { lock, token } => (&*lock.keys, token),
            Command::Inspect { .. } => (&[][..], ""),
        };

        let mut all = self.0.lock();
        let found = keys.iter().filter_map(|key| all.get(key)).find(|crowd| !crowd.admissions.is_closed()).cloned();
        let crowd = found.unwrap_or_else(|| {
            let first = Arc::new(Crowd::new(keys, holder));
            all.extend(keys.iter().map(|key| (key.clone(), Arc::clone(&first))));
            first
        });

        crowd.state.lock().members += 1;
        Member { crowds: self, must_queue: crowd.holder != holder, crowd, sent_at: None }
    }
}

/// One request, until it is dropped.
pub(super) struct Member<'a> {
    crowds: &'a Crowds,
    crowd: Arc<Crowd>,
    must_queue: bool,
    /// When it was admitted to the shared connection.
    sent_at: Option<Instant>,
}

impl Member<'_> {
    /// Waits until the request may be sent. Returns a spare, or `None` for the shared connection.
    pub(super) async fn turn(&mut self, spares: &Arc<Spares>) -> Result<Option<Lent>, RequestError> {
        // Boxing the rare path keeps the task of every lock small.
        if self.must_queue
            && let Some(spare) = Box::pin(self.crowd.queue(spares)).await?
        {
            return Ok(Some(spare));
        }

        self.crowd.state.lock().in_flight += 1;
        self.sent_at = Some(Instant::now());
        Ok(None)
    }

    /// Fails the queued requests, which would otherwise each wait for a timeout of their own.
    pub(super) fn fail_others(&self, error: &RequestError) {
        self.crowd.state.lock().failure = error.to_string();
        self.crowd.admissions.close();
    }
}

impl Drop for Member<'_> {
    fn drop(&mut self) {
        if let Some(sent_at) = self.sent_at {
            self.crowd.on_reply(sent_at.elapsed() >= SLOW_REPLY);
        }

        let mut all = self.crowds.0.lock();
        let mut state = self.crowd.state.lock();
        state.members -= 1;
        if state.members > 0 {
            return;
        }
        for key in &self.crowd.keys {
            if all.get(key).is_some_and(|latest| Arc::ptr_eq(latest, &self.crowd)) {
                all.remove(key);
            }
        }
    }
}

struct Crowd {
    keys: Vec<String>,
    /// The owner or token of the first request. Its further requests do not queue.
    holder: String,
    /// It is closed when the shared connection has failed.
    admissions: Semaphore,
    is_slow: watch::Sender<bool>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    members: usize,
    in_flight: usize,
    replies: u64,
    failure: String,
}

impl Crowd {
    fn new(keys: &[String], holder: &str) -> Self {
        Self {
            keys: keys.to_vec(),
            holder: holder.to_owned(),
            admissions: Semaphore::new(0),
            is_slow: watch::Sender::new(false),
            state: Mutex::default(),
        }
    }

    async fn queue(&self, spares: &Arc<Spares>) -> Result<Option<Lent>, RequestError> {
        if let Some(spare) = spares.lend() {
            return Ok(Some(spare));
        }

        tokio::select! {
            biased;
            admission = self.admissions.acquire() => {
                admission.map_err(|_| RequestError::Unsent(self.state.lock().failure.clone()))?.forget();
                Ok(None)
            }
            spare = self.spare_while_slow(spares) => Ok(Some(spare)),
        }
    }

    async fn spare_while_slow(&self, spares: &Arc<Spares>) -> Lent {
        let mut is_slow = self.is_slow.subscribe();
        loop {
            if *is_slow.borrow_and_update() {
                tokio::select! {
                    biased;
                    _ = is_slow.changed() => continue,
                    spare = spares.next() => return spare,
                }
            }

            let replies = self.state.lock().replies;
            if timeout(SLOW_REPLY, is_slow.changed()).await.is_err() && self.state.lock().replies == replies {
                self.set_slow(true);
            }
        }
    }

    fn on_reply(&self, is_slow: bool) {
        let mut state = self.state.lock();
        state.in_flight -= 1;
        state.replies += 1;

        // Admissions that no request has needed must not add up.
        self.admissions.forget_permits(usize::MAX);
        self.admissions.add_permits(if is_slow {
            usize::from(state.in_flight == 0)
        } else {
            ADMISSIONS_PER_FAST_REPLY
        });
        self.set_slow(is_slow);
    }

    fn set_slow(&self, is_slow: bool) {
        self.is_slow.send_if_modified(|was_slow| std::mem::replace(was_slow, is_slow) != is_slow);
    }
}
