//! Sends and receives notices: pub/sub messages between proxies about their wait queues and about broken locks.
//!
//! Losing a notice costs time or order, never a lock. Each announced queue has a task that publishes its notices when
//! the lock's [`Roster`](crate::lock::Roster) calls for one. A release carries a notice only if another proxy waits, so
//! locks without waiters cost nothing extra.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, timeout_at};

use super::outsiders::CURRENT_PROXIES;
use crate::coordinator::Coordinator;
use crate::lock::{Moment, NodeId, Resource, SafetyBounds};
use crate::primary::operation::Announce;
use crate::primary::{Notice, NoticeKind, NoticeReceiver};

/// A timer that is later than this shows a stall. The listeners then get as long to read their sockets.
const CATCH_UP: Duration = Duration::from_millis(5);

/// Publishes the notices for one lock, until none is left to send. `changed` signals that one is due sooner.
pub(super) async fn keep_announcing(coordinator: Weak<Coordinator>, resource: Resource, changed: Arc<Notify>) {
    while let Some(coordinator) = coordinator.upgrade() {
        let Some(due) = coordinator.publish_due(&resource) else { return };
        let deadline = Instant::now() + due.since(coordinator.clock.now());
        drop(coordinator);
        if timeout_at(deadline, changed.notified()).await.is_err() && deadline.elapsed() > CATCH_UP {
            // After a stall of this process, the answer to a roll call may be waiting in a socket.
            sleep(CATCH_UP).await;
        }
    }
}

impl Coordinator {
    /// Publishes the notices that are due for a lock, and returns when to check again.
    fn publish_due(&self, resource: &Resource) -> Option<Moment> {
        let (notices, due) = self.queues.poll_notices(resource, self.median_clock(), self.round_trip());
        for kind in notices {
            self.publish(kind, resource);
        }
        due
    }

    /// Notifies other proxies that a lock has ended which one of them may still renew. After a data loss, that proxy
    /// would reclaim it.
    pub(crate) fn announce_break(&self, resource: &Resource) {
        self.publish(NoticeKind::Broken, &resource.client_name());
    }

    /// Sends the other proxies a message about adoption. Each gets it once from every primary, or not at all.
    pub fn tell_proxies(&self, message: Bytes) {
        if let Ok(unnamed) = Resource::new(b"", 0) {
            self.publish(NoticeKind::Adoption(message), &unnamed);
        }
    }

    /// Passes such messages to `inbox`, unless it is full.
    pub fn hear_proxies(&self, inbox: mpsc::Sender<(u64, Bytes)>) {
        self.adoption_inbox.get_or_init(|| inbox);
    }

    /// Returns how long to wait for other proxies to answer a message.
    pub fn answer_time(&self) -> Duration {
        SafetyBounds::PROMPT + 2 * self.round_trip()
    }

    pub(super) fn publish(&self, kind: NoticeKind, resource: &Resource) {
        let sender = match kind {
            NoticeKind::Waiting | NoticeKind::KeptOut | NoticeKind::LetIn => CURRENT_PROXIES,
            NoticeKind::Queue(_) | NoticeKind::Released | NoticeKind::Broken | NoticeKind::Adoption(_) => {
                self.rules.sender
            }
        };
        let is_about_a_lock = !matches!(kind, NoticeKind::Adoption(_));
        let notice = Notice { kind, sender, resource: resource.clone() }.encode();
        for (_, node) in self.nodes(self.quorum()) {
            self.counters.notices_sent.add(is_about_a_lock.into());
            let (resource, notice) = (resource.clone(), notice.clone());
            node.submit(Announce { resource, notice }.into(), self.rules.node_timeout);
        }
    }

    /// Returns the notice that tells other proxies of the lock's release, which is published on each primary after the
    /// delete. Returns `None` if no other proxy is next in line.
    pub(crate) fn release_notice(&self, resource: &Resource) -> Option<Arc<[u8]>> {
        let resource = resource.client_name();
        if !self.queues.before_release(&resource) {
            return None;
        }
        self.counters.notices_sent.add(self.nodes.len() as u64);
        let (sender, resource) = (self.rules.sender, resource.into_owned());
        Some(Notice { kind: NoticeKind::Released, sender, resource }.encode()[..].into())
    }

    /// Closes the wait queues at shutdown: ends all waits and rejects new ones. Other proxies keep the waiters' positions.
    pub fn close_queues(&self) {
        for resource in self.queues.close() {
            self.publish_due(&resource);
        }
    }

    /// Returns the number of waiters for this lock.
    pub fn waiters(&self, resource: &Resource) -> usize {
        self.queues.waiters_for(resource)
    }

    /// Returns the number of waiters for this lock at all proxies, as far as their notices show.
    pub fn all_waiters(&self, resource: &Resource) -> usize {
        self.waiters(resource) + self.queues.remote_waiters(resource)
    }
}

impl NoticeReceiver for Coordinator {
    /// Handles a notice received through the primary `node`. This proxy's own notices are recognized by their sender ID.
    fn on_notice(&self, notice: Notice, node: NodeId) {
        if let NoticeKind::Adoption(message) = notice.kind {
            if let Some(inbox) = self.adoption_inbox.get().filter(|_| notice.sender != self.rules.sender) {
                let _ = inbox.try_send((notice.sender, message));
            }
        } else if notice.sender == self.rules.sender {
            self.queues.on_echo();
        } else if notice.sender != CURRENT_PROXIES {
            self.counters.notices_received.increment();
            if notice.kind == NoticeKind::Broken {
                self.renew_now(&notice.resource);
            } else {
                self.queues.on_remote_notice(notice, node);
            }
        }
    }

    fn on_subscribed(&self, node: NodeId) {
        self.queues.subscribed(node);
    }

    fn on_unsubscribed(&self, node: NodeId) {
        self.queues.unsubscribed(node);
    }
}
