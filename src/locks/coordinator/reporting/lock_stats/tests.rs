use std::collections::HashSet;

use proptest::prelude::*;

use super::*;
use crate::lock::Owner;

fn second(seconds: u64) -> Moment {
    Moment::from_micros(seconds * 1_000_000)
}

fn name(name: &str) -> Resource {
    Resource::new(name, 100).expect("a short name")
}

/// Returns a token that differs from those with another `number` only in a few digits.
fn token(number: usize) -> Bytes {
    format!("{number:014x}{:026}", 0).into()
}

fn stats_of(patterns: &[&str]) -> LockStats {
    LockStats::new(&patterns.iter().map(ToString::to_string).collect::<Vec<_>>())
}

/// Returns the number of samples in a histogram, and their sum in seconds.
fn samples(histogram: &Histogram) -> (u64, f64) {
    let buckets = histogram.buckets();
    (buckets.counts.iter().map(|(_, count)| count).sum(), buckets.sum)
}

#[test]
fn a_lock_counts_under_the_first_matching_pattern() {
    let stats = stats_of(&["job:mail", "job:*"]);
    for (number, resource) in [name("job:mail"), name("job:a"), name("job:b").permit(3), name("x")].iter().enumerate() {
        stats.insert(resource, &token(number), second(1), second(31), &[]);
        stats.on_release(resource, &token(number), ReleaseVerdict::Released, second(3));
    }
    stats.on_refusal(&[name("job:a"), name("job:b"), name("x")]);
    let counted = |stats: &PatternStats| (stats.granted.value(), samples(&stats.hold), stats.refused.value());
    assert_eq!(stats.patterns.iter().map(counted).collect::<Vec<_>>(), [(1, (1, 2.0), 0), (2, (2, 4.0), 1)]);
}

#[test]
fn a_lock_expires_once_after_its_longest_extension() {
    let stats = stats_of(&["*"]);
    stats.insert(&name("a"), &token(1), second(1), second(10), &[]);
    stats.on_extension(b"a", &token(1), second(5), second(20));
    stats.on_extension(b"a", &token(1), second(6), second(12));
    assert_eq!(stats.collect(second(19))[0].1, HeldNow { count: 1, longest: Duration::from_secs(18) });
    assert_eq!(stats.collect(second(20))[0].1, HeldNow::default());
    stats.on_release(&name("a"), &token(1), ReleaseVerdict::NotHeld, second(21));
    // A late release shows the expiry even if no sweep came first.
    stats.insert(&name("a"), &token(2), second(30), second(40), &[]);
    stats.on_release(&name("a"), &token(2), ReleaseVerdict::NotHeld, second(41));
    let (all, _) = stats.collect(second(50))[0];
    assert_eq!((all.expired.value(), all.unmatched_releases.value(), samples(&all.hold).0), (2, 0, 0));
}

#[test]
fn a_take_over_continues_the_hold() {
    let stats = stats_of(&["*"]);
    stats.insert(&name("a"), &token(1), second(1), second(10), &[]);
    stats.insert(&name("a"), &token(2), second(5), second(15), &[token(1)]);
    stats.on_release(&name("a"), &token(2), ReleaseVerdict::Released, second(8));
    let (all, _) = stats.collect(second(50))[0];
    assert_eq!((all.expired.value(), all.unmatched_releases.value(), samples(&all.hold)), (0, 0, (1, 7.0)));
    // The earlier grant came from another proxy.
    stats.insert(&name("a"), &token(4), second(60), second(70), &[token(3)]);
    assert_eq!(all.unmatched_releases.value(), 1);
}

#[test]
fn a_lock_of_another_proxy_ages_from_its_first_extension_and_counts_nowhere_else() {
    let stats = stats_of(&["*"]);
    stats.on_extension(b"a", &token(1), second(5), second(20));
    stats.on_extension(b"b", &token(2), second(7), second(20));
    assert_eq!(stats.collect(second(19))[0].1, HeldNow { count: 0, longest: Duration::from_secs(14) });
    stats.on_release(&name("a"), &token(1), ReleaseVerdict::Released, second(19));
    let (all, held) = stats.collect(second(20))[0];
    assert_eq!((all.expired.value(), all.unmatched_releases.value(), held), (0, 1, HeldNow::default()));
}

#[test]
fn the_records_of_a_job_are_not_measured() {
    let stats = stats_of(&["*"]);
    for key in ["job", "job#done", "job#last"] {
        stats.insert(&name(key), &token(1), second(1), second(10), &[]);
    }
    assert_eq!(stats.collect(second(2))[0].1.count, 1);
}

#[test]
fn the_table_is_bounded_and_recovers_without_a_scrape() {
    let (stats, resource) = (stats_of(&["*"]), name("a"));
    let total = TRACKED_LOCKS + TRACKED_LOCKS / 5;
    (0..total).for_each(|number| stats.insert(&resource, &token(number), second(1), second(10), &[]));
    let (all, held) = stats.collect(second(1))[0];
    assert_eq!((held.count, all.untracked.value()), (TRACKED_LOCKS as u64, (total - TRACKED_LOCKS) as u64));
    stats.insert(&resource, &token(total), second(11), second(20), &[]);
    assert_eq!(all.untracked.value(), (total - TRACKED_LOCKS) as u64);
    assert_eq!(stats.collect(second(12))[0].1, HeldNow { count: 1, longest: Duration::from_secs(1) });
}

#[test]
fn all_records_of_an_adopted_grant_have_one_key() {
    let taken = Token::sign(Some(&Owner::of_value("value").expect("short")), [7; 20]);
    let record = crate::lock::AdoptedRecord::of_token(&taken).expect("a record");
    assert_eq!(key_of(b"a", taken.as_bytes()), key_of(b"a", record.written(b"other value", 5).as_bytes()));
}

proptest! {
    #[test]
    fn distinct_names_have_distinct_keys(names in prop::collection::hash_set("[ab\\x00]{0,20}", 0..200)) {
        let keys: HashSet<u64> = names.iter().map(|name| key_of(name.as_bytes(), &token(1))).collect();
        prop_assert_eq!(keys.len(), names.len());
    }
}
