//! The source of randomness, which is injected like the clock.
//!
//! Two proxies restored from one machine snapshot must not generate the same tokens. So the buffer of random bytes
//! holds 32 tokens' worth and is used for at most 1 ms, and each token has its creation time in nanoseconds mixed in.

pub(crate) mod date;

use std::cell::RefCell;
use std::fmt;
use std::time::Duration;

use crate::clock::system_nanos;
use crate::limits::{ENTROPY_POOL_BYTES, ENTROPY_POOL_NANOS, TOKEN_RANDOM_BYTES};
use crate::lock::{Permits, Token};

/// A source of random bytes. Tokens are only as unique and unguessable as this source.
pub trait Entropy: Send + Sync + fmt::Debug {
    fn fill(&self, bytes: &mut [u8]);

    /// The bytes of a new token: 128 random bits, some of which are replaced by marks, then their [checksum](token_checksum).
    fn token_bytes(&self) -> [u8; TOKEN_RANDOM_BYTES] {
        self.token_bytes_for(1, false, None, None)
    }

    /// The bytes of a new token that [shows](Token::mark_keys) the number of its keys, whether it has `SESSION`,
    /// the size of its `semaphore`, and its date.
    fn token_bytes_for(
        &self,
        keys: usize,
        is_session: bool,
        semaphore: Option<Permits>,
        unix_time: Option<Duration>,
    ) -> [u8; TOKEN_RANDOM_BYTES] {
        let mut bytes = [0; TOKEN_RANDOM_BYTES];
        self.fill(&mut bytes);
        Token::mark_keys(&mut bytes, keys);
        Token::mark_session(&mut bytes, is_session);
        if let Some(size) = semaphore {
            Token::mark_size(&mut bytes, size);
        }
        if let Some(time) = unix_time {
            date::mark(&mut bytes, time);
        }
        let checksum = token_checksum(&bytes);
        bytes[TOKEN_RANDOM_BYTES - checksum.len()..].copy_from_slice(&checksum);
        bytes
    }

    /// A random number for jitter.
    fn jitter(&self) -> u64 {
        let mut bytes = [0; 8];
        self.fill(&mut bytes);
        u64::from_ne_bytes(bytes)
    }
}

/// Computes the checksum that forms the last four bytes of a lock token. In a refill, it distinguishes a token from an
/// application's SHA-1 digest of the same length.
///
/// This is a stored format, and the Lua script that writes the copies computes it too: hence a polynomial hash whose
/// products fit Lua's doubles. It covers bytes 1 to 15, as five words of three bytes.
pub fn token_checksum(token: &[u8; TOKEN_RANDOM_BYTES]) -> [u8; 4] {
    let words = token[1..16].as_chunks::<3>().0.iter().map(|word| u32::from_be_bytes([0, word[0], word[1], word[2]]));
    let hash = words.fold(1, |hash: u64, word| (hash * 1_000_003 + u64::from(word)) % 4_294_967_291);
    let [_, _, _, _, checksum @ ..] = hash.to_be_bytes();
    checksum
}

/// The operating system's CSPRNG, buffered so that one system call serves a batch of tokens.
#[derive(Debug, Clone, Copy)]
pub struct SystemEntropy;

impl Entropy for SystemEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        thread_local! { static POOL: RefCell<EntropyPool> = const { RefCell::new(EntropyPool::EMPTY) }; }
        POOL.with_borrow_mut(|pool| {
            bytes.chunks_mut(ENTROPY_POOL_BYTES).for_each(|bytes| pool.take(bytes, system_nanos()));
        });
    }
}

/// A buffer of prefetched random bytes, each of which is handed out once.
///
/// Clones of a running virtual machine have the same buffer, and a process cannot detect that it was cloned. So the
/// buffer expires after a millisecond, and until then the current time in nanoseconds is mixed into the output.
#[cfg_attr(test, derive(Clone))]
struct EntropyPool {
    bytes: [u8; ENTROPY_POOL_BYTES],
    used: usize,
    filled_at: u64,
}

impl EntropyPool {
    const EMPTY: Self = Self { bytes: [0; ENTROPY_POOL_BYTES], used: ENTROPY_POOL_BYTES, filled_at: 0 };

    #[inline]
    fn take(&mut self, bytes: &mut [u8], nanos: u64) {
        if self.used + bytes.len() > ENTROPY_POOL_BYTES || nanos.wrapping_sub(self.filled_at) >= ENTROPY_POOL_NANOS {
            // This fails only if the system has no random source at all, and a proxy without unguessable tokens must
            // not grant locks. `server` draws once at startup, so it fails before the first client connects.
            getrandom::fill(&mut self.bytes).expect("the operating system gives random bytes");
            self.used = 0;
            self.filled_at = nanos;
        }
        bytes.copy_from_slice(&self.bytes[self.used..][..bytes.len()]);
        self.used += bytes.len();
        // The clock's fastest bytes go where no mark of a token overwrites them.
        if let Some(word) = bytes.get_mut(3..).and_then(<[u8]>::first_chunk_mut) {
            *word = (u64::from_le_bytes(*word) ^ nanos).to_le_bytes();
        }
    }
}

#[cfg(test)]
mod tests;
