//! Takes one client's requests on adopted locks from the relay, and turns them into lock commands.
//!
//! `transaction` collects the commands between `WATCH` or `MULTI` and `EXEC`. `following` finds the held locks of patterns that other
//! proxies adopt.

mod following;
mod transaction;

use std::sync::Arc;

use bytes::Bytes;
use redlock_adopt::{Adopt, Bulk, LockCode, ScriptDigest, Watchdog, is_lock_command, shown};
use redlock_core::adoption::Stage;
use redlock_core::lock::{Moment, Resource};
use redlock_resp::{Head, NextWord, Reply, Words};
use tokio::sync::watch;

use self::following::Search;
use self::transaction::LockTransaction;
use super::Adoption;
use super::outcome::elements_of;
use super::patterns::Known;
use crate::command::adopt::{Adopted, Touch, touches};
use crate::command::{CommandError, LockCommand};
use crate::relay::client::mode::ConnectionState;
use crate::relay::client::{Action, ConnectionView, Intercept, Verdict};

#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct Interceptor {
    adoption: Arc<Adoption>,
    known: Arc<Known>,
    updates: watch::Receiver<Arc<Known>>,
    /// The `WATCH` and queued commands on adopted locks for the current or next transaction. `None` if it involves no
    /// such lock.
    transaction: Option<Box<LockTransaction>>,
    search: Search,
    /// The followed keys that the upstream watches, or has queued commands on.
    relayed_keys: Vec<Bytes>,
    /// Whether the last relayed request was `MULTI`, so that the upstream's part of the transaction is empty.
    has_relayed_only_multi: bool,
    /// Whether the client has sent a command on an adopted lock.
    uses_adopted: bool,
    /// Whether the other proxies have been asked for the script of the next request.
    has_asked_for_script: bool,
    /// Whether the client caches what it reads, until the upstream reports a change.
    is_caching: bool,
}

impl Intercept for Interceptor {
    fn on_request(
        &mut self,
        head: &Head,
        input: &mut [u8],
        is_for_upstream: bool,
        view: ConnectionView<'_>,
    ) -> Verdict {
        if self.updates.has_changed().unwrap_or(false) {
            self.known = Arc::clone(&self.updates.borrow_and_update());
        }

        match self.take_transactional(head, view) {
            Some(verdict) => verdict,
            None if is_for_upstream => self.take_adopted(head, input, view),
            None => Verdict::Pass,
        }
    }

    fn on_decoded(&mut self, words: &[Bytes], arrived: Option<Moment>, view: ConnectionView<'_>) -> Action {
        let name = words.first().map_or_default(|name| shown(name).to_ascii_lowercase());
        if let Some(transaction) = self.transaction.as_mut().filter(|_| name == "exec") {
            transaction.codes.iter_mut().for_each(|code| code.arrived = arrived);
        }

        let watched = self.transaction.as_ref().and_then(|transaction| transaction.watched());
        let watched = watched.map(|code| code.resource.clone());
        self.take_lock_code(&name, words, arrived, view).unwrap_or_else(|error| {
            let first = watched.as_ref().map_or(self.known.adopt.key_in(words), |key| key.as_bytes());
            // A pending key may precede the one for which the request is refused.
            let mut keys = std::iter::once(first).chain(words.iter().skip(1).map(Bytes::as_ref));
            let key = keys.find(|key| self.known.stage_of(key) != Stage::Relayed).unwrap_or(first);

            let error = self.known.qualify(key, error);
            self.adoption.report_refused(Some(view.connection().client()), &name, key, &error);
            Action::Refuse(error)
        })
    }

    fn on_relayed(&mut self, head: &Head, request: &mut [u8], view: ConnectionView<'_>) {
        if matches!((head.word(0), head.words), (b"exec" | b"quit", _) | (b"discard" | b"reset", 1)) {
            self.transaction = None;
        }
        if !view.is_watching() && view.state() != ConnectionState::Transaction && head.word(0) != b"watch" {
            self.relayed_keys.clear();
        }
        match (head.word(0), head.word(1)) {
            (b"client", b"tracking") => self.is_caching = tracks_every_read(request),
            (b"reset", _) => self.is_caching = false,
            _ => {}
        }
        self.search = Search::Idle;
        self.has_relayed_only_multi = head.word(0) == b"multi";

        let idiom = self.adoption.scripts.inspect_relayed(request, head, self.adoption.limits.request_bytes);
        if !self.adoption.survey_pending(head, request, view) {
            self.adoption.survey_relayed(idiom, head, request, view);
        }
    }

