//! An in-process proxy for tests, with real client sockets and scripted primaries.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinHandle;

mod settings;

use redlock_core::lock::{
    AcquireVote, ExtendVote, Holder, InspectVote, Moment, PermitsVote, RaiseVote, ReadersVote, RecordCheck,
    ReleaseVote, RepairStep, RepairVote, Resource, TakeOverVote, Token, WatchVote,
};
use redlock_locks::clock::Clock;
use redlock_locks::coordinator::{Coordinator, QueueLimits, Rules, SessionRules};
use redlock_locks::entropy::SystemEntropy;
use redlock_locks::primary::operation::{Acquire, Extend, Release, TakeOver};
use redlock_locks::primary::{LockNode, MaxTtl, NoVoteReason, Operation, Ticket, Vote, WallClock};
use redlock_metrics::counters::Counters;
use redlock_net::Listener;

use super::{ServerInfo, Service, accept_loop};
use crate::adoption::Adoption;
use crate::config::{Address, Config};
use crate::drain::Drain;
use crate::local::Snapshot;
use crate::relay::Upstreams;
use crate::session::Backends;

/// Timeout for expected events. Only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Three fake in-memory primaries that reply immediately, or when the test tells them to.
pub(super) struct FakePrimaries {
    state: Mutex<State>,
    submissions: watch::Sender<usize>,
}

#[derive(Default)]
struct State {
    records: [HashMap<Resource, Bytes>; 3],
    /// A description, such as `acquire a`, of each lock operation submitted to the first fake primary, in order.
    log: Vec<String>,
    held_keys: HashSet<Bytes>,
    hold_all: bool,
    held: Vec<(usize, Operation)>,
    /// The key of the lock whose next extension is made to panic, to simulate a bug.
    panics: Option<Bytes>,
}

