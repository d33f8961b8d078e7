//! What the proxies of a set tell each other about adoption: their patterns, and the texts of scripts.
//!
//! A message is a random ID, a kind and its content, separated by spaces. It may be lost, so it never decides a lock.
//!
//! | kind | content | meaning |
//! |---|---|---|
//! | `here` | [tags](tag), name | Repeated while any known proxy has a pattern |
//! | `call` | the same | Also asks the others for `here` |
//! | `gone` | | The sender has shut down |
//! | `wanted` | digest | Asks for a script |
//! | `script` | its text, or nothing | The answer, with the question's ID |
//! | `keep` | a script's text | Sent at a shutdown, for each lock script |
//! | `check` | pattern | Asks the others to read its switch, and for their [`Findings`] |
//! | `scripts` | pattern | Has the others ask their clients for its unseen scripts |
//! | `upstream` | an [`UpstreamIdentity`] | Precedes `findings` |
//! | `findings` | those | The answer, with the question's ID |
//!
//! Tags are separated by commas. Each is a letter and 16 hex digits of a digest: `a` for a pattern in `adopt`, `p` for
//! one in `adopt_pending`, `g` for a pending one that is no longer relayed, and `u` for the upstream. The tag
//! `s0000000000000001` shows that the sender writes shadows.
//!
//! The content of `upstream` is `<name> <database> <replication ID>`. That of `findings` is
//! `<switched> <causes> <databases> <failure>`, where `<switched>` is `true` or `false`, and commas separate the items
//! of the lists.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use redlock_adopt::{Adopt, Cause, ScriptDigest, ScriptTexts, shown};
use redlock_locks::adopted::AdoptedLocks;
use redlock_metrics::counters::Counters;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::probe::UpstreamIdentity;
use super::rehearsals::{Findings, Rehearsals};
use super::switches::{Company, Stage, Switches};
use crate::limits::{ADOPTED_PATTERNS, PEER_INTERVAL, PEERS, SCRIPT_LOOKUPS, SWITCH_CHECK_TIME};

/// The tag of a proxy whose locks have shadows.
const SHADOWS: &str = "s0000000000000001";

/// The other proxies that have an upstream.
pub(super) struct Peers {
    locks: Arc<AdoptedLocks>,
    counters: Arc<Counters>,
    scripts: Arc<ScriptTexts>,
    adopt: Arc<Adopt>,
    switches: Arc<Switches>,
    rehearsals: Arc<Rehearsals>,
    name: String,
    check_permits: Semaphore,
    lookup_permits: Semaphore,
    state: Mutex<State>,
    /// Held while this proxy announces itself, since a `here` after its `gone` would keep it listed.
    has_left: Mutex<bool>,
}

#[derive(Default)]
struct State {
    /// Each with the time of its last message.
    peers: BTreeMap<u64, (Peer, Instant)>,
    /// Those that have shut down, and when. Each may return unchanged, so it counts until another proxy starts or it is forgotten.
    departed: VecDeque<(Peer, Instant)>,
    /// The senders and IDs of the latest messages, since each arrives through every primary.
    seen: VecDeque<(u64, u64)>,
    lookups: HashMap<u64, Lookup>,
    /// The ID of the latest roll call, and the answers to it by sender.
    findings: (u64, HashMap<u64, Findings>),
    /// When the others have had the time to answer this proxy's first call.
    met_by: Option<Instant>,
}

impl State {
    fn awaits_findings(&self, pattern: &[u8]) -> bool {
        let mut pending = self.peers.iter().filter(|(_, (peer, _))| peer.setting_of(pattern) == Some("adopt_pending"));
        pending.any(|(sender, (peer, _))| !peer.is_silent && !self.findings.1.contains_key(sender))
    }
}

#[derive(Clone)]
pub(super) struct Peer {
    pub(super) name: String,
    /// Its upstream, at the latest roll call.
    pub(super) upstream: Option<UpstreamIdentity>,
    /// Whether it has missed a roll call, and answered none since. The next does not wait for it.
    is_silent: bool,
    /// Whether the log has said that it lacks a pattern.
    is_reported: bool,
    tags: Vec<String>,
}

/// A question for a script. Dropping it ends the wait.
struct Lookup {
    digest: ScriptDigest,
    awaited: HashSet<u64>,
    _done: oneshot::Sender<()>,
}

