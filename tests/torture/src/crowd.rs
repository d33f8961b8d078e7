//! One proxy holds many session locks through restarts of its primaries, and refuses locks that it could not keep.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use support::resp::encode_command;
use support::{ByteClient, Fleet, Proxy, ProxyOptions, Server, Value};
use tokio::time::sleep;

use crate::run::RunOptions;

/// How many locks must survive repairs, and the loss of all data.
const RECLAIMED: usize = 100_000;
const PER_CONNECTION: usize = 1_000;
const TTL: Duration = Duration::from_secs(30);
const WORKER_THREADS: usize = 4;
/// How soon the restarted primary must vote again.
const VOTES_WITHIN: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(100);

/// Returns the report, and whether the run has passed.
pub(crate) async fn run(options: &RunOptions, locks: usize) -> (String, bool) {
    let (refill, is_refilled) = restart_one(options, locks).await;
    let (reclaim, is_kept) = repair_and_restart_all(options).await;
    let (excess, is_refused) = ask_for_too_many(options).await;
    (format!("\n{refill}\n\n{reclaim}\n\n{excess}\n"), is_refilled && is_kept && is_refused)
}

async fn restart_one(options: &RunOptions, locks: usize) -> (String, bool) {
    // Further worker threads add memory that would be counted against the locks.
    let (mut fleet, proxy) = start(options, 1).await;
    let began = Instant::now();
    let crowd = Crowd::gather(&proxy, locks, TTL).await;
    let took = began.elapsed();
    let half = Duration::from_secs(30 * options.minutes);
    sleep(half).await;
    let bytes_per_lock = || proxy.footprint().resident_bytes / crowd.held as u64;
    let memory = bytes_per_lock();

    fleet[0].restart().await;
    let restarted = Instant::now();
    while restarted.elapsed() < half
        && (proxy.counter("quarantines").await == 0 || proxy.counter("primaries_voting").await < 3)
    {
        sleep(POLL).await;
    }
    let absent = restarted.elapsed();
    sleep(TTL.saturating_sub(absent)).await;
    let restored = fleet[0].command(&["DBSIZE"]).await.integer();
    sleep(half.saturating_sub(restarted.elapsed())).await;
    let memory_afterwards = bytes_per_lock();
    let lost = proxy.counter("session_lost").await;
    let text = format!(
        "{} session locks with a ttl of 30 s were taken in {took:.0?} and held for {} minutes: {lost} lost, {} renewals late.\n\
         A primary restarted empty halfway, voted again after {absent:.0?}, and had {restored} keys by then or after one ttl.\n\
         The proxy used {memory} bytes for each lock before the restart, and {memory_afterwards} in the end.",
        crowd.held,
        options.minutes,
        proxy.counter("session_renewals_late").await,
    );
    let has_recovered = absent <= VOTES_WITHIN && restored.unsigned_abs() >= locks as u64;
    (text, crowd.held == locks && lost == 0 && has_recovered)
}

async fn repair_and_restart_all(options: &RunOptions) -> (String, bool) {
    let (mut fleet, proxy) = start(options, WORKER_THREADS).await;
    fleet[2].pause();
    while proxy.counter("primaries_voting").await == 3 {
        sleep(POLL).await;
    }
    let crowd = Crowd::gather(&proxy, RECLAIMED, TTL).await;
    fleet[2].resume();
    sleep(TTL).await;
    // Only a repaired lock has a quorum without this primary.
    fleet[0].kill();
    sleep(TTL).await;
    let unrepaired = proxy.counter("session_lost").await;

    fleet.iter_mut().for_each(Server::kill);
    join_all(fleet.iter_mut().map(Server::restart)).await;
    sleep(TTL).await;
    let unreclaimed = proxy.counter("session_lost").await - unrepaired;
    let text = format!(
        "{} such locks were taken while a primary was frozen. One ttl after its return another died: {unrepaired} lost.\n\
         Then all three restarted empty: {unreclaimed} lost.",
        crowd.held,
    );
    (text, crowd.held == RECLAIMED && unrepaired + unreclaimed == 0)
}

async fn ask_for_too_many(options: &RunOptions) -> (String, bool) {
    let (_fleet, proxy) = start(options, WORKER_THREADS).await;
    let mut crowd = Crowd::default();
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(30) {
        crowd.ask(&proxy, PER_CONNECTION, Duration::from_secs(3)).await;
    }
    sleep(Duration::from_secs(10)).await;
    let Crowd { asked, held, .. } = crowd;
    let lost = proxy.counter("session_lost").await;
    (
        format!("Of {asked} session locks with a ttl of 3 s, {held} were granted and {lost} lost."),
        asked >= 2 * held && lost == 0,
    )
}

pub(crate) async fn start(run: &RunOptions, worker_threads: usize) -> (Fleet, Proxy) {
    let fleet = Fleet::start(run.kind, 3).await;
    let options = ProxyOptions::new(fleet.addresses()).set("worker_threads", worker_threads).await_ready();
    let options = run.settings.iter().fold(options, |options, (key, value)| options.set(key, value));
    (fleet, Proxy::start(&run.proxy, options).await)
}

#[derive(Default)]
pub(crate) struct Crowd {
    clients: Vec<ByteClient>,
    asked: usize,
    pub(crate) held: usize,
}

impl Crowd {
    /// Takes `locks` locks, evenly over one renewal interval if the proxy keeps up.
    pub(crate) async fn gather(proxy: &Proxy, locks: usize, ttl: Duration) -> Self {
        let (mut crowd, began) = (Self::default(), Instant::now());
        while crowd.held < locks && began.elapsed() < Duration::from_secs(120) {
            sleep((ttl / 3).mul_f64(crowd.held as f64 / locks as f64).saturating_sub(began.elapsed())).await;
            crowd.ask(proxy, PER_CONNECTION.min(locks - crowd.held), ttl).await;
        }
        crowd
    }

    /// Requests `count` locks on a new connection.
    async fn ask(&mut self, proxy: &Proxy, count: usize, ttl: Duration) {
        let (mut client, ttl) = (proxy.connect().await, ttl.as_millis().to_string());
        let request = |number| encode_command(&["RLOCK", &format!("device:{number}"), &ttl, "SESSION"]);
        client.send_raw((self.asked..self.asked + count).flat_map(request).collect::<Vec<u8>>()).await;
        let granted = client.read_replies(count).await.iter().filter(|reply| matches!(reply, Value::Array(_))).count();
        self.asked += count;
        self.held += granted;
        if granted > 0 {
            self.clients.push(client);
        } else {
            sleep(Duration::from_millis(20)).await;
        }
    }
}