    fn on_reply(&mut self, reply: &[u8]) {
        if let Some(transaction) = &mut self.transaction {
            transaction.note_reply(reply);
        }
    }

    /// The lock commands run only if the upstream has run the others.
    fn on_executed(&mut self, reply: &[u8]) -> Option<Action> {
        let transaction = self.transaction.take().filter(|transaction| transaction.has_queued())?;
        Some(transaction.into_action(elements_of(reply, self.adoption.limits.reply_nesting)?))
    }

    fn on_routed(&mut self) {
        self.search = Search::Idle;
    }

    /// Libraries must be able to load the script that releases their lock.
    fn stands_in_for(&self, head: &Head) -> bool {
        (head.word(0), head.word(1), head.words) == (b"script", b"load", 3) && self.adopts()
    }

    fn has_guarded_locks(&self) -> bool {
        self.uses_adopted
    }

    fn has_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    fn queued_locks(&self) -> Vec<Resource> {
        self.transaction.iter().flat_map(|transaction| &transaction.codes).map(|code| code.resource.clone()).collect()
    }
}

impl Interceptor {
    pub(super) fn new(adoption: Arc<Adoption>) -> Self {
        let updates = adoption.patterns.subscribe();
        Self {
            known: adoption.patterns.known(),
            updates,
            adoption,
            transaction: None,
            search: Search::Idle,
            relayed_keys: Vec::new(),
            has_relayed_only_multi: false,
            uses_adopted: false,
            has_asked_for_script: false,
            is_caching: false,
        }
    }

    /// Intercepts a request that names the key of an adopted lock, or is incomplete and still might.
    fn take_adopted(&mut self, head: &Head, input: &mut [u8], view: ConnectionView<'_>) -> Verdict {
        let limit = self.adoption.limits.request_bytes;
        if head.word(0) == b"script" {
            let is_hidden = |digest| self.serves_own() && !self.adoption.scripts.knows(digest);
            let is_whole = prepare_script_command(input, head, is_hidden);
            return if !is_whole && input.len() <= limit { Verdict::ReadMore } else { Verdict::Pass };
        }

        if asks_for_topology(head) && self.serves_own() {
            return self.refuse_topology(head, view);
        }

        // Look no further than the limit, so that a refusal does not depend on how much input has arrived.
        let inspected = input.get(..limit).unwrap_or(input);
        let mut followed = Vec::new();
        let touch = match self.touch(inspected, head, view, &mut followed) {
            Touch::Incomplete if input.len() <= limit => return Verdict::ReadMore,
            Touch::Some => Touch::Some,
            Touch::Incomplete if self.adopts() => Touch::Incomplete,
            _ if followed.is_empty() || !is_lock_command(head.word(0)) => Touch::None,
            _ => match self.is_served(followed, head, view) {
                Ok(true) => Touch::Some,
                Ok(false) => Touch::None,
                Err(wait) => return wait,
            },
        };
        self.uses_adopted |= touch == Touch::Some;

        match touch {
            Touch::None => return Verdict::Pass,
            _ if !view.can_accept_local() => return Verdict::Wait,
            Touch::Some | Touch::Incomplete => {}
        }

        if touch == Touch::Some
            && head.word(0).starts_with(b"evalsha")
            && let Some(wait) = self.fetch_script(inspected)
        {
            return wait;
        }

        match (view.state(), touch) {
            // Requests after QUIT are not run.
            (ConnectionState::Closing, _) => Verdict::ReadMore,
            (ConnectionState::Normal | ConnectionState::Transaction, Touch::Some) => Verdict::Decode,
            (_, Touch::Some) => Verdict::Misplaced,
            // The proxy cannot tell whether the request names an adopted lock.
            _ => self.refuse_unread(head, CommandError::AdoptedKeysUnseen(limit), view),
        }
    }

    /// Keeps a cluster client from finding the nodes once locks live on the primaries, since it would lock past the proxy.
    /// A standalone upstream would answer with an error too, so its mode need not be known.
    fn refuse_topology(&self, head: &Head, view: ConnectionView<'_>) -> Verdict {
        match view.state() {
            ConnectionState::Closing => Verdict::Pass,
            _ if !view.can_accept_local() => Verdict::Wait,
            _ if self.known.patterns.iter().all(|pattern| pattern.may_be_relayed()) => {
                Verdict::Refuse(CommandError::AdoptedUndecided)
            }
            _ => self.refuse_unread(head, CommandError::AdoptedTopology, view),
        }
    }