impl FakePrimaries {
    fn new() -> Arc<Self> {
        Arc::new(Self { state: Mutex::default(), submissions: watch::Sender::new(0) })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Makes the fake primaries hold back all operations until [`answer`](Self::answer) is called.
    pub(super) fn hold(&self) {
        self.state().hold_all = true;
    }

    /// Makes the fake primaries hold back operations on the lock `key` until [`answer`](Self::answer) is called.
    pub(super) fn hold_key(&self, key: &'static str) {
        self.state().held_keys.insert(Bytes::from_static(key.as_bytes()));
    }

    /// Simulates a bug: makes the task that submits the next extension of the lock `key` panic.
    pub(super) fn panic_once(&self, key: &'static str) {
        self.state().panics = Some(Bytes::from_static(key.as_bytes()));
    }

    pub(super) fn is_panic_pending(&self) -> bool {
        self.state().panics.is_some()
    }

    /// Makes the fake primaries run all operations that they have held back, and stop holding back new ones.
    pub(super) fn answer(&self) {
        let held = {
            let mut state = self.state();
            state.hold_all = false;
            state.held_keys.clear();
            std::mem::take(&mut state.held)
        };
        for (index, operation) in held {
            self.perform(index, operation);
        }
    }

    /// Returns a description, such as `acquire a`, of each lock operation submitted to the first fake primary so far.
    pub(super) fn log(&self) -> Vec<String> {
        self.state().log.clone()
    }

    /// Waits until a lock operation with the description `what`, such as `acquire a`, has been submitted to the first
    /// fake primary.
    pub(super) async fn wait_for(&self, what: &str) {
        let mut submissions = self.submissions.subscribe();
        let asked = submissions.wait_for(|_| self.log().iter().any(|line| line == what));
        with_timeout(asked, what).await.expect("the sender is alive");
    }

    /// Returns the token that is stored for the lock `key` on each fake primary that has one.
    pub(super) fn records(&self, key: &'static str) -> Vec<Bytes> {
        let key = resource(key);
        self.state().records.iter().filter_map(|records| records.get(&key).cloned()).collect()
    }

    fn submit(&self, index: usize, operation: Operation) {
        if let Operation::Extend(Extend { resource, .. }) = &operation {
            let bug = self.state().panics.take_if(|key| *key == resource.as_bytes());
            assert!(bug.is_none(), "simulated bug");
        }
        let held = {
            let mut state = self.state();
            if index == 0 {
                state.log.push(describe(&operation));
            }
            if state.hold_all || state.held_keys.contains(operation.resource().as_bytes()) {
                state.held.push((index, operation));
                None
            } else {
                Some(operation)
            }
        };
        if let Some(operation) = held {
            self.perform(index, operation);
        }
        self.submissions.send_modify(|count| *count += 1);
    }

    fn perform(&self, index: usize, operation: Operation) {
        match operation {
            Operation::Acquire(Acquire { resource, token, raise, ticket, .. }) => {
                if let Some(raise) = raise {
                    raise.ticket.answer(RaiseVote::Raised(None, RecordCheck::Kept));
                }
                answer(ticket, || {
                    let records = &mut self.state().records[index];
                    if let Some(holder) = records.get(&resource) {
                        return AcquireVote::Held(Holder::Value(holder.clone()));
                    }
                    records.insert(resource, bytes(&token));
                    AcquireVote::Granted
                });
            }
            Operation::TakeOver(TakeOver { resource, found, token, ticket, .. }) => {
                answer(ticket, || match self.state().records[index].get_mut(&resource) {
                    Some(value) if value[..] == *found => {
                        *value = bytes(&token);
                        TakeOverVote::TakenOver
                    }
                    _ => TakeOverVote::Changed,
                });
            }
            Operation::Inspect(inspect) => inspect.ticket.answer(InspectVote::Free),
            Operation::InspectPermits(inspect) => {
                let (permits, ticket) = inspect.into_parts();
                let holders = permits.map(|permit| self.state().records[index].get(&permit).cloned()).collect();
                ticket.answer(PermitsVote::Holders(holders));
            }
            Operation::InspectReaders(inspect) => inspect.ticket.answer(ReadersVote::Readers(0, Vec::new())),
            Operation::ReadWatch(read) => read.ticket.answer(WatchVote::Counters { watched: None, changed: None }),
            Operation::Repair(repair) if repair.step == RepairStep::Revoke => repair.ticket.answer(RepairVote::Related),
            Operation::Announce(_)
            | Operation::Query(_)
            | Operation::Reclaim(_)
            | Operation::Negotiate(_)
            | Operation::Revise(_)
            | Operation::Tombstone(_)
            | Operation::Collect(_)
            | Operation::KeepCounter(_)
            | Operation::Repair(_) => {}
            Operation::Raise(raise) => answer(raise.raise.ticket, || RaiseVote::Raised(None, RecordCheck::Kept)),
            Operation::Extend(Extend { resource, token, ticket, .. }) => {
                answer(ticket, || {
                    let holds = self.state().records[index].get(&resource) == Some(&bytes(&token));
                    if holds { ExtendVote::Extended } else { ExtendVote::Lacking }
                });
            }
            Operation::Release(Release { resource, token, successor, ticket, .. }) => {
                let mut state = self.state();
                let holds = state.records[index].get(&resource) == Some(&bytes(&token));
                match successor {
                    Some(next) if holds => drop(state.records[index].insert(resource, bytes(&next.token))),
                    None if holds => drop(state.records[index].remove(&resource)),
                    _ => {}
                }
                drop(state);
                if let Some(ticket) = ticket {
                    ticket.answer(if holds { ReleaseVote::Deleted } else { ReleaseVote::Lacking });
                }
            }
        }
    }
}

/// Calls `vote` to perform a lock operation on a fake primary, and reports the result through `ticket`. If the
/// operation is no longer needed, skips it and reports it as not sent.
fn answer<V: Vote>(ticket: Ticket<V>, vote: impl FnOnce() -> V) {
    if ticket.may_send() {
        let vote = vote();
        ticket.answer(vote);
    } else {
        ticket.unsent(NoVoteReason::NotConnected);
    }
}

fn describe(operation: &Operation) -> String {
    let verb = match operation {
        Operation::Acquire(_) => "acquire",
        Operation::Announce(_) => "announce",
        Operation::TakeOver(_) => "take over",
        Operation::Revise(_) => "revise",
        Operation::ReadWatch(_) => "read watch",
        Operation::Raise(_) => "raise",
        Operation::Inspect(_) => "inspect",
        Operation::InspectPermits(_) => "inspect permits",
        Operation::InspectReaders(_) => "inspect readers",
        Operation::Repair(_) => "repair",
        Operation::Tombstone(_) => "tombstone",
        Operation::Collect(_) => "collect",
        Operation::KeepCounter(_) => "keep counter",
        Operation::Negotiate(_) => "negotiate",
        Operation::Query(_) => "query",
        Operation::Reclaim(_) => "reclaim",
        Operation::Extend(_) => "extend",
        Operation::Release(Release { ticket: Some(_), .. }) => "release",
        Operation::Release(_) => "withdraw",
    };
    format!("{verb} {}", operation.resource().as_bytes().escape_ascii())
}

fn bytes(token: &Token) -> Bytes {
    Bytes::copy_from_slice(token.as_bytes())
}

pub(super) fn resource(name: &'static str) -> Resource {
    Resource::new(Bytes::from_static(name.as_bytes()), 100).expect("a valid name")
}

struct Node {
    index: usize,
    primaries: Arc<FakePrimaries>,
}

impl LockNode for Node {
    support::fake_primary!(redlock_locks, unlimited);

