//! All that a proxy knows of one configured primary, and the steps by which that changes. Pure.

use std::sync::Arc;

use bytes::Bytes;

use super::super::clock_watch::{ClockReading, ClockWatch};
use super::super::marker::{Epoch, Marker, MarkerState};
use super::super::reason::QuarantineReason;
use super::{Members, Memory, Name, Observation};
use crate::lock::{Drift, Moment};

/// One configured primary, whether or not the record names it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct KnownPrimary {
    /// As configured, or as the primary is known to the others.
    pub(super) name: Name,
    /// Its name when no primary showed another's record last.
    pub(super) certain_name: Name,
    /// Whether it can be reached; `None` until somebody has tried.
    pub(super) is_reached: Option<bool>,
    /// The process that it is.
    pub(super) run: Option<Arc<str>>,
    /// What the newest look has found. Of one that is away it still holds, as far as anybody knows.
    pub(super) sight: Option<MarkerSight>,
    /// The epoch of this set that was read last, and when it was read first.
    pub(super) epoch: Option<(Epoch, Moment)>,
    /// When the newest look was begun that showed it voting by the newest record.
    pub(super) voted_at: Option<Moment>,
    /// A loss that the marker does not show, and which marker that is.
    pub(super) loss: Option<(QuarantineReason, Unaware)>,
    /// Why it does not vote, where the marker alone does not say.
    pub(super) reason: QuarantineReason,
    clock: ClockWatch,
    /// When the newest look at its clock was begun.
    pub(super) clock_read: Option<Moment>,
    /// When its clock was seen to have stepped; not judged yet.
    pub(super) step: Option<Moment>,
    /// Its clock has stepped with too many others for that to be a loss: until then it does not count for this proxy.
    pub(super) discounted: Option<Moment>,
    /// Whether it had no marker when this proxy saw it first, and has lost none since; `None` before the first look.
    pub(super) was_blank: Option<bool>,
    /// The epoch with which a new set was proposed to it that may vote at once.
    pub(super) begins_with: Option<Epoch>,
    /// A link was told to write or to look, and no answer has come since.
    pub(super) is_busy: bool,
    /// Nothing is written before.
    pub(super) rests_until: Option<Moment>,
}

/// The marker that was written before a loss and says nothing about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Unaware {
    /// Whatever will be found first.
    Unmet,
    /// There was none.
    Unmarked,
    Epoch(Epoch),
}

/// What lies under the marker's name, and the looks that have shown it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct MarkerSight {
    pub(super) value: Option<Bytes>,
    /// `None` beside a value that no proxy has written.
    pub(super) marker: Option<Marker>,
    /// The value is no marker of this set.
    pub(super) is_foreign: bool,
    /// When the first answer came with this epoch and state.
    pub(super) first: Moment,
    /// When the newest look was begun.
    pub(super) asked: Moment,
    /// When the newest look was answered.
    answered: Moment,
    /// The record that the marker vouches for; `None` until it has been read.
    pub(super) record: Option<KeptRecord>,
}

/// What lies under the record's name.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct KeptRecord {
    pub(super) value: Option<Bytes>,
    /// The members, and whose copy of their record it is.
    pub(super) parsed: Option<(Members, Name)>,
    /// When it was first read under this epoch.
    pub(super) since: Moment,
}

impl KnownPrimary {
    pub(super) fn new(name: Name, drift: Drift) -> Self {
        Self {
            certain_name: name.clone(),
            name,
            is_reached: None,
            run: None,
            sight: None,
            epoch: None,
            voted_at: None,
            loss: None,
            reason: QuarantineReason::Restarted,
            clock: ClockWatch::new(drift),
            clock_read: None,
            step: None,
            discounted: None,
            was_blank: None,
            begins_with: None,
            is_busy: false,
            rests_until: None,
        }
    }

    /// This process answers at its address.
    pub(super) fn meet(&mut self, run: &str) {
        if self.run.as_deref() != Some(run) {
            (self.run, self.sight, self.reason) = (Some(run.into()), None, QuarantineReason::Restarted);
        }
    }

    /// It is a replica now: whatever is found there later, even in the same process, may be another's memory under its own
    /// marker.
    pub(super) fn become_replica(&mut self) {
        (self.sight, self.loss) = (None, Some((QuarantineReason::RoleChanged, Unaware::Unmet)));
    }

