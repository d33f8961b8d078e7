//! Enumerates the replies that a round in progress can receive, and the decisions that they lead to.
//!
//! This is a partial-order reduction. A reply that decides nothing has no effect visible to others, so receiving it is
//! not a step of the model. One step covers all replies up to a decision, in any order. The core is polled after each
//! vote, as in the coordinator, and the deciding vote is the last. No history is lost: timing affects whether votes
//! decide only when a quorum replies too late, and those replies may all have been received at the last moment.

use std::collections::HashMap;
use std::sync::{Arc, RwLock};

use redlock_locks::lock::{ExtendTally, NodeId, ReleaseTally};

use crate::rounds::{Acquiring, Verdict};
use crate::state::{self, Extension, Link, Stage, State};
use crate::world::{PRIMARIES, World};

/// The outcome of one request, as the proxy sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reply {
    /// The request has neither been answered nor timed out yet.
    Nothing,
    /// The request timed out, or its reply does not count.
    Silence,
    /// The request was never sent.
    Unsent,
    /// The primary did as requested: it set, extended or deleted the record, or raised the fencing counter.
    Yes,
    /// The primary had no lock record of the requesting attempt.
    No,
    /// The primary refused, because it held the lock record of the attempt with this index.
    Held(u8),
}

/// The outcome of one request on each primary, indexed by primary.
pub(crate) type Replies = [Reply; PRIMARIES];

/// The verdict of a vote among the primaries, with the replies and timeouts that led to it.
#[derive(Debug, Clone, PartialEq)]
pub struct Decision {
    pub(crate) replies: Replies,
    pub(crate) verdict: Verdict,
}

/// A production state machine that counts the votes on an acquisition, extension or release, adapted for the model
/// checker.
pub(crate) trait Round: Clone {
    /// Returns the outcomes, at most two, that the proxy may observe next for the request that is pending on `link`,
    /// which holds one lock attempt's requests to one primary.
    fn choices(&self, link: &Link) -> Vec<Reply>;
    fn count(&mut self, world: &World, node: NodeId, link: &Link, replies: Reply);
    fn decide(&mut self, world: &World, elapsed: u8, replies: &[Reply]) -> Option<Verdict>;
    /// Returns the verdict that applies instead of `_verdict` if the client has disconnected, or `None` if a disconnect
    /// changes nothing.
    fn on_disconnect(&self, _world: &World, _verdict: &Verdict) -> Option<Verdict> {
        None
    }
}

/// A cache of the verdicts that each vote among the primaries can reach, since the same vote is in progress in many
/// model states.
#[derive(Default)]
pub(crate) struct DecisionCache(RwLock<HashMap<CacheKey, Arc<[Decision]>>>);

/// The key under which the possible verdicts of a vote among the primaries are cached. It holds every input that they
/// depend on.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct CacheKey {
    kind: Kind,
    elapsed: u8,
    links: [Link; PRIMARIES],
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Kind {
    Asking(usize),
    FollowUp(Arc<Acquiring>),
    Extending,
    Releasing,
}

impl DecisionCache {
    /// Calls `push` for each decision that the attempt's acquisition, extension or release in progress can reach next.
    pub(crate) fn each(&self, world: &World, state: &State, attempt: usize, mut push: impl FnMut(&Decision)) {
        let its = &state.attempts[attempt];
        let mut ask = |kind, elapsed| self.ask(world, state, attempt, kind, elapsed).iter().for_each(&mut push);
        match &its.stage {
            Stage::Asking => ask(Kind::Asking(attempt), its.elapsed),
            Stage::FollowUp(acquiring) => ask(Kind::FollowUp(Arc::clone(acquiring)), its.elapsed),
            _ => {}
        }
        if let Extension::InFlight { elapsed, .. } = its.extension {
            ask(Kind::Extending, elapsed);
        }
        if its.release == state::Release::InFlight {
            ask(Kind::Releasing, 0);
        }
    }

    fn ask(&self, world: &World, state: &State, attempt: usize, kind: Kind, elapsed: u8) -> Arc<[Decision]> {
        let links = state.primaries.each_ref().map(|primary| {
            let Link { set, found, take_over, number, raise, extend, release, .. } = primary.links[attempt];
            match kind {
                Kind::Asking(_) | Kind::FollowUp(_) => Link { set, found, take_over, number, raise, ..Link::default() },
                Kind::Extending => Link { extend, ..Link::default() },
                Kind::Releasing => Link { release, ..Link::default() },
            }
        });
        let cache_key = CacheKey { kind, elapsed, links };
        if let Some(known) = self.0.read().expect("no panic").get(&cache_key) {
            return Arc::clone(known);
        }
        let decisions: Arc<[Decision]> = match &cache_key.kind {
            Kind::Asking(attempt) => decisions(world, &cache_key, &Acquiring::new(world, *attempt)),
            Kind::FollowUp(acquiring) => decisions(world, &cache_key, acquiring.as_ref()),
            Kind::Extending => decisions(world, &cache_key, &ExtendTally::new(world.quorum())),
            Kind::Releasing => decisions(world, &cache_key, &ReleaseTally::new(world.quorum())),
        };
        self.0.write().expect("no panic").insert(cache_key, Arc::clone(&decisions));
        decisions
    }
}

fn decisions<R: Round>(world: &World, cache_key: &CacheKey, round: &R) -> Arc<[Decision]> {
    let mut search = Search { world, cache_key, seen: Vec::new(), found: Vec::new() };
    search.receive(round, [Reply::Nothing; PRIMARIES]);
    search.found.into()
}

struct Search<'a> {
    world: &'a World,
    cache_key: &'a CacheKey,
    /// The combinations of the primaries' replies that the search has already visited. The order of arrival is ignored,
    /// because it does not matter until a verdict is reached.
    seen: Vec<Replies>,
    /// The distinct verdicts found so far, each with one example of the primaries' replies that lead to it.
    found: Vec<Decision>,
}

impl Search<'_> {
    fn receive<R: Round>(&mut self, round: &R, replies: Replies) {
        for (node, link) in world_nodes(self.world).zip(&self.cache_key.links) {
            if replies[node.index()] != Reply::Nothing {
                continue;
            }
            for choice in round.choices(link) {
                let mut replies = replies;
                replies[node.index()] = choice;
                if self.seen.contains(&replies) {
                    continue;
                }
                self.seen.push(replies);
                let mut round = round.clone();
                round.count(self.world, node, link, choice);
                match round.decide(self.world, self.cache_key.elapsed, &replies) {
                    None => self.receive(&round, replies),
                    Some(verdict) => {
                        self.find(round.on_disconnect(self.world, &verdict), replies);
                        self.find(Some(verdict), replies);
                    }
                }
            }
        }
    }

    fn find(&mut self, verdict: Option<Verdict>, replies: Replies) {
        let new = verdict.filter(|verdict| self.found.iter().all(|known| known.verdict != *verdict));
        self.found.extend(new.map(|verdict| Decision { replies, verdict }));
    }
}

fn world_nodes(world: &World) -> impl Iterator<Item = NodeId> {
    (0..world.bounds.primaries).filter_map(NodeId::new)
}
