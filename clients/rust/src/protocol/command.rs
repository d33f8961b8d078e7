//! The lock commands, and the reply that grants a lock.

use std::time::Duration;

use redis::{Arg, Cmd, Value};

use super::time::Moment;
use crate::Lock;

/// A request to a proxy. It has no `Debug`, since a token is a secret.
#[derive(Clone, Copy)]
pub enum Command<'a> {
    /// `RLOCK` or `RMLOCK`, with `WAIT` unless `wait` is zero. It takes over what `owner` holds, except that an owner
    /// that `is_new` spares the proxy the search for a permit.
    Lock { lock: &'a Lock, owner: &'a str, is_new: bool, wait: Duration },
    /// `REXTEND` or `RMEXTEND`. `within` must not be after the end of the validity.
    Extend { lock: &'a Lock, token: &'a str, ttl: Duration, within: Option<Moment> },
    /// `RUNLOCK` or `RMUNLOCK`.
    Unlock { lock: &'a Lock, token: &'a str },
    /// `RINSPECT`.
    Inspect { key: &'a str },
}

impl Command<'_> {
    /// Returns the name and the arguments. Call it just before sending them, since `WITHIN` counts from now.
    pub fn words(self) -> Vec<Vec<u8>> {
        let bytes = |word: Arg<&[u8]>| if let Arg::Simple(bytes) = word { Some(bytes.to_vec()) } else { None };
        self.encode().args_iter().filter_map(bytes).collect()
    }

    /// Like [`words`](Self::words), for the `redis` crate.
    pub(crate) fn encode(self) -> Cmd {
        // Enough for a typical command.
        let mut cmd = Cmd::with_capacity(8, 160);
        match self {
            Self::Lock { lock, owner, is_new, wait } => on_keys(&mut cmd, ["RLOCK", "RMLOCK"], lock)
                .arg(millis(lock.ttl))
                .arg(("OWNER", owner))
                .arg(takes_over(lock, is_new).then_some("TAKEOVER"))
                .arg(lock.is_fenced.then_some("FENCE"))
                .arg(lock.is_shared.then_some("SHARED"))
                .arg(lock.permits.map(|total| ("PERMITS", total)))
                .arg((!wait.is_zero()).then(|| ("WAIT", millis(wait).max(1)))),
            Self::Extend { lock, token, ttl, within } => on_keys(&mut cmd, ["REXTEND", "RMEXTEND"], lock)
                .arg(token)
                .arg(millis(ttl))
                .arg(within.map(|end| ("WITHIN", millis(end.remaining())))),
            Self::Unlock { lock, token } => on_keys(&mut cmd, ["RUNLOCK", "RMUNLOCK"], lock).arg(token),
            Self::Inspect { key } => cmd.arg("RINSPECT").arg(key),
        };
        cmd
    }
}

fn takes_over(lock: &Lock, is_new: bool) -> bool {
    if lock.permits.is_some() { !is_new } else { !lock.is_shared }
}

fn on_keys<'a>(cmd: &'a mut Cmd, [for_one, for_several]: [&str; 2], lock: &Lock) -> &'a mut Cmd {
    match &*lock.keys {
        [key] => cmd.arg(for_one).arg(key),
        keys => cmd.arg(for_several).arg(keys.len()).arg(keys),
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// A proxy's reply to a successful request for a lock.
pub struct Grant {
    pub token: String,
    /// When the request was sent. The validity counts from then.
    pub sent_at: Moment,
    pub validity: Duration,
    pub fence: Option<u64>,
}

impl Grant {
    /// Returns `None` if `reply` is not a grant.
    pub(crate) fn parse(reply: &Value, sent_at: Moment) -> Option<Self> {
        let [Value::BulkString(token), Value::Int(validity), rest @ ..] = reply.as_sequence()? else { return None };
        Some(Self {
            token: String::from_utf8(token.clone()).ok()?,
            sent_at,
            validity: Duration::from_millis(u64::try_from(*validity).ok()?),
            fence: if let [Value::Int(fence), ..] = rest { u64::try_from(*fence).ok() } else { None },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grant_has_token_validity_and_optional_fence() {
        let parse = |reply| Grant::parse(&reply, Moment::END).map(|it| (it.token, it.validity.as_millis(), it.fence));
        let token = || Value::BulkString("w:1f".into());

        assert_eq!(parse(Value::Array(vec![token(), Value::Int(297)])), Some(("w:1f".to_owned(), 297, None)));
        let fenced = Value::Array(vec![token(), Value::Int(297), Value::Int(9)]);
        assert_eq!(parse(fenced), Some(("w:1f".to_owned(), 297, Some(9))));
        for other in [Value::Nil, Value::Array(vec![]), Value::Array(vec![token(), Value::Int(-1)]), Value::Int(1)] {
            assert_eq!(parse(other), None);
        }
    }
}
