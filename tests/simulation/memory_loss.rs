//! Data loss faults. Primaries restart empty or from an old snapshot, are flushed, temporarily become replicas, or have
//! their clocks stepped. Proxies crash and lose what they knew about the primaries.

use redlock_locks::lock::NodeId;

use super::driver::Link;
use super::history::Actor;
use super::network::{Event, State};
use super::primary::{Micros, RestartFrom};

/// Whether a simulation with data loss also has clock jumps or proxy crashes.
///
/// A newly started proxy cannot detect a clock jump that no other proxy has recorded on the primary yet. The guarantees
/// exclude that case, so no run has both.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MemoryLoss {
    Steps,
    Crashes,
}

impl State {
    /// Injects a random fault that loses state: the link's primary restarts, is flushed or becomes a replica, clocks
    /// jump, or the link's proxy crashes. `memory_loss` selects which of the last two can occur.
    pub(super) fn inject_data_loss(&mut self, memory_loss: MemoryLoss, link: usize) {
        let Link { primary, proxy, .. } = self.links[link];
        match self.random.between(0, 99) {
            0..=19 => self.restart(primary, RestartFrom::Empty),
            20..=44 => self.restart(primary, RestartFrom::Snapshot),
            45..=64 => self.flush_all(primary),
            65..=74 => self.demote(primary),
            _ if memory_loss == MemoryLoss::Crashes => self.crash(proxy),
            75..=79 => {
                let by = -i64::try_from(self.random.between(10_000, 500_000)).expect("short");
                self.step(primary, by);
            }
            80..=83 => {
                let by = self.step_forward();
                let several = self.random.between(2, self.primaries.len() as u64);
                for number in 0..several {
                    let primary =
                        (primary + usize::try_from(number).expect("the count is small")) % self.primaries.len();
                    self.step(primary, by);
                }
            }
            _ => {
                let by = self.step_forward();
                self.step(primary, by);
            }
        }
    }

    /// Returns a random clock step between a second and an hour.
    fn step_forward(&mut self) -> i64 {
        let longest = self.random.pick(&[1_000_000, 5_000_000, 3_600_000_000]);
        i64::try_from(self.random.between(1_000_000, longest)).expect("short")
    }

    pub(super) fn restart(&mut self, primary: usize, from: RestartFrom) {
        match from {
            RestartFrom::Empty => self.record_data_loss(primary, "starts empty"),
            RestartFrom::Snapshot => self.record_data_loss(primary, "starts from its snapshot"),
            RestartFrom::Disk => {
                self.checker.history.add_event(self.now, Actor::Primary(primary), "starts from its disk", 0);
            }
        }
        self.primaries[primary].restart(self.now, from);
        self.health[primary].stalled_until = self.now;
        self.health[primary].backlog.clear();
        if self.random.percent(50) {
            self.health[primary].unreachable_until = self.now + self.random.between(1_000, 200_000);
        }
        for connection in &mut self.connections {
            connection.severed |= connection.server == primary;
        }
        for link in 0..self.links.len() {
            // The remaining links detect the restart through their silence timeout.
            if self.links[link].primary == primary && self.random.percent(70) {
                self.lose(link);
            }
        }
    }

    pub(super) fn flush_all(&mut self, primary: usize) {
        self.record_data_loss(primary, "is flushed");
        self.primaries[primary].flush(self.now);
    }

    /// Steps a primary's clock by `by` microseconds. Does nothing unless every proxy has read that clock before,
    /// because a step cannot be detected from a first reading.
    pub(super) fn step(&mut self, primary: usize, by: i64) {
        let mut links = self.links.iter().filter(|link| link.primary == primary);
        if links.any(|link| link.run.is_empty()) {
            return;
        }
        let by = if by > 0 && self.plan.has_large_steps { by + 2_000_000 } else { by };
        if (1..=2_000_000).contains(&by) {
            self.checker.small_steps.push((self.now + self.plan.pace.longest_ttl_ms() * 1_000, by.unsigned_abs()));
        }
        let what = if by < 0 { "has its clock set back, us:" } else { "has its clock set forward, us:" };
        self.checker.history.add_event(self.now, Actor::Primary(primary), what, by.unsigned_abs());
        self.primaries[primary].step(self.now, by);
        self.incidents.steps += 1;
    }

    /// Makes the primary a replica for a while, so that its data is replaced by its master's.
    pub(super) fn demote(&mut self, primary: usize) {
        let others = self.primaries.len() - 1;
        let master = (primary + 1 + self.random.below(others)) % self.primaries.len();
        self.primaries[primary].is_replica = true;
        self.checker.history.add_event(self.now, Actor::Primary(primary), "becomes a replica of", master as u64);
        let at = self.now + self.random.between(20_000, 600_000);
        self.schedule(at, Event::Promote { primary, master });
    }

    pub(super) fn promote(&mut self, primary: usize, master: usize) {
        if !self.primaries[primary].is_replica {
            // The primary has restarted in the meantime.
            return;
        }
        self.record_data_loss(primary, "is a primary again");
        self.primaries[primary].is_replica = false;
        if self.primaries[master].is_marked() {
            let [primary, master] = self.primaries.get_disjoint_mut([primary, master]).expect("two of them");
            primary.copy(self.now, master);
        } else {
            // The master is empty, or has itself just copied this primary.
            self.primaries[primary].flush(self.now);
        }
    }

    /// Crashes a proxy, which loses all its state including pending releases, and queues it for a restart.
    pub(super) fn crash(&mut self, proxy: usize) {
        let life = self.trackers.lives[proxy];
        self.checker.history.add_event(self.now, Actor::Proxy(proxy), "ends, after so many former lives:", life);
        for link in 0..self.links.len() {
            if self.links[link].proxy == proxy {
                let at = self.now + self.random.between(5_000, 50_000);
                self.schedule(at, Event::Subscribe { link });
            }
        }
        self.restart_proxy(proxy);
        self.order.forget(proxy);
        self.ended.push(proxy);
        self.crashed_at = Some(self.now);
    }

    fn record_data_loss(&mut self, primary: usize, what: &'static str) {
        self.incidents.losses += 1;
        self.checker.history.add_event(self.now, Actor::Primary(primary), what, 0);
        self.fences().counters_lost(self.now);
    }

    /// Reports the records that remain on a primary after the system has become idle. Skips the check if a recent data
    /// loss or proxy crash could explain them.
    pub(super) fn check_for_leaks(&mut self, key: usize, node: NodeId, longest_ttl: Micros) {
        let primary = self.primary_of(node);
        if !self.may_have_leftovers(primary, longest_ttl) {
            let left: Vec<_> = self.primaries[primary].holders(key, self.now).cloned().collect();
            for token in &left {
                self.checker.check_leftover(self.now, key, node, token);
            }
        }
    }

    /// Returns whether a recent data loss or proxy crash excuses the primary for still storing a lock that was released
    /// or never granted.
    fn may_have_leftovers(&self, primary: usize, longest_ttl: Micros) -> bool {
        // A crashed proxy's pending withdrawals are never sent, and its last requests may arrive late.
        let crashed_at = self.crashed_at.map(|at| at + longest_ttl);
        let lost_data_at = self.primaries[primary].lost_data_at.max(crashed_at);
        lost_data_at.is_some_and(|at| at + longest_ttl > self.now)
    }
}
