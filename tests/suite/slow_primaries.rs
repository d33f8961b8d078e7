//! With default timeouts, locks survive replies that are late but within their validity.

use std::time::Duration;

use support::resp::encode_command;
use support::{Direction, Fault, Fleet, Kind, Proxy, ProxyOptions, Relay, Server, ServerOptions, Value};

use crate::common::texts::logged;
use crate::common::{bind, counted, ended, every_primary_holds, granted, relays, start, voters};

async fn behind_relays(configure: impl FnOnce(ProxyOptions) -> ProxyOptions) -> (Fleet, Vec<Relay>, Proxy) {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let relays = relays(&fleet);
    let proxy = start(configure(ProxyOptions::new(relays.iter().map(Relay::address)))).await;
    (fleet, relays, proxy)
}

fn delay_replies(relays: &[Relay], millis: u64) {
    for relay in relays {
        relay.set(Direction::ToClient, Fault::latency(Duration::from_millis(millis)));
    }
}

#[apply(simulated)]
async fn replies_that_are_two_seconds_late_count() {
    let (fleet, relays, proxy) = behind_relays(|options| options).await;
    let mut client = proxy.connect().await;
    bind(&mut client, &fleet, "session", "15000", &[]).await;
    let token = granted(&client.call(&["RMLOCK", "2", "a", "b", "30000"]).await).token;
    delay_replies(&relays, 2_000);
    assert!(client.call(&["REXTEND", "a", &token, "30000"]).await.is_error_with("NOQUORUM"));
    assert!(client.call(&["REXTEND", "a", &token, "30000", "WITHIN", "20000"]).await.integer() > 0);
    assert!(client.call(&["RMEXTEND", "2", "a", "b", &token, "30000", "WITHIN", "20000"]).await.integer() > 0);
    assert!(client.call(&["REXTEND", "a", &token, "30000", "WAIT", "20000"]).await.integer() > 0);
    assert!(client.call(&["RMEXTEND", "2", "a", "b", &token, "30000", "WAIT", "20000"]).await.integer() > 0);
    let absent = client.call(&["REXTEND", "c", &token, "30000", "WITHIN", "3000"]).await;
    assert!(absent.is_error_with("NOQUORUM"), "a late absence proves nothing: {absent:?}");
    counted(&proxy, "session_renewals", 2).await;
    assert_eq!(proxy.counter("session_lost").await, 0);
}

#[apply(simulated)]
async fn a_slow_primary_can_be_reconnected() {
    let (_fleet, relays, proxy) = behind_relays(|options| options).await;
    delay_replies(&relays[..1], 400);
    relays[0].reset();
    voters(&proxy, 2).await;
    voters(&proxy, 3).await;
}

#[apply(simulated)]
async fn within_outlasts_an_outage_but_not_a_shutdown() {
    outlasts_an_outage_but_not_a_shutdown("WITHIN").await;
}

#[apply(simulated)]
async fn wait_outlasts_an_outage_but_not_a_shutdown() {
    outlasts_an_outage_but_not_a_shutdown("WAIT").await;
}

async fn outlasts_an_outage_but_not_a_shutdown(option: &str) {
    let (fleet, relays, proxy) = behind_relays(|options| options.set("shutdown_grace_ms", 60_000)).await;
    let mut client = proxy.connect().await;
    let token = bind(&mut client, &fleet, "job", "60000", &[]).await.token;
    for shuts_down in [false, true] {
        relays.iter().for_each(Relay::refuse);
        relays.iter().for_each(Relay::reset);
        voters(&proxy, 0).await;
        client.send(&["REXTEND", "job", &token, "60000", option, "50000"]).await;
        assert!(client.is_quiet_for(Duration::from_millis(700)).await);
        if shuts_down {
            proxy.terminate();
        } else {
            relays.iter().for_each(Relay::accept);
        }
        assert_eq!(client.read_reply().await.is_error_with("NOQUORUM"), shuts_down);
    }
}

#[tokio::test]
async fn a_mass_loss_is_announced_by_late_renewals_and_logged_briefly() {
    let (fleet, relays, proxy) = behind_relays(|options| options.set("shutdown_grace_ms", 500)).await;
    let mut client = proxy.connect().await;
    for number in 0..150 {
        bind(&mut client, &fleet, &format!("job:{number}"), "5000", &[]).await;
    }
    relays.iter().for_each(Relay::refuse);
    relays.iter().for_each(Relay::reset);
    counted(&proxy, "session_renewals_late", 1).await;
    assert_eq!(proxy.counter("session_lost").await, 0);
    counted(&proxy, "session_lost", 150).await;
    assert!(proxy.wait_for_log("further session locks were lost").await.contains("locks=50"));
    assert_eq!(proxy.log().matches(logged::SESSION_LOCK_LOST).count(), 100);
    proxy.terminate();
    ended(&proxy).await;
}

#[apply(simulated)]
async fn an_adopted_lock_stays_whole_behind_slower_commands() {
    let upstream = Server::start(Kind::any(), ServerOptions::default()).await;
    let (_fleet, relays, proxy) =
        behind_relays(|options| options.set("upstream", upstream.address()).set("adopt", "lock:*")).await;
    let mut client = proxy.connect().await;
    assert_eq!(client.call(&["SET", "lock:old", "me", "NX", "PX", "30000"]).await, Value::ok());
    delay_replies(&relays, 60);
    let commands =
        ["GET lock:old", "PEXPIRE lock:old 30000", "DEL lock:old", "SET lock:new me NX PX 30000", "PTTL lock:new"];
    client.send_raw(commands.map(|command| encode_command(&command.split(' ').collect::<Vec<_>>())).concat()).await;
    let replies = client.read_replies(commands.len()).await;
    assert_eq!(replies[..4], [Value::bulk("me"), Value::Integer(1), Value::Integer(1), Value::ok()]);
    assert!((1..=30_000).contains(&replies[4].integer()), "{replies:?}");
}

#[apply(simulated)]
async fn a_primary_that_is_slower_than_the_node_timeout_is_repaired() {
    let (fleet, relays, proxy) = behind_relays(|options| options).await;
    let mut client = proxy.connect().await;
    let lock = bind(&mut client, &fleet, "job", "9000", &[]).await;
    delay_replies(&relays[..1], 700);
    assert_eq!(fleet[0].command(&["DEL", "job"]).await, Value::Integer(1));
    every_primary_holds(&fleet, "job", &lock.token).await;
}
