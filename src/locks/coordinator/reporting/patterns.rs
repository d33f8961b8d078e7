//! Fast matching of lock names against glob patterns.

use crate::protocol::glob;

/// A glob pattern, split so that the usual forms (`job:*`, `*:mutex`, `tenant:*:import`) are matched by comparing
/// slices instead of by backtracking.
#[derive(Debug)]
pub(super) struct Matcher {
    /// The literal bytes before the first special character.
    prefix: Box<[u8]>,
    rest: Rest,
}

/// The part of a glob pattern from its first special character on.
#[derive(Debug)]
enum Rest {
    /// A star, followed by these literal bytes.
    EndsWith(Box<[u8]>),
    Glob(Box<[u8]>),
}

impl Matcher {
    pub(super) fn new(pattern: &[u8]) -> Self {
        let is_special = |byte: &u8| b"*?[\\".contains(byte);
        let (prefix, rest) = pattern.split_at(pattern.iter().position(is_special).unwrap_or(pattern.len()));
        let rest = match rest {
            [b'*', suffix @ ..] if !suffix.iter().any(is_special) => Rest::EndsWith(suffix.into()),
            rest => Rest::Glob(rest.into()),
        };
        Self { prefix: prefix.into(), rest }
    }

    pub(super) fn matches(&self, name: &[u8]) -> bool {
        name.strip_prefix(&*self.prefix).is_some_and(|name| match &self.rest {
            Rest::EndsWith(suffix) => suffix.is_empty() || name.ends_with(suffix),
            Rest::Glob(pattern) => glob::matches_key(pattern, name),
        })
    }
}
