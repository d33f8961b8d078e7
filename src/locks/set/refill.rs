//! Refill: copies lock records from the other members to a primary that has lost data (the *target*), so that it can
//! vote again without waiting for those locks to expire.
//!
//! A lock needs a copy on that primary only if the primary's vote counted towards it before the loss. The *sources* are
//! other members, of which at least one has also voted for any such lock. They have stored the primary's new
//! incarnation before they are read, so a vote that a source casts later voids the lost one.
//!
//! 1. *Wait*. Meanwhile count the locks, and check that every key on the primary and the sources is [in
//!    scope](RefillScope). The later steps check each key again before they touch it.
//! 2. *Sweep*: delete the records that are on the primary but on [no source](leftovers).
//! 3. *Copy*: read every key of any source from all sources, and write the value that they [agree](agreed) on. Retry
//!    keys on which they disagree. Sweep each copy shortly afterwards, since a release may have overtaken it. Copy
//!    every source's tombstones too.
//! 4. *Mark* the primary as sound, with the age of its youngest source.
//!
//! If too few members are sound, an intact one gets no copies, but keeps its own records: see `resume`.
//!
//! Every write first compares the primary's marker. So any number of proxies may refill concurrently, pause at any
//! point and resume an hour later; the claim stored on the primary only avoids duplicate work. If a refill cannot
//! complete, the quarantine still ends after its full length, and the target gets `partial` copies. One that is still
//! copying then goes on.
//!
//! This module does no I/O: `servers` sends the requests.
//!
//! A refill uses connections of its own, so that its large replies do not delay lock operations. It falls back to a
//! link if new connections fail, or reach another server.
//!
//! # What a refill can leave behind
//!
//! - A record that a crashed or partitioned proxy did not remove is copied. If a majority then has it, the lock stays
//!   taken until it expires, and its token can extend it.
//! - For an adopted lock that only some sources have, the target gets a blocker. A copy could put a released lock on a
//!   quorum again. If less than a majority has the lock, it is rescued when it is next used.
//! - If the sources show different holders for 5 s, the refill writes a key blocker, which stands for all of them.
//!   `RLOCKS` lists both holders, and neither can renew.
//! - In a lock's last five minutes, each refill may delay its expiry by `clock_drift_factor` of the remaining time. That
//!   never raises the time above about `max_ttl_ms`.
//!
//! # Why a refill is safe
//!
//! The refilled member, P, needs a record only for a validity of which it was a granter before its loss. The *sources*,
//! the members that the refill reads, are sound. They are a majority of all members, or the other member of two. So at
//! least one source, S, is a granter too. S stores P's new incarnation before it is read, which leaves two cases:
//!
//! - S voted before it stored the incarnation. By the induction it refuses rivals until the validity ends. It is sound,
//!   so it does so by a record, which every read finds. P gets a copy or a blocker that lasts as long.
//! - S voted afterwards. Its reply reveals P's loss, which voids the round, so no such validity exists. If S has lost
//!   its own data in between, it has either learned P's incarnation again from a majority, or waited out that validity.
//!
//! The same two cases cover a replaced server that keeps voting for P. They also show that P may delete a record whose
//! owner no source has. Every write to P first compares its marker, so a paused proxy cannot write after the refill has
//! ended, or after another loss.

mod calls;
mod census;
mod dispute;
mod dry_run;
mod names;
mod paging;
mod partial;
mod resume;
pub(super) mod scope;
pub(super) mod servers;
pub(super) mod veto;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::mem::discriminant;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{try_join, try_join_all, try_join4};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

pub(crate) use self::census::Census;
use self::dispute::{Dispute, as_blockers, as_key_blocker, may_succeed};
use self::names::ScannedNames;
use self::paging::Scan;
use self::partial::Retries;
pub use self::scope::RefillScope;
pub(crate) use self::scope::is_proxy_token;
pub use self::scope::is_proxy_token_or_reader;
use self::scope::{are_readers, may_be_lock};
use self::servers::RefillWire;
use self::veto::VETO_KEY;
use crate::backoff::Backoff;
use crate::clock::Clock;
use crate::limits::{
    DRIFT_MARGIN_MS, DRIFT_SPAN, REFILL_BLOCKER_DELAY, REFILL_COUNT_PAUSE, REFILL_DISPUTES, REFILL_PAUSE_LONGEST,
    REFILL_POLL, REFILL_READERS_PER_EDIT, REFILL_RETRY_FIRST, REFILL_RETRY_MAX, REFILL_SWEEP_DELAY, REFILL_SWEEPS,
    REFILL_TIME_PER_LOCK, REFILL_WRITE_BATCH, RESUME_RETRIES,
};
use crate::lock::{
    AdoptedRecord, DeleteReason, Drift, FENCE_PREFIX, KEY_BLOCKER, Moment, NodeId, PERMIT_PREFIX, RESERVED_PREFIX,
    Resource, SafetyBounds, Sharer,
};
use crate::primary::members::{Members, Promise, RefillKind};
use crate::primary::own_keys::{GUARD_PREFIX, MARKER_KEY, TOMBSTONE};
use crate::primary::{Marker, NoVoteReason, RefillOrder};

/// Holds one proxy's claim on a refill, so that others do not duplicate the work.
pub(crate) const CLAIM_KEY: &[u8] = b"redlock-proxy:refill";

/// The result of one step of a refill.
pub type Refilled<T> = Result<T, RefillError>;

/// The content of one key on one primary. Times are remaining milliseconds, since the servers' clocks differ.
#[derive(Clone, PartialEq, Eq, Hash)]
pub enum Stored {
    Nothing,
    /// The key holds application data and cannot be a lock: it has no expiry, or is a string too long for a token.
    Data,
    Text(Bytes, u64),
    /// A shared lock: each holder's token with its ttl, in the order of the tokens, and then the ttl of the key.
    Set(Vec<(Bytes, u64)>, u64),
    /// A key of another type.
    Other(u64),
}

