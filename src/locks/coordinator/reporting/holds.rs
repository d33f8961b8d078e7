//! Tells the [statistics](super::lock_stats) and the [history](super::history) when holds begin, are renewed and end.
//!
//! Both are off by default. One flag guards both, so that they then cost a lock command one load. The
//! [grants](super::grants) are always noted.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::grants::KnownGrant;
use super::history::{End, Granted, Renewal, hold_id};
use super::lock_stats::LockStats;
use crate::adopt::holder_in;
use crate::coordinator::acquire::{Attempt, Decided};
use crate::coordinator::{AcquireRequest, ClientPresence, Coordinator};
use crate::entropy::date;
use crate::limits::HISTORY_SWEEP_INTERVAL;
use crate::lock::{Confirmed, FenceNumber, Moment, ReleaseVerdict, Resource, Token, Ttl, Validity};
use crate::set::refill::is_proxy_token_or_reader;

impl Coordinator {
    /// Starts to collect statistics for the locks whose names match `patterns`. Has no effect if there are no patterns,
    /// or if statistics are already being collected.
    pub fn collect_stats(&self, patterns: &[String]) {
        if !patterns.is_empty() {
            self.reporting.stats.get_or_init(|| Box::new(LockStats::new(patterns)));
            self.reporting.is_observed.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the statistics by lock name pattern, or `None` if no patterns are configured.
    pub fn stats(&self) -> Option<&LockStats> {
        self.reporting.stats.get().map(Box::as_ref)
    }

    /// Logs the history of the locks whose names match `patterns`, in place of earlier patterns.
    pub fn log_history(&self, patterns: &[String]) {
        self.reporting.history.set_patterns(patterns);
        self.reporting.is_observed.store(!patterns.is_empty() || self.stats().is_some(), Ordering::Relaxed);
    }

    /// Logs and forgets the holds that expire. Never returns.
    pub async fn run_history(self: Arc<Self>) {
        loop {
            tokio::time::sleep(HISTORY_SWEEP_INTERVAL).await;
            self.reporting.history.sweep(self.clock.now());
            self.reporting.grants.sweep(self.clock.now());
            self.reporting.unix_offset.store(0, Ordering::Relaxed);
        }
    }

    /// Logs when the remaining holds expire. Call it when the proxy has stopped serving clients.
    pub fn close_history(&self) {
        self.reporting.history.close(self.clock.now());
    }

    /// Returns the grant with this [ID](super::grants::grant_id), if this proxy has made or renewed it.
    pub fn known_grant(&self, id: u64) -> Option<KnownGrant> {
        self.reporting.grants.find(id)
    }

    /// Returns how long ago `token` was issued, to within a second, if it shows that.
    pub fn age_of_token(&self, token: &[u8]) -> Option<Duration> {
        date::age(token, self.unix_time()?).filter(|_| is_proxy_token_or_reader(token))
    }

    /// Returns the primaries' Unix time. Their clocks are read once between two sweeps, since every token needs it.
    pub(crate) fn unix_time(&self) -> Option<Duration> {
        let now = self.clock.now().as_micros();
        let mut offset = self.reporting.unix_offset.load(Ordering::Relaxed);
        if offset == 0 {
            offset = self.wall_clock_ms()?.saturating_mul(1_000).wrapping_sub(now);
            self.reporting.unix_offset.store(offset, Ordering::Relaxed);
        }
        Some(Duration::from_micros(now.wrapping_add(offset)))
    }

    pub(crate) fn is_observed(&self) -> bool {
        self.reporting.is_observed.load(Ordering::Relaxed)
    }

    /// Remembers when and to which client `attempt` is granted.
    pub(crate) fn note_grant(&self, attempt: &Attempt, client: &ClientPresence) {
        for key in attempt.keys() {
            let window = key.round.window;
            let expires_at = window.started.after(window.ttl.as_duration());
            self.remember(&key.resource, &attempt.token, client, Some(window.started), expires_at);
        }
    }

    /// Remembers the client that has just extended a lock, unless another is known.
    pub fn note_renewer(&self, resource: &Resource, token: &Token, ttl: Ttl, client: &ClientPresence) {
        self.remember(resource, token, client, None, self.clock.now().after(ttl.as_duration()));
    }

    fn remember(
        &self,
        resource: &Resource,
        token: &Token,
        client: &ClientPresence,
        granted_at: Option<Moment>,
        expires_at: Moment,
    ) {
        if let Some(client) = client.handle() {
            let grant = KnownGrant { granted_at, client };
            self.reporting.grants.insert(resource.as_bytes(), token.as_bytes(), grant, expires_at);
        }
    }

    /// Notes the outcome of a request for locks.
    #[cold]
    pub(crate) fn note_decision(&self, request: &AcquireRequest, decided: &Decided, client: &ClientPresence) {
        match (decided, self.stats()) {
            (Decided::Granted(attempt), stats) => {
                stats.inspect(|stats| stats.on_grant(request, attempt));
                self.log_grant(request, attempt, client);
            }
            (Decided::Held | Decided::Split(_), Some(stats)) => stats.on_refusal(&request.resources),
            _ => {}
        }
    }

    fn log_grant(&self, request: &AcquireRequest, attempt: &Attempt, client: &ClientPresence) {
        let token = &attempt.token;
        for key in attempt.keys() {
            let Some(name) = self.reporting.history.name(&key.resource, token.as_bytes()) else { continue };
            let client = client.identity();
            let window = key.round.window;
            let now = self.clock.now();
            if request.successor().is_some() {
                let mut replaced = key.round.replaced();
                replaced.sort_unstable();
                replaced.dedup();
                for previous in &replaced {
                    self.note_end(&key.resource, previous, End::TakenOver(&client));
                }
            }
            let grant = Granted {
                token,
                client: &client,
                fence: key.round.fence().map(FenceNumber::value),
                waited: Duration::from_millis(attempt.waited_ms.into()),
                validity_ms: window.validity(now).map_or(0, Validity::as_millis),
                expires_at: window.started.after(window.ttl.as_duration()),
            };
            self.reporting.history.begin(name, &grant, now);
        }
    }

    /// Notes that a grant was never delivered to its client.
    pub(crate) fn note_withdrawal(&self, resource: &Resource, token: &[u8]) {
        self.reporting.grants.remove(resource.as_bytes(), token);
        self.stats().inspect(|stats| stats.on_withdrawal(resource, token));
        self.note_end(resource, token, End::Abandoned);
    }

    /// Notes that a quorum has extended the lock named `resource` on the primaries.
    pub(crate) fn note_extension(&self, resource: &[u8], token: &[u8], confirmed: Confirmed) {
        self.note_renewal(resource, token, confirmed, Renewal::Extends);
    }

    /// Notes that the extension that began at `started` has found no quorum.
    pub(crate) fn note_failed_extension(&self, resource: &Resource, token: &[u8], started: Moment) {
        if let Some(name) = self.reporting.history.name(resource, token) {
            self.reporting.history.fail_renewal(&name, started);
        }
    }

    fn note_renewal(&self, resource: &[u8], token: &[u8], confirmed: Confirmed, renewal: Renewal) {
        let Confirmed { started, ttl } = confirmed;
        let until = started.after(ttl.as_duration());
        self.reporting.grants.extend(resource, token, until);
        if !self.is_observed() {
            return;
        }
        self.stats().inspect(|stats| stats.on_extension(resource, token, started, until));
        if let Some(name) =
            Resource::of_record(resource, usize::MAX).ok().and_then(|it| self.reporting.history.name(&it, token))
        {
            self.reporting.history.renew(name, confirmed, renewal, self.clock.now());
        }
    }

    /// Notes that a client has rewritten the record of an adopted lock from `old` to `new`, which may name another
    /// holder.
    pub(crate) fn note_rewrite(
        &self,
        resource: &Resource,
        (old, new): (&[u8], &Token),
        confirmed: Confirmed,
        client: &ClientPresence,
    ) {
        let has_new_holder = Token::value_in(old).map(holder_in) != Token::value_in(new.as_bytes()).map(holder_in);
        let expires_at = confirmed.started.after(confirmed.ttl.as_duration());
        self.remember(resource, new, client, has_new_holder.then_some(confirmed.started), expires_at);

        if self.is_observed()
            && let Some(name) = self.reporting.history.name(resource, new.as_bytes())
            && hold_id(old) != hold_id(new.as_bytes())
        {
            let client = client.identity();
            let now = self.clock.now();
            self.note_end(resource, old, End::TakenOver(&client));
            let validity_ms =
                self.window(confirmed.started, confirmed.ttl).validity(now).map_or(0, Validity::as_millis);
            let grant =
                Granted { token: new, client: &client, fence: None, waited: Duration::ZERO, validity_ms, expires_at };
            self.reporting.history.begin(name, &grant, now);
        }
        self.note_renewal(resource.as_bytes(), new.as_bytes(), confirmed, Renewal::Replaces);
    }

    /// Notes that the deletion of a lock's records, which began at `started`, has just ended with `verdict`.
    pub(crate) fn note_release(
        &self,
        resource: &Resource,
        token: &[u8],
        started: Moment,
        verdict: ReleaseVerdict,
        by: Releaser<'_>,
    ) {
        if verdict != ReleaseVerdict::NoQuorum {
            self.reporting.grants.remove(resource.as_bytes(), token);
        }
        if self.is_observed() {
            self.observe_release(resource, token, started, verdict, by);
        }
    }

    #[cold]
    fn observe_release(
        &self,
        resource: &Resource,
        token: &[u8],
        started: Moment,
        verdict: ReleaseVerdict,
        by: Releaser<'_>,
    ) {
        self.stats().inspect(|stats| stats.on_release(resource, token, verdict, self.clock.now()));
        let Some(name) = self.reporting.history.name(resource, token) else { return };
        let end = |end: End<'_>| self.reporting.history.end(&name, end, self.clock.now());
        match (verdict, by) {
            (ReleaseVerdict::NotHeld, _) => end(End::Lost("its records were gone when it was to be released")),
            (ReleaseVerdict::Released, Releaser::Holder) => end(End::Released(started)),
            // The holder has let go, even if its records remain for now.
            (ReleaseVerdict::NoQuorum, Releaser::Holder) => end(End::GivenUp(started)),
            (ReleaseVerdict::Released, Releaser::LockCode(client)) => end(End::Deleted(&client.identity())),
            (ReleaseVerdict::Released, Releaser::Other(client)) => end(End::Broken(&client.identity())),
            (ReleaseVerdict::NoQuorum, _) => {}
        }
    }

    /// Logs the end of a hold, if the history covers it.
    pub(crate) fn note_end(&self, resource: &Resource, token: &[u8], end: End<'_>) {
        if self.is_observed()
            && let Some(name) = self.reporting.history.name(resource, token)
        {
            self.reporting.history.end(&name, end, self.clock.now());
        }
    }
}

/// Who asked for a lock's records to be deleted.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Releaser<'a> {
    /// A client that has the token.
    Holder,
    /// A client that deleted an adopted lock, which need not be its holder.
    LockCode(&'a ClientPresence),
    /// A client that does not have the token.
    Other(&'a ClientPresence),
}
