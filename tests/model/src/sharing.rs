//! A model of locks with several holders: reader-writer locks and permits.
//!
//! There are three primaries and three clients, each of which makes one attempt. Requests behave as the proxy's scripts
//! do, and two votes grant a lock. A request may run at any time, even long after its client has given up, but one
//! client's requests to one primary run in order. A primary may lose its data, and is then quarantined until every lock
//! that it may have lost has expired.
//!
//! A shared lock's record is a set of readers with their expiry times, and the key has an expiry of its own. The key's
//! expiry must always equal the latest reader's. If it is earlier, a writer can get the lock while a reader holds it.
//! If it is later, writers are refused although the lock has no holder.
//!
//! Time passes in ticks. Clocks do not drift here; the main model covers drift.
//!
//! The state space is too large to search exhaustively, so `tests/sharing/` checks histories of up to eleven steps.
//! Each broken rule causes a violation within ten.

use std::array;

use stateright::{Model, Property};

/// Number of clients.
const CLIENTS: usize = 3;
/// Number of primaries. Two are a quorum.
const PRIMARIES: usize = 3;
/// Number of permits of the modelled semaphore.
const PERMITS: usize = 2;

/// Safety property: a writer excludes all other holders.
pub const ALONE: &str = "no writer beside another holder";
/// Safety property: there are never more holders than permits.
pub const ENOUGH: &str = "no more holders than permits";
/// Safety property: a shared lock's key never refuses a writer once all its readers have left or expired.
pub const FREE_WITHOUT_READERS: &str = "a key without holders refuses no request";
/// Reachability property: two clients hold the lock at the same time.
pub const TOGETHER: &str = "two clients hold it at once";
/// Reachability property: the client with the highest index gets the lock.
pub const LAST: &str = "the last client acquires the lock";

/// Selects how the model implements reader-writer locks and semaphores: by the real protocol, or with one deliberate
/// bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SharingRules {
    /// The model follows the real protocol, without a deliberate bug.
    Protocol,
    /// Deliberate bug: each primary counts a semaphore's holders in one key, instead of having one key per permit.
    CountedPerPrimary,
    /// Deliberate bug: when a reader is removed, the shared lock's key keeps its expiry, instead of expiring with the
    /// last of the remaining readers.
    ExpiryNotUpdated,
    /// Deliberate bug: a shared lock's key expires with the most recently added reader, not with the longest-lived one.
    ExpiryOfNewestReader,
    /// Deliberate bug: a reader's expiry is computed from its proxy's clock, which is one tick slow.
    ClockOfTheProxy,
    /// Deliberate bug: a quarantined primary's vote for a reader counts, although the primary may have lost a writer's
    /// record.
    QuarantineIgnored,
}

/// The kind of lock that a client requests, with its TTL in ticks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockRequest {
    /// The client requests a shared lock with this TTL in ticks.
    Read(u8),
    /// The client requests an exclusive lock with this TTL in ticks.
    Write(u8),
    /// The client requests one permit of a semaphore, with this TTL in ticks.
    Permit(u8),
}

/// The parameters of the model of reader-writer locks and semaphores.
pub struct Sharing {
    /// The kind of lock that each modelled client requests, with its TTL.
    pub wants: [LockRequest; CLIENTS],
    /// Selects the real protocol or one deliberate bug.
    pub rules: SharingRules,
    /// Whether a lock may be extended once, to its full TTL.
    pub extensions: bool,
    /// How many times in one modelled history a primary may lose its data.
    pub losses: u8,
}

/// The contents of a lock's key on one modelled primary. A reader whose remaining time is 0 counts as absent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Record {
    #[default]
    Free,
    /// The key has one exclusive holder: (index of the client, ticks until expiry).
    Of(u8, u8),
    /// The key is a shared lock: (ticks until each client's hold expires, ticks until the whole key expires).
    Shared([u8; CLIENTS], u8),
}

/// The requests in flight from one client to one primary.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Sent {
    take: bool,
    extend: bool,
    release: bool,
}

/// A primary and the requests in flight to it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Primary {
    /// One record per semaphore permit. Shared and exclusive locks use only the first.
    records: [Record; PERMITS],
    /// Ticks until this primary's quarantine ends, or 0 if it may vote now.
    quarantine: u8,
    sent: [Sent; CLIENTS],
    /// Whether the primary voted for each client's latest request.
    votes: [bool; CLIENTS],
}

/// How far one modelled client has got in acquiring and extending its lock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Client {
    /// Index of the semaphore permit that the client requested, or 0 for other kinds of lock.
    key: u8,
    /// Ticks since the client sent its pending request, or `None` if it is not waiting for a verdict.
    asking: Option<u8>,
    /// Remaining ticks for which the client is certain to hold its lock.
    certain: u8,
    begun: bool,
    granted: bool,
    extended: bool,
}