/// A change to one key on the target. Times are ttls in milliseconds.
#[derive(Clone, PartialEq, Eq, Hash)]
pub enum Edit {
    /// Sets an exclusive lock's key to this value and ttl. A different value is overwritten, since it may belong to an
    /// attempt that fails and deletes its records. If the value is already there, the later expiry is kept.
    Put(Bytes, u64),
    /// Adds this token, with this ttl, to the holders of a shared lock, replacing an exclusive holder if there is one.
    PutReader(Bytes, u64),
    /// Like `Put`, but it leaves any other value alone.
    Offer(Bytes, u64),
    /// Like `PutReader`, but it leaves any other kind of holder alone.
    OfferReader(Bytes, u64),
    /// Gives an existing string at least this ttl, whatever its value is by now.
    Prolong(u64),
    /// Likewise for this reader, unless it has left.
    ProlongReader(Bytes, u64),
    /// Sets a fencing counter to this number, with this ttl, unless the stored number is higher.
    Raise(u64, u64),
    /// Sets the Paxos state for the next membership change, without an expiry.
    Promise(Bytes),
    /// Deletes the key if it has this value.
    Delete(Bytes, DeleteReason),
    DeleteReader(Bytes, DeleteReason),
}

/// The progress of a refill, or the reason why it is not running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RefillStatus {
    Running(RefillProgress),
    Blocked(RefillError),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RefillProgress {
    pub copied: u64,
    /// Number of locks found so far that must be copied; never less than the number copied.
    pub locks: u64,
    /// Number of keys that cannot be copied yet, because the sources keep reporting different values for them.
    pub disputed: u64,
    /// Estimated time until the primary votes.
    pub left: Duration,
}

/// Why a primary is not being refilled.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RefillError {
    #[error("refill is off")]
    Off,
    /// Another proxy has `refill: off`, and has written the veto with this key.
    #[error(
        "refill is off for the whole set; to allow it, remove refill: off from all proxies, then delete {0} on every primary"
    )]
    Vetoed(String),
    /// Only the log shows the name of the key, which may be a secret such as a session id.
    #[error(
        "{0} has a key that cannot be shown to be a lock; move other data away or use a key_prefix for locks alone, \
                 or set refill: on if all keys are locks"
    )]
    UnprovenKey(String, Bytes),
    #[error("a primary is also the upstream")]
    Upstream,
    /// A refill could overwrite that set's locks.
    #[error("the key_prefix of another set on it begins with this one's")]
    InnerSet,
    #[error("it takes {1} others that vote, and there are {0}")]
    FewSources(usize, usize),
    #[error("more than {REFILL_DISPUTES} keys differ between the others, or are of other types")]
    Disputes,
    #[error("a proxy that reaches too few members needs its grace period")]
    GraceNeeded,
    #[error("a primary has changed meanwhile")]
    Changed,
    #[error("another proxy does it")]
    Claimed(RefillProgress),
    #[error("{0}: {1}")]
    Failed(String, NoVoteReason),
}

/// Runs one proxy's refills.
#[derive(Debug)]
pub struct Refiller {
    pub(super) set: RefillWire,
    clock: Clock,
    drift: Drift,
    scope: RefillScope,
    /// How long to wait for lock attempts in flight to end before copying (`refill_wait_ms`).
    pub(super) wait: Duration,
}

/// One attempt at a refill. It reads from the same sources throughout.
struct Attempt<'a> {
    refiller: &'a Refiller,
    node: NodeId,
    order: RefillOrder,
    progress: RefillProgress,
    /// When copying may start, and afterwards when the target may vote. The lock attempts that were in flight at the
    /// data loss must end first, because Redlock libraries know no incarnations, and would still count the lost vote.
    begins: Moment,
    next_claim: Mutex<Moment>,
    /// Batches of copied locks, each with the time at which to sweep it.
    unswept: VecDeque<(Moment, Vec<(Bytes, Edit)>)>,
    /// Keys whose token may be outdated on the target, because a source has a different token of the same owner.
    outdated: Vec<Bytes>,
    /// Whether a dispute has outlasted the requests in flight, so that an adopted lock gets its [blocker](as_blockers).
    writes_blockers: bool,
    /// Whether the disagreement has outlasted every attempt, so that any other disputed key gets a [`KEY_BLOCKER`].
    blocks_keys: bool,
}

/// The result of comparing some keys across the sources: what to copy, what they disagree on, and what is still unread.
#[derive(Default)]
struct Compared {
    /// The writes that copy the keys on which all sources agree.
    edits: Vec<(Bytes, Edit)>,
    disputes: Disputes,
    /// The keys that a source did not reach within its work limit.
    unread: Vec<Bytes>,
}

type Disputes = BTreeMap<Bytes, Dispute>;

/// A candidate for deletion on the target: a lock that it has, but that none of the sources checked so far has. For a
/// shared lock, it lists only the holders not yet found on a source.
struct Leftover {
    name: Bytes,
    own: Stored,
    /// Whether a source has another token of the same owner. The lock is then rechecked instead of deleted.
    is_outdated: bool,
}

impl Refiller {
    /// Refills its primary whenever it has lost data. Never returns.
    pub async fn run(&self) {
        let mut retries = Retries::default();
        loop {
            self.refill_while_quarantined(&mut retries).await;
            self.set.show(None);
            self.copy_partially(&mut retries).await;
            self.set.order_changed().await;
        }
    }

