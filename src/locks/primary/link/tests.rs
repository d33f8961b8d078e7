//! Tests of running links, using scripted servers.

use std::pin::pin;
use std::sync::OnceLock;
use std::task::{Context, Wake, Waker};

use bytes::Bytes;
use parking_lot::Mutex;
use support::{Action, ScriptedNode};

use super::*;
use crate::clock::Clock;
use crate::lock::{AcquireVote, NodeId, Resource, Token, Ttl};
use crate::primary::operation::Acquire;
use crate::primary::{Ballot, LockNode, Ticket};
use crate::set::Primaries;
use crate::settings::{PrimariesConfig, PrimaryAddress, Quarantine};

/// A test double for the receiver of the primaries' votes. It panics on a `Silent` vote.
#[derive(Default)]
struct Fragile(Mutex<Vec<AcquireVote>>);

impl Ballot<AcquireVote> for Fragile {
    fn may_send(&self, _node: NodeId) -> bool {
        true
    }

    fn cast(&self, _node: NodeId, vote: AcquireVote, _reason: Option<NoVoteReason>) {
        assert_ne!(vote, AcquireVote::Silent, "a bug");
        self.0.lock().push(vote);
    }
}

impl Fragile {
    fn ask(self: &Arc<Self>, primary: &dyn LockNode) {
        self.ask_within(primary, Duration::from_secs(60));
    }

    fn ask_within(self: &Arc<Self>, primary: &dyn LockNode, timeout: Duration) {
        let resource = Resource::new(Bytes::from_static(b"job"), 64).expect("a name");
        let token = Token::new(Bytes::from_static(b"T1")).expect("a token");
        let ticket = Ticket::new(Arc::clone(self) as Arc<dyn Ballot<AcquireVote>>, NodeId::new(0).expect("the first"));
        let ttl = Ttl::from_millis(30_000).expect("in range");
        let acquire = Acquire { resource, token, ttl, raise: None, wants_ttl: false, ticket };
        primary.submit(acquire.into(), timeout);
    }
}

fn connect(nodes: &[ScriptedNode]) -> Primaries {
    let address = |node: &ScriptedNode| PrimaryAddress::Server(node.address().parse().expect("an address"));
    let defaults = PrimariesConfig::new(nodes.iter().map(address).collect()).expect("a few primaries");
    let config = PrimariesConfig { quarantine: Quarantine::Off, ..defaults };
    Primaries::connect(&config, Clock::runtime(), &(Arc::new(crate::entropy::SystemEntropy) as _), &Arc::default())
}

#[tokio::test]
async fn panic_affects_only_one_link_which_reconnects() {
    let nodes: [ScriptedNode; 3] = std::array::from_fn(|_| ScriptedNode::start());
    let primaries = connect(&nodes);
    primaries.settled().await;
    assert_eq!(primaries.voting(), 3);
    // The connection closes, and the waiting round panics on the resulting `Silent` vote.
    nodes[0].once("SET", Action::Close);
    let round = Arc::new(Fragile::default());
    round.ask(&*primaries.nodes()[0]);
    let lost = async || primaries.voting() == 2;
    support::eventually(lost, "the link to be lost").await;
    assert_eq!(primaries.nodes()[0].last_error().as_deref(), Some("internal error"));
    primaries.nodes()[1..].iter().for_each(|node| round.ask(&**node));
    let answered = async || round.0.lock().len() == 2;
    support::eventually(answered, "the others to answer").await;
    support::eventually(async || primaries.voting() == 3, "the link to come back").await;
    round.ask(&*primaries.nodes()[0]);
    support::eventually(async || round.0.lock().len() == 3, "it to answer").await;
}

/// Observes a primary at the moment of a wake-up, as a task on another thread could.
struct Observer {
    primary: Arc<dyn LockNode>,
    accepts_work: OnceLock<bool>,
}

impl Wake for Observer {
    fn wake(self: Arc<Self>) {
        self.accepts_work.get_or_init(|| self.primary.free_capacity().is_some());
    }
}

#[tokio::test]
async fn a_link_accepts_work_before_it_reports_its_start() {
    let nodes = [ScriptedNode::start()];
    let primaries = connect(&nodes);
    let observer = Arc::new(Observer { primary: primaries.nodes().remove(0), accepts_work: OnceLock::new() });
    let waker = Waker::from(Arc::clone(&observer));
    let mut settled = pin!(primaries.settled());
    assert!(settled.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());

    primaries.settled().await;
    assert_eq!(observer.accepts_work.get(), Some(&true));
}

/// With one event per poll, the runtime's view of the sockets lags, as it does while another worker has the I/O driver.
#[test]
fn replies_that_arrive_during_a_stall_do_not_time_out() {
    const TIMEOUT: Duration = Duration::from_secs(2);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_io_events_per_tick(1).build();
    runtime.expect("a runtime can be made").block_on(async {
        let nodes: [ScriptedNode; 9] = std::array::from_fn(|_| ScriptedNode::start());
        let primaries = connect(&nodes);
        support::eventually(async || primaries.voting() == nodes.len(), "every link").await;

        let round = Arc::new(Fragile::default());
        for (node, primary) in nodes.iter().zip(primaries.nodes()) {
            node.on("SET", Action::DelayReply(TIMEOUT / 10));
            round.ask_within(&*primary, TIMEOUT);
        }
        support::eventually(async || nodes.iter().all(|node| node.get("job").is_some()), "every request").await;
        std::thread::sleep(TIMEOUT);

        primaries.drained().await;
        assert_eq!(*round.0.lock(), vec![AcquireVote::Granted; nodes.len()]);
    });
}
