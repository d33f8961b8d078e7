//! Helpers that take locks and parse the replies: grants, refusals and NOQUORUM errors.

use support::{ByteClient, Fleet, Proxy, Value, eventually};

use super::every_primary_holds;

/// The proxy's default maximum TTL, in milliseconds. No test runs that long, so a record with this TTL that disappears
/// was deleted and did not expire.
pub(crate) const LONGEST_TTL: &str = "60000";

/// A successful RLOCK reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Lock {
    pub(crate) token: String,
    /// The remaining time for which the lock is guaranteed, in milliseconds.
    pub(crate) validity: i64,
}

impl Lock {
    /// Parses an RLOCK reply. Returns `None` for a refusal, and panics on anything but a grant or a refusal.
    #[track_caller]
    pub(crate) fn of(reply: &Value) -> Option<Self> {
        match reply {
            Value::Array(items) if items.len() == 2 => {
                Some(Self { token: items[0].text(), validity: items[1].integer() })
            }
            null if null.is_null() => None,
            other => panic!("neither a lock nor a refusal: {other:?}"),
        }
    }
}

/// Parses an RLOCK reply. Panics unless it is a grant.
#[track_caller]
pub(crate) fn granted(reply: &Value) -> Lock {
    Lock::of(reply).unwrap_or_else(|| panic!("refused: {reply:?}"))
}

/// Splits a NOQUORUM error into its summary (how many primaries voted) and its (address, reason) pairs. Panics on
/// any other reply.
#[track_caller]
pub(crate) fn reasons(reply: &Value) -> (String, Vec<(String, String)>) {
    let line = match reply {
        Value::Error(line) if reply.is_error_with("NOQUORUM") => line,
        other => panic!("not NOQUORUM: {other:?}"),
    };
    let (head, list) = line.split_once(": ").unwrap_or_else(|| panic!("no reasons: {line}"));
    let split = |reason: &str| match reason.split_once(' ') {
        Some((address, words)) => (address.to_owned(), words.to_owned()),
        None => panic!("{reason} is no reason: {line}"),
    };
    (head.to_owned(), list.split("; ").map(split).collect())
}

/// Returns the milliseconds that the proxy subtracts from `ttl` to allow for clock drift, at the default
/// `clock_drift_factor`.
pub(crate) fn drift(ttl: i64) -> i64 {
    (ttl + 99) / 100 + 2
}

/// Takes a lock that must be free, and waits until every primary has its record.
pub(crate) async fn take(client: &mut ByteClient, fleet: &Fleet, key: &str, ttl: &str) -> Lock {
    let lock = granted(&client.call(&["RLOCK", key, ttl]).await);
    every_primary_holds(fleet, key, &lock.token).await;
    lock
}

/// Takes a lock, retrying on errors: a busy machine can miss the short timeouts that some tests configure.
pub(crate) async fn take_with_retries(proxy: &Proxy, key: &str, ttl: &str) -> Lock {
    let mut lock = None;
    let taken = async || {
        let reply = proxy.command(&["RLOCK", key, ttl]).await;
        lock = (!reply.is_error()).then(|| granted(&reply));
        lock.is_some()
    };
    eventually(taken, format_args!("{key} to be taken")).await;
    lock.expect("it was waited for")
}

/// Returns `error` as a lock command gives it: with its usage, if the words are those of Redis.
pub(crate) fn with_usage(command: &str, error: &str) -> String {
    let command = command.to_uppercase();
    let arguments = match command.as_str() {
        "RLOCK" => {
            "key milliseconds [OWNER name] [TAKEOVER] [WAIT milliseconds] [FENCE] [SHARED] [PERMITS count] [SESSION [NOTIFY]]"
        }
        "RUNLOCK" => "key token",
        "REXTEND" => "key token milliseconds [WITHIN validity] [WAIT timeout] [SESSION [NOTIFY]]",
        "RMLOCK" => {
            "numkeys key [key ...] milliseconds [OWNER name] [TAKEOVER] [WAIT milliseconds] [SHARED] [SESSION [NOTIFY]]"
        }
        "RMUNLOCK" => "numkeys key [key ...] token",
        "RMEXTEND" => "numkeys key [key ...] token milliseconds [WITHIN validity] [WAIT timeout]",
        _ => return error.to_owned(),
    };
    let is_bare = ["ERR wrong number", "ERR syntax", "is not an integer"].iter().any(|words| error.contains(words));
    if is_bare { format!("{error}; usage: {command} {arguments}") } else { error.to_owned() }
}
