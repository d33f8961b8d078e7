//! An exhaustive model check of the lock protocol, built on Stateright.
//!
//! The model has one lock, up to four primaries and up to three attempts. The decisions of acquisitions, extensions and
//! releases are not modelled: they come from the production state machines (`redlock_locks::lock`), which get the votes
//! in order of arrival. The model supplies their environment: the primaries ([`State`]) and the possible transitions
//! ([`Action`]).
//!
//! # What may happen
//!
//! - Any request runs at any time or never, and its reply arrives at any time or never. A request that has not run may
//!   also be reported as unsent.
//! - Every attempt has its own token and links. It represents a client, or a retry by the same client through any
//!   proxy. On its link to a primary, the `SET`, a take-over and the withdrawal keep their order even across
//!   reconnects, which the proxy ensures with CLIENT KILL. Later raises, extensions and releases may run in any order,
//!   and come through another proxy.
//! - Time passes in ticks and is stored only in bounded counters: a record's minimum lifetime, a holder's validity, a
//!   round's duration and a primary's quarantine. This keeps the state space finite. A lock's TTL is three ticks. Its
//!   record may expire after two, on a clock that is as fast as the drift allowance permits, or at any later time.
//! - A primary may lose its data, including its fencing counters, by a restart or a FLUSHALL. In-flight requests may
//!   still run, and earlier replies still count. The primary then receives all requests, but does not vote until
//!   `max_ttl` plus the drift allowance has passed. The model counts from the loss itself, which is the earliest that a
//!   proxy could detect it.
//! - A fenced grant gets its number in the protocol's first or second round. The raise that follows a `SET` may fail.
//! - An owner's second attempt, through another proxy, takes over the records of the first. A client may disconnect
//!   before its grant is delivered.
//!
//! # What is left out
//!
//! - The bytes, connections, markers and clocks (`primary`) by which a proxy detects what the model knows directly:
//!   that a connection must be replaced, that a primary has restarted, or that only half of a batch ran.
//! - Wait queues and their notices, sessions and the restoring of their records, multi-key locks, and RINSPECT.
//! - A raise that also reads an owner's record, and fencing on primaries that lose their counters (which requires
//!   correct clocks).
//!
//! The simulation (`tests/simulation`) tests the coordinator against most of these, and the tests on real servers
//! cover all of them, but neither is exhaustive.
//!
//! # How far it is searched
//!
//! Symmetry reduction merges states that differ only by a permutation of the primaries or attempts. Replies that decide
//! nothing are not separate steps (see `outcomes`).
//!
//! | `tests/search/exhaustive.rs` | thousands of states | of steps |
//! |---|---|---|
//! | `two_attempts_with_releases_and_expiry` | 122 | 922 |
//! | `two_attempts_and_a_data_loss` | 305 | 2,400 |
//! | `two_attempts_and_their_extensions` | 768 | 5,649 |
//! | `two_attempts_and_extensions_shorter_than_the_ttl` | 804 | 5,908 |
//! | `an_extension_and_a_release_of_the_same_grant_and_a_loss` | 185 | 1,130 |
//! | `three_attempts_with_releases` | 394 | 3,068 |
//! | `an_owner_through_two_proxies_and_another_client` | 167 | 1,237 |
//! | `an_owner_through_two_proxies_and_expiry` | 411 | 2,451 |
//! | `an_owner_through_two_proxies_and_a_loss` | 22 | 106 |
//! | `two_attempts_at_four_primaries` | 100 | 1,000 |
//! | `numbers_of_three_primaries` | 138 | 637 |
//! | `numbers_of_four_primaries` | 539 | 3,091 |
//! | `numbers_and_expiry` | 198 | 1,168 |
//!
//! In total there are 4.2 million states and 29 million steps. Together with the canaries, which each break one rule
//! and find a shortest counterexample, the search takes 40 seconds on one core:
//!
//! ```text
//! cargo test -p model -- --nocapture
//! ```
//!
//! Larger searches can be run manually. The first below has 2.0 million states and the second 4.1 million. The third is
//! another canary, whose violation is found after one or two million.
//!
//! ```text
//! cargo run -p model -- --time --losses 2
//! cargo run -p model -- --time --losses 1 --owner
//! cargo run -p model -- --rules refusers-accept --attempts 3 --releases --clocks 2 1 1
//! ```

