//! The benchmark cases, one per file.

use std::time::Duration;

use crate::connections::Connections;
use crate::load::{Load, Pace};
use crate::series::{Run, Series};
use crate::stand::Stand;

pub mod adopted;
pub mod aims;
pub mod cluster;
pub mod contended;
pub mod costs;
pub mod crowd;
pub mod dead;
pub mod distinct;
pub mod etcd;
pub mod keeping;
pub mod memory;
pub mod overload;
pub mod peers;
pub mod redisson;
pub mod relay;
pub mod renewals;
pub mod routine;
pub mod sites;
pub mod trouble;

/// The options for running one benchmark case: how often, how long, and over which connections.
#[derive(Debug, Clone)]
pub struct Plan {
    /// How many times each of the compared configurations is measured.
    pub rounds: usize,
    /// How long each of the compared configurations is measured in each repetition of the benchmark.
    pub span: Duration,
    /// The combinations of connection count and pipeline depth to measure, unless the benchmark case defines its own.
    pub connections: Vec<Connections>,
    /// The `--only` flag: if set, only the proxy or only the bare-client baseline is measured.
    pub only: Option<Contestant>,
}

/// What the benchmark's `--only` flag can select for measuring: the proxy, or the baseline without a proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Contestant {
    /// A bare client that talks directly to the primaries
    Floor,
    /// The proxy
    Proxy,
}

impl Plan {
    fn load(&self, pace: Pace) -> Load {
        Load { pace, warm_up: self.span.div_f64(4.0).min(Duration::from_millis(500)), span: self.span }
    }

    /// Returns the combinations of connection count and pipeline depth to measure, without duplicates and sorted by
    /// their number of clients.
    fn connections(&self) -> Vec<Connections> {
        let mut connections = self.connections.clone();
        connections.sort_by_key(|connections| (connections.clients(), connections.depth));
        connections.dedup();
        connections
    }

    /// Calls `measure` for each entrant in each round of the benchmark, and returns the entrants' series with the
    /// results added. An entrant is an empty result series and the argument for `measure`. The order is reversed every
    /// other round.
    fn take_turns<S>(&self, entrants: Vec<(Series, S)>, mut measure: impl FnMut(&S) -> Run) -> Vec<Series> {
        self.try_turns(entrants, |subject| Ok(measure(subject))).0
    }

    /// Like `take_turns`, which measures each entrant once per round, but an entrant whose measurement fails is
    /// dropped. Returns the results of the remaining entrants, and an error message for each dropped one.
    fn try_turns<S>(
        &self,
        entrants: Vec<(Series, S)>,
        mut measure: impl FnMut(&S) -> Result<Run, String>,
    ) -> (Vec<Series>, Vec<String>) {
        let only = |series: &Series| match self.only {
            None => true,
            Some(only) => series.is_floor() == (only == Contestant::Floor),
        };
        let mut entrants: Vec<_> = entrants.into_iter().filter(|(series, _)| only(series)).collect();
        let mut failed = Vec::new();
        for round in 0..self.rounds {
            if round > 0 {
                entrants.reverse();
            }
            entrants.retain_mut(|(series, subject)| {
                eprintln!("round {} of {}: {series}", round + 1, self.rounds);
                let run = measure(subject).map_err(|reason| failed.push(format!("{series}: {reason}")));
                run.map(|run| series.runs.push(run)).is_ok()
            });
        }
        if self.rounds.is_multiple_of(2) {
            entrants.reverse();
        }
        (entrants.into_iter().map(|(series, _)| series).collect(), failed)
    }
}

/// Describes the primaries for a section's title. Dragonfly gets its own sections, one for each number of threads.
fn primaries(stand: &Stand) -> String {
    let count = stand.fleet.len();
    match stand.wait(stand.fleet[0].info("thread_count")) {
        Some(threads) => format!("{count} {threads}-thread {} primaries", stand.fleet[0].kind()),
        None => format!("{count} primaries"),
    }
}
