//! What the faults of a phase mean for each proxy, and which excuses they give. A proxy's own account is used
//! only for its overload, which the schedule does not show.

use std::ops::Range;
use std::time::Duration;

use support::contention::Request;
use support::excuses::{Excuse, Impairment, Loss, Schedule};
use support::pauses::{Event, REFILL, Timeline, Trouble};

use super::holder::{Way, margin};
use super::{LateRenewal, Ping};
use crate::clients::LONGEST_TTL;
use crate::plan::{JITTER, Kind, MINORITY, PRIMARIES, PROXIES, Target};
use crate::record::{Record, Round, SeenFault};
use crate::replacement::fails_back;
use crate::rig::{Rig, SILENCE_TIMEOUT};

/// The proxy's longest backoff between attempts to connect.
const RECONNECT: Duration = Duration::from_millis(250);
/// A proxy checks a replica again after `probe_interval_ms`, and then marks it.
const REPLICA_RECHECK: Duration = Duration::from_secs(1);
/// For how long a new proxy may not know of a queue.
const NEW_PROXY: Duration = Duration::from_secs(1);
/// After this time, a record counts as lasting.
const LASTING: Duration = Duration::from_millis(500);
/// For how long a proxy refuses a server that has been replaced.
const FAILBACK: Duration = Duration::from_secs(5);
/// An adopted lock's renewal waits for its repair, and each has a read, a promise and an accept.
const ROUNDS_BEHIND_REPAIR: u32 = 6;

type Period = Range<Duration>;

/// The faults of a phase so far.
pub(crate) struct Outages {
    views: [View; PROXIES],
    /// Those of data. The same for all proxies.
    losses: Timeline,
    node_timeout: Duration,
}

#[derive(Default)]
struct View {
    /// When members answer this proxy late or not at all. None answers a proxy that is not running.
    absences: Vec<Impairment>,
    /// Those absences in which requests are not dropped, but arrive late.
    backlogs: Vec<Impairment>,
    quarantines: Vec<Impairment>,
    restarts: Vec<Period>,
    suspensions: Vec<Period>,
    /// When it told a client that overload had cost it its quorum.
    overloads: Vec<Duration>,
}

impl Outages {
    pub(crate) fn of(rig: &Rig, record: &Record) -> Self {
        Self::new(&record.round(), &record.stalls.periods(), record.now(), rig.quarantine(), rig.node_timeout())
    }

    pub(super) fn new(
        round: &Round,
        stalls: &[Period],
        now: Duration,
        quarantine: Duration,
        node_timeout: Duration,
    ) -> Self {
        // The operator's command quarantines every member.
        let begun = |during: &Period| Event {
            members: (0..PRIMARIES).collect(),
            during: during.clone(),
            trouble: Trouble::Loss,
        };
        let losses = Timeline { members: PRIMARIES, quarantine, events: round.stuck.iter().map(begun).collect() };
        let mut outages = Self { views: Default::default(), losses, node_timeout };
        for seen in &round.seen_faults {
            outages.add(seen, now);
        }
        round
            .seen_faults
            .iter()
            .filter(|seen| seen.fault.kind.loses_data())
            .for_each(|seen| outages.add_late_marks(seen, now));
        for reply in round.no_quorum.iter().filter(|it| it.text.contains("overloaded") || it.text.contains("busy")) {
            outages.views[reply.proxy].overloads.push(reply.at);
        }
        // The last proxy has no address of a new member until its final restart.
        let last = &mut outages.views[PROXIES - 1];
        if let Some(change) = round.seen_faults.iter().find(|seen| seen.fault.kind == Kind::MembershipChange) {
            let during = change.from..last.restarts.last().map_or(now, |restart| restart.end);
            last.absences.extend(impair(change.fault.primaries.clone(), &during, None));
        }
        // A quarantine begins again under the new members.
        for at in round.changes.iter().copied() {
            let quarantines = (0..PROXIES).flat_map(|proxy| outages.timeline(proxy).quarantines(now));
            let members = quarantines.filter(|it| it.during.contains(&at)).map(|it| it.member).collect();
            outages.losses.events.push(Event { members, during: at..at + RECONNECT, trouble: Trouble::Loss });
        }
        let first = round.attempts.first().map_or_default(|attempt| attempt.at);
        for proxy in 0..PROXIES {
            let stalls = stalls.iter().filter(|stall| first <= stall.end);
            outages.views[proxy].absences.extend(stalls.flat_map(|stall| impair(0..PRIMARIES, stall, None)));
            outages.views[proxy].quarantines = outages.timeline(proxy).quarantines(now);
        }
        outages
    }

