//! Sends notices: pub/sub messages between proxies about their wait queues and about broken locks.
//!
//! Losing a notice costs time or order, never a lock. A release carries a notice only if another proxy waits, so
//! locks without waiters cost nothing extra.
//!
//! A proxy publishes `broken` after `RBREAK`, after a take-over, and after the release of a session lock that it does
//! not renew itself. A proxy with a session lock of that name then renews it immediately, to learn whether it is lost.
//! Otherwise it would reclaim the lock after a data loss.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::coordinator::Coordinator;
use crate::limits::QUEUES_SCANNED;
use crate::lock::queue::Name;
use crate::lock::{NodeId, Resource, SafetyBounds};
use crate::primary::operation::Announce;
use crate::primary::{Notice, NoticeKind};

/// A receiver of the other proxies' messages.
pub(super) struct Inbox {
    sender: mpsc::Sender<(u64, Bytes)>,
    is_wanted: fn(&[u8]) -> bool,
}

impl Coordinator {
    /// Notifies other proxies that a lock has ended which one of them may still renew. After a data loss, that proxy
    /// would reclaim it.
    pub(crate) fn announce_break(&self, resource: &Resource) {
        self.publish(NoticeKind::Broken, &resource.client_name());
    }

    /// Sends the other proxies a message that does not concern the engine. Each gets it once from every primary, or not at all.
    pub fn tell_proxies(&self, message: Bytes) {
        self.publish_unnamed(NoticeKind::Message(message));
    }

    /// Passes such messages to `inbox`, with their senders, if they are wanted and it is not full.
    pub fn hear_proxies(&self, inbox: mpsc::Sender<(u64, Bytes)>, is_wanted: fn(&[u8]) -> bool) {
        self.inboxes.lock().push(Inbox { sender: inbox, is_wanted });
    }

    pub(super) fn deliver_message(&self, sender: u64, message: &Bytes) {
        let inboxes = self.inboxes.lock();
        for inbox in inboxes.iter().filter(|inbox| (inbox.is_wanted)(message)) {
            let _ = inbox.sender.try_send((sender, message.clone()));
        }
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
        Notice { kind, sender: self.rules.sender, resource: resource.clone() }
    }

    pub(super) fn announce(&self, node: NodeId, notice: &Notice, payload: Bytes) {
        let is_about_locks = !matches!(notice.kind, NoticeKind::Message(_));
        self.counters.notices_sent.add(is_about_locks.into());
        let announce = Announce { resource: notice.resource.clone(), notice: payload };
        self.nodes[node.index()].submit(announce.into(), self.rules.node_timeout);
    }

    /// Returns the notice that tells other proxies of the lock's release, which is published on each primary after the
    /// delete. Returns `None` if no other proxy is next in line.
    pub(crate) fn release_notice(&self, resource: &Resource) -> Option<Arc<[u8]>> {
        let name = self.queues.knows_waiters().then(|| resource.client_name())?;
        let are_awaited = self.queues.change(|queues| Name::both(&name).map(|line| queues.before_release(&line)));
        if !are_awaited.contains(&true) {
            return None;
        }
        self.counters.notices_sent.add(self.nodes.len() as u64);
        Some(self.notice(NoticeKind::Released, &name).encode()[..].into())
    }

    /// Returns the number of waiters for this lock.
    pub fn waiters(&self, resource: &Resource) -> usize {
        self.queues.read(|queues| queues.waiters_for(resource))
    }

    /// Returns the number of waiters for this lock at all proxies, as far as their notices show.
    pub fn all_waiters(&self, resource: &Resource) -> usize {
        self.queues.read(|queues| queues.waiters_for(resource) + queues.remote_waiters_for(resource))
    }

    /// Returns the names of this proxy's first `max` waiters for a lock, each with its arrival by the members' clocks.
    pub fn first_waiters(&self, resource: &Resource, max: usize) -> Vec<(u64, String)> {
        let waiters = self.queues.read(|queues| queues.first_waiters(resource, max));
        waiters.into_iter().map(|(arrival, waiter)| (arrival.0, waiter.name())).collect()
    }

    /// Returns up to `max` locks with the most waiters. If there are very many queues only some are examined, because that
    /// holds the mutex which all waiters need.
    pub fn most_awaited(&self, max: usize) -> Vec<Resource> {
        self.queues.read(|queues| queues.most_awaited(max, QUEUES_SCANNED))
    }
}
