//! How a session ends: QUIT and RESET release its locks immediately, and any other disconnect leaves them to expire.

use std::process::Stdio;
use std::time::Duration;

use support::{ByteClient, Kind, Server, ServerOptions, Value, eventually, shared, unique_key};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};

use crate::common::texts::error;
use crate::common::{
    LONGEST_TTL, Rig, SESSION_TTL, bind, bound, counted, every_primary_holds, granted, no_primary_holds, none_bound,
    outlive, patient, quit, releasing_on_close, start,
};

/// Spawns a redis-cli that reads commands from its stdin.
fn redis_cli(port: u16) -> Child {
    let mut command = Command::new("redis-cli");
    command.args(["-p", &port.to_string()]).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    command.spawn().expect("redis-cli is installed: run `make setup`")
}

/// With `session.release_on_close`, closing the connection releases all of the client's session locks.
#[apply(simulated)]
async fn release_on_close_releases_all_locks_at_eof() {
    for &kind in Kind::all() {
        let rig = releasing_on_close(kind).await;
        let keys = [unique_key("closed"), unique_key("closed")];
        let mut client = rig.proxy.connect().await;
        for key in &keys {
            bind(&mut client, &rig.fleet, key, LONGEST_TTL, &[]).await;
        }
        let unbound = unique_key("unbound");
        let lock = granted(&client.call(&["RLOCK", &unbound, LONGEST_TTL]).await);
        bound(&rig.proxy, 2).await;
        drop(client);
        for key in &keys {
            no_primary_holds(&rig.fleet, key).await;
        }
        none_bound(&rig.proxy).await;
        assert_eq!(rig.proxy.counter("session_released_on_close").await, 2);
        assert_eq!(rig.proxy.counter("session_lost").await, 0);
        every_primary_holds(&rig.fleet, &unbound, &lock.token).await;
    }
}

#[tokio::test]
async fn release_on_close_covers_killed_clients() {
    let rig = releasing_on_close(Kind::any()).await;
    let key = unique_key("killed");
    let mut client = redis_cli(rig.proxy.port());
    let mut input = client.stdin.take().expect("it was requested");
    input.write_all(format!("RLOCK {key} {LONGEST_TTL} SESSION\n").as_bytes()).await.expect("it reads");
    eventually(async || rig.fleet.holding(&key).await == 3, "the program to hold the lock").await;
    counted(&rig.proxy, "session_locks", 1).await;
    // Killed with its reply unread, the client would reset the connection, which releases nothing.
    client.stdout.as_mut().expect("it was requested").read_u8().await.expect("it prints the grant");
    client.start_kill().expect("it runs");
    no_primary_holds(&rig.fleet, &key).await;
    assert_eq!(rig.proxy.counter("session_released_on_close").await, 1);
}

#[apply(simulated)]
async fn commands_sent_before_eof_run_before_the_lock_is_released() {
    let rig = releasing_on_close(Kind::any()).await;
    let (key, other) = (unique_key("half"), unique_key("half"));
    let mut client = rig.proxy.connect().await;
    let lock = bind(&mut client, &rig.fleet, &key, LONGEST_TTL, &[]).await;
    client.send(&["RLOCK", &other, LONGEST_TTL, "SESSION"]).await;
    client.send(&["REXTEND", &key, &lock.token, "30000"]).await;
    client.send(&["PING"]).await;
    client.shutdown_write().await;
    granted(&client.read_reply().await);
    assert!(client.read_reply().await.integer() > 0);
    assert_eq!(client.read_reply().await, Value::simple("PONG"));
    client.expect_eof().await;
    for key in [&key, &other] {
        no_primary_holds(&rig.fleet, key).await;
    }
    assert_eq!(rig.proxy.counter("session_released_on_close").await, 2);
}

#[apply(simulated)]
async fn quit_and_reset_release() {
    let rig = Rig::direct(Kind::any(), 3, &[]).await;
    let key = unique_key("quit");
    let mut client = rig.proxy.connect().await;
    bind(&mut client, &rig.fleet, &key, LONGEST_TTL, &[]).await;
    assert_eq!(client.call(&["QUIT"]).await, Value::ok());
    no_primary_holds(&rig.fleet, &key).await;

    let mut client = rig.proxy.connect().await;
    bind(&mut client, &rig.fleet, &key, LONGEST_TTL, &[]).await;
    assert_eq!(client.call(&["RESET"]).await, Value::simple("RESET"));
    no_primary_holds(&rig.fleet, &key).await;
    assert_eq!(rig.proxy.counter("session_released_on_close").await, 2);
    // The connection stays open and can acquire another lock.
    bind(&mut client, &rig.fleet, &key, LONGEST_TTL, &[]).await;
    bound(&rig.proxy, 1).await;
}

