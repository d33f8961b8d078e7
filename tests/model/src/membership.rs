//! Models of membership changes and failovers.
//!
//! There are four separate models, so that each is small enough to search exhaustively:
//!
//! - [`choice`]: concurrent operators agree on one change.
//! - [`change`]: there is never a second holder while a chosen change reaches the members one by one and locks are
//!   granted and expire.
//! - [`beginning`]: proxies with different lists never start two sets, whether the primaries are new or form a set
//!   without membership records.
//! - [`failover`]: there is never a second holder while replaced servers keep running.
//!
//! In the first three, all decisions are made by the production code in `redlock_locks::primary::members`.
//!
//! `cargo run -p model --example membership` searches larger cases: an added member, a member that leaves and returns,
//! two consecutive changes, and a data loss during a change.
//!
//! # What the search has shown
//!
//! - While a marked set gets its first record, all proxies must have the same list or reach the same primaries. Two
//!   proxies with different lists that each reach a different half start two sets (`Bootstrap` with
//!   `lists: ["abc", "abd"], marked: "abc", may_be_unreachable: true`).
//! - That a member once stored the new record proves nothing if it has lost its data since. `a` and `c` continue under
//!   the previous record and `b` and `d` under the new one, unless `d` waits until no proxy can restore the previous
//!   record.

use std::fmt::Debug;
use std::hash::Hash;
use std::time::Instant;

use stateright::{Checker, Expectation, HasDiscoveries, Model};

use crate::SearchResult;

pub mod beginning;
pub mod change;
pub mod choice;
pub mod failover;

/// Searches a model exhaustively or up to the first violation. Uses one thread, so the counterexample is a shortest
/// one.
pub fn explore<M>(model: M) -> SearchResult
where
    M: Model + Send + Sync + 'static,
    M::State: Debug + Hash + PartialEq + Clone + Send + Sync + 'static,
    M::Action: Debug + Clone + PartialEq,
{
    explore_up_to(usize::MAX, model)
}

/// Model-checks `model` on one thread, up to the first violation. Only histories of at most `steps` steps are searched.
pub fn explore_up_to<M>(steps: usize, model: M) -> SearchResult
where
    M: Model + Send + Sync + 'static,
    M::State: Debug + Hash + PartialEq + Clone + Send + Sync + 'static,
    M::Action: Debug + Clone + PartialEq,
{
    let began = Instant::now();
    // The depth includes the initial state.
    let checker = model.checker().target_max_depth(steps.saturating_add(1));
    let checker = checker.finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    let (mut broken, mut missing) = (Vec::new(), Vec::new());
    for property in checker.model().properties() {
        match (property.expectation, checker.discovery(property.name)) {
            (Expectation::Sometimes, None) => missing.push(property.name),
            (Expectation::Always, Some(path)) => {
                let steps = path.into_actions();
                let lines = steps.iter().enumerate().map(|(number, step)| format!("{:3}  {step:?}\n", number + 1));
                broken.push((property.name, lines.collect()));
            }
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
