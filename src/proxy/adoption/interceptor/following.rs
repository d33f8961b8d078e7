//! Decides whether a request on the keys of a pattern that the proxy lacks is relayed. It is, unless one of them is a shadow.
//!
//! The pattern may be another application's, and its keys may be data here. So the upstream is asked first, over another connection,
//! which also works inside a transaction. A holder's shadow exists before the holder sends a command. One that appears later
//! excludes the request, as it does a client that bypasses the proxies.

use std::sync::Arc;

use bytes::Bytes;
use redlock_resp::Head;
use tokio::sync::oneshot;

use super::Interceptor;
use crate::limits::ADOPTED_QUEUED;
use crate::relay::client::mode::ConnectionState;
use crate::relay::client::{ConnectionView, Intercept, Verdict};

/// The search for a shadow among the keys of a client's next request.
#[derive(Default)]
pub(super) enum Search {
    #[default]
    Idle,
    Running(oneshot::Receiver<bool>),
    Done {
        has_shadow: bool,
    },
}

impl Interceptor {
    /// Returns whether the proxy serves a request on the followed `keys`, or else what the request must wait for.
    pub(super) fn is_served(
        &mut self,
        keys: Vec<Bytes>,
        head: &Head,
        view: ConnectionView<'_>,
    ) -> Result<bool, Verdict> {
        // A transaction's commands on one key stay together.
        let is_queued = view.state() == ConnectionState::Transaction;
        if self.queued_locks().iter().any(|lock| keys.iter().any(|key| key == lock.as_bytes())) {
            return Ok(true);
        }
        if is_queued && keys.iter().all(|key| self.relayed_keys.contains(key)) {
            return Ok(false);
        }

        let has_shadow = self.has_shadow(&keys, view)?;
        if !has_shadow && (is_queued || head.word(0) == b"watch") {
            self.relayed_keys.extend(keys);
            self.relayed_keys.truncate(ADOPTED_QUEUED);
        }
        Ok(has_shadow)
    }

    fn has_shadow(&mut self, keys: &[Bytes], view: ConnectionView<'_>) -> Result<bool, Verdict> {
        let has_shadow = match &mut self.search {
            Search::Done { has_shadow } => *has_shadow,
            Search::Running(result) => result.try_recv().unwrap_or(true),
            // An earlier request may change the client's user or database.
            Search::Idle if !view.can_accept_local() => return Err(Verdict::Wait),
            Search::Idle if !view.is_user_known() => true,
            Search::Idle => return Err(self.begin_search(keys.to_vec(), view)),
        };
        self.search = Search::Done { has_shadow };
        Ok(has_shadow)
    }

    fn begin_search(&mut self, keys: Vec<Bytes>, view: ConnectionView<'_>) -> Verdict {
        let (adoption, options) = (Arc::clone(&self.adoption), view.connect_options());
        let search = async move {
            for key in &keys {
                // Without an answer, the guard decides on the client's own connection.
                if adoption.upstream.is_shadow(key, &options).await != Some(false) {
                    return true;
                }
            }
            false
        };

        let (mut sender, result) = oneshot::channel();
        self.search = Search::Running(result);
        Verdict::WaitFor(tokio::spawn(self.adoption.coordinator.clock().host(async move {
            tokio::select! {
                biased;
                has_shadow = search => drop(sender.send(has_shadow)),
                () = sender.closed() => {}
            }
        })))
    }
}
