//! The allocations of the usual lock code. The proxy reads it once for each request, and evaluates it up to three times.

use std::collections::HashMap;

use bytes::Bytes;
use redlock_adopt::{Adopt, HeldKey, ScriptTexts};

#[global_allocator]
static ALLOCATOR: dhat::Alloc = dhat::Alloc;

const TAKE: &[&str] = &["SET", "lock:a", "me", "NX", "PX", "30000"];
const RELEASE: &[&str] =
    &["EVAL", "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1]) or 0", "1", "lock:a", "me"];

/// Returns the allocations of one run, rounded down: the first run fills caches, and the harness's thread allocates too.
fn allocations<T>(mut run: impl FnMut() -> T) -> u64 {
    const RUNS: u64 = 1_000;

    let before = dhat::HeapStats::get().total_blocks;
    (0..RUNS).for_each(|_| drop(std::hint::black_box(run())));
    (dhat::HeapStats::get().total_blocks - before) / RUNS
}

/// All checks are in one test, because the allocations of a concurrent one would be counted too.
#[test]
fn lock_code_allocates_within_limits() {
    let _profiler = dhat::Profiler::builder().testing().build();
    let adopt = Adopt::new(vec!["lock:*".to_owned()], HashMap::new()).expect("a pattern");
    let texts = ScriptTexts::default();
    let held = HeldKey::by_value("me".into(), 1_000);

    for (words, state, to_read, to_evaluate) in [(TAKE, None, 5, 1), (RELEASE, Some(&held), 6, 11)] {
        let request: Vec<Bytes> = words.iter().map(|word| Bytes::from(*word)).collect();
        let read = || adopt.read(&request, 100, &texts).expect("lock code");
        let code = read();
        let evaluate = || code.evaluate(state, Some(0)).expect("supported");

        let counted = (allocations(read), allocations(evaluate));
        assert!(counted.0 <= to_read && counted.1 <= to_evaluate, "{}: {counted:?}", words[0]);
    }
}
