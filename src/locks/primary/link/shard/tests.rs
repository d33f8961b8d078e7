use super::*;

#[test]
fn keys_are_on_the_threads_that_dragonfly_reports() {
    // From `DEBUG OBJECT` on Dragonfly 1.40.1 with four threads.
    for (key, thread) in [("a", 3), ("b", 0), ("c", 1), ("job:1", 3), ("job:2", 3), ("exports", 0)] {
        let (prefix, name) = key.as_bytes().split_at(key.len() / 2);
        assert_eq!(shard_of(&[prefix, name], 4), thread, "{key}");
    }
}
