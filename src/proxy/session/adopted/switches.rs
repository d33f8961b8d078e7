//! What this proxy knows about each pending pattern: whether its switch is set, and what setting it would break.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::probe::UpstreamProbe;
use crate::command::CommandError;
use crate::command::adopt::{Adopt, DryRun, LockCode, Refusals, SwitchChange, SwitchKeys, shown};
use crate::coordinator::Coordinator;
use crate::limits::{PEER_INTERVAL, RECONNECT_MAX, SWITCH_CHECK_TIME, UPSTREAM_HANG_TIME};
use crate::primary::MaxTtl;
use crate::protocol::Reply;

pub(crate) struct Switches {
    coordinator: Arc<Coordinator>,
    adopt: Arc<Adopt>,
    max_ttl: MaxTtl,
    patterns: HashMap<Bytes, Pending>,
    pub(super) upstream: UpstreamProbe,
    /// Whether the upstream has refused a switch key beside a lock, with `CROSSSLOT`.
    pub(in crate::session) has_slots: AtomicBool,
}

#[derive(Default)]
struct Pending {
    /// A switch stays set for this proxy, even if the servers lose it.
    is_set: AtomicBool,
    refusals: Mutex<Refusals>,
}

impl Pending {
    fn refusals(&self) -> MutexGuard<'_, Refusals> {
        self.refusals.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One proxy's findings for a pattern.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) is_switched: bool,
    pub(super) causes: BTreeSet<String>,
    /// See [`Refusals::names`].
    pub(super) names: Vec<(u64, u32)>,
    /// Why the proxy cannot grant a lock, or nothing.
    pub(super) failure: String,
}

impl Findings {
    pub(super) fn encode(&self) -> String {
        let causes: Vec<&str> = self.causes.iter().map(String::as_str).collect();
        let names: Vec<String> = self.names.iter().map(|(hash, database)| format!("{hash:x}:{database}")).collect();
        format!("{} {} {} {}", self.is_switched, causes.join(","), names.join(","), self.failure)
    }

    pub(super) fn parse(content: &[u8]) -> Option<Self> {
        let name = |text: &str| {
            let (hash, database) = text.split_once(':')?;
            u64::from_str_radix(hash, 16).ok().zip(database.parse().ok())
        };
        let mut fields = str::from_utf8(content).ok()?.splitn(4, ' ');
        Some(Self {
            is_switched: fields.next()?.parse().ok()?,
            causes: fields.next()?.split_terminator(',').map(str::to_owned).collect(),
            names: fields.next()?.split_terminator(',').map(name).collect::<Option<_>>()?,
            failure: fields.next()?.to_owned(),
        })
    }
}

impl Switches {
    pub(in crate::session) fn new(
        coordinator: &Arc<Coordinator>,
        adopt: &Arc<Adopt>,
        max_ttl: MaxTtl,
        upstream: UpstreamProbe,
    ) -> Arc<Self> {
        Arc::new(Self {
            coordinator: Arc::clone(coordinator),
            adopt: Arc::clone(adopt),
            max_ttl,
            patterns: adopt.pending_patterns().iter().map(|pattern| (pattern.clone(), Pending::default())).collect(),
            upstream,
            has_slots: AtomicBool::new(false),
        })
    }

    pub(in crate::session) fn request_for(&self, code: &LockCode, form: SwitchKeys) -> Vec<Bytes> {
        let key = code.resource.as_bytes();
        let known = self.of(key).position(|pending| pending.is_set.load(Ordering::Relaxed));
        code.for_upstream(&self.adopt.switches(key), known, form)
    }

    /// Remembers that the upstream has shown the switch of `key` with this number. Returns `None` if there is none.
    pub(super) fn note_set(&self, key: &[u8], number: i64) -> Option<()> {
        let index = usize::try_from(number).ok()?.checked_sub(1)?;
        self.of(key).nth(index).map(|pending| pending.is_set.store(true, Ordering::Relaxed))
    }

    /// Notes a finding for the patterns of `key`, if it is pending.
    pub(in crate::session) fn note(&self, key: &[u8], note: impl Fn(&mut Refusals)) {
        if self.adopt.is_pending(key) {
            self.of(key).for_each(|pending| note(&mut pending.refusals()));
        }
    }

