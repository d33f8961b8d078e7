//! One proxy holds a million session locks through a restart of a primary, and refuses locks that it could not keep.

use std::time::{Duration, Instant};

use support::resp::encode_command;
use support::{ByteClient, Fleet, Proxy, ProxyOptions, Value};
use tokio::time::sleep;

use crate::run::RunOptions;

const LOCKS: usize = 1_000_000;
const PER_CONNECTION: usize = 1_000;
const TTL: Duration = Duration::from_secs(30);
const BYTES_PER_LOCK: u64 = 500;
/// How soon the restarted primary must vote again.
const VOTES_WITHIN: Duration = Duration::from_secs(15);

/// Returns the report, and whether the run has passed.
pub(crate) async fn run(options: &RunOptions) -> (String, bool) {
    let (million, is_kept) = hold_a_million(options).await;
    let (excess, is_refused) = ask_for_too_many(options).await;
    (format!("\n{million}\n\n{excess}\n"), is_kept && is_refused)
}

async fn hold_a_million(options: &RunOptions) -> (String, bool) {
    let (mut fleet, proxy) = start(options).await;
    let began = Instant::now();
    let mut crowd = Crowd::default();
    while crowd.held < LOCKS && began.elapsed() < Duration::from_secs(120) {
        crowd.ask(&proxy, &TTL.as_millis().to_string()).await;
    }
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
        sleep(Duration::from_millis(100)).await;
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
    let has_recovered = absent <= VOTES_WITHIN && restored.unsigned_abs() >= LOCKS as u64;
    (text, crowd.held == LOCKS && lost == 0 && has_recovered && memory.max(memory_afterwards) <= BYTES_PER_LOCK)
}

async fn ask_for_too_many(options: &RunOptions) -> (String, bool) {
    let (_fleet, proxy) = start(options).await;
    let mut crowd = Crowd::default();
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(30) {
        crowd.ask(&proxy, "3000").await;
    }
    sleep(Duration::from_secs(10)).await;
    let Crowd { asked, held, .. } = crowd;
    let lost = proxy.counter("session_lost").await;
    (
        format!("Of {asked} session locks with a ttl of 3 s, {held} were granted and {lost} lost."),
        asked >= 2 * held && lost == 0,
    )
}

async fn start(run: &RunOptions) -> (Fleet, Proxy) {
    let fleet = Fleet::start(run.kind, 3).await;
    let options = ProxyOptions::new(fleet.addresses()).await_ready();
    let options = run.settings.iter().fold(options, |options, (key, value)| options.set(key, value));
    (fleet, Proxy::start(&run.proxy, options).await)
}

#[derive(Default)]
struct Crowd {
    clients: Vec<ByteClient>,
    asked: usize,
    held: usize,
}

impl Crowd {
    /// Requests locks on a new connection.
    async fn ask(&mut self, proxy: &Proxy, ttl: &str) {
        let mut client = proxy.connect().await;
        let count = PER_CONNECTION.min(LOCKS - self.held);
        let request = |number| encode_command(&["RLOCK", &format!("device:{number}"), ttl, "SESSION"]);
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