    fn add(&mut self, SeenFault { fault, from, to }: &SeenFault, now: Duration) {
        let to = to.unwrap_or(now);
        let directions = if fault.kind == Kind::Slow { 2 } else { 1 };
        let delay = fault.delay().map(|[latency, jitter]| (latency + jitter) * directions);
        let is_backlog = delay.is_some()
            || matches!(fault.kind, Kind::Stopped | Kind::Saving | Kind::ClientsPaused | Kind::Drip | Kind::HeldBack);
        let during = match fault.kind {
            Kind::ScriptsFlushed | Kind::Inspectors => return,
            // This loses data only in its second part.
            Kind::KilledSnapshot => *from + fault.lasts..to + RECONNECT,
            Kind::Replica => *from..to + REPLICA_RECHECK + RECONNECT,
            Kind::Replaced if fails_back(fault) => *from..to + FAILBACK,
            Kind::HalfOpen => *from..*from + Duration::from_millis(SILENCE_TIMEOUT) + RECONNECT,
            _ if is_backlog || fault.kind == Kind::ProxyPaused => *from..to,
            _ => *from..to + RECONNECT,
        };
        // A new member has no records either.
        if fault.kind.loses_data() || fault.kind == Kind::MembershipChange {
            return self.losses.events.push(Event { members: fault.primaries.clone(), during, trouble: Trouble::Loss });
        }
        for proxy in (0..PROXIES).filter(|proxy| fault.proxies.is_empty() || fault.proxies.contains(proxy)) {
            let view = &mut self.views[proxy];
            if fault.kind.target() == Target::Proxies {
                view.absences.extend(impair(0..PRIMARIES, &during, None));
                let periods = if fault.kind == Kind::ProxyPaused { &mut view.suspensions } else { &mut view.restarts };
                periods.push(*from..to);
            }
            let absences = impair(fault.primaries.clone(), &during, delay);
            view.backlogs.extend(absences.iter().filter(|_| is_backlog).cloned());
            view.absences.extend(absences);
        }
    }

    /// A proxy that is cut off during a loss quarantines the member when it returns: if that loss leaves no trace of its
    /// time, or if the other proxies have just restarted, and may not know the member.
    fn add_late_marks(&mut self, SeenFault { fault, from, to }: &SeenFault, now: Duration) {
        let unnoticed = *from..to.unwrap_or(now) + RECONNECT;
        let recently = from.saturating_sub(self.losses.quarantine)..unnoticed.end;
        let is_new = |view: &View| view.restarts.iter().any(|it| overlap(it, &recently));
        let is_traceless = matches!(fault.kind, Kind::Replica | Kind::Replaced);
        for member in fault.primaries.iter().copied() {
            let is_cut_off =
                |it: &&Impairment| it.member == member && self.is_silent(it) && overlap(&it.during, &unnoticed);
            let back_at = |view: &View| view.absences.iter().filter(is_cut_off).map(Impairment::end).max();
            let marked_at = if is_traceless {
                self.views.iter().map(back_at).max()
            } else {
                self.views.iter().filter(|view| !is_new(view)).map(back_at).min()
            };
            let late = |at| Event { members: vec![member], during: at..at + RECONNECT, trouble: Trouble::Loss };
            self.losses.events.extend(marked_at.flatten().map(late));
        }
    }

    /// Returns the schedule for the oracle of pauses.
    pub(super) fn timeline(&self, proxy: usize) -> Timeline {
        let away = |it: &Impairment| Event {
            members: vec![it.member],
            during: it.during.start..it.end(),
            trouble: Trouble::Away,
        };
        let mut timeline = self.losses.clone();
        timeline.events.extend(self.views[proxy].absences.iter().filter(|it| self.is_silent(it)).map(away));
        timeline
    }

    /// Returns the probes for R: those `measured`, plus the injected delay of members that still answer in time.
    pub(super) fn round_trips(&self, measured: &[Ping]) -> Vec<Period> {
        let injected = |it: &Impairment, at: Duration| match it.delay {
            Some(delay) => (delay <= self.node_timeout + JITTER).then_some(delay),
            None => Some(it.during.end.saturating_sub(at)).filter(|rest| *rest <= self.node_timeout),
        };
        let correct = |(_, probe): &Ping| {
            let backlogs =
                self.views.iter().flat_map(|view| &view.backlogs).filter(|it| it.during.contains(&probe.start));
            probe.start..probe.end + backlogs.filter_map(|it| injected(it, probe.start)).max().unwrap_or_default()
        };
        // The ping of a suspended proxy measures the fault.
        let is_suspended = |(proxy, probe): &Ping| proxy.is_some_and(|proxy| self.is_suspended(proxy, probe));
        measured.iter().filter(|probe| !is_suspended(probe)).map(correct).collect()
    }