/// RESET also releases the session locks whose RLOCK was sent before it and is still in progress, however long that
/// takes.
#[apply(simulated)]
async fn reset_releases_locks_that_are_still_being_acquired() {
    let rig = Rig::direct(Kind::any(), 3, &[]).await;
    let keys: Vec<String> = (0..20).map(|_| unique_key("pipelined")).collect();
    let mut client = rig.proxy.connect().await;
    for key in &keys {
        client.send(&["RLOCK", key, LONGEST_TTL, "SESSION"]).await;
    }
    client.send(&["RESET"]).await;
    client.send(&["RLOCK", &keys[0], LONGEST_TTL, "SESSION"]).await;
    for reply in client.read_replies(keys.len()).await {
        granted(&reply);
    }
    assert_eq!(client.read_reply().await, Value::simple("RESET"));
    let lock = granted(&client.read_reply().await);
    every_primary_holds(&rig.fleet, &keys[0], &lock.token).await;
    for key in &keys[1..] {
        no_primary_holds(&rig.fleet, key).await;
    }
    assert_eq!(rig.proxy.counter("session_released_on_close").await, 20);
    bound(&rig.proxy, 1).await;
}

/// QUIT releases the client's session locks even if the client closes the connection before the proxy can write the
/// reply.
#[apply(simulated)]
async fn a_quit_that_cannot_be_answered_releases_too() {
    for &kind in Kind::all() {
        let rig = Rig::direct(kind, 3, &[]).await;
        for round in 0..20 {
            let key = unique_key("unanswered");
            let mut client = rig.proxy.connect().await;
            bind(&mut client, &rig.fleet, &key, LONGEST_TTL, &[]).await;
            client.send(&["QUIT"]).await;
            if round % 2 == 0 {
                client.shutdown_write().await;
            }
            drop(client);
            no_primary_holds(&rig.fleet, &key).await;
        }
    }
}

#[apply(simulated)]
async fn quit_pipelined_after_rlock_releases_that_lock() {
    let rig = Rig::direct(Kind::any(), 3, &[]).await;
    let key = unique_key("behind");
    let mut client = rig.proxy.connect().await;
    client.send(&["RLOCK", &key, LONGEST_TTL, "SESSION"]).await;
    client.send(&["QUIT"]).await;
    granted(&client.read_reply().await);
    assert_eq!(client.read_reply().await, Value::ok());
    client.expect_eof().await;
    no_primary_holds(&rig.fleet, &key).await;
}

/// When a client's connection breaks, the proxy only stops renewing its session locks and lets them expire. The client
/// may still be alive and rely on the remaining validity.
#[apply(simulated)]
async fn broken_connection_leaves_session_locks_to_their_ttl() {
    for &kind in Kind::all() {
        let rig = Rig::direct(kind, 3, &[]).await;
        let broken: [fn(ByteClient) -> Option<ByteClient>; 3] = [
            |client| {
                client.reset();
                None
            },
            // A clean close. The proxy cannot know whether it came from the client or from a middlebox.
            |client| {
                drop(client);
                None
            },
            // Closed by the proxy, after the malformed request sent below.
            Some,
        ];
        for end in broken {
            let key = unique_key("broken");
            let mut client = rig.proxy.connect().await;
            let lock = bind(&mut client, &rig.fleet, &key, SESSION_TTL, &[]).await;
            if let Some(mut client) = end(client) {
                client.send_raw("*1\r\nx\r\n").await;
                client.expect_closed().await;
            }
            none_bound(&rig.proxy).await;
            every_primary_holds(&rig.fleet, &key, &lock.token).await;
            outlive(&rig.fleet[0], SESSION_TTL).await;
            no_primary_holds(&rig.fleet, &key).await;
        }
        assert_eq!(rig.proxy.counter("session_released_on_close").await, 0);
        assert_eq!(rig.proxy.counter("session_lost").await, 0);
    }
}

