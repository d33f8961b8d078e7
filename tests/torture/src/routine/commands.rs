//! A client that sends the commands of each kind of lock itself, and so sees every reply.

use std::sync::Arc;
use std::time::{Duration, Instant};

use support::contention::Mode;
use support::{Value, unique_key};
use tokio::time::sleep;

use super::deployment::Deployment;
use super::journal::{Cause, Grant, Journal, Reply, Step};
use super::verdicts::MAX_DELAY;
use super::worker::Claim;
use crate::line::{DISCONNECTED, Line};
use crate::lock_code::{EXTEND, RELEASE};

const HASH_TAKE: &str = "if redis.call('exists', KEYS[1]) == 1 then return 0 end \
    redis.call('hincrby', KEYS[1], ARGV[1], 1) redis.call('pexpire', KEYS[1], ARGV[2]) return 1";
const HASH_EXTEND: &str =
    "if redis.call('hexists', KEYS[1], ARGV[1]) == 0 then return 0 end return redis.call('pexpire', KEYS[1], ARGV[2])";
const HASH_RELEASE: &str =
    "if redis.call('hexists', KEYS[1], ARGV[1]) == 0 then return 0 end return redis.call('del', KEYS[1])";

/// After this time a client leaves an isolated proxy, as the packages do.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(2);
/// At any other proxy it waits longer, so that the report can show a late reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Plain,
    Fenced,
    Session,
    /// Renewed by a take-over.
    Owner,
    Shared,
    Permits,
    Several,
    Adopted,
    /// An adopted lock that is released by a bare `DEL`.
    Deleted,
    Hash,
    /// Matches `adopt_pending` at first.
    Moving,
}

impl Kind {
    pub(super) const ALL: [Self; 11] = [
        Self::Plain,
        Self::Fenced,
        Self::Session,
        Self::Owner,
        Self::Shared,
        Self::Permits,
        Self::Several,
        Self::Adopted,
        Self::Deleted,
        Self::Hash,
        Self::Moving,
    ];

    pub(super) fn is_adopted(self) -> bool {
        matches!(self, Self::Adopted | Self::Deleted | Self::Hash | Self::Moving)
    }

    /// Whether its renewals have neither `WITHIN` nor `WAIT`.
    pub(super) fn renews_promptly(self) -> bool {
        matches!(self, Self::Plain | Self::Several)
    }
}

pub(super) struct Commands {
    pub(super) kind: Kind,
    pub(super) line: Line,
    addresses: Vec<String>,
    journal: Arc<Journal>,
    /// The `OWNER`, or the value of an adopted lock.
    owner: String,
}

impl Commands {
    pub(super) fn new(deployment: &Deployment<'_>, kind: Kind, proxy: usize) -> Self {
        let addresses = deployment.addresses(0);
        let line = Line::new(proxy, &addresses[proxy]);
        Self { kind, line, addresses, journal: Arc::clone(deployment.journal), owner: String::new() }
    }

    pub(super) fn move_to(&mut self, proxy: usize) {
        let proxy = proxy % self.addresses.len();
        if proxy != self.line.proxy {
            self.line = Line::new(proxy, &self.addresses[proxy]);
        }
    }