mod action;
mod outcomes;
pub mod membership;
mod properties;
mod rounds;
pub mod refill;
mod show;
mod state;
mod step;
mod world;

use std::fmt;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use stateright::{Checker, Expectation, HasDiscoveries, Model, Property};

pub use self::action::Action;
pub use self::properties::*;
pub use self::state::State;
pub use self::world::{ATTEMPTS, Bounds, LARGEST_CLOCK, PRIMARIES, Rules, TTL, World};

use self::outcomes::DecisionCache;

/// The Stateright model of the lock protocol: its bounds and rules, and a cache of the lock state machines' decisions.
pub struct Protocol {
    world: World,
    cache: DecisionCache,
    /// Whether a property violation has been found.
    is_broken: AtomicBool,
}

impl Protocol {
    /// Creates the model of the lock protocol with the bounds and rules in `world`. Panics if those bounds are not
    /// supported.
    pub fn new(world: World) -> Self {
        let Bounds { primaries, attempts, owner, losses, clocks, .. } = world.bounds;
        assert!((1..=PRIMARIES).contains(&primaries), "1 to {PRIMARIES} primaries, not {primaries}");
        assert!((1..=ATTEMPTS).contains(&attempts), "1 to {ATTEMPTS} attempts, not {attempts}");
        assert!(!owner || clocks.is_none(), "the model does not combine take-overs with fencing");
        assert!(losses == 0 || clocks.is_none(), "the model does not combine data loss with fencing");
        assert!(clocks.iter().flatten().all(|clock| (1..=LARGEST_CLOCK).contains(clock)), "a clock out of range");
        Self { world, cache: DecisionCache::default(), is_broken: AtomicBool::new(false) }
    }
}

impl Model for Protocol {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let Bounds { losses, lost_raises, .. } = self.world.bounds;
        vec![State { losses, lost_raises, ..State::default() }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        action::possible(&self.world, &self.cache, state, actions);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let next = step::next(&self.world, state, &action);
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        Self::safety_properties().into_iter().chain(self.reachability_properties()).collect()
    }
}

/// The result of a model checker run.
#[derive(Debug)]
pub struct SearchResult {
    /// Number of distinct states that the model checker visited.
    pub states: usize,
    /// Number of transitions that the model checker explored.
    pub steps: usize,
    /// Maximum depth of the breadth-first search.
    pub depth: usize,
    /// How long the model checker ran.
    pub took: Duration,
    /// The name of each violated property, with a counterexample.
    pub broken: Vec<(&'static str, String)>,
    /// The names of the reachability properties (states that the search must find) that no visited state satisfied.
    pub missing: Vec<&'static str>,
}

impl fmt::Display for SearchResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { states, steps, depth, took, .. } = self;
        write!(f, "{states} states, {steps} steps, {depth} deep, {:.1} s", took.as_secs_f64())?;
        for (promise, history) in &self.broken {
            write!(f, "\n\nbroken: {promise}\n{history}")?;
        }
        // A search that stopped at a violation may not have reached these states yet.
        for happening in self.missing.iter().filter(|_| self.broken.is_empty()) {
            write!(f, "\n\nnever: {happening}")?;
        }
        Ok(())
    }
}

/// Model-checks the lock protocol with the bounds and rules in `world`, on `threads` threads, exhaustively or up to the
/// first violation.
pub fn search(world: World, threads: usize) -> SearchResult {
    let primaries = world.bounds.primaries;
    let began = Instant::now();
    let checker =
        Protocol::new(world).checker().threads(threads).finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    let (mut broken, mut missing) = (Vec::new(), Vec::new());
    for property in checker.model().properties() {
        match (property.expectation, checker.discovery(property.name)) {
            (Expectation::Sometimes, None) => missing.push(property.name),
            (Expectation::Always, Some(path)) => broken.push((property.name, show::history(path, primaries))),
            _ => {}
        }
    }
    SearchResult {
        states: checker.unique_state_count(),
        steps: checker.state_count(),
        depth: checker.max_depth(),
        took: began.elapsed(),
        broken,
        missing,
    }
}
