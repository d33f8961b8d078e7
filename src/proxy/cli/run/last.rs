//! The record `KEY#last`, which has the latest of a job's [periods](super::period), and its last success.
//!
//! Whether the job has run does not depend on it. If it is lost, the next start begins a period.

use std::time::Duration;

use jiff::Timestamp;
use redlock_proxy_client::protocol::{Command, Moment, limit_in};
use redlock_proxy_client::{Error, Lock};

use super::client::{Failure, LockClient, now};
use super::period::Period;
use super::{holder, record};
use crate::cli::proxy::Fields;
use crate::limits::{LAST_SUFFIX, RUN_LONGEST_TTL, RUN_STEP_TIMEOUT};

/// The record's content. Its owner is `period=<time>,late=<count>`, followed by `,success=<time>,by=<label>` if there is one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Last {
    pub(super) period: Period,
    /// When the job last succeeded, and the label of its owner.
    pub(super) success: Option<(Timestamp, String)>,
}

impl Last {
    /// Reads the record of the job `key`.
    pub(super) async fn read(client: &mut LockClient, key: &str) -> Result<Option<Self>, Failure> {
        Ok(stored_owner(client, key).await?.as_deref().and_then(Self::parse))
    }

    /// Replaces the record of the job `key`. It lasts for at least `ttl`, and for as long as the set allows.
    pub(super) async fn write(&self, client: &mut LockClient, key: &str, ttl: Duration) -> Result<(), Failure> {
        let lock = &Lock::new(name(key));
        let deadline = now().after(RUN_STEP_TIMEOUT);
        if let Some(owner) = stored_owner(client, key).await?.filter(|owner| Self::parse(owner).is_some()) {
            record::clear(client, lock, &owner, ttl, deadline).await?;
        }

        let sent_at = now();
        let Some(token) = record::write(client, lock, &self.owner(), sent_at.after(ttl), deadline).await? else {
            return Err(Failure::Unavailable(format!("another client holds {}: break that lock", name(key))));
        };
        prolong(client, lock, &token, sent_at.after(ttl / 2).min(deadline)).await
    }

    fn owner(&self) -> String {
        let success = self.success.as_ref().map_or_default(|(at, label)| format!(",success={at:.0},by={label}"));
        format!("period={:.3},late={}{success}", self.period.begins, self.period.late)
    }

    fn parse(owner: &str) -> Option<Self> {
        let (begins, rest) = owner.strip_prefix("period=")?.split_once(",late=")?;
        let (late, success) = rest.split_once(",success=").map_or((rest, None), |(late, rest)| (late, Some(rest)));
        let period = Period { begins: begins.parse().ok()?, late: late.parse().ok()? };

        let Some(success) = success else { return Some(Self { period, success: None }) };
        let (at, label) = success.split_once(",by=")?;
        Some(Self { period, success: Some((at.parse().ok()?, label.to_owned())) })
    }
}

fn name(key: &str) -> String {
    format!("{key}{LAST_SUFFIX}")
}

async fn stored_owner(client: &mut LockClient, key: &str) -> Result<Option<String>, Failure> {
    let reply = holder::read(client, &name(key)).await?;
    let owner = reply.as_ref().and_then(|reply| Fields::of(reply).ok()?.bytes("owner"));
    Ok(owner.map(|owner| String::from_utf8_lossy(owner).into_owned()))
}

/// Extends a lock that is valid until `within` as far as possible. A young set cuts such an extension.
async fn prolong(client: &mut LockClient, lock: &Lock, token: &str, within: Moment) -> Result<(), Failure> {
    let mut ttl = RUN_LONGEST_TTL;
    loop {
        let extend = Command::Extend { lock, token, ttl, within: Some(within) };
        match client.request(extend, RUN_STEP_TIMEOUT, within).await {
            Err(Error::Invalid(error)) if let Some(max) = limit_in(&error, "MAXTTL").filter(|max| *max < ttl) => {
                ttl = max;
            }
            outcome => return Ok(outcome.map(drop)?),
        }
    }
}

#[cfg(test)]
mod tests;
