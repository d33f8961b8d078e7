//! Background clients that acquire and release a few locks in a tight loop, and check mutual exclusion.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use support::resp::encode_command;
use support::{ByteClient, Proxy, Value, eventually, unique_key};
use tokio::task::JoinSet;

use super::LONGEST;
use crate::common::Lock;

/// Number of clients that generate lock traffic during a membership change. Each lock is contended through all proxies.
const CLIENTS: usize = 24;
const LOCKS: usize = 8;
/// How long a client waits, in milliseconds: as long as the proxy retries a request during a membership change.
const WAIT: &str = "2000";

pub(super) struct Load {
    stop: Arc<AtomicBool>,
    /// Number of locks granted so far through each proxy.
    grants: Arc<Vec<AtomicUsize>>,
    errors: Arc<Vec<Mutex<Vec<String>>>>,
    clients: JoinSet<()>,
}

impl Load {
    pub(super) async fn start(proxies: &[&Proxy]) -> Self {
        let keys: Arc<Vec<_>> = Arc::new((0..LOCKS).map(|_| (unique_key("load"), Mutex::new(None))).collect());
        let grants = Arc::new(proxies.iter().map(|_| AtomicUsize::new(0)).collect());
        let errors = Arc::new(proxies.iter().map(|_| Mutex::default()).collect());
        let mut load = Self { stop: Arc::default(), grants, errors, clients: JoinSet::new() };
        for number in 0..CLIENTS {
            let (proxy, lock) = (number % proxies.len(), number / proxies.len() % LOCKS);
            let mut client = proxies[proxy].connect().await;
            let (keys, stop) = (Arc::clone(&keys), Arc::clone(&load.stop));
            let (grants, errors) = (Arc::clone(&load.grants), Arc::clone(&load.errors));
            load.clients.spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    let (key, held_until) = &keys[lock];
                    let asked = Instant::now();
                    let Some(reply) = ask(&mut client, &["RLOCK", key, LONGEST, "WAIT", WAIT]).await else { return };
                    if let Value::Error(text) = reply {
                        // Errors caused by a stalled machine say nothing about the membership.
                        if !["timed out", "overloaded", "busy"].iter().any(|slow| text.contains(slow)) {
                            errors[proxy].lock().expect("no client fails here").push(text);
                        }
                        tokio::time::sleep(Duration::from_millis(50)).await;
                        continue;
                    }
                    let Some(lock) = Lock::of(&reply) else { continue };
                    hold(key, held_until, asked + Duration::from_millis(lock.validity.unsigned_abs())).await;
                    grants[proxy].fetch_add(1, Ordering::Relaxed);

                    ask(&mut client, &["RUNLOCK", key, &lock.token]).await;
                }
            });
        }
        load
    }

    /// Waits until the proxy with this index has granted more locks.
    pub(super) async fn makes_progress_through(&self, proxy: usize) {
        let before = self.grants[proxy].load(Ordering::Relaxed);
        let makes_progress = async || self.grants[proxy].load(Ordering::Relaxed) > before + 20;
        eventually(makes_progress, "locks to be granted").await;
    }

    /// Waits until locks are granted through every proxy.
    pub(super) async fn makes_progress(&self) {
        for proxy in 0..self.grants.len() {
            self.makes_progress_through(proxy).await;
        }
    }

    /// Stops the clients, and returns the errors that each proxy gave instead of a lock.
    pub(super) async fn end(mut self) -> Vec<Vec<String>> {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(client) = self.clients.join_next().await {
            client.expect("no lock had two holders");
        }
        self.errors.iter().map(|errors| std::mem::take(&mut *errors.lock().expect("no client fails here"))).collect()
    }
}

/// Checks that no other client is within its validity. A grant can have expired by the time it is read, since a stall
/// of this thread need only last as long as the short ttl.
async fn hold(key: &str, held_until: &Mutex<Option<Instant>>, until: Instant) {
    let now = Instant::now();
    if now < until {
        let other = held_until.lock().expect("no client fails here").replace(until);
        assert!(other.is_none_or(|other| other <= now), "{key} has two holders");
        tokio::time::sleep(Duration::from_millis(1)).await;
        held_until.lock().expect("no client fails here").take_if(|held| *held == until);
    }
}

/// Sends a command and returns its reply, or `None` if the proxy has exited.
async fn ask(client: &mut ByteClient, command: &[&str]) -> Option<Value> {
    client.try_send_raw(encode_command(command)).await.ok()?;
    client.try_read_reply().await.ok()
}
