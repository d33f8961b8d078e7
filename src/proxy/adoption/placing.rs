//! Runs the code of one lock where that lock lives, by performing the steps of a [`Placing`].
//!
//! After the code has run on the primaries, its command's entry in the shadow becomes the grant's, or is dropped. A release drops its
//! grant's entry. The simulation's worlds with an upstream check all this against one Redis.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::Duration;

use redlock_adopt::{Guard, KeyChange, LockCode, Purpose, Take, shown};
use redlock_core::adoption::{Entry, Found, Home, OnFree, Placing, Reach, Seen, Stage, Step};
use redlock_core::lock::Ttl;
use redlock_locks::adopted::{Served, Unserved};
use redlock_locks::coordinator::ClientPresence;
use redlock_resp::Reply;
use tokio::time::{Instant, sleep, timeout};

use super::Adoption;
use super::enclosed::{self, has_record};
use super::guard::{self, NO_ANSWER, Unguarded};
use super::outcome::{KeyOutcome, failure, on_primaries};
use super::patterns::Known;
use crate::command::CommandError;
use crate::limits::{ADOPTED_ACQUIRE_MS, ADOPTED_MARGIN_MAX_MS, ANNOUNCEMENT_TIME, DRIFT_SPAN, WATCHDOG_GUARD_TIME};
use crate::relay::client::UpstreamLink;

const MOVING: &str = "the command was not run, because the lock kept moving between the upstream and the primaries";
const UNANNOUNCED: &str = "the command was not run, because no quorum has stored its pattern yet";
const TOO_SLOW: &str = "the command has outlasted its lock's shadow on the upstream";
const UPSTREAM_IS_PRIMARY: &str = "REFUSED the upstream is one of the primaries, so an adopted lock and its shadow would be one \
    key: give it a server of its own, or set `adopt_shadows: false`";

/// The entry of the grants whose ID is unknown. Nothing drops it.
const UNKNOWN_GRANT: &[u8] = b"unknown";

/// A step ends the command, or shows something. An error is the client's reply.
type Stepped = Result<ControlFlow<KeyOutcome, Seen>, Reply>;

/// One run of a lock's code.
pub(super) struct Run<'a> {
    code: &'a LockCode,
    link: &'a UpstreamLink,
    adoption: &'a Adoption,
    client: &'a Arc<ClientPresence>,
    known: Arc<Known>,
    may_lock: bool,
    /// `None` unless the code takes a free lock.
    take: Option<Take>,
    /// The database that has claimed one of the lock's patterns, if that is not the client's.
    claimant: Option<u32>,
    /// The name of the command's entry in the shadow, and its end.
    entry: Option<(String, Instant)>,
    /// Whether a full upstream may only have prolonged the shadow, which does not suffice for a new lock.
    may_lack_entry: bool,
    is_watchdog: bool,
    /// The longest ttl that the command's entry and its patterns' claims outlast.
    covered: Ttl,
}

impl<'a> Run<'a> {
    pub(super) fn new(
        code: &'a LockCode,
        link: &'a UpstreamLink,
        adoption: &'a Adoption,
        client: &'a Arc<ClientPresence>,
    ) -> Self {
        let take = code.take_of_free_lock(adoption.coordinator.wall_clock_ms());
        Self {
            code,
            link,
            adoption,
            client,
            known: adoption.patterns.known(),
            may_lock: take.is_some() || code.may_lock(),
            take,
            claimant: None,
            entry: None,
            may_lack_entry: false,
            is_watchdog: false,
            covered: adoption.max_ttl.ttl().min(adoption.max_ttl.long()),
        }
    }

    /// Lets the code prolong its lock on the primaries without the guard's answer, since Redisson would not tell the holder of a
    /// failure.
    pub(super) fn for_watchdog(self) -> Self {
        Self { is_watchdog: true, ..self }
    }

    pub(super) async fn serve(mut self) -> KeyOutcome {
        // A follower claims a pattern only once it has served one of its locks.
        self.claimant = self.check_claims(self.may_lock && self.stage() > Stage::Followed).await;
        let served = if self.code.has_shadow { self.place().await } else { self.serve_unshadowed().await };

        served.unwrap_or_else(|reply| {
            // The client may have pipelined its transaction already.
            self.code.watch.iter().for_each(|watch| watch.mark_changed());
            KeyOutcome::unchanged(Err(reply))
        })
    }

