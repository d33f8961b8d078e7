//! A schedule is all the input of a world: a deployment, and what happens to it when.

use std::fmt::{self, Debug};

use crate::canaries::Canary;
use crate::clients::{Client, Crowd, Programs, Worker};
use crate::hosts::{Hosts, MEMBERS, NONE};
use crate::server::{Disk, Eviction, Product};
use crate::world::{Front, Settings};

/// A time or a duration, in milliseconds.
pub(crate) type Ms = u64;

/// A duration that outlasts any schedule without a [`Event::Night`].
pub(crate) const EVER: Ms = 10_000_000;
pub(crate) const HOUR: Ms = 3_600_000;
pub(crate) const DAY: Ms = 24 * HOUR;

#[derive(Debug, Clone)]
pub(crate) struct Schedule {
    pub(crate) setup: Setup,
    /// Their times count from when the sets have begun.
    pub(crate) events: Vec<(Ms, Event)>,
    /// When all faults heal, and the clients stop.
    pub(crate) length: Ms,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Setup {
    /// Decides tokens, jitter, and the values within the ranges below.
    pub(crate) seed: u64,
    pub(crate) canary: Option<Canary>,
    /// Whether there is only one failure at a time, which must harm no client.
    pub(crate) is_routine: bool,
    pub(crate) members: usize,
    pub(crate) max_ttl: Ms,
    pub(crate) members_memory: Ms,
    pub(crate) proxies: Vec<Settings>,
    /// The proxies that only an event starts.
    pub(crate) late: Hosts,
    pub(crate) products: [Product; MEMBERS],
    pub(crate) discovery: [Discovery; MEMBERS],
    pub(crate) disks: [Disk; MEMBERS],
    pub(crate) eviction: Eviction,
    /// `None` if the world has no upstreams.
    pub(crate) upstream_disk: Option<Disk>,
    /// Whether `INFO` omits the memory limit and the eviction policy, as on managed services.
    pub(crate) hides_limits: bool,
    /// `replica-announced no`
    pub(crate) hides_replicas: bool,
    /// The range of round trips. Each pair of hosts has its own.
    pub(crate) round_trip: (Ms, Ms),
    /// The most that is added to one packet's delay.
    pub(crate) jitter: Ms,
    /// How long a barrier keeps a server waiting for its threads.
    pub(crate) barrier_time: Ms,
    /// The most by which the servers' clocks differ at first.
    pub(crate) clock_offset: Ms,
    /// The range of the servers' clock rates, in microseconds per millisecond.
    pub(crate) clock_rate: (u64, u64),
}

/// How proxies find a member's server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Discovery {
    Address,
    /// An address at which a cluster of one shard answers.
    OneShard,
    Name,
    Sentinel,
    /// A hash slot. Either all members are one, or none is.
    Cluster,
}

/// A trailing duration says how long the fault lasts.
#[derive(Debug, Clone)]
pub(crate) enum Event {
    Run(Client),
    RunCrowd(Crowd),
    RunPrograms(Programs),
    RunWorker(Worker),

    /// Stops servers, sentinels or proxies.
    Stop(Hosts, How, Ms),
    Start(Hosts),
    /// These proxies have other settings from their next start on.
    Reconfigure(Hosts, Front),
    /// These proxies or upstreams do not run. Requests and replies wait in their sockets.
    Freeze(Hosts, Ms),
    /// Likewise, and their clocks stand still, as in a paused virtual machine.
    Pause(Hosts, Ms),

    /// No packet passes between the two groups. Those that were sent arrive afterwards.
    Cut(Hosts, Hosts, Ms),
    /// Cuts a group off from all other hosts. For one host, this is a stall.
    Isolate(Hosts, Ms),
    /// Holds up what the first group sends to the second on open connections. New connections work.
    Hold(Hosts, Hosts, Ms),
    /// These proxies' connections to these servers break. Requests in flight may still run.
    Reset(Hosts, Hosts),
    /// These proxies' sockets to these servers take no data.
    Clog(Hosts, Hosts, Ms),
    /// Adds this much to the round trip between the two groups.
    Slow(Hosts, Hosts, Ms, Ms),
    /// For these proxies, these members' addresses and names lead to the standbys.
    Misroute(Hosts, Hosts, Ms),
    NameServerDown(Ms),
    /// These proxies may neither publish nor subscribe.
    DenyNotices(Hosts, Ms),