    async fn refill_while_quarantined(&self, retries: &mut Retries) {
        let mut backoff = Backoff::between(REFILL_POLL, REFILL_RETRY_MAX);
        let mut failures = 0_usize;
        let mut unproven = None;
        // A shorter quarantine ends before a refill could begin.
        while let Some(order) = self.set.order().filter(|order| order.quarantine > self.wait) {
            let began = self.clock.now();
            let wait_ends = order.since.after(self.wait);
            let marker = order.marker.clone();
            let is_urgent = order.kind == RefillKind::Resume && failures < RESUME_RETRIES;
            let Err(error) = Box::pin(self.refill(order, failures, unproven.take())).await else { return };
            // Another proxy may have the permissions, the configuration or the connectivity that this one lacks.
            self.set.release_claim(&marker).await;
            match error {
                RefillError::Changed => self.set.order_changed().await,
                RefillError::Claimed(progress) => {
                    self.set.show(Some(RefillStatus::Running(progress)));
                    self.set.order_changed().await;
                }
                few @ RefillError::FewSources(..) => {
                    // Right after a loss this is normal: the sources have yet to store the new incarnation.
                    if began >= wait_ends {
                        self.set.show(Some(RefillStatus::Blocked(few)));
                        self.copy_partially(retries).await;
                    }
                    self.set.order_changed().await;
                }
                // No lock is granted meanwhile, and the next attempt can do without a member that has gone.
                RefillError::Failed(..) if is_urgent => {
                    failures += 1;
                    sleep(REFILL_RETRY_FIRST).await;
                }
                error => {
                    if let RefillError::UnprovenKey(_, name) = &error {
                        unproven = Some(name.clone());
                    }
                    self.set.show(Some(RefillStatus::Blocked(error)));
                    self.copy_partially(retries).await;
                    failures = failures.wrapping_add(1);
                    // Pause for about as long as the attempt worked, so that repeated failures load the servers only
                    // half of the time.
                    let worked = self.clock.now().since(began.max(wait_ends));
                    self.pause(worked.clamp(backoff.next_delay(), REFILL_PAUSE_LONGEST)).await;
                }
            }
        }
    }

    /// Waits for `time`, or until the quarantine is over: the target's vote may then wait for a partial copy.
    async fn pause(&self, time: Duration) {
        let is_over = async {
            while self.set.order().is_some() {
                self.set.order_changed().await;
            }
        };
        let _ = timeout(time, is_over).await;
    }

    /// Makes one attempt. `failures` counts earlier ones, and rotates the choice of sources. `unproven` is the key that
    /// stopped the previous one; checking it first saves scanning the servers again.
    async fn refill(&self, mut order: RefillOrder, failures: usize, unproven: Option<Bytes>) -> Refilled<()> {
        let voting = order.sources.len();
        let needed = order.needed.max(1);
        if voting < needed {
            return Err(RefillError::FewSources(voting, needed));
        }

        let _hurry = self.set.hurry();
        let node = self.set.node;
        let members: Vec<NodeId> = [node].into_iter().chain(order.sources.iter().map(|(source, _)| *source)).collect();
        if order.kind == RefillKind::Prepare {
            return self.prepare(&order, &members).await;
        }
        order.sources.rotate_left(failures % voting);
        order.sources.truncate(needed);
        let now = self.clock.now();
        let mut attempt = Attempt {
            refiller: self,
            node,
            begins: order.since.after(self.wait).max(now),
            order,
            progress: RefillProgress::default(),
            next_claim: now.into(),
            unswept: VecDeque::new(),
            outdated: Vec::new(),
            writes_blockers: false,
            blocks_keys: false,
        };

        // Check before claiming: a claim would block another proxy that is allowed to refill.
        self.set.check_vetoes(&members).await?;
        attempt.require_locks(unproven.as_slice()).await?;
        if attempt.order.kind == RefillKind::Resume {
            attempt.resume(&members).await?;
        } else {
            attempt.copy_from_sources(&members).await?;
        }
        self.set.check_vetoes(&members).await?;
        attempt.check_order()?;
        self.set.mark(&attempt.order).await
    }

    /// Has the target marked anew, unless its refill would then fail. The next attempt copies.
    async fn prepare(&self, order: &RefillOrder, members: &[NodeId]) -> Refilled<()> {
        if order.marker.is_in_grace {
            self.set.check_grace_unneeded().await?;
            self.rehearse(members, order.quarantine, None).await?;
            self.set.check_grace_unneeded().await?;
        } else {
            self.set.check_vetoes(members).await?;
        }
        // Another proxy may have begun to let it resume.
        self.set.claim(&order.marker, RefillProgress::default()).await?;
        self.set.prepare(order);
        Err(RefillError::Changed)
    }

    /// Returns those of `names` on `node` whose type and ttl must be read to decide whether they are locks. One `MGET`
    /// first filters out the usual case, a key whose value is a proxy's token with a valid checksum.
    async fn suspects(&self, node: NodeId, names: &[Bytes]) -> Refilled<Vec<Bytes>> {
        let mut names: Vec<Bytes> = names.iter().filter(|name| !self.scope.trusts(name)).cloned().collect();
        refuse_inner_sets(&names)?;
        let mut values = self.set.strings(node, &names).await?.into_iter();
        names.retain(|_| !values.next().flatten().is_some_and(|value| is_proxy_token(&value)));
        Ok(names)
    }
}