    /// Returns the excuse for a lost lock, or a time at which a renewal would have succeeded.
    pub(super) fn loss(&self, proxy: usize, way: Way, loss: &Loss) -> Result<Excuse, Duration> {
        let view = &self.views[proxy];
        if way == Way::Session && view.restarts.iter().any(|restart| restart.contains(&loss.deadline)) {
            return Ok(Excuse::NOT_RENEWING);
        }
        let loss = &Loss { patience: if way == Way::Rextend { self.node_timeout } else { loss.patience }, ..*loss };
        let mut schedule = Schedule { members: PRIMARIES, margin: margin(loss), impairments: view.absences.clone() };
        if let Ok(excuse) = schedule.excuse(loss) {
            return Ok(excuse);
        }

        schedule.impairments.extend_from_slice(&view.quarantines);
        let patience = (loss.ttl * 2 / 3).saturating_sub(schedule.margin) / ROUNDS_BEHIND_REPAIR;
        let has_slow_repair =
            way == Way::Adopted && schedule.excuse(&Loss { patience, ..*loss }) == Ok(Excuse::NO_RECORD);
        match schedule.excuse(loss) {
            Ok(excuse) if excuse == Excuse::NO_MAJORITY => Ok(Excuse::QUARANTINE),
            Err(_) if has_slow_repair => Ok(Excuse::NO_RECORD),
            verdict => verdict,
        }
    }

    /// Even overload excuses no pause beyond the guaranteed time.
    pub(super) fn pause(&self, proxy: usize, pause: &Period) -> Option<Excuse> {
        let is_overloaded = self.views[proxy].overloads.iter().any(|at| pause.contains(at));
        (is_overloaded && pause.end <= pause.start + REFILL).then_some(Excuse::OVERLOAD)
    }

    /// Lasting records must block every quorum, together with the members that do not vote.
    pub(super) fn null(&self, null: &Request, requests: &[Request]) -> Option<Excuse> {
        let rivals =
            requests.iter().filter(|rival| *rival != null && rival.keys.iter().any(|key| null.keys.contains(key)));
        let may_have_leftover = |member| rivals.clone().any(|rival| self.may_leave_record(rival, member, null));
        let is_blocked =
            |member| may_have_leftover(member) || self.misses(null.proxy, member, &(null.sent..null.answered));
        let has_waited = null.answered >= null.sent + null.wait;
        (has_waited && (0..PRIMARIES).any(may_have_leftover) && is_majority(is_blocked))
            .then_some(Excuse::LASTING_RECORDS)
    }

    /// Whether the member may have missed a delete of `rival`, and no retry has removed the record before `null`.
    fn may_leave_record(&self, rival: &Request, member: usize, null: &Request) -> bool {
        let View { restarts, quarantines, .. } = &self.views[rival.proxy];
        let end = rival.released.unwrap_or(rival.answered);
        let since = rival.sent..null.answered;
        let is_pending = self.misses(rival.proxy, member, &(rival.sent..end))
            && (self.misses(rival.proxy, member, &(null.sent..null.answered))
                || restarts.iter().any(|it| overlap(it, &since)));
        // A snapshot or a refill can bring the record back.
        let is_restored = quarantines.iter().any(|it| it.member == member && overlap(&it.during, &since));
        // The records of a grant need no time to look like a holder's.
        let age = if rival.is_null() { LASTING } else { Duration::ZERO };
        let is_lasting = rival.sent + age <= null.answered && null.sent <= end + Duration::from_millis(LONGEST_TTL);
        is_lasting && (is_pending || is_restored)
    }

    pub(super) fn overtaking(&self, waiter: &Request, later: &Request) -> Option<Excuse> {
        // A proxy keeps its own waiters in order, once it has read their requests.
        let is_local = waiter.proxy == later.proxy && !self.is_suspended(waiter.proxy, &(waiter.sent..waiter.sent));
        let period = waiter.sent..later.answered;
        let is_overloaded = |at: &Duration| overlap(&(at.saturating_sub(self.node_timeout)..*at), &period);
        if !is_local
            && (self.loses_quorum(waiter.proxy, &period)
                || self.views[waiter.proxy].overloads.iter().any(is_overloaded))
        {
            return Some(Excuse::PASSED_OVER);
        }
        let is_new =
            self.views[later.proxy].restarts.iter().any(|it| (it.start..it.end + NEW_PROXY).contains(&later.sent));
        (is_new && later.wait.is_zero()).then_some(Excuse::NEW_PROXY)
    }

