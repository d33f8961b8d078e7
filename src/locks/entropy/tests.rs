use std::collections::HashSet;

use super::*;

fn token(pool: &mut EntropyPool, nanos: u64) -> [u8; TOKEN_RANDOM_BYTES] {
    let mut bytes = [0; TOKEN_RANDOM_BYTES];
    pool.take(&mut bytes, nanos);
    bytes
}

#[test]
fn checksum_is_a_stored_format() {
    let token = std::array::from_fn(|i| u8::try_from(i * 13).expect("small"));
    assert_eq!(u32::from_be_bytes(token_checksum(&token)), 3_230_794_845);
}

#[test]
fn random_bytes_do_not_repeat_while_the_clock_is_frozen() {
    let mut pool = EntropyPool::EMPTY;
    let bytes: Vec<u8> = (0..1_000).flat_map(|_| token(&mut pool, 0)).collect();
    assert_eq!(bytes.windows(10).collect::<HashSet<_>>().len(), bytes.windows(10).len());
}

#[test]
fn copies_of_a_machine_give_different_tokens() {
    let mut image = EntropyPool::EMPTY;
    token(&mut image, 5_000);
    let of_a_copy = |nanos| token(&mut image.clone(), nanos);
    // These bytes identify a grant.
    assert_ne!(of_a_copy(5_001)[3..7], of_a_copy(5_002)[3..7]);
    // Once the pool has expired, or the clock has gone back, the clones' tokens have nothing in common.
    for nanos in [5_000 + ENTROPY_POOL_NANOS, 4_999] {
        assert_ne!(of_a_copy(nanos)[..10], of_a_copy(nanos)[..10]);
    }
}
