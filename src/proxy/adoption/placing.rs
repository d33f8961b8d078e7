//! Runs the code of one lock where that lock lives.
//!
//! 1. The guard looks for the lock on the upstream. If it is there, the code runs there too.
//! 2. Otherwise the code runs on the primaries. If it may take or prolong the lock, the guard has added an entry to its shadow.
//! 3. Afterwards that entry becomes the grant's, or is dropped. A release drops its grant's entry.
//! 4. Without the upstream, the code runs without a shadow, unless the pattern has a [mark](super::marks).
//! 5. Before a lock begins or goes on on the upstream, the pattern is marked, and the primaries must not have the lock.
//!
//! The simulation's worlds with an upstream check these rules against one Redis.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use redlock_adopt::{Guard, KeyChange, LockCode, OnFree, shown};
use redlock_locks::adopted::{Served, Unserved};
use redlock_locks::coordinator::ClientPresence;
use redlock_resp::{Reply, parse_integer};
use tokio::time::{Instant, sleep};

use super::Adoption;
use super::guard::{self, Found};
use super::outcome::{KeyOutcome, elements_of, failure, on_primaries};
use super::switches::{Pattern, Stage};
use crate::command::CommandError;
use crate::limits::{
    ADOPTED_ACQUIRE_MS, ADOPTED_MARGIN_MAX_MS, NATIVE_ATTEMPT_TIME, PLACING_TRIES, UPSTREAM_HANG_TIME,
    UPSTREAM_LOCK_POLL,
};
use crate::relay::client::UpstreamLink;

const NEEDS_UPSTREAM: &str = "UPSTREAMDOWN this pattern may have locks on the upstream, so its commands need that";
const LOST_UPSTREAM: &str = "UPSTREAMDOWN this lock lives on the upstream; the command may have run";
const MOVING: &str = "the command was not run, because the lock kept moving between the upstream and the primaries";
const TOO_SLOW: &str = "the command has outlasted its lock's shadow on the upstream";
const UPSTREAM_IS_PRIMARY: &str = "ERR the upstream is one of the primaries, so an adopted lock and its shadow would be one key: \
    give it a server of its own, or set `adopt_shadows: false`";

/// The outcome, or `None` if the lock has moved and the code has had no effect. An error is the client's reply.
type Placed = Result<Option<KeyOutcome>, Reply>;

/// One run of a lock's code.
struct Placing<'a> {
    code: &'a LockCode,
    link: &'a UpstreamLink,
    adoption: &'a Adoption,
    client: &'a Arc<ClientPresence>,
    may_lock: bool,
}

/// A command's entry in a shadow.
struct Entry {
    name: String,
    ends: Instant,
}

/// Runs `code` where its lock lives. Without shadows, that is on the primaries.
pub(super) async fn serve(
    code: &LockCode,
    link: Option<&UpstreamLink>,
    adoption: &Adoption,
    presence: &Arc<ClientPresence>,
) -> KeyOutcome {
    let has_shadows = adoption.adopt.as_ref().is_some_and(|adopt| adopt.has_shadows);
    if let Some(link) = link.filter(|_| has_shadows) {
        return place(code, link, adoption, presence).await;
    }

    // A lock without an expiry can live only on the upstream.
    let restricted = code.takes_without_expiry(adoption.coordinator.wall_clock_ms()).then(|| code.without_beginning());
    let max_ttl = adoption.max_ttl.ttl();
    let served = adoption.locks.serve(restricted.as_ref().unwrap_or(code), max_ttl, presence).await;
    on_primaries(code, served, adoption).unwrap_or_else(|| {
        let error = CommandError::AdoptedNoExpiry(shown(code.resource.as_bytes()));
        adoption.report_refused(None, code.name, code.resource.as_bytes(), &error);
        KeyOutcome::unchanged(Err(error.into()))
    })
}

async fn place(code: &LockCode, link: &UpstreamLink, adoption: &Adoption, client: &Arc<ClientPresence>) -> KeyOutcome {
    let may_lock = code.may_lock() || code.takes_free_lock(adoption.coordinator.wall_clock_ms());
    let placing = Placing { code, link, adoption, client, may_lock };
    let mut placed = Ok(None);
    for _ in 0..PLACING_TRIES {
        placed = placing.try_once().await;
        if !matches!(placed, Ok(None)) {
            break;
        }
    }

    placed.transpose().unwrap_or_else(|| Err(failure(MOVING, code.may_be_resent()))).unwrap_or_else(|reply| {
        // The client may have pipelined its transaction already.
        code.watch.iter().for_each(|watch| watch.mark_changed());
        KeyOutcome::unchanged(Err(reply))
    })
}

