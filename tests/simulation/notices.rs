//! Pub/sub notices from primaries to proxies. Delivery is unreliable: notices get lost, and a proxy detects a broken
//! subscription only after a delay. Those that arrive on one subscription are in order.

use std::sync::Weak;

use bytes::Bytes;
use redlock_locks::coordinator::Coordinator;
use redlock_locks::primary::{Notice, NoticeReceiver};

use super::history::Actor;
use super::network::{Event, State};
use super::primary::Micros;

/// The simulated pub/sub subscription of each proxy to each primary, over which proxies learn that a lock was released.
#[derive(Debug, Default)]
pub(super) struct Notices {
    subscribed: Vec<bool>,
    /// For each proxy-to-primary link, the proxy's coordinator, which receives its pub/sub notices, and the primary's
    /// node ID.
    listeners: Vec<(Weak<Coordinator>, redlock_locks::lock::NodeId)>,
    /// Percentage of pub/sub release notices that are lost.
    loss: u64,
    /// The arrival time of each subscription's last notice.
    last: Vec<Micros>,
    /// Whether the history shows each published notice, which is slow.
    pub(super) is_logged: bool,
}

impl Notices {
    pub(super) fn add_link(&mut self) {
        self.subscribed.push(false);
        self.last.push(0);
    }

    /// Stops delivering pub/sub messages from the link's primary to its proxy, without telling the proxy.
    pub(super) fn drop_notices(&mut self, link: usize) {
        self.subscribed[link] = false;
    }

    /// Sets the coordinator that receives the link's pub/sub messages after its proxy has restarted. It starts
    /// unsubscribed.
    pub(super) fn replace(&mut self, link: usize, listener: Weak<Coordinator>) {
        self.subscribed[link] = false;
        self.listeners[link].0 = listener;
    }

    pub(super) fn subscribe(&mut self, link: usize) {
        self.subscribed[link] = true;
        self.tell_proxy(link);
    }

    pub(super) fn unsubscribe(&mut self, link: usize) {
        self.subscribed[link] = false;
        self.tell_proxy(link);
    }

    /// Tells the link's proxy whether its pub/sub subscription to the link's primary is up.
    fn tell_proxy(&self, link: usize) {
        let (coordinator, node) = &self.listeners[link];
        if let Some(coordinator) = coordinator.upgrade() {
            if self.subscribed[link] { coordinator.on_subscribed(*node) } else { coordinator.on_unsubscribed(*node) }
        }
    }
}

impl State {
    /// Registers, for each proxy-to-primary link, the coordinator that receives its pub/sub messages, and schedules the
    /// subscriptions. `loss` is the percentage of messages that get lost.
    pub(super) fn register_listeners(
        &mut self,
        listeners: Vec<(Weak<Coordinator>, redlock_locks::lock::NodeId)>,
        loss: u64,
    ) {
        for link in 0..listeners.len() {
            let at = self.now + self.random.between(0, 50_000);
            self.schedule(at, Event::Subscribe { link });
        }
        self.notices.listeners = listeners;
        self.notices.loss = loss;
    }

    /// Publishes the pub/sub message `notice` to all subscribers of a primary.
    pub(super) fn publish(&mut self, primary: usize, notice: &Bytes) {
        if self.notices.is_logged {
            self.checker.history.add_text(
                self.now,
                Actor::Primary(primary),
                format!("PUBLISH {}", notice.escape_ascii()),
            );
        }
        for link in 0..self.links.len() {
            if self.links[link].primary != primary || !self.notices.subscribed[link] {
                continue;
            }
            if self.random.percent(self.notices.loss) {
                self.incidents.notices_lost += 1;
                continue;
            }
            let at = (self.now + self.latency(link)).max(self.notices.last[link]);
            self.notices.last[link] = at;
            self.schedule(at, Event::Notice { link, notice: notice.clone() });
        }
    }

    pub(super) fn deliver_notice(&mut self, link: usize, notice: &Bytes) {
        let (coordinator, node) = &self.notices.listeners[link];
        if let Some(coordinator) = coordinator.upgrade() {
            let notice = Notice::parse(notice, 64).expect("an encoded notice can be decoded");
            coordinator.on_notice(notice, *node);
        }
    }

    /// Breaks a subscription. The proxy detects this after a delay and resubscribes.
    pub(super) fn break_subscription(&mut self, link: usize) {
        let Self { checker, links, now, .. } = self;
        checker.history.add_event(
            *now,
            Actor::Proxy(links[link].proxy),
            "hears nothing of",
            links[link].primary as u64,
        );
        self.notices.drop_notices(link);
        let noticed = self.now + self.random.between(0, 800_000);
        let again = noticed + self.random.between(5_000, 200_000);
        self.schedule(noticed, Event::SubscriptionLost { link });
        self.schedule(again, Event::Subscribe { link });
    }
}
