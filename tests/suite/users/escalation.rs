//! No right is gained by RESET, a failed AUTH, a transaction, a script or a pipeline.

use super::*;
use crate::common::granted;
use crate::common::texts::error;

#[tokio::test]
async fn reset_leaves_no_user_and_no_rights() {
    for mode in MODES {
        let site = Site::start(mode, TEAMS).await;
        let mut client = site.connect().await;
        let lines = "RLOCK lock:red:refused 60000; AUTH red hidden; RLOCK lock:red:a 60000; RESET; \
                     RLOCK lock:red:refused 60000; RLOCK lock:blue:refused 60000; RLOCKS; RPRIMARIES APPLY";
        let replies = pipeline(&mut client, lines).await;
        granted(&replies[2]);
        for index in [0, 4, 5, 6, 7] {
            assert_eq!(replies[index], Value::error(error::NO_AUTH), "{mode:?}: {replies:?}");
        }
        if mode == Mode::Relaying {
            // RESET also ends a transaction, together with the lock commands that it has queued.
            let lines = "AUTH red hidden; MULTI; SET lock:red:refused v PX 60000; RESET; EXEC; GET lock:red:a; \
                         AUTH blue hidden; EXEC";
            let replies = pipeline(&mut client, lines).await;
            assert_eq!(replies[4..6], [Value::error(error::NO_AUTH), Value::error(error::NO_AUTH)]);
            assert!(replies[7].is_error(), "{replies:?}");
        }
        site.assert_no_keys("*refused*").await;
    }
}

#[tokio::test]
async fn reset_returns_to_a_default_user_without_password() {
    let text = format!("users:\n  - {{name: default, nopass: true, lock: ['lock:public:*']}}{TEAMS}");
    for mode in MODES {
        let site = Site::with_file(mode, &text, None).await;
        let lines = "RLOCK lock:public:a 60000; RLOCK lock:red:a 60000; AUTH red hidden; RLOCK lock:public:b 60000; \
                     RESET; RLOCK lock:red:a 60000; RLOCK lock:public:b 60000";
        let replies = pipeline(&mut site.connect().await, lines).await;
        granted(&replies[0]);
        assert_eq!(replies[1], denied("default", "lock", "lock:red:a"));
        assert_eq!(replies[3], denied("red", "lock", "lock:public:b"));
        assert_eq!(replies[5], denied("default", "lock", "lock:red:a"));
        granted(&replies[6]);
    }
}

#[tokio::test]
async fn failed_authentication_keeps_the_previous_user() {
    let users = format!("{TEAMS}  - {{name: root, password: other, lock: ['*']}}\n");
    for mode in MODES {
        let site = Site::start(mode, &users).await;
        let mut client = site.log_in("red").await;
        for line in ["AUTH root hidden", "AUTH other", "AUTH ROOT other", "AUTH nobody other", "HELLO 3 AUTH root ''"] {
            assert!(call(&mut client, line).await.is_error_with("WRONGPASS"), "{line}");
            assert_eq!(call(&mut client, "RLOCK lock:blue:a 60000").await, denied("red", "lock", "lock:blue:a"));
        }
        if mode == Mode::LocksOnly {
            assert!(call(&mut client, "CLIENT INFO").await.text().contains(" user=red "));
        }
    }
}

#[tokio::test]
async fn pipelined_commands_run_as_the_user_who_sent_them() {
    for mode in MODES {
        let site = Site::start(mode, TEAMS).await;
        let (mut holder, mut client) = (site.log_in("red").await, site.log_in("red").await);
        granted(&call(&mut site.log_in("blue").await, "RLOCK lock:blue:held 60000").await);
        let token = granted(&call(&mut holder, "RLOCK lock:red:held 60000").await).token;
        // The wait holds RLOCKS back until the rest of the pipeline has been received.
        let lines = "RLOCK lock:red:held 60000 WAIT 60000\r\nRLOCKS\r\nRLOCK lock:blue:refused 60000\r\n\
                     RBREAK lock:blue:held 0123456789ab\r\nAUTH ops hidden\r\nRLOCK lock:red:refused 60000\r\n\
                     HELLO 2 AUTH blue hidden\r\nRLOCK lock:blue:a 60000\r\nRPRIMARIES APPLY\r\n";
        client.send_raw(lines).await;
        eventually(async || site.proxy.counter("waiters").await == 1, "the waiter").await;
        assert_eq!(holder.call(&["RUNLOCK", "lock:red:held", &token]).await, Value::Integer(1));
        let replies = client.read_replies(9).await;
        granted(&replies[0]);
        assert!(listed(&replies[1]).iter().all(|name| name == "lock:red:held"), "{mode:?}: {replies:?}");
        assert_eq!(replies[2], denied("red", "lock", "lock:blue:refused"));
        assert_eq!(replies[3], denied("red", "break", "lock:blue:held"));
        assert_eq!(replies[5], denied("ops", "lock", "lock:red:refused"));
        granted(&replies[7]);
        assert!(replies[8].is_error_with("NOPERM"), "{replies:?}");
        site.assert_no_keys("*refused*").await;
    }
}