/// Abbreviates a pattern, after a letter: `a` if it is in `adopt`, `p` if it is in `adopt_pending`, and also `g` if it is then
/// no longer relayed. A proxy's other tags are `u` before that of its upstream, and [`SHADOWS`].
fn tag(setting: char, pattern: &[u8]) -> String {
    format!("{setting}{:.16}", ScriptDigest::of(pattern).to_string())
}

impl Peer {
    /// Returns the setting in which the proxy has `pattern`.
    pub(super) fn setting_of(&self, pattern: &[u8]) -> Option<&'static str> {
        [('a', "adopt"), ('p', "adopt_pending")]
            .into_iter()
            .find(|(letter, _)| self.tags.contains(&tag(*letter, pattern)))
            .map(|(_, setting)| setting)
    }

    fn has_patterns(&self) -> bool {
        self.tags.iter().any(|tag| tag.starts_with(['a', 'p']))
    }

    /// Whether the proxy has the upstream with this tag.
    fn shares(&self, upstream: &str) -> bool {
        self.tags.iter().any(|tag| tag.strip_prefix('u') == Some(upstream))
    }

    /// Adds what the proxy does with `pattern` to `company`.
    fn join(&self, company: &mut Company, pattern: &[u8]) {
        let has_shadows = self.tags.iter().any(|tag| tag == SHADOWS);
        let setting = self.setting_of(pattern);
        let relays = setting != Some("adopt") && !self.tags.contains(&tag('g', pattern));

        company.adopts |= setting == Some("adopt");
        company.relays |= relays;
        company.lacks |= setting.is_none();
        company.adopts_without_shadows |= setting == Some("adopt") && !has_shadows;
    }

    fn parse(content: &[u8]) -> Option<Self> {
        let (tags, name) = str::from_utf8(content).ok()?.split_once(' ')?;
        let tags =
            tags.split(',').filter(|tag| tag.len() == 17).take(3 * ADOPTED_PATTERNS + 2).map(str::to_owned).collect();
        Some(Self { name: shown(name.as_bytes()), upstream: None, is_silent: false, is_reported: false, tags })
    }
}

impl Peers {
    pub(super) fn new(
        locks: &Arc<AdoptedLocks>,
        counters: &Arc<Counters>,
        scripts: &Arc<ScriptTexts>,
        switches: &Arc<Switches>,
        rehearsals: &Arc<Rehearsals>,
        adopt: Arc<Adopt>,
        name: String,
    ) -> Arc<Self> {
        Arc::new(Self {
            locks: Arc::clone(locks),
            counters: Arc::clone(counters),
            scripts: Arc::clone(scripts),
            adopt,
            switches: Arc::clone(switches),
            rehearsals: Arc::clone(rehearsals),
            name,
            check_permits: Semaphore::new(PEERS),
            lookup_permits: Semaphore::new(SCRIPT_LOOKUPS),
            state: Mutex::default(),
            has_left: Mutex::default(),
        })
    }

    /// Exchanges messages for as long as the proxy runs.
    pub(super) async fn run(self: Arc<Self>) {
        let (sender, mut inbox) = mpsc::channel(PEERS);
        self.locks.coordinator().hear_proxies(sender, |message| !message.starts_with(b"age"));
        self.state.lock().met_by = Some(Instant::now() + self.locks.coordinator().answer_time());

        // Even without patterns, since the others must stop beginning locks that this proxy would relay.
        self.announce("call");
        loop {
            let due = Instant::now() + PEER_INTERVAL;
            while Instant::now() < due
                && let Ok(Some((sender, message))) = timeout_at(due, inbox.recv()).await
            {
                self.receive(sender, &message);
            }

            self.forget_silent();
            if self.is_involved() {
                self.announce("here");
            }
        }
    }

    fn forget_silent(&self) {
        let is_recent = |heard: &Instant| heard.elapsed() < 3 * PEER_INTERVAL;
        let mut state = self.state.lock();
        state.peers.retain(|_, (_, heard)| is_recent(heard));
        state.departed.retain(|(_, heard)| is_recent(heard));
        self.note_peers(&mut state);
    }

    pub(super) fn leave(&self) {
        *self.has_left.lock() = true;

        // Otherwise a rolling restart would lose the scripts that clients load only once.
        for text in self.scripts.lock_scripts() {
            self.send(self.new_id(), "keep", &text);
        }
        if self.is_involved() {
            self.send(self.new_id(), "gone", b"");
        }
    }