/// After a take-over, QUIT releases the lock only if the client has used the new token, which proves that it received
/// it. Until then, another grant to the same owner may depend on the records.
#[apply(simulated)]
async fn quit_releases_a_taken_over_lock_whose_token_was_used() {
    let rig = Rig::direct(Kind::any(), 3, &[]).await;
    for knows in [true, false] {
        let key = unique_key("over");
        let mut previous = rig.proxy.connect().await;
        bind(&mut previous, &rig.fleet, &key, LONGEST_TTL, &["OWNER", "me", "TAKEOVER"]).await;
        let mut client = rig.proxy.connect().await;
        let lock = granted(&client.call(&["RLOCK", &key, LONGEST_TTL, "SESSION", "OWNER", "me", "TAKEOVER"]).await);
        if knows {
            assert!(client.call(&["REXTEND", &key, &lock.token, LONGEST_TTL]).await.integer() > 0);
        }
        previous.reset();
        quit(client).await;
        none_bound(&rig.proxy).await;
        if knows {
            // Records that the take-over did not need still carry the previous token.
            eventually(async || rig.fleet.holding(&key).await <= 1, "a quorum to have no record").await;
        } else {
            assert!(rig.proxy.command(&["RLOCK", &key, LONGEST_TTL]).await.is_null());
        }
    }
}

#[apply(simulated)]
async fn a_session_that_takes_its_own_lock_over_has_lost_nothing() {
    let rig = Rig::direct(Kind::any(), 3, &[]).await;
    let key = unique_key("again");
    let mut client = crate::common::resp3(&rig.proxy).await;
    for _ in 0..5 {
        granted(&client.call(&["RLOCK", &key, SESSION_TTL, "SESSION", "NOTIFY", "OWNER", "me", "TAKEOVER"]).await);
        bound(&rig.proxy, 1).await;
    }
    outlive(&rig.fleet[0], SESSION_TTL).await;
    assert_eq!(client.call(&["PING"]).await, Value::simple("PONG"), "and no push before it");
    assert_eq!(rig.proxy.counter("session_lost").await, 0);
    bound(&rig.proxy, 1).await;
}

#[apply(simulated)]
async fn drain_leaves_session_locks_to_their_ttl() {
    let rig = Rig::direct(Kind::any(), 3, &[("shutdown_grace_ms", 4_000)]).await;
    let (stays, closes) = (unique_key("stays"), unique_key("closes"));
    let mut staying = rig.proxy.connect().await;
    let lock = bind(&mut staying, &rig.fleet, &stays, LONGEST_TTL, &["OWNER", "me", "TAKEOVER"]).await;
    let mut closing = rig.proxy.connect().await;
    bind(&mut closing, &rig.fleet, &closes, LONGEST_TTL, &[]).await;
    rig.proxy.terminate();
    rig.proxy.wait_for_log("draining").await;
    let refused = closing.call(&["RLOCK", "another", LONGEST_TTL, "SESSION"]).await;
    assert_eq!(refused, Value::error(error::SHUTTING_DOWN));
    quit(closing).await;
    no_primary_holds(&rig.fleet, &closes).await;
    staying.expect_closed().await;
    rig.proxy.wait_exit().await;
    every_primary_holds(&rig.fleet, &stays, &lock.token).await;
    // Its owner takes it over, through another proxy.
    let successor = start(crate::common::patient(rig.fleet.addresses())).await;
    granted(&successor.command(&["RLOCK", &stays, LONGEST_TTL, "OWNER", "me", "TAKEOVER"]).await);
}

/// `limits.idle_timeout_ms` does not disconnect a client that holds a session lock.
#[apply(simulated)]
async fn client_that_holds_a_session_lock_is_not_idle() {
    let rig = Rig::direct(Kind::any(), 3, &[("limits.idle_timeout_ms", 1_000)]).await;
    let key = unique_key("idle");
    let mut holder = rig.proxy.connect().await;
    let lock = bind(&mut holder, &rig.fleet, &key, LONGEST_TTL, &[]).await;
    for _ in 0..2 {
        let mut idle = rig.proxy.connect().await;
        idle.expect_eof().await;
    }
    assert!(holder.is_quiet_for(Duration::from_millis(1)).await);
    assert_eq!(holder.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
    holder.expect_eof().await;
}

#[apply(simulated)]
async fn locks_are_free_once_quit_is_answered() {
    let upstream = Server::start(Kind::any(), ServerOptions::default()).await;
    let options = patient(shared(Kind::any(), 3).await.addresses());
    for options in [options.clone(), options.set("upstream", upstream.address())] {
        let proxy = start(options).await;
        let mut next = proxy.connect().await;
        for _ in 0..20 {
            // The newest lock is released last, so the others widen the race.
            let keys: Vec<String> = (0..50).map(|_| unique_key("quit")).collect();
            let mut holder = proxy.connect().await;
            for key in &keys {
                holder.send(&["RLOCK", key, LONGEST_TTL, "SESSION"]).await;
            }
            granted(&holder.read_replies(keys.len()).await[49]);

            assert_eq!(holder.call(&["QUIT"]).await, Value::ok());
            granted(&next.call(&["RLOCK", &keys[49], LONGEST_TTL]).await);
        }
    }
}
