//! Helpers that start the proxy and observe its state.

use std::path::PathBuf;
use std::time::Duration;

use support::{ByteClient, Proxy, ProxyOptions, Value, eventually};
use tokio::time::Instant;

use super::texts::logged;

/// Path of the binary under test.
pub(crate) const PROXY: &str = env!("CARGO_BIN_EXE_redlock-proxy");

/// Environment variable with the path of the previous release's binary, for mixed-version tests. `make upgrade` sets it.
/// If it is unset, the current binary is used instead.
const FORMER: &str = "REDLOCK_FORMER";

/// Returns the path of the previous release's binary.
pub(crate) fn former() -> PathBuf {
    std::env::var_os(FORMER).map_or_else(|| PROXY.into(), PathBuf::from)
}

/// The `node_timeout_ms` for tests that must not time out.
pub(crate) const PATIENT_MS: u64 = 6_000;

/// The timeouts of [`patient`], for proxies and jobs that are configured in another way.
pub(crate) const PATIENT_TIMEOUTS: [(&str, u64); 3] =
    [("node_timeout_ms", PATIENT_MS), ("silence_timeout_ms", 60_000), ("connect_timeout_ms", 5_000)];

/// Half of the node timeout that most tests configure. A reply that arrives within this time shows that the proxy did
/// not wait for an unresponsive primary.
pub(crate) const PROMPT: Duration = Duration::from_millis(PATIENT_MS / 2);

/// Returns proxy options with timeouts so long that a slow primary is waited for and its connection is never replaced.
///
/// Load from other tests must not trigger a timeout that is unrelated to the current test. A test of timeouts overrides
/// these settings.
pub(crate) fn patient<A: Into<String>>(primaries: impl IntoIterator<Item = A>) -> ProxyOptions {
    ProxyOptions::new(primaries).set_all(&PATIENT_TIMEOUTS)
}

/// Serializes the tests in which a debug build uses a whole core. Run concurrently, they would starve each other.
pub(crate) static HEAVY: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Starts a proxy and waits until it counts the votes of every primary. If the test has a primary that will never vote,
/// use [`Proxy::start`] and [`voters`] instead.
pub(crate) async fn start(options: ProxyOptions) -> Proxy {
    let proxy = Proxy::start(PROXY, options).await;
    // Reread the total each time: a member behind a relay is listed twice until it has reported its name.
    let all_vote = async || proxy.counter("primaries_voting").await == proxy.counter("primaries").await;
    eventually(all_vote, "every primary to vote").await;
    proxy
}

/// Waits until exactly `count` primaries can vote, according to the proxy.
pub(crate) async fn voters(proxy: &Proxy, count: usize) {
    let voting = async || proxy.counter("primaries_voting").await == count as u64;
    eventually(voting, format_args!("{count} voting primaries")).await;
}

/// Waits until the proxy has no operations in flight, and no records of failed attempts left to delete.
pub(crate) async fn settled(proxy: &Proxy) {
    let primaries = usize::try_from(proxy.counter("primaries").await).expect("nine at most");
    for index in 0..primaries {
        let idle = async || primary_field(proxy, index, "queue").await == "0";
        eventually(idle, format_args!("every answer of primary {index}")).await;
    }
    eventually(async || proxy.counter("withdrawals_pending").await == 0, "every withdrawal to be answered").await;
}

/// Returns one field, such as `state`, of a primary's line in INFO redlock.
pub(crate) async fn primary_field(proxy: &Proxy, index: usize, field: &str) -> String {
    let line = proxy.info(&format!("primary{index}")).await.expect("each primary has a line");
    let value = line.split(',').find_map(|part| part.strip_prefix(field)?.strip_prefix('='));
    value.unwrap_or_else(|| panic!("no {field} in {line}")).to_owned()
}

/// Opens a connection and switches it to RESP3.
pub(crate) async fn resp3(proxy: &Proxy) -> ByteClient {
    let mut client = proxy.connect().await;
    let greeting = client.call(&["HELLO", "3"]).await;
    assert!(matches!(greeting, Value::Map(_)), "{greeting:?}");
    client
}

/// Awaits `work`, and returns its output and the elapsed time.
pub(crate) async fn timed<T>(work: impl Future<Output = T>) -> (T, Duration) {
    let started = Instant::now();
    let result = work.await;
    (result, started.elapsed())
}

/// Waits until the proxy has started to shut down and has closed its listening port.
pub(crate) async fn draining(proxy: &Proxy) {
    proxy.wait_for_log(logged::SHUTTING_DOWN).await;
    let closed = async || ByteClient::try_connect(proxy.address()).await.is_err();
    eventually(closed, "the listening port to be closed").await;
}

/// Waits for the proxy to exit, and asserts that the exit code is 0.
pub(crate) async fn ended(proxy: &Proxy) {
    let status = proxy.wait_exit().await;
    assert_eq!(status.code(), Some(0), "{status}: {}", proxy.log());
}
