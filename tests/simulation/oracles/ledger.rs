//! Every request of every client, and what it was told.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use redlock_locks::coordinator;
use redlock_locks::lock::{PERMIT_PREFIX, Resource, Token};
use support::linearizable::Workload;

use super::keeping::Upkeep;
use super::long_locks::Lapses;
use super::records::Record;
use crate::clients::Client;
use crate::history::{label, note};
use crate::hosts::{Hosts, MEMBERS, NONE};
use crate::schedule::Ms;
use crate::world::World;

/// A lock, or one permit of it. Two sets never use the same lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    pub(crate) lock: usize,
    pub(crate) permit: Option<u16>,
}

#[derive(Default)]
pub(crate) struct Ledger {
    pub(crate) locks: BTreeMap<Key, Lock>,
    pub(crate) requests: Vec<Request>,
    pub(crate) grants: Vec<Grant>,
    /// The histories of random programs, each with its set and its lock.
    pub(crate) programs: Vec<(usize, usize, Arc<Workload>)>,
    pub(crate) workers: super::workers::Workers,
    pub(crate) clients: usize,
    pub(crate) finished_clients: usize,
    pub(super) open: BTreeSet<usize>,
    /// The grants that may be relied on.
    pub(super) held: BTreeSet<usize>,
    /// The leftovers that have been judged, each with its server.
    pub(super) leftovers: BTreeSet<(usize, bytes::Bytes)>,
    /// The grants of long locks that may be relied on, now or once they are delivered.
    pub(super) long: BTreeSet<usize>,
    /// The latest grant with each ID.
    by_id: BTreeMap<Box<[u8]>, usize>,
}

#[derive(Default)]
pub(crate) struct Lock {
    pub(crate) set: usize,
    pub(crate) records: Vec<Record>,
    pub(crate) past_records: Vec<Record>,
    pub(crate) requests: Vec<usize>,
    pub(crate) grants: Vec<usize>,
    /// The grants that may be relied on.
    pub(super) held: Vec<usize>,
    /// The records that an operator has tried to break.
    pub(super) broken: Vec<Box<[u8]>>,
    pub(super) rivals_sent: Ms,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Request {
    pub(crate) client: Client,
    pub(crate) process: usize,
    pub(crate) ttl: Ms,
    pub(crate) asked: Ms,
    /// When its reply was decided, or else its client left.
    pub(crate) answered: Ms,
    pub(crate) reply: Reply,
    /// Whether its client has disconnected. A frozen proxy ends the request only later.
    pub(crate) has_left: bool,
    /// Its owner's previous request for each of its locks.
    pub(super) previous: Vec<Option<usize>>,
    /// The guarantees' *R*, while it ran.
    pub(super) round_trip: Ms,
    /// The members that could not vote at some time while it ran.
    pub(super) absent: Hosts,
    /// The members when it ended, and the votes that it needed of them.
    pub(super) quorum: (Hosts, usize),
    /// Whether its proxy lacked a quorum while it ran, or just before.
    pub(super) is_troubled: bool,
    pub(super) lacks_notices: bool,
    /// When it last had a reason to wait, and when its proxy last could not grant.
    pub(super) blocked_at: Ms,
    pub(super) troubled_at: Ms,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum Reply {
    #[default]
    Pending,
    Granted(usize),
    Null,
    Error(String),
    /// The client has left, or its proxy is shutting down.
    Closed,
    /// The proxy has died.
    Dropped,
}

#[derive(Debug, Clone)]
pub(crate) struct Grant {
    pub(crate) request: usize,
    pub(crate) keys: Arc<[Key]>,
    pub(crate) token: Token,
    pub(crate) fence: Option<u64>,
    /// When its attempt began.
    pub(crate) started: Ms,
    /// The end of the longest validity that its holder was told. 0 if it was never delivered.
    pub(crate) until: Ms,
    /// The processes that have told its holder a validity.
    pub(super) told_by: BTreeSet<usize>,
    /// The members whose records covered that validity when it was told.
    pub(super) protectors: Hosts,
    /// When its holder gave it up, by a release or a take-over.
    pub(crate) ended: Option<Ms>,
    /// When a release answered 1.
    pub(crate) released: Option<Ms>,
    /// Whether the proxy that renews it must have learned of that release.
    pub(super) is_release_heard: bool,
    pub(crate) is_lost: bool,
    pub(super) released_through: Option<usize>,
    pub(super) replaced: Vec<usize>,
    /// Whether an oracle of safety has reported it, which it does only once.
    pub(super) is_reported: bool,
    pub(super) upkeep: Upkeep,
    pub(super) lapses: Lapses,
}

impl Key {
    pub(crate) fn of(lock: usize) -> Self {
        Self { lock, permit: None }
    }

    pub(crate) fn resource(self) -> Resource {
        let lock = Resource::new(format!("lock#{}", self.lock), 64).expect("a short name");
        if let Some(permit) = self.permit { lock.permit(permit) } else { lock }
    }

    pub(crate) fn parse(name: &[u8]) -> Option<Self> {
        let (head, lock) =
            str::from_utf8(name.strip_prefix(PERMIT_PREFIX).unwrap_or(name)).ok()?.split_once("lock#")?;
        let permit = if head.is_empty() { None } else { Some(head.strip_suffix(':')?.parse().ok()?) };
        Some(Self { lock: lock.parse().ok()?, permit })
    }
}

impl Grant {
    pub(crate) fn is_relied_on(&self, now: Ms) -> bool {
        self.ended.is_none() && now < self.until
    }

    /// Whether `record` is one of its own, whatever the ballots in it.
    pub(crate) fn owns(&self, record: &[u8]) -> bool {
        Token::grant_in(record) == Token::grant_in(self.token.as_bytes())
    }

    pub(super) fn lock(&self) -> usize {
        self.keys[0].lock
    }
}

impl Request {
    /// Whether either can take the other's lock over.
    pub(super) fn has_owner_of(&self, other: &Self) -> bool {
        let [one, other] = [self.client, other.client];
        one.owner == other.owner && one.takes_over() && other.takes_over() && !one.disagrees_with(&other)
    }

    pub(crate) fn is_granted(&self) -> bool {
        matches!(self.reply, Reply::Granted(_))
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&label(self.token.as_bytes()))
    }
}

impl Ledger {
    pub(crate) fn open_requests(&self) -> impl Iterator<Item = &Request> {
        self.open.iter().map(|request| &self.requests[*request])
    }

