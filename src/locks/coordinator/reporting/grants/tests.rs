//! The table's size and expiry.

use super::*;
use crate::coordinator::Identity;

#[derive(Debug)]
struct Client;

impl Identify for Client {
    fn identity(&self) -> Identity {
        Identity::default()
    }
}

fn grant(granted_at: Option<Moment>) -> KnownGrant {
    KnownGrant { granted_at, client: Arc::new(Client) }
}

#[test]
fn grants_are_bounded_and_kept_while_they_are_renewed() {
    let (grants, at) = (Grants::default(), Moment::from_micros);
    let plain = format!("{:040}", 0).into_bytes();
    let owned = format!("owner:{:040}", 1).into_bytes();
    let count = || grants.shards.iter().map(|shard| shard.lock().len()).sum::<usize>();
    for (token, limit) in [(&plain, UNOWNED_GRANTS), (&owned, REMEMBERED_GRANTS)] {
        for key in 0..REMEMBERED_GRANTS * 3 / 2 {
            grants.insert(key.to_string().as_bytes(), token, grant(Some(at(1))), at(10));
        }
        assert_eq!(count(), limit);
    }

    grants.extend(b"0", &plain, at(20));
    grants.extend(b"0", &plain, at(5));
    grants.sweep(at(10));
    grants.insert(b"0", &plain, grant(None), at(30));
    assert_eq!((count(), grants.find(grant_id(b"0", &plain)).and_then(|grant| grant.granted_at)), (1, Some(at(1))));

    grants.remove(b"0", &plain);
    assert_eq!(count(), 0);
}
