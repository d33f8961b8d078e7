//! Randomness derived only from the seed, the client, the command and the attempt, so that one client's actions do not
//! change the tokens of others.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use redlock_locks::coordinator::ClientPresence;
use redlock_locks::entropy::Entropy;
use support::Random;

use super::canaries::Canary;
use super::checker::Claim;
use super::network::World;

tokio::task_local! {
    /// The simulated client command that the current task runs. The seeded random source derives lock tokens from it.
    pub(super) static COMMAND: Command;
}

/// Identifies one attempt of a simulated client's command, from which its random tokens are derived.
pub(super) struct Command {
    /// The ID of the client's command. A retry of that command through another proxy has the same ID.
    pub(super) number: u64,
    /// Which try of the client's command this is: 0 for the first, and 1 for a retry through another proxy.
    pub(super) attempt: u64,
    pub(super) drawn: AtomicU64,
    /// Number of lock tokens that the proxy has generated for this command so far.
    pub(super) tokens: AtomicU64,
    /// The handle through which the proxy sees whether the client that sent the command has disconnected.
    pub(super) caller: Arc<ClientPresence>,
    pub(super) world: Arc<World>,
    pub(super) key: usize,
}

impl Command {
    /// Runs `work` with this command as the task-local context.
    pub(super) fn run<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        COMMAND.scope(self, work)
    }
}

/// The deterministic source of random bytes for the proxies of one simulation run.
#[derive(Debug)]
pub(super) struct SeededEntropy {
    seed: u64,
    canary: Option<Canary>,
    /// Number of requests for random bytes made outside any client command.
    drawn: AtomicU64,
}

impl SeededEntropy {
    pub(super) fn new(seed: u64, canary: Option<Canary>) -> Self {
        Self { seed, canary, drawn: AtomicU64::new(0) }
    }
}

impl Entropy for SeededEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        let is_asked_for = COMMAND.try_with(|command| {
            let mut random = Random::stream(self.seed ^ command.number, 1);
            let is_token = bytes.len() > 8;
            let is_further = is_token && command.tokens.fetch_add(1, Ordering::Relaxed) > 0;
            if is_further && command.caller.has_left() {
                let what = "a further attempt was begun for a client that had left".to_owned();
                command.world.with(|state| state.checker.violate(Claim::LeftIsLeft, command.key, what));
            }
            if is_token && self.canary == Some(Canary::BareValue) {
                random = Random::stream(self.seed ^ (command.number >> 32), 2);
            } else if is_token && self.canary == Some(Canary::EqualValuesAddUp) {
                random = Random::stream(self.seed, 2);
            } else if !(is_token && self.canary == Some(Canary::TokenReused)) {
                let drawn = command.drawn.fetch_add(1, Ordering::Relaxed);
                random = Random::stream(random.bits(), (command.attempt << 32) + drawn);
            }
            for part in bytes.chunks_mut(8) {
                part.copy_from_slice(&random.bits().to_le_bytes()[..part.len()]);
            }
        });
        if is_asked_for.is_err() {
            let drawn = self.drawn.fetch_add(1, Ordering::Relaxed);
            assert!(bytes.len() <= 8, "tokens are drawn for commands only");
            bytes.copy_from_slice(&Random::stream(self.seed, 1_000 + drawn).bits().to_le_bytes()[..bytes.len()]);
        }
    }
}
