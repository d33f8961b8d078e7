//! *`KeepCounter`*: prolongs a lock's fencing counter, if it has one. Nothing waits for the reply.

use std::time::Duration;

use super::{Cancelled, Completion, Encoder, Exchange, Replies};
use crate::lock::Resource;
use crate::primary::NoVoteReason;
use crate::primary::link::control::Dialect;
use crate::primary::scripts::PROLONG;

/// The operation that makes a fencing counter outlast its long lock.
#[derive(Debug)]
pub struct KeepCounter {
    pub resource: Resource,
    pub retention: Duration,
}

impl Exchange for KeepCounter {
    fn resource(&self) -> &Resource {
        &self.resource
    }

    fn encode(&self, out: &mut Encoder<'_>) {
        // It is rare, and never resent.
        let mut out = out.with_sources();
        out.script(&PROLONG, 1);
        out.fence_key(&self.resource);
        out.integer(self.retention.as_millis().try_into().unwrap_or(u64::MAX));
    }

    fn reply_count(&self, _dialect: Dialect) -> usize {
        1
    }

    fn complete(&mut self, _replies: Replies<'_>) -> Completion {
        Completion::Done
    }

    fn is_awaited(&self) -> bool {
        false
    }

    fn cancel(&mut self, _cancelled: Cancelled, _reason: NoVoteReason) -> bool {
        false
    }
}
