//! Deliberate bugs that lose locks, injected between the coordinator and the links.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redlock_locks::lock::{Moment, Quorum, Resource};
use redlock_locks::primary::{LockNode, Operation, WallClock};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::node::lock;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Bug {
    NoRepair,
    /// No lock is reclaimed, as behind every `Faulty` node.
    NoGrace,
    /// Extensions time out after `node_timeout_ms`.
    LateRepliesIgnored,
    /// Failed extensions are retried with an exponential backoff that ignores the expiry.
    Backoff,
    /// At most 256 renewals are in flight, and every session lock is admitted.
    FixedWindow,
    /// Renewals are sent in the order in which they fall due.
    FirstComeFirstServed,
}

pub(super) struct Faulty {
    node: Arc<dyn LockNode>,
    bug: Bug,
    /// For each lock, when its backoff ends and how long it was.
    backoffs: Mutex<HashMap<Resource, (Instant, Duration)>>,
}

impl Faulty {
    pub(super) fn wrap(node: Arc<dyn LockNode>, bug: Option<Bug>) -> Arc<dyn LockNode> {
        let Some(bug) = bug else { return node };
        Arc::new(Self { node, bug, backoffs: Mutex::default() })
    }

    fn backs_off(&self, resource: &Resource) -> bool {
        let now = Instant::now();
        let mut backoffs = lock(&self.backoffs);
        let (until, delay) = backoffs.entry(resource.clone()).or_insert((now, Duration::from_millis(500)));
        if *until <= now && self.node.window().is_none() {
            *delay *= 2;
            *until = now + *delay;
        }
        now < *until
    }
}

impl LockNode for Faulty {
    fn submit(&self, operation: Operation, timeout: Duration) {
        match (self.bug, &operation) {
            (Bug::LateRepliesIgnored, _) => self.node.submit(operation, timeout.min(Duration::from_millis(500))),
            (Bug::Backoff, Operation::Extend(extend)) if self.backs_off(&extend.resource) => {}
            _ => self.node.submit(operation, timeout),
        }
    }

    fn window(&self) -> Option<usize> {
        match self.bug {
            Bug::FixedWindow => Some(128),
            Bug::FirstComeFirstServed => Some(1 << 20),
            _ => self.node.window(),
        }
    }

    fn takes_repairs(&self) -> bool {
        self.bug != Bug::NoRepair && self.node.takes_repairs()
    }

    fn widen_window(&self, extra: usize) {
        self.node.widen_window(extra);
    }

    fn address(&self) -> &str {
        self.node.address()
    }

    fn free_capacity(&self) -> Option<usize> {
        self.node.free_capacity()
    }

    fn notify_on_capacity(&self, notify: Arc<Notify>) {
        self.node.notify_on_capacity(notify);
    }

    fn wall_clock(&self, now: Moment) -> Option<WallClock> {
        self.node.wall_clock(now)
    }

    fn quorum(&self) -> Option<Quorum> {
        self.node.quorum()
    }
}