/// A state of the model of shared locks and semaphores. Primaries are interchangeable, so they are kept sorted to merge
/// equivalent states.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Moment {
    primaries: [Primary; PRIMARIES],
    clients: [Client; CLIENTS],
    losses: u8,
    /// Whether a writer was ever refused because a shared lock's key outlived all its readers. That violates a safety
    /// property.
    refused_without_holder: bool,
}

/// A state transition. Clients and primaries are identified by index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are what the sentence is about")]
pub enum Event {
    /// A client requests its lock. For a semaphore, `key` is the index of the permit; otherwise it is 0.
    Ask { client: usize, key: u8 },
    /// A client that holds its lock requests an extension.
    Extend { client: usize },
    /// A client releases its lock or abandons its attempt.
    Leave { client: usize },
    /// A primary runs the next request of a client.
    Run { client: usize, primary: usize },
    /// A primary loses its data.
    LoseData { primary: usize },
    /// Simulated time advances by one tick.
    Tick,
}

impl LockRequest {
    fn ticks(self) -> u8 {
        let (Self::Read(ticks) | Self::Write(ticks) | Self::Permit(ticks)) = self;
        ticks
    }
}

impl Sharing {
    /// Creates a model in which each client requests the lock given in `wants`, locks are not extended, and no primary
    /// loses its data.
    pub fn new(wants: [LockRequest; CLIENTS], rules: SharingRules) -> Self {
        Self { wants, rules, extensions: false, losses: 0 }
    }

    /// Returns whether this client's lock is stored in a key that can list several holders, as a reader's is.
    fn shares(&self, client: usize) -> bool {
        match self.wants[client] {
            LockRequest::Read(_) => true,
            LockRequest::Write(_) => false,
            LockRequest::Permit(_) => self.rules == SharingRules::CountedPerPrimary,
        }
    }

    /// Runs the client's acquire request on one primary's key (`record`), and returns whether it succeeded. Returns
    /// `None` if it was refused although the key has no holder left, which is a bug in the protocol.
    fn take(&self, record: &mut Record, client: usize) -> Option<bool> {
        let (ticks, is_counted) = (self.wants[client].ticks(), matches!(self.wants[client], LockRequest::Permit(_)));
        match record {
            Record::Free if self.shares(client) => *record = Record::Shared([0; CLIENTS], 0),
            Record::Free => {
                *record = Record::Of(as_u8(client), ticks);
                return Some(true);
            }
            Record::Of(..) => return Some(false),
            Record::Shared(readers, _) if !self.shares(client) => {
                return readers.iter().any(|left| *left > 0).then_some(false);
            }
            Record::Shared(readers, _) => {
                if is_counted && readers.iter().filter(|left| **left > 0).count() >= PERMITS {
                    return Some(false);
                }
            }
        }
        let Record::Shared(readers, end) = record else { return Some(false) };
        readers[client] = if self.rules == SharingRules::ClockOfTheProxy { ticks - 1 } else { ticks };
        *end = if self.rules == SharingRules::ExpiryOfNewestReader { readers[client] } else { latest(*readers) };
        Some(true)
    }

    /// Extends the client's hold on `record` to its full TTL. Returns `false` if the client does not hold it.
    fn extend(&self, record: &mut Record, client: usize) -> bool {
        let ticks = self.wants[client].ticks();
        match record {
            Record::Of(holder, left) if usize::from(*holder) == client => *left = ticks.max(*left),
            Record::Shared(readers, end) if readers[client] > 0 => {
                readers[client] = ticks.max(readers[client]);
                *end = latest(*readers);
            }
            _ => return false,
        }
        true
    }

    /// Runs a release request.
    fn release(&self, record: &mut Record, client: usize) {
        match record {
            Record::Of(holder, _) if usize::from(*holder) == client => *record = Record::Free,
            Record::Shared(readers, end) if readers[client] > 0 => {
                readers[client] = 0;
                if latest(*readers) == 0 {
                    *record = Record::Free;
                } else if self.rules != SharingRules::ExpiryNotUpdated {
                    *end = latest(*readers);
                }
            }
            _ => {}
        }
    }

    fn run(&self, next: &mut Moment, client: usize, primary: usize) {
        let key = usize::from(next.clients[client].key);
        let Primary { records, quarantine, sent, votes } = &mut next.primaries[primary];
        let (record, sent) = (&mut records[key], &mut sent[client]);
        let done = if std::mem::take(&mut sent.take) {
            let taken = self.take(record, client);
            next.refused_without_holder |= taken.is_none();
            taken == Some(true)
        } else if std::mem::take(&mut sent.extend) {
            self.extend(record, client)
        } else {
            sent.release = false;
            self.release(record, client);
            return;
        };
        votes[client] = done && !sent.extend && (*quarantine == 0 || self.rules == SharingRules::QuarantineIgnored);
        let votes = next.primaries.iter().filter(|primary| primary.votes[client]).count();
        let asks = &mut next.clients[client];
        if let Some(elapsed) = asks.asking.filter(|_| votes > PRIMARIES / 2) {
            asks.asking = None;
            asks.granted = true;
            asks.certain = asks.certain.max(self.wants[client].ticks() - elapsed);
        }
    }