impl Attempt<'_> {
    fn sources(&self) -> Vec<NodeId> {
        self.order.sources.iter().map(|(source, _)| *source).collect()
    }

    async fn copy_from_sources(&mut self, members: &[NodeId]) -> Refilled<()> {
        let Refiller { set, scope, .. } = self.refiller;
        if *scope == RefillScope::Proven {
            set.learn_lengths(self.survey()).await?;
        } else {
            self.survey().await?;
        }
        self.wait().await?;
        // Meanwhile another proxy may have vetoed the refill.
        set.check_vetoes(members).await?;
        self.check_inner_sets().await?;
        self.sweep_own().await?;
        self.copy_all().await?;
        self.sweep_remaining().await
    }

    /// Scans the keys before any lock is copied. Counts the locks of one source, for progress reports, and fails if a
    /// key on any source or on the target cannot be shown to be a lock. With `refill: on` keys are not checked, and
    /// counting stops when copying is due to begin.
    async fn survey(&mut self) -> Refilled<()> {
        let Refiller { set, clock, scope, .. } = self.refiller;
        let is_checking = *scope == RefillScope::Proven;
        let nodes = self.sources_and_primary().into_iter().take(if is_checking { usize::MAX } else { 1 });
        let mut scans: Vec<_> = nodes.map(|node| (Scan::new(node), Vec::new())).collect();
        let mut checked = ScannedNames::new();
        let mut suspects = Vec::new();
        while scans.iter().any(|(scan, page)| !scan.is_done() || !page.is_empty()) || !suspects.is_empty() {
            self.report().await?;
            if clock.now() < self.begins {
                sleep(REFILL_COUNT_PAUSE).await;
            } else if !is_checking {
                break;
            }
            let steps = scans.iter_mut().map(|(scan, page)| {
                let suspects = self.refiller.suspects(scan.node, page);
                try_join(set.scan(scan), suspects)
            });
            let (steps, ()) = try_join(try_join_all(steps), self.require_locks(&suspects)).await?;
            suspects.clear();
            for ((_, page), (next, found)) in scans.iter_mut().zip(steps) {
                *page = next;
                suspects.extend(checked.retain_new(found));
            }
            self.progress.locks += scans.first().map_or(0, |(.., page)| count_locks(page));
        }
        Ok(())
    }

    /// Fails if one of these keys cannot be shown to be a lock, on the target or on a source.
    async fn require_locks(&self, names: &[Bytes]) -> Refilled<()> {
        let nodes = self.sources_and_primary();
        let mut names = names.to_vec();
        while !names.is_empty() {
            let rows = self.read_rows(&nodes, &names).await?;
            for (name, found) in take_read(&mut names, rows) {
                if let Some(node) = self.first_foreign(&name, &found).and_then(|index| nodes.get(index)) {
                    return Err(self.refiller.set.unproven(*node, &name));
                }
            }
        }
        Ok(())
    }

    fn first_foreign(&self, name: &[u8], found: &[Stored]) -> Option<usize> {
        self.refiller.scope.first_foreign(name, found, self.order.quarantine)
    }

    fn sources_and_primary(&self) -> Vec<NodeId> {
        [self.sources(), vec![self.node]].concat()
    }

    /// Waits until the next step may begin.
    async fn wait(&self) -> Refilled<()> {
        loop {
            self.report().await?;
            let left = self.begins.since(self.refiller.clock.now());
            if left.is_zero() {
                return Ok(());
            }
            sleep(left.min(REFILL_POLL)).await;
        }
    }

    async fn check_inner_sets(&self) -> Refilled<()> {
        let mut scan = Scan::new(self.node);
        loop {
            refuse_inner_sets(&self.refiller.set.scan(&mut scan).await?)?;
            if scan.is_done() {
                return Ok(());
            }
            self.report().await?;
        }
    }

    /// Deletes the target's locks that no source has. Such locks come from an old snapshot, or from an earlier attempt
    /// that was abandoned.
    async fn sweep_own(&mut self) -> Refilled<()> {
        let mut scan = Scan::new(self.node);
        let mut names = Vec::new();
        while !scan.is_done() || !names.is_empty() {
            let set = &self.refiller.set;
            let sweep = async { self.sweep_changed(&names, set.strings(self.node, &names).await?, &[]).await };
            let (page, outdated) = try_join(set.scan(&mut scan), sweep).await?;
            self.add_outdated(outdated);
            names = page;
            self.report().await?;
        }
        // Exclude the sweep from the measured copy rate.
        self.begins = self.refiller.clock.now();
        Ok(())
    }

    /// Copies all keys from the sources to the target, as a pipeline of `SCAN` pages: while one page is
    /// scanned, the previous one is read, the one before that is written, and an older one is swept.
    async fn copy_all(&mut self) -> Refilled<()> {
        let mut scans: Vec<_> = self.sources().into_iter().map(|node| (Scan::new(node), 0)).collect();
        let mut scanned = ScannedNames::new();
        let mut names = Vec::new();
        let mut edits = Vec::new();
        let mut disputes = Disputes::new();
        let mut unread = Vec::new();
        while scans.iter().any(|(scan, _)| !scan.is_done()) || names.len() + edits.len() + unread.len() > 0 {
            let due = self.take_due_copies();
            // Locks with many readers take several reads per page. Scanning pauses meanwhile, which bounds the memory.
            let (next, active) = if unread.is_empty() {
                (std::mem::take(&mut names), &mut scans[..])
            } else {
                (unread, &mut scans[..0])
            };
            let pages = try_join_all(active.iter_mut().map(|(scan, _)| self.refiller.set.scan(scan)));
            let (pages, compared, (), outdated) =
                try_join4(pages, self.compare(&next, &disputes), self.write(&edits), self.sweep_copies(&due)).await?;
            self.schedule_sweep(std::mem::replace(&mut edits, compared.edits));
            self.add_outdated(outdated);
            unread = compared.unread;
            disputes.extend(compared.disputes);
            if disputes.len() > REFILL_DISPUTES {
                return Err(RefillError::Disputes);
            }
            for ((_, locks), page) in active.iter_mut().zip(pages) {
                *locks += count_locks(&page);
                names.extend(scanned.retain_new(page));
            }
            let found = scans.iter().map(|(.., locks)| *locks).max().unwrap_or(0);
            let done = found.saturating_sub(count_locks(&names) + count_locks(&unread));
            self.progress.copied = self.progress.copied.max(done);
            self.progress.locks = self.progress.locks.max(found);
            self.report().await?;
        }
        drop(scanned);
        self.progress.locks = self.progress.copied;
        self.resolve_disputes(disputes).await
    }

    /// Rereads the keys on which the sources disagree, with exponential backoff, and copies each once they agree. If
    /// two values persist, there is no way to tell which is the held lock, so the key is blocked.
    async fn resolve_disputes(&mut self, mut disputes: Disputes) -> Refilled<()> {
        let mut backoff = Backoff::between(REFILL_RETRY_FIRST, REFILL_RETRY_MAX);
        let clock = &self.refiller.clock;
        let attempts_end = clock.now().after(SafetyBounds::ROUND);
        while !disputes.is_empty() {
            self.writes_blockers = backoff.peek() >= REFILL_BLOCKER_DELAY;
            sleep(backoff.next_delay()).await;
            self.blocks_keys = clock.now() > attempts_end;
            let names: Vec<Bytes> = disputes.keys().cloned().collect();
            disputes = self.copy(&names, &disputes).await?;
            // The rest may never be resolved, and a partial copy does without it.
            if self.blocks_keys && !disputes.is_empty() && self.refiller.set.order().is_none() {
                return Err(RefillError::Changed);
            }

            self.progress.disputed = if backoff.peek() == REFILL_RETRY_MAX { disputes.len() as u64 } else { 0 };
            self.progress.copied = self.progress.locks.saturating_sub(count_locks(disputes.keys()));
            self.report().await?;
        }
        Ok(())
    }

    /// Copies the keys on which the sources agree, and returns the others. `earlier` holds what previous reads of
    /// disputed keys found.
    async fn copy(&mut self, names: &[Bytes], earlier: &Disputes) -> Refilled<Disputes> {
        let mut names = names.to_vec();
        let mut disputes = Disputes::new();
        while !names.is_empty() {
            let compared = self.compare(&names, earlier).await?;
            self.write(&compared.edits).await?;
            self.schedule_sweep(compared.edits);
            disputes.extend(compared.disputes);
            names = compared.unread;
        }
        Ok(disputes)
    }

    /// Reads these keys from the sources, and decides what to copy. For a key on which they disagreed in `earlier`
    /// reads, only the values that every read has shown are considered.
    async fn compare(&self, names: &[Bytes], earlier: &Disputes) -> Refilled<Compared> {
        let rows = self.read_rows(&self.sources(), names).await?;
        let mut compared = Compared::default();
        let mut unproven = Vec::new();
        let change_key = Resource::of_change();
        for (name, found) in names.iter().zip(rows) {
            let Some(found) = found else {
                compared.unread.push(name.clone());
                continue;
            };
            if name == change_key.as_bytes() {
                compared.edits.extend(merged_promise(&found, &self.order.members).map(|edit| (name.clone(), edit)));
                continue;
            }
            if self.first_foreign(name, &found).is_some() {
                unproven.push(Bytes::copy_from_slice(name));
                continue;
            }
            let agreed = |found: &[Stored]| agreed(name, found, self.order.quarantine, self.refiller.drift);
            let narrowed = earlier.get(name).map(|dispute| dispute.narrow(found.clone()));
            let remaining = narrowed.as_deref().unwrap_or(&found);
            // Narrowing drops a record that reached its source after the first read, although the sources now agree.
            let edits = agreed(remaining).or_else(|| agreed(&found));
            let edits = edits.or_else(|| agreed(&as_blockers(remaining).filter(|_| self.writes_blockers)?));
            match edits.or_else(|| agreed(&[as_key_blocker(remaining).filter(|_| self.blocks_keys)?])) {
                Some(edits) => compared.edits.extend(edits.into_iter().map(|edit| (name.clone(), edit))),
                None => _ = compared.disputes.insert(Bytes::copy_from_slice(name), Dispute::new(remaining)),
            }
        }
        // A key that is gone by now is retried like a disputed one.
        self.require_locks(&unproven).await?;
        compared.disputes.extend(unproven.into_iter().map(|name| (name, Dispute::default())));
        Ok(compared)
    }

    /// Schedules a sweep of locks that were just copied, to delete those released meanwhile. A release may have run on
    /// the target before the copy arrived. The delay lets it also reach the sources before they are read again.
    fn schedule_sweep(&mut self, edits: Vec<(Bytes, Edit)>) {
        if !edits.is_empty() {
            self.unswept.push_back((self.refiller.clock.now().after(REFILL_SWEEP_DELAY), edits));
        }
    }

    fn take_due_copies(&mut self) -> Vec<(Bytes, Edit)> {
        let now = self.refiller.clock.now();
        let due = self.unswept.partition_point(|(due, _)| *due <= now);
        self.unswept.drain(..due).flat_map(|(_, edits)| edits).collect()
    }

    fn add_outdated(&mut self, names: Vec<Bytes>) {
        self.outdated.extend(names);
        self.outdated.truncate(REFILL_DISPUTES);
    }

    /// Sweeps each remaining batch of copies when it is due. Then rechecks or recopies the locks that were taken over
    /// on the sources.
    async fn sweep_remaining(&mut self) -> Refilled<()> {
        while let Some((due, mut edits)) = self.unswept.pop_front() {
            // Even a zero-length sleep takes one timer tick.
            if due > self.refiller.clock.now() {
                sleep(due.since(self.refiller.clock.now())).await;
            }
            edits.extend(self.take_due_copies());
            let outdated = self.sweep_copies(&edits).await?;
            self.add_outdated(outdated);
            self.report().await?;
        }
        // An owner's previous record is safe to keep, but no release will delete it. Check each once more before
        // replacing it, since most belong to owners that have just reacquired their lock.
        let mut outdated = std::mem::take(&mut self.outdated);
        for sweep in 0..REFILL_SWEEPS {
            if sweep % 2 == 1 {
                self.copy(&outdated, &Disputes::new()).await?;
            }
            if !outdated.is_empty() {
                sleep(REFILL_RETRY_FIRST).await;
                outdated = self.sweep(&outdated, &[]).await?;
                self.report().await?;
            }
        }
        Ok(())
    }

    /// [Sweeps](Self::sweep) the locks that these edits copied.
    async fn sweep_copies(&self, edits: &[(Bytes, Edit)]) -> Refilled<Vec<Bytes>> {
        let mut records: Vec<_> = edits.iter().filter(|(name, _)| is_record(name)).collect();
        records.dedup_by_key(|(name, _)| name);
        let (names, own): (Vec<Bytes>, _) =
            records.iter().map(|(name, edit)| (name.clone(), edit.string().cloned())).unzip();
        self.sweep_changed(&names, own, edits).await
    }

    /// [Sweeps](Self::sweep) these locks, except those whose `own` value a source has too. That is nearly all of them.
    async fn sweep_changed(
        &self,
        names: &[Bytes],
        own: Vec<Option<Bytes>>,
        copies: &[(Bytes, Edit)],
    ) -> Refilled<Vec<Bytes>> {
        let found = self.refiller.set.strings(self.sources()[0], names).await?;
        let mut same = own.iter().zip(&found).map(|(own, found)| own.is_some() && own == found);
        let changed: Vec<Bytes> = names.iter().filter(|_| same.next() != Some(true)).cloned().collect();
        self.sweep(&changed, copies).await
    }

    /// Deletes the target's locks under `names` that no source has. Returns the names for which a source has a
    /// different token of the same owner. `copies` are the keys that this proxy has just copied, which are therefore
    /// known to be locks.
    async fn sweep(&self, names: &[Bytes], copies: &[(Bytes, Edit)]) -> Refilled<Vec<Bytes>> {
        let is_unproven = |name: &Bytes, own: &Stored| {
            let is_copy = |(copied, edit): &(Bytes, Edit)| {
                copied == name && edit.string().is_some_and(|value| own.text() == Some(value))
            };
            !self.refiller.scope.is_proven(name, own) && !copies.iter().any(is_copy)
        };
        let mut names = names.to_vec();
        let mut outdated = Vec::new();
        while !names.is_empty() {
            // Read the primary first: a record that the sources lack afterwards has been released or has expired.
            let read = self.read(self.node, &names).await?;
            let mut open = Vec::new();
            let mut unproven = Vec::new();
            for (name, own) in take_read(&mut names, read) {
                if is_unproven(&name, &own) {
                    unproven.push(name);
                } else if is_record(&name) && may_be_lock(&own, self.order.quarantine) {
                    open.push(Leftover { name, own, is_outdated: false });
                }
            }
            self.require_locks(&unproven).await?;
            for source in self.sources() {
                open = self.missing_from(source, open).await?;
            }
            let mut edits = Vec::new();
            for Leftover { name, own, is_outdated } in open {
                if is_outdated {
                    outdated.push(Bytes::copy_from_slice(&name));
                } else {
                    edits.extend(leftovers(&own, &[]).into_iter().map(|edit| (name.clone(), edit)));
                }
            }
            self.write(&edits).await?;
        }
        Ok(outdated)
    }

    /// Returns the locks, or holders of shared locks, that `source` does not have.
    async fn missing_from(&self, source: NodeId, mut unread: Vec<Leftover>) -> Refilled<Vec<Leftover>> {
        let mut missing = Vec::new();
        while !unread.is_empty() {
            let names: Vec<Bytes> = unread.iter().map(|leftover| leftover.name.clone()).collect();
            let read = self.read(source, &names).await?;
            missing.extend(take_read(&mut unread, read).into_iter().filter_map(|(it, found)| it.without(found)));
        }
        Ok(missing)
    }

    /// Reads these keys from `node`. Returns one entry per key, which is `None` if the work limit came first, so that the
    /// key must be read again. The first key is always read.
    async fn read(&self, node: NodeId, names: &[Bytes]) -> Refilled<Vec<Option<Stored>>> {
        let found = self.refiller.set.read(node, names).await?;
        self.report().await?;
        Ok(found)
    }

    /// Like [`read`](Self::read), for several primaries: returns one row per key, with its content on each of `nodes`.
    /// A row is `None` if any primary did not get to that key, so that it must be read again.
    async fn read_rows(&self, nodes: &[NodeId], names: &[Bytes]) -> Refilled<Vec<Option<Vec<Stored>>>> {
        let read = try_join_all(nodes.iter().map(|node| self.read(*node, names))).await?;
        let mut columns: Vec<_> = read.into_iter().map(Vec::into_iter).collect();
        let mut next_row = || {
            // Collected twice, so that every column advances even if an earlier one lacks the key.
            let row: Vec<Option<Stored>> = columns.iter_mut().map(|column| column.next().flatten()).collect();
            row.into_iter().collect()
        };
        Ok(names.iter().map(|_| next_row()).collect())
    }

    async fn write(&self, edits: &[(Bytes, Edit)]) -> Refilled<()> {
        self.refiller.set.write(&self.order.marker, self.refiller.scope, edits).await.map(drop)
    }

    /// Fails if this attempt is no longer valid: more sources are now required, or the marker of the target or a source
    /// has changed since it began. Epochs never repeat, so a marker cannot have changed and changed back.
    fn check_order(&self) -> Refilled<()> {
        let now = self.refiller.set.continued_order().ok_or(RefillError::Changed)?;
        let RefillOrder { marker, sources, .. } = &self.order;
        let stays = |(source, marker): &(NodeId, Marker)| {
            // An intact source may have become sound.
            let is_same = |found: &Marker| Marker { state: marker.state, ..found.clone() }.describes_same_data(marker);
            now.sources.iter().any(|(other, found)| other == source && is_same(found))
        };
        let is_same = now.kind == self.order.kind
            && now.marker == *marker
            && now.needed <= sources.len()
            && sources.iter().all(stays);
        if is_same { Ok(()) } else { Err(RefillError::Changed) }
    }

    /// Renews this proxy's claim and publishes its progress, at most once per `REFILL_POLL`. Fails if the refill is no
    /// longer valid or another proxy holds the claim.
    async fn report(&self) -> Refilled<()> {
        let Refiller { set, clock, .. } = self.refiller;
        self.check_order()?;
        let now = clock.now();
        {
            let mut next_claim = self.next_claim.lock();
            if now < *next_claim {
                return Ok(());
            }
            *next_claim = now.after(REFILL_POLL);
        }
        let mut progress = self.progress;
        let times = |count: u64| u32::try_from(count).unwrap_or(u32::MAX);
        let pace = now.since(self.begins).checked_div(times(progress.copied)).unwrap_or(REFILL_TIME_PER_LOCK);
        let work = pace.saturating_mul(times(progress.locks.saturating_sub(progress.copied)));
        let by_time = self.order.since.after(self.order.quarantine).since(now);
        let by_refill = work.saturating_add(self.begins.since(now) + REFILL_SWEEP_DELAY);
        progress.left = if progress.disputed > 0 { by_time } else { by_refill };
        set.claim(&self.order.marker, progress).await?;
        set.show(Some(RefillStatus::Running(progress)));
        Ok(())
    }
}

