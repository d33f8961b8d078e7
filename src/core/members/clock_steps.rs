//! Decides what a forward step of primaries' clocks means. It expires their records early.
//!
//! - On a minority it is a data loss, which a refill repairs.
//! - Otherwise the cause is a clock that the primaries share, or the proxy's own. So no member is marked. If the clocks have
//!   gained at most [`CLOCK_GAIN`], this proxy holds each grant back by that gain, so that the previous holder's validity
//!   has ended. If they have gained more, it ignores their votes. Either lasts as long as a quarantine. A long lock
//!   may outlast that. So its validity allows for a small step, and a large one sets the members' ages to zero.
//!
//! A proxy that starts later cannot see the step, and one that was away may not. So those that saw it store it, and a
//! [`StoredStep`] binds only a proxy that has not read that server process before, or has just had a *gap* in its readings. A
//! proxy whose own clock is at fault therefore disturbs none that kept watching, and those refute it: see `clock_doubts`.
//!
//! A gain of more than 50 ms beyond the allowed drift is a step, whether it was sudden or slewed. Until it is detected,
//! a lock can expire early on that primary by at most 50 ms plus a round trip. A backward step only prolongs records.
//!
//! All grants are held back, whichever members voted, because a refill may have copied a shortened record. The delay is
//! taken from the validity, so a request with a shorter ttl gets `NOQUORUM`. Renewals and releases do not wait.

use alloc::vec::Vec;
use core::time::Duration;

use super::clock_doubts::{Doubt, StepSpan};
use super::clock_watch::{ClockReading, ClockWatch, Gain, RESOLUTION};
use super::peer::KnownPrimary;
use super::{Membership, QuarantineReason, process_of};
use crate::limits::{CLOCK_GAIN, CLOCK_STEP, MARKING_RETRY_DELAY, PROMPT_REPLY};
use crate::lock::{Drift, Moment, NodeId, NodeSet};

/// The stored gain of a clock that has stepped too far for its votes to count.
const INTOLERABLE: Duration = Duration::from_secs(1_000_000);

/// What this proxy knows about one primary's clock.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct KnownClock {
    pub(super) watch: ClockWatch,
    /// When the latest reading was requested.
    pub(super) read_at: Option<Moment>,
    /// The Unix time that it has shown, in milliseconds.
    pub(super) shown_ms: u64,
    /// When the latest gap in the readings ended.
    gap_ended: Option<Moment>,
    /// When it was seen to step, until that step has been classified.
    pub(super) step: Option<Moment>,
    gain: Gain,
    /// Until when the primary's votes are ignored, after a majority's large step.
    pub(super) ignored_until: Option<Moment>,
    /// Until when a step that this proxy saw itself must be stored on the primary, and when it is written next.
    pub(super) witnessed: Option<(Moment, Moment)>,
    pub(super) doubt: Option<Doubt>,
    /// The span of another proxy's report that this one has yet to mark as refuted.
    pub(super) to_refute: Option<StepSpan>,
    /// The last span that was read as refuted. An older snapshot can bring its report back.
    pub(super) refuted: Option<StepSpan>,
}

/// What the unclassified steps call for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    DataLoss,
    HoldBack,
    IgnoreVotes,
}

/// A step by which grants are held back.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct ToleratedStep {
    /// By primary.
    gains: Vec<Gain>,
    until: Moment,
    /// The unreachable primaries, whose next readings may still show it, and until when.
    unread: (NodeSet, Moment),
    /// Whether each primary that showed it has a [`Doubt`].
    pub(super) is_refutable: bool,
}

/// The recent steps of a majority's clocks, as a primary stores them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredStep {
    pub gain: Duration,
    /// For how much longer they matter.
    pub left: Duration,
    /// `None` if they cannot be refuted.
    pub span: Option<StepSpan>,
}

impl KnownClock {
    pub(super) fn new(drift: Drift) -> Self {
        let watch = ClockWatch::new(drift);
        let gain = Gain::default();
        Self {
            watch,
            read_at: None,
            shown_ms: 0,
            gap_ended: None,
            step: None,
            gain,
            ignored_until: None,
            witnessed: None,
            doubt: None,
            to_refute: None,
            refuted: None,
        }
    }

    /// Returns whether the reading shows a step. One that `is_accounted_for` by a new marker does not count.
    pub(super) fn observe(&mut self, reading: ClockReading, is_accounted_for: bool) -> bool {
        if self.read_at <= Some(reading.asked) {
            (self.read_at, self.shown_ms) = (Some(reading.asked), reading.micros / 1_000);
        }
        let baseline = self.watch.baseline_micros().unwrap_or(0);
        let Some(gain) = self.watch.observe(reading).filter(|_| !is_accounted_for) else { return false };

        let earlier = self.step.map_or_else(Gain::default, |_| self.gain);
        self.gain = Gain { least: earlier.least + gain.least, most: earlier.most + gain.most, ..gain };
        self.step.get_or_insert(reading.answered);
        if gain.least > RESOLUTION || self.doubt.is_some() {
            self.add_doubt(StepSpan { from_ms: baseline / 1_000, to_ms: reading.micros / 1_000 });
        }
        true
    }
}