    pub(crate) fn request_of(&self, grant: usize) -> &Request {
        &self.requests[self.grants[grant].request]
    }

    pub(crate) fn requests_for(&self, lock: usize) -> impl DoubleEndedIterator<Item = (usize, &Request)> + Clone {
        self.locks[&Key::of(lock)].requests.iter().map(|id| (*id, &self.requests[*id]))
    }

    fn last_request_of(&self, owner: usize, lock: usize) -> Option<usize> {
        let requests = &self.locks.get(&Key::of(lock))?.requests;
        requests.iter().copied().rfind(|it| self.requests[*it].client.owner == Some(owner))
    }

    pub(crate) fn grant_of(&self, record: &[u8]) -> Option<usize> {
        self.by_id.get(Token::grant_in(record)).copied()
    }

    pub(crate) fn note_break(&mut self, key: Key, record: &[u8]) {
        self.locks.entry(key).or_default().broken.push(record.into());
    }
}

impl World {
    pub(crate) fn set_of(&self, grant: usize) -> usize {
        self.processes[self.ledger.request_of(grant).process].settings.set
    }

    pub(crate) fn asked(&mut self, client: Client, process: usize, ttl: Ms) -> usize {
        let id = self.ledger.requests.len();
        let Client { kind, wait, owner, .. } = client;
        let proxy = Hosts::one(self.processes[process].host);
        let set = self.processes[process].settings.set;
        let previous = client.locks().map(|lock| self.ledger.last_request_of(owner?, lock)).collect();
        for lock in client.locks() {
            let owner = || owner.map_or_default(|owner| format!(", owner {owner}"));
            note(Some(lock), || format!("request {id} at {proxy:?}: {kind:?}, ttl {ttl}, wait {wait}{}", owner()));
            self.ledger.locks.entry(Key::of(lock)).or_insert_with(|| Lock { set, ..Lock::default() }).requests.push(id);
        }
        self.ledger.requests.push(Request {
            client,
            process,
            ttl,
            previous,
            asked: self.now,
            answered: Ms::MAX,
            ..Request::default()
        });
        self.ledger.open.insert(id);
        self.watch_request(id);
        id
    }

    pub(crate) fn answered(&mut self, id: usize, reply: Reply) {
        for lock in self.ledger.requests[id].client.locks() {
            note(Some(lock), || match &reply {
                Reply::Granted(grant) => format!("request {id} is granted {}", self.ledger.grants[*grant]),
                other => format!("request {id} gets {other:?}"),
            });
        }
        self.ledger.open.remove(&id);
        self.ledger.requests[id].answered = self.now;
        self.ledger.requests[id].reply = reply;
        self.check_deadline(id);
        self.check_acquisition(id);
        self.check_youth(id);
    }

