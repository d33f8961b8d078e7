//! What the proxies of a set tell each other about adoption.
//!
//! A message is a random ID, a kind and its content, separated by spaces. It may be lost, so it never decides a lock.
//!
//! | kind | content | meaning |
//! |---|---|---|
//! | `here` | | Repeated by each proxy that has or follows a pattern |
//! | `call` | | The sender has started, or has listed a new pattern. The others read the listing, and answer with `here` |
//! | `gone` | | The sender has shut down |
//! | `wanted` | digest | Asks for a script |
//! | `script` | its text, or nothing | The answer, with the question's ID |
//! | `keep` | a script's text | Sent at a shutdown, for each lock script |

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use redlock_adopt::{ScriptDigest, ScriptTexts};
use redlock_locks::coordinator::Coordinator;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::patterns::Patterns;
use crate::limits::{PEER_INTERVAL, PEERS, SCRIPT_LOOKUPS};

/// The other proxies that have an upstream.
pub(super) struct Peers {
    coordinator: Arc<Coordinator>,
    scripts: Arc<ScriptTexts>,
    patterns: Arc<Patterns>,
    lookup_permits: Semaphore,
    state: Mutex<State>,
    /// Held while this proxy announces itself, since a `here` after its `gone` would keep it listed.
    has_left: Mutex<bool>,
}

#[derive(Default)]
struct State {
    /// Each with the time of its last message.
    peers: BTreeMap<u64, Instant>,
    /// The senders and IDs of the latest messages, since each arrives through every primary.
    seen: VecDeque<(u64, u64)>,
    lookups: HashMap<u64, Lookup>,
    /// When the others have had the time to answer this proxy's first call.
    met_by: Option<Instant>,
}

/// A question for a script. Dropping it ends the wait.
struct Lookup {
    digest: ScriptDigest,
    awaited: HashSet<u64>,
    _done: oneshot::Sender<()>,
}

impl Peers {
    pub(super) fn new(
        coordinator: &Arc<Coordinator>,
        scripts: &Arc<ScriptTexts>,
        patterns: &Arc<Patterns>,
    ) -> Arc<Self> {
        Arc::new(Self {
            coordinator: Arc::clone(coordinator),
            scripts: Arc::clone(scripts),
            patterns: Arc::clone(patterns),
            lookup_permits: Semaphore::new(SCRIPT_LOOKUPS),
            state: Mutex::default(),
            has_left: Mutex::default(),
        })
    }

    /// Exchanges messages for as long as the proxy runs.
    pub(super) async fn run(self: Arc<Self>) {
        let (sender, mut inbox) = mpsc::channel(PEERS);
        self.coordinator.hear_proxies(sender, |message| !message.starts_with(b"age"));
        self.state.lock().met_by = Some(Instant::now() + self.coordinator.answer_time());

        self.call();
        loop {
            let due = Instant::now() + PEER_INTERVAL;
            while Instant::now() < due
                && let Ok(Some((sender, message))) = timeout_at(due, inbox.recv()).await
            {
                self.receive(sender, &message);
            }

            self.state.lock().peers.retain(|_, heard| heard.elapsed() < 3 * PEER_INTERVAL);
            if self.patterns.has_any() {
                self.announce("here");
            }
        }
    }

    pub(super) fn call(&self) {
        self.announce("call");
    }

    pub(super) fn leave(&self) {
        *self.has_left.lock() = true;

        // Otherwise a rolling restart would lose the scripts that clients load only once.
        for text in self.scripts.lock_scripts() {
            self.send(self.new_id(), "keep", &text);
        }
        if self.patterns.has_any() {
            self.send(self.new_id(), "gone", b"");
        }
    }

    /// Asks the other proxies for a script, and caches it if one has it.
    pub(super) async fn fetch_script(self: Arc<Self>, digest: ScriptDigest) {
        let limit = self.coordinator.answer_time();
        let Ok(_permit) = timeout(limit, self.lookup_permits.acquire()).await else { return };
        let met_by = self.state.lock().met_by;
        while self.state.lock().peers.is_empty() && Some(Instant::now()) < met_by {
            sleep(limit / 50).await;
        }

        let awaited: HashSet<u64> = self.state.lock().peers.keys().copied().collect();
        if awaited.is_empty() || self.scripts.knows(digest) {
            return;
        }
        let id = self.new_id();
        let (done, answered) = oneshot::channel();
        self.state.lock().lookups.insert(id, Lookup { digest, awaited, _done: done });
        self.send(id, "wanted", digest.to_string().as_bytes());
        let _ = timeout(limit, answered).await;
        self.state.lock().lookups.remove(&id);
    }

    /// Returns `None` if the message is malformed or irrelevant.
    fn receive(&self, sender: u64, message: &Bytes) -> Option<()> {
        let mut words = message.splitn(3, |byte| *byte == b' ');
        let id = u64::from_str_radix(str::from_utf8(words.next()?).ok()?, 16).ok()?;
        let kind = words.next()?;
        let content = words.next()?;
        let mut state = self.state.lock();
        if state.seen.contains(&(sender, id)) {
            return None;
        }

        state.seen.truncate(PEERS);
        state.seen.push_front((sender, id));
        match kind {
            b"here" | b"call" => {
                if state.peers.len() < PEERS || state.peers.contains_key(&sender) {
                    state.peers.insert(sender, Instant::now());
                }
                drop(state);

                // A proxy without patterns does not poll the listing, and may have missed a call.
                if kind == b"call" || !self.patterns.has_any() {
                    self.patterns.outdate();
                }
                if kind == b"call" {
                    self.announce("here");
                }
            }
            b"gone" => drop(state.peers.remove(&sender)),
            b"keep" => drop(self.scripts.load(content)),
            b"wanted" => {
                let text = self.scripts.text(ScriptDigest::parse(content)?).and_then(Result::ok);
                self.send(id, "script", &text.unwrap_or_default());
            }
            b"script" => {
                let lookup = state.lookups.get_mut(&id)?;
                lookup.awaited.remove(&sender);
                if ScriptDigest::of(content) == lookup.digest {
                    self.scripts.load(content);
                    lookup.awaited.clear();
                }
                if lookup.awaited.is_empty() {
                    state.lookups.remove(&id);
                }
            }
            _ => return None,
        }
        Some(())
    }

    fn announce(&self, kind: &str) {
        let has_left = self.has_left.lock();
        if !*has_left {
            self.send(self.new_id(), kind, b"");
        }
    }

    fn new_id(&self) -> u64 {
        self.coordinator.entropy().jitter()
    }

    fn send(&self, id: u64, kind: &str, content: &[u8]) {
        self.coordinator.tell_proxies([format!("{id:x} {kind} ").as_bytes(), content].concat().into());
    }
}