    /// Notes a finding for every pending pattern.
    pub(in crate::session) fn note_all(&self, note: impl Fn(&[u8], &mut Refusals)) {
        self.patterns.iter().for_each(|(pattern, pending)| note(pattern, &mut pending.refusals()));
    }

    /// Returns what adoption would make of `code`, which has run on the upstream in this `state`.
    pub(super) fn dry_run(&self, code: &LockCode, state: &[u8]) -> Result<DryRun, CommandError> {
        let largest_ms = self.largest_ttl_ms();
        match code.dry_run(state, self.coordinator.wall_clock_ms())? {
            DryRun { ttl_ms: Some(ttl_ms), .. } if ttl_ms > largest_ms => {
                self.note(code.resource.as_bytes(), |refusals| refusals.note_ttl(ttl_ms));
                Err(CommandError::AdoptedTtl { command: code.name, largest_ms })
            }
            found => Ok(found),
        }
    }

    /// Reads the switches on the primaries, for as long as the proxy runs. It may have missed a roll call.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            sleep(if self.read_all().await { PEER_INTERVAL } else { RECONNECT_MAX }).await;
        }
    }

    /// Returns whether all switches could be read.
    pub(crate) async fn read_all(&self) -> bool {
        let reads = self.patterns.iter().map(|(pattern, pending)| self.read(pattern, pending));
        join_all(reads).await.iter().all(Result::is_ok)
    }

    async fn read(&self, pattern: &[u8], pending: &Pending) -> Result<(), String> {
        if !self.coordinator.has_primaries() {
            return Err(CommandError::NoPrimaries.to_string());
        }

        if !pending.is_set.load(Ordering::Relaxed) && self.coordinator.is_switched(pattern).await? {
            pending.is_set.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Runs at startup. It cannot refuse: a replaced upstream looks the same, and its locks are on the primaries.
    pub(crate) fn warn_of_set_switches(&self) {
        for (pattern, _) in self.patterns.iter().filter(|(_, pending)| pending.is_set.load(Ordering::Relaxed)) {
            tracing::warn!(
                pattern = shown(pattern),
                "a pending pattern is already switched: if that is another application's switch, or one that 0.7's \
                 `adopt clear` has left, a lock can have two holders until all clients use the proxies"
            );
        }
    }

    /// Reads the switch, and tries whether the primaries can grant.
    pub(super) async fn check(&self, pattern: &[u8]) -> Findings {
        let Some(pending) = self.patterns.get(pattern) else { return Findings::default() };
        let trial = timeout(SWITCH_CHECK_TIME, async {
            self.read(pattern, pending).await?;
            self.coordinator.check_can_grant().await
        });
        let trial = trial.await.unwrap_or_else(|_| Err(format!("no quorum has answered within {SWITCH_CHECK_TIME:?}")));

        let refusals = pending.refusals();
        Findings {
            is_switched: pending.is_set.load(Ordering::Relaxed),
            causes: refusals.causes(self.largest_ttl_ms()).map(str::to_owned).collect(),
            names: refusals.names().collect(),
            failure: trial.err().unwrap_or_default(),
        }
    }

    /// Repeats a change on the primaries, once the upstream has made it.
    pub(in crate::session) async fn change(&self, SwitchChange { pattern, is_set, upstream }: SwitchChange) -> Reply {
        let Ok(Some(reply)) = timeout(UPSTREAM_HANG_TIME, upstream.get()).await else {
            return Reply::Error("UPSTREAMDOWN a switch needs the upstream, and may have changed there".into());
        };
        if reply.starts_with(b"-") {
            return Reply::Relayed(reply);
        }

        let stored = match (is_set, self.coordinator.has_primaries()) {
            (true, true) => self.coordinator.set_switch(&pattern).await,
            (false, true) => self.coordinator.clear_switch(&pattern).await,
            (true, false) => Err(CommandError::NoPrimaries.to_string()),
            (false, false) => Ok(()),
        };
        stored.map_or_else(|reason| Reply::Error(reason.into()), |()| Reply::OK)
    }

    fn of<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = &'a Pending> {
        self.adopt.pending_patterns_of(key).filter_map(|pattern| self.patterns.get(pattern))
    }

    fn largest_ttl_ms(&self) -> u64 {
        self.coordinator.longest_adopted(self.max_ttl.ttl())
    }
}
