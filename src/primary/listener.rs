//! Pub/Sub subscriptions, one per primary, that receive other proxies' notices about locks that clients wait for.
//!
//! Notices are published over the links, directly after the command that they describe. Receiving them takes a separate
//! connection, made with the `redis` crate, because a subscribed connection cannot run other commands. Each notice is
//! passed to a [`NoticeReceiver`], as is each change of the subscription's state: while it is down, waiters detect
//! releases by retrying.
//!
//! The crate's queue of received messages is unbounded. That is acceptable because handling a notice never waits, and a
//! client that can publish on the channel already has the primary's password.
//!
//! An idle subscription looks the same as a dead one, so the `SUBSCRIBE` is repeated at the links' probe interval.
//! Unlike `PING`, that needs no further ACL permission.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use redis::aio::{PubSub, PubSubSink, PubSubStream};
use redis::{Msg, RedisError};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::link::RECONNECT_BACKOFF;
use super::link::control::{identity, reason, reason_for};
use super::link::handshake::NO_NOTICE;
use super::locator::{Location, Locator};
use super::operation::CHANNEL;
use super::reason::is_authentication;
use super::{NoVoteReason, Notice, Primaries};
use crate::config::{Config, Tcp};
use crate::entropy::{Entropy, SystemEntropy};
use crate::lock::NodeId;
use crate::net;

/// Receives the notices (Pub/Sub messages about lock releases and waiters) that proxies publish. Implemented by the
/// coordinator.
pub trait NoticeReceiver: Send + Sync + 'static {
    /// Called for each notice (a Pub/Sub message about a lock) received from the primary `node`, including those that
    /// this proxy published.
    fn on_notice(&self, notice: Notice, node: NodeId);

    /// Called when the Pub/Sub subscription to the primary `node` has been established.
    fn on_subscribed(&self, node: NodeId);

    /// Called when the Pub/Sub subscription to the primary `node` has been lost.
    fn on_unsubscribed(&self, node: NodeId);
}

/// The Pub/Sub subscriptions, one per primary, on which other proxies announce lock releases and waiters. Dropping this
/// closes them.
#[derive(Debug)]
pub struct NoticeListeners {
    _tasks: JoinSet<()>,
}

impl NoticeListeners {
    /// Spawns one task per primary, which connects and subscribes in the background.
    pub fn start(config: &Config, primaries: &Primaries, receiver: &Arc<impl NoticeReceiver>) -> Self {
        let mut tasks = JoinSet::new();
        for settings in primaries.servers.iter() {
            let listener = NoticeListener {
                node: settings.node,
                locator: Arc::clone(&settings.locator),
                channel: [&settings.keys.prefix[..], CHANNEL].concat(),
                tcp: config.tcp,
                connect_timeout: config.connect_timeout,
                silence_timeout: config.silence_timeout,
                probe_interval: config.probe_interval,
                key_bytes: config.limits.key_bytes,
                receiver: Arc::clone(receiver) as Arc<dyn NoticeReceiver>,
            };
            tasks.spawn(listener.run());
        }
        Self { _tasks: tasks }
    }
}

/// The task that subscribes to one primary's Pub/Sub channel for lock releases and waiters.
struct NoticeListener {
    node: NodeId,
    locator: Arc<Locator>,
    channel: Vec<u8>,
    tcp: Tcp,
    connect_timeout: Duration,
    silence_timeout: Duration,
    probe_interval: Duration,
    key_bytes: usize,
    receiver: Arc<dyn NoticeReceiver>,
}

impl NoticeListener {
    /// Subscribes and listens forever, reconnecting with exponential backoff.
    async fn run(self) {
        let mut backoff = RECONNECT_BACKOFF;
        let mut is_logged = false;
        loop {
            let location = self.locator.locate().await;
            let reason = match location.unless_moved(self.subscribe(&location)).await.unwrap_or_else(Err) {
                Ok((sink, stream)) => {
                    tracing::debug!(primary = %self.locator, "subscribed to notices");
                    backoff = RECONNECT_BACKOFF;
                    is_logged = false;
                    self.receiver.on_subscribed(self.node);
                    let (Ok(reason) | Err(reason)) = location.unless_moved(self.listen(sink, stream)).await;
                    self.receiver.on_unsubscribed(self.node);
                    reason
                }
                Err(reason) => reason,
            };
            self.log(&reason, &mut is_logged);
            // Jitter keeps proxies that lost the primary at the same time from reconnecting in step.
            location.back_off(backoff.next_with_equal_jitter(SystemEntropy.jitter())).await;
        }
    }

    /// Logs why the Pub/Sub subscription is down. A rejection by the server is a warning, because an operator has to
    /// grant the permission; `is_logged` ensures that it is given only once. An unreachable server and a refused
    /// password are already reported by the link.
    fn log(&self, reason: &NoVoteReason, is_logged: &mut bool) {
        let primary = &self.locator;
        if matches!(reason, NoVoteReason::Other(_)) && !is_authentication(reason) && !std::mem::replace(is_logged, true)
        {
            tracing::warn!(
                %primary,
                %reason,
                "not subscribed to notices: waiters detect releases by polling"
            );
        } else {
            tracing::debug!(%primary, %reason, "not subscribed to notices");
        }
    }

    async fn subscribe(&self, location: &Location) -> Result<(PubSubSink, PubSubStream), NoVoteReason> {
        let endpoint = location.endpoint()?;
        let subscribe = async {
            let socket = net::connect(endpoint, Some(&self.tcp), self.connect_timeout).await?;
            let (mut sink, stream) = PubSub::new(&identity(endpoint), socket).await?.split();
            sink.subscribe(&self.channel[..]).await?;
            Ok::<_, RedisError>((sink, stream))
        };
        let subscribed = timeout(self.connect_timeout, subscribe).await;
        subscribed
            .map_err(|_| NoVoteReason::TimedOut(self.connect_timeout))?
            .map_err(|error| reason_for("SUBSCRIBE", &error))
    }

    async fn listen(&self, mut sink: PubSubSink, mut stream: PubSubStream) -> NoVoteReason {
        let messages = async {
            while let Some(message) = stream.next().await {
                self.on_message(&message);
            }
            NoVoteReason::ConnectionLost
        };
        let heartbeat = async {
            loop {
                sleep(self.probe_interval).await;
                match timeout(self.silence_timeout, sink.subscribe(&self.channel[..])).await {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => return reason(&error),
                    Err(_) => return NoVoteReason::TimedOut(self.silence_timeout),
                }
            }
        };
        tokio::select! {
            reason = messages => reason,
            reason = heartbeat => reason,
        }
    }

    fn on_message(&self, message: &Msg) {
        if message.get_payload_bytes() == NO_NOTICE {
            return;
        }
        if let Some(notice) = Notice::parse(message.get_payload_bytes(), self.key_bytes) {
            self.receiver.on_notice(notice, self.node);
        } else {
            tracing::debug!(primary = %self.locator, "ignoring a notice of an unknown format");
        }
    }
}
