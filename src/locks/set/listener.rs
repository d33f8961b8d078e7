//! Pub/Sub subscriptions, one per primary, that receive other proxies' notices about locks that clients wait for.
//!
//! Notices are published over the links, directly after the command that they describe. Receiving them takes a separate
//! connection, because a subscribed connection cannot run other commands. Each notice is
//! passed to a [`NoticeReceiver`], as is each change of the subscription's state: while it is down, waiters detect
//! releases by retrying.
//!
//! An idle subscription looks the same as a dead one, so the `SUBSCRIBE` is repeated at the links' probe interval.
//! Unlike `PING`, that needs no further ACL permission.

mod stalled;

use std::convert::Infallible;
use std::sync::Arc;

use futures_util::future::join;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::task::coop::consume_budget;
use tokio::time::timeout;

use self::stalled::{SUBSCRIBER_NAME, StalledSubscribers};
use crate::limits::HANDSHAKE_ROUND_TRIPS;
use crate::primary::link::handshake::NO_NOTICE;
use crate::primary::link::wire::Wire;
use crate::primary::link::{RECONNECT_BACKOFF, Settings};
use crate::primary::members::OtherKind;
use crate::primary::operation::CHANNEL;
use crate::primary::reason::{classify, needs_shard_channel};
use crate::primary::status::Status;
use crate::primary::{NoVoteReason, Notice, NoticeReceiver};
use crate::protocol::{Answer, encode_request};
use crate::set::Primaries;
use crate::settings::PrimariesConfig;

const LOG_TARGET: &str = "redlock_proxy::primary::listener";

/// The Pub/Sub subscriptions, one per primary, on which other proxies publish notices. Dropping this closes them.
#[derive(Debug)]
pub struct NoticeListeners {
    _tasks: JoinSet<()>,
    /// Each task holds a receiver until its first attempt to subscribe has ended.
    starting: watch::Sender<()>,
}

impl NoticeListeners {
    /// Spawns one task per primary, which connects and subscribes in the background.
    pub fn start(
        config: impl Into<PrimariesConfig>,
        primaries: &Primaries,
        receiver: &Arc<impl NoticeReceiver>,
    ) -> Self {
        let key_bytes = config.into().key_bytes;
        let mut tasks = JoinSet::new();
        let starting = watch::Sender::new(());
        for (settings, primary) in primaries.servers.iter().zip(&primaries.all) {
            let listener = NoticeListener {
                settings: settings.clone(),
                channel: [&settings.keys.prefix[..], CHANNEL].concat(),
                stalled: StalledSubscribers::default(),
                key_bytes,
                link: Arc::clone(&primary.inboxes[0].status),
                receiver: Arc::clone(receiver) as Arc<dyn NoticeReceiver>,
            };
            tasks.spawn(primary.inboxes[0].clock.host(listener.run(Some(starting.subscribe()))));
        }
        Self { _tasks: tasks, starting }
    }

    /// Waits until every task has tried to subscribe once.
    pub async fn settled(&self) {
        self.starting.closed().await;
    }
}

/// The task that subscribes to one primary's notices.
struct NoticeListener {
    settings: Settings,
    channel: Vec<u8>,
    stalled: StalledSubscribers,
    key_bytes: usize,
    /// Its round trip extends the timeouts, so that a slow primary still delivers notices.
    link: Arc<Status>,
    receiver: Arc<dyn NoticeReceiver>,
}

impl NoticeListener {
    async fn run(self, starting: Option<watch::Receiver<()>>) {
        join(self.stay_subscribed(starting), self.stalled.watch(&self.settings, &self.link)).await;
    }

