//! Judges the set: whether it grants locks, and whether a primary may be restarted. No I/O.
//!
//! Readiness, the status page, the metrics and `redlock-proxy primaries` all report this one [`Snapshot`].

use std::fmt::{self, Write as _};
use std::net::Ipv4Addr;
use std::time::Duration;

use crate::lock::Quorum;
use crate::primary::members::{Excess, Membership, SetWait, Youth};
use crate::primary::{LastError, PrimaryState};
use crate::set::{Primaries, PrimarySnapshot};

impl Primaries {
    /// Judges the set by its current state and its latest rehearsal.
    pub fn judge(&self, is_draining: bool) -> Snapshot {
        let quorum = self.quorum().unwrap_or(self.configured_quorum);
        let wait = self.wait();
        let primaries = self.snapshot();
        let voting = primaries.iter().filter(|primary| primary.state == PrimaryState::Up).count();
        let ready = (primaries.is_empty() || voting >= quorum.needed()) && !is_draining;
        let reclaims = self.shared().is_ok_and(|shared| shared.reclaims);
        let is_restoring = self.shared().is_ok_and(|shared| shared.read(|known| known.is_restoring(self.now())));
        let keeps_locks = !is_draining && (is_restoring || (reclaims && wait.is_some_and(SetWait::follows_loss)));
        let mut obstacles = obstacles(&primaries.iter().map(Voter::of).collect::<Vec<_>>(), quorum.needed());
        if obstacles.iter().all(|obstacle| obstacle.cause != Cause::FewVotes) {
            obstacles.extend(self.rehearsals.finding());
            obstacles.extend(self.age_obstacle(&primaries));
        }
        obstacles.extend(self.durability_obstacle());
        let of_members = |known: &Membership| (Some(known.quarantine()), known.max_ttl_excess(self.now()));
        let (pause, max_ttl_excess) = self.shared().map_or_default(|shared| shared.read(of_members));
        let youth = self.set.maturity().and_then(|maturity| maturity.youth(self.max_ttl_limit.long()));
        Snapshot { primaries, voting, quorum, ready, keeps_locks, wait, obstacles, pause, max_ttl_excess, youth }
    }

    fn age_obstacle(&self, primaries: &[PrimarySnapshot]) -> Option<Obstacle> {
        let node = self.shared().ok()?.read(|known| known.maturing_member(self.now()))?;
        let name = &primaries.get(node.index())?.address;
        let text = format!("{name} is younger than the others, and would pass that on; wait for max_ttl_ms");
        Some(Cause::Unrepaired.because(text))
    }
}

/// The state of all primaries at one point in time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// The state of each primary, in configuration order.
    pub primaries: Vec<PrimarySnapshot>,
    /// Number of primaries that may vote.
    pub voting: usize,
    /// The quorum that a lock needs.
    pub quorum: Quorum,
    /// Whether the primaries let the proxy be ready: it is not draining, and a quorum may vote or no primaries are configured.
    pub ready: bool,
    /// Whether no lock can be granted, but holders need this proxy to reclaim theirs.
    pub keeps_locks: bool,
    /// Why and for how long the whole set of primaries is quarantined, or `None` if it is not.
    pub wait: Option<SetWait>,
    /// Why no primary should be restarted now.
    pub obstacles: Vec<Obstacle>,
    /// For how long a majority's data loss would pause locks; `None` with `quarantine: off`.
    pub pause: Option<Duration>,
    pub max_ttl_excess: Option<Excess>,
    /// Why the longest ttl is not granted, although a quorum votes.
    pub youth: Option<Youth>,
}

impl Snapshot {
    /// Returns the number of primaries that must agree, or 0 if the proxy has no primaries and only relays.
    pub fn needed(&self) -> usize {
        if self.primaries.is_empty() { 0 } else { self.quorum.needed() }
    }