    /// Records a grant that its client has yet to receive.
    pub(crate) fn granted(&mut self, request: usize, grant: &coordinator::Grant) -> usize {
        let keys = grant.resources().map(|it| Key::parse(it.as_bytes()).expect("a lock's name")).collect();
        let id = self.add_grant(request, keys, grant.token().clone());
        let machine = self.processes[self.ledger.requests[request].process].machine;
        self.ledger.grants[id].fence = grant.fence();
        self.ledger.grants[id].started = machine.time_of(grant.started());
        self.processes[self.ledger.requests[request].process].sight.owed_since = self.now;
        self.answered(request, Reply::Granted(id));
        self.check_order(id);
        id
    }

    /// Records that a `GET` has shown `value` to the client that had requested it.
    pub(crate) fn shown(&mut self, request: usize, value: &[u8]) -> Option<usize> {
        let key = Key::of(self.ledger.requests[request].client.lock);
        let record = self.ledger.locks[&key].records.iter().rfind(|it| Token::value_in(&it.value) == Some(value))?;
        note(Some(key.lock), || format!("a GET shows the value of request {request}"));
        self.verdict.count("grants shown by GET");
        Some(self.add_grant(request, [key].into(), Token::of_record(&record.value).ok()?))
    }

    fn add_grant(&mut self, request: usize, keys: Arc<[Key]>, token: Token) -> usize {
        if let Some(id) = self.ledger.grant_of(token.as_bytes()).filter(|it| self.ledger.grants[*it].request == request)
        {
            return id;
        }
        let id = self.ledger.grants.len();
        self.ledger.by_id.insert(Token::grant_in(token.as_bytes()).into(), id);
        keys.iter().for_each(|key| self.ledger.locks.entry(*key).or_default().grants.push(id));
        self.ledger.long.extend(self.ledger.requests[request].client.is_long.then_some(id));
        self.ledger.grants.push(Grant {
            request,
            keys,
            token,
            fence: None,
            started: self.ledger.requests[request].asked,
            until: 0,
            told_by: BTreeSet::new(),
            protectors: NONE,
            ended: None,
            is_release_heard: false,
            released: None,
            is_lost: false,
            released_through: None,
            replaced: Vec::new(),
            is_reported: false,
            upkeep: Upkeep::default(),
            lapses: Lapses::default(),
        });
        id
    }

    /// The holder is told by `process` that it may rely on its lock until then.
    pub(crate) fn told(&mut self, id: usize, process: usize, until: Ms) {
        self.ledger.grants[id].told_by.insert(process);
        let grant = self.ledger.grants[id].clone();
        if until <= grant.until.max(self.now) || grant.ended.is_some() {
            return;
        }
        note(Some(grant.lock()), || format!("{grant} is valid until {}", until.saturating_sub(self.began)));
        self.verdict.count(if grant.until == 0 { "grants" } else { "renewals" });
        if self.ledger.request_of(id).client.is_long {
            self.verdict.count(if grant.until == 0 { "long grants" } else { "long renewals" });
        }
        self.renewed(id, process);
        self.ledger.grants[id].until = until;
        let copies = grant.keys.iter().flat_map(|key| self.copies(id, *key)).filter(|it| until <= it.until);
        self.ledger.grants[id].protectors = copies.map(|it| it.server % MEMBERS).collect();
        self.ledger.held.insert(id);
        for key in grant.keys.iter().copied() {
            let held = &mut self.ledger.locks.entry(key).or_default().held;
            held.retain(|other| *other != id && self.ledger.grants[*other].is_relied_on(self.now));
            let others = held.clone();
            held.push(id);
            for other in others {
                self.check_rivalry(other, id);
            }
            self.check_lock(key);
        }
        self.check_kinds(id);
        if grant.until == 0 {
            self.check_fence(id);
        }
    }

    pub(crate) fn releasing(&mut self, id: usize, process: usize) {
        let grant = &mut self.ledger.grants[id];
        note(Some(grant.lock()), || format!("{grant} is given up at {:?}", Hosts::one(self.processes[process].host)));
        grant.ended.get_or_insert(self.now);
        grant.released_through.get_or_insert(process);
    }

    /// A release has answered 1.
    pub(crate) fn released(&mut self, id: usize) {
        self.verdict.count("releases");
        self.ledger.grants[id].released.get_or_insert(self.now);
        let grant = self.ledger.grants[id].clone();
        note(Some(grant.lock()), || format!("{grant} is released"));
        grant.keys.iter().for_each(|key| self.check_finality(*key));
        grant.replaced.into_iter().for_each(|previous| self.released(previous));
    }
}
