//! A field, list or reply that is absent, empty or denied is not taken for good news, and stops no lock needlessly.

use futures_util::future::join_all;
use support::Omission::{self, Absent, Blank, Reply};
use support::{Censor, Fleet, Kind, Proxy, Relay, Server, ServerOptions, Value, eventually};

use crate::common::{LONGEST_TTL, PROXY, counted, granted, patient, settled, start, voters};

const EMPTY_LIST: &str = "*0\r\n";
const EMPTY_TEXT: &str = "$0\r\n\r\n";

pub(crate) fn censors(fleet: &Fleet, omissions: &[Omission]) -> Vec<Censor> {
    fleet.iter().map(|server| Censor::start(server.address(), omissions)).collect()
}

#[apply(simulated)]
async fn a_server_that_withholds_an_essential_reply_has_no_vote() {
    let server = Server::start(Kind::any(), ServerOptions::default()).await;
    let table: [(&[Omission], &str); 12] = [
        (&[Omission::denied("INFO")], "NOPERM"),
        (&[Reply("INFO", EMPTY_TEXT)], "neither run_id nor master_replid"),
        (&[Absent("run_id"), Absent("master_replid")], "neither run_id nor master_replid"),
        (&[Blank("run_id"), Blank("master_replid")], "neither run_id nor master_replid"),
        (&[Omission::denied("ROLE"), Absent("role")], "a replica"),
        (&[Reply("ROLE", EMPTY_LIST)], "a replica"),
        (&[Omission::denied("TIME")], "NOPERM"),
        (&[Reply("TIME", EMPTY_LIST)], "unexpected"),
        (&[Omission::denied("CLIENT ID")], "NOPERM"),
        (&[Reply("CLIENT ID", "$-1\r\n")], "not answered by a number"),
        (&[Omission::denied("GET redlock-proxy:marker")], "NOPERM"),
        (&[Omission::denied("GET redlock-proxy:incarnations")], "NOPERM"),
    ];
    for (omissions, reason) in table {
        let censor = Censor::start(server.address(), omissions);
        let proxy = Proxy::start(PROXY, patient([censor.address()])).await;
        let reply = proxy.command(&["RLOCK", "job", LONGEST_TTL]).await;
        assert!(reply.is_error_with("NOQUORUM") && reply.text().contains(reason), "{omissions:?}: {reply:?}");
    }
}

#[apply(simulated)]
async fn a_server_that_withholds_anything_else_votes_until_it_loses_data() {
    let table: [&[Omission]; 7] = [
        &[Absent("run_id")],
        &[Omission::denied("ROLE")],
        &[Absent("uptime_in_seconds"), Absent("thread_count"), Absent("redis_version")],
        &[Absent("maxmemory"), Absent("evicted_keys")],
        &[Absent("maxmemory"), Absent("maxmemory_policy"), Absent("cache_mode")],
        &[Reply("INFO stats", EMPTY_TEXT)],
        &[Omission::denied("CLIENT SETNAME"), Omission::denied("CLIENT KILL"), Omission::denied("CONFIG")],
    ];
    for omissions in table {
        let mut fleet = Fleet::start(Kind::any(), 1).await;
        let censors = censors(&fleet, omissions);
        let proxy = start(patient([censors[0].address()])).await;
        granted(&proxy.command(&["RLOCK", "job", LONGEST_TTL]).await);
        assert_eq!(proxy.counter("quarantines").await, 0, "{omissions:?}");
        fleet[0].kill();
        fleet[0].restart().await;
        counted(&proxy, "quarantines", 1).await;
        assert!(proxy.command(&["RLOCK", "job", LONGEST_TTL]).await.is_error_with("NOQUORUM"), "{omissions:?}");
    }
}

#[apply(simulated)]
async fn a_refill_needs_a_complete_list_of_keys() {
    let table = [
        (Reply("SCAN", "*2\r\n$1\r\n0\r\n*0\r\n"), "SCAN does not list all keys"),
        (Reply("SCAN", EMPTY_LIST), "unexpected"),
        (Omission::denied("SCAN"), "NOPERM"),
    ];
    join_all(table.map(async |(omission, reason)| {
        let mut fleet = Fleet::start(Kind::any(), 3).await;
        let censors = censors(&fleet, &[omission]);
        let proxy = start(patient(censors.iter().map(Censor::address))).await;
        let lock = granted(&proxy.command(&["RLOCK", "job", LONGEST_TTL]).await);
        settled(&proxy).await;
        fleet[0].flushall().await;
        let is_blocked = async || format!("{:?}", proxy.command(&["RPRIMARIES"]).await).contains(reason);
        eventually(async || is_blocked().await || proxy.counter("refills").await > 0, reason).await;
        assert_eq!(proxy.counter("refills").await, 0, "{omission:?}");
        for censor in &censors {
            censor.set(&[]);
        }
        voters(&proxy, 3).await;
        assert_eq!(fleet[0].get("job").await, Some(lock.token));
    }))
    .await;
}

#[apply(simulated)]
async fn a_kill_that_a_busy_server_did_not_run_is_repeated() {
    let fleet = Fleet::start(Kind::any(), 1).await;
    let censor = Censor::start(fleet[0].address(), &[Reply("CLIENT KILL", "-BUSY Redis is busy running a script\r\n")]);
    let relay = Relay::start(censor.address());
    let proxy = start(patient([relay.address()]).set("links_per_primary", 1)).await;
    relay.set(support::Direction::ToClient, support::Fault::Hold);
    let mut client = proxy.connect().await;
    client.send(&["RLOCK", "lost", LONGEST_TTL]).await;
    eventually(async || fleet[0].exists("lost").await, "a request to be in flight").await;
    relay.cut();
    relay.heal();
    let error = async || proxy.command(&["RPRIMARIES"]).await.items()[0].field("last_error").cloned();
    eventually(async || error().await == Some(Value::bulk("busy")), "the handshake to fail").await;
    censor.set(&[]);
    voters(&proxy, 1).await;
}
