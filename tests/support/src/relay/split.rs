//! Cuts a chunk of pipelined commands into pieces.

use rand::RngExt;
use rand::rngs::StdRng;

use crate::resp::parse_command;

/// The number of cuts that [`Cuts::AtRandomBytes`] draws.
const RANDOM_CUTS: usize = 3;

/// Where a chunk of commands is cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cuts {
    /// Once, after this many commands.
    AfterCommands(usize),
    /// Between all commands.
    AfterEachCommand,
    /// At a few random positions, also within a command.
    AtRandomBytes,
}

impl Cuts {
    /// Returns the pieces of `chunk`, none of which is empty.
    pub(super) fn split(self, chunk: &[u8], random: &mut StdRng) -> Vec<Vec<u8>> {
        let mut bounds: Vec<usize> = match self {
            Self::AfterCommands(count) => command_ends(chunk).skip(count - 1).take(1).collect(),
            Self::AfterEachCommand => command_ends(chunk).collect(),
            Self::AtRandomBytes => (0..RANDOM_CUTS).map(|_| random.random_range(0..chunk.len())).collect(),
        };
        bounds.extend([0, chunk.len()]);
        bounds.sort_unstable();
        bounds.dedup();
        bounds.array_windows().map(|&[start, end]| chunk[start..end].to_vec()).collect()
    }
}

/// Returns where each whole command ends. A chunk that begins within a command has none.
fn command_ends(chunk: &[u8]) -> impl Iterator<Item = usize> {
    let mut end = 0;
    std::iter::from_fn(move || {
        let (_, length) = parse_command(&chunk[end..]).ok()??;
        end += length;
        Some(end)
    })
}
