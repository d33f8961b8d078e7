//! A background client that checks that the proxy keeps serving during a test.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use support::{ByteClient, Proxy, Value, eventually, unique_key};
use tokio::task::JoinHandle;

use super::{LONGEST_TTL, granted};

/// A well-behaved background client that shows whether the proxy keeps serving others during a test. It locks and
/// unlocks in a loop until it is stopped, and checks every reply.
pub(crate) struct Bystander {
    stop: Arc<AtomicBool>,
    rounds: Arc<AtomicU32>,
    task: JoinHandle<()>,
}

#[derive(PartialEq)]
enum Workload {
    Locks,
    LocksAndData,
    LocksWithRetries,
}

impl Bystander {
    /// Starts a background client that locks and unlocks in a loop.
    pub(crate) async fn beside(proxy: &Proxy) -> Self {
        Self::begin(proxy, Workload::Locks).await
    }

    /// Starts a background client that sends SET and GET as well as lock commands. The proxy must have an upstream.
    pub(crate) async fn beside_with_writes(proxy: &Proxy) -> Self {
        Self::begin(proxy, Workload::LocksAndData).await
    }

    /// Starts a background client that locks and unlocks in a loop and retries on `NOQUORUM busy`, for tests whose load
    /// can exceed the capacity of a slow machine.
    pub(crate) async fn beside_overload(proxy: &Proxy) -> Self {
        Self::begin(proxy, Workload::LocksWithRetries).await
    }

    async fn begin(proxy: &Proxy, workload: Workload) -> Self {
        let (stop, rounds) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU32::new(0)));
        let task = tokio::spawn(run_loop(proxy.connect().await, workload, Arc::clone(&stop), Arc::clone(&rounds)));
        Self { stop, rounds, task }
    }

    /// Waits until the background client has completed at least one more lock/unlock cycle, then stops it. Panics if it
    /// got a wrong reply or stalled.
    pub(crate) async fn was_served(self) {
        // The next iteration to finish may have started before this call.
        let enough = self.rounds.load(Ordering::Relaxed) + 2;
        let is_served = async || self.rounds.load(Ordering::Relaxed) >= enough || self.task.is_finished();
        eventually(is_served, "the bystander to be served").await;
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.expect("the bystander was served");
    }
}

async fn run_loop(mut client: ByteClient, workload: Workload, stop: Arc<AtomicBool>, rounds: Arc<AtomicU32>) {
    let key = unique_key("bystander");
    while !stop.load(Ordering::Relaxed) {
        if workload == Workload::LocksAndData {
            let value = rounds.load(Ordering::Relaxed).to_string();
            assert_eq!(client.call(&["SET", &key, &value]).await, Value::ok());
            assert_eq!(client.call(&["GET", &key]).await, Value::bulk(&value));
        }
        let reply = client.call(&["RLOCK", &key, LONGEST_TTL]).await;
        let is_overloaded =
            reply.is_error_with("NOQUORUM busy") || (reply.is_error() && reply.text().contains("overloaded"));
        if workload == Workload::LocksWithRetries && is_overloaded {
            continue;
        }
        let lock = granted(&reply);
        assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
        rounds.fetch_add(1, Ordering::Relaxed);
    }
}