    /// Returns this proxy, and then those that answer now or have been heard recently, each with its findings for `pattern`
    /// if it has sent them. Only one roll call may run at a time.
    pub(super) async fn roll_call(self: &Arc<Self>, pattern: &[u8]) -> Vec<(Peer, Option<Findings>)> {
        let id = self.new_id();
        self.state.lock().findings = (id, HashMap::new());
        self.announce("call");
        self.send(id, "check", pattern);

        let answer_time = self.locks.coordinator().answer_time();
        let deadline = Instant::now() + SWITCH_CHECK_TIME + answer_time;
        let ((own, upstream), ()) = tokio::join!(self.check(pattern), sleep(answer_time));
        while self.state.lock().awaits_findings(pattern) && Instant::now() < deadline {
            sleep(answer_time / 10).await;
        }

        let State { peers, findings: (_, findings), .. } = &mut *self.state.lock();
        let others = peers.iter_mut().map(|(sender, (peer, _))| {
            peer.is_silent = !findings.contains_key(sender);
            (Peer { upstream: peer.upstream.take(), ..peer.clone() }, findings.remove(sender))
        });
        std::iter::once((Peer { upstream: Some(upstream), ..self.own() }, Some(own))).chain(others).collect()
    }

    /// Returns this proxy's findings, and the identity of its upstream.
    async fn check(self: &Arc<Self>, pattern: &[u8]) -> (Findings, UpstreamIdentity) {
        join_all(self.rehearsals.unseen(pattern).into_iter().map(|digest| Arc::clone(self).fetch_script(digest))).await;
        self.rehearsals.judge_seen(pattern, &self.scripts);
        let (trial, upstream) = tokio::join!(self.try_switching(pattern), self.switches.upstream.identity());
        let mut findings = Findings {
            is_switched: self.switches.find(pattern).is_some_and(|pattern| pattern.stage() == Stage::Primaries),
            failure: trial.err().unwrap_or_default(),
            ..self.rehearsals.findings(pattern)
        };

        // Some clients ask any server for its slots, to find out whether it is a cluster.
        if self.counters.upstream_cluster_mode.value() == 0 {
            findings.causes.remove(Cause::Cluster.name());
        }
        (findings, upstream)
    }

    /// Reads the switch, and tries whether the primaries can grant.
    async fn try_switching(&self, pattern: &[u8]) -> Result<(), String> {
        let Some(pattern) = self.switches.find(pattern) else { return Ok(()) };
        let trial = timeout(SWITCH_CHECK_TIME, async {
            self.switches.update(pattern).await?;
            self.locks.check_can_grant().await
        });
        let trial = trial.await.unwrap_or_else(|_| Err(format!("no quorum has answered within {SWITCH_CHECK_TIME:?}")));

        // The pattern may no longer be relayed.
        self.announce("here");
        trial
    }

    /// Has all proxies ask their clients for the unseen scripts of `pattern`.
    pub(super) fn ask_for_scripts(&self, pattern: &[u8]) {
        self.rehearsals.ask_for_scripts(pattern);
        self.send(self.new_id(), "scripts", pattern);
    }

    fn answer_check(self: &Arc<Self>, id: u64, pattern: Bytes) {
        let peers = Arc::clone(self);
        tokio::spawn(self.locks.coordinator().clock().host(async move {
            let Ok(_permit) = peers.check_permits.try_acquire() else { return };
            let (findings, upstream) = peers.check(&pattern).await;
            peers.send(peers.new_id(), "upstream", upstream.encode().as_bytes());
            peers.send(id, "findings", findings.encode().as_bytes());
        }));
    }

