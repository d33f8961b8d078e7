//! Runs a link on tokio: dials the primary, moves bytes between the socket and the [`Connection`], runs its timer, and
//! reconnects with exponential backoff.
//!
//! The links to all primaries share a task (one for each of `links_per_primary`), since every operation goes to all of
//! them. Before it writes, a link yields to every ready task, so that batches fill. A panic in one link closes only its
//! connection.
//!
//! A yield does not poll the sockets if another worker has the I/O driver. So before a link times out a request, it
//! asks the kernel for unread input.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::io::Interest;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::connection::Connection;
use super::handshake::admit;
use super::stale::StaleConnections;
use super::surveys::SurveyNumber;
use super::wire::Wire;
use super::{Link, Peer, RECONNECT_BACKOFF, Settings, script_hang};
use crate::backoff::Backoff;
use crate::limits::{BATCHES_PER_YIELD, HANDSHAKE_DOUBLINGS, HANDSHAKE_ROUND_TRIPS, RECONNECT_FIRST, RECONNECT_MAX};
use crate::lock::SafetyBounds;
use crate::primary::NoVoteReason;

const LOG_TARGET: &str = "redlock_proxy::primary::link::driver";

/// The I/O side of one link to a primary: connects, moves bytes between the socket and the connection's state machine,
/// and reconnects.
pub(crate) struct Driver {
    link: Arc<Link>,
    stale: StaleConnections,
    has_connected: bool,
    /// The latest survey when the previous connection or attempt ended. The server may have changed since.
    outdated_survey: SurveyNumber,
    /// The number of consecutive handshakes that have timed out.
    timeouts: u32,
}

impl Driver {
    pub(crate) fn new(link: Arc<Link>) -> Self {
        let outdated_survey = SurveyNumber::default();
        Self { link, stale: StaleConnections::default(), has_connected: false, outdated_survey, timeouts: 0 }
    }

    /// Keeps one connection to a primary open, reconnecting forever. `index` numbers it among that primary's
    /// connections; the function returns if the primary turns out to need too few connections for this one to be used.
    pub(crate) async fn run(mut self, index: usize) {
        if !self.link.settings.links.uses(index).await {
            return;
        }
        let mut backoff = RECONNECT_BACKOFF;
        loop {
            let location = self.link.settings.locator.current();
            // A panic in one link must not take down the other links on the same task.
            let ended = AssertUnwindSafe(self.connect_and_serve(&mut backoff)).catch_unwind().await;
            self.outdated_survey = self.link.settings.surveys.latest_number();
            let delay = backoff.next_with_equal_jitter(self.link.settings.entropy.jitter());
            let wait = match ended.unwrap_or_else(|_| self.disconnect_after_panic()) {
                // The server is reachable but may not vote: check it again at the normal probe interval.
                NoVoteReason::Replica
                | NoVoteReason::Evicting(_)
                | NoVoteReason::DuplicateOf(_)
                | NoVoteReason::OfAnotherSet(_) => self.link.settings.probe_interval,
                _ => delay,
            };
            location.back_off(wait).await;
        }
    }

