//! Grants per second when clients request more locks than the primaries can serve.
//!
//! Each client requests its own lock once per second, without retries, and releases it. So the offered load equals the
//! number of clients; a client whose request took longer than a second sends the next one immediately. Bandwidth to
//! each primary is limited, equally for the proxy and redsync, so that the primaries are the bottleneck instead of the
//! shared cores.

use std::time::{Duration, Instant};

use super::Plan;
use crate::lines::{Lines, RequestTag};
use crate::load::{Load, Pace, Progress, Work};
use crate::numbers::grouped;
use crate::pairs::{LOCK, Pairs, Verb};
use crate::peers::Peer;
use crate::results::{Section, markdown};
use crate::series::{Run, Series};
use crate::stand::{Parts, Stand, TTL_MS};
use crate::wire::Reply;

/// The name of this benchmark case in the results.
pub const CASE: &str = "overload";
/// The label of the proxy's rows in the benchmark report.
pub const PROXY: &str = "proxy";
/// The bandwidth limit to each primary, in bytes per second. It allows the proxy about 700 locks and releases per
/// second.
const BANDWIDTH: u32 = 185_000;
/// The loads to benchmark, in lock requests per second: from half to ten times what the primaries can serve. Each
/// client sends one request per second, so these are also the numbers of clients.
pub const OFFERED_LOADS: [u16; 5] = [350, 700, 1400, 3500, 7000];
/// The number of seconds at the start of an overload run that are not counted, because the backlog is still building
/// up.
const WARM_UP: usize = 2;

/// Measures the locks granted per second by the proxy and by the redsync library, at each of the `OFFERED_LOADS`. Each
/// load is measured for `plan.rounds` seconds.
pub fn measure(parts: &Parts, plan: &Plan) -> Section {
    let stand = Stand::start(&Parts { bytes_per_second: Some(BANDWIDTH), ..parts.clone() });
    let seconds = WARM_UP + plan.rounds;
    let (mut all, mut missing) = (Vec::new(), Vec::new());
    let mut redsync = Peer::start_one(&stand, "redsync").map_err(|reason| missing.push(reason)).ok();
    for offered in OFFERED_LOADS {
        let described = |by: &str| Series::new(CASE, by, offered.into());
        eprintln!("{offered} locks a second");
        let mut series = described(PROXY);
        series.runs = proxy(&stand, offered, seconds);
        all.push(series);
        if let Some(peer) = &mut redsync {
            let mut series = described(&peer.name);
            match peer.offer(&stand, offered.into(), seconds, &format!("bench:overload:{offered}:")) {
                Ok(granted) => {
                    series.runs = granted.into_iter().skip(WARM_UP).map(Run::of_rate).collect();
                    all.push(series);
                }
                Err(reason) => missing.push(format!("{series}: {reason}")),
            }
        }
    }
    let title = format!("More locks asked for than {} primaries can serve", parts.primaries);
    let mut section = Section::titled(title, all);
    section.text = table(&section.series);
    section.without(&missing)
}

fn table(all: &[Series]) -> String {
    let rows = all.iter().map(|series| {
        let granted = series.spread(|run| run.per_second);
        let range = format!("{} to {}", grouped(granted.lowest), grouped(granted.highest));
        vec![series.by.clone(), grouped(series.clients as f64), grouped(granted.median), range]
    });
    markdown(&["by", "asked for a second", "granted a second", "in the worst and the best second"], rows)
}

/// Runs clients through the proxy for `seconds`, and returns one result for each second after the warm-up.
fn proxy(stand: &Stand, offered: u16, seconds: usize) -> Vec<Run> {
    let (clients, pace) = (offered.into(), Pace::Open(offered.into()));
    let pairs = Pairs::new(clients, Verb::Plain, TTL_MS);
    let mut workload = OverloadClients { pairs, began: None, granted: vec![0; seconds] };
    let load = Load { pace, warm_up: Duration::ZERO, span: Duration::from_secs(seconds as u64) };
    let (measured, _) = stand.measure(&mut workload, &mut stand.lines(clients), &load);
    let mut runs: Vec<Run> =
        workload.granted.iter().skip(WARM_UP).map(|&granted| Run::of_rate(granted as f64)).collect();
    // Failures cover all seconds, but are reported once.
    runs[0].failures = measured.failures;
    runs[0].first_failure = measured.first_failure;
    runs
}

/// Benchmark clients that lock and release through an overloaded proxy. A `NOQUORUM` error counts as a failure only
/// for a release.
struct OverloadClients {
    pairs: Pairs,
    began: Option<Instant>,
    /// The number of locks granted in each second of the run.
    granted: Vec<u64>,
}

impl Work for OverloadClients {
    fn clients(&self) -> usize {
        self.pairs.clients()
    }

    fn begin(&mut self, client: usize, lines: &mut Lines) {
        self.began.get_or_insert_with(Instant::now);
        self.pairs.begin(client, lines);
    }

    fn answered(&mut self, ask: RequestTag, reply: Reply<'_>, lines: &mut Lines) -> Progress {
        if ask.step == LOCK && matches!(reply, Reply::Error(text) if text.starts_with(b"NOQUORUM")) {
            return Progress::Done;
        }
        let progress = self.pairs.answered(ask, reply, lines);
        if progress == Progress::Pending {
            // The lock was granted, and its release has been sent.
            let second = self.began.map_or(0, |began| began.elapsed().as_secs());
            if let Some(granted) = usize::try_from(second).ok().and_then(|second| self.granted.get_mut(second)) {
                *granted += 1;
            }
        }
        progress
    }
}
