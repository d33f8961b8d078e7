mod bind;

use super::*;

#[test]
fn max_clients_is_capped_by_the_descriptor_limit() {
    // One descriptor per client, and three for each of the three links.
    assert_eq!(cap_by_descriptors(10_000, 1, 3, 1_024), 1_024 - 96 - 9);
    assert_eq!(cap_by_descriptors(10_000, 1, 3, 1_048_576), 10_000);
    assert_eq!(cap_by_descriptors(10_000, 1, 3, u64::MAX), 10_000);
    assert_eq!(cap_by_descriptors(10_000, 1, 3, 64), 1);
    // Two per client if there is an upstream.
    assert_eq!(cap_by_descriptors(10_000, 2, 3, 1_024), (1_024 - 96 - 9) / 2);
}
