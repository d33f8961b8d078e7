//! The states through which an application's locks move, and the settings that put patterns into them.

use crate::{ProxyOptions, Random};

/// How far a pattern has moved from the upstream to the primaries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockState {
    /// No setting has it.
    Relayed,
    /// It is in `adopt_pending`.
    Pending,
    /// It is in `adopt`.
    Adopted,
}

impl LockState {
    /// In the order of a move.
    pub const ALL: [Self; 3] = [Self::Relayed, Self::Pending, Self::Adopted];

    /// Whether new locks begin on the upstream.
    pub fn is_on_upstream(self) -> bool {
        matches!(self, Self::Relayed | Self::Pending)
    }
}

/// Patterns, each in its state.
#[derive(Debug, Clone)]
pub struct Patterns(Vec<(String, LockState)>);

impl Patterns {
    /// Takes patterns that are separated by commas.
    pub fn all_in(state: LockState, patterns: &str) -> Self {
        Self(patterns.split(',').map(|pattern| (pattern.to_owned(), state)).collect())
    }

    /// Draws up to five patterns in any states and any order, under which the keys that begin with `prefix` are in `state`.
    pub fn draw(prefix: &str, state: LockState, random: &mut Random) -> Self {
        let mut patterns = vec![(format!("{prefix}*"), state)];
        for number in 2..=random.between(1, 5) {
            let other = random.pick(&LockState::ALL);
            // Of overlapping patterns, the one that has moved furthest decides.
            let overlaps = other as u8 <= state as u8 && random.percent(50);
            let start = if overlaps {
                format!("[{}{number}]{}", &prefix[..1], &prefix[1..])
            } else {
                format!("unused{number}:")
            };
            patterns.insert(random.below(patterns.len() + 1), (format!("{start}*"), other));
        }
        println!("{patterns:?}");
        Self(patterns)
    }

    /// Adds `adopt` and `adopt_pending` to `options`.
    pub fn configure(&self, options: ProxyOptions) -> ProxyOptions {
        let adopted = self.having(LockState::Adopted);
        let pending = self.having(LockState::Pending);
        options.set("adopt", format!("{adopted:?}")).set("adopt_pending", format!("{pending:?}"))
    }

    fn having(&self, wanted: LockState) -> Vec<&str> {
        self.0.iter().filter(|(_, state)| *state == wanted).map(|(pattern, _)| pattern.as_str()).collect()
    }
}
