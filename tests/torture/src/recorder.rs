//! Acquires, extends and releases locks for a client, records the replies, and checks them against the guarantees.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use support::Value;
use support::excuses::Excuse;
use support::history::{Answer, GrantId};

use crate::line::{Line, words};
use crate::record::Record;
use crate::score::{Mode, Outcome};

/// The PERMITS argument: the maximum number of concurrent holders.
const PERMITS: &str = "3";
/// How long the faults can keep a request from the primaries: in a stopped proxy, and then on a link.
const REQUEST_DELAY: Duration = Duration::from_secs(5);

/// Which other clients may hold the lock concurrently.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Concurrency {
    #[default]
    Exclusive,
    /// The lock is requested with SHARED, so other clients may hold it in shared mode at the same time.
    Readers,
    /// The lock is requested with PERMITS, so other clients may hold it at the same time, up to the number of permits.
    Permits,
}

/// The options of an acquisition.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct AcquireOptions<'a> {
    /// The requested ttl in milliseconds.
    pub(crate) ttl: u64,
    /// The WAIT timeout in milliseconds; 0 means no waiting.
    pub(crate) wait: u64,
    pub(crate) owner: Option<&'a str>,
    pub(crate) fence: bool,
    pub(crate) concurrency: Concurrency,
    pub(crate) session: bool,
    pub(crate) notify: bool,
}

/// What a client holds: one lock, or several with one token.
#[derive(Debug, Clone)]
pub(crate) struct Held {
    pub(crate) keys: Vec<String>,
    pub(crate) token: String,
    grants: Vec<GrantId>,
    /// The timing and validity of the latest reply that granted or extended the lock.
    answer: Answer,
    /// Whether the lock was acquired with OWNER. If so, a retry by the same owner may have replaced this token while
    /// the owner still holds the lock.
    is_owned: bool,
    /// The proxy that granted it, and when the request ran.
    taken: (usize, Range<Duration>),
    /// The tokens that it has taken over.
    replaced: Vec<String>,
}

/// A token whose release has answered 1.
#[derive(Debug, Clone, Default)]
pub(crate) struct Release {
    pub(crate) key: String,
    pub(crate) token: String,
    /// The proxy that granted it, and when the request ran.
    pub(crate) taken: (usize, Range<Duration>),
    /// Likewise for the release.
    pub(crate) released: (usize, Range<Duration>),
    pub(crate) valid_until: Duration,
}

impl Held {
    /// Notes that this grant has taken over `previous`.
    pub(crate) fn replacing(mut self, previous: Option<Held>) -> Self {
        self.replaced = previous.map_or_default(|held| [held.replaced, vec![held.token]].concat());
        self
    }

    /// Whether the lock's validity, counted from when the last successful request was sent, has not yet run out at
    /// `now`.
    fn is_certain(&self, now: Duration) -> bool {
        now < self.answer.sent + self.answer.validity
    }
}

/// Why an acquisition failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AcquireError {
    /// Another client holds the lock.
    Refused,
    /// The acquisition failed with NOQUORUM, because too few primaries answered the proxy.
    NoQuorum,
    /// The connection to the proxy failed or the proxy was shutting down, so it is unknown whether the lock was
    /// acquired.
    Disconnected,
}

/// The outcome of an extension.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extension {
    Extended,
    Lost,
    NoQuorum,
}

/// Sends one client's lock commands, records the replies, and checks them against the lock guarantees.
#[derive(Debug, Clone)]
pub(crate) struct Recorder {
    pub(crate) record: Arc<Record>,
    pub(crate) name: String,
    pub(crate) mode: Mode,
}

