//! Waits for slow and absent primaries. Lock libraries do not retry an error, but they do wait for a late reply.
//!
//! A round waits for its quorum for as long as votes count. A command that has had no effect is then retried: a holder's
//! for as long as its lock can be alive, and any other only through a short stall. The lock may get another holder
//! meanwhile, so a command ends only a grant that [precedes](Precedence) its arrival.
//!
//! A renewal or release is retried for the lock's last ttl if this proxy set it, and otherwise for `max_ttl_ms`. An acquisition
//! or read is retried for 10 s, if the primaries are silent rather than down.

use std::pin::pin;
use std::ptr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};

use super::AdoptedLocks;
use super::age::Subject;
use super::{Execution, LastWrite, Served, Unserved};
use crate::adopt::{Evaluated, HeldKey, KeyChange, LockCode};
use crate::coordinator::keeping::extend::Widening;
use crate::coordinator::reads::Records;
use crate::coordinator::tombstones::Confirmations;
use crate::coordinator::{ClientPresence, NoQuorum};
use crate::limits::{ADOPTED_BACKOFF, ADOPTED_RETRY_TIME, RECONNECT_MAX, REPAIR_DELAY};
use crate::lock::{
    AdoptedRecord, GrantState, Intent, KeyState, Moment, NodeSet, Outlook, Permission, Precedence, ReleaseTally,
    SafetyBounds, Target,
};
use crate::primary::{Count, SingleRound};

/// A tally that knows which primaries have given a usable reply.
pub(super) trait Answers: Count {
    fn answered(&self) -> NodeSet;
}

impl Answers for Records {
    fn answered(&self) -> NodeSet {
        self.inspect.answered()
    }
}

impl Answers for ReleaseTally {
    fn answered(&self) -> NodeSet {
        Self::answered(self)
    }
}

impl Answers for Confirmations {
    fn answered(&self) -> NodeSet {
        self.0.answered()
    }
}

/// What a command needs to know if it is delayed.
#[derive(Clone)]
pub(super) struct Patience {
    pub(super) began: Moment,
    has_read: bool,
    /// Whether it has waited for the primaries.
    pub(super) has_waited: bool,
    pub(super) precedence: Precedence,
    /// The first grant that it has read on a quorum.
    pub(super) first_held: Option<AdoptedRecord>,
    /// A grant that was requested after the command began, by its writer's account.
    pub(super) later_grant: Option<AdoptedRecord>,
    /// The ttl that this proxy last gave the lock.
    ttl: Option<Duration>,
}

impl Patience {
    pub(super) fn after_reply(&self) -> Self {
        Self { precedence: self.precedence.clone().after_reply(), first_held: None, later_grant: None, ..*self }
    }

    /// Whether the command began late, or has waited for the primaries.
    pub(super) fn was_delayed(&self) -> bool {
        self.has_waited || !self.precedence.is_prompt(self.began)
    }

    /// Whether this proxy has granted or renewed the grant of `record`.
    pub(super) fn has_written(&self, record: &AdoptedRecord) -> bool {
        self.ttl.is_some() && self.precedence.records().next().is_some_and(|last| last.grant() == record.grant())
    }
}

impl AdoptedLocks {
    /// Also returns this proxy's last write of the lock, if that precedes the command.
    pub(super) async fn begin_command(
        &self,
        code: &LockCode,
        client: &ClientPresence,
    ) -> (Patience, Option<LastWrite>) {
        let began = self.coordinator.clock().now();
        let read_at = code.arrived.unwrap_or(began);
        let arrived = self.earliest_arrival(client, read_at, began);

        let mut precedence = Precedence::new(arrived, self.prompt_time());
        let is_abandoned = arrived < read_at && client.has_left_by_now().await;
        if let Some(resumed) =
            (arrived < read_at && !is_abandoned).then(|| self.coordinator.stalls().resumed(began)).flatten()
        {
            precedence.note_stall(resumed, read_at);
        }

        // This proxy has written nothing during its stall.
        let cutoff = if is_abandoned { arrived } else { read_at };
        let precedes = |(last, written): &(LastWrite, Moment)| {
            // A delayed command must not take a later renewal for its own predecessor.
            let time = if precedence.is_prompt(began) { last.grant_time.latest() } else { *written };
            !last.is_outdated && (time <= cutoff || ptr::eq(last.client.as_ptr(), client))
        };

        let last_write = self.last_writes.find_dated(&code.resource, began);
        let last_write = last_write.filter(precedes).map(|(last, _)| last);
        if let Some(last) = &last_write {
            precedence.note_older(last.record.clone());
        }
        let ttl = last_write.as_ref().map(|last| last.window.ttl.as_duration());
        (
            Patience {
                began,
                has_read: false,
                has_waited: false,
                precedence,
                first_held: None,
                later_grant: None,
                ttl,
            },
            last_write,
        )
    }

