//! A reload applies changed users to the connections that are already open.

use super::*;
use crate::common::texts::error;
use crate::common::{SESSION_TTL, bind, bound, granted, no_primary_holds};

/// Returns a configuration file in which the user `red` has these fields besides its name.
fn red_with(fields: &str) -> String {
    with_harness(&format!("  - {{name: red, relay: true, {fields}}}\n"))
}

#[tokio::test]
async fn removed_user_is_disconnected_and_its_locks_expire() {
    let remaining: String = TEAMS.split_inclusive('\n').filter(|line| !line.contains("name: red")).collect();
    let test = async |mode| {
        let site = Site::start(mode, TEAMS).await;
        let (mut idle, mut holder) = (site.log_in("red").await, site.log_in("red").await);
        let (mut waiter, mut blue) = (site.log_in("red").await, site.log_in("blue").await);
        let mut unauthenticated = site.connect().await;
        assert_eq!(call(&mut unauthenticated, "PING").await, Value::error(error::NO_AUTH));
        bind(&mut blue, &site.primaries, "lock:blue:job", "60000", &[]).await;
        bind(&mut holder, &site.primaries, "lock:red:short", SESSION_TTL, &[]).await;
        let token = bind(&mut holder, &site.primaries, "lock:red:long", "60000", &[]).await.token;
        waiter.send_raw(format!("RLOCK lock:red:long 60000 WAIT 60000\r\nRUNLOCK lock:red:long {token}\r\n")).await;
        eventually(async || site.proxy.counter("waiters").await == 1, "the waiter").await;

        let logged = site.reload(&with_harness(&remaining)).await;
        assert!(logged.contains("changed=\"users\""), "{logged}");
        for client in [&mut idle, &mut holder, &mut waiter] {
            client.expect_closed().await;
        }
        assert!(site.proxy.wait_for_log("its user was removed").await.contains("user=\"red\""));
        for client in [&mut unauthenticated, &mut site.connect().await] {
            assert!(call(client, "AUTH red hidden").await.is_error_with("WRONGPASS"));
        }
        bound(&site.proxy, 1).await;
        no_primary_holds(&site.primaries, "lock:red:short").await;
        // Neither the reload nor the queued RUNLOCK has released the lock, whose holder may still be working.
        assert_eq!(site.primaries.holding("lock:red:long").await, 3);
        assert_eq!(site.proxy.counter("waiters").await, 0);
        granted(&call(&mut blue, "RLOCK lock:blue:next 60000").await);
    };
    tokio::join!(test(Mode::LocksOnly), test(Mode::Relaying));
}

#[tokio::test]
async fn changed_rights_apply_to_open_connections() {
    for mode in MODES {
        let text = red_with("password: hidden, lock: ['lock:kept:*', 'lock:lost:*'], break: ['*']");
        let site = Site::with_file(mode, &text, Some(PASSWORD)).await;
        // Leaves a new connection with a session lock, a wait, and possibly a transaction, on keys of `team`.
        let occupy = async |team: &str| {
            let mut clients = vec![site.log_in("red").await, site.log_in("red").await];
            granted(&call(&mut clients[0], &format!("RLOCK lock:{team}:a 60000 PERMITS 1 SESSION")).await);
            clients[1].send_raw(format!("RLOCK lock:{team}:a 60000 PERMITS 1 WAIT 60000\r\n")).await;
            if mode == Mode::Relaying {
                let mut client = site.log_in("red").await;
                pipeline(&mut client, &format!("MULTI; SET data v; DEL lock:{team}:b")).await;
                clients.push(client);
            }
            clients
        };
        let (mut kept, mut lost) = (occupy("kept").await, occupy("lost").await);
        let mut breaker = site.log_in("red").await;
        breaker.send_raw("RLOCK lock:kept:a 60000 PERMITS 1 WAIT 60000\r\nRBREAK x 0123456789ab\r\n").await;
        eventually(async || site.proxy.counter("waiters").await == 3, "the waiters").await;

        site.reload(&red_with("password: changed, lock: ['lock:kept:*', 'lock:new:*']")).await;
        for client in &mut lost {
            client.expect_closed().await;
        }
        if mode == Mode::LocksOnly {
            // Only without an upstream is a command behind a wait read, and so checked, before the wait ends.
            breaker.expect_closed().await;
        }
        let holder = &mut kept[0];
        assert_eq!(call(holder, "RLOCK lock:lost:c 60000").await, denied("red", "lock", "lock:lost:c"));
        granted(&call(holder, "RLOCK lock:new:c 60000").await);
        assert!(call(holder, "AUTH red hidden").await.is_error_with("WRONGPASS"));
        assert_eq!(call(holder, "AUTH red changed").await, Value::ok());
        assert_eq!(call(holder, "QUIT").await, Value::ok());
        granted(&kept[1].read_reply().await);
        if let Some(client) = kept.get_mut(2) {
            assert_eq!(call(client, "EXEC").await, Value::Array(vec![Value::ok(), Value::Integer(0)]));
        }
        assert!(!site.proxy.log().contains("RBREAK"), "{}", site.proxy.log());
    }
}