impl Placing<'_> {
    async fn try_once(&self) -> Placed {
        let stage = self.adoption.switches.stage_of(self.key());
        if self.adoption.switches.is_upstream_a_primary() {
            return Err(Reply::Error(UPSTREAM_IS_PRIMARY.into()));
        }

        let claimant = self.other_database(stage).await;
        let lacks_expiry = self.may_lock && self.code.takes_without_expiry(self.now_ms());
        let begins_on_upstream = self.may_lock && (stage <= Stage::Upstream || lacks_expiry || claimant.is_some());
        let mut entry = (self.may_lock && !begins_on_upstream).then(|| self.new_entry());
        let mut found = self.guard(entry.as_ref()).await?;

        if let Found::Lock(left) = found {
            let on_free = if begins_on_upstream { OnFree::Run } else { OnFree::Skip };
            return Box::pin(self.continue_on_upstream(left, on_free, lacks_expiry, claimant.is_some())).await;
        }
        if let Some(database) = claimant {
            return Box::pin(self.run_in_other_database(database, found, lacks_expiry)).await.map(Some);
        }

        if begins_on_upstream {
            if lacks_expiry && self.has_unshadowed_company() {
                return Err(self.refuse(CommandError::AdoptedNoExpiry(shown(self.key()))));
            }
            if found == Found::Unavailable {
                return Err(Reply::Error(NEEDS_UPSTREAM.into()));
            }

            // Without a quorum, the code waits for one as any other does.
            if Box::pin(self.reserve_upstream(lacks_expiry)).await == Ok(true) {
                return Box::pin(self.begin_on_upstream(lacks_expiry)).await.map(Some);
            }

            // The code may prolong the lock on the primaries.
            entry = Some(self.new_entry());
            found = self.guard(entry.as_ref()).await?;
            if let Found::Lock(_) = found {
                return Ok(None);
            }
        }

        let may_begin = self.may_lock && stage == Stage::Primaries && !begins_on_upstream;
        let placed = self.run_on_primaries(entry.as_ref(), found, may_begin).await?;
        if placed.is_none() && stage == Stage::Undecided {
            Box::pin(self.adoption.switches.decide(self.key())).await.map_err(|reason| self.not_run(reason))?;
        }
        Ok(placed)
    }

    async fn guard(&self, entry: Option<&Entry>) -> Result<Found, Reply> {
        let guard = Guard {
            added: entry.map(|entry| (entry.name.as_bytes(), self.entry_time())),
            checked: Some(self.code),
            is_hash: self.code.uses_hash(),
            ..Guard::default()
        };
        guard::call(guard, self.key(), self.link, self.adoption).await
    }

    fn new_entry(&self) -> Entry {
        Entry {
            name: format!("c{:x}", self.adoption.coordinator.entropy().jitter()),
            ends: Instant::now() + self.entry_time(),
        }
    }

    /// A command's entry outlasts the lock even if the proxy fails right after its reply.
    fn entry_time(&self) -> Duration {
        self.max_ttl() + Duration::from_millis(ADOPTED_MARGIN_MAX_MS)
    }

    /// Returns the database that has claimed one of the lock's patterns, if that is not the client's.
    async fn other_database(&self, stage: Stage) -> Option<u32> {
        for pattern in self.adoption.switches.of(self.key()) {
            let may_lock = self.may_lock && (stage > Stage::Upstream || pattern.has_recent_renewal());
            if let Err(database) = pattern.claim.check(self.link.database, may_lock).await {
                return Some(database);
            }
        }
        None
    }

    async fn run_on_primaries(&self, entry: Option<&Entry>, found: Found, may_begin: bool) -> Placed {
        let has_shadow = found != Found::Unavailable;
        if !has_shadow {
            self.adoption.report_missing_shadow(self.key());
        }

        // The check below decides. This one spares the lock a change whose reply would be an error.
        if !has_shadow && self.may_lock && self.adoption.switches.is_marked(self.key()).await == Ok(true) {
            self.settle(entry, found, None);
            return Err(Reply::Error(NEEDS_UPSTREAM.into()));
        }

        let restricted = (!may_begin).then(|| self.code.without_beginning());
        let code = restricted.as_ref().unwrap_or(self.code);
        let served = self.adoption.locks.serve(code, self.adoption.max_ttl.ttl(), self.client).await;
        // After an unknown outcome the client may find that it holds the lock, so the entry stays.
        if !matches!(served, Err(Unserved::NoQuorum(_) | Unserved::Unrepeatable(_))) {
            self.settle(entry, found, served.as_ref().ok());
        }

        let Some(outcome) = on_primaries(self.code, served, self.adoption) else { return Ok(None) };
        if outcome.replies.is_err() || outcome.change == KeyChange::Release {
            return Ok(Some(outcome));
        }
        if !may_begin && outcome.change.ttl_ms().is_some() {
            self.adoption.switches.of(self.key()).for_each(Pattern::note_renewal);
        }

        if has_shadow && entry.is_some_and(|entry| entry.ends <= Instant::now()) && outcome.change.ttl_ms().is_some() {
            return Err(failure(TOO_SLOW, outcome.is_repeatable));
        }
        if !has_shadow
            && self
                .adoption
                .switches
                .is_marked(self.key())
                .await
                .map_err(|reason| failure(reason, outcome.is_repeatable))?
        {
            return Err(Reply::Error(NEEDS_UPSTREAM.into()));
        }
        Ok(Some(outcome))
    }

    /// Updates the shadow after the code has run on the primaries, or has had no effect.
    fn settle(&self, entry: Option<&Entry>, found: Found, served: Option<&Served>) {
        let own = entry.map_or(&[][..], |entry| entry.name.as_bytes());
        let change = served.map(|served| &served.evaluated.change);
        let grant = served.and_then(|served| served.grant.as_deref());
        let ended = grant.filter(|_| change == Some(&KeyChange::Release)).unwrap_or_default();

        // The margin covers the upstream's clock, and the way of the reply.
        let lasting = |ttl_ms: u64| Duration::from_millis(ttl_ms + ttl_ms / 100 + ADOPTED_ACQUIRE_MS);
        let added = change.and_then(KeyChange::ttl_ms).map(|ttl_ms| (grant.unwrap_or(b"unknown"), lasting(ttl_ms)));
        if matches!(found, Found::Lock(_)) || (own.is_empty() && ended.is_empty() && added.is_none()) {
            return;
        }

        let guard = Guard { added, dropped: [own, ended], checked: None, is_hash: self.code.uses_hash() };
        self.link.send(if found == Found::NoLock { guard.by_digest(self.key()) } else { guard.with_text(self.key()) });
    }

    /// Runs the code on a lock that the guard has found on the upstream, with this much time `left`.
    async fn continue_on_upstream(
        &self,
        left: Duration,
        on_free: OnFree,
        lacks_expiry: bool,
        is_other_database: bool,
    ) -> Placed {
        if !self.may_lock {
            return self.run_on_upstream(on_free).await;
        }

        // A holder on the primaries may have been granted the lock just before the mark.
        self.mark(left, lacks_expiry).await?;
        let is_free = self.is_free_on_primaries().await?;
        if !is_free && !is_other_database {
            // The tries outlast a take that an `RLOCK` has overtaken, and that is about to be undone.
            sleep(2 * NATIVE_ATTEMPT_TIME / PLACING_TRIES).await;
            return Ok(None);
        }

        // A free lock may not begin there beside a proxy without shadows.
        let may_begin = is_free && !self.has_unshadowed_company();
        self.run_on_upstream(if may_begin { on_free } else { OnFree::Skip }).await
    }

    /// Runs the code on the upstream, since the primaries have the pattern's locks of another `database`.
    async fn run_in_other_database(
        &self,
        database: u32,
        found: Found,
        lacks_expiry: bool,
    ) -> Result<KeyOutcome, Reply> {
        if found == Found::Unavailable {
            return Err(Reply::Error(NEEDS_UPSTREAM.into()));
        }

        // A record does not name its database, so it may be this client's, from before the claim.
        if self.has_unshadowed_company() || !self.reserve_upstream(lacks_expiry).await? {
            return Err(self.refuse(CommandError::AdoptedDatabase { key: shown(self.key()), database }));
        }
        if self.may_lock {
            self.adoption.report_other_database(self.key(), database);
        }
        self.begin_on_upstream(lacks_expiry).await
    }

    /// Runs the code on the upstream, where the guard has found no lock, after [`Self::reserve_upstream`].
    async fn begin_on_upstream(&self, lacks_expiry: bool) -> Result<KeyOutcome, Reply> {
        if lacks_expiry {
            self.adoption.report_missing_expiry(self.key());
        }
        if let Some(outcome) = self.run_on_upstream(OnFree::Run).await? {
            return Ok(outcome);
        }

        // The key is a shadow: another client is taking the lock on the primaries, or its entry is stale.
        if self.code.watch.is_some() && self.code.name == "exec" {
            return Err(Reply::NullArray);
        }
        let replies = self.code.replies_when_excluded(self.now_ms()).ok_or_else(|| self.not_run(MOVING))?;
        Ok(KeyOutcome::unchanged(Ok(replies)))
    }

    fn has_unshadowed_company(&self) -> bool {
        self.adoption.switches.of(self.key()).any(|pattern| pattern.company().adopts_without_shadows)
    }

    /// Returns whether a lock may begin on the upstream.
    async fn reserve_upstream(&self, lacks_expiry: bool) -> Result<bool, Reply> {
        // A refusal need not leave the long mark of a lock without an expiry.
        if lacks_expiry && !self.is_free_on_primaries().await? {
            return Ok(false);
        }
        if self.may_lock {
            self.mark(Duration::ZERO, lacks_expiry).await?;
        }
        self.is_free_on_primaries().await
    }

    /// Marks the lock's patterns for what is `left` of it and what the code may add.
    async fn mark(&self, left: Duration, lacks_expiry: bool) -> Result<(), Reply> {
        let added = if lacks_expiry { Duration::MAX } else { self.code.longest_ttl(self.now_ms()).max(self.max_ttl()) };
        let marks =
            self.adoption.switches.of(self.key()).map(|pattern| pattern.mark.extend(left.saturating_add(added)));
        try_join_all(marks).await.map(drop).map_err(|reason| self.not_run(reason))
    }

    async fn is_free_on_primaries(&self) -> Result<bool, Reply> {
        let read = LockCode::command("exists", self.code.resource.clone());
        match self.adoption.locks.serve(&read, self.adoption.max_ttl.ttl(), self.client).await {
            Ok(served) => Ok(served.evaluated.replies == [Reply::Integer(0)]),
            Err(Unserved::NoQuorum(reason) | Unserved::NotRun(reason)) => Err(self.not_run(reason)),
            Err(_) => Ok(false),
        }
    }

    /// Returns `None` if the key is a shadow, is free and to be skipped, or has been granted on the primaries meanwhile.
    async fn run_on_upstream(&self, on_free: OnFree) -> Placed {
        // A client that has sent EOF may still read, but must not keep its session for as long as the upstream hangs.
        let abandoned = async {
            self.client.wait_cancelled().await;
            sleep(UPSTREAM_HANG_TIME).await;
        };

        let reply = tokio::select! {
            biased;
            reply = self.link.ask(self.code.enclosed(on_free)) => reply,
            () = abandoned => None,
        };
        let reply = reply.ok_or(Reply::Error(LOST_UPSTREAM.into()))?;
        if reply.starts_with(b":") {
            return Ok(None);
        }

        self.adoption.counters.adopted_upstream_commands.increment();
        let elements = elements_of(&reply, self.adoption.limits.reply_nesting).unwrap_or_default();
        let [version, rest @ ..] = &elements[..] else {
            return Err(self.code.as_own_error(&reply).unwrap_or(Reply::Relayed(reply)));
        };

        self.code.observe_on_upstream(text_in(version));
        if self.code.is_aborted() {
            return Err(Reply::NullArray);
        }

        let [replies @ .., created] = rest else { return Err(Reply::NullArray) };
        if let Some(undoing) = self.code.undoing(text_in(created)) {
            let is_alone = self.outwait_native_attempt().await;
            if is_alone != Ok(true) {
                self.link.ask_promptly(undoing).await;
                return is_alone.map(|_| None);
            }
        }

        let decoded = |(index, reply): (usize, &Bytes)| {
            let own = integer_in(reply).map(Reply::Integer).or_else(|| self.code.outside_script(index, reply));
            own.unwrap_or_else(|| Reply::Relayed(reply.clone()))
        };
        Ok(Some(KeyOutcome::unchanged(Ok(replies.iter().enumerate().map(decoded).collect()))))
    }

    /// Returns whether the primaries lack the lock that has just begun on the upstream. An [`RLOCK`](super::native) may have
    /// written its records since they were read. It withdraws them, unless it has looked at the upstream too early.
    async fn outwait_native_attempt(&self) -> Result<bool, Reply> {
        let deadline = Instant::now() + NATIVE_ATTEMPT_TIME;
        while !self.is_free_on_primaries().await? {
            if Instant::now() >= deadline {
                return Ok(false);
            }
            sleep(UPSTREAM_LOCK_POLL / 10).await;
        }
        Ok(true)
    }

    fn refuse(&self, error: CommandError) -> Reply {
        self.adoption.report_refused(None, self.code.name, self.key(), &error);
        error.into()
    }

    fn not_run(&self, reason: impl std::fmt::Display) -> Reply {
        failure(reason, self.code.may_be_resent())
    }

    fn key(&self) -> &[u8] {
        self.code.resource.as_bytes()
    }

    fn now_ms(&self) -> Option<u64> {
        self.adoption.coordinator.wall_clock_ms()
    }

    fn max_ttl(&self) -> Duration {
        Duration::from_millis(self.adoption.max_ttl.ttl().as_millis())
    }
}

fn text_in(bulk: &[u8]) -> &[u8] {
    bulk.splitn(2, |byte| *byte == b'\n').nth(1).and_then(|text| text.strip_suffix(b"\r\n")).unwrap_or_default()
}

fn integer_in(reply: &[u8]) -> Option<i64> {
    parse_integer(reply.strip_prefix(b":")?.trim_ascii_end())
}