impl Leftover {
    /// Removes the tokens that were `found` under the same key on a source, since those are still held. Returns `None`
    /// if no token is left to delete.
    fn without(mut self, found: Stored) -> Option<Self> {
        // A key blocker stands for any lock, on either side.
        let is_blocked = [&self.own, &found].into_iter().filter_map(Stored::text).any(|value| value == KEY_BLOCKER);
        if is_blocked && found != Stored::Nothing || self.own.text().is_some() && self.own.text() == found.text() {
            return None;
        }
        let deletions = leftovers(&self.own, &[found]);
        if let Stored::Set(members, _) = &mut self.own {
            let reader = |edit| if let Edit::DeleteReader(token, _) = edit { Some((token, 0)) } else { None };
            *members = deletions.into_iter().filter_map(reader).collect();
            return (!members.is_empty()).then_some(self);
        }
        self.is_outdated |= deletions.is_empty();
        self.own.text().is_some().then_some(self)
    }
}

impl Stored {
    pub(crate) fn text(&self) -> Option<&Bytes> {
        if let Self::Text(value, _) = self { Some(value) } else { None }
    }
}

impl Edit {
    fn string(&self) -> Option<&Bytes> {
        if let Self::Put(value, _) = self { Some(value) } else { None }
    }
}

/// Returns the edits that copy the key `name`, given what was `found` on each source, or `None` if they disagree.
///
/// A copy gets the longest remaining ttl on any source. A validity has deducted the drift of its whole ttl, on whichever
/// clocks that runs. Only a record that ends soon gets an allowance too, which never raises its ttl above `quarantine`, so
/// that copies of copies do not grow.
pub fn agreed(name: &[u8], found: &[Stored], quarantine: Duration, drift: Drift) -> Option<Vec<Edit>> {
    let life = |left_ms: u64| {
        let left = Duration::from_millis(left_ms);
        let life = (left + drift.during(left) + Duration::from_millis(DRIFT_MARGIN_MS)).min(quarantine.min(DRIFT_SPAN));
        u64::try_from(life.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX).max(left_ms)
    };

    if name.starts_with(FENCE_PREFIX) {
        let counter = |stored: &Stored| match stored {
            Stored::Text(digits, left_ms) => Some((std::str::from_utf8(digits).ok()?.parse::<u64>().ok()?, *left_ms)),
            _ => None,
        };
        let highest = found.iter().filter_map(counter).reduce(|one, other| (one.0.max(other.0), one.1.max(other.1)));
        return Some(highest.map(|(number, left_ms)| Edit::Raise(number, left_ms.max(1))).into_iter().collect());
    }
    if is_guard(name) {
        let tombstone = |stored: &Stored| match stored {
            Stored::Text(value, left_ms) if value == TOMBSTONE => Some(*left_ms),
            _ => None,
        };
        let put = |left_ms| Edit::Put(Bytes::from_static(TOMBSTONE), life(left_ms));
        return Some(found.iter().filter_map(tombstone).max().map(put).into_iter().collect());
    }
    if AdoptedRecord::is_in_doubt(found.iter().map(Stored::text)) {
        return None;
    }
    let (mut holder, mut readers) = (None::<(&Bytes, u64)>, BTreeMap::<&Bytes, u64>::new());
    for stored in found.iter().filter(|stored| is_record(name) && may_be_lock(stored, quarantine)) {
        match stored {
            Stored::Text(value, left_ms) if holder.is_none_or(|(other, _)| other == value) => {
                holder = holder.max(Some((value, *left_ms)));
            }
            Stored::Set(members, _) if are_readers(members) => {
                for (token, left_ms) in members {
                    let longest = readers.entry(token).or_default();
                    *longest = (*longest).max(*left_ms);
                }
            }
            _ => return None,
        }
    }
    match holder {
        Some((value, left_ms)) => readers.is_empty().then(|| vec![Edit::Put(value.clone(), life(left_ms))]),
        None if !Sharer::all_agree(readers.keys().map(|token| &token[..])) => None,
        None => {
            Some(readers.into_iter().map(|(token, left_ms)| Edit::PutReader(token.clone(), life(left_ms))).collect())
        }
    }
}