impl Recorder {
    pub(crate) fn command(&self, keys: &[String], acquire_options: &AcquireOptions<'_>) -> Vec<String> {
        let mut command =
            if self.mode == Mode::Several { words(&["RMLOCK", &keys.len().to_string()]) } else { words(&["RLOCK"]) };
        command.extend_from_slice(keys);
        command.push(acquire_options.ttl.to_string());
        if acquire_options.wait > 0 {
            command.extend(["WAIT".to_owned(), acquire_options.wait.to_string()]);
        }
        if let Some(owner) = acquire_options.owner {
            command.extend(words(&["OWNER", owner]));
            command.extend((acquire_options.concurrency != Concurrency::Readers).then(|| "TAKEOVER".to_owned()));
        }
        if acquire_options.concurrency == Concurrency::Permits {
            command.extend(words(&["PERMITS", PERMITS]));
        }
        let flags = [
            (acquire_options.fence, "FENCE"),
            (acquire_options.concurrency == Concurrency::Readers, "SHARED"),
            (acquire_options.session, "SESSION"),
            (acquire_options.notify, "NOTIFY"),
        ];
        command.extend(flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, word)| word.to_owned()));
        command
    }

    /// Acquires one lock, or several atomically.
    pub(crate) async fn take(
        &self,
        line: &mut Line,
        keys: &[String],
        acquire_options: &AcquireOptions<'_>,
    ) -> Result<Held, AcquireError> {
        let wait = Duration::from_millis(acquire_options.wait);
        let sent = self.record.now();
        let reply = line.ask(&self.record, self.command(keys, acquire_options), wait).await;
        if acquire_options.wait > 0 && reply.is_some() {
            let late = self.record.now().saturating_sub(sent + wait);
            let mut round = self.record.round();
            round.latest = round.latest.max(late);
        }
        self.note(line.proxy, keys, acquire_options, sent, reply.as_ref())
    }

    /// Records `reply`, which has just arrived for a lock request sent at `sent`, and returns the lock if it was
    /// granted. `reply` is `None` if the connection failed.
    pub(crate) fn note(
        &self,
        proxy: usize,
        keys: &[String],
        acquire_options: &AcquireOptions<'_>,
        sent: Duration,
        reply: Option<&Value>,
    ) -> Result<Held, AcquireError> {
        let arrived = self.record.now();
        let missed = match reply {
            Some(Value::Array(items)) if items.len() == 2 + usize::from(acquire_options.fence) => {
                let held = self.granted(proxy, keys, acquire_options, (sent, arrived), items);
                self.record.ended(self.mode, proxy, Outcome::Granted);
                return Ok(held);
            }
            Some(reply) if reply.is_null() => AcquireError::Refused,
            Some(reply) if reply.is_error_with("NOQUORUM ") => AcquireError::NoQuorum,
            Some(reply) if reply.is_error_with("ERR the proxy is shutting down") => AcquireError::Disconnected,
            None => AcquireError::Disconnected,
            Some(other) => {
                self.record
                    .report_violation(format!("{:?} was answered by {other:?}", self.command(keys, acquire_options)));
                AcquireError::Disconnected
            }
        };
        let outcome = match missed {
            AcquireError::Refused => Outcome::Refused,
            AcquireError::NoQuorum => Outcome::NoQuorum,
            AcquireError::Disconnected => Outcome::Disconnected,
        };
        self.record.ended(self.mode, proxy, outcome);
        self.note_unconfirmed(keys, acquire_options);
        Err(missed)
    }

    /// Records a request without a grant. With an OWNER, it may still replace that owner's token.
    pub(crate) fn note_unconfirmed(&self, keys: &[String], acquire_options: &AcquireOptions<'_>) {
        if let Some(owner) = acquire_options.owner {
            self.record.round().take_overs.insert((owner.to_owned(), keys[0].clone()), self.record.now());
        }
    }

    fn granted(
        &self,
        proxy: usize,
        keys: &[String],
        acquire_options: &AcquireOptions<'_>,
        when: (Duration, Duration),
        items: &[Value],
    ) -> Held {
        let (sent, arrived) = when;
        let answer = Answer { sent, arrived, validity: milliseconds(&items[1]) };
        let token = items[0].text();
        let (records, signature) = if acquire_options.concurrency == Concurrency::Permits {
            record_of_permit(&keys[0], &token)
        } else {
            (keys.to_vec(), &*token)
        };
        let mut history = self.record.history();
        let grants: Vec<GrantId> =
            records.iter().map(|key| history.granted(self.name.as_str(), key.as_str(), answer)).collect();
        for grant in &grants {
            history.signed(*grant, signature);
        }
        if let Some(number) = items.get(2) {
            let number = number.integer().try_into().expect("a number is positive");
            for grant in &grants {
                history.fenced(*grant, number);
            }
        }
        drop(history);
        Held {
            keys: keys.to_vec(),
            token,
            grants,
            answer,
            is_owned: acquire_options.owner.is_some(),
            taken: (proxy, sent..arrived),
            replaced: Vec::new(),
        }
    }

    /// Extends the lock with REXTEND, or RMEXTEND for several keys, and records the new validity.
    pub(crate) async fn extend(&self, line: &mut Line, held: &mut Held, ttl: u64) -> Extension {
        let command = lock_command(["REXTEND", "RMEXTEND"], held, self.mode, Some(ttl));
        let sent = self.record.now();
        let reply = line.ask(&self.record, command, Duration::ZERO).await;
        let arrived = self.record.now();
        match reply {
            Some(reply @ Value::Integer(_)) => {
                held.answer = Answer { sent, arrived, validity: milliseconds(&reply) };
                let mut history = self.record.history();
                for grant in &held.grants {
                    history.extended(*grant, held.answer);
                }
                Extension::Extended
            }
            Some(reply) if reply.is_null() => {
                self.expect_uncertain(held, arrived, "REXTEND says that it is lost");
                Extension::Lost
            }
            Some(reply) if !reply.is_error_with("NOQUORUM ") => {
                self.record.report_violation(format!("REXTEND was answered by {reply:?}"));
                Extension::NoQuorum
            }
            Some(_) | None => Extension::NoQuorum,
        }
    }

    /// Releases the lock with RUNLOCK, or RMUNLOCK for several keys, and checks the reply.
    pub(crate) async fn release(&self, line: &mut Line, held: &Held) {
        self.give_up(held);
        let command = lock_command(["RUNLOCK", "RMUNLOCK"], held, self.mode, None);
        let sent = self.record.now();
        let reply = line.ask(&self.record, command, Duration::ZERO).await;
        self.released(held, line.proxy, sent, reply);
    }

    /// Reports a violation if the reply to a release is unexpected, or says that the lock was not held although it was
    /// still valid. `reply` is `None` if the connection failed.
    pub(crate) fn released(&self, held: &Held, proxy: usize, sent: Duration, reply: Option<Value>) {
        match reply {
            Some(Value::Integer(count)) if usize::try_from(count) == Ok(held.keys.len()) => {
                for token in held.replaced.iter().chain([&held.token]) {
                    self.record.round().releases.extend(held.keys.iter().map(|key| Release {
                        key: key.clone(),
                        token: token.clone(),
                        taken: held.taken.clone(),
                        released: (proxy, sent..self.record.now()),
                        // A token that was taken over has no validity to state.
                        valid_until: if *token == held.token { held.answer.sent + held.answer.validity } else { sent },
                    }));
                }
            }
            Some(Value::Integer(count)) if (0..64).contains(&count) => {
                self.expect_uncertain(held, self.record.now(), "RUNLOCK says that it was not held");
            }
            Some(reply) if !reply.is_error_with("NOQUORUM ") => {
                self.record.report_violation(format!("RUNLOCK was answered by {reply:?}"));
            }
            Some(_) | None => {}
        }
    }

    pub(crate) fn runlock(held: &Held) -> Vec<String> {
        lock_command(["RUNLOCK", "RMUNLOCK"], held, Mode::Plain, None)
    }

    /// Handles a reply saying that the lock is not held: reports a violation if the lock was still valid at `now`,
    /// unless its owner may have taken it over. `said` describes the reply.
    fn expect_uncertain(&self, held: &Held, now: Duration, said: &str) {
        if !held.is_certain(now) {
            return;
        }
        let take_over = self.record.round().take_overs.get(&(self.name.clone(), held.keys[0].clone())).copied();
        if held.is_owned && take_over.is_some_and(|at| held.taken.1.start < at + REQUEST_DELAY) {
            self.record.round().excuses.push(Excuse::TAKEN_OVER);
        } else {
            let violation = format!("{} holds {:?} for certain, {:?}, and {said}", self.name, held.keys, held.answer);
            self.record.report_violation_of(&violation, &held.keys);
        }
    }

    /// Records that the holder no longer relies on the lock.
    pub(crate) fn give_up(&self, held: &Held) {
        let now = self.record.now();
        let mut history = self.record.history();
        for grant in &held.grants {
            history.given_up(*grant, now);
        }
    }

    /// Records that the holder relies on its previous grant again, if that is still valid, after an attempt to
    /// reacquire the lock with the same OWNER has failed.
    pub(crate) fn rely_again(&self, held: &mut Held) {
        let now = self.record.now();
        if held.is_certain(now) {
            let name = format!("{}, again", self.name);
            let answer = Answer { arrived: now, ..held.answer };
            let mut history = self.record.history();
            held.grants = held.keys.iter().map(|key| history.granted(name.as_str(), key.as_str(), answer)).collect();
        }
    }
}

/// Returns the key (as a one-element list) and the token under which the semaphore permit `token` is stored on the
/// primaries. Checking each permit as a separate exclusive lock bounds the number of holders.
fn record_of_permit<'a>(key: &str, token: &'a str) -> (Vec<String>, &'a str) {
    let (signature, number) = token.rsplit_once('.').expect("the token of a permit ends with its number");
    (vec![format!("redlock-proxy:permit:{number}:{key}")], signature)
}

/// Builds a command from the keys and token of `held`, and `ttl` if given. The command's name is `several` if the
/// client's workload is `Mode::Several` (RMLOCK), and `one` otherwise.
fn lock_command([one, several]: [&str; 2], held: &Held, mode: Mode, ttl: Option<u64>) -> Vec<String> {
    let mut command = match mode {
        Mode::Several => words(&[several, &held.keys.len().to_string()]),
        _ => words(&[one]),
    };
    command.extend_from_slice(&held.keys);
    command.push(held.token.clone());
    command.extend(ttl.map(|ttl| ttl.to_string()));
    command
}

fn milliseconds(validity: &Value) -> Duration {
    Duration::from_millis(validity.integer().try_into().expect("a validity is positive"))
}
