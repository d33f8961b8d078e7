//! Every lock command and every form of adopted lock, against every combination of rights, on both protocols.

use std::fmt::Write as _;

use redlock_proxy::command::table::{self, Action};

use super::*;
use crate::common::texts::error;
use crate::common::{every_primary_holds, granted};

/// What a user needs for a request.
#[derive(Debug, Clone, Copy)]
enum Needs {
    Nothing,
    /// The request needs this right on its key.
    OnKey(&'static str),
    /// The request needs this right, whatever the key. The second field is the command's name in the refusal.
    ForCommand(&'static str, &'static str),
}

const RIGHTS: [&str; 4] = ["lock", "inspect", "break", "admin"];
const LOCK: Needs = Needs::OnKey("lock");

/// The proxy's own commands. `KEY` stands for the key under test, and `OWN` for another that the user's patterns match.
const COMMANDS: &[(&str, Needs)] = &[
    ("RLOCK KEY 60000", LOCK),
    ("RLOCK KEY 60000 OWNER me TAKEOVER", LOCK),
    ("RLOCK KEY 60000 WAIT 60000", LOCK),
    ("RLOCK KEY 60000 FENCE", LOCK),
    ("RLOCK KEY 60000 SHARED", LOCK),
    ("RLOCK KEY 60000 PERMITS 2", LOCK),
    ("RLOCK KEY 60000 SESSION", LOCK),
    ("REXTEND KEY token 60000", LOCK),
    ("RUNLOCK KEY token", LOCK),
    ("RUNLOCK KEY 0123456789012345678901234567890123456789.1", LOCK),
    ("RMLOCK 2 KEY OWN 60000", LOCK),
    ("RMLOCK 2 OWN KEY 60000 WAIT 60000", LOCK),
    ("RMEXTEND 2 OWN KEY token 60000", LOCK),
    ("RMUNLOCK 2 OWN KEY token", LOCK),
    ("RINSPECT KEY", Needs::OnKey("inspect")),
    ("RLOCKS MATCH KEY", Needs::ForCommand("inspect", "rlocks")),
    ("RBREAK KEY 0123456789ab", Needs::OnKey("break")),
    ("RPRIMARIES", Needs::Nothing),
    ("RPRIMARIES APPLY", Needs::ForCommand("admin", "rprimaries|apply")),
    ("RPRIMARIES BEGIN", Needs::ForCommand("admin", "rprimaries|begin")),
    ("RPRIMARIES BEGIN NOW", Needs::ForCommand("admin", "rprimaries|begin")),
    ("RPRIMARIES BEGIN code", Needs::ForCommand("admin", "rprimaries|begin")),
    ("INFO redlock", Needs::Nothing),
];

/// The forms of adopted locks, which all need the right to lock. `SHA` is the digest of the script `return 1`.
const ADOPTED: &[&str] = &[
    "SET KEY v NX PX 60000",
    "SET KEY v PX 60000",
    "SETNX KEY v",
    "SETEX KEY 60 v",
    "PSETEX KEY 60000 v",
    "MSETNX KEY v",
    "MULTI; MSET KEY v; PEXPIRE KEY 60000; EXEC",
    "DEL KEY",
    "DEL OWN KEY",
    "UNLINK KEY",
    "GETDEL KEY",
    "GETEX KEY PX 60000",
    "DELEX KEY IFEQ v",
    "DELIFEQ KEY v",
    "EXPIRE KEY 60",
    "PEXPIRE KEY 60000",
    "EXPIREAT KEY 1",
    "PEXPIREAT KEY 1",
    "GET KEY",
    "MGET KEY",
    "EXISTS KEY",
    "TTL KEY",
    "PTTL KEY",
    "GETRANGE KEY 0 1",
    "STRLEN KEY",
    "TYPE KEY",
    "EVAL \"return redis.call('set', KEYS[1], 'v', 'NX', 'PX', 60000)\" 1 KEY",
    "EVAL_RO \"return redis.call('get', KEYS[1])\" 1 KEY",
    "SCRIPT LOAD return(1); EVALSHA SHA 1 KEY",
    "SCRIPT LOAD return(1); EVALSHA_RO SHA 1 KEY",
    "WATCH KEY; UNWATCH",
    "WATCH KEY; MULTI; SET KEY v PX 60000; EXEC",
    "MULTI; SET KEY v NX PX 60000; EXEC",
    "MULTI; SET data v; PEXPIRE KEY 60000; EXEC",
];

/// Returns the 16 combinations of rights. Each is also a user's name, such as `has-lock-break`.
fn users() -> Vec<String> {
    let name = |bits: usize| {
        let rights = RIGHTS.iter().enumerate().filter(|(index, _)| bits >> index & 1 == 1).map(|(_, right)| *right);
        ["has"].into_iter().chain(rights).collect::<Vec<_>>().join("-")
    };
    (0..1 << RIGHTS.len()).map(name).collect()
}

/// Returns the entries of `users`. Each user has its rights on `lock:in:*`.
fn entries() -> String {
    let mut text = String::new();
    for user in users() {
        let _ = writeln!(text, "  - name: {user}\n    password: {PASSWORD}\n    relay: true");
        for right in user.split('-').skip(1) {
            let _ = writeln!(text, "    {right}: {}", if right == "admin" { "true" } else { "['lock:in:*']" });
        }
    }
    text
}

/// Sends `lines` on a key inside and on a key outside the user's patterns, and checks the first error in the replies.
/// A key's name says whether the request is to be refused, so that the caller can look for traces of it.
async fn check_row(client: &mut ByteClient, user: &str, id: &str, lines: &str, needs: Needs) {
    for place in ["in", "out"] {
        let is_allowed = match needs {
            Needs::Nothing => true,
            Needs::OnKey(right) => user.contains(right) && place == "in",
            Needs::ForCommand(right, _) => user.contains(right),
        };
        let verdict = if is_allowed { "allowed" } else { "refused" };
        let key = format!("lock:{place}:{verdict}:{id}");
        let own = format!("lock:in:{verdict}:{id}:own");
        let lines = lines.replace(" KEY ", &format!(" {key} ")).replace(" KEY;", &format!(" {key};"));
        let lines = lines.strip_suffix(" KEY").map_or(lines.clone(), |start| format!("{start} {key}"));
        let lines = lines.replace(" OWN ", &format!(" {own} "));
        let lines = lines.replace(" SHA ", " 930269f31393d0be681588b6ab08dccee7d6bb67 ");
        let replies = pipeline(client, &lines).await;
        // A busy machine can make the primaries answer too late, which has nothing to do with rights.
        let error = replies.iter().find(|reply| reply.is_error() && !reply.is_error_with("TRYAGAIN"));
        let is_expected = match (needs, error) {
            (_, None) => is_allowed,
            (Needs::OnKey(right), Some(error)) if !is_allowed => {
                *error == denied(user, right, &key) || (!user.contains(right) && *error == denied(user, right, &own))
            }
            (Needs::ForCommand(_, name), Some(error)) if !is_allowed => {
                *error == Value::error(error::no_permission(user, &format!("run the '{name}' command")))
            }
            _ => false,
        };
        assert!(is_expected, "{user}: {lines}: {replies:?}");
    }
}

#[tokio::test]
async fn every_command_needs_exactly_its_right() {
    for mode in MODES {
        let site = Site::start(mode, &entries()).await;
        let adopted = ADOPTED.iter().filter(|_| mode == Mode::Relaying).map(|lines| (*lines, LOCK));
        let rows: Vec<_> = COMMANDS.iter().copied().chain(adopted).collect();
        for user in users() {
            for protocol in ["2", "3"] {
                let mut client = site.connect().await;
                assert!(!client.call(&["HELLO", protocol, "AUTH", &user, PASSWORD]).await.is_error());
                for (index, (lines, needs)) in rows.iter().enumerate() {
                    check_row(&mut client, &user, &format!("{user}:{protocol}:{index}"), lines, *needs).await;
                }
            }
        }
        site.assert_no_keys("*refused*").await;
        if let Some(upstream) = &site.upstream {
            for key in upstream.command(&["KEYS", "lock:*"]).await.items() {
                let key = key.text();
                let contents = [upstream.command(&["GET", &key]).await, upstream.command(&["HKEYS", &key]).await];
                let is_shadow = format!("{contents:?}").contains("redlock-proxy:shadow");

                // A lock without an expiry stays on the upstream.
                let row: usize = key.rsplit(':').next().and_then(|index| index.parse().ok()).expect("a row's number");
                let lacks_expiry = rows[row].0.contains("SETNX");
                assert!(is_shadow || lacks_expiry || !upstream.exists(&key).await, "{key}: {contents:?}");
            }
        }
    }
}

#[test]
fn table_has_every_lock_command() {
    for entry in table::all().filter(|entry| matches!(entry.action, Action::Lock(_))) {
        let is_row = |(line, _): &(&str, Needs)| line.split(' ').next() == Some(&entry.name.to_uppercase());
        assert!(COMMANDS.iter().any(is_row), "{}", entry.name);
    }
}

#[tokio::test]
async fn token_or_owner_is_useless_without_the_right() {
    let site = Site::start(Mode::Relaying, TEAMS).await;
    let (mut red, mut blue) = (site.log_in("red").await, site.log_in("blue").await);
    let token = granted(&call(&mut red, "RLOCK lock:red:job 60000 OWNER me TAKEOVER").await).token;
    every_primary_holds(&site.primaries, "lock:red:job", &token).await;
    for line in [
        format!("RUNLOCK lock:red:job {token}"),
        format!("RMUNLOCK 1 lock:red:job {token}"),
        format!("REXTEND lock:red:job {token} 1000"),
        format!("DELIFEQ lock:red:job {token}"),
        "RLOCK lock:red:job 60000 OWNER me TAKEOVER".to_owned(),
    ] {
        assert_eq!(call(&mut blue, &line).await, denied("blue", "lock", "lock:red:job"), "{line}");
    }
    assert_eq!(site.proxy.counter("errors_auth").await, 5);
    assert_eq!(call(&mut red, &format!("RUNLOCK lock:red:job {token}")).await, Value::Integer(1));
}

#[tokio::test]
async fn rlocks_lists_only_what_the_user_may_inspect() {
    let site = Site::start(Mode::Relaying, TEAMS).await;
    let names = |team: &str| ["adopted", "permit", "plain", "shared"].map(|kind| format!("lock:{team}:{kind}"));
    for team in ["blue", "red"] {
        let [adopted, permit, plain, shared] = names(team);
        let mut client = site.log_in(team).await;
        let take = async || call(&mut client, &format!("SET {adopted} v PX 60000")).await == Value::ok();
        eventually(take, "the adopted lock").await;
        let lines = format!("RLOCK {permit} 60000 PERMITS 2; RLOCK {plain} 60000; RLOCK {shared} 60000 SHARED");
        for reply in pipeline(&mut client, &lines).await {
            granted(&reply);
        }
    }
    let mut ops = site.log_in("ops").await;
    let all = [names("blue"), names("red")].concat();
    eventually(async || listed(&call(&mut ops, "RLOCKS").await) == all, "all locks to be listed").await;
    let mut red = site.log_in("red").await;
    // Other teams' locks do not use up COUNT.
    for line in ["RLOCKS", "RLOCKS MATCH * COUNT 4"] {
        assert_eq!(listed(&call(&mut red, line).await), names("red"), "{line}");
    }
    for line in ["RLOCKS MATCH lock:blue:*", "RLOCKS MATCH redlock-proxy:*"] {
        assert_eq!(call(&mut red, line).await.items(), [], "{line}");
    }
}