    fn refuse_unread(&self, head: &Head, error: CommandError, view: ConnectionView<'_>) -> Verdict {
        self.adoption.report_refused(Some(view.connection().client()), &shown(head.word(0)), b"", &error);
        Verdict::Refuse(error)
    }

    /// Lets an `EVALSHA` wait once for its script. Behind a balancer, the client may have loaded it through another proxy.
    fn fetch_script(&mut self, request: &[u8]) -> Option<Verdict> {
        if std::mem::take(&mut self.has_asked_for_script) {
            return None;
        }

        let digest = self.known.adopt.missing_script(request, &self.adoption.scripts)?;
        self.has_asked_for_script = true;
        let fetch = Arc::clone(&self.adoption.peers).fetch_script(digest);
        Some(Verdict::WaitFor(tokio::spawn(self.adoption.coordinator.clock().host(fetch))))
    }

    /// Checks whether the proxy has to answer the request at the start of `bytes`.
    ///
    /// Besides requests that name an adopted key, these are two of Redisson's. The `DEL` of a latch must not depend on the
    /// upstream. Nor must a batch of renewals, even without an adopted lock: after an error Redisson skips its other
    /// batches. The keys of patterns that the proxy lacks, and has only `followed`, are collected instead.
    fn touch(&self, bytes: &[u8], head: &Head, view: ConnectionView<'_>, followed: &mut Vec<Bytes>) -> Touch {
        let adopt = &self.known.adopt;
        let mut is_served = |key: &[u8]| {
            let is_followed = self.known.stage_of(key) != Stage::Relayed;
            let is_own = is_followed && self.known.is_own(key);
            followed.extend((is_followed && !is_own).then(|| Bytes::copy_from_slice(key)));
            is_own
        };
        let is_alone = || view.state() == ConnectionState::Normal && self.transaction.is_none();
        match head.word(0) {
            b"del" if head.words == 2 && is_alone() => {
                return touches(bytes, head.words, |key| is_served(key) || adopt.has_latch(key));
            }
            name @ (b"eval" | b"evalsha") if head.words >= 6 && is_alone() && self.adopts() => {
                match Watchdog::is_batch(name, bytes) {
                    Some(true) => return Touch::Some,
                    Some(false) => {}
                    None => return Touch::Incomplete,
                }
            }
            _ => {}
        }
        touches(bytes, head.words, is_served)
    }

    /// Whether the proxy has a pattern in `adopt`.
    fn adopts(&self) -> bool {
        !self.known.adopt.patterns().is_empty()
    }

    /// Whether locks of a configured pattern may be on the primaries.
    fn serves_own(&self) -> bool {
        let own = self.adoption.patterns.own();
        let mut patterns = self.known.patterns.iter().take(own.patterns().len() + own.pending_patterns().len());
        patterns.any(|pattern| pattern.stage() != Stage::Relayed)
    }

    /// Handles a complete request, whose command is `name`.
    fn take_lock_code(
        &mut self,
        name: &str,
        words: &[Bytes],
        arrived: Option<Moment>,
        view: ConnectionView<'_>,
    ) -> Result<Action, CommandError> {
        let (adoption, known) = (Arc::clone(&self.adoption), Arc::clone(&self.known));
        let Adoption { limits, scripts, coordinator, patterns, .. } = &*adoption;

        // Another application's patterns must not restrict the code on this proxy's own.
        let adopt: &Adopt = if patterns.own().key_in(words).is_empty() { &known.adopt } else { patterns.own() };

        // Rights are checked here as well as when a command runs, so that a refusal aborts the whole transaction.
        let authorize = |codes: &[LockCode]| view.connection().authorize(|rights| rights.check_adopted(codes));
        let is_cached = self.is_caching && !name.starts_with("eval");
        let prepare = |mut codes: Vec<LockCode>| {
            for code in &mut codes {
                if is_cached && !code.has_shadow && code.is_read_only() {
                    return Err(CommandError::AdoptedTracking(shown(code.resource.as_bytes())));
                }
                code.check_database(view.database())?;
                code.arrived = arrived;
                code.dequeued = Some(coordinator.clock().now());
            }
            authorize(&codes).map(|()| codes)
        };
        let read = || prepare(adopt.read_all(words, limits.key_bytes, scripts)?);

        let is_relayed = view.state() == ConnectionState::Transaction;
        let is_watching = self.transaction.as_ref().is_some_and(|transaction| transaction.watched().is_some());
        match (name, words) {
            ("exec", _) if is_relayed => Ok(Action::Exec),
            _ if is_relayed => read().and_then(|parts| self.transaction.get_or_insert_default().queue(parts)),
            _ if is_watching => self.take_while_watching(name, words, adopt.key_in(words), read),
            ("script", [_, _, text]) => Ok(Action::Reply(Reply::Bulk(scripts.load(text).to_string().into()))),
            ("watch", _) => {
                let mut code = adopt.read(words, limits.key_bytes, scripts)?;
                code.arrived = arrived;
                authorize(std::slice::from_ref(&code))?;
                self.begin_watching(code, view)
            }
            ("del", [_, key]) if adopt.has_latch(key) => Ok(Action::Reply(Reply::Integer(0))),
            _ if let Some(renewals) = known.adopt.read_renewals(words, limits.key_bytes, scripts) => {
                let mut renewals = renewals?;
                if renewals.relayed.is_some() {
                    view.check_relaying(name)?;
                }
                renewals.adopted.iter_mut().for_each(|code| code.arrived = arrived);
                Ok(run(Adopted::Renewals(renewals)))
            }
            _ if let Some(bulk) = known.adopt.read_bulk(words, limits.key_bytes, scripts) => {
                let bulk = bulk?;
                if bulk.relayed.is_some() {
                    view.check_relaying(name)?;
                }
                Ok(run(Adopted::Bulk(Bulk { adopted: prepare(bulk.adopted)?, ..bulk })))
            }
            _ => read().map(run_standalone),
        }
    }
}

