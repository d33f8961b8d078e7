//! Concurrent commands with the same value, through two proxies, behave as if one server had run them in sequence. Lock
//! code that extends in the background has this race at every release.

use std::time::Duration;

use support::{Direction, Fault, Kind, Proxy, Relay, Server, ServerOptions, Value, eventually, shared};

use super::{RELEASE, adopting, lock, take};
use crate::common::{PROXY, Random, no_primary_holds, relays, settled, voters};

const EXTEND: &str = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('pexpire', KEYS[1], ARGV[2]) or 0";

/// How many times each test repeats its race between concurrent commands.
const ROUNDS: usize = 40;

/// Two proxies on the same primaries, with a few milliseconds of added latency so that commands sent through both
/// overlap in time.
struct Pair {
    relays: Vec<Relay>,
    proxies: [Proxy; 2],
    _upstream: Server,
}

impl Pair {
    /// Starts two proxies on three primaries, and cuts both off from all but the first `reachable` primaries.
    async fn start(kind: Kind, reachable: usize) -> Self {
        let (upstream, primaries) = (Server::start(kind, ServerOptions::default()).await, shared(kind, 3).await);
        let mut all = Vec::new();
        let mut started = Vec::new();
        for _ in 0..2 {
            let relays = relays(primaries);
            started.push(Proxy::start(PROXY, adopting(relays.iter().map(Relay::address), &upstream)).await);
            all.extend(relays);
        }
        let proxies: [Proxy; 2] = started.try_into().expect("two");
        for proxy in &proxies {
            voters(proxy, 3).await;
        }
        for relay in all.chunks(3).flat_map(|relays| &relays[reachable..]) {
            relay.refuse();
            relay.cut();
        }
        for proxy in &proxies {
            voters(proxy, reachable).await;
        }
        let delay = Fault::Delay { latency: Duration::from_millis(1), jitter: Duration::from_millis(3) };
        for relay in &all {
            relay.set(Direction::ToServer, delay);
        }
        Self { relays: all, proxies, _upstream: upstream }
    }
}

/// Returns the test cases as (server kind, number of reachable primaries). Either all three primaries are reachable, or
/// only two, so that a quorum needs both.
fn all_and_two() -> impl Iterator<Item = (Kind, usize)> {
    Kind::all().iter().copied().cycle().zip([3, 2])
}

/// Extends the lock several times in sequence.
async fn extend(proxy: &Proxy, key: &str) -> Vec<Value> {
    let mut client = proxy.connect().await;
    let mut answers = Vec::new();
    while answers.len() < 4 {
        answers.push(client.call(&["EVAL", EXTEND, "1", key, "me", "50000"]).await);
    }
    answers
}

#[apply(simulated)]
async fn a_release_concurrent_with_extensions_ends_the_lock() {
    for (kind, reachable) in all_and_two() {
        let pair = Pair::start(kind, reachable).await;
        let ([first, second], mut random) = (&pair.proxies, Random::new(33));
        for round in 0..ROUNDS {
            let key = lock();
            assert_eq!(take(first, &key, "me").await, Value::ok());
            let release = async {
                random.pause(20).await;
                first.command(&["EVAL", RELEASE, "1", &key, "me"]).await
            };
            let (released, extended) = tokio::join!(release, extend(second, &key));
            let what = format!("{kind}, {reachable} primaries, round {round}: {released:?} beside {extended:?}");
            assert_eq!(released, Value::Integer(1), "{what}");
            assert_eq!(first.command(&["EXISTS", &key]).await, Value::Integer(0), "{what}");
            // No leftover record blocks the next holder.
            assert_eq!(take(second, &key, "you").await, Value::ok(), "{what}");
            assert_eq!(second.command(&["DEL", &key]).await, Value::Integer(1), "{what}");
        }
        pair.relays.iter().for_each(Relay::heal);
    }
}

#[apply(simulated)]
async fn extensions_by_one_value_at_the_same_time_all_succeed() {
    for (kind, reachable) in all_and_two() {
        let pair = Pair::start(kind, reachable).await;
        let [first, second] = &pair.proxies;
        for round in 0..ROUNDS / 4 {
            let key = lock();
            assert_eq!(take(first, &key, "me").await, Value::ok());
            let (one, other) = tokio::join!(extend(first, &key), extend(second, &key));
            let all = [one, other].concat();
            assert_eq!(all, vec![Value::Integer(1); 8], "{kind}, {reachable} primaries, round {round}");
            assert_eq!(first.command(&["DEL", &key]).await, Value::Integer(1));
        }
        pair.relays.iter().for_each(Relay::heal);
    }
}

/// An extension reaches one primary, but a release gets to the others first. The proxy must delete the extended record.
/// Otherwise, once another primary is unreachable, that record would block the next holder until it expires.
#[apply(simulated)]
async fn records_of_a_failed_extension_are_deleted() {
    const VALUE: &str = "the-holders-value";

    let (pair, primaries) = (Pair::start(Kind::any(), 3).await, shared(Kind::any(), 3).await);
    let [first, second] = &pair.proxies;
    let (to_first, to_second) = pair.relays.split_at(3);
    let is_overtaken = async || {
        let key = lock();
        settled(second).await;
        assert_eq!(take(first, &key, VALUE).await, Value::ok());
        eventually(async || primaries.holding(&key).await == 3, "all to hold it").await;
        let record = primaries[2].get(&key).await;

        // The extension reads two of the primaries, and their replies are delayed. Only its write has the value.
        to_second[0].set(Direction::ToServer, Fault::Hold);
        to_second[1].hold_from(VALUE);
        for relay in to_second {
            relay.set(Direction::ToClient, Fault::latency(Duration::from_millis(200)));
        }
        let mut client = second.connect().await;
        client.send(&["EVAL", EXTEND, "1", &key, VALUE, "50000"]).await;
        to_second[1].holding().await;
        eventually(async || primaries[2].get(&key).await != record, "the third one to be signed anew").await;

        // The release does not see the extended record.
        to_first[2].set(Direction::ToServer, Fault::Hold);
        assert_eq!(first.command(&["EVAL", RELEASE, "1", &key, VALUE]).await, Value::Integer(1));
        pair.relays.iter().for_each(Relay::heal);
        let extended = client.read_reply().await;
        no_primary_holds(primaries, &key).await;
        extended == Value::Integer(0)
    };
    // On a busy machine the extension occasionally wins the race.
    eventually(is_overtaken, "an extension to come too late").await;
}
