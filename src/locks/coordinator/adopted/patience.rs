//! Waits for slow and absent primaries. Lock libraries do not retry an error, but they do wait for a late reply.
//!
//! A round waits for its quorum for as long as votes count. A command that has had no effect is then retried: a holder's
//! for as long as its lock can be alive, and any other only through a short stall. The lock may get another holder
//! meanwhile, so a *delayed* command changes only the grant for which it was meant. A stall of the proxy itself is a
//! delay too, and so is a wait behind a slow command of the same connection.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};

use super::{Execution, LastWrite, Served, Unserved};
use crate::adopt::{HeldKey, KeyChange, LockCode};
use crate::coordinator::keeping::extend::Widening;
use crate::coordinator::reads::Records;
use crate::coordinator::{ClientPresence, Coordinator, NoQuorum};
use crate::limits::{ADOPTED_BACKOFF, ADOPTED_RETRY_TIME, RECONNECT_MAX, REPAIR_DELAY};
use crate::lock::{
    AdoptedRecord, Intent, KeyState, Moment, NodeSet, Outlook, Permission, Precedence, ReleaseTally, SafetyBounds,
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

/// What a command needs to know if it is delayed.
#[derive(Clone)]
pub(super) struct Patience {
    pub(super) began: Moment,
    /// Earlier than `began` if the command has waited behind a slow one.
    arrived: Moment,
    has_read: bool,
    pub(super) precedence: Precedence,
    /// The ttl that this proxy last gave the lock.
    ttl: Option<Duration>,
}

impl Patience {
    pub(super) fn after_reply(&self) -> Self {
        let mut after = self.clone();
        after.precedence.is_delayed = true;
        after.precedence.is_answered = true;
        after
    }

    /// Whether this proxy has granted or renewed the grant of `record`.
    pub(super) fn has_written(&self, record: &AdoptedRecord) -> bool {
        self.ttl.is_some() && self.precedence.records().first().is_some_and(|last| last.grant() == record.grant())
    }
}

impl Coordinator {
    /// Also returns this proxy's last write of the lock, unless that may be a later holder's.
    pub(super) async fn begin_command(
        &self,
        code: &LockCode,
        client: &ClientPresence,
    ) -> (Patience, Option<LastWrite>) {
        let began = self.clock.now();
        let mut last_write = self.adopted.last_writes.find_dated(&code.resource, began);
        if let Some(arrived) = self.arrival_before_stall(client, began)
            && client.has_left_by_now().await
        {
            last_write.take_if(|(last, _)| last.window.started > arrived);
        }

        let read_at = code.dequeued.into_iter().chain(client.last_input()).fold(began, Moment::min);
        let stalled_until = Moment::from_micros(client.pipeline.stalled_until.load(Ordering::Relaxed));
        let is_delayed = stalled_until > read_at.after(self.prompt_time());
        if is_delayed {
            // An earlier command of the same pipeline may have written the lock.
            let wrote_at = Moment::from_micros(client.pipeline.wrote_at.load(Ordering::Relaxed));
            last_write.take_if(|(_, written)| *written > read_at.max(wrote_at));
        }

        let last_write = last_write.map(|(last, _)| last);
        let mut precedence = Precedence::default();
        precedence.is_delayed = is_delayed;
        if let Some(last) = &last_write {
            precedence.note_record(last.record.clone());
        }
        let patience = Patience {
            began,
            arrived: if is_delayed { read_at } else { began },
            has_read: false,
            precedence,
            ttl: last_write.as_ref().map(|last| last.window.ttl.as_duration()),
        };
        (patience, last_write)
    }

    /// Returns how long a command is retried because of its rivals.
    pub(super) fn contention_time(&self) -> Duration {
        ADOPTED_RETRY_TIME.max(4 * self.rules.node_timeout)
    }

    pub(super) fn prompt_time(&self) -> Duration {
        self.rules.node_timeout.max(SafetyBounds::PROMPT)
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
        let mut widening = Widening::new(self);
        while self.within_timeout(&mut event, || round.with(C::answered)).await.is_none()
            && round.with(C::answered).len() < round.quorum.needed()
            && !self.is_past(give_up)
            && !self.queues.is_closed()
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
        let read = coordinator.submit_read(resource, self.read_only);
        let asked = read.with(|records| records.asked);
        let is_slow = || coordinator.clock.now().since(asked) > coordinator.prompt_time();

        let is_decided = if self.candidates.is_empty() {
            coordinator.within_timeout(&mut pin!(read.answer(|_| ())), || read.with(Answers::answered)).await.is_some()
        } else {
            // An earlier read has already waited for the silent members.
            timeout(REPAIR_DELAY, read.answer(|_| ())).await.is_ok()
        };

        self.note_stall().await;
        if !self.patience.precedence.is_delayed {
            for value in read.with(|records| records.inspect.values()) {
                self.patience.precedence.note_older(value);
            }
        }
        if is_decided || read.with(Answers::answered).len() >= read.quorum.needed() {
            return read;
        }

        coordinator.await_verdict(&read, self.code.counts().then_some(self.deadlines.for_counts())).await;
        self.patience.precedence.is_delayed |= is_slow();

        // Between replies that are far apart, a repair may have restored one record and another may have expired.
        if is_slow() && read.with(|records| KeyState::of(&records.inspect, read.quorum)) == Some(KeyState::Free) {
            return coordinator.read_key(resource).await;
        }
        read
    }

    /// Decides whether the records that a read has just shown may be later than the command.
    async fn note_stall(&mut self) {
        let has_stalled = self.coordinator.arrival_before_stall(self.client, self.patience.began).is_some();
        // If its clock stood still too, the proxy sees a clock step, or only that the first read does not count.
        let has_stepped = self.coordinator.set.grant_delay().is_some();
        let is_retry = std::mem::replace(&mut self.patience.has_read, true);

        if has_stalled || (has_stepped || is_retry) && self.client.has_left_by_now().await {
            self.patience.precedence.is_delayed |= self.client.has_left_by_now().await || !self.is_recent();
        }
    }

    /// Records what the connection's later commands need to know of this one.
    pub(super) fn note_end(&self, served: &Result<Served, Unserved>) {
        let now = self.coordinator.clock.now();
        let pipeline = &self.client.pipeline;
        if now.since(self.patience.began) > self.coordinator.prompt_time() {
            pipeline.stalled_until.store(now.as_micros(), Ordering::Relaxed);
        }
        match served {
            Ok(Served { lock: Some(_), .. }) => pipeline.wrote_at.store(now.as_micros(), Ordering::Relaxed),
            Ok(_) => {}
            Err(_) => self.note_failed_take(),
        }
    }

    /// Keeps a slow try from using up the time that is allowed for rivals.
    pub(super) fn note_duration(&mut self, began: Moment) {
        if self.coordinator.clock.now().since(began) > self.coordinator.prompt_time() {
            self.note_delay();
        }
    }

    pub(super) fn note_delay(&mut self) {
        self.patience.precedence.is_delayed = true;
        self.deadlines.handle_delay(self.coordinator.clock.now(), self.horizon(Outlook::Stall));
    }

    /// Pauses after a try that found no quorum and had no effect. Returns whether to try again.
    pub(super) async fn wait_for_quorum(&mut self, reason: &NoQuorum) -> bool {
        if reason.is_transient() && self.membership_backoff.pause().await {
            return self.check_client().is_ok();
        }

        let coordinator = self.coordinator;
        let now = coordinator.clock.now();
        let pause = (now.since(self.patience.began) / 4).clamp(ADOPTED_BACKOFF, RECONNECT_MAX);
        // After a stall, a link may have to reconnect before it votes.
        let outlook = match reason.outlook() {
            Outlook::Outage if self.patience.precedence.is_delayed => Outlook::Stall,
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
        !coordinator.queues.is_closed() && (releases || !self.client.is_wait_cancelled())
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

    /// Returns for how long the lock that the command is meant for can be alive.
    fn lock_lifetime(&self) -> Duration {
        let early = self.patience.precedence.records();
        let is_last_write = early.iter().all(|it| it.grant() == early[0].grant());

        match self.patience.ttl {
            Some(ttl) if is_last_write && self.targets().next().is_some() => ttl,
            _ => self.coordinator.longest(),
        }
    }

    /// Whether the command may make `change` to the grant of `record`, which must not be a later one than it was meant for.
    pub(super) async fn is_meant_for(&mut self, record: &AdoptedRecord, change: &KeyChange) -> bool {
        let intent =
            Intent { releases: *change == KeyChange::Release, names_holder: self.names_holder_of(record, change) };
        match self.patience.precedence.may_change(record, intent) {
            Permission::Granted => true,
            Permission::Refused => false,
            Permission::IfOlder => self.is_older(record).await,
        }
    }

    /// Whether the command compares the value, and that settles it: no earlier grant had that value, or the change cannot harm
    /// a later one.
    fn names_holder_of(&self, record: &AdoptedRecord, change: &KeyChange) -> bool {
        let compares_value = !self.changes(&[record.value(), b"?"].concat());
        let is_only_match = self.targets().next().is_none() && !self.client.has_left();

        compares_value && (is_only_match || matches!(change, KeyChange::Renew(_)))
    }

    /// Whether `record` is known to be older than the command.
    async fn is_older(&mut self, record: &AdoptedRecord) -> bool {
        // The command may be older than it seems, and its client may have repeated it elsewhere and locked again.
        if self.client.has_left() {
            return false;
        }

        self.guard = None;
        let is_older = Box::pin(self.coordinator.was_written_by(&self.code.resource, record, self.arrival())).await;
        if is_older {
            self.patience.precedence.note_record(record.clone());
        }
        is_older
    }

    /// Whether rivals alone could have delayed the command for as long.
    fn is_recent(&self) -> bool {
        self.coordinator.clock.now().since(self.arrival()) <= self.coordinator.contention_time()
    }

    fn arrival(&self) -> Moment {
        let arrived = self.patience.arrived;
        self.coordinator.arrival_before_stall(self.client, arrived).unwrap_or(arrived)
    }

    /// Returns the records from before the delay that the command would change.
    pub(super) fn targets(&self) -> impl Iterator<Item = &AdoptedRecord> {
        self.patience.precedence.records().iter().filter(|record| self.changes(record.value()))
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
