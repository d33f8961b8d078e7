//! The clients' workload for `order`: they take fenced locks in various ways and record the results in a history.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use support::history::leaks::Leak;
use support::history::{Answer, GrantId};
use support::resp::encode_command;
use support::{ByteClient, Fleet, History, Proxy, Value, eventually};

use super::Fenced;
use crate::common::Random;

pub(super) const PROXIES: usize = 3;

/// Lock TTL in milliseconds. It is long compared with the time that a client holds a lock, but short compared with the
/// test, so that a leaked record does not block other clients for long.
const TTL: &str = "1000";
/// Maximum time that a record may remain after the last request: twice `TTL`.
const GONE_WITHIN: Duration = Duration::from_secs(2);
/// TTL in milliseconds of locks with `OWNER`. It is shorter than that of other locks, because an owner's failed attempt
/// to reacquire its own lock leaves records that block others until they expire.
const OWNERS_TTL: &str = "600";
/// TTL in milliseconds of the locks that test clients leave to expire.
const SHORT_TTL: &str = "300";
/// The WAIT timeout in milliseconds.
const WAIT: &str = "300";
/// Maximum number of locks requested in one pipeline.
const BURST: usize = 4;

/// State shared by all clients: the proxies, the keys and the recorded history.
pub(super) struct Work {
    pub(super) proxies: [Proxy; PROXIES],
    pub(super) keys: Vec<String>,
    seed: u64,
    began: Instant,
    history: Mutex<History>,
    granted: AtomicUsize,
    refused: AtomicUsize,
    unsettled: AtomicUsize,
    over: AtomicBool,
}

/// A lock that a client holds.
struct Held<'a> {
    key: &'a str,
    token: String,
    grant: GrantId,
}

impl Work {
    pub(super) fn new(proxies: [Proxy; PROXIES], keys: Vec<String>, seed: u64) -> Self {
        Self {
            proxies,
            keys,
            seed,
            began: Instant::now(),
            history: Mutex::default(),
            granted: AtomicUsize::default(),
            refused: AtomicUsize::default(),
            unsettled: AtomicUsize::default(),
            over: AtomicBool::default(),
        }
    }

    /// Returns the number of grants so far.
    pub(super) fn granted(&self) -> usize {
        self.granted.load(Ordering::Relaxed)
    }

    /// Returns the number of refusals and the number of NOQUORUM errors.
    pub(super) fn failed_attempts(&self) -> (usize, usize) {
        (self.refused.load(Ordering::Relaxed), self.unsettled.load(Ordering::Relaxed))
    }

