//! Failover model: a member's server is replaced, and every old server stays reachable for ever.
//!
//! There is one lock and there are two attempts, each of which may reach any server of a member. Nothing expires or is
//! released, so both attempts succeeding is a second holder. A refill's copy happens in the same step as its
//! announcement, which is the worst case: a later copy can only see more records.

use redlock_locks::primary::members::{Members, sources_needed};
use stateright::{Model, Property};

/// Safety property: at most one of the competing lock attempts is granted.
pub const ONE_HOLDER: &str = "at most one holder";
/// Reachability property: a grant counts the vote of a refilled replacement server.
pub const REFILLED_VOTES: &str = "a refilled server votes for a grant";

const MAX_MEMBERS: usize = 5;

/// Selects how the model handles failovers: by the real protocol, or with one deliberate bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailoverRules {
    /// The model follows the real protocol, without a deliberate bug.
    Protocol,
    /// Deliberate bug: a primary's new server is refilled from the other primaries without telling them that it
    /// replaces the old server.
    NoAnnouncement,
    /// Deliberate bug: each vote reports the latest known server of every primary, but these reports are not compared,
    /// so the vote of a server that has been replaced still counts.
    VotesNotCompared,
    /// Deliberate bug: the vote of a server that has been replaced is rejected only if an earlier reply revealed the
    /// replacement. If a later reply reveals it, the vote still counts.
    OnlyLaterVotesChecked,
    /// Deliberate bug: a new server may vote after a refill from one server fewer than a majority.
    OneSourceFewer,
    /// Deliberate bug: a new server may vote after a refill from N - quorum + 1 servers, which is less than a majority
    /// if N is even.
    BlockingSources,
    /// Deliberate bug: a new server counts every source of its refill towards the required majority, even one that
    /// another server reports as replaced.
    SourcesNotCompared,
    /// Deliberate bug: a new server does not inherit, from the sources of its refill, their lists of the latest known
    /// server of each primary.
    NotInherited,
    /// Deliberate bug: a primary's new server copies lock records from another primary first, and only later tells that
    /// primary that it replaces the old server.
    CopyBeforeAnnouncing,
    /// Deliberate bug: a new server may be refilled from another new server that has not finished its own refill.
    QuarantinedSource,
}

/// The parameters of the model in which primaries get new servers while the old ones stay reachable.
pub struct Failover {
    /// Number of primaries in the modelled set, at most five.
    pub members: usize,
    /// Maximum number of failovers, each of which gives a primary a new server.
    pub replacements: usize,
    /// Selects the real protocol or one deliberate bug.
    pub rules: FailoverRules,
}

/// For each primary, the latest server known to have held that role, as an index into [`World::servers`].
type Vector = [u8; MAX_MEMBERS];

/// The servers' replies collected so far by a lock attempt or a refill.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Replies {
    /// For each primary, the index of the server that replied in that role, or `None` if none has.
    from: [Option<u8>; MAX_MEMBERS],
    /// For each primary, the newest server (incarnation) that any of the collected replies reported for it.
    vector: Vector,
}

impl Replies {
    fn merge(&mut self, vector: Vector) {
        self.vector = std::array::from_fn(|member| self.vector[member].max(vector[member]));
    }

    fn all(&self) -> usize {
        self.from.iter().flatten().count()
    }

    /// Counts the replies that are still valid. A server's reply is invalid if any reply shows that the server has been
    /// replaced.
    fn consistent(&self) -> usize {
        self.from.iter().zip(self.vector).filter(|(from, latest)| from.is_some_and(|from| from >= *latest)).count()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Server {
    member: usize,
    vector: Vector,
    has_record: bool,
    /// While this new server is being refilled, the replies of its sources so far. `None` once it may vote.
    refill: Option<Replies>,
    /// For each primary, whether this new server has copied lock records from it without yet telling it about the
    /// failover.
    unannounced: [bool; MAX_MEMBERS],
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Attempt {
    Collecting(Replies),
    Granted { by_refilled: bool },
}

/// A state of the failover model: all servers, old and new, and both lock attempts.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct World {
    /// All servers, including replaced ones, in the order in which they were started.
    servers: Vec<Server>,
    attempts: [Attempt; 2],
}

/// A transition of the failover model. Servers are identified by their index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// The primary with this index fails over to a new, empty server.
    Replace(usize),
    /// A new server (first field) copies the lock record from another server (second field).
    Copy(u8, u8),
    /// A new server (first field) tells another server (second field) that it has replaced its predecessor, after it
    /// has already copied lock records from that server.
    AnnounceLate(u8, u8),
    /// The server with this index finishes its refill, and starts to vote.
    Finish(u8),
    /// A lock attempt (first field) sets its record on a server (second field), and gets that server's vote.
    Vote(usize, u8),
}

impl Failover {
    fn quorum(&self) -> usize {
        self.members / 2 + 1
    }

    fn sources_needed(&self) -> usize {
        let members = Members::parse(&b"1 1 a b c d e"[..3 + 2 * self.members]).expect("one to five members");
        match self.rules {
            FailoverRules::OneSourceFewer => sources_needed(&members) - 1,
            FailoverRules::BlockingSources => self.members - self.quorum() + 1,
            _ => sources_needed(&members),
        }
    }

