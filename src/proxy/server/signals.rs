//! Stops a proxy on a signal: gracefully on the first, and immediately on the second.

use std::pin::pin;

use tokio::sync::oneshot;
use tokio::time::sleep;

use super::{OtherSlots, Started};
use crate::limits::SIGNAL_DEBOUNCE;

impl Started {
    /// Serves until the stop signals end the proxy. `next_signal` returns the name of each, and must be cancel safe.
    pub async fn serve_until_signalled(
        self,
        mut next_signal: impl AsyncFnMut() -> &'static str,
    ) -> Result<(), OtherSlots> {
        let (stop, stopped) = oneshot::channel();
        let signals = async {
            let first = next_signal().await;
            tracing::info!("{first}: shutting down; a second signal exits immediately");
            // The server may already have stopped.
            let _ = stop.send(());
            next_distinct_signal(first, next_signal).await
        };

        tokio::select! {
            biased;
            second = signals => tracing::warn!("{second}: exiting immediately"),
            ended = self.serve(async { _ = stopped.await }) => {
                ended.inspect_err(|error| tracing::error!("{error}"))?;
                tracing::info!("shut down");
            }
        }
        Ok(())
    }
}

/// Debounces shutdown signals: waits for the next signal that is not a duplicate of `first`, which has just arrived.
///
/// A signal is delivered twice if it is sent to both a process and its group, as `timeout` does, or by both a terminal
/// and a wrapper that forwards signals. Repeats of the same signal within `SIGNAL_DEBOUNCE` are therefore ignored.
/// `next` must be cancel safe.
async fn next_distinct_signal(first: &'static str, mut next: impl AsyncFnMut() -> &'static str) -> &'static str {
    let mut debounce = pin!(sleep(SIGNAL_DEBOUNCE));
    loop {
        tokio::select! {
            // Poll the signal first, so that a duplicate that arrived in time is ignored even if this task runs late.
            biased;
            signal = next() => if signal != first { return signal },
            () = &mut debounce => return next().await,
        }
    }
}

#[cfg(test)]
mod tests;
