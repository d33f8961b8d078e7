//! The work of a refill, and of the check before it, follows the number of keys, whatever the distance or the proxies.

use std::time::Duration;

use futures_util::future::join_all;
use support::resp::encode_command;
use support::{Fleet, Kind, Relay, Server, Value, eventually, run_program};

use super::rolling::call_all;
use super::{HOUR, options, refilled};
use crate::common::{PROXY, patient, searched, settled, start};

/// Adds `ARGV[1]` readers to `KEYS[1]`, of which each expires a millisecond after the one before.
const ADD_READERS: &str = "local ends = redis.call('time')[1] * 1000 + 3600000
    for i = 1, tonumber(ARGV[1]) do redis.call('zadd', KEYS[1], ends + i, string.format('%040d.shared', i)) end
    return redis.call('pexpire', KEYS[1], 7200000)";
/// Renews a reader in the middle and the first one, which changes the ranks of all others.
const RENEW_READERS: &str = "for _, rank in ipairs({15000, 0}) do
      local last = redis.call('zrange', KEYS[1], -1, -1, 'withscores')[2]
      redis.call('zadd', KEYS[1], last + 1, redis.call('zrange', KEYS[1], rank, rank)[1])
    end";

#[apply(simulated)]
async fn distant_locks_take_few_round_trips() {
    const LOCKS: usize = 6_000;
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let distant = |server: &Server| Relay::start_distant(server.address(), 0, Duration::from_millis(60));
    let relays: Vec<Relay> = fleet.iter().map(distant).collect();
    let proxy = start(options(relays.iter().map(Relay::address).collect())).await;
    searched(&fleet, 1).await;
    call_all(&proxy, (0..LOCKS).map(|number| encode_command(&["RLOCK", &format!("job:{number}"), HOUR]))).await;
    settled(&proxy).await;

    // At the smallest size, a pass over the keys has 30 pages.
    let before = fleet[1].calls("scan").await;
    assert_eq!(proxy.command(&["RPRIMARIES", "CHECK"]).await.items(), []);
    let checked = fleet[1].calls("scan").await;
    assert!(checked - before <= 20, "the check read {} pages", checked - before);

    let lengths = fleet[1].calls("strlen").await;
    fleet[0].restart().await;
    refilled(&proxy).await;
    let lengths = fleet[1].calls("strlen").await - lengths;
    assert!(lengths < 3 * LOCKS as u64 / 2, "only the first pass reads lengths, but there were {lengths}");
    let pages = fleet[1].calls("scan").await - checked;
    assert!(pages <= 45, "the refill's two passes read {pages} pages");
    assert_eq!(fleet.locks().await.len(), 3 * LOCKS);
}

#[apply(simulated)]
async fn a_refill_may_outlast_the_quarantine() {
    const LOCKS: usize = 6_000;
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let distant = |server: &Server| Relay::start_distant(server.address(), 0, Duration::from_millis(200));
    let relays: Vec<Relay> = fleet.iter().map(distant).collect();
    let proxy = start(options(relays.iter().map(Relay::address).collect()).set("max_ttl_ms", 5_000)).await;
    searched(&fleet, 1).await;
    call_all(&proxy, (0..LOCKS).map(|number| encode_command(&["RLOCK", &format!("job:{number}"), HOUR]))).await;
    settled(&proxy).await;

    fleet[0].restart().await;
    let is_overdue = async || {
        let target = proxy.command(&["RPRIMARIES"]).await.items()[0].clone();
        let is_over = target.field("quarantine_ms") == Some(&Value::Integer(0));
        is_over && format!("{:?}", target.field("refill")).contains("copied")
    };
    eventually(is_overdue, "the quarantine to end during the refill").await;
    refilled(&proxy).await;

    assert_eq!(proxy.counter("refills").await, 1);
    assert_eq!(fleet.locks().await.len(), 3 * LOCKS);
}

#[tokio::test]
async fn a_check_may_take_long_but_not_on_a_frozen_proxy() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let slow = Relay::start(fleet[0].address());
    let primaries = vec![slow.address(), fleet[1].address(), fleet[2].address()];
    let proxy = start(options(primaries).set("silence_timeout_ms", 600_000)).await;
    searched(&fleet, 1).await;
    let relay = Relay::start(proxy.address());
    let arguments = ["primaries", "--via", &relay.address()];

    slow.hold_from("SCAN");
    let delay = async {
        slow.holding().await;
        let connections = relay.accepted();
        eventually(async || relay.accepted() >= connections + 4, "several tests for liveness").await;
        slow.heal();
    };
    let (output, ()) = tokio::join!(run_program(PROXY, &arguments, &[]), delay);
    assert!(output.status.success(), "{output:?}");

    slow.hold_from("SCAN");
    let freeze = async {
        slow.holding().await;
        proxy.pause();
    };
    let (output, ()) = tokio::join!(run_program(PROXY, &arguments, &[]), freeze);
    assert_eq!(output.status.code(), Some(69), "{output:?}");
}

#[apply(simulated)]
async fn the_counters_are_copied_once_however_many_proxies_there_are() {
    const COUNTERS: u64 = 500;
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let options = patient(fleet.addresses()).set("max_ttl_ms", 15_000);
    let proxies = join_all((0..6).map(|_| start(options.clone()))).await;
    let requests = (0..COUNTERS).map(|number| encode_command(&["RLOCK", &number.to_string(), "1000", "FENCE"]));
    call_all(&proxies[0], requests).await;
    eventually(async || fleet.locks().await.is_empty(), "the locks to expire").await;

    let before = fleet[2].calls("pttl").await;
    join_all(fleet.iter_mut().take(2).map(Server::restart)).await;
    for proxy in &proxies {
        refilled(proxy).await;
    }

    for server in fleet.iter() {
        assert!(server.command(&["DBSIZE"]).await.integer().unsigned_abs() >= COUNTERS);
    }
    // Each of the two targets needs every counter. If one's quarantine ends first, the other is then refilled.
    let reads = fleet[2].calls("pttl").await - before;
    assert!(reads < 4 * COUNTERS, "{reads} reads");
}

#[tokio::test]
async fn any_number_of_readers_is_refilled_while_they_renew() {
    join_all(Kind::all().iter().map(|kind| refills_readers(*kind))).await;
}

async fn refills_readers(kind: Kind) {
    const READERS: i64 = 25_000;
    let fleet = Fleet::start(kind, 3).await;
    let proxy = start(options(fleet.addresses())).await;
    for server in fleet.iter() {
        server.command(&["EVAL", ADD_READERS, "1", "catalogue", &READERS.to_string()]).await;
    }
    assert_eq!(proxy.command(&["RPRIMARIES", "CHECK"]).await.items(), [], "{kind}");

    let renew = async |server: &Server| {
        let mut client = server.connect().await;
        loop {
            assert!(!client.call(&["EVAL", RENEW_READERS, "1", "catalogue"]).await.is_error());
        }
    };
    fleet[0].command(&["DEL", "catalogue", "redlock-proxy:marker"]).await;
    tokio::select! {
        () = refilled(&proxy) => {}
        _ = join_all(fleet.iter().skip(1).map(renew)) => {}
    }
    assert_eq!(fleet[0].command(&["ZCARD", "catalogue"]).await, Value::Integer(READERS), "{kind}");
}