    /// Opens one connection and serves it until it is lost. Returns the reason for the loss or the failure to connect.
    async fn connect_and_serve(&mut self, backoff: &mut Backoff) -> NoVoteReason {
        let Link { settings, inbox, .. } = &*self.link;
        let limit = if self.timeouts == 0 { settings.connect_timeout } else { Box::pin(self.await_server()).await };
        let patient = Settings { connect_timeout: limit, ..settings.clone() };
        let admitted = timeout(limit, admit(&patient, inbox.clock, &mut self.stale, self.outdated_survey)).await;
        let admitted = admitted.unwrap_or(Err(NoVoteReason::TimedOut(limit)));
        let has_timed_out = matches!(admitted, Err(NoVoteReason::TimedOut(_)));
        self.timeouts = if has_timed_out { self.timeouts.saturating_add(1) } else { 0 };

        match admitted {
            Ok((wire, peer)) => {
                if std::mem::replace(&mut self.has_connected, true) {
                    inbox.status.reconnects.increment();
                }
                if settings.logged.is_new_finding("connected") {
                    // Whatever state follows is news, even the one that was logged before this connection.
                    settings.logged.is_new_state("connected");
                    tracing::info!(target: LOG_TARGET, primary = %settings.locator, server = peer.server, "connected");
                }
                *backoff = RECONNECT_BACKOFF;
                wire.note_admission(&peer.run);
                self.serve(wire, peer).await
            }
            Err(reason) => {
                let reason = if has_timed_out { NoVoteReason::TimedOut(settings.connect_timeout) } else { reason };
                let reason = settings.locator.report_failure(reason);
                self.link.disconnect(&reason);
                reason
            }
        }
    }

    /// After a handshake's timeout, waits until the server answers commands and scripts. Returns the next timeout.
    ///
    /// That allows for the measured round trip, and backs off exponentially. A handshake that starts over adds to the
    /// load that has made it slow.
    async fn await_server(&self) -> Duration {
        let settings = &self.link.settings;
        let transit = await_answer(settings).await * HANDSHAKE_ROUND_TRIPS;
        let patient = Settings { connect_timeout: settings.connect_timeout + transit, ..settings.clone() };
        script_hang::outwait(&self.link, &patient).await;

        settings.connect_timeout * (1 << self.timeouts.min(HANDSHAKE_DOUBLINGS)) + transit
    }

    /// Serves one connection until it is lost, then fails its unfinished operations and keeps the releases among them
    /// for a retry. Returns why the connection was lost.
    async fn serve(&mut self, wire: Wire, peer: Peer) -> NoVoteReason {
        let mut connection = Connection::new(Arc::clone(&self.link), peer, Instant::now());
        // The unfinished operations must be settled even after a panic.
        let ended = AssertUnwindSafe(exchange(&self.link, &mut connection, wire)).catch_unwind().await;
        let reason = self.link.settings.locator.report_failure(ended.unwrap_or_else(|_| internal_error()));
        let mut leftovers = connection.close(&reason, &mut self.stale);
        while leftovers.settle_chunk() {
            yield_now().await;
        }
        reason
    }

    /// After a panic in a connection's task, marks the link to the primary as disconnected. That fails its queued
    /// operations, so that no lock command is left waiting. Returns the failure reason given to them.
    fn disconnect_after_panic(&self) -> NoVoteReason {
        let reason = internal_error();
        // The same bug may panic again and skip the remaining cleanup. That is safe, because the inbox is shut first.
        let _ = std::panic::catch_unwind(AssertUnwindSafe(|| self.link.disconnect(&reason)));
        reason
    }
}

fn internal_error() -> NoVoteReason {
    NoVoteReason::Other("internal error".into())
}

/// Opens a connection every `connect_timeout_ms`, until one is answered or refused. Returns its round-trip time.
///
/// The attempts overlap, so that both a slow server and the end of a partition are noticed. Each ends after a few of the
/// longest round trips with which a primary could still vote.
async fn await_answer(settings: &Settings) -> Duration {
    let patient =
        Settings { connect_timeout: settings.connect_timeout.max(3 * SafetyBounds::ROUND), ..settings.clone() };
    let ping = async || {
        let mut wire = Wire::connect(&patient).await?;
        let asked = Instant::now();
        // Unlike `PING`, this needs no further ACL permission.
        wire.ask(&[b"TIME"]).await.map(|_| asked.elapsed().min(SafetyBounds::ROUND))
    };
    let mut attempts = FuturesUnordered::new();
    loop {
        attempts.push(timeout(patient.connect_timeout, ping()));
        let answered = async {
            loop {
                match attempts.next().await? {
                    Err(_) | Ok(Err(NoVoteReason::TimedOut(_))) => {}
                    Ok(outcome) => return Some(outcome.unwrap_or_default()),
                }
            }
        };
        if let Ok(Some(round_trip)) = timeout(settings.connect_timeout.max(RECONNECT_MAX), answered).await {
            return round_trip;
        }
        // Sentinel or the cluster may have another server by now.
        settings.locator.report_failure(NoVoteReason::TimedOut(settings.connect_timeout));
    }
}