impl Membership {
    /// Returns how long a grant must be held back after its quorum is complete.
    pub fn grant_delay(&self) -> Duration {
        self.tolerated_gain(|gain| gain.most)
    }

    fn tolerated_gain(&self, bound: impl Fn(&Gain) -> Duration) -> Duration {
        self.tolerated.iter().filter_map(|step| step.gains.iter().map(&bound).max()).sum()
    }

    /// Records the step that the server `run` stores. A handshake must report it before its first probe.
    pub fn inherit_step(&mut self, node: NodeId, run: &str, step: StoredStep, now: Moment) {
        let peer = &self.peers[node.index()];
        let is_new_process = peer.run.as_deref().map(process_of) != Some(process_of(run));
        let is_refuted = step.span.is_some_and(|span| peer.clock.was_refuted(span));
        if is_new_process && !is_refuted {
            self.bind(node, step, now);
        }
    }

    /// Whether the next probe must read the stored step. Another proxy stores it only once it has classified it.
    pub fn may_have_missed_step(&self, node: NodeId, now: Moment) -> bool {
        let stored_by = |ended| self.classification_deadline(ended).after(2 * self.rules.probe_interval);
        self.has_gap(node, now) || self.peers[node.index()].clock.gap_ended.is_some_and(|ended| now < stored_by(ended))
    }

    /// Takes the step that such a probe has read.
    pub fn observe_stored_step(&mut self, node: NodeId, step: StoredStep, now: Moment) {
        let clock = &self.peers[node.index()].clock;
        let has_watched = step.span.is_some_and(|span| clock.watch.is_steady_since(span.from_ms.saturating_mul(1_000)));
        let is_being_classified = step.gain < INTOLERABLE && clock.step.is_some();
        let is_allowed_for = step.gain <= self.grant_delay() + CLOCK_STEP;

        if !has_watched && !is_being_classified && !is_allowed_for {
            self.bind(node, step, now);
            self.views.void(self.views.current);
        }
    }

    /// Must precede each reading of the primary's clock.
    pub(super) fn note_gap(&mut self, node: NodeId, now: Moment) {
        if self.has_gap(node, now) {
            let clock = &mut self.peers[node.index()].clock;
            clock.gap_ended = Some(now);
            clock.watch.interrupt();
        }
    }

    /// In a gap, a step can hide in the allowance for drift, or be set right again.
    fn has_gap(&self, node: NodeId, now: Moment) -> bool {
        let read_at = self.peers[node.index()].clock.read_at;
        read_at.is_some_and(|at| now.since(at) > self.rules.probe_interval + PROMPT_REPLY)
    }

    fn bind(&mut self, node: NodeId, step: StoredStep, now: Moment) {
        let until = now.after(step.left + self.rules.drift.during(step.left));
        let most = step.gain.saturating_sub(self.grant_delay());

        let peer = &mut self.peers[node.index()];
        if let Some(span) = step.span {
            peer.clock.add_doubt(span);
        }
        if step.gain >= INTOLERABLE {
            let is_news = peer.clock.ignored_until <= Some(now);
            peer.age.stepped_at = peer.age.stepped_at.or(is_news.then_some(now));
            peer.clock.ignored_until = peer.clock.ignored_until.max(Some(until));
        } else {
            let gains = [Gain { most, ..Gain::default() }].into();
            self.tolerated.push(ToleratedStep {
                gains,
                until,
                unread: (NodeSet::EMPTY, now),
                is_refutable: step.span.is_some(),
            });
            if step.span.is_none() {
                // Only the excess over the other steps was added, so this one rests on them.
                self.tolerated.iter_mut().for_each(|step| step.is_refutable = false);
            }
            self.tolerated.iter_mut().for_each(|step| step.until = step.until.max(until));
        }
        self.has_changed = true;
    }

    /// Returns the step to store on a primary now, if any. It is repeated, since the write or the key may be lost.
    pub fn step_to_store(&mut self, node: NodeId, now: Moment) -> Option<StoredStep> {
        let clock = &mut self.peers[node.index()].clock;
        let (until, _) = clock.witnessed.filter(|(until, due)| *due <= now && now < *until)?;
        clock.witnessed = Some((until, now.after(MARKING_RETRY_DELAY / 2)));

        // A stored gain never falls, so a bound that a stall has inflated gets the time to be narrowed first.
        let is_recent = |it: ClockReading| now.since(it.answered) < 2 * self.rules.probe_interval;
        let settled = |gain: &Gain| if gain.slow_reading.is_some_and(is_recent) { gain.least } else { gain.most };
        let span = clock.doubt.map(|doubt| doubt.span);
        let gain = if clock.ignored_until > Some(now) { INTOLERABLE } else { self.tolerated_gain(settled) };
        Some(StoredStep { gain, left: until.since(now), span })
    }