    /// Subscribes and listens forever, reconnecting with exponential backoff.
    async fn stay_subscribed(&self, mut starting: Option<watch::Receiver<()>>) {
        let mut backoff = RECONNECT_BACKOFF;
        let mut is_logged = false;
        loop {
            let location = self.settings.locator.locate().await;
            let reason = match self.subscribe().await {
                Ok((wire, command)) => {
                    tracing::debug!(target: LOG_TARGET, primary = %self.settings.locator, "subscribed to notices");
                    backoff = RECONNECT_BACKOFF;
                    is_logged = false;
                    self.receiver.on_subscribed(self.settings.node);
                    starting.take();
                    let Err(reason) = self.listen(wire, command).await;
                    self.receiver.on_unsubscribed(self.settings.node);
                    reason
                }
                Err(reason) => reason,
            };
            starting.take();
            self.log(&reason, &mut is_logged);
            // Jitter keeps proxies that lost the primary at the same time from reconnecting in step.
            location.back_off(backoff.next_with_equal_jitter(self.settings.entropy.jitter())).await;
        }
    }

    /// Logs why the Pub/Sub subscription is down. A rejection by the server is a warning, because an operator has to
    /// grant the permission; `is_logged` ensures that it is given only once. An unreachable server and a refused
    /// password are already reported by the link.
    fn log(&self, reason: &NoVoteReason, is_logged: &mut bool) {
        let primary = &self.settings.locator;
        if reason.other_kind().is_some_and(|kind| kind != OtherKind::Password) && !std::mem::replace(is_logged, true) {
            tracing::warn!(
                target: LOG_TARGET, %primary,
                %reason,
                "not subscribed to notices: waiters detect releases by polling"
            );
        } else {
            tracing::debug!(target: LOG_TARGET, %primary, %reason, "not subscribed to notices");
        }
    }

    /// Returns a subscribed connection, and the command that the server has accepted.
    async fn subscribe(&self) -> Result<(Wire, &'static [u8]), NoVoteReason> {
        let subscribe = async {
            let mut wire = Wire::connect(&self.settings).await?;
            let set_name: &[&[u8]] = &[b"CLIENT", b"SETNAME", SUBSCRIBER_NAME.as_bytes()];
            let subscribe: &[&[u8]] = &[b"SUBSCRIBE", &self.channel];
            wire.pipeline(&[set_name, subscribe]);
            // A server that refuses the name still delivers notices.
            wire.answer_to(set_name).await?;
            match wire.answer_to(subscribe).await? {
                Answer::Error(error) if needs_shard_channel(&error) => {
                    wire.demand(&[b"SSUBSCRIBE", &self.channel]).await?;
                    Ok((wire, &b"SSUBSCRIBE"[..]))
                }
                Answer::Error(error) => Err(classify(&error)),
                _ => Ok((wire, &b"SUBSCRIBE"[..])),
            }
        };
        let limit = self.settings.connect_timeout + self.link.round_trip() * HANDSHAKE_ROUND_TRIPS;
        timeout(limit, subscribe).await.map_err(|_| NoVoteReason::TimedOut(limit))?
    }

    async fn listen(&self, mut wire: Wire, command: &[u8]) -> Result<Infallible, NoVoteReason> {
        let Settings { probe_interval, silence_timeout, .. } = self.settings;
        loop {
            let answer = if let Ok(answer) = timeout(probe_interval, wire.next()).await {
                answer
            } else {
                encode_request(&[command, &self.channel], &mut wire.output);
                let limit = silence_timeout + self.link.round_trip();
                timeout(limit, wire.next()).await.map_err(|_| NoVoteReason::TimedOut(limit))?
            };
            match answer? {
                // A confirmation ends with a number instead.
                Answer::Array(parts) => {
                    if let [_, _, Answer::Bulk(payload)] = &parts[..] {
                        self.on_message(payload);
                    }
                }
                Answer::Error(error) => return Err(classify(&error)),
                _ => {}
            }
            consume_budget().await;
        }
    }

    fn on_message(&self, payload: &[u8]) {
        self.stalled.count_notice(payload.len());
        if payload == NO_NOTICE {
            return;
        }
        for notice in Notice::unpack(payload, self.settings.set_id) {
            if let Some(notice) = Notice::parse(notice, self.key_bytes) {
                self.receiver.on_notice(notice, self.settings.node);
            } else {
                tracing::debug!(target: LOG_TARGET, primary = %self.settings.locator, "ignoring a notice of an unknown format");
            }
        }
    }
}
