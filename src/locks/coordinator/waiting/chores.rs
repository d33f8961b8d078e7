//! The one task that runs the queues' timers, publishes their notices, and polls their idle locks.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use super::queues::Queues;
use crate::coordinator::{ClientPresence, Coordinator};
use crate::limits::{PERMITS_PER_READ, QUEUE_RETRY_MAX};
use crate::lock::queue::Chore;
use crate::lock::{Moment, Resource};
use crate::primary::NoticeKind;

/// A timer that is later than this shows a stall. The listeners then get as long to read their sockets.
const CATCH_UP: Duration = Duration::from_millis(5);
/// Up to so many notices are published one by one, in their order among releases and heartbeats.
const UNBATCHED: usize = 16;

/// `sooner` signals that chores are due before the alarm, or that the coordinator is gone.
pub(super) async fn keep_doing_chores(coordinator: Weak<Coordinator>, sooner: Arc<Notify>) {
    while let Some(coordinator) = coordinator.upgrade() {
        coordinator.do_chores();
        let alarm = coordinator.queues.set_alarm();
        let deadline = (alarm != Moment::END).then(|| Instant::now() + alarm.since(coordinator.clock.now()));
        drop(coordinator);

        let Some(deadline) = deadline else {
            sooner.notified().await;
            continue;
        };
        if timeout_at(deadline, sooner.notified()).await.is_err() && deadline.elapsed() > CATCH_UP {
            // After a stall of this process, the answer to a roll call may be waiting in a socket.
            sleep(CATCH_UP).await;
        }
    }
}

impl Coordinator {
    /// Closes the wait queues at shutdown: ends all waits and rejects new ones. Other proxies keep the waiters' positions.
    pub fn close_queues(self: &Arc<Self>) {
        self.queues.change(Queues::close);
        self.do_chores();
    }

    fn do_chores(self: &Arc<Self>) {
        let has_capacity = self.can_admit_immediately();
        let median = self.median_clock();
        let round_trip = self.round_trip();
        let chores = self.queues.change(|queues| {
            queues.set_members(median, Some(round_trip));
            queues.handle_timeout(has_capacity)
        });

        let is_batched = chores.len() > UNBATCHED;
        let mut batch = Vec::new();

        for chore in chores {
            match chore {
                Chore::Publish(lock, notice) if is_batched => batch.push(self.notice(NoticeKind::Queue(notice), &lock)),
                Chore::Publish(lock, notice) => self.publish(NoticeKind::Queue(notice), &lock),
                Chore::Beat(beat) => self.publish_unnamed(NoticeKind::Alive(beat)),
                Chore::AskToResend(sender) => self.publish_unnamed(NoticeKind::Resend(sender)),
                Chore::ReportRelease(lock) => self.publish(NoticeKind::Released, &lock),
                Chore::TakeDownSign(lock) => self.take_down_sign(&lock),
                Chore::PutUpSign(lock) => self.put_up_sign(lock),
                Chore::PollIdle(locks) => drop(tokio::spawn(self.clock.host(Arc::clone(self).poll_idle(locks)))),
                Chore::Probe(lock, access) => drop(tokio::spawn(self.clock.host(Arc::clone(self).probe(lock, access)))),
            }
        }
        self.publish_batch(&batch);
    }

    /// Shares the primaries with the clients as if it were one more. What is not admitted waits for the next poll.
    async fn poll_idle(self: Arc<Self>, locks: Vec<Resource>) {
        let presence = ClientPresence::default();
        let deadline = Instant::now() + QUEUE_RETRY_MAX;
        let poll = async |locks: &[Resource]| {
            if self.admit_until(&presence, &locks[..1], deadline).await.is_ok() {
                let records = self.read_holders(locks).await;
                self.queues.change(|queues| {
                    locks.iter().zip(records).for_each(|(lock, it)| queues.handle_idle_poll(lock, it));
                });
            }
        };
        join_all(locks.chunks(PERMITS_PER_READ.into()).map(poll)).await;
    }
}
