//! The lock code of applications whose locks are adopted. A script's arguments are the holder's value and the ttl.

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Code {
    #[default]
    Set,
    /// A script that takes the lock or keeps it, and so reads the holder's value, as bsm/redislock's does.
    Script,
    /// A script whose refusal has the holder's value.
    Curious,
    /// A re-entrant lock.
    Hash,
    /// Likewise, and a refusal has the holder's ttl.
    Redisson,
}

impl Code {
    /// Returns `None` for `SET … NX`.
    pub(super) fn take(self) -> Option<String> {
        let enter = |refusal| {
            format!(
                "if redis.call('exists', KEYS[1]) > redis.call('hexists', KEYS[1], ARGV[1]) then return {refusal} end \
                redis.call('hincrby', KEYS[1], ARGV[1], 1) redis.call('pexpire', KEYS[1], ARGV[2])"
            )
        };
        let take_or_keep = "return redis.call('set', KEYS[1], ARGV[1], 'nx', 'px', ARGV[2]) \
            or redis.call('get', KEYS[1]) == ARGV[1] and redis.call('set', KEYS[1], ARGV[1], 'px', ARGV[2])";

        match self {
            Self::Set => None,
            Self::Script => Some(take_or_keep.to_owned()),
            Self::Curious => Some(
                "return redis.call('set', KEYS[1], ARGV[1], 'nx', 'px', ARGV[2]) or redis.call('get', KEYS[1])"
                    .to_owned(),
            ),
            Self::Hash => Some(enter("0")),
            Self::Redisson => Some(enter("redis.call('pttl', KEYS[1])")),
        }
    }

    pub(super) fn counts(self) -> bool {
        matches!(self, Self::Hash | Self::Redisson)
    }

    pub(super) fn renew(self) -> String {
        self.if_held("redis.call('pexpire', KEYS[1], ARGV[2])")
    }

    pub(super) fn release(self) -> String {
        self.if_held(match self {
            Self::Set | Self::Script | Self::Curious => "redis.call('del', KEYS[1])",
            Self::Hash | Self::Redisson => {
                "redis.call('hincrby', KEYS[1], ARGV[1], -1) < 1 and redis.call('del', KEYS[1])"
            }
        })
    }

    fn if_held(self, action: &str) -> String {
        let is_held = match self {
            Self::Set | Self::Script | Self::Curious => "redis.call('get', KEYS[1]) == ARGV[1]",
            Self::Hash | Self::Redisson => "redis.call('hexists', KEYS[1], ARGV[1]) == 1",
        };
        format!("return {is_held} and {action} or 0")
    }
}
