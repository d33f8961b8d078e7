//! Clients that acquire as lock code does, with one value for all attempts, and compete with RLOCK clients.
//!
//! They extend and release by the token, so that the checker can follow every record. `linearizable` covers the other
//! commands.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use redlock_locks::adopt::{Adopt, LockCode, ScriptTexts};
use redlock_locks::coordinator::{
    AcquireRequest, Acquired, AdoptedLock, ClientPresence, Coordinator, Grant, Served, Unserved,
};
use redlock_locks::lock::{Drift, Moment, Owner, Ttl, Validity};

use super::client::Ownership;
use super::permits::FIRST_CLIENT;

/// Returns a simulated client's identity as `(owner, value)`, of which at most one is set. A client with an `OWNER`
/// name can reacquire a lock that it holds; one with a value, as in `SET key value NX`, cannot.
///
/// Half of the clients without an `OWNER` name get no value either, and so use only RLOCK. Nor do clients that take
/// semaphore permits or run the final checks, because the proxy turns a late reply to `SET NX` into an error that they
/// would have to retry.
pub(super) fn identity(number: usize, ownership: Ownership) -> (Option<Owner>, Option<Owner>) {
    let name = Bytes::from(format!("client-{number}"));
    if ownership == Ownership::Owned {
        return (Some(Owner::new(name).expect("a short name")), None);
    }
    let has_value = number % 2 == 1 && number < FIRST_CLIENT;
    (None, has_value.then(|| Owner::of_value(name).expect("a short name")))
}

/// An acquired lock. The variant determines for how long its client assumes that it holds the lock.
pub(super) enum Taken {
    /// The lock was acquired with RLOCK. The client relies on the ttl that remains when the reply is written.
    ByToken(Grant),
    /// The lock was acquired with `SET NX`. The client relies on the full requested ttl, counted from the reply.
    ByValue(AdoptedLock),
}

impl Taken {
    pub(super) fn validity(&self, now: Moment) -> Option<Validity> {
        match self {
            Self::ByToken(grant) => grant.validity(now),
            Self::ByValue(lock) => {
                let asked = u64::try_from(lock.asked().as_millis()).ok().and_then(Ttl::from_millis)?;
                lock.is_whole(now).then(|| Validity::at(now, now, asked, Drift::unsound_none()))?
            }
        }
    }

    pub(super) fn into_grant(self) -> Grant {
        match self {
            Self::ByToken(grant) => grant,
            Self::ByValue(lock) => lock.into_grant(),
        }
    }
}

/// Acquires a lock with `SET NX PX` if the request carries a plain value instead of an `OWNER` name, and with RLOCK
/// otherwise. Waiting, fenced and shared requests always use RLOCK, because `SET` cannot express them.
pub(super) async fn acquire(
    coordinator: Arc<Coordinator>,
    request: AcquireRequest,
    longest_ms: u64,
    client: Arc<ClientPresence>,
) -> Acquired<Taken> {
    let is_plain = request.wait.is_zero() && !request.kind.is_fenced() && !request.kind.is_shared();
    let Some(value) = request.owner.clone().filter(|owner| !owner.takes_over() && is_plain) else {
        return by_token(coordinator.acquire(request, client).await);
    };
    let longest = Ttl::from_millis(longest_ms).expect("in range");
    let asked_ms = request.ttl.as_millis().min(coordinator.longest_adopted(longest)).to_string();
    let words: [&[u8]; 6] =
        [b"SET", request.resource().as_bytes(), value.as_bytes(), b"NX", b"PX", asked_ms.as_bytes()];
    match coordinator.serve(&lock_code(&words), longest, &client).await {
        Ok(Served { lock: Some(lock), .. }) => Acquired::Granted(Taken::ByValue(lock)),
        Err(Unserved::NoQuorum(reason)) => Acquired::NoQuorum(reason),
        Ok(_) | Err(_) => Acquired::Refused,
    }
}

/// Parses a command on an adopted key.
pub(super) fn lock_code(words: &[&[u8]]) -> LockCode {
    let words: Vec<Bytes> = words.iter().copied().map(Bytes::copy_from_slice).collect();
    let adopt = Adopt::new(vec!["*".to_owned()], HashMap::new()).expect("a pattern");
    adopt.read(&words, 64, &ScriptTexts::default()).expect("lock code")
}

fn by_token(acquired: Acquired) -> Acquired<Taken> {
    match acquired {
        Acquired::Granted(grant) => Acquired::Granted(Taken::ByToken(grant)),
        Acquired::Refused => Acquired::Refused,
        Acquired::NoQuorum(reason) => Acquired::NoQuorum(reason),
        Acquired::TooManyWaiters => Acquired::TooManyWaiters,
        Acquired::ShuttingDown => Acquired::ShuttingDown,
        Acquired::ClientLeft => Acquired::ClientLeft,
        Acquired::WaitCancelled => Acquired::WaitCancelled,
    }
}
