//! Access to each proxy's production [`Membership`], which decides whether a primary's replies count.
//!
//! The production links feed it the end of every batch and carry out its marker tasks. This module feeds it what they
//! do not see: handshakes and the replies to a refill.

use std::sync::Arc;
use std::time::Duration;

use redlock_locks::lock::{Moment, NodeId, Ttl};
use redlock_locks::primary::members::{MemberRules, Members, Membership, Name, Seal};
use redlock_locks::primary::{ClockReading, Epoch, Marker, MarkerState, NoVoteReason, Observation, RefillOrder};

use super::network::State;
use super::plan::Plan;
use super::primary::{Micros, Primary, Seen};
use super::proxy::NAMES;
use super::resp::{MARKER_KEY, MEMBERS_KEY};

#[derive(Debug, Default)]
pub(super) struct Trackers {
    /// Number of restarts of each proxy.
    pub(super) lives: Vec<u64>,
}

fn rules(plan: &Plan) -> MemberRules {
    MemberRules {
        set: "main".into(),
        quorum: plan.quorum,
        max_ttl: Ttl::from_millis(plan.pace.longest_ttl_ms()).expect("in range"),
        is_max_ttl_explicit: true,
        drift: plan.drift(),
        node_timeout: Duration::from_millis(plan.pace.node_timeout_ms),
        probe_interval: Duration::from_micros(plan.probe_interval),
        silence_timeout: Duration::from_micros(plan.silence_timeout),
        members_memory: Duration::from_secs(600),
        at_once: false,
        confirmation: Duration::ZERO,
        trusts_disk: plan.disk.is_some(),
    }
}

fn names(total: usize) -> Vec<Name> {
    NAMES[..total].iter().map(|name| Name::new(name).expect("a letter")).collect()
}

/// Writes the marker and the membership keys that make `primary` a voting member of a long-established set.
pub(super) fn mark_as_sound(plan: &Plan, number: usize, primary: &mut Primary) {
    let MemberRules { set, max_ttl, .. } = rules(plan);
    let (total, run, epoch) = (plan.total, primary.run(), Epoch(0));
    let marker =
        Marker { set, total, max_ttl, run, epoch, state: MarkerState::Sound, is_in_grace: false, needs_record: false };
    let members = Members::first(names(total)).expect("a few members").encode_for(&names(total)[number]);
    primary.call(0, &[b"SET", MARKER_KEY, &marker.encode()]);
    primary.call(0, &[b"SET", MEMBERS_KEY, &members]);
}

impl State {
    /// Runs `change` on the membership state of the link's proxy, and returns its result. Returns `None` in simulations
    /// without data loss, which keep no such state.
    pub(super) fn with_members<R>(
        &self,
        link: usize,
        change: impl FnOnce(&mut Membership, NodeId, Moment) -> R,
    ) -> Option<R> {
        let link = &self.links[link];
        link.production.with_members(|known| change(known, link.node, Moment::from_micros(self.now)))
    }

    fn observation(&self, asked: Micros, seen: &Seen) -> Observation {
        let (asked, answered) = (Moment::from_micros(asked), Moment::from_micros(self.now));
        Observation {
            incarnations: seen.incarnations.clone(),
            marker: seen.marker.clone(),
            record: Some(seen.members.clone()),
            clock: ClockReading { micros: seen.micros, asked, answered },
        }
    }

    /// Passes what a handshake has read from a server to the proxy's membership state. Fails if the server belongs to
    /// another set of primaries.
    pub(super) fn admit(&mut self, link: usize, asked: Micros, seen: &Seen) -> Result<(), NoVoteReason> {
        let observation = self.observation(asked, seen);
        let admitted = self.with_members(link, |known, node, _| {
            let admitted = known.admitted(node, &seen.run, &observation);
            known.observe_seal(node, &seen.run, seen.seal.as_deref().map(Seal::parse), observation.clock);
            admitted
        });
        match admitted {
            Some(Err(foreign @ NoVoteReason::OfAnotherSet(_))) => Err(foreign),
            _ => Ok(()),
        }
    }

    /// Reports the server state `seen`, which was read after a batch of refill requests, to the proxy's data loss
    /// detection. Returns whether the batch's replies are those of a source.
    pub(super) fn check_batch(&mut self, link: usize, asked: Micros, seen: &Seen) -> bool {
        let observation = self.observation(asked, seen);
        self.with_members(link, |known, node, _| known.end_refill_batch(node, &seen.run, &observation)).unwrap_or(true)
    }

    /// Implements a deliberate bug: when the proxy-to-primary connection with the index `lost` breaks, the proxy
    /// forgets what it knew about that primary, such as its clock. The proxy's state is rebuilt from its other
    /// connections.
    pub(super) fn forget_primary_of(&mut self, lost: usize) {
        let fresh = Membership::new(rules(&self.plan), names(self.plan.total)).expect("a small set");
        self.with_members(lost, |known, _, _| *known = fresh);
        for link in 0..self.links.len() {
            if self.links[link].proxy == self.links[lost].proxy && self.links[link].up().is_some() {
                let seen = self.primaries[self.links[link].primary].seen(self.now);
                let _ = self.admit(link, self.now, &Seen { run: Arc::clone(&self.links[link].run), ..seen });
            }
        }
    }

    /// Restarts the set of primaries from scratch, as an operator would with `primaries begin`, if all primaries are
    /// reachable, most have lost their data, and no running proxy remembers the member list. Otherwise does nothing.
    pub(super) fn begin_if_stuck(&mut self) {
        let start = |link| {
            self.with_members(link, |known, _, now| {
                known.fresh_start(now).ok().filter(|start| start.without.is_empty())
            })?
        };
        if let Some(mut starts) = self.proxies.iter().map(|proxy| start(proxy.first_link)).collect::<Option<Vec<_>>>() {
            self.with_members(0, |known, _, now| known.begin(starts.swap_remove(0), now));
        }
    }

    /// Returns whether the link's proxy lets the primary vote.
    pub(super) fn may_vote(&self, link: usize) -> bool {
        self.with_members(link, |known, node, now| known.votes(node, now).is_ok()).unwrap_or(true)
    }

    /// Returns whether every proxy is connected to every primary and lets it vote.
    pub(super) fn all_vote(&self) -> bool {
        // A lock that is shorter than a tolerated clock step cannot be granted.
        let is_held_back = |link| self.with_members(link, |known, _, _| !known.grant_delay().is_zero()) == Some(true);
        (0..self.links.len()).all(|link| self.may_vote(link) && !is_held_back(link))
            && self.proxies.iter().all(|proxy| proxy.primaries.voting() == self.plan.total)
    }

    /// Returns the refill that the link's proxy would run for the link's primary, if any.
    pub(super) fn refill_order(&self, link: usize) -> Option<RefillOrder> {
        self.with_members(link, |known, node, now| known.refill_order(node, now))?
    }
}
