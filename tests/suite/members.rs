//! Membership of the set: proxies with different lists of primaries, and list changes under load.

mod changes;
mod founding;
mod lists;
mod load;
mod losses;
mod max_ttl;
mod starting;
mod upgrade;

use std::process::{Output, Stdio};

use support::{Fleet, Proxy, ProxyOptions, Value};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use crate::common::{PROXY, patient, start};

/// The maximum TTL in milliseconds, which is also the length of a quarantine: short enough to wait for, and long enough
/// for a busy machine.
const LONGEST: &str = "2000";

/// Options for a proxy with the primaries at these indexes.
fn options(fleet: &Fleet, indexes: &[usize]) -> ProxyOptions {
    options_at(indexes.iter().map(|index| fleet[*index].address()))
}

/// Returns options for a proxy with the primaries at these addresses. Shortens `members_memory_ms`, the time for which
/// a membership change must wait, to three seconds.
fn options_at(addresses: impl IntoIterator<Item = String>) -> ProxyOptions {
    patient(addresses).set("max_ttl_ms", LONGEST).set("probe_interval_ms", 100).set("members_memory_ms", 3_000)
}

async fn proxy(fleet: &Fleet, indexes: &[usize]) -> Proxy {
    start(options(fleet, indexes)).await
}

/// Runs `redlock-proxy primaries apply` to completion.
async fn apply(proxy: &Proxy) -> (Option<i32>, String) {
    primaries(proxy, &["apply"], "").await
}

/// Runs `redlock-proxy primaries` with these arguments and this input. Returns its exit code and all its output.
async fn primaries(proxy: &Proxy, words: &[&str], input: &str) -> (Option<i32>, String) {
    let mut command = Command::new(PROXY);
    command.arg("primaries").args(words).arg(proxy.address()).kill_on_drop(true);
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the program starts");
    child.stdin.take().expect("it is piped").write_all(input.as_bytes()).await.expect("it reads");
    let ended = tokio::time::timeout(4 * support::TIMEOUT, child.wait_with_output()).await.expect("it ends");
    let Output { status, stdout, stderr } = ended.expect("its output");
    (status.code(), String::from_utf8([stdout, stderr].concat()).expect("UTF-8"))
}

/// Each primary's address and state, as the proxy reports them.
async fn states(proxy: &Proxy) -> Vec<(String, String)> {
    let primaries = proxy.command(&["RPRIMARIES"]).await;
    let text = |primary: &Value, name| primary.field(name).map_or_default(Value::text);
    primaries.items().iter().map(|primary| (text(primary, "address"), text(primary, "state"))).collect()
}
