//! Clients that take their locks as lock code does, with one value for all attempts, among the clients of RLOCK.
//!
//! They extend and release by the token, so that the checker can follow every record. `linearizable` covers the other commands.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use redlock_proxy::command::adopt::{Adopt, ScriptTexts};
use redlock_proxy::coordinator::{
    AcquireRequest, Acquired, AdoptedLock, ClientPresence, Coordinator, Grant, Served, Unserved,
};
use redlock_proxy::lock::{Drift, Moment, Owner, Ttl, Validity};

use super::permits::FIRST_CLIENT;

/// Who a client is to the primaries: an owner, which gets anew what it holds, or a value, which does not. Half of those that are
/// no owners are nobody, and all that take permits, or show at the end that all is well: a reply to lock code that is late is an
/// error, after which they would have to ask again.
pub(super) fn signers(number: usize, is_owner: bool) -> (Option<Owner>, Option<Owner>) {
    let name = Bytes::from(format!("client-{number}"));
    if is_owner {
        return (Some(Owner::new(name).expect("a short name")), None);
    }
    let has_value = number % 2 == 1 && number < FIRST_CLIENT;
    (None, has_value.then(|| Owner::of_value(name).expect("a short name")))
}

/// A lock, and what its client counts on.
pub(super) enum Taken {
    /// What is left of the record's life when the reply is written.
    ByToken(Grant),
    /// All that it has asked for, from the reply on.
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

/// Takes a lock: for a value as lock code does, unless it waits or wants a number, which such code cannot; for others as RLOCK.
pub(super) async fn acquire(
    coordinator: Arc<Coordinator>,
    request: AcquireRequest,
    longest_ms: u64,
    client: Arc<ClientPresence>,
) -> Acquired<Taken> {
    let is_plain = request.wait.is_zero() && !request.fence && !request.shared;
    let Some(value) = request.owner.clone().filter(|owner| !owner.takes_over() && is_plain) else {
        return by_token(coordinator.acquire(request, client).await);
    };
    let longest = Ttl::from_millis(longest_ms).expect("in range");
    let asked_ms = request.ttl.as_millis().min(coordinator.longest_adopted(longest)).to_string();
    let words: [&[u8]; 6] =
        [b"SET", request.resource().as_bytes(), value.as_bytes(), b"NX", b"PX", asked_ms.as_bytes()];
    let adopt = Adopt::new(vec!["*".to_owned()], HashMap::new()).expect("a pattern");
    let code = adopt.read(&words.map(Bytes::copy_from_slice), 64, &ScriptTexts::default()).expect("lock code");
    match coordinator.serve(&code, longest, &client).await {
        Ok(Served { lock: Some(lock), .. }) => Acquired::Granted(Taken::ByValue(lock)),
        Err(Unserved::NoQuorum(reason)) => Acquired::NoQuorum(reason),
        Ok(_) | Err(_) => Acquired::Refused,
    }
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