    /// A request that is read just after a stall of this process may be as old as the stall.
    fn earliest_arrival(&self, client: &ClientPresence, read_at: Moment, now: Moment) -> Moment {
        let Some(before_stall) = self.coordinator.stalls().arrival(read_at, now) else { return read_at };
        let pipeline = &client.pipeline;
        let [previous, ended, bulk_read] = [&pipeline.read_at, &pipeline.ended_at, &pipeline.bulk_read_at]
            .map(|time| Moment::from_micros(time.load(Ordering::Relaxed)));

        // The session kept reading during its previous command, so a request that it has read since is newer than that. But a
        // full receive window may have held it back.
        let follows_previous = ended < read_at && bulk_read < before_stall;
        if follows_previous { before_stall.max(previous) } else { before_stall }
    }

    /// Returns how long a command is retried because of its rivals.
    pub(super) fn contention_time(&self) -> Duration {
        ADOPTED_RETRY_TIME.max(4 * self.coordinator.rules().node_timeout)
    }

    pub(super) fn prompt_time(&self) -> Duration {
        self.coordinator.rules().node_timeout.max(SafetyBounds::PROMPT)
    }

    /// Waits until `round` is decided, or until about `give_up`.
    pub(super) async fn await_verdict<C: Answers>(&self, round: &SingleRound<C>, give_up: Option<Moment>) {
        self.await_votes(round, round.answer(|_| ()), give_up).await;
    }

    /// Waits for the votes that are still outstanding.
    pub(super) async fn await_rest<C: Answers>(&self, round: &SingleRound<C>, give_up: Option<Moment>) {
        if !self.is_past(give_up) {
            self.await_votes(round, round.complete(), give_up).await;
        }
    }

    /// Waits for `event`. Late votes are awaited only while no quorum has answered, so a silent minority costs no more
    /// than `node_timeout_ms`.
    async fn await_votes<C: Answers>(&self, round: &SingleRound<C>, event: impl Future, give_up: Option<Moment>) {
        let mut event = pin!(event);
        let mut widening = Widening::new(&self.coordinator);
        while self.coordinator.within_timeout(&mut event, || round.with(C::answered)).await.is_none()
            && round.with(C::answered).len() < round.quorum.needed()
            && !self.is_past(give_up)
            && !self.coordinator.queues().is_closed()
        {
            widening.set(1);
        }
    }
}