    pub(super) fn revival(&self, renewal: &LateRenewal) -> Option<Excuse> {
        let (granting, taken) = &renewal.release.taken;
        let (releasing, released) = &renewal.release.released;
        let since = released.start..renewal.during.end;
        let lost = || self.views[renewal.proxy].quarantines.iter().filter(|it| overlap(&it.during, &since));
        let mut missed =
            self.views[*releasing].absences.iter().filter(|it| overlap(&(it.during.start..it.end()), released));
        let delays_request = |it: &Impairment| {
            let arrival = it.delay.map_or(it.during.end, |delay| taken.end + delay);
            overlap(&it.during, taken) && released.start <= arrival
        };
        if missed.any(|source| lost().any(|refilled| refilled.member != source.member)) {
            Some(Excuse::MISSED_RELEASE)
        } else if self.views[*granting].backlogs.iter().any(delays_request) {
            Some(Excuse::DELAYED_REQUEST)
        } else {
            let is_in_grace = lost().next().is_some() && self.loses_quorum(renewal.proxy, &renewal.during);
            (renewal.may_reclaim && is_in_grace).then_some(Excuse::RECLAIMED)
        }
    }

    /// Returns since when the set may be stuck: after `last_grant`, a majority lacked its data, and in that outage each
    /// proxy restarted, or saw no quorum for `memory`.
    pub(crate) fn stuck_since(&self, last_grant: Duration, memory: Duration) -> Option<Duration> {
        let forgets = |(proxy, view): (usize, &View)| {
            let end = view.quarantines.iter().map(Impairment::end).max()?;
            let excuses = self.timeline(proxy).excuses(end);
            excuses.chunk_by(|one, next| one.0.end == next.0.start).find_map(|ticks| {
                let lost = ticks.iter().rfind(|(_, excuse)| *excuse == Excuse::MAJORITY_LOST)?;
                let outage = ticks[0].0.start..lost.0.end;
                let forgets =
                    outage.start + memory <= outage.end || view.restarts.iter().any(|it| overlap(it, &outage));
                (last_grant < outage.end && forgets).then_some(outage.start)
            })
        };
        let times: Option<Vec<_>> = self.views.iter().enumerate().map(forgets).collect();
        times?.into_iter().chain([last_grant]).max()
    }

    /// Whether a read may have ended without some member's reply. A repeated read does not wait for a slow one.
    pub(crate) fn may_lack_member(&self, proxy: usize, period: &Period) -> bool {
        let View { absences, quarantines, .. } = &self.views[proxy];
        absences.iter().chain(quarantines).any(|it| overlap(&(it.during.start..it.end()), period))
    }

    fn loses_quorum(&self, proxy: usize, period: &Period) -> bool {
        let View { absences, quarantines, .. } = &self.views[proxy];
        let starts = absences.iter().chain(quarantines).map(|it| it.during.start).filter(|at| period.contains(at));
        starts.chain([period.start]).any(|at| is_majority(|member| self.misses(proxy, member, &(at..at))))
    }

    /// Whether the proxy may lack the member's vote at some moment of `period`.
    fn misses(&self, proxy: usize, member: usize, period: &Period) -> bool {
        let View { absences, quarantines, .. } = &self.views[proxy];
        let mut own = absences.iter().chain(quarantines).filter(|it| it.member == member);
        own.any(|it| self.is_silent(it) && overlap(&(it.during.start..it.end()), period))
    }

    fn is_suspended(&self, proxy: usize, period: &Period) -> bool {
        self.views[proxy].suspensions.iter().any(|it| overlap(it, period))
    }

    fn is_silent(&self, impairment: &Impairment) -> bool {
        impairment.delay.is_none_or(|delay| delay > self.node_timeout)
    }
}

fn impair(members: impl IntoIterator<Item = usize>, during: &Period, delay: Option<Duration>) -> Vec<Impairment> {
    members.into_iter().map(|member| Impairment { member, during: during.clone(), delay }).collect()
}

fn is_majority(counts: impl Fn(usize) -> bool) -> bool {
    (0..PRIMARIES).filter(|member| counts(*member)).count() > MINORITY
}

fn overlap(one: &Period, other: &Period) -> bool {
    one.start <= other.end && other.start <= one.end
}