    /// Asks the other proxies for a script, and caches it if one has it.
    pub(super) async fn fetch_script(self: Arc<Self>, digest: ScriptDigest) {
        let limit = self.locks.coordinator().answer_time();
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
    fn receive(self: &Arc<Self>, sender: u64, message: &Bytes) -> Option<()> {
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
                let is_news = self.meet(&mut state, sender, Peer::parse(content)?);
                drop(state);
                if (kind == b"call" && self.is_involved()) || is_news {
                    self.announce("here");
                }
            }
            b"gone" => {
                let (peer, _) = state.peers.remove(&sender)?;
                if peer.shares(self.switches.upstream.tag()) && state.departed.len() < PEERS {
                    state.departed.push_back((peer, Instant::now()));
                }
                self.note_peers(&mut state);
            }
            b"keep" => {
                self.scripts.load(content);
            }
            b"check" => self.answer_check(id, message.slice_ref(content)),
            b"scripts" => self.rehearsals.ask_for_scripts(content),
            b"upstream" => state.peers.get_mut(&sender)?.0.upstream = UpstreamIdentity::parse(content),
            b"findings" => {
                state.peers.entry(sender).and_modify(|(peer, _)| peer.is_silent = false);
                if id == state.findings.0 && state.findings.1.len() < PEERS {
                    state.findings.1.insert(sender, Findings::parse(content)?);
                }
            }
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

    /// Notes a proxy's `here`. Returns whether that has changed this proxy's own tags.
    fn meet(&self, state: &mut State, sender: u64, peer: Peer) -> bool {
        if let Some((known, heard)) = state.peers.get_mut(&sender) {
            *heard = Instant::now();
            if known.tags == peer.tags {
                return false;
            }
            known.tags = peer.tags;
        } else if state.peers.len() < PEERS {
            if peer.shares(self.switches.upstream.tag()) {
                state.departed.pop_front();
            }
            state.peers.insert(sender, (peer, Instant::now()));
        }

        let before = self.own().tags;
        self.note_peers(state);
        self.own().tags != before
    }

    fn warn_of_missing(&self, peer: &mut Peer) {
        let Some(pattern) = self.missing_from(peer).filter(|_| !peer.is_reported) else { return };
        peer.is_reported = true;

        let result =
            if self.adopt.has_shadows { "new locks begin on the upstream" } else { "a lock can have two holders" };
        tracing::warn!(
            proxy = peer.name,
            pattern = shown(pattern),
            "another proxy lacks a pattern that this one adopts, so {result}: give all proxies the same"
        );
    }

    fn missing_from(&self, peer: &Peer) -> Option<&Bytes> {
        let is_missing = |pattern: &&Bytes| peer.setting_of(pattern).is_none();
        let mut adopted = self.switches.patterns().iter().filter(|it| it.is_adopted()).map(|pattern| &pattern.text);
        adopted.find(is_missing).filter(|_| peer.shares(self.switches.upstream.tag()))
    }

    /// Passes a change among the proxies on.
    fn note_peers(&self, state: &mut State) {
        // Not only at the first message, since a pattern's switch may be read later.
        state.peers.values_mut().for_each(|(peer, _)| self.warn_of_missing(peer));

        let peers = || state.peers.values().map(|(peer, _)| peer);
        let differing = peers().filter(|peer| self.missing_from(peer).is_some());
        self.counters.adopt_differing_proxies.set(differing.count() as u64);

        for pattern in self.switches.patterns() {
            let mut company = Company::default();
            for peer in peers().filter(|peer| peer.shares(self.switches.upstream.tag())) {
                peer.join(&mut company, &pattern.text);
            }

            let mut departed = Company::default();
            state.departed.iter().for_each(|(peer, _)| peer.join(&mut departed, &pattern.text));
            company.relays |= departed.relays;
            company.adopts_without_shadows |= departed.adopts_without_shadows;
            self.switches.note_company(pattern, company);
        }
    }

    /// A set that adopts nothing sends only the first call of each proxy.
    fn is_involved(&self) -> bool {
        !self.switches.patterns().is_empty() || self.state.lock().peers.values().any(|(peer, _)| peer.has_patterns())
    }

    /// Returns this proxy as the others see it.
    fn own(&self) -> Peer {
        let pending = self.adopt.pending_patterns();
        let is_served = |pattern: &&Bytes| self.switches.find(pattern).is_some_and(|it| it.stage() != Stage::Relayed);

        let mut tags: Vec<String> = self.adopt.patterns().iter().map(|pattern| tag('a', pattern)).collect();
        tags.extend(pending.iter().map(|pattern| tag('p', pattern)));
        tags.extend(pending.iter().filter(is_served).map(|pattern| tag('g', pattern)));
        tags.push(format!("u{}", self.switches.upstream.tag()));
        tags.extend(self.adopt.has_shadows.then(|| SHADOWS.to_owned()));
        Peer { name: self.name.clone(), upstream: None, is_silent: false, is_reported: false, tags }
    }

    fn announce(&self, kind: &str) {
        let has_left = self.has_left.lock();
        if *has_left {
            return;
        }
        self.send(self.new_id(), kind, format!("{} {}", self.own().tags.join(","), self.name).as_bytes());
    }

    fn new_id(&self) -> u64 {
        self.locks.coordinator().entropy().jitter()
    }

    fn send(&self, id: u64, kind: &str, content: &[u8]) {
        self.locks.coordinator().tell_proxies([format!("{id:x} {kind} ").as_bytes(), content].concat().into());
    }
}
