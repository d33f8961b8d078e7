//! Tests of the formats that a member on a cluster stores.

use super::*;

/// The tags were computed with Python's `binascii.crc_hqx`.
#[test]
fn hash_tags_never_change() {
    assert_eq!([2730, 8192, 13653].map(hash_tag), ["{redlock:8942}", "{redlock:14280}", "{redlock:3016}"]);
}