    fn copy(&self, world: &mut World, target: u8, source: u8) -> Option<()> {
        let Server { member, has_record, ref refill, .. } = world.servers[usize::from(source)];
        (refill.is_none() || self.rules == FailoverRules::QuarantinedSource).then_some(())?;
        let server = &mut world.servers[usize::from(target)];
        let replies = server.refill.as_mut()?;
        (member != server.member && replies.from[member].replace(source).is_none()).then_some(())?;
        server.has_record |= has_record;
        match self.rules {
            FailoverRules::NoAnnouncement => {}
            FailoverRules::CopyBeforeAnnouncing => server.unannounced[member] = true,
            _ => announce(world, target, source)?,
        }
        Some(())
    }

    fn finish(&self, server: &mut Server) -> Option<()> {
        let replies = server.refill.take()?;
        let sources =
            if self.rules == FailoverRules::SourcesNotCompared { replies.all() } else { replies.consistent() };
        let is_superseded = replies.vector[server.member] > server.vector[server.member];
        (sources >= self.sources_needed() && !is_superseded && !server.unannounced.contains(&true)).then_some(())?;
        if self.rules != FailoverRules::NotInherited {
            server.vector = std::array::from_fn(|member| server.vector[member].max(replies.vector[member]));
        }
        Some(())
    }

    fn vote(&self, world: &mut World, attempt: usize, index: u8) -> Option<()> {
        let server = &mut world.servers[usize::from(index)];
        let Attempt::Collecting(replies) = &mut world.attempts[attempt] else { return None };
        let is_free = server.refill.is_none() && !std::mem::replace(&mut server.has_record, true);
        (is_free && replies.from[server.member].replace(index).is_none()).then_some(())?;
        replies.merge(server.vector);
        let votes = match self.rules {
            FailoverRules::VotesNotCompared => replies.all(),
            FailoverRules::OnlyLaterVotesChecked => (index >= replies.vector[server.member]).then(|| replies.all())?,
            _ => replies.consistent(),
        };
        if votes >= self.quorum() {
            let by_refilled = replies.from.iter().flatten().any(|from| usize::from(*from) >= self.members);
            world.attempts[attempt] = Attempt::Granted { by_refilled };
        }
        Some(())
    }
}

/// Tells server `source` that the new server `target` has replaced its predecessor. In return, `target` learns of the
/// replacements that `source` knows. Returns `None` if `target` is not being refilled.
fn announce(world: &mut World, target: u8, source: u8) -> Option<()> {
    let member = world.servers[usize::from(target)].member;
    let vector = &mut world.servers[usize::from(source)].vector;
    vector[member] = vector[member].max(target);
    let vector = *vector;
    world.servers[usize::from(target)].refill.as_mut()?.merge(vector);
    Some(())
}

fn server(member: usize, index: usize, refill: Option<Replies>) -> Server {
    let mut vector = Vector::default();
    vector[member] = u8::try_from(index).expect("few servers");
    Server { member, vector, has_record: false, refill, unannounced: [false; MAX_MEMBERS] }
}

impl Model for Failover {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        let servers = (0..self.members).map(|member| server(member, member, None)).collect();
        vec![World { servers, attempts: [(); 2].map(|()| Attempt::Collecting(Replies::default())) }]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        let replaced = &world.servers[self.members..];
        if replaced.len() < self.replacements {
            // The members are symmetric, so only the first one that has not been replaced yet needs to be tried.
            let first_unreplaced = replaced.iter().map(|server| server.member + 1).max().unwrap_or(0);
            steps.extend((0..self.members.min(first_unreplaced + 1)).map(Step::Replace));
        }
        for (index, server) in (0..).zip(&world.servers) {
            let Some(replies) = &server.refill else {
                steps.extend([Step::Vote(0, index), Step::Vote(1, index)]);
                continue;
            };
            steps.extend((0..).take(world.servers.len()).map(|source| Step::Copy(index, source)));
            let unannounced = replies.from.iter().zip(server.unannounced).filter(|(_, is_pending)| *is_pending);
            steps.extend(unannounced.filter_map(|(source, _)| Some(Step::AnnounceLate(index, (*source)?))));
            steps.push(Step::Finish(index));
        }
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        let mut next = world.clone();
        match step {
            Step::Replace(member) => next.servers.push(server(member, world.servers.len(), Some(Replies::default()))),
            Step::Copy(target, source) => self.copy(&mut next, target, source)?,
            Step::AnnounceLate(target, source) => {
                next.servers[usize::from(target)].unannounced[world.servers[usize::from(source)].member] = false;
                announce(&mut next, target, source)?;
            }
            Step::Finish(target) => self.finish(&mut next.servers[usize::from(target)])?,
            Step::Vote(attempt, server) => self.vote(&mut next, attempt, server)?,
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_HOLDER, |_, world: &World| {
                !world.attempts.iter().all(|attempt| matches!(attempt, Attempt::Granted { .. }))
            }),
            Property::sometimes(REFILLED_VOTES, |_, world: &World| {
                world.attempts.contains(&Attempt::Granted { by_refilled: true })
            }),
        ]
    }
}