    /// Someone sends these servers a command, such as `FLUSHALL`, `BGSAVE` or `CONFIG SET`. `''` is an empty word.
    Call(Hosts, &'static str),
    FillDisk(Hosts, Ms),
    /// These servers evict keys if they may, and otherwise refuse half of the writes. An upstream refuses all that
    /// need memory.
    FillMemory(Hosts, Ms),
    /// These upstreams turn new connections away.
    FillClients(Hosts, Ms),
    /// These servers answer reads, and refuse every write.
    RefuseWrites(Hosts, Ms),
    /// All proxies freeze or, if it says how, stop. No oracle watches and no holder polls meanwhile, so that hours cost nothing.
    Night(Option<How>, Ms),
    /// Steps their clocks by this many milliseconds.
    Step(Hosts, i64),
    /// From now on, every server runs this many commands a second.
    Throttle(u64),
    /// The standbys take over.
    Failover(Hosts, Old),

    /// Raises `max_ttl_ms` by this much, on one proxy after another.
    RaiseMaxTtl(Ms),
    /// Gives these proxies, and any that start later, this lower `max_ttl_ms`, and runs `primaries lower-max-ttl`.
    LowerMaxTtl(Hosts, Ms),
    /// Configures these members, restarts these proxies, and runs `primaries apply` until it is done.
    ChangeMembers(Hosts, Hosts),
    /// `primaries begin` at these proxies.
    Begin(Hosts),
    /// `primaries begin --now` at these proxies.
    BeginNow(Hosts),
    /// `RBREAK` of this lock.
    Break(usize),

    /// When the next request with this command or script reaches one of these servers, it is held up for this long, and
    /// the events happen.
    Before(&'static str, Hosts, Ms, Vec<Event>),
    /// Happens after the previous event of this kind has ended, and `primaries --wait` has returned. With a command or
    /// script, it then waits a moment for one to reach a server. The schedule lasts until the last has been waited for.
    Alone(Option<&'static str>, Box<Event>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum How {
    Clean,
    Crash,
    /// A crash that closes no connection.
    PowerLoss,
    /// A crash after which the disk is empty.
    Wipe,
}

/// What becomes of the previous master in a failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Old {
    Stops,
    Follows,
    LivesOn,
}

impl Event {
    /// Returns the duration of a single failure, if it has one.
    pub(crate) fn outage_mut(&mut self) -> Option<&mut Ms> {
        match self {
            Self::Stop(.., lasts)
            | Self::Isolate(_, lasts)
            | Self::Freeze(_, lasts)
            | Self::Pause(_, lasts)
            | Self::Cut(.., lasts)
            | Self::Slow(.., lasts)
            | Self::FillMemory(_, lasts)
            | Self::FillClients(_, lasts)
            | Self::RefuseWrites(_, lasts) => Some(lasts),
            _ => None,
        }
    }
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            seed: 0,
            canary: None,
            is_routine: false,
            members: 3,
            max_ttl: 60_000,
            members_memory: 600_000,
            proxies: vec![Settings::default(); 2],
            late: NONE,
            products: [Product::Valkey9; MEMBERS],
            discovery: [Discovery::Address; MEMBERS],
            disks: [Disk::Unused; MEMBERS],
            eviction: Eviction::Never,
            upstream_disk: None,
            hides_limits: false,
            hides_replicas: false,
            round_trip: (2, 2),
            jitter: 0,
            barrier_time: 0,
            clock_offset: 0,
            clock_rate: (1_000, 1_000),
        }
    }
}

impl Schedule {
    /// Three members and two proxies, with default settings.
    pub(crate) fn new(length: Ms, events: impl IntoIterator<Item = (Ms, Event)>) -> Self {
        Self { setup: Setup::default(), events: events.into_iter().collect(), length }
    }

    pub(crate) fn and(mut self, events: impl IntoIterator<Item = (Ms, Event)>) -> Self {
        self.events.extend(events);
        self
    }

    pub(crate) fn with(mut self, change: impl FnOnce(&mut Setup)) -> Self {
        change(&mut self.setup);
        self
    }

    pub(crate) fn with_settings(self, change: impl FnMut(&mut Settings)) -> Self {
        self.with(|setup| setup.proxies.iter_mut().for_each(change))
    }

    pub(crate) fn with_proxies(self, count: usize) -> Self {
        self.with(|setup| setup.proxies.resize(count, setup.proxies[0]))
    }

    pub(crate) fn trusting(self, disk: Disk) -> Self {
        self.with(|setup| setup.disks.fill(disk)).with_settings(|settings| settings.trust_disk = true)
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "setup {}", unusual(&Setup { proxies: Setup::default().proxies, ..self.setup.clone() }))?;
        for (number, settings) in self.setup.proxies.iter().enumerate() {
            writeln!(f, "P{number} {}", unusual(settings))?;
        }
        for (at, event) in &self.events {
            writeln!(f, "{at:>7}  {event}")?;
        }
        writeln!(f, "{:>7}  all heals", self.length)
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Run(client) => write!(f, "Client {}", unusual(client)),
            Self::RunWorker(worker) => write!(f, "Worker {}", unusual(worker)),
            Self::RunCrowd(Crowd { client, size, arrivals }) => {
                write!(f, "{size} clients, {arrivals:?} {}", unusual(client))
            }
            event => write!(f, "{event:?}"),
        }
    }
}

/// Formats the fields of a struct that differ from their defaults.
fn unusual<T: Debug + Default>(value: &T) -> String {
    let fields = |value: &T| {
        let text = format!("{value:#?}").replace("\n        ", " ").replace(",\n    ]", " ]").replace(",\n    )", " )");
        text.lines().map(|field| field.split_whitespace().collect::<Vec<_>>().join(" ")).collect::<Vec<_>>()
    };
    let (mut shown, usual) = (fields(value), fields(&T::default()));
    shown.retain(|field| !usual.contains(field));
    format!("{{ {} }}", shown.join(" ").trim_end_matches(','))
}
