//! Renews and releases locks on primaries in their grace period.
//!
//! A reclaim takes two rounds. The first stores nothing, because a primary that has kept its data may know that the lock
//! has ended. Its former holder must not get in the way of the present one.

use std::time::Duration;

use super::repair::Repairable;
use crate::coordinator::Coordinator;
use crate::lock::{NodeId, NodeSet, Resource, SafetyBounds, Token, Ttl};
use crate::primary::members::Grace;
use crate::primary::operation::{Reclaim, ReclaimStep};
use crate::set::refill::is_proxy_token;

/// Whether a round may store a record that a primary has lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pass {
    First,
    Reclaiming,
}

/// Whether RLOCK has issued `token`. No primary can tell, so a mistyped one would otherwise take a lock.
fn is_issued(token: &Token) -> bool {
    let bytes = token.as_bytes();
    Token::value_in(bytes).is_none() && is_proxy_token(bytes.strip_suffix(b".shared").unwrap_or(bytes))
}

impl Coordinator {
    pub(crate) fn reclaims(&self, token: &Token) -> bool {
        self.set.reclaims() && is_issued(token)
    }

    /// Returns the primary's grace period, if it applies to this lock.
    #[cold]
    pub(crate) fn grace_of(&self, node: NodeId, token: &Token) -> Option<Grace> {
        self.nodes[node.index()].grace().filter(|_| is_issued(token))
    }

    #[cold]
    pub(crate) fn submit_reclaim(
        &self,
        node: NodeId,
        (resource, token): (&Resource, &Token),
        details: (Grace, ReclaimStep),
        timeout: Duration,
    ) {
        let reclaim = Reclaim { resource: resource.clone(), token: token.clone(), details: Box::new(details) };
        self.nodes[node.index()].submit(reclaim.into(), timeout);
    }
}

impl Repairable {
    /// Reclaims the lock on those of `nodes` that are still in their grace period, without awaiting their replies.
    pub(super) fn reclaim(&self, nodes: NodeSet, ttl: Ttl) {
        let Self { coordinator, resource, token } = self;
        for node in nodes.iter() {
            if let Some(grace) = coordinator.grace_of(node, token) {
                let details = (grace, ReclaimStep::Create(ttl, None));
                coordinator.submit_reclaim(node, (resource, token), details, SafetyBounds::ROUND);
            }
        }
    }
}
