//! One proxy with default settings keeps very many locks through a rolling restart of its primaries. Half are session locks,
//! and half are long locks.

use std::fmt::Write;
use std::time::{Duration, Instant};

use support::resp::encode_command;
use support::{ByteClient, Fleet, Proxy, Value};
use tokio::time::sleep;

use crate::crowd::{self, Crowd};
use crate::rolling::{HOUR, call_all};
use crate::run::RunOptions;

const SESSION_TTL: Duration = Duration::from_secs(60);
/// How soon each restarted primary must vote again.
const VOTES_WITHIN: Duration = Duration::from_secs(30);
/// When the run stops waiting for that.
const GIVE_UP: Duration = Duration::from_secs(300);
const PROBE_PAUSE: Duration = Duration::from_millis(20);

/// A client that takes short locks meanwhile.
struct Probe {
    client: ByteClient,
    latencies: Vec<Duration>,
    failures: usize,
}

/// Returns the report, and whether the run has passed.
pub(crate) async fn run(options: &RunOptions, locks: usize) -> (String, bool) {
    let (mut fleet, proxy) = crowd::start(options, 0).await;
    let tokens = take_long_locks(&proxy, locks / 2).await;
    let sessions = Crowd::gather(&proxy, locks / 2, SESSION_TTL).await;
    sleep(SESSION_TTL / 3).await;

    let mut text = format!(
        "\n{} long locks of an hour, and {} session locks of a minute.\n\n\
         | primary | the check before | votes again after | other locks: p50 | p99 | not granted | the proxy's memory |\n\
         |---|---|---|---|---|---|---|\n",
        tokens.len(),
        sessions.held,
    );
    let mut is_prompt = true;
    for primary in 0..fleet.len() {
        let (row, has_passed) = restart(&mut fleet, &proxy, primary).await;
        print!("{row}");
        text += &row;
        is_prompt &= has_passed;
    }

    // Every session lock is renewed, or lost, within its ttl.
    sleep(SESSION_TTL).await;
    let lost_sessions = proxy.counter("session_lost").await;
    let lost_long = count_lost(&proxy, &tokens).await;
    let _ = writeln!(text, "\nLost: {lost_sessions} session locks, and {lost_long} long locks.");

    let has_all = sessions.held == locks / 2 && lost_sessions == 0 && lost_long == 0;
    (text, has_all && is_prompt)
}

/// Checks that a restart is allowed, and restarts the primary empty. Returns the table's row, and whether all went well.
async fn restart(fleet: &mut Fleet, proxy: &Proxy, primary: usize) -> (String, bool) {
    let began = Instant::now();
    let mut operator = proxy.connect().await;
    operator.send(&["RPRIMARIES", "CHECK"]).await;
    while operator.is_quiet_for(Duration::from_secs(1)).await && began.elapsed() < GIVE_UP {}
    let obstacles = operator.read_reply().await;
    let checked = began.elapsed();

    let quarantines = proxy.counter("quarantines").await;
    let mut probe = Probe { client: proxy.connect().await, latencies: Vec::new(), failures: 0 };
    let began = Instant::now();
    fleet[primary].restart().await;
    while began.elapsed() < GIVE_UP
        && (proxy.counter("quarantines").await == quarantines || proxy.counter("primaries_voting").await < 3)
    {
        probe.take_lock().await;
    }
    let absent = began.elapsed();

    let is_allowed = obstacles.items().is_empty();
    let verdict = if is_allowed { String::new() } else { format!(", forbidden: {obstacles:?}") };
    let [p50, p99] = [50, 99].map(|share| probe.percentile(share));
    let megabytes = proxy.footprint().resident_bytes / 1_000_000;
    let row = format!(
        "| {} | {checked:.1?}{verdict} | {absent:.1?} | {p50:.1?} | {p99:.1?} | {} | {megabytes} MB |\n",
        primary + 1,
        probe.failures,
    );
    (row, is_allowed && absent <= VOTES_WITHIN)
}

fn long_name(number: usize) -> String {
    format!("report:{number}")
}

/// Returns the tokens, in the order of the locks' numbers.
async fn take_long_locks(proxy: &Proxy, count: usize) -> Vec<String> {
    let requests = (0..count).map(|number| encode_command(&["RLOCK", &long_name(number), HOUR, "WAIT", "20000"]));
    call_all(proxy, requests).await.iter().map(|grant| grant.items()[0].text()).collect()
}

/// Releases the long locks, and returns how many were no longer held.
async fn count_lost(proxy: &Proxy, tokens: &[String]) -> usize {
    let release = |(number, token): (usize, &String)| encode_command(&["RUNLOCK", &long_name(number), token]);
    let replies = call_all(proxy, tokens.iter().enumerate().map(release)).await;
    replies.iter().filter(|reply| **reply != Value::Integer(1)).count()
}

impl Probe {
    async fn take_lock(&mut self) {
        let key = format!("probe:{}", self.latencies.len());
        let asked = Instant::now();
        let reply = self.client.call(&["RLOCK", &key, "10000"]).await;
        self.latencies.push(asked.elapsed());

        match reply {
            Value::Array(grant) => drop(self.client.call(&["RUNLOCK", &key, &grant[0].text()]).await),
            _ => self.failures += 1,
        }
        sleep(PROBE_PAUSE).await;
    }

    fn percentile(&mut self, share: usize) -> Duration {
        self.latencies.sort_unstable();
        self.latencies.get(self.latencies.len() * share / 100).copied().unwrap_or_default()
    }
}