    /// Revises the tolerated steps by a later reading. Clocks that show one step a moment apart must not add it up.
    pub(super) fn revise_clock_steps(&mut self, node: NodeId, reading: ClockReading) {
        let now = reading.answered;
        let until = reading.answered.after(self.quarantine());
        if let Some(step) = self.tolerated.last_mut().filter(|it| it.unread.0.contains(node) && now < it.unread.1) {
            step.unread.0.remove(node);
            let clock = &mut self.peers[node.index()].clock;
            if clock.step.take_if(|_| clock.gain.least <= CLOCK_GAIN).is_some() {
                step.gains[node.index()] = clock.gain;
                step.until = until;
                self.has_changed = true;
            }
        }

        for gain in self.tolerated.iter_mut().filter_map(|step| step.gains.get_mut(node.index())) {
            let before = gain.most;
            gain.narrow(reading, self.rules.drift);
            self.has_changed |= gain.most < before;
        }
    }

    /// Decides once every other primary has been probed since the step, or the wait for that has timed out.
    pub(super) fn classify_clock_steps(&mut self, now: Moment) {
        if self.tolerated.first().is_some_and(|step| step.until <= now) {
            self.tolerated.remove(0);
            self.has_changed = true;
        }

        let is_decidable = |since| now >= self.classification_deadline(since) || self.has_read_clocks_since(since);
        if self.peers.iter().filter_map(|peer| peer.clock.step).any(is_decidable) {
            self.decide_clock_steps(now);
        }
    }

    /// Unreachable primaries matter too: if all links were lost together, it was the proxy that was suspended. But they cannot
    /// change the verdict on a majority's small steps.
    fn has_read_clocks_since(&self, since: Moment) -> bool {
        let small = self.stepped().filter(|clock| clock.gain.least <= CLOCK_GAIN).count();
        let is_settled = small >= self.rules.quorum.blocking();

        let others = self.peers.iter().filter(|peer| peer.run.is_some() && peer.clock.step.is_none());
        others.filter(|peer| peer.is_reached == Some(true) || !is_settled).all(|peer| peer.clock.read_at >= Some(since))
    }

    /// The clocks whose steps are unclassified.
    fn stepped(&self) -> impl Iterator<Item = &KnownClock> {
        self.peers.iter().map(|peer| &peer.clock).filter(|clock| clock.step.is_some())
    }

    #[cold]
    fn decide_clock_steps(&mut self, now: Moment) {
        let verdict = self.step_verdict(now);
        let until = now.after(self.quarantine());
        if verdict == Verdict::HoldBack {
            self.tolerate_steps(now, until);
        }

        for peer in self.peers.iter_mut().filter(|peer| peer.clock.step.is_some()) {
            peer.clock.step = None;
            match verdict {
                Verdict::HoldBack => {}
                Verdict::DataLoss => peer.record_loss(QuarantineReason::ClockStepped),
                Verdict::IgnoreVotes => {
                    peer.clock.ignored_until = Some(until);
                    peer.age.stepped_at = Some(now);
                    peer.clock.witnessed = Some((until, now));
                    self.quarantines += 1;
                }
            }
        }
        self.has_changed = true;
    }

    /// The rule of this module.
    fn step_verdict(&self, now: Moment) -> Verdict {
        let gain = self.stepped().map(|clock| clock.gain.least).max().unwrap_or_default();
        let follows_large_step = self.stepped().any(|clock| clock.ignored_until > Some(now));
        let is_small = gain + self.tolerated_gain(|it| it.least) <= CLOCK_GAIN && !follows_large_step;

        // Clocks are seldom stepped at the same moment, so the first may have been taken for a minority.
        let is_lost = |peer: &KnownPrimary| peer.standing.loss().is_some() || peer.standing.is_recovering();
        let affected = self.peers.iter().filter(|peer| peer.is_clock_ahead() || is_lost(peer)).count();
        let ahead = self.peers.iter().filter(|peer| peer.is_clock_ahead()).count();

        let blocking = self.rules.quorum.blocking();
        if is_small && affected >= blocking {
            Verdict::HoldBack
        } else if ahead >= blocking {
            Verdict::IgnoreVotes
        } else {
            Verdict::DataLoss
        }
    }

    fn tolerate_steps(&mut self, now: Moment, until: Moment) {
        let gain = |peer: &KnownPrimary| if peer.clock.step.is_some() { peer.clock.gain } else { Gain::default() };
        let unread = self.rules.quorum.nodes().filter(|it| self.peers[it.index()].is_reached != Some(true));
        let step = ToleratedStep {
            gains: self.peers.iter().map(gain).collect(),
            until,
            unread: (unread.collect(), self.classification_deadline(now)),
            is_refutable: self.stepped().all(|clock| clock.doubt.is_some()),
        };
        self.tolerated.push(step);
        self.peers.iter_mut().for_each(|peer| peer.clock.witnessed = Some((until, now)));

        // The validities of the rounds in flight rest on records that the step has shortened.
        self.views.void(self.views.current);
    }

    /// The deadline for deciding about a step that was seen at `since`.
    pub(super) fn classification_deadline(&self, since: Moment) -> Moment {
        since.after(self.rules.probe_interval + self.rules.silence_timeout)
    }
}