    async fn serve_unshadowed(&mut self) -> Result<KeyOutcome, Reply> {
        if self.claimant.is_some() {
            return Err(self.refuse());
        }

        loop {
            let home = self.home();
            let reach = if home == Home::Primaries { Reach::Begin } else { Reach::Prolong };
            let served = self.try_on_primaries(reach).await;
            if self.cover_long_lock(&served).await? {
                continue;
            }
            match on_primaries(self.code, served, self.adoption) {
                Break(outcome) => return Ok(outcome),
                Continue(_) if home == Home::Announcing => Box::pin(self.await_announcement()).await?,
                Continue(_) => return Err(self.refuse()),
            }
        }
    }

    async fn place(&mut self) -> Result<KeyOutcome, Reply> {
        if self.adoption.upstream.is_a_primary() {
            return Err(Reply::Error(UPSTREAM_IS_PRIMARY.into()));
        }

        let usual_entry = match (self.take.is_some(), self.may_lock) {
            (true, _) if self.is_try() => Entry::IfFree,
            (true, _) => Entry::Always,
            (false, true) => Entry::IfShadow,
            (false, false) => Entry::None,
        };
        let mut placing = Placing::new(usual_entry, self.claimant.is_some());
        let mut seen = Seen::Nothing;
        loop {
            let stepped = match placing.next(seen, self.home()) {
                Step::Guard(entry) => self.guard(entry, seen == Seen::Needs(Reach::Prolong)).await?,
                Step::Primaries(reach) => self.run_on_primaries(reach).await?,
                Step::Upstream(on_free) => Box::pin(self.run_on_upstream(on_free)).await?,
                Step::ReadRecord => Continue(Seen::Record {
                    exists: Box::pin(has_record(self.code, self.adoption, self.client)).await?,
                }),
                Step::AwaitAnnouncement => {
                    Box::pin(self.await_announcement()).await.map(|()| Continue(Seen::Nothing))?
                }
                Step::Pause => {
                    sleep(self.adoption.coordinator.answer_time() / 20).await;
                    Continue(Seen::Nothing)
                }
                Step::Exclude => return self.exclude(),
                Step::Refuse => return Err(self.refuse()),
                Step::GiveUp => return Err(self.not_run(MOVING)),
            };
            match stepped {
                Break(outcome) => return Ok(outcome),
                Continue(next) => seen = next,
            }
        }
    }

    fn home(&self) -> Home {
        // A lock without an expiry can live only on the upstream.
        let needs_upstream = self.take == Some(Take::WithoutExpiry) || self.claimant.is_some();
        let is_unshadowed = self.known.of(self.key()).any(|pattern| pattern.usage.lock().has_unshadowed_proxy());

        match self.stage() {
            _ if self.code.has_shadow && !self.known.is_own(self.key()) => Home::Unadopted,
            _ if needs_upstream && is_unshadowed => Home::Nowhere,
            _ if needs_upstream => Home::Upstream,
            Stage::Announcing => Home::Announcing,
            Stage::Relayed | Stage::Followed if !is_unshadowed => Home::Upstream,
            _ => Home::Primaries,
        }
    }