    /// Tells the clients to stop after their current operation.
    pub(super) fn end(&self) {
        self.over.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    pub(super) fn history<T>(&self, access: impl FnOnce(&mut History) -> T) -> T {
        access(&mut self.history.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Runs one client until the workload ends.
    pub(super) async fn run_client(self: Arc<Self>, number: u64) {
        let mut random = Random::new(self.seed ^ (number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let name = format!("client-{number}");
        let mut clients =
            [self.proxies[0].connect().await, self.proxies[1].connect().await, self.proxies[2].connect().await];
        while !self.is_over() {
            let client = &mut clients[random.below(PROXIES)];
            let key = random.below(self.keys.len());
            let succeeded = match random.below(20) {
                0..=3 => self.pass(client, &name, key, &["WAIT", WAIT]).await,
                4 => self.ask(client, &name, &[key], SHORT_TTL, &[]).await.pop().flatten().is_some(),
                5..=7 => self.take_over(&mut clients, &name, key, &mut random).await,
                8..=11 => self.pass_around(&mut clients, &name, key, &mut random).await,
                _ => self.take_several(client, &name, &mut random).await,
            };
            random.pause(if succeeded { 2 } else { 20 }).await;
        }
    }

    /// Requests several independent locks in one pipeline and releases them. Returns whether any was granted.
    async fn take_several(&self, client: &mut ByteClient, name: &str, random: &mut Random) -> bool {
        let first = random.below(self.keys.len());
        let count = 1 + random.below(BURST);
        let keys: Vec<usize> = (first..first + count).map(|key| key % self.keys.len()).collect();
        let held: Vec<_> = self.ask(client, name, &keys, TTL, &[]).await.into_iter().flatten().collect();
        random.pause(2).await;
        self.release_held(client, &held).await;
        !held.is_empty()
    }

    /// Takes one lock and releases it immediately. Returns whether it was granted.
    async fn pass(&self, client: &mut ByteClient, name: &str, key: usize, options: &[&str]) -> bool {
        let held: Vec<_> = self.ask(client, name, &[key], TTL, options).await.into_iter().flatten().collect();
        self.release_held(client, &held).await;
        !held.is_empty()
    }

    /// Takes and releases one lock several times in quick succession, through random proxies, each of which derives
    /// fencing numbers from its own estimate of the primaries' clocks. Returns whether any request was granted.
    async fn pass_around(
        &self,
        clients: &mut [ByteClient; PROXIES],
        name: &str,
        key: usize,
        random: &mut Random,
    ) -> bool {
        let mut succeeded = false;
        for _ in 0..2 * PROXIES {
            let client = &mut clients[random.below(PROXIES)];
            succeeded |= self.pass(client, name, key, &[]).await;
        }
        succeeded
    }

    /// Requests a lock with `OWNER` repeatedly through random proxies, sometimes without reading the reply, and
    /// releases the last grant. Returns whether any request was granted.
    async fn take_over(
        &self,
        clients: &mut [ByteClient; PROXIES],
        name: &str,
        key: usize,
        random: &mut Random,
    ) -> bool {
        let options = ["OWNER", name, "TAKEOVER"];
        let mut last: Option<(usize, Held<'_>)> = None;
        for _ in 0..=random.below(4) {
            if let Some((_, held)) = &last {
                // Requesting a take-over gives up the previous grant.
                self.history(|history| history.given_up(held.grant, self.began.elapsed()));
            }
            if random.below(4) == 0 {
                // Abandon a request, and retry through a random proxy while it is still in flight.
                let mut gone = self.proxies[random.below(PROXIES)].connect().await;
                gone.send(&["RLOCK", &self.keys[key], OWNERS_TTL, "FENCE", "OWNER", name, "TAKEOVER"]).await;
                random.pause(1).await;
            }
            let proxy = random.below(PROXIES);
            if let Some(held) = self.ask(&mut clients[proxy], name, &[key], OWNERS_TTL, &options).await.pop().flatten()
            {
                last = Some((proxy, held));
            }
        }
        let Some((proxy, held)) = last else { return false };
        self.release_held(&mut clients[proxy], &[held]).await;
        true
    }

    /// Requests all `keys` in one pipeline. Returns the grant, if any, for each key in order.
    async fn ask(
        &self,
        client: &mut ByteClient,
        name: &str,
        keys: &[usize],
        ttl: &str,
        options: &[&str],
    ) -> Vec<Option<Held<'_>>> {
        let command = |key: &usize| encode_command(&[&["RLOCK", &self.keys[*key], ttl, "FENCE"], options].concat());
        let commands: Vec<u8> = keys.iter().flat_map(command).collect();
        let sent = self.began.elapsed();
        client.send_raw(commands).await;
        let mut held = Vec::new();
        for key in keys {
            let reply = client.read_reply().await;
            held.push(self.note(name, &self.keys[*key], sent, &reply));
        }
        held
    }

    /// Adds the reply to an RLOCK to the test's history. The request was sent at time `sent`, and the reply has just
    /// arrived. Returns the lock if it was granted.
    fn note<'a>(&self, name: &str, key: &'a str, sent: Duration, reply: &Value) -> Option<Held<'a>> {
        let arrived = self.began.elapsed();
        if reply.is_error_with("NOQUORUM") {
            self.unsettled.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        let Some(Fenced { lock, number }) = Fenced::of(reply) else {
            self.refused.fetch_add(1, Ordering::Relaxed);
            return None;
        };
        let validity = Duration::from_millis(lock.validity.try_into().expect("a validity is positive"));
        let grant = self.history(|history| {
            let grant = history.granted(name, key, Answer { sent, arrived, validity });
            history.fenced(grant, number);
            history.signed(grant, lock.token.as_str());
            grant
        });
        self.granted.fetch_add(1, Ordering::Relaxed);
        Some(Held { key, token: lock.token, grant })
    }

    async fn release_held(&self, client: &mut ByteClient, held: &[Held<'_>]) {
        let now = self.began.elapsed();
        self.history(|history| held.iter().for_each(|held| history.given_up(held.grant, now)));
        let commands = held.iter().flat_map(|held| encode_command(&["RUNLOCK", held.key, &held.token]));
        client.send_raw(commands.collect::<Vec<u8>>()).await;
        for reply in client.read_replies(held.len()).await {
            assert!(matches!(reply, Value::Integer(0 | 1)) || reply.is_error_with("NOQUORUM"), "{reply:?}");
        }
    }

    /// Waits until no lock records remain. Panics if one outlives `GONE_WITHIN`.
    pub(super) async fn ends(&self, fleet: &Fleet) {
        let quiet = self.began.elapsed();
        let is_gone = async || {
            let now = self.began.elapsed();
            let found = fleet.locks().await;
            let leaks = self.history(|history| history.leaks(&found, quiet, GONE_WITHIN, now));
            let leaks: Vec<String> = leaks.iter().map(Leak::to_string).collect();
            assert!(leaks.is_empty(), "{}", leaks.join("\n"));
            found.is_empty()
        };
        eventually(is_gone, "every lock to end").await;
    }

    /// Takes and releases a lock through the given proxy. Returns whether it was granted.
    pub(super) async fn lock_and_release(&self, proxy: usize, key: usize) -> bool {
        let mut client = self.proxies[proxy].connect().await;
        let held: Vec<_> = self.ask(&mut client, "afterwards", &[key], TTL, &[]).await.into_iter().flatten().collect();
        self.release_held(&mut client, &held).await;
        !held.is_empty()
    }
}
