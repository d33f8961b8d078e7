//! Reproducible random choices for tests.

use std::time::Duration;

/// A seeded pseudorandom number generator (`SplitMix64`).
#[derive(Debug, Clone)]
pub struct Random(u64);

impl Random {
    /// Creates the generator for `seed`.
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Creates the generator numbered `stream` for `seed`. Generators with different numbers are independent, so
    /// drawing more from one does not change the others.
    pub fn stream(seed: u64, stream: u64) -> Self {
        Self(Self(seed ^ stream.wrapping_mul(0xd6e8_feb8_6659_fd93)).bits())
    }

    /// Returns the next 64 pseudorandom bits.
    pub fn bits(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number in `0..limit`. `limit` must not be 0.
    pub fn below(&mut self, limit: usize) -> usize {
        // The modulo bias is far too small for a test to notice.
        usize::try_from(self.bits() % limit as u64).expect("the value fits in a usize")
    }

    /// Returns a number in `low..=high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.bits() % (high - low + 1)
    }

    /// Returns `true` with a probability of `chance` percent.
    pub fn percent(&mut self, chance: u64) -> bool {
        self.bits() % 100 < chance
    }

    /// Returns a random element of `choices`.
    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    /// Returns a random byte.
    pub fn byte(&mut self) -> u8 {
        self.bits().to_le_bytes()[0]
    }

    /// Sleeps for a random time of up to `milliseconds`.
    pub async fn pause(&mut self, milliseconds: usize) {
        let pause = self.below(milliseconds * 1000 + 1) as u64;
        tokio::time::sleep(Duration::from_micros(pause)).await;
    }
}