    /// `is_held` means that the primaries have shown a lock which the code prolongs.
    async fn guard(&mut self, entry: Entry, is_held: bool) -> Stepped {
        let name = format!("c{:x}", self.adoption.coordinator.entropy().jitter());
        let ends = Instant::now() + self.entry_time();
        let purpose = match entry {
            Entry::None | Entry::IfFree if self.is_try() => Purpose::Try,
            Entry::IfShadow => Purpose::Renew,
            _ if self.take.is_some() && !is_held => Purpose::Take,
            _ => Purpose::Keep,
        };

        let added = (entry != Entry::None).then_some((name.as_bytes(), self.entry_time()));
        let guard =
            Guard { added, purpose, checked: Some(self.code), is_hash: self.code.uses_hash(), ..Guard::default() };
        let call = guard::call(guard, self.key(), self.link, self.client);
        let silence = |_| Err(Unguarded::Unavailable(Reply::Error(NO_ANSWER.into())));
        let found = if self.is_watchdog {
            timeout(WATCHDOG_GUARD_TIME, call).await.unwrap_or_else(silence)
        } else {
            call.await
        };

        self.entry = matches!(found, Ok(Found::Entered) | Err(_)).then_some((name, ends));
        self.may_lack_entry = purpose == Purpose::Keep && self.take.is_some();
        match found {
            Ok(found) => Ok(Continue(Seen::Guard(found))),
            Err(Unguarded::Unavailable(reply)) if self.is_watchdog && self.claimant.is_none() => {
                // The lock may live on the upstream, so only a renewal is a result.
                let (entry, covered) = (self.entry.clone(), self.covered);
                let mut stepped = Box::pin(self.run_on_primaries(Reach::Prolong)).await?;
                if self.covered > covered {
                    self.entry = entry;
                    stepped = Box::pin(self.run_on_primaries(Reach::Prolong)).await?;
                }
                stepped.break_value().filter(|outcome| outcome.change != KeyChange::Nothing).map(Break).ok_or(reply)
            }
            Err(Unguarded::Unavailable(reply)) => Err(reply),
            Err(Unguarded::Denied(error)) => {
                let error = self.known.qualify(self.key(), error);
                self.adoption.report_refused(None, "eval", self.key(), &error);
                Err(error.into())
            }
        }
    }

    async fn run_on_primaries(&mut self, reach: Reach) -> Stepped {
        let reach = if self.may_lack_entry { reach.min(Reach::Prolong) } else { reach };
        let served = self.try_on_primaries(reach).await;
        let (name, ends) = self.entry.take().unzip();
        self.settle(name.as_deref(), &served);
        if self.cover_long_lock(&served).await? {
            return Ok(Continue(Seen::Needs(reach)));
        }

        let outcome = match on_primaries(self.code, served, self.adoption) {
            Break(outcome) if outcome.change.ttl_ms().is_some() => outcome,
            stepped => return Ok(stepped.map_continue(Seen::Needs)),
        };
        if self.stage() <= Stage::Followed {
            self.known.of(self.key()).for_each(|pattern| pattern.usage.lock().note_prolonged());
            self.check_claims(true).await;
        }

        if ends.is_none_or(|ends| ends <= Instant::now()) {
            return Err(failure(TOO_SLOW, outcome.is_repeatable));
        }
        Ok(Break(outcome))
    }

    async fn try_on_primaries(&self, reach: Reach) -> Result<Served, Unserved> {
        self.adoption.locks.serve(&self.code.within(reach), self.covered, self.client).await
    }

    /// If the code has stopped because it asks for a long ttl, claims its patterns for that time, and returns true. It must then
    /// run again, with an entry that lasts as long. Only running it shows its ttl.
    async fn cover_long_lock(&mut self, served: &Result<Served, Unserved>) -> Result<bool, Reply> {
        let Err(Unserved::Refused(CommandError::AdoptedTtl { asked_ms, .. })) = *served else { return Ok(false) };
        let max_long_ttl = self.adoption.max_ttl.long();
        if self.covered >= max_long_ttl {
            return Ok(false);
        }

        self.covered = Ttl::clamped(asked_ms).min(max_long_ttl);
        for pattern in self.known.of(self.key()).filter(|_| asked_ms <= max_long_ttl.as_millis()) {
            let claimed = Box::pin(pattern.claim.outlast(self.link.database, self.covered.as_duration())).await;
            claimed.map_err(|reason| self.not_run(reason))?;
        }
        Ok(true)
    }