#[tokio::test]
async fn transaction_with_a_refused_command_runs_nothing() {
    let site = Site::start(Mode::Relaying, TEAMS).await;
    let own = "SET lock:red:refused v PX 60000";
    let foreign = "SET lock:blue:refused v PX 60000";
    for lines in [
        format!("MULTI; SET data v; {own}; {foreign}; EXEC"),
        "MULTI; SET data v; DEL lock:red:refused lock:blue:refused; EXEC".to_owned(),
        "MULTI; SET data v; EVAL 'return 1' 1 lock:blue:refused; EXEC".to_owned(),
        "MULTI; SET data v; RLOCK lock:blue:refused 60000; EXEC".to_owned(),
        format!("WATCH lock:red:refused; MULTI; {own}; {foreign}; EXEC"),
        format!("WATCH lock:blue:refused; MULTI; {foreign}; EXEC"),
        // Changing the user between the commands must not combine the rights of two users.
        format!("MULTI; SET data v; {own}; AUTH blue hidden; {foreign}; EXEC"),
        format!("MULTI; SET data v; {own}; HELLO 2 AUTH blue hidden; EXEC"),
        format!("WATCH lock:red:refused; MULTI; {own}; AUTH blue hidden; EXEC"),
    ] {
        let replies = pipeline(&mut site.log_in("red").await, &lines).await;
        assert_eq!(replies.last(), Some(&Value::error(error::DISCARDED)), "{lines}: {replies:?}");
    }
    // A watch does not carry the previous user's right over to the next.
    let lines = "WATCH lock:red:refused; AUTH blue hidden; GET lock:red:refused; MULTI; PUBLISH news x; EXEC";
    let replies = pipeline(&mut site.log_in("red").await, lines).await;
    for index in [2, 5] {
        assert_eq!(replies[index], denied("blue", "lock", "lock:red:refused"), "{replies:?}");
    }
    assert!(!site.upstream().exists("data").await);
    site.assert_no_keys("lock:*refused").await;
}

#[tokio::test]
async fn script_cannot_reach_another_users_lock() {
    let site = Site::start(Mode::Relaying, TEAMS).await;
    let (mut red, mut blue) = (site.log_in("red").await, site.log_in("blue").await);
    let take = async || call(&mut blue, "SET lock:blue:job private PX 60000").await == Value::ok();
    eventually(take, "the lock").await;
    let calls = ["'get', @", "'del', @", "'del', KEYS[1], @", "'set', @, 'v', 'PX', 60000", "'pexpire', @, 1"];
    let calls = calls.into_iter().chain(["'rinspect', @", "'rlock', @ .. ':refused', 60000", "'rlocks'"]);
    for arguments in calls {
        for (name, words) in [
            ("KEYS[1]", &["1", "lock:blue:job"][..]),
            ("KEYS[1]", &["2", "lock:blue:job", "lock:red:a"]),
            ("KEYS[2]", &["2", "lock:red:a", "lock:blue:job"]),
            ("KEYS[2]", &["2", "data", "lock:blue:job"]),
            ("ARGV[1]", &["1", "lock:red:a", "lock:blue:job"]),
            ("'lock:' .. 'blue:job'", &["1", "lock:red:a"]),
        ] {
            let script = format!("return redis.call({})", arguments.replace('@', name));
            let reply = red.call(&[&["EVAL", &script], words].concat()).await;
            assert!(reply.is_error(), "{script} {words:?}: {reply:?}");
        }
        // A script without an adopted key in KEYS runs on the upstream, which has no locks.
        let script = format!("return redis.call({})", arguments.replace('@', "ARGV[1]"));
        assert_ne!(red.call(&["EVAL", &script, "1", "data", "lock:blue:job"]).await, Value::bulk("private"));
    }
    assert_eq!(call(&mut blue, "GET lock:blue:job").await, Value::bulk("private"));
    site.assert_no_keys("*refused*").await;
}