    /// Its clock has stepped alone: it may have forgotten locks, whatever its marker says.
    pub(super) fn lose_by_step(&mut self) {
        let unaware = match (&self.sight, self.epoch) {
            (Some(MarkerSight { marker: Some(marker), .. }), _) => Unaware::Epoch(marker.epoch),
            (Some(_), _) => Unaware::Unmarked,
            (None, Some((epoch, _))) => Unaware::Epoch(epoch),
            (None, None) => Unaware::Unmet,
        };
        if !self.was_replica() {
            self.loss = Some((QuarantineReason::ClockStepped, unaware));
        }
    }

    /// Takes note of a look; true when it shows something new. One that shows another marker than is known, and is not
    /// certainly newer, tells only of the clock. `is_ours` judges a marker beside its record.
    pub(super) fn look(&mut self, look: &Observation, is_ours: impl Fn(&Marker, Option<&Members>) -> bool) -> bool {
        let (ClockReading { asked, answered, .. }, epoch) = (look.clock, self.epoch);
        let mut is_news = self.is_reached.replace(true) != Some(true);
        self.is_busy = false;
        let is_known = self.shows(look.marker.as_ref()) && !self.is_foreign();
        if !is_known && self.sight.as_ref().is_none_or(|sight| asked >= sight.answered) {
            self.find(look, is_ours);
            is_news = true;
        }
        if let Some(sight) = self.sight.as_mut().filter(|sight| sight.value == look.marker && !sight.is_foreign) {
            (sight.asked, sight.answered) = (sight.asked.max(asked), sight.answered.max(answered));
            let differs = |value: &&Option<Bytes>| sight.record.as_ref().is_none_or(|kept| kept.value != **value);
            if let Some(value) = look.record.as_ref().filter(differs) {
                let parsed = value.as_deref().and_then(Members::parse_kept);
                sight.record = Some(KeptRecord { value: value.clone(), parsed, since: answered });
                (self.rests_until, is_news) = (None, true);
            }
        }
        self.clock_read = self.clock_read.max(Some(asked));
        // A marker that is new, and says nothing of a loss, may be older than the step.
        let is_marked_since = self.epoch != epoch && self.marker().is_some_and(|new| new.state == MarkerState::Forgot);
        if self.clock.look(look.clock).is_some() && !is_marked_since {
            self.step.get_or_insert(answered);
            is_news = true;
        }
        is_news
    }

    /// Something else lies under the marker's name than was known.
    fn find(&mut self, look: &Observation, is_ours: impl Fn(&Marker, Option<&Members>) -> bool) {
        let ClockReading { asked, answered, .. } = look.clock;
        let marker = look.marker.as_deref().and_then(Marker::parse);
        let read = look.record.as_ref().map(|value| Some(Members::parse_kept(value.as_deref()?)?.0));
        let beside = read.as_ref().map_or(self.carried(), Option::as_ref);
        let is_foreign = look.marker.is_some() && !marker.as_ref().is_some_and(|marker| is_ours(marker, beside));
        match &marker {
            _ if is_foreign => {}
            Some(marker) => self.read(marker, answered),
            None => self.miss_marker(),
        }
        self.was_blank.get_or_insert(look.marker.is_none());
        let (mut first, mut record) = (answered, None);
        if let Some(MarkerSight { marker: Some(former), first: since, record: kept, .. }) = self.sight.take()
            && let Some(marker) = marker.as_ref().filter(|_| !is_foreign)
        {
            first = if marker.is_of_memory(&former) { since } else { answered };
            // Whoever changes a record draws a new epoch in the same script.
            record = kept.filter(|_| (marker.epoch, &marker.run) == (former.epoch, &former.run));
        }
        self.sight =
            Some(MarkerSight { value: look.marker.clone(), marker, is_foreign, first, asked, answered, record });
        self.rests_until = None;
    }

    /// Takes note that it has no marker.
    fn miss_marker(&mut self) {
        if self.marker().is_some() {
            self.reason = QuarantineReason::Flushed;
        }
        if let Some((_, unaware @ Unaware::Unmet)) = &mut self.loss {
            *unaware = Unaware::Unmarked;
        }
        if self.epoch.is_some() {
            // It has forgotten what somebody may have been granted meanwhile.
            self.was_blank = Some(false);
        }
    }