    /// Explains a missing quorum by listing the primaries that cannot vote, with the reasons:
    /// `1 of 3 primaries vote, 2 needed: ADDRESS is down (…)`. The wait of a new set is no fault, and is explained
    /// in one sentence instead.
    pub fn without_quorum(&self) -> String {
        let Self { primaries, voting, quorum, wait, .. } = self;
        if let Some(wait) = wait.filter(|wait| !wait.follows_loss()) {
            return wait.to_string();
        }
        let mut reason = format!("{voting} of {} primaries vote, {} needed", primaries.len(), quorum.needed());
        let silent = primaries.iter().filter(|primary| primary.state != PrimaryState::Up);
        for (primary, separator) in silent.zip([":"].into_iter().chain(std::iter::repeat(";"))) {
            // Writing to a string cannot fail.
            let _ = match primary.state {
                PrimaryState::Down if !primary.last_error.as_ref().is_none_or(LastError::is_silence) => {
                    write!(reason, "{separator} {} cannot vote", primary.address)
                }
                PrimaryState::Replica => write!(reason, "{separator} {} cannot vote", primary.address),
                state => write!(reason, "{separator} {} is {state}", primary.address),
            };
            if !primary.quarantine.is_zero() {
                let _ = write!(reason, " for {} s", primary.quarantine.as_secs() + 1);
            }
            if let Some(error) = &primary.last_error {
                let _ = write!(reason, " ({})", error.cause());
            }
        }
        if let Some(wait) = wait {
            let _ = write!(reason, "; {wait}");
        }
        reason
    }
}

/// A reason not to restart a primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Obstacle {
    pub cause: Cause,
    /// What is wrong, and the remedy.
    pub text: String,
}

/// The kinds of [`Obstacle`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// No vote can be spared.
    FewVotes,
    /// One machine has more votes than can be spared.
    SharedHost,
    /// A primary refuses new connections, or a command that locks need.
    NoAccess,
    /// The restarted primary would wait for its whole quarantine.
    NoRefill,
    /// Likewise, as this proxy's configuration demands.
    RefillOff,
    /// `quarantine` is off, and a primary does not sync every write.
    NoSync,
    /// `quarantine` is off, and a primary does not show whether it does.
    SyncUnknown,
    /// A member is younger than the others, or lacks a held lock. Only `RPRIMARIES CHECK` looks for the latter.
    Unrepaired,
    /// Another proxy cannot spare a vote. Only `RPRIMARIES CHECK` asks the others.
    OtherProxy,
}

impl Cause {
    pub const ALL: [Self; 9] = [
        Self::FewVotes,
        Self::SharedHost,
        Self::NoAccess,
        Self::NoRefill,
        Self::RefillOff,
        Self::NoSync,
        Self::SyncUnknown,
        Self::Unrepaired,
        Self::OtherProxy,
    ];

    /// The name in replies, labels and `--accept`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::FewVotes => "few_votes",
            Self::SharedHost => "shared_host",
            Self::NoAccess => "no_access",
            Self::NoRefill => "no_refill",
            Self::RefillOff => "refill_off",
            Self::NoSync => "no_sync",
            Self::SyncUnknown => "sync_unknown",
            Self::Unrepaired => "unrepaired",
            Self::OtherProxy => "other_proxy",
        }
    }

    /// Whether neither the primaries' states nor the configuration show it, so that it needs a warning of its own.
    pub const fn is_latent(self) -> bool {
        !matches!(self, Self::FewVotes | Self::RefillOff)
    }

    /// Whether it forbids a restart unless the operator accepts it. The configuration has accepted the others.
    pub const fn forbids_restart(self) -> bool {
        !matches!(self, Self::RefillOff | Self::SyncUnknown)
    }

    pub(crate) fn because(self, text: String) -> Obstacle {
        Obstacle { cause: self, text }
    }
}

/// Decides when `primaries --wait` allows a restart. Times count from the start of the wait.
#[derive(Debug, Default)]
pub struct RestartWait {
    healthy_since: Option<Duration>,
}

impl RestartWait {
    /// Longer than a proxy takes to notice a failure, unless its probe interval has been raised.
    const HEALTHY_FOR: Duration = Duration::from_secs(3);

    /// Takes the result of a check that ended at `now`, and returns whether the wait is over.
    pub fn handle_check(&mut self, is_healthy: bool, now: Duration) -> bool {
        if !is_healthy {
            self.healthy_since = None;
            return false;
        }

        now >= *self.healthy_since.get_or_insert(now) + Self::HEALTHY_FOR
    }