    /// Updates the shadow after the code has run on the primaries, or has had no effect.
    fn settle(&self, entry: Option<&str>, served: &Result<Served, Unserved>) {
        // The margin covers the upstream's clock, and the way of the reply.
        let lasting = |ttl_ms: u64| {
            Duration::from_millis(ttl_ms + ADOPTED_ACQUIRE_MS) + Duration::from_millis(ttl_ms).min(DRIFT_SPAN) / 100
        };
        let (added, ended) = match served {
            Ok(Served { evaluated, grant, .. }) => {
                let grant = grant.as_deref().unwrap_or(UNKNOWN_GRANT);
                let is_ended = evaluated.change == KeyChange::Release && grant != UNKNOWN_GRANT;
                (evaluated.change.ttl_ms().map(|ttl_ms| (grant, lasting(ttl_ms))), is_ended.then_some(grant))
            }
            // The client may yet find that it holds the lock. All such commands share one entry.
            Err(Unserved::NoQuorum(_) | Unserved::Unrepeatable(_)) => {
                (entry.map(|_| (UNKNOWN_GRANT, self.entry_time())), None)
            }
            Err(_) => (None, None),
        };

        if entry.is_some() || ended.is_some() || added.is_some() {
            let dropped = [entry.map(str::as_bytes), ended].map(Option::unwrap_or_default);
            let guard = Guard { added, dropped, is_hash: self.code.uses_hash(), ..Guard::default() };
            // The watchdog may have gone on without an upstream, whose successor lacks the script.
            self.link.send(if self.is_watchdog { guard.with_text(self.key()) } else { guard.by_digest(self.key()) });
        }
    }

    async fn run_on_upstream(&self, on_free: OnFree) -> Stepped {
        self.known.note_met(self.key());
        match self.claimant {
            _ if on_free == OnFree::Skip || self.take.is_none() => {}
            Some(database) => self.adoption.report_other_database(self.key(), database),
            None if self.take == Some(Take::WithoutExpiry) => self.adoption.report_missing_expiry(self.key()),
            None => {}
        }
        Ok(enclosed::run(self.code, on_free, self.home(), self.link, self.adoption, self.client)
            .await?
            .map_or(Continue(Seen::Skipped(on_free)), Break))
    }

    async fn await_announcement(&self) -> Result<(), Reply> {
        self.adoption.patterns.outdate();
        timeout(ANNOUNCEMENT_TIME, self.adoption.patterns.announced()).await.map_err(|_| self.not_run(UNANNOUNCED))
    }

    /// Returns the database that has claimed one of the lock's patterns, if that is not the client's.
    async fn check_claims(&self, may_lock: bool) -> Option<u32> {
        for pattern in self.known.of(self.key()) {
            if let Err(database) = pattern.claim.check(self.link.database, may_lock).await {
                return Some(database);
            }
        }
        None
    }

    /// Answers for a key that is a shadow although the primaries lack the lock: another client is taking it, or its entry is stale.
    fn exclude(&self) -> Result<KeyOutcome, Reply> {
        if self.code.watch.is_some() && self.code.name == "exec" {
            return Err(Reply::NullArray);
        }
        let replies = self.code.replies_when_excluded(self.now_ms()).ok_or_else(|| self.not_run(MOVING))?;
        Ok(KeyOutcome::unchanged(Ok(replies)))
    }

    /// Returns the error for a lock that could live only on the upstream, and cannot.
    fn refuse(&self) -> Reply {
        let error = match self.claimant {
            Some(database) => CommandError::AdoptedDatabase { key: shown(self.key()), database },
            None => CommandError::AdoptedNoExpiry(shown(self.key())),
        };
        let error = self.known.qualify(self.key(), error);
        self.adoption.report_refused(None, self.code.name, self.key(), &error);
        error.into()
    }

    /// Whether the code takes a free lock, and cannot end a held one.
    fn is_try(&self) -> bool {
        self.take.is_some() && !self.code.may_delete()
    }

    /// A command's entry outlasts the lock even if the proxy fails right after its reply.
    fn entry_time(&self) -> Duration {
        Duration::from_millis(self.covered.as_millis() + ADOPTED_MARGIN_MAX_MS)
    }

    fn not_run(&self, reason: impl std::fmt::Display) -> Reply {
        failure(reason, self.code.may_be_resent())
    }

    fn stage(&self) -> Stage {
        self.known.stage_of(self.key())
    }

    fn key(&self) -> &'a [u8] {
        self.code.resource.as_bytes()
    }

    fn now_ms(&self) -> Option<u64> {
        self.adoption.coordinator.wall_clock_ms()
    }
}
