//! Clients written for a single server, without RLOCK. They run scripts and transactions on the same keys as the other
//! clients, which are adopted.

use std::time::Duration;

use support::Value;
use support::history::Answer;

use crate::clients::Client;
use crate::line::{Line, words};
use crate::record::Record;
use crate::score::{Mode, Outcome};

const TAKE: &str = "return redis.call('setnx', KEYS[1], ARGV[1]) == 1 and redis.call('pexpire', KEYS[1], ARGV[2]) or 0";
pub(crate) const EXTEND: &str =
    "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('pexpire', KEYS[1], ARGV[2]) or 0";
pub(crate) const RELEASE: &str = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1]) or 0";
const HOLDS: &str = "return redis.call('get', KEYS[1]) == ARGV[1] and 1 or 0";

/// The key, value and ttl with which a client locks through Lua scripts, as it would on a single server.
struct Claim<'a> {
    record: &'a Record,
    key: String,
    value: String,
    ttl: u64,
}

impl Claim<'_> {
    /// Runs a lock script with this key, value and ttl. Returns the request's timing if the script returns 1, and
    /// otherwise the kind of failure.
    async fn run(&self, line: &mut Line, script: &str) -> Result<Answer, Outcome> {
        let (command, sent) =
            (words(&["EVAL", script, "1", &self.key, &self.value, &self.ttl.to_string()]), self.record.now());
        match line.ask(self.record, command, Duration::ZERO).await {
            Some(Value::Integer(1)) => {
                Ok(Answer { sent, arrived: self.record.now(), validity: Duration::from_millis(self.ttl) })
            }
            Some(Value::Integer(0)) => Err(Outcome::Refused),
            // UPSTREAMDOWN: a proxy that has just started does not know yet whether the upstream requires a password.
            Some(reply) if reply.is_error_with("TRYAGAIN") || reply.is_error_with("UPSTREAMDOWN") => {
                Err(Outcome::NoQuorum)
            }
            Some(other) => {
                self.record.report_violation(format!("{script} on {} was answered by {other:?}", self.key));
                Err(Outcome::Disconnected)
            }
            None => Err(Outcome::Disconnected),
        }
    }

    /// Releases the lock with WATCH, GET and a DEL inside MULTI. Returns `Some` if the key was deleted, and `None`
    /// after any other reply or if the connection breaks, since a new one would not be watching the key.
    async fn release_by_watch(&self, mut line: Line) -> Option<()> {
        for (command, expected) in [
            (&["WATCH", &self.key][..], Value::ok()),
            (&["GET", &self.key], Value::bulk(&self.value)),
            (&["MULTI"], Value::ok()),
            (&["DEL", &self.key], Value::simple("QUEUED")),
            (&["EXEC"], Value::Array(vec![Value::Integer(1)])),
        ] {
            line.ask(self.record, words(command), Duration::ZERO).await.filter(|reply| *reply == expected)?;
        }
        Some(())
    }
}

impl Client {
    /// Acquires and extends a lock with Lua scripts, then releases it while a second connection extends it with the
    /// same value. Returns whether the lock was acquired.
    pub(crate) async fn run_lock_code(&mut self) -> bool {
        let (record, proxy) = (&*self.pool.record.clone(), self.a_proxy());
        let value = format!("{} at {:?}", self.recorder.name, record.now());
        let claim = Claim { record, key: self.keys(1).remove(0), value, ttl: self.a_ttl() };
        let taken = claim.run(&mut self.lines[proxy], TAKE).await;
        record.ended(Mode::LockCode, proxy, taken.err().unwrap_or(Outcome::Granted));
        let Ok(taken) = taken else { return false };
        let grant = record.history().granted(self.recorder.name.as_str(), claim.key.as_str(), taken);
        self.pause(100).await;
        let other = self.a_proxy();
        // After a primary loses data, the lock may be on fewer than a quorum. A reply of 0 is then not a violation, and
        // still no other client may acquire the lock.
        if let Ok(extended) = claim.run(&mut self.lines[other], EXTEND).await {
            record.history().extended(grant, extended);
        }
        self.pause(100).await;

        record.history().given_up(grant, record.now());
        let (mut line, by_watch) = (self.new_line(), self.once_in(3));
        let release = async {
            if by_watch {
                claim.release_by_watch(line).await.is_some()
            } else {
                claim.run(&mut line, RELEASE).await.is_ok()
            }
        };
        let (is_released, _) = tokio::join!(release, claim.run(&mut self.lines[other], EXTEND));
        let is_released = is_released || claim.run(&mut self.lines[proxy], RELEASE).await.is_ok();
        if is_released && claim.run(&mut self.lines[proxy], HOLDS).await.is_ok() {
            record.report_violation(format!("{} was released by {}, but is still held", claim.key, claim.value));
        }
        true
    }
}