    /// Takes note of a marker of this set.
    fn read(&mut self, marker: &Marker, answered: Moment) {
        if self.epoch.is_none_or(|(epoch, _)| epoch != marker.epoch) {
            let is_of_same_run = self.marker().is_some_and(|former| former.run == marker.run);
            if marker.state == MarkerState::Forgot && is_of_same_run && self.step.is_none() && !self.is_half_marked() {
                // Another proxy has seen the loss, and the marker does not show of what kind it was.
                // But each proxy that has seen it as a replica marks it anew.
                let is_marked_again = self.marker().is_some_and(|former| former.state == MarkerState::Forgot);
                if !is_marked_again || self.reason != QuarantineReason::RoleChanged {
                    self.reason = QuarantineReason::Flushed;
                }
            }
            (self.epoch, self.step, self.discounted) = (Some((marker.epoch, answered)), None, None);
        }
        match &mut self.loss {
            Some((_, unaware @ Unaware::Unmet)) => *unaware = Unaware::Epoch(marker.epoch),
            Some((_, Unaware::Epoch(epoch))) if *epoch == marker.epoch => {}
            Some((loss, _)) => (self.reason, self.loss) = (*loss, None),
            None => {}
        }
    }

    /// Whether the newest look found exactly this under the marker's name.
    pub(super) fn shows(&self, value: Option<&Bytes>) -> bool {
        self.sight.as_ref().is_some_and(|sight| sight.value.as_ref() == value)
    }

    pub(super) fn is_foreign(&self) -> bool {
        self.sight.as_ref().is_some_and(|sight| sight.is_foreign)
    }

    /// The marker of the newest look, if it is of this set.
    pub(super) fn marker(&self) -> Option<&Marker> {
        self.sight.as_ref().filter(|sight| !sight.is_foreign)?.marker.as_ref()
    }

    /// Its marker, unless that has come from a disk or from another server.
    pub(super) fn own_marker(&self) -> Option<&Marker> {
        self.marker().filter(|marker| self.run.as_ref() == Some(&marker.run) && !self.was_replica())
    }

    fn was_replica(&self) -> bool {
        matches!(self.loss, Some((QuarantineReason::RoleChanged, _)))
    }

    /// Whether its own marker says this.
    pub(super) fn is_marked(&self, state: MarkerState) -> bool {
        self.own_marker().is_some_and(|marker| marker.state == state)
    }

    /// Whether it was marked as one that has forgotten, and has no record yet.
    pub(super) fn is_half_marked(&self) -> bool {
        self.carried().is_none() && self.is_marked(MarkerState::Forgot)
    }

    /// Whether its clock has stepped, or is gradually gaining on the proxy's.
    pub(super) fn is_clock_ahead(&self) -> bool {
        self.step.is_some() || self.is_reached == Some(true) && self.clock.is_gaining()
    }

    /// Whether this proxy distrusts its clock, or its own.
    pub(super) fn is_clock_in_doubt(&self, now: Moment) -> bool {
        self.step.is_some() || self.discounted.is_some_and(|until| now < until)
    }

    /// What its memory is worth.
    pub(super) fn memory(&self, now: Moment) -> Memory {
        match self.own_marker().map(|marker| marker.state) {
            None => Memory::Blank,
            Some(MarkerState::Sound) if self.loss.is_none() && !self.is_clock_in_doubt(now) => Memory::Sound,
            Some(_) => Memory::Forgot,
        }
    }

    /// What was read under the record's name, beside the marker of the newest look.
    pub(super) fn record(&self) -> Option<&KeptRecord> {
        self.sight.as_ref()?.record.as_ref()
    }

    /// The members by the record that lies there, wherever that has come from.
    pub(super) fn carried(&self) -> Option<&Members> {
        Some(&self.record()?.parsed.as_ref()?.0)
    }

    /// The members by the record that a proxy has given to this very memory.
    pub(super) fn held(&self) -> Option<&Members> {
        self.own_marker().and(self.carried())
    }

    /// The name by which the others know it. A copy of another's memory has that one's name, and does not tell.
    pub(super) fn shown_name(&self) -> Option<&Name> {
        self.own_marker()?;
        Some(&self.record()?.parsed.as_ref()?.1)
    }

    /// Whether it can be reached, and marker and record have been read.
    pub(super) fn is_here(&self) -> bool {
        self.is_reached == Some(true) && self.record().is_some()
    }

    /// Whether it is here, by a look that was begun at this moment or later.
    pub(super) fn was_read_since(&self, since: Moment) -> bool {
        self.is_here() && self.sight.as_ref().is_some_and(|sight| sight.asked >= since)
    }

    /// Whether it votes for proxies that know no records, and has none.
    pub(super) fn is_unrecorded_voter(&self) -> bool {
        self.record().is_some_and(|kept| kept.parsed.is_none()) && self.is_marked(MarkerState::Sound)
    }
}
