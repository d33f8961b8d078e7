//! Handles the other proxies' notices.

use super::queues::Queues;
use crate::coordinator::Coordinator;
use crate::lock::NodeId;
use crate::log::text;
use crate::primary::{Notice, NoticeKind, NoticeReceiver};

const LOG_TARGET: &str = "redlock_proxy::coordinator::notices";

impl NoticeReceiver for Coordinator {
    /// Handles a notice received through the primary `node`. This proxy's own notices are recognized by their sender ID.
    fn on_notice(&self, Notice { kind, sender, resource }: Notice, node: NodeId) {
        if sender == self.rules.sender {
            return self.queues.change(Queues::handle_echo);
        }
        self.counters.notices_received.add((!matches!(kind, NoticeKind::Message(_))).into());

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
            NoticeKind::Broken => self.renew_now(&resource),
            NoticeKind::IsGranted(record) if self.hints.lasting.contains(record) => {
                let answer = self.notice(NoticeKind::Granted(record), &resource);
                self.announce(node, &answer, answer.encode());
            }
            NoticeKind::Granted(record) => self.hints.learn_of_grant(record),
            NoticeKind::Message(message) => self.deliver_message(sender, &message),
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