impl Execution<'_> {
    /// Reads the key, and notes the records that the prompt replies show.
    pub(super) async fn read(&mut self) -> Arc<SingleRound<Records>> {
        let coordinator = self.coordinator;
        let resource = &self.code.resource;
        let read = self.locks.submit_read(resource, self.read_only);
        let asked = read.with(|records| records.asked);
        let is_slow = || coordinator.clock().now().since(asked) > self.locks.prompt_time();

        let is_decided = if self.candidates.is_empty() {
            coordinator.within_timeout(&mut pin!(read.answer(|_| ())), || read.with(Answers::answered)).await.is_some()
        } else {
            // An earlier read has already waited for the silent members.
            timeout(REPAIR_DELAY, read.answer(|_| ())).await.is_ok()
        };

        if !is_decided && read.with(Answers::answered).len() < read.quorum.needed() {
            self.locks.await_verdict(&read, self.code.counts().then_some(self.deadlines.for_counts())).await;
            self.patience.has_waited |= is_slow();
        }
        self.note_replies(&read).await;

        // Between replies that are far apart, a repair may have restored one record and another may have expired.
        let is_free = || read.with(|records| KeyState::of(&records.inspect, read.quorum)) == Some(KeyState::Free);
        if !is_decided && is_slow() && is_free() {
            return self.locks.read_key(resource).await;
        }
        read
    }

    async fn note_replies(&mut self, read: &SingleRound<Records>) {
        // If its clock stood still, the proxy sees no stall, but a clock step, or only that the first read does not count.
        let has_stepped = self.coordinator.set().grant_delay().is_some();
        let is_retry = std::mem::replace(&mut self.patience.has_read, true);
        if (has_stepped || is_retry) && self.client.has_left_by_now().await {
            self.patience.precedence.distrust_arrival();
        }

        let precedence = &mut self.patience.precedence;
        read.with(|records| records.shown(read.quorum).for_each(|(value, at)| precedence.note_reply(value, at)));
    }

    /// A command that takes a free key is meant for no earlier grant, so it counts as arriving now.
    pub(super) fn join_race(&mut self) {
        if !self.patience.precedence.is_answered() && !self.client.has_left() {
            let coordinator = self.coordinator;
            self.patience.precedence = Precedence::new(coordinator.clock().now(), self.locks.prompt_time());
            self.patience.ttl = None;
        }
    }

    /// Records what the connection's later commands need to know of this one.
    pub(super) fn note_end(&self, served: &Result<Served, Unserved>, client: &Arc<ClientPresence>) {
        let read_at = self.code.arrived.unwrap_or(self.patience.began);
        client.pipeline.read_at.store(read_at.as_micros(), Ordering::Relaxed);
        client.pipeline.ended_at.store(self.coordinator.clock().now().as_micros(), Ordering::Relaxed);

        let last_writes = &self.locks.last_writes;
        let written = match served {
            Ok(Served { lock: Some(lock), .. }) => AdoptedRecord::of_token(lock.record()),
            Ok(Served { evaluated: Evaluated { change: KeyChange::Overwrite(value, None), .. }, .. }) => {
                let last = last_writes.find(&self.code.resource, self.coordinator.clock().now());
                last.map(|last| last.record).filter(|record| record.value() == value)
            }
            Ok(_) => None,
            Err(_) => return self.note_failed_take(),
        };

        if let Some(record) = written {
            last_writes.update(&self.code.resource, &record, |last| last.client = Arc::downgrade(client));
        }
    }

    /// Keeps a slow try from using up the time that is allowed for rivals.
    pub(super) fn note_duration(&mut self, began: Moment) {
        if self.coordinator.clock().now().since(began) > self.locks.prompt_time() {
            self.note_delay();
        }
    }

    pub(super) fn note_delay(&mut self) {
        self.patience.has_waited = true;
        self.deadlines.handle_delay(self.coordinator.clock().now(), self.horizon(Outlook::Stall));
    }

    /// Pauses after a try that found no quorum and had no effect. Returns whether to try again.
    pub(super) async fn wait_for_quorum(&mut self, reason: &NoQuorum) -> bool {
        if reason.is_transient() && self.membership_backoff.pause().await {
            return self.check_client().is_ok();
        }

        let coordinator = self.coordinator;
        let now = coordinator.clock().now();
        let pause = (now.since(self.patience.began) / 4).clamp(ADOPTED_BACKOFF, RECONNECT_MAX);
        // After a stall, a link may have to reconnect before it votes.
        let outlook = match reason.outlook() {
            Outlook::Outage if self.patience.has_waited => Outlook::Stall,
            outlook => outlook,
        };

        if now.after(pause) >= self.horizon(outlook) || self.try_yield() {
            return false;
        }

        if self.doubt.is_none() {
            self.guard = None;
        }
        sleep(pause).await;
        self.note_delay();

        // One server would run a release although its client has given up.
        let releases = self.targets().any(|record| self.change_of(record.value()) == KeyChange::Release);
        self.releases |= releases;
        !coordinator.queues().is_closed() && (releases || !self.client.is_wait_cancelled())
    }

    /// Returns until when the command waits for a quorum.
    pub(super) fn horizon(&self, outlook: Outlook) -> Moment {
        self.deadlines.horizon(outlook, self.may_be_holders().then(|| self.lock_lifetime()), self.code.counts())
    }

    /// Whether the command may come from the lock's holder: it would change a known record, or writes without taking the lock.
    fn may_be_holders(&self) -> bool {
        if self.doubt.is_some() || self.targets().next().is_some() {
            return true;
        }
        if self.code.is_read_only() || self.code.name == "watch" {
            return false;
        }

        let takes_free_lock = self.evaluate(None).is_ok_and(|on_free| on_free.change != KeyChange::Nothing);
        !takes_free_lock
    }

    /// Returns for how long the lock that the command is meant for can be alive. No client waits for as long as a long one.
    fn lock_lifetime(&self) -> Duration {
        let is_last_write = self.patience.precedence.records().all(|it| self.patience.has_written(it));
        let longest = self.coordinator.longest_short_record();

        match self.patience.ttl {
            Some(ttl) if is_last_write && self.targets().next().is_some() => ttl.min(longest),
            _ => longest,
        }
    }

    /// Whether the command may make `change` to the grant of `record`, which must not be a later one than it was meant for.
    pub(super) async fn is_meant_for(&mut self, record: &AdoptedRecord, change: &KeyChange) -> bool {
        let margin = Duration::from_millis(self.locks.margin_ms());
        let without_answer = match self.patience.precedence.may_change(record, self.intent(record, change), margin) {
            Permission::Granted => return true,
            Permission::Refused => return false,
            // The command may be older than it seems, and its client may have repeated it elsewhere and locked again.
            Permission::IfOlder if self.client.has_left() => return false,
            Permission::IfOlder => false,
            Permission::UnlessNewer => true,
        };

        self.guard = None;
        let answer = Box::pin(self.ask_writers(record, margin, without_answer)).await;
        if answer == Some(false) && Box::pin(self.was_requested_later(record, margin)).await {
            self.patience.later_grant = Some(record.clone());
        }

        let is_older = answer.unwrap_or(without_answer);
        if is_older {
            self.patience.precedence.note_older(record.clone());
        }
        is_older
    }

    /// Whether the attempt that won the grant of `record` is known to have begun after this command did.
    async fn was_requested_later(&self, record: &AdoptedRecord, margin: Duration) -> bool {
        // A delayed command keeps its error, which tells its client of the delay.
        let is_prompt = self.patience.precedence.is_prompt(self.coordinator.clock().now());
        if record.version() != 0 || !is_prompt {
            return false;
        }

        // Its arrival would be too early: that is only a lower bound, and the connection's earlier commands run after it.
        let start = Precedence::new(self.patience.began, self.locks.prompt_time());
        let lock = (&self.code.resource, record);
        self.locks.is_older(lock, Subject::Attempt, &start, margin + REPAIR_DELAY).await == Some(false)
    }

    /// Raises the ttl of `change` if it would cut short one that may have been set after the command arrived. Its client
    /// may have given up on it, and then asked for a longer ttl with the same value.
    pub(super) async fn keep_later_expiry(&mut self, state: &GrantState, change: &mut KeyChange) {
        let (KeyChange::Renew(asked_ms) | KeyChange::Overwrite(_, Some(asked_ms))) = change else { return };
        let is_long = state.left() > Some(self.coordinator.longest_short_record());
        let left_ms = self.locks.shown_ms(state).min(if is_long { u64::MAX } else { self.locks.longest_short_ms() });
        let may_shorten_later = *asked_ms < left_ms
            && self.patience.was_delayed()
            && !self.patience.precedence.knows_version(state.latest());
        if !may_shorten_later {
            return;
        }

        self.guard = None;
        let lock = (&self.code.resource, state.latest());
        let asked = self.locks.is_older(lock, Subject::Version, &self.patience.precedence, self.locks.prompt_time());
        if self.client.has_left() || Box::pin(asked).await != Some(true) {
            *asked_ms = left_ms;
        }
    }

    /// Asks for the age of the version and, if that is a renewal's and leaves a doubt, for that of the grant.
    async fn ask_writers(&self, record: &AdoptedRecord, margin: Duration, is_optional: bool) -> Option<bool> {
        let coordinator = self.coordinator;
        let precedence = &self.patience.precedence;
        let lock = (&self.code.resource, record);

        // After a stall, either proxy may have to subscribe again.
        let now = coordinator.clock().now();
        let is_recent = |resumed: Moment| now.since(resumed) < self.locks.contention_time();
        let is_calm = !self.patience.has_waited && !coordinator.stalls().resumed(now).is_some_and(is_recent);
        let brief = margin + REPAIR_DELAY;
        let patience = if is_optional && is_calm { brief } else { self.locks.contention_time() };

        let answer = self.locks.is_older(lock, Subject::Version, precedence, patience).await;
        if answer == Some(true) || record.version() == 0 || precedence.is_answered() {
            return answer;
        }

        // If no earlier writer answers, only a prompt reply outweighs a version that is known to be newer.
        let was_shown = precedence.records().any(|shown| shown.grant() == record.grant());
        self.locks.is_older(lock, Subject::Grant, precedence, brief).await.or(answer.filter(|_| !was_shown))
    }

    fn intent(&self, record: &AdoptedRecord, change: &KeyChange) -> Intent {
        let compares_value = !self.changes(&[record.value(), b"?"].concat());
        let enters = || self.evaluate(None).is_ok_and(|on_free| matches!(on_free.change, KeyChange::Take(..)));
        let is_only_match = self.targets().all(|known| known.grant() == record.grant());
        let is_named = compares_value && is_only_match && !self.client.has_left();
        let target = if is_named { Target::Named } else { Target::Any };

        match change {
            KeyChange::Release => Intent::Release(target),
            KeyChange::Renew(_) if compares_value => Intent::Keep,
            KeyChange::Overwrite(value, _) if compares_value && (value == record.value() || enters()) => Intent::Keep,
            _ => Intent::Other(target),
        }
    }

    /// Returns the records from before the delay that the command would change.
    pub(super) fn targets(&self) -> impl Iterator<Item = &AdoptedRecord> {
        self.patience.precedence.records().filter(|record| self.changes(record.value()))
    }

    /// Whether the command would change a lock that has this value.
    pub(super) fn changes(&self, value: &[u8]) -> bool {
        self.change_of(value) != KeyChange::Nothing
    }

    pub(super) fn change_of(&self, value: &[u8]) -> KeyChange {
        let on_held = self.evaluate(Some(&HeldKey::by_value(Bytes::copy_from_slice(value), 1)));
        on_held.map_or(KeyChange::Nothing, |evaluated| evaluated.change)
    }
}
