//! Keeps a pattern in one database, since a name is the same record on the primaries in all of them.
//!
//! The first database that locks *claims* the pattern with a flag, for as long as its locks may last. Those of the others live
//! on the upstream meanwhile.
//!
//! A claim ends twice `max_ttl_ms` after the database's last lock, plus the ttl of a long one. Without shadows, the other
//! databases' locks are refused.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use redlock_locks::adopted::{AdoptedLocks, FLAG_LABELS, Flag};
use redlock_locks::primary::MaxTtl;
use tokio::time::{Instant, sleep, timeout};

use crate::limits::CLAIM_PAUSE;

pub(super) struct Claim {
    locks: Arc<AdoptedLocks>,
    flag: Vec<u8>,
    max_ttl: MaxTtl,
    /// The database that has the claim, and its end.
    known: Mutex<Option<(u32, Instant)>>,
    learning: tokio::sync::Mutex<()>,
}

impl Claim {
    pub(super) fn new(locks: &Arc<AdoptedLocks>, pattern: &[u8], max_ttl: MaxTtl) -> Arc<Self> {
        let flag = [b"database:", pattern].concat();
        let (known, learning) = Default::default();
        Arc::new(Self { locks: Arc::clone(locks), flag, max_ttl, known, learning })
    }

    /// Fails with the database that has the claim, if that is another. A command that `may_lock` makes or extends the claim.
    pub(super) async fn check(self: &Arc<Self>, database: u32, may_lock: bool) -> Result<(), u32> {
        let database = database % FLAG_LABELS;
        let max_ttl = Duration::from_millis(self.max_ttl.ttl().as_millis());

        // Without a quorum, the command has its own way to wait.
        if self.known().is_none() {
            let learning = Box::pin(self.learn(may_lock.then_some(database), 2 * max_ttl));
            let _ = timeout(3 * self.locks.coordinator().answer_time() + CLAIM_PAUSE, learning).await;
        }

        let mut known = self.known();
        if let Some((other, _)) = known.filter(|(claimant, _)| *claimant != database) {
            return Err(other);
        }

        let is_ending = known.is_none_or(|(_, end)| end < Instant::now() + max_ttl * 3 / 2);
        if may_lock && is_ending {
            *known = Some((database, Instant::now() + 2 * max_ttl));
            tokio::spawn(self.locks.coordinator().clock().host(Arc::clone(self).extend(database, 2 * max_ttl)));
        }
        Ok(())
    }

    /// Makes the claim of `database` outlast a long lock. An error is the reason why the primaries have not decided.
    pub(super) async fn outlast(&self, database: u32, ttl: Duration) -> Result<(), String> {
        let database = database % FLAG_LABELS;
        let needed = ttl + self.max_ttl.ttl().as_duration();
        if self.known().is_some_and(|(claimant, end)| claimant != database || end >= Instant::now() + needed) {
            return Ok(());
        }

        let duration = needed + self.max_ttl.ttl().as_duration();
        self.locks.extend_flag(&self.flag, duration, database).await?;
        self.note(Flag { left: duration, label: database });
        Ok(())
    }

    /// Whether a long lock of the pattern may be held.
    pub(super) async fn is_for_long_lock(&self) -> bool {
        let usual = 2 * self.max_ttl.ttl().as_duration();
        self.read().await.is_ok_and(|flag| flag.is_some_and(|flag| flag.left > usual))
    }

    /// Reads the claim. If there is none, claims the pattern for `database`, and reads which of any rival claims has won, as in
    /// Fischer's algorithm.
    async fn learn(&self, database: Option<u32>, duration: Duration) -> Result<(), String> {
        let _turn = if database.is_some() { Some(self.learning.lock().await) } else { None };
        if self.known().is_some() {
            return Ok(());
        }

        let began = Instant::now();
        let Ok(flag) = timeout(self.locks.coordinator().answer_time(), self.read()).await else { return Ok(()) };
        let mut flag = flag?;
        if let (None, Some(database)) = (flag, database) {
            self.locks.extend_flag(&self.flag, duration, database).await?;
            sleep(began.elapsed().max(CLAIM_PAUSE)).await;
            flag = self.read().await?;
        }

        if let Some(flag) = flag {
            self.note(flag);
        }
        Ok(())
    }

    async fn extend(self: Arc<Self>, database: u32, duration: Duration) {
        let extended = match self.read().await {
            Ok(Some(flag)) if flag.label != database => return self.note(flag),
            Ok(_) => self.locks.extend_flag(&self.flag, duration, database).await,
            Err(reason) => Err(reason),
        };
        if extended.is_err() {
            *self.known() = None;
        }
    }

    async fn read(&self) -> Result<Option<Flag>, String> {
        self.locks.read_flag(&self.flag).await
    }

    fn note(&self, flag: Flag) {
        *self.known() = Some((flag.label, Instant::now() + flag.left));
    }

    fn known(&self) -> MutexGuard<'_, Option<(u32, Instant)>> {
        let mut known = self.known.lock();
        known.take_if(|(_, end)| *end <= Instant::now());
        known
    }
}