/// Takes a `CLIENT TRACKING`. With `OPTIN` or `BCAST`, a client caches only the keys that it chooses.
fn tracks_every_read(request: &[u8]) -> bool {
    let words = words_in(request).unwrap_or_default();
    let has = |option: &[u8]| words.iter().any(|word| word.eq_ignore_ascii_case(option));
    has(b"on") && !has(b"optin") && !has(b"bcast")
}

/// Whether the reply would tell a cluster client where the nodes are.
fn asks_for_topology(head: &Head) -> bool {
    head.word(0) == b"cluster" && matches!(head.word(1), b"slots" | b"shards" | b"nodes")
}

/// Prepares the `SCRIPT` command at the start of `bytes` for forwarding. Returns `false` if it is incomplete: all of it
/// is needed, so that a script in it can be cached.
///
/// In `SCRIPT EXISTS`, each digest whose script the proxy has not cached is overwritten with one that no server knows,
/// so that the client loads the script again. Otherwise the upstream would report it as loaded, and the proxy, which
/// needs its text, would return `NOSCRIPT` inside a transaction, where a library cannot recover.
fn prepare_script_command(bytes: &mut [u8], head: &Head, is_hidden: impl Fn(ScriptDigest) -> bool) -> bool {
    let Some(words) = words_in(bytes) else { return false };
    if head.word(1) == b"exists" {
        hide_digests(bytes, words.len(), is_hidden);
    }
    true
}

/// Overwrites digests among a request's first `count` words with one that no server knows.
fn hide_digests(bytes: &mut [u8], count: usize, is_hidden: impl Fn(ScriptDigest) -> bool) {
    let mut words = Words::of(bytes);
    let mut hidden = Vec::new();
    for _ in 0..count {
        if let NextWord::Word(std::borrow::Cow::Borrowed(word)) = words.next(usize::MAX)
            && ScriptDigest::parse(word).is_some_and(&is_hidden)
        {
            let begin = word.as_ptr().addr() - bytes.as_ptr().addr();
            hidden.push(begin..begin + word.len());
        }
    }
    for digest in &hidden {
        bytes.get_mut(digest.clone()).unwrap_or_default().fill(b'0');
    }
}

/// Returns the words of the request at the start of `input`, if all have arrived.
fn words_in(input: &[u8]) -> Option<Vec<Bytes>> {
    let mut request = Words::of(input);
    let mut words = Vec::new();
    loop {
        match request.next(usize::MAX) {
            NextWord::Word(word) => words.push(word),
            NextWord::End => return Some(words.into_iter().map(|word| word.into_owned().into()).collect()),
            NextWord::Long | NextWord::Incomplete => return None,
        }
    }
}

fn run(command: Adopted) -> Action {
    Action::Run(LockCommand::Adopted(Box::new(command)))
}

/// Runs one lock command outside a transaction. `parts` has one entry per lock that the command names (a `DEL` may name several).
fn run_standalone(parts: Vec<LockCode>) -> Action {
    let several = |adopted| Adopted::Bulk(Bulk { adopted, relayed: None, is_adopted: None });
    run(<[LockCode; 1]>::try_from(parts).map_or_else(several, |[code]| Adopted::Alone(code)))
}
