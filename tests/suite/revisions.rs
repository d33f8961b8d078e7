//! On real servers, the scripts that revise an adopted lock's record match [`Revision::apply`], their specification.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use redlock_core::lock::{AdoptedRecord, Moment, NodeId, ReleaseVote, Resource, Revision, TakeOverVote, Ttl};
use redlock_locks::clock::Clock;
use redlock_locks::entropy::SystemEntropy;
use redlock_locks::primary::operation::{Release, Revise};
use redlock_locks::primary::{Ballot, NoVoteReason, Operation, Ticket, Vote};
use redlock_locks::set::Primaries;
use redlock_proxy::cli::args::SettingsArgs;
use redlock_proxy::config::Config;
use support::{Kind, Server, ServerOptions, eventually};
use tokio::sync::oneshot;

use crate::common::Random;

/// TTLs of 10, 20 and 30 minutes, in milliseconds. They are far enough apart that the time a test case takes cannot
/// make one look like another.
const MINUTES_MS: [u64; 3] = [600_000, 1_200_000, 1_800_000];

struct OneVote<V>(Mutex<Option<oneshot::Sender<V>>>);

impl<V: Send + Sync> Ballot<V> for OneVote<V> {
    fn may_send(&self, _node: NodeId) -> bool {
        true
    }

    fn cast(&self, _node: NodeId, vote: V, _reason: Option<NoVoteReason>) {
        let sender = self.0.lock().expect("the mutex is not poisoned").take().expect("one vote");
        assert!(sender.send(vote).is_ok(), "the test waits for it");
    }
}

pub(crate) async fn vote<V: Vote + Send + Sync + 'static>(
    primaries: &Primaries,
    operation: impl FnOnce(Ticket<V>) -> Operation,
) -> V {
    let (sender, vote) = oneshot::channel();
    let ticket = Ticket::new(Arc::new(OneVote(Mutex::new(Some(sender)))), NodeId::new(0).expect("in range"));
    primaries.nodes()[0].submit(operation(ticket), Duration::from_secs(60));
    vote.await.expect("every ticket gets a vote")
}

/// Connects to one primary, which is not probed again within a test.
pub(crate) async fn connect(server: &Server, clock: Clock) -> Primaries {
    let set = [
        ("new_set", "at_once"),
        ("node_timeout_ms", "6000"),
        ("silence_timeout_ms", "60000"),
        ("probe_interval_ms", "60000"),
    ];
    let set = set.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    let settings = SettingsArgs { primaries: vec![server.address()], set, ..SettingsArgs::default() };
    let (config, _) = Config::load(&settings.sources([])).expect("a valid configuration");
    let primaries = Primaries::connect(&(&config).into(), clock, &(Arc::new(SystemEntropy) as _), &Arc::default());
    eventually(async || primaries.voting() == 1, "the primary to vote").await;
    primaries
}

/// Returns a random record of an adopted lock, belonging to one of a few grants. Its Paxos ballot numbers are in hex,
/// and some contain letters, including an `E` that Lua could misread as an exponent.
fn record(random: &mut Random) -> AdoptedRecord {
    let (value, grant) = random.pick(&[("1", 'A'), ("1", 'A'), ("1", 'A'), ("1", 'A'), ("1", 'B'), ("", 'A')]);
    let untagged = AdoptedRecord::parse(&format!("{value}:{grant}{}", "7".repeat(39)).into()).expect("a record");
    let mut ballot = || random.pick(&[1, 9, 10, 0x1e2, 0xfff_fff0]);
    let (first, second) = (ballot(), ballot());
    match random.below(6) {
        0 => untagged,
        1 => untagged.promising(first),
        2 => untagged.confirmed(first),
        3 => untagged.written(b"2", first),
        4 => untagged.written(untagged.value(), first).promising(second),
        _ => untagged.released(first),
    }
}

fn text(record: &AdoptedRecord) -> String {
    String::from_utf8(record.as_bytes().to_vec()).expect("ASCII")
}

#[tokio::test]
async fn servers_revise_records_as_specified() {
    for &kind in Kind::all() {
        let server = Server::start(kind, ServerOptions::default()).await;
        let (primaries, mut client, mut random) =
            (connect(&server, Clock::System).await, server.connect().await, Random::new(1));
        let resource = Resource::new("lock", 4).expect("short");
        let mut applied = 0;
        for _ in 0..500 {
            let (stored, left_ms) = (record(&mut random), random.pick(&MINUTES_MS));
            client.call(&["SET", "lock", &text(&stored), "PX", &left_ms.to_string()]).await;
            let (record, ttl) = (record(&mut random), Ttl::clamped(random.pick(&MINUTES_MS)));
            // A proposal always has ballots.
            let proposal = record.promising(record.promised());
            let revision = match random.below(4) {
                0 if random.percent(50) => Revision::Replace { found: stored.clone(), record: stored.promising(5) },
                0 => Revision::Replace { found: record.clone(), record: record.promising(5) },
                1 => Revision::Prolong { record: proposal, ttl },
                _ => Revision::Accept { record: proposal, ttl },
            };
            let (expected, case) = (revision.apply(&stored, left_ms), format!("{kind}: {revision:?} on {stored:?}"));
            let revise = |ticket| Revise { resource: resource.clone(), revision: Box::new(revision), ticket }.into();
            let answer = if expected.is_some() { TakeOverVote::TakenOver } else { TakeOverVote::Changed };
            assert_eq!(vote(&primaries, revise).await, answer, "{case}");
            applied += usize::from(expected.is_some());

            let (stored, left_ms) = expected.unwrap_or((stored, left_ms));
            assert_eq!(client.call(&["GET", "lock"]).await.text(), text(&stored), "{case}");
            let found_ms = client.call(&["PTTL", "lock"]).await.integer().unsigned_abs();
            assert_eq!(found_ms.next_multiple_of(MINUTES_MS[0]), left_ms, "{case}");

            let (resource, token) = (resource.clone(), record.token());
            let release = |ticket| {
                Release {
                    resource,
                    token,
                    until: Moment::END,
                    notice: None,
                    successor: None,
                    tombstone: None,
                    ticket: Some(ticket),
                }
                .into()
            };
            let deletes = record == stored || record.is_released() && record.grant() == stored.grant();
            assert_eq!(vote(&primaries, release).await == ReleaseVote::Deleted, deletes, "{case}, then a release");
            assert_eq!(server.exists("lock").await, !deletes, "{case}, then a release");
        }
        assert!((100..400).contains(&applied), "{applied} of 500 were applied");
    }
}