#[tokio::test]
async fn users_can_be_introduced_and_removed_by_reloads() {
    for mode in MODES {
        let site = Site::with_file(mode, "users: []\n", None).await;
        let mut anonymous = site.connect().await;
        granted(&call(&mut anonymous, "RLOCK lock:red:a 60000 SESSION").await);

        site.reload(&format!("users:\n  - {{name: default, nopass: true, lock: ['lock:red:*'], relay: true}}{TEAMS}"))
            .await;
        granted(&call(&mut anonymous, "RLOCK lock:red:b 60000").await);
        assert_eq!(call(&mut anonymous, "RLOCK lock:blue:a 60000").await, denied("default", "lock", "lock:blue:a"));
        let mut blue = site.log_in("blue").await;

        // A connection that has never sent a password does not become the user that `auth.password` defines.
        site.reload(&format!("auth: {{password: root}}\nusers:{TEAMS}")).await;
        anonymous.expect_closed().await;
        granted(&call(&mut blue, "RLOCK lock:blue:a 60000").await);
        let replies = pipeline(&mut site.connect().await, "RLOCKS; AUTH root; RLOCK anything 60000").await;
        assert_eq!(replies[0], Value::error(error::NO_AUTH));
        granted(&replies[2]);

        assert!(site.reload("users: []\n").await.contains("every client that can connect has every right"));
        blue.expect_closed().await;
        granted(&call(&mut site.connect().await, "RLOCK lock:blue:b 60000").await);
    }
}

#[tokio::test]
async fn passwords_are_reloaded_from_their_files() {
    let secrets = TempDir::new().expect("a folder");
    let (first, second) = (secrets.path().join("first"), secrets.path().join("second"));
    fs::write(&first, "one\n").and_then(|()| fs::write(&second, "two\n")).expect("the writes succeed");
    let text = red_with(&format!("password_file: {}, second_password_file: {}", first.display(), second.display()));
    let site = Site::with_file(Mode::LocksOnly, &text, Some(PASSWORD)).await;
    let accepted = async || {
        let replies = pipeline(&mut site.connect().await, "AUTH red one; AUTH red two; AUTH red three").await;
        replies.iter().map(|reply| *reply == Value::ok()).collect::<Vec<_>>()
    };
    assert_eq!(accepted().await, [true, true, false]);
    fs::write(&first, "three\n").expect("the write succeeds");
    site.reload(&text).await;
    assert_eq!(accepted().await, [false, true, true]);
    // An invalid file changes nothing.
    assert!(site.reload(&red_with("lock: ['*']")).await.contains("has no password"));
    assert_eq!(accepted().await, [false, true, true]);
}
