//! Bootstrap model: proxies with different lists of primaries start before any membership record has been written.
//!
//! Each proxy reads any primary at any time, or never. It then writes, by compare-and-set, what the production
//! [`Membership`] from `redlock_locks::primary::members` decides from those possibly stale reads. The length of a
//! quarantine does not matter here, so it may end at any time.

use std::time::Duration;

use redlock_locks::lock::{Drift, Moment, NodeId, Quorum, Ttl};
use redlock_locks::primary::members::{MarkerTask, MemberKeys, MemberRules, Membership, Name};
use redlock_locks::primary::{ClockReading, Epoch, Marker, MarkerState, Observation};
use stateright::{Model, Property};

/// Safety property: all proxies that can grant locks use the same membership record.
pub const ONE_SET: &str = "all proxies that can grant locks have the same members";
/// Reachability property: a proxy can grant locks.
pub const GRANTS: &str = "a proxy can grant locks";

/// Selects how the modelled proxies found a new set of primaries: by the real protocol, or with one deliberate bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootstrapRules {
    /// The model follows the real protocol, without a deliberate bug.
    Protocol,
    /// Deliberate bug: a primary of a new set votes as soon as it has a marker, without waiting for the other
    /// primaries.
    WithoutTheOthers,
}

/// The parameters of the bootstrap model, in which two proxies with different lists of primaries start before any
/// membership record exists.
pub struct Bootstrap {
    /// Each proxy's configured primaries, one letter per primary.
    pub lists: [&'static str; 2],
    /// The primaries, one letter each, that start with a valid marker but no membership record, as an older proxy
    /// version left them.
    pub marked: &'static str,
    /// Whether a proxy may find a primary unreachable and proceed without it. This matters only for a set that predates
    /// membership records: a new set treats unreachable and unread primaries alike.
    pub may_be_unreachable: bool,
    /// Selects the real protocol or one deliberate bug.
    pub rules: BootstrapRules,
}

/// The simulated time at which proxies read the primaries. It is constant, to keep the model's state space finite.
const START: Moment = Moment::from_micros(0);
/// The simulated time at which proxies decide what to write to the primaries. It is late enough that a quarantine has
/// ended. It is also within the `members_memory` period after their reads, so a quorum seen in those reads still
/// counts.
const LATER: Moment = Moment::from_micros(10_000_000);

/// A state of the bootstrap model: the contents of each primary, in alphabetical order, and what both proxies know
/// about the membership.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct World {
    primaries: Vec<MemberKeys>,
    proxies: [Membership; 2],
}

/// An action by a proxy (first field) on a primary (second field).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// The proxy (first field) reads the marker and the membership record of the primary (second field).
    Read(usize, char),
    /// The proxy (first field) fails to reach the primary (second field).
    Miss(usize, char),
    /// The proxy (first field) writes the marker and membership record that it has decided on to the primary (second
    /// field), by compare-and-set.
    Write(usize, char),
}

fn name(letter: char) -> Name {
    Name::new(&letter.to_string()).expect("a letter")
}

fn rules(total: usize) -> MemberRules {
    MemberRules {
        set: "main".into(),
        quorum: Quorum::majority(total).expect("a small set"),
        max_ttl: Ttl::from_millis(1_000).expect("in range"),
        is_max_ttl_explicit: true,
        drift: Drift::from_parts_per_million(0),
        node_timeout: Duration::ZERO,
        probe_interval: Duration::ZERO,
        silence_timeout: Duration::ZERO,
        members_memory: Duration::from_secs(600),
        at_once: false,
        confirmation: Duration::ZERO,
        trusts_disk: false,
        refills: false,
    }
}

fn observe(marks: &MemberKeys) -> Observation {
    let clock = ClockReading { micros: 0, asked: START, answered: START };
    Observation {
        incarnations: marks.incarnations.clone(),
        marker: marks.marker.clone(),
        record: Some(marks.members.clone()),
        clock,
    }
}

impl Bootstrap {
    fn letters(&self) -> Vec<char> {
        let mut letters: Vec<char> = self.lists.iter().flat_map(|list| list.chars()).collect();
        letters.sort_unstable();
        letters.dedup();
        letters
    }

