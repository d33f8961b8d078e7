//! The table's size and expiry.

use super::*;

#[test]
fn grants_are_bounded_and_kept_while_they_are_renewed() {
    let (grants, at) = (OwnedGrants::default(), Moment::from_micros);
    let token = format!("owner:{:040}", 0).into_bytes();
    let count = || grants.shards.iter().map(|shard| shard.lock().len()).sum::<usize>();
    for key in 0..OWNED_GRANTS * 5 / 4 {
        grants.insert(key.to_string().as_bytes(), &token, KnownGrant { granted_at: at(1), client: None }, at(10));
    }
    assert_eq!(count(), OWNED_GRANTS);
    grants.extend(b"0", &token, at(20));
    grants.extend(b"0", &token, at(5));
    grants.sweep(at(10));
    assert_eq!((count(), grants.find(grant_id(b"0", &token)).map(|grant| grant.granted_at)), (1, Some(at(1))));
    grants.remove(b"0", &token);
    assert_eq!(count(), 0);
}
