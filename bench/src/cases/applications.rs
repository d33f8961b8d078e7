//! Applications that wait for many locks, through twelve proxies.

mod bank;
mod crowd;
mod standbys;

use support::{ByteClient, Fleet, ProxyOptions, RoundTrips, Sites, Value};

use super::Plan;
use crate::results::{Section, markdown};
use crate::stand::{Parts, Stand, as_shipped};

const PROXIES: usize = 12;

/// What was measured, and its result.
type Row = [String; 2];

/// Measures each application once.
pub fn measure(parts: &Parts, plan: &Plan) -> Section {
    let stand = Stand::start(parts);
    let rows = stand.wait(async {
        let mut rows = crowd::rows(&deploy(parts, 20).await).await;
        let near = deploy(parts, 0).await;
        rows.extend(bank::transfers(&near, 4 * plan.span).await);
        rows.push(bank::busy_keys(&near).await);
        rows.extend(standbys::rows(&near, 20 * plan.span).await);
        rows
    });

    let text = markdown(&["measurement", "result"], rows.into_iter().map(Vec::from).collect::<Vec<_>>());
    let title = format!("Applications that wait, {}", super::primaries(&stand));
    Section { title, text, ..Section::default() }
}

async fn deploy(parts: &Parts, round_trip_ms: u64) -> Sites {
    let mut sites = Sites::new(Fleet::start(parts.kind, 3).await, &RoundTrips::uniform(round_trip_ms));
    let configure = |options: ProxyOptions| {
        parts.settings.iter().fold(as_shipped(options), |options, (key, value)| options.set(key, value))
    };
    sites.add_proxies(&parts.proxy, PROXIES, configure).await;

    // A new proxy's waiters first ask for the queues.
    tokio::time::sleep(std::time::Duration::from_millis(1_500)).await;
    sites
}

async fn connect(sites: &Sites, number: usize) -> ByteClient {
    sites.proxies[number % PROXIES].connect().await
}

async fn call(client: &mut ByteClient, command: &str) -> Value {
    client.call(&command.split(' ').collect::<Vec<_>>()).await
}

/// Returns the token, if the lock is granted.
async fn take(client: &mut ByteClient, command: &str) -> Option<String> {
    let Value::Array(grant) = call(client, command).await else { return None };
    Some(grant[0].text())
}