    fn address(&self) -> &'static str {
        ["primary-0:6379", "primary-1:6379", "primary-2:6379"][self.index]
    }

    fn submit(&self, operation: Operation, _timeout: Duration) {
        self.primaries.submit(self.index, operation);
    }

    fn wall_clock(&self, now: Moment) -> Option<WallClock> {
        Some(WallClock { micros: now.as_micros(), votes: true })
    }
}

/// An in-process proxy for unit tests, with one TCP listener and three fake primaries.
pub(super) struct Proxy {
    pub(super) service: Arc<Service>,
    pub(super) primaries: Arc<FakePrimaries>,
    pub(super) address: Address,
    /// The task of the accept loop, which ends once the drain has begun and all sessions have ended.
    pub(super) accepting: JoinHandle<()>,
    renewals: JoinHandle<()>,
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.accepting.abort();
        self.renewals.abort();
    }
}

impl Proxy {
    pub(super) async fn start(change: impl FnOnce(&mut Config)) -> Self {
        let mut config = settings::config();
        change(&mut config);
        let primaries = FakePrimaries::new();
        let nodes =
            (0..3).map(|index| Arc::new(Node { index, primaries: Arc::clone(&primaries) }) as Arc<dyn LockNode>);
        let rules = Rules {
            quorum: config.quorum,
            drift: config.drift,
            max_ttl: config.max_ttl,
            attempts: config.attempts,
            retry_delay: config.retry_delay,
            node_timeout: config.node_timeout,
            sessions: SessionRules::new(config.session, &config.limits),
            fence_retention: config.fence_retention,
            queues: QueueLimits { waiters: config.limits.waiters, waiters_per_key: config.limits.waiters_per_key },
            sender: 0,
        };
        let counters = Arc::new(Counters::default());
        let coordinator = Coordinator::new(
            Arc::new(redlock_locks::set::FixedSet),
            nodes.collect(),
            rules,
            Clock::runtime(),
            Arc::new(SystemEntropy),
            Arc::clone(&counters),
        );
        let renewals = tokio::spawn(Arc::clone(&coordinator).run_renewals());
        let server_info = ServerInfo {
            host_name: "host".to_owned(),
            started: Moment::from_micros(0),
            run_id: "0".repeat(40),
            tcp_port: 0,
            max_clients: config.limits.connections,
            descriptor_limit: 1_024,
        };
        let quorum = config.quorum;
        let snapshot = move || Snapshot {
            pause: None,
            max_ttl_excess: None,
            primaries: Vec::new(),
            voting: 3,
            quorum,
            ready: true,
            keeps_locks: false,
            wait: None,
            youth: None,
            obstacles: Vec::new(),
        };
        let max_ttl = MaxTtl::new(&config);
        let upstreams = Upstreams::new(&config, &counters).map(|it| Arc::new(it.beside(&coordinator)));
        let interception = Adoption::new(&config, &coordinator, &counters, &max_ttl, upstreams.clone());
        let backends = Backends { coordinator, upstreams, interception };
        let service = Service::new(&config, backends, counters, Drain::default(), server_info, snapshot);
        let listener = Listener::bind(&config.listen[0].address).await.expect("a free port");
        let address = listener.local_address().expect("a bound address");
        let services = watch::Sender::new(Arc::clone(&service)).subscribe();
        let accepting = tokio::spawn(accept_loop(services, listener, config.listen[0].clone()));
        Self { service, primaries, address, accepting, renewals }
    }

