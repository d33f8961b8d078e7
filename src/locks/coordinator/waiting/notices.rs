//! Sends and receives notices: pub/sub messages between proxies about their wait queues and about broken locks.
//!
//! Losing a notice costs time or order, never a lock. A release carries a notice only if another proxy waits, so
//! locks without waiters cost nothing extra.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;

use super::queues::Queues;
use crate::coordinator::Coordinator;
use crate::lock::queue::{CURRENT_PROXIES, Name, OlderNotice};
use crate::lock::{NodeId, Resource, SafetyBounds};
use crate::log::text;
use crate::primary::operation::Announce;
use crate::primary::{Notice, NoticeKind, NoticeReceiver};

const LOG_TARGET: &str = "redlock_proxy::coordinator::notices";

impl Coordinator {
    /// Notifies other proxies that a lock has ended which one of them may still renew. After a data loss, that proxy
    /// would reclaim it.
    pub(crate) fn announce_break(&self, resource: &Resource) {
        self.publish(NoticeKind::Broken, &resource.client_name());
    }

    /// Sends the other proxies a message about adoption. Each gets it once from every primary, or not at all.
    pub fn tell_proxies(&self, message: Bytes) {
        self.publish_unnamed(NoticeKind::Adoption(message));
    }

    /// Passes such messages to `inbox`, unless it is full.
    pub fn hear_proxies(&self, inbox: mpsc::Sender<(u64, Bytes)>) {
        self.adoption_inbox.get_or_init(|| inbox);
    }

    /// Returns how long to wait for other proxies to answer a message.
    pub fn answer_time(&self) -> Duration {
        SafetyBounds::PROMPT + 2 * self.round_trip()
    }

    pub(crate) fn publish(&self, kind: NoticeKind, resource: &Resource) {
        let notice = self.notice(kind, resource);
        let mut encoded = None;
        for (id, node) in self.nodes(self.quorum()) {
            encoded.take_if(|(set, _)| *set != node.set_id());
            let (_, payload) = encoded.get_or_insert_with(|| (node.set_id(), notice.encode_in(Some(node.set_id()))));
            self.announce(id, &notice, payload.clone());
        }
    }

    pub(super) fn publish_unnamed(&self, kind: NoticeKind) {
        if let Ok(unnamed) = Resource::new(b"", 0) {
            self.publish(kind, &unnamed);
        }
    }

    pub(super) fn publish_batch(&self, notices: &[Notice]) {
        let Some(first) = notices.first() else { return };
        for (id, node) in self.nodes(self.quorum()) {
            for payload in Notice::pack(notices, node.set_id()) {
                self.announce(id, first, payload);
            }
        }
    }

    pub(super) fn notice(&self, kind: NoticeKind, resource: &Resource) -> Notice {
        let is_for_older = matches!(kind, NoticeKind::Waiting | NoticeKind::KeptOut | NoticeKind::LetIn);
        Notice {
            kind,
            sender: if is_for_older { CURRENT_PROXIES } else { self.rules.sender },
            resource: resource.clone(),
        }
    }

    fn announce(&self, node: NodeId, notice: &Notice, payload: Bytes) {
        let is_about_locks = !matches!(notice.kind, NoticeKind::Adoption(_));
        self.counters.notices_sent.add(is_about_locks.into());
        let announce = Announce { resource: notice.resource.clone(), notice: payload };
        self.nodes[node.index()].submit(announce.into(), self.rules.node_timeout);
    }

    /// Returns the notice that tells other proxies of the lock's release, which is published on each primary after the
    /// delete. Returns `None` if no other proxy is next in line.
    pub(crate) fn release_notice(&self, resource: &Resource) -> Option<Arc<[u8]>> {
        let name = self.queues.knows_waiters().then(|| Name::of_record(resource))?;
        if !self.queues.change(|queues| queues.before_release(&name)) {
            return None;
        }
        self.counters.notices_sent.add(self.nodes.len() as u64);
        Some(self.notice(NoticeKind::Released, &name.resource).encode()[..].into())
    }

    /// Returns the number of waiters for this lock.
    pub fn waiters(&self, resource: &Resource) -> usize {
        self.queues.read(|queues| queues.waiters_for(resource))
    }

    /// Returns the number of waiters for this lock at all proxies, as far as their notices show.
    pub fn all_waiters(&self, resource: &Resource) -> usize {
        self.queues.read(|queues| queues.waiters_for(resource) + queues.remote_waiters_for(resource))
    }
}

impl NoticeReceiver for Coordinator {
    /// Handles a notice received through the primary `node`. This proxy's own notices are recognized by their sender ID.
    fn on_notice(&self, Notice { kind, sender, resource }: Notice, node: NodeId) {
        if sender == self.rules.sender {
            return self.queues.change(Queues::handle_echo);
        }
        if sender == CURRENT_PROXIES {
            return;
        }
        self.counters.notices_received.add((!matches!(kind, NoticeKind::Adoption(_))).into());

        let older = |notice| self.queues.change(|queues| queues.handle_older_notice(&resource, notice, sender, node));
        match kind {
            NoticeKind::Queue(notice) => {
                tracing::trace!(target: LOG_TARGET, key = text(resource.as_bytes()), ?notice, "queue notice");
                self.queues.change(|queues| queues.handle_notice(&resource, &notice));
            }
            NoticeKind::Alive(beat) => self.queues.change(|queues| queues.handle_heartbeat(sender, beat)),
            NoticeKind::Resend(asked) if asked == self.rules.sender => {
                self.queues.change(Queues::handle_resend_request);
            }
            NoticeKind::Released => self.queues.change(|queues| queues.handle_release_notice(&resource, sender, node)),
            NoticeKind::Waiting => older(OlderNotice::Waiting),
            NoticeKind::KeptOut => older(OlderNotice::KeptOut),
            NoticeKind::LetIn => older(OlderNotice::LetIn),
            NoticeKind::Broken => self.renew_now(&resource),
            NoticeKind::IsGranted(record) if self.hints.lasting.contains(record) => {
                let answer = self.notice(NoticeKind::Granted(record), &resource);
                self.announce(node, &answer, answer.encode());
            }
            NoticeKind::Granted(record) => self.hints.learn_of_grant(record),
            NoticeKind::Adoption(message) => {
                if let Some(inbox) = self.adoption_inbox.get() {
                    let _ = inbox.try_send((sender, message));
                }
            }
            NoticeKind::Resend(_) | NoticeKind::IsGranted(_) => {}
        }
    }

    fn on_subscribed(&self, node: NodeId) {
        self.queues.change(|queues| queues.handle_subscribed(node));
    }

    fn on_unsubscribed(&self, node: NodeId) {
        self.queues.change(|queues| queues.handle_unsubscribed(node));
    }
}