    /// Returns the pause after a check that `took` this long, so that checks load the primaries half of the time at most.
    pub fn pause(took: Duration) -> Duration {
        took.max(Duration::from_millis(250))
    }
}

/// The facts about a primary that [`obstacles`] needs.
#[derive(Clone, Copy)]
struct Voter<'a> {
    name: &'a str,
    /// The address of its current server.
    server: &'a str,
    /// Whether it is a hash slot of a cluster.
    is_slot: bool,
    votes: bool,
    /// Whether it is connecting or quarantined.
    is_joining: bool,
    why_not: &'a dyn fmt::Display,
}

impl<'a> Voter<'a> {
    fn of(primary: &'a PrimarySnapshot) -> Self {
        Self {
            name: &primary.address,
            server: primary.current_address.as_ref().unwrap_or(&primary.address),
            is_slot: primary.slot.is_some(),
            votes: primary.state == PrimaryState::Up,
            is_joining: matches!(primary.state, PrimaryState::Connecting | PrimaryState::Quarantined),
            why_not: primary.last_error.as_ref().map_or(&"not connected", |error| error),
        }
    }

    fn host(&self) -> &'a str {
        match self.server.rsplit_once(':') {
            Some((host, _)) if !["unix", "localhost", "[::1]"].contains(&host) => host,
            _ => "127.0.0.1",
        }
    }
}

/// Returns why fewer than `quorum` primaries would vote while a server or its machine restarts.
fn obstacles(primaries: &[Voter<'_>], quorum: usize) -> Vec<Obstacle> {
    let voters: Vec<Voter<'_>> = primaries.iter().copied().filter(|primary| primary.votes).collect();
    let few_votes = few_votes(primaries, &voters, quorum).map(|text| Cause::FewVotes.because(text));
    few_votes.or_else(|| Some(Cause::SharedHost.because(shared_host(&voters, quorum)?))).into_iter().collect()
}

fn few_votes(primaries: &[Voter<'_>], voters: &[Voter<'_>], quorum: usize) -> Option<String> {
    if let Some(Voter { name, why_not, .. }) = primaries.iter().find(|primary| primary.is_joining) {
        return Some(format!("{name} does not vote yet ({why_not}); wait until it does"));
    }
    let voting = voters.len();
    let total = primaries.len();
    if voting <= quorum {
        let remedy = match primaries.iter().find(|primary| !primary.votes) {
            Some(Voter { name, why_not, .. }) => format!("first repair {name} ({why_not})"),
            None => "add primaries".to_owned(),
        };
        return Some(format!("{voting} of {total} vote, and {quorum} must vote while one is down; {remedy}"));
    }
    Some(format!("{}; move a slot to another shard", crowding(voters, quorum, |voter| voter.server)?))
}

fn shared_host(voters: &[Voter<'_>], quorum: usize) -> Option<String> {
    let first = voters.first()?.host();
    if first.parse().is_ok_and(|ip: Ipv4Addr| ip.is_loopback()) && voters.iter().all(|voter| voter.host() == first) {
        return None;
    }
    let remedy = match voters.iter().find(|voter| voter.name != voter.server) {
        None => "move one to another machine",
        Some(voter) if voter.is_slot => "fail one back with CLUSTER FAILOVER on a replica on another machine",
        Some(_) => "fail one back to another machine with SENTINEL FAILOVER and the name of its service",
    };
    Some(format!("{}; {remedy}", crowding(voters, quorum, Voter::host)?))
}

/// Describes a `place` without which no quorum votes.
fn crowding<'a>(voters: &[Voter<'a>], quorum: usize, place: impl Fn(&Voter<'a>) -> &'a str) -> Option<String> {
    voters.iter().map(&place).find_map(|crowded| {
        let names: Vec<&str> = voters.iter().filter(|voter| place(voter) == crowded).map(|voter| voter.name).collect();
        let there = names.len();
        let voting = voters.len();
        (voting - there < quorum).then(|| {
            let names = names.join(", ");
            format!(
                "{there} of the {voting} that vote are on {crowded}, and {quorum} must vote while it is down ({names})"
            )
        })
    })
}

#[cfg(test)]
mod tests;