/// Completes when a suspended connection should be replaced.
async fn await_replacement(settings: &Settings) {
    await_answer(settings).await;
    // A server that wakes up may serve the new connection just before the suspended one.
    sleep(RECONNECT_FIRST).await;
}

/// The event loop of one connection. Returns why it ended.
async fn exchange(link: &Link, connection: &mut Connection, mut wire: Wire) -> NoVoteReason {
    let timer = sleep_until(connection.poll_timeout());
    tokio::pin!(timer);
    let mut replacement = None;
    loop {
        if connection.is_suspended() != replacement.is_some() {
            replacement = connection.is_suspended().then(|| Box::pin(await_replacement(&link.settings)));
        }
        let more = match write(connection, &mut wire) {
            Ok(more) => more,
            Err(reason) => return reason,
        };
        // A timer that fires early is harmless, and cheaper than moving it after every reply.
        let wake = connection.poll_timeout();
        if wake < timer.deadline() || timer.is_elapsed() {
            timer.as_mut().reset(wake);
        }
        let interest =
            if wire.output.is_empty() { Interest::READABLE } else { Interest::READABLE | Interest::WRITABLE };
        // No branch starves another: the timer reads too, and every turn of the loop writes.
        let handled = tokio::select! {
            biased;
            () = &mut timer => on_timer(connection, &mut wire).await,
            ready = wire.ready(interest) => match ready {
                Ok(()) => read(connection, &mut wire).map(drop),
                Err(_) => Err(NoVoteReason::ConnectionLost),
            },
            _ = OptionFuture::from(replacement.as_mut()), if connection.is_suspended() => {
                Err(NoVoteReason::TimedOut(link.settings.silence_timeout))
            }
            () = link.notified() => {
                // Let all other ready tasks run first, so that their operations join the same write. A yield that skips
                // the poll of the sockets saves a system call, but its smaller batches cost renewals under load.
                yield_now().await;
                Ok(())
            }
            // Yield to other tasks before further batches.
            () = yield_now(), if more => Ok(()),
        };
        if let Err(reason) = handled {
            return reason;
        }
    }
}

/// Writes the rest of the current batch, and as many further batches as the congestion window allows, up to
/// `BATCHES_PER_YIELD`. Returns `true` if another batch can follow immediately.
fn write(connection: &mut Connection, wire: &mut Wire) -> Result<bool, NoVoteReason> {
    for _ in 0..BATCHES_PER_YIELD {
        let more = !wire.output.is_empty() || connection.poll_transmit(Instant::now(), &mut wire.output);
        wire.write()?;
        if !wire.output.is_empty() {
            connection.handle_blocked();
            return Ok(false);
        }
        if !more {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Reads and processes the available replies. Returns `true` if any data had arrived.
fn read(connection: &mut Connection, wire: &mut Wire) -> Result<bool, NoVoteReason> {
    let has_data = wire.read()?;
    if has_data {
        connection.handle_replies(Instant::now(), || wire.answer())?;
    }
    Ok(has_data)
}

async fn on_timer(connection: &mut Connection, wire: &mut Wire) -> Result<(), NoVoteReason> {
    // This process may have been paused while replies arrived, so read all that arrived by `now` before timing anything
    // out.
    let now = Instant::now();
    loop {
        while read(connection, wire)? {}
        if !wire.has_unread_input() {
            break;
        }
        wire.ready(Interest::READABLE).await.map_err(|_| NoVoteReason::ConnectionLost)?;
    }

    connection.handle_timeout(now);
    Ok(())
}
