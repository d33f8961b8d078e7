//! A rolling restart: three primaries are killed and restarted empty, one at a time, while locks with a one-hour ttl
//! are held.
//!
//! A second holder or a lost lock causes a panic. Times are reported but not asserted, so the test suite also runs
//! this, with fewer locks.

use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};

use support::resp::encode_command;
use support::{ByteClient, Fleet, Proxy, Value, eventually};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// The ttl of every lock: one hour in milliseconds. The proxy's `max_ttl_ms` must be at least this.
pub(crate) const HOUR: &str = "3600000";

/// The interval between INFO polls. Without it, polling would add load that the baseline before the restarts does not
/// have.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The size of the workload under which the primaries are restarted one after another.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Load {
    /// Number of locks held throughout.
    pub(crate) locks: usize,
    /// Number of clients. Each acquires and releases about four locks a second, and occasionally requests one that is
    /// held.
    pub(crate) clients: usize,
    /// How long the clients run before the first restart.
    pub(crate) before: Duration,
}

/// The state shared by the clients of the rolling-restart test.
struct SharedState {
    load: Load,
    /// For each contended lock, whether a client holds it.
    taken: Vec<AtomicBool>,
    is_over: AtomicBool,
}

/// The arrival time, latency and result of an RLOCK reply: `Some(true)` if granted, `Some(false)` if refused, or `None`
/// for an error.
type Answered = (Instant, Duration, Option<bool>);

/// Restarts each primary in turn. Returns the measurements as a table.
pub(crate) async fn restart_all(fleet: &mut Fleet, proxy: &Proxy, load: Load) -> String {
    let name = |number| format!("held:{number}");
    let taken = call_all(proxy, (0..load.locks).map(|number| encode_command(&["RLOCK", &name(number), HOUR]))).await;
    let tokens: Vec<String> = taken.iter().map(|grant| grant.items()[0].text()).collect();
    let taken = (0..4 * load.clients).map(|_| AtomicBool::new(false)).collect();
    let (shared, mut clients) =
        (Arc::new(SharedState { load, taken, is_over: AtomicBool::new(false) }), JoinSet::new());
    for number in 0..load.clients {
        clients.spawn(work(proxy.connect().await, Arc::clone(&shared), number as u64));
    }
    let mut moments = vec![Instant::now()];
    sleep(load.before).await;
    for primary in 0..3 {
        let quarantines = proxy.counter("quarantines").await;
        moments.push(Instant::now());
        fleet[primary].restart().await;
        eventually(async || proxy.counter("quarantines").await > quarantines, "the loss to be seen").await;
        let is_refilled = async || {
            sleep(POLL_INTERVAL).await;
            proxy.counter("primaries_voting").await == 3
        };
        eventually(is_refilled, "the refill").await;
    }
    moments.push(Instant::now());
    shared.is_over.store(true, SeqCst);
    let mut answers = clients.join_all().await.concat();
    answers.sort_unstable();

    let releases = tokens.iter().enumerate().map(|(number, token)| encode_command(&["RUNLOCK", &name(number), token]));
    let lost = call_all(proxy, releases).await.iter().filter(|reply| **reply != Value::Integer(1)).count();
    assert_eq!(lost, 0, "locks were lost");
    eventually(async || proxy.counter("withdrawals_pending").await == 0, "every release").await;
    let (Load { locks, clients, .. }, left) = (load, fleet.locks().await.len());
    format!(
        "{locks} locks, {clients} clients: none held twice, none lost, {left} records left\n\n{}",
        table(&moments, &answers)
    )
}

pub(crate) async fn call_all(proxy: &Proxy, commands: impl Iterator<Item = Vec<u8>>) -> Vec<Value> {
    let (mut client, mut replies) = (proxy.connect().await, Vec::new());
    for part in commands.collect::<Vec<_>>().chunks(50) {
        client.send_raw(part.concat()).await;
        replies.extend(client.read_replies(part.len()).await);
    }
    replies
}

async fn work(mut client: ByteClient, shared: Arc<SharedState>, mut seed: u64) -> Vec<Answered> {
    let mut below = |limit: usize| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(seed >> 33).expect("31 bits") % limit
    };
    let mut answers = Vec::new();
    while !shared.is_over.load(SeqCst) {
        sleep(Duration::from_millis(below(500) as u64)).await;
        if below(10) == 0 {
            let reply = client.call(&["RLOCK", &format!("held:{}", below(shared.load.locks)), HOUR]).await;
            assert!(reply.is_null() || reply.is_error(), "a second holder of a long lock");
        }
        let number = below(shared.taken.len());
        let (key, asked) = (format!("busy:{number}"), Instant::now());
        let reply = client.call(&["RLOCK", &key, HOUR]).await;
        answers.push((Instant::now(), asked.elapsed(), (!reply.is_error()).then_some(!reply.is_null())));
        if let Value::Array(grant) = reply {
            assert!(!shared.taken[number].swap(true, SeqCst), "a second holder of {key}");
            sleep(Duration::from_millis(5)).await;
            shared.taken[number].store(false, SeqCst);
            assert_ne!(client.call(&["RUNLOCK", &key, &grant[0].text()]).await, Value::Integer(0), "{key} was lost");
        }
    }
    answers
}

/// Formats a Markdown table of lock throughput and latency. It has one row for the time before the restarts, and one
/// for each primary's restart, from its kill until it votes again. `moments` are the boundaries of those periods.
fn table(moments: &[Instant], answers: &[Answered]) -> String {
    let mut table =
        "| | took | grants | errors | p50 | p99 | longest without a grant |\n|---|---|---|---|---|---|---|\n"
            .to_owned();
    for (name, span) in ["before", "first restart", "second", "third"].into_iter().zip(moments.windows(2)) {
        let is_within = |at: &Instant| (span[0]..span[1]).contains(at);
        let within = || answers.iter().filter(|(at, ..)| is_within(at));
        let mut times: Vec<Duration> = within().map(|(_, took, _)| *took).collect();
        times.sort_unstable();
        let [p50, p99] = [50, 99].map(|share| times.get(times.len() * share / 100).copied().unwrap_or_default());
        let [grants, errors] = [Some(true), None].map(|end| within().filter(|answer| answer.2 == end).count());
        let granted: Vec<Instant> =
            answers.iter().filter(|answer| answer.2 == Some(true)).map(|answer| answer.0).collect();
        let gaps = granted.windows(2).filter(|pair| is_within(&pair[1])).map(|pair| pair[1] - pair[0]);
        let (took, gap) = (span[1] - span[0], gaps.max().unwrap_or_default());
        let _ = writeln!(table, "| {name} | {took:.1?} | {grants} | {errors} | {p50:.1?} | {p99:.1?} | {gap:.1?} |");
    }
    table
}
