//! Asks each proxy for a fresh name ten times a second. Every pause of grants needs an [excuse](support::pauses).

use std::fmt::Write as _;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use support::pauses::{Event, Timeline, Trouble};
use support::resp::encode_command;
use support::{ByteClient, Proxy, Value, unique_key};
use tokio::task::JoinSet;
use tokio::time::sleep;

const INTERVAL: Duration = Duration::from_millis(100);

/// The clients that ask, until this is dropped.
pub(crate) struct Probes {
    began: Instant,
    first: Duration,
    /// When each proxy granted a lock.
    grants: Vec<Arc<Mutex<Vec<Duration>>>>,
    _tasks: JoinSet<()>,
}

impl Probes {
    /// Measures times from `began`.
    pub(crate) fn start(proxies: &[Proxy], began: Instant) -> Self {
        let (grants, mut tasks): (Vec<Arc<Mutex<Vec<Duration>>>>, _) =
            (proxies.iter().map(|_| Arc::default()).collect(), JoinSet::new());
        for (proxy, grants) in proxies.iter().zip(&grants) {
            tasks.spawn(probe(proxy.address(), began, Arc::clone(grants)));
        }
        Self { began, first: began.elapsed(), grants, _tasks: tasks }
    }

    /// Returns lines for the report, and whether every pause has an excuse. `stalls` of the machine excuse one too.
    pub(crate) fn judge(&self, mut timeline: Timeline, stalls: &[Range<Duration>]) -> (String, bool) {
        let members: Vec<usize> = (0..timeline.members).collect();
        let stalls = stalls.iter().map(|during| Event {
            members: members.clone(),
            during: during.clone(),
            trouble: Trouble::Away,
        });
        timeline.events.extend(stalls);
        let (run, mut pauses, mut count) = (self.first..self.began.elapsed(), Vec::new(), 0);
        for grants in &self.grants {
            let grants = grants.lock().expect("no probe panics");
            pauses.extend(timeline.unexcused(&grants, run.clone()));
            count += grants.len();
        }
        let mut text = format!("- fresh names granted: {count}; pauses without an excuse: {}\n", pauses.len());
        for pause in &pauses {
            let _ = writeln!(text, "  - {pause:.1?}");
        }
        (text, pauses.is_empty())
    }
}

async fn probe(address: String, began: Instant, grants: Arc<Mutex<Vec<Duration>>>) {
    let mut requests = JoinSet::new();
    loop {
        let (address, grants) = (address.clone(), Arc::clone(&grants));
        // Each has a connection of its own, so that a slow reply delays no other.
        requests.spawn(async move {
            let mut client = ByteClient::try_connect(address).await.ok()?;
            client.try_send_raw(encode_command(&["RLOCK", &unique_key("fresh"), "3000"])).await.ok()?;
            let is_granted = matches!(client.try_read_reply().await.ok()?, Value::Array(_));
            grants.lock().expect("no probe panics").extend(is_granted.then(|| began.elapsed()));
            Some(())
        });
        requests.try_join_next();
        sleep(INTERVAL).await;
    }
}