    fn tick(&self, next: &mut Moment) {
        for primary in &mut next.primaries {
            primary.quarantine = primary.quarantine.saturating_sub(1);
            primary.records.iter_mut().for_each(Record::tick);
        }
        for (client, want) in next.clients.iter_mut().zip(self.wants) {
            client.certain = client.certain.saturating_sub(1);
            // The request times out once no validity would be left.
            client.asking = client.asking.map(|elapsed| elapsed + 1).filter(|elapsed| *elapsed < want.ticks());
        }
    }
}

impl Record {
    fn tick(&mut self) {
        match self {
            Self::Free => {}
            Self::Of(_, left) => *left -= 1,
            Self::Shared(readers, end) => {
                *readers = readers.map(|left| left.saturating_sub(1));
                *end -= 1;
            }
        }
        if matches!(self, Self::Of(_, 0) | Self::Shared(_, 0)) {
            *self = Self::Free;
        }
    }
}

fn latest(readers: [u8; CLIENTS]) -> u8 {
    readers.into_iter().max().unwrap_or(0)
}

fn as_u8(index: usize) -> u8 {
    u8::try_from(index).expect("few of them")
}

impl Model for Sharing {
    type State = Moment;
    type Action = Event;

    fn init_states(&self) -> Vec<Moment> {
        let (primaries, clients) = (array::from_fn(|_| Primary::default()), array::from_fn(|_| Client::default()));
        vec![Moment { primaries, clients, losses: self.losses, refused_without_holder: false }]
    }

    fn actions(&self, state: &Moment, events: &mut Vec<Event>) {
        for (client, asks) in state.clients.iter().enumerate() {
            let is_permit = matches!(self.wants[client], LockRequest::Permit(_));
            let keys = if is_permit && !self.shares(client) { as_u8(PERMITS) } else { 1 };
            if !asks.begun {
                events.extend((0..keys).map(|key| Event::Ask { client, key }));
                continue;
            }
            let is_leaving = state.primaries.iter().any(|primary| primary.sent[client].release);
            if !is_leaving && (asks.asking.is_some() || asks.certain > 0) {
                events.push(Event::Leave { client });
            }
            if self.extensions && asks.certain > 0 && !asks.extended && !is_leaving {
                events.push(Event::Extend { client });
            }
            let waits = |primary: &Primary| {
                let Sent { take, extend, release, .. } = primary.sent[client];
                take || extend || release
            };
            let primaries = (0..PRIMARIES).filter(|primary| waits(&state.primaries[*primary]));
            events.extend(primaries.map(|primary| Event::Run { client, primary }));
        }
        if state.losses > 0 {
            events.extend((0..PRIMARIES).map(|primary| Event::LoseData { primary }));
        }
        events.push(Event::Tick);
    }

    fn next_state(&self, state: &Moment, event: Event) -> Option<Moment> {
        let mut next = *state;
        let mut send = |client: usize, send: fn(&mut Sent)| {
            for primary in &mut next.primaries {
                send(&mut primary.sent[client]);
                primary.votes[client] = false;
            }
        };
        match event {
            Event::Ask { client, key } => {
                send(client, |sent| sent.take = true);
                next.clients[client] = Client { key, asking: Some(0), begun: true, ..Client::default() };
            }
            Event::Extend { client } => {
                send(client, |sent| sent.extend = true);
                (next.clients[client].asking, next.clients[client].extended) = (Some(0), true);
            }
            Event::Leave { client } => {
                send(client, |sent| sent.release = true);
                (next.clients[client].asking, next.clients[client].certain) = (None, 0);
            }
            Event::Run { client, primary } => self.run(&mut next, client, primary),
            Event::LoseData { primary } => {
                next.losses -= 1;
                next.primaries[primary].records = array::from_fn(|_| Record::Free);
                next.primaries[primary].quarantine = self.wants.iter().map(|want| want.ticks()).max().unwrap_or(0);
            }
            Event::Tick => self.tick(&mut next),
        }
        next.primaries.sort_unstable();
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        fn holders(state: &Moment) -> usize {
            state.clients.iter().filter(|client| client.certain > 0).count()
        }
        vec![
            Property::always(ALONE, |model: &Self, state: &Moment| {
                let mut clients = state.clients.iter().zip(model.wants);
                !clients.any(|(client, want)| client.certain > 0 && matches!(want, LockRequest::Write(_)))
                    || holders(state) == 1
            }),
            Property::always(ENOUGH, |model: &Self, state: &Moment| {
                !model.wants.iter().any(|want| matches!(want, LockRequest::Permit(_))) || holders(state) <= PERMITS
            }),
            Property::always(FREE_WITHOUT_READERS, |_, state: &Moment| !state.refused_without_holder),
            Property::sometimes(TOGETHER, |_, state: &Moment| holders(state) == 2),
            Property::sometimes(LAST, |_, state: &Moment| state.clients[CLIENTS - 1].granted),
        ]
    }
}
