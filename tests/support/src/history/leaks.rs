//! Leak checker: finds ghosts, which are lock records that remain on a primary after their lock has ended.
//!
//! A record may exist while its lock is held and for some time afterwards, because a record that could not be deleted
//! stays until its TTL expires. The caller therefore passes the time of the last request and a grace period.

use std::fmt;
use std::time::Duration;

use super::{GrantId, History};

/// A lock record that was found on a primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The index of the primary on which the lock's key was found.
    pub primary: usize,
    /// The record's key.
    pub key: String,
    /// The token stored in the record.
    pub token: String,
    /// Remaining TTL, or `None` if the record has no expiry.
    pub expires_in: Option<Duration>,
}

/// A lock's key that is still on a primary more than a grace period after the lock ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leak {
    /// The lock record that should have been gone.
    pub found: Found,
    /// The grant that the leaked key belongs to and the name of its client, or `None` if no client received its token.
    pub grant: Option<(GrantId, String)>,
    /// When the lock expired or was released, or when clients stopped sending requests if that was later.
    pub over: Duration,
}

impl fmt::Display for Leak {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { found: Found { primary, key, expires_in, token: _ }, grant, over } = self;
        match grant {
            Some((grant, client)) => write!(f, "primary {primary} has {key} of {client} (grant {})", grant.0)?,
            None => write!(f, "primary {primary} has {key} of no client that was granted it")?,
        }
        write!(f, ", over since {over:?}")?;
        match expires_in {
            Some(left) => write!(f, ", for another {left:?}"),
            None => write!(f, ", for ever"),
        }
    }
}

impl History {
    /// Records the token of a grant, which identifies its records on the primaries.
    pub fn signed(&mut self, grant: GrantId, token: impl Into<String>) {
        self.grants[grant.0].token = Some(token.into());
    }

    /// Returns the records, found at `now`, whose locks ended more than `grace` ago.
    ///
    /// A lock ends when its holder's validity expires or its release starts, but not before `quiet`, the time when
    /// clients stopped sending requests. Until then, an extension may have succeeded without a reply, and a record with
    /// an unknown token may belong to a grant whose reply is in flight.
    pub fn leaks(&self, found: &[Found], quiet: Duration, grace: Duration, now: Duration) -> Vec<Leak> {
        let leak = |found: &Found| {
            let is_its = |(_, grant): &(usize, &super::Grant)| {
                grant.key == found.key && grant.token.as_deref() == Some(&found.token)
            };
            let grant = self.grants.iter().enumerate().find(is_its);
            let ends = grant.and_then(|(_, grant)| grant.certain().map(|(_, to)| to).max());
            let over = ends.map_or(quiet, |end| end.max(quiet));
            let grant = grant.map(|(index, grant)| (GrantId(index), grant.client.clone()));
            (now > over + grace).then(|| Leak { found: found.clone(), grant, over })
        };
        found.iter().filter_map(leak).collect()
    }
}

#[cfg(test)]
mod tests;
