//! Tells a step of all primaries' clocks from a pause of one proxy's, as in a paused virtual machine.
//!
//! That proxy cannot, so it takes the primaries to have stepped. With the step it stores a *report* of the span in which
//! that happened. Another proxy that has watched the same clock throughout the span, and saw no step, marks the report as
//! refuted. Each proxy that the step binds reads that with its next probe.

use super::Membership;
use super::clock_steps::KnownClock;
use super::peer::KnownPrimary;
use crate::lock::{Moment, NodeId};

/// The Unix times between which a primary's clock has seemed to step, by that clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct StepSpan {
    pub from_ms: u64,
    pub to_ms: u64,
}

/// A stored report, in the format of `lib/step_report.lua`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StepReport {
    span: StepSpan,
    has_other_steps: bool,
    is_refuted: bool,
}

/// The steps of one clock that bind this proxy, and that another may refute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Doubt {
    pub(super) span: StepSpan,
    is_refuted: bool,
    /// Until when the primary's votes were ignored anyway.
    ignored_until: Option<Moment>,
}

impl StepSpan {
    fn union(self, other: Self) -> Self {
        Self { from_ms: self.from_ms.min(other.from_ms), to_ms: self.to_ms.max(other.to_ms) }
    }
}

impl StepReport {
    pub fn parse(value: &[u8]) -> Option<Self> {
        let mut words = str::from_utf8(value).ok()?.split(' ');
        let mut number = || words.next()?.parse::<u64>().ok();
        let span = StepSpan { from_ms: number()?, to_ms: number()? };
        let has_other_steps = number()? > 0;
        Some(Self { span, has_other_steps, is_refuted: words.next()? == "refuted" })
    }

    /// Returns the span, if its refutation would void the whole stored step.
    pub fn open_span(self) -> Option<StepSpan> {
        (!self.is_refuted && !self.has_other_steps).then_some(self.span)
    }
}

impl Doubt {
    /// No proxy has watched a clock since 1970.
    pub(super) fn make_irrefutable(&mut self) {
        self.span.from_ms = 0;
    }
}

impl KnownClock {
    pub(super) fn was_refuted(&self, span: StepSpan) -> bool {
        self.refuted.is_some_and(|refuted| refuted.union(span) == refuted)
    }

    pub(super) fn add_doubt(&mut self, span: StepSpan) {
        let doubt = self.doubt.get_or_insert(Doubt { span, is_refuted: false, ignored_until: self.ignored_until });
        doubt.span = doubt.span.union(span);
        doubt.is_refuted = false;
    }
}

impl Membership {
    /// Takes the report that a probe has read, after the clock reading that followed it.
    pub fn observe_step_report(&mut self, node: NodeId, report: Option<StepReport>, now: Moment) {
        let delays_grants = self.tolerated.iter().any(|step| step.is_refutable);
        let clock = &mut self.peers[node.index()].clock;
        let is_trusted = clock.step.is_none() && clock.ignored_until <= Some(now);
        clock.doubt.take_if(|_| is_trusted && !delays_grants);

        let Some(StepReport { span, is_refuted, .. }) = report else { return };
        if is_refuted {
            clock.refuted = Some(span);
        } else if clock.was_refuted(span) {
            clock.to_refute = Some(span);
            self.has_changed = true;
        }

        match &mut clock.doubt {
            Some(doubt) if is_refuted && span.union(doubt.span) == span => {
                doubt.is_refuted = true;
                self.forget_refuted_steps();
            }
            None if !is_refuted && is_trusted && clock.watch.is_steady_since(span.from_ms.saturating_mul(1_000)) => {
                clock.to_refute = Some(span);
                self.has_changed = true;
            }
            _ => {}
        }
    }

    /// Returns the span of the report to mark as refuted on a primary now, if any.
    pub fn step_to_refute(&mut self, node: NodeId) -> Option<StepSpan> {
        self.peers[node.index()].clock.to_refute.take()
    }

    /// One clock may really have stepped during the pause, so all doubts must have been refuted.
    fn forget_refuted_steps(&mut self) {
        let is_cleared = |clock: &KnownClock| clock.step.is_none() && clock.doubt.is_none_or(|doubt| doubt.is_refuted);
        if !self.peers.iter().all(|peer| is_cleared(&peer.clock)) {
            return;
        }

        self.tolerated.retain(|step| !step.is_refutable);
        for KnownPrimary { clock, age, .. } in &mut self.peers {
            if let Some(doubt) = clock.doubt.take() {
                clock.ignored_until = clock.ignored_until.min(doubt.ignored_until);
                age.stepped_at.take_if(|at| clock.ignored_until < Some(*at));
            }
            if self.tolerated.is_empty() && clock.ignored_until.is_none() {
                clock.witnessed = None;
            }
        }

        self.has_changed = true;
    }
}