    pub(super) async fn connect(&self) -> Client {
        let Address::Tcp { host, port } = &self.address else { panic!("a TCP listener") };
        Client(TcpStream::connect((host.as_str(), *port)).await.expect("the proxy listens"))
    }

    /// Waits until the proxy has processed earlier events on its connections, by sending `PING` from two new clients in
    /// turn. That suffices because the operating system reports socket events in order.
    pub(super) async fn wait_for_earlier_events(&self) {
        for _ in 0..2 {
            let mut bystander = self.connect().await;
            bystander.send("PING\r\n").await;
            bystander.expect("+PONG\r\n").await;
        }
    }

    /// Waits until every client's session has ended.
    pub(super) async fn wait_until_no_clients(&self) {
        eventually("all sessions have ended", || self.service.clients.count() == 0).await;
    }
}

/// A client that sends and reads raw bytes.
pub(super) struct Client(pub(super) TcpStream);

impl Client {
    pub(super) async fn send(&mut self, text: &str) {
        self.0.write_all(text.as_bytes()).await.expect("the connection is open");
    }

    /// Asserts that the next bytes received are `text`.
    pub(super) async fn expect(&mut self, text: &str) {
        let mut read = vec![0; text.len()];
        let result = with_timeout(self.0.read_exact(&mut read), text).await;
        assert_eq!(String::from_utf8_lossy(&read), text, "{result:?}");
    }

    /// Reads a granted lock; returns its token.
    pub(super) async fn expect_grant(&mut self) -> Bytes {
        self.expect("*2\r\n$40\r\n").await;
        let mut token = vec![0; 40];
        with_timeout(self.0.read_exact(&mut token), "a token").await.expect("a token");
        self.expect("\r\n:").await;
        let mut byte = 0;
        while byte != b'\n' {
            byte = with_timeout(self.0.read_u8(), "a validity").await.expect("a validity");
        }
        token.into()
    }

    /// Asserts that the stream ends cleanly, with no further data.
    pub(super) async fn expect_end(&mut self) {
        let mut rest = Vec::new();
        let end = with_timeout(self.0.read_to_end(&mut rest), "the end of the stream").await;
        assert_eq!(String::from_utf8_lossy(&rest), "", "{end:?}");
        end.expect("a clean end");
    }

    /// Shuts down the write half of the connection.
    pub(super) async fn half_close(&mut self) {
        self.0.shutdown().await.expect("the connection is open");
    }

    /// Closes the connection with a TCP reset.
    pub(super) fn reset(self) {
        socket2::SockRef::from(&self.0).set_linger(Some(Duration::ZERO)).expect("the connection is open");
    }
}

/// Polls until the condition holds, letting other tasks run in between.
pub(super) async fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = std::time::Instant::now() + TIMEOUT;
    while !holds() {
        assert!(std::time::Instant::now() < deadline, "timed out waiting for: {what}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Awaits `future`, and fails the test on a timeout. Uses real time, since tokio's paused clock would run ahead of the
/// sockets.
pub(super) async fn with_timeout<F: Future>(future: F, what: &str) -> F::Output {
    let (_alive, dead) = std::sync::mpsc::channel::<()>();
    let watchdog = tokio::task::spawn_blocking(move || dead.recv_timeout(TIMEOUT));
    tokio::select! {
        biased;
        output = future => output,
        _ = watchdog => panic!("timed out waiting for: {what:?}"),
    }
}