/// Merges the sources' Paxos states for the next membership change into one write to the target, or returns `None` if
/// they have none. States left from an earlier set on the same servers are ignored, so that they cannot displace the
/// current one.
fn merged_promise(found: &[Stored], members: &Members) -> Option<Edit> {
    let promises = found.iter().filter_map(|stored| Promise::parse(stored.text()?)?.within(members));
    Promise::merged(promises).map(|promise| Edit::Promise(promise.encode()))
}

/// Returns the edits that delete a stale lock from the target. `own` is the lock on the target, and `found` is what a
/// later read showed on the sources. The lock, or each of its shared holders, is deleted if none of them has it.
///
/// An exclusive lock stays if a source has another token of the same owner: that may be from a failed take-over, in
/// which case the previous grant is still valid.
pub fn leftovers(own: &Stored, found: &[Stored]) -> Vec<Edit> {
    // The target's vote counts only for validities from before its loss. Each of those also has a record on a source,
    // for its whole length, so the sources may be read at different moments.
    let reason = DeleteReason::NoValidityLeft;
    let is_related = |value: &Bytes, other: &Bytes| owner(other) == owner(value) || may_succeed(value, other);
    match own {
        Stored::Text(value, _) if !found.iter().filter_map(Stored::text).any(|other| is_related(value, other)) => {
            vec![Edit::Delete(value.clone(), reason)]
        }
        Stored::Set(members, _) if are_readers(members) => {
            let mut left: BTreeSet<&Bytes> = members.iter().map(|(token, _)| token).collect();
            for stored in found {
                match stored {
                    Stored::Set(others, _) => others.iter().for_each(|(token, _)| _ = left.remove(token)),
                    // What cannot be read proves nothing.
                    Stored::Other(_) => left.clear(),
                    Stored::Nothing | Stored::Data | Stored::Text(..) => {}
                }
            }
            left.into_iter().cloned().map(|token| Edit::DeleteReader(token, reason)).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the owner part of a lock's value, which stays the same in a take-over: everything up to and including the
/// last colon, or the whole value if it has none.
fn owner(value: &[u8]) -> &[u8] {
    value.iter().rposition(|byte| *byte == b':').map_or(value, |colon| &value[..=colon])
}

/// Whether two consecutive edits are applied with one command.
fn is_same_group((name, edit): &(Bytes, Edit), (next_name, next): &(Bytes, Edit)) -> bool {
    let is_of_reader =
        matches!(edit, Edit::PutReader(..) | Edit::OfferReader(..) | Edit::ProlongReader(..) | Edit::DeleteReader(..));
    is_of_reader && discriminant(edit) == discriminant(next) && name == next_name
}

/// Splits edits into script calls of about equal cost. Consecutive edits of one shared lock's holders share a
/// command, so each after the first counts as only a fraction of an edit.
fn write_calls(mut edits: &[(Bytes, Edit)]) -> impl Iterator<Item = &[(Bytes, Edit)]> {
    std::iter::from_fn(move || {
        let mut work = REFILL_READERS_PER_EDIT;
        let further = edits.windows(2).take_while(|pair| {
            work += if is_same_group(&pair[0], &pair[1]) { 1 } else { REFILL_READERS_PER_EDIT };
            work <= REFILL_WRITE_BATCH * REFILL_READERS_PER_EDIT
        });
        let (request, rest) = edits.split_at_checked(1 + further.count())?;
        edits = rest;
        Some(request)
    })
}

/// Pairs `items` with what was `read` for them, and leaves those that must be read again.
fn take_read<T, R>(items: &mut Vec<T>, read: Vec<Option<R>>) -> Vec<(T, R)> {
    let mut is_read = read.iter().map(Option::is_some);
    let done: Vec<T> = items.extract_if(.., |_| is_read.next() == Some(true)).collect();
    done.into_iter().zip(read.into_iter().flatten()).collect()
}

/// Whether a key with this name can be a lock record.
fn is_record(name: &[u8]) -> bool {
    !name.starts_with(FENCE_PREFIX)
        && !name.starts_with(GUARD_PREFIX)
        && ![CLAIM_KEY, VETO_KEY, Resource::of_change().as_bytes()].contains(&name)
}

/// Whether this is a grant's guard key. The other keys under its prefix belong to one member's grace period or clock.
fn is_guard(name: &[u8]) -> bool {
    name.strip_prefix(GUARD_PREFIX).is_some_and(|hash| hash.len() == 16 && hash.iter().all(u8::is_ascii_hexdigit))
}

/// Fails if one of `names` is the marker of another set whose key prefix starts with ours. That set may already be
/// counting this server's votes, so its records must not be replaced.
fn refuse_inner_sets(names: &[Bytes]) -> Refilled<()> {
    let is_inner_marker = |name: &Bytes| name.ends_with(MARKER_KEY) && name != MARKER_KEY;
    if names.iter().any(is_inner_marker) { Err(RefillError::InnerSet) } else { Ok(()) }
}

fn count_locks<'a>(names: impl IntoIterator<Item = &'a Bytes>) -> u64 {
    names.into_iter().filter(|name| is_lock_name(name)).count() as u64
}

/// Whether this is the name of a lock or a permit, rather than one of the proxy's other keys.
fn is_lock_name(name: &[u8]) -> bool {
    !name.starts_with(RESERVED_PREFIX) || name.starts_with(PERMIT_PREFIX)
}

impl RefillStatus {
    pub fn progress(&self) -> Option<RefillProgress> {
        if let Self::Running(progress) = self { Some(*progress) } else { None }
    }
}

impl fmt::Display for RefillStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Running(progress) => progress.fmt(f),
            Self::Blocked(error) => write!(f, "not refilled: {error}"),
        }
    }
}

impl fmt::Display for RefillProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fn grouped(count: u64) -> String {
            if count < 1_000 { count.to_string() } else { format!("{},{:03}", grouped(count / 1_000), count % 1_000) }
        }
        let seconds = self.left.as_millis().div_ceil(1_000);
        let [copied, locks] = [self.copied, self.locks].map(grouped);
        write!(f, "votes in {seconds} s")?;
        // The count is zero until the first keys have been read.
        if self.locks > 0 {
            write!(f, ", {copied} of {locks} locks copied")?;
        }
        if self.disputed > 0 {
            write!(f, "; sooner if the others agree on {} more", grouped(self.disputed))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
