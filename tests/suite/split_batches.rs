//! A server keeps the order that locks need, wherever TCP splits the proxy's batches.
//!
//! The pauses here only stage a race. A machine that is too busy for them misses it, and the tests still pass.

use std::time::Duration;

use support::resp::encode_command;
use support::{
    ByteClient, Cuts, Direction, Fault, Feature, Kind, Relay, Server, ServerOptions, Value, shared, unique_key,
};
use tokio::time::sleep;

use crate::common::{LONGEST_TTL, Rig, granted, patient, start};

/// The threads of a Dragonfly in the tests, and the proxy's links to it.
const THREADS: usize = 4;
/// The time between the pieces of a batch, and between the steps that lead up to it.
const STEP: Duration = Duration::from_millis(10);
/// Keeps its key's thread busy for several steps.
const BUSY_SCRIPT: &str = "for i = 1, 2e7 do end";

/// Returns each way to split a batch once for each of the [`Neighbours`]' turns. A cut that leaves the `SET` alone is the
/// likeliest to change the order, so it comes more often.
fn tries() -> impl Iterator<Item = Cuts> {
    let single = [1, 1, 1, 2, 3].map(Cuts::AfterCommands);
    single.into_iter().chain([Cuts::AfterEachCommand, Cuts::AtRandomBytes]).flat_map(|cuts| [cuts; THREADS])
}

/// A rival's `SET` that runs after the flush must not count with a marker that was read before it.
#[tokio::test]
async fn flush_beside_a_split_batch_gives_no_second_holder() {
    for &kind in Kind::all() {
        let mut server = Server::start(kind, ServerOptions::default()).await;
        let mut neighbours = Neighbours::connect(&server).await;
        for (seed, cuts) in (0..).zip(tries()) {
            // A new set has no quarantine.
            server.flushall().await;
            let relay = Relay::start_seeded(server.address(), seed);
            let proxy = start(patient([relay.address()]).set("attempts", 1)).await;
            let mut rivals = Vec::new();
            for lock in (0..THREADS).map(|_| unique_key("job")) {
                let mut rival = proxy.connect().await;
                granted(&rival.call(&["RLOCK", &lock, LONGEST_TTL]).await);
                rivals.push((rival, lock));
            }

            relay.set(Direction::ToServer, Fault::Split { cuts, pause: STEP });
            neighbours.occupy_thread_of("redlock-proxy:marker").await;
            neighbours.flusher().send(&["FLUSHALL"]).await;
            sleep(STEP).await;
            for (rival, lock) in &mut rivals {
                rival.send(&["RLOCK", lock, LONGEST_TTL]).await;
            }

            for (rival, lock) in &mut rivals {
                let reply = rival.read_reply().await;
                assert!(reply.is_null() || reply.is_error_with("NOQUORUM"), "{kind}, {cuts:?}: {lock} gets {reply:?}");
            }
            assert_eq!(neighbours.flusher().read_reply().await, Value::ok());
            neighbours.end_turn().await;
        }
    }
}

/// Two primaries refuse the attempt, so its withdrawal follows its `SET` to the third at once.
#[tokio::test]
async fn withdrawal_in_a_split_batch_leaves_no_record() {
    for &kind in Kind::all() {
        let rig = Rig::relayed(kind, 3, &[("attempts", 1)]).await;
        let (third, relay) = (&rig.fleet[2], &rig.relays[2]);
        let mut neighbours = Neighbours::connect(third).await;
        for cuts in tries() {
            let lock = unique_key("job");
            for server in &rig.fleet[..2] {
                server.command(&["SET", &lock, "other"]).await;
            }

            relay.set(Direction::ToServer, Fault::Split { cuts, pause: STEP });
            neighbours.occupy_thread_of(&lock).await;
            assert!(rig.proxy.command(&["RLOCK", &lock, LONGEST_TTL]).await.is_null());
            neighbours.end_turn().await;

            rig.settled().await;
            assert_eq!(third.get(&lock).await, None, "{kind}, {cuts:?}");
        }
    }
}

/// The script of an adopted lock clears a list on the upstream, and then leaves a signal for a waiter in it.
#[tokio::test]
async fn signal_of_an_adopted_lock_survives_a_split() {
    const RELEASE: &str = "redis.call('del', KEYS[2]) redis.call('lpush', KEYS[2], 1) \
                           redis.call('pexpire', KEYS[2], 50000) return redis.call('del', KEYS[1])";
    for &kind in Kind::all() {
        let upstream = Server::start(kind, ServerOptions::default()).await;
        let relay = Relay::start(upstream.address());
        let options = patient(shared(kind, 3).await.addresses()).argument("--upstream").argument(relay.address());
        let proxy = start(options.set("adopt", "signalling:*").set("adopt_shadows", false)).await;
        let mut client = proxy.connect().await;
        let mut neighbours = Neighbours::connect(&upstream).await;
        for cuts in tries() {
            let (lock, signal) = (unique_key("signalling"), unique_key("signal"));
            assert_eq!(client.call(&["SET", &lock, "me", "NX", "EX", "50"]).await, Value::ok());

            relay.set(Direction::ToServer, Fault::Split { cuts, pause: STEP });
            neighbours.occupy_thread_of(&signal).await;
            assert_eq!(client.call(&["EVAL", RELEASE, "2", &lock, &signal]).await, Value::Integer(1));
            neighbours.end_turn().await;
            assert_eq!(client.call(&["LLEN", &signal]).await, Value::Integer(1), "{kind}, {cuts:?}");
        }
    }
}

/// Other clients of a server. Dragonfly gives consecutive connections to different threads. The race depends on which
/// thread runs the script, so the clients take turns.
struct Neighbours(Vec<ByteClient>);

impl Neighbours {
    async fn connect(server: &Server) -> Self {
        // However long the script takes on this machine, the other commands must wait for it rather than get `BUSY`.
        if server.kind().has(Feature::BusyScripts) {
            assert_eq!(server.command(&["CONFIG", "SET", "lua-time-limit", "0"]).await, Value::ok());
        }

        let mut clients = Vec::new();
        for _ in 0..THREADS {
            clients.push(server.connect().await);
        }
        Self(clients)
    }

    /// Keeps the thread of `key` busy, and queues a pipeline for it. Dragonfly has one queue for pipelines and one for
    /// single commands, and afterwards empties the one that was filled first.
    async fn occupy_thread_of(&mut self, key: &str) {
        self.0[0].send(&["EVAL", BUSY_SCRIPT, "1", key]).await;
        sleep(STEP).await;
        self.0[1].send_raw(encode_command(&["EXISTS", key]).repeat(2)).await;
        sleep(STEP).await;
    }

    fn flusher(&mut self) -> &mut ByteClient {
        &mut self.0[2]
    }

    async fn end_turn(&mut self) {
        assert!(self.0[0].read_reply().await.is_null());
        self.0[1].read_replies(2).await;
        self.0.rotate_left(1);
    }
}