    pub(super) async fn call(&mut self, step: Step, claim: &mut Claim) -> Reply {
        if matches!(step, Step::Take(_) | Step::TakeFree) {
            self.owner = unique_key("owner");
        }
        // As a pool does, it replaces a connection that a restart has closed since the last command.
        if self.line.opened().await.is_some_and(|connection| connection.has_ended()) {
            self.line.leave();
        }

        let is_prompt = self.kind.renews_promptly() && matches!(step, Step::Renew | Step::Revive);
        let began = Instant::now();
        loop {
            let Some(value) = self.send(step, claim).await else { return Reply::Missing };

            let is_isolated = self.journal.failure_of(self.line.proxy) == Some(Cause::Isolation);
            let may_repeat = is_prompt && !is_isolated && began.elapsed() < MAX_DELAY;
            if !(may_repeat && value.is_error_with("NOQUORUM")) {
                return self.interpret(step, &value, claim);
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn send(&mut self, step: Step, claim: &Claim) -> Option<Value> {
        let (script, text) =
            if self.kind.is_adopted() { self.adopted(step, claim) } else { (None, self.native(step, claim)) };
        let mut words = script.map_or(Vec::new(), |script| vec!["EVAL", script, "1"]);
        words.extend(text.split_whitespace());

        let timed_out = time_out(&self.journal, self.line.proxy);
        let value = tokio::select! {
            value = self.line.call(&words) => Some(value),
            () = timed_out => None,
        };
        if value.is_none() {
            self.line.leave();
        }
        value.filter(|value| !value.is_error_with(DISCONNECTED))
    }

    fn interpret(&self, step: Step, value: &Value, claim: &mut Claim) -> Reply {
        // This is how a draining proxy sends its own commands' clients elsewhere. No lock library understands it.
        if !self.kind.is_adopted() && value.is_error_with("ERR the proxy is shutting down") {
            return Reply::Missing;
        }
        match value {
            Value::Array(grant) => {
                let fence = grant.get(2).map(|fence| fence.integer().unsigned_abs());
                claim.grant = Grant { token: grant[0].text(), fence };
                Reply::Yes
            }
            Value::Integer(count) if step == Step::Release && usize::try_from(*count) != Ok(claim.keys.len()) => {
                Reply::No
            }
            Value::Integer(0) => Reply::No,
            Value::Integer(1..) => Reply::Yes,
            _ if *value == Value::ok() => Reply::Yes,
            _ if value.is_null() => Reply::No,
            Value::Error(_) => Reply::Error(value.text()),
            _ => Reply::Error(format!("{value:?}")),
        }
    }

    fn native(&self, step: Step, claim: &Claim) -> String {
        let ttl = claim.ttl.as_millis();
        let token = &claim.grant.token;
        let (prefix, keys) = match &claim.keys[..] {
            [key] => ("R", key.clone()),
            keys => ("RM", format!("{} {}", keys.len(), keys.join(" "))),
        };
        let option = match (self.kind, claim.mode) {
            (_, Mode::Shared) => "SHARED",
            (_, Mode::Permits(permits)) => &format!("PERMITS {permits}"),
            (Kind::Fenced, _) => "FENCE",
            (Kind::Session, _) => "SESSION",
            (Kind::Owner, _) => &format!("OWNER {}", self.owner),
            _ => "",
        };

        let take = format!("{prefix}LOCK {keys} {ttl} {option}");
        let extend = format!("{prefix}EXTEND {keys} {token} {ttl}");
        let left = claim.valid_until.saturating_sub(self.journal.now()).as_millis();
        match step {
            Step::Take(Duration::ZERO) | Step::TakeFree => take,
            Step::Take(wait) => format!("{take} WAIT {}", wait.as_millis()),
            Step::Release | Step::ReleaseAgain => format!("{prefix}UNLOCK {keys} {token}"),
            _ if self.kind.renews_promptly() => extend,
            Step::Revive => format!("{extend} WAIT 10000"),
            Step::Renew if self.kind == Kind::Owner => take,
            Step::Renew if self.kind == Kind::Session => format!("{extend} WITHIN {left} SESSION"),
            Step::Renew => format!("{extend} WITHIN {left}"),
        }
    }

    /// Returns a script and its arguments, or else a command.
    fn adopted(&self, step: Step, claim: &Claim) -> (Option<&'static str>, String) {
        let key = &claim.keys[0];
        let value = &self.owner;
        let ttl = claim.ttl.as_millis();
        let is_valid = self.journal.now() + MAX_DELAY < claim.valid_until;
        let script = match (step, self.kind) {
            (Step::Take(_) | Step::TakeFree, Kind::Hash) => HASH_TAKE,
            (Step::Take(_) | Step::TakeFree, _) => return (None, format!("SET {key} {value} NX PX {ttl}")),
            (Step::Renew | Step::Revive, Kind::Hash) => HASH_EXTEND,
            (Step::Renew | Step::Revive, _) => EXTEND,
            // A late or repeated `DEL` could hit the next holder on one server too.
            (Step::Release, Kind::Deleted) if is_valid => return (None, format!("DEL {key}")),
            (Step::Release | Step::ReleaseAgain, Kind::Hash) => HASH_RELEASE,
            (Step::Release | Step::ReleaseAgain, _) => RELEASE,
        };
        (Some(script), format!("{key} {value} {ttl}"))
    }
}

async fn time_out(journal: &Journal, proxy: usize) {
    let began = Instant::now();
    loop {
        sleep(FAILOVER_TIMEOUT).await;
        if journal.failure_of(proxy) == Some(Cause::Isolation) || began.elapsed() >= REPLY_TIMEOUT {
            return;
        }
    }
}