    fn primary(&self, letter: char) -> usize {
        self.letters().iter().position(|other| *other == letter).expect("a primary")
    }

    fn node(&self, proxy: usize, letter: char) -> NodeId {
        self.lists[proxy].find(letter).and_then(NodeId::new).expect("it is configured")
    }

    /// Returns whether the proxy would count the votes of a quorum, given its own state and the primaries' actual
    /// contents.
    fn grants(&self, state: &World, proxy: usize) -> bool {
        let mut its = state.proxies[proxy].clone();
        let needed = its.quorum().needed();
        let counts = |letter: &char| {
            its.end_batch(
                self.node(proxy, *letter),
                &letter.to_string(),
                &observe(&state.primaries[self.primary(*letter)]),
            )
            .is_ok()
        };
        self.lists[proxy].chars().filter(counts).count() >= needed
    }

    /// Returns the primary's contents after the proxy's write, or `None` if there is nothing to write or the
    /// compare-and-set fails.
    fn written(&self, state: &World, proxy: usize, letter: char) -> Option<MemberKeys> {
        let there = &state.primaries[self.primary(letter)];
        let marker = |marks: &MemberKeys| marks.marker.as_deref().and_then(Marker::parse);
        if let Some(marker) = marker(there).filter(|_| self.rules == BootstrapRules::WithoutTheOthers) {
            return Some(MemberKeys {
                marker: Some(Marker { state: MarkerState::Sound, ..marker }.encode()),
                ..there.clone()
            });
        }
        let epoch = Epoch(marker(there).map_or(0, |marker| marker.epoch.0 + 1));
        let (mut membership, node) = (state.proxies[proxy].clone(), self.node(proxy, letter));
        loop {
            let MarkerTask::Write { found, written } = membership.task(node, LATER, epoch) else { return None };
            if (&written.marker, &written.members) != (&found.marker, &found.members) {
                let stored = |marks| MemberKeys { incarnations: None, ..marks };
                return (stored(found) == *there).then(|| stored(written));
            }
            // No server is replaced here, so crash vectors and ages would only multiply the states. Skip over their writes.
            let _ = membership.admitted(node, &letter.to_string(), &observe(&written));
        }
    }
}

impl Model for Bootstrap {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        let kept = |letter: &char| {
            let marker = format!("1 main {} 1000 {letter} {:032x} sound", self.marked.len(), 0);
            MemberKeys { marker: self.marked.contains(*letter).then(|| marker.into()), ..MemberKeys::default() }
        };
        let proxy =
            |list: &str| Membership::new(rules(list.len()), list.chars().map(name).collect()).expect("a small set");
        vec![World { primaries: self.letters().iter().map(kept).collect(), proxies: self.lists.map(proxy) }]
    }

    fn actions(&self, _state: &World, actions: &mut Vec<Step>) {
        for (proxy, list) in self.lists.iter().enumerate() {
            for letter in list.chars() {
                actions.push(Step::Read(proxy, letter));
                if self.may_be_unreachable {
                    actions.push(Step::Miss(proxy, letter));
                }
                actions.push(Step::Write(proxy, letter));
            }
        }
    }

    fn next_state(&self, state: &World, step: Step) -> Option<World> {
        let mut next = state.clone();
        match step {
            Step::Read(proxy, letter) => {
                let observation = observe(&state.primaries[self.primary(letter)]);
                let _ = next.proxies[proxy].admitted(self.node(proxy, letter), &letter.to_string(), &observation);
            }
            Step::Miss(proxy, letter) => next.proxies[proxy].lost(self.node(proxy, letter)),
            Step::Write(proxy, letter) => next.primaries[self.primary(letter)] = self.written(state, proxy, letter)?,
        }
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_SET, |model: &Self, state: &World| {
                let [one, other] = state.proxies.each_ref().map(Membership::newest);
                one == other || !(0..2).all(|proxy| model.grants(state, proxy))
            }),
            Property::sometimes(GRANTS, |model: &Self, state: &World| (0..2).any(|proxy| model.grants(state, proxy))),
        ]
    }
}
