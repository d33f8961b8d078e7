//! A set that is founded again ignores the promises that its members made in the earlier set.

use support::{Fleet, Kind, Proxy};

use super::{apply, options, proxy};
use crate::common::{PROXY, voters};

const CHANGE: &str = "redlock-proxy:change";

/// Encodes a primary's Paxos acceptor state in which it has accepted `names` as the member list for this membership
/// generation.
fn accepted(generation: u64, mut names: Vec<String>) -> String {
    names.sort_by(|one, other| one.trim_start_matches('+').cmp(other.trim_start_matches('+')));
    format!("1 {generation} 5.00000000000000ab 5.00000000000000ab 1 {generation} {}", names.join(" "))
}

#[apply(simulated)]
async fn founding_deletes_earlier_promises() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    // Nothing in its content shows that this one is stale.
    let stale = accepted(2, fleet.addresses()[..2].to_vec());
    for server in fleet.iter() {
        server.command(&["SET", CHANGE, &stale]).await;
    }
    let _founder = proxy(&fleet, &[0, 1, 2]).await;
    assert_eq!(fleet.get(CHANGE).await, [None, None, None]);
}

#[tokio::test]
async fn apply_ignores_promises_from_an_earlier_founding() {
    let with_stale_promise = async |generation| {
        let fleet = Fleet::start(Kind::any(), 4).await;
        drop(proxy(&fleet, &[0, 1, 2]).await);
        let stale = accepted(generation, vec![fleet[0].address(), "gone:1".to_owned(), "+gone:2".to_owned()]);
        for server in fleet.iter().take(3) {
            server.command(&["SET", CHANGE, &stale]).await;
        }
        let all = Proxy::start(PROXY, options(&fleet, &[0, 1, 2, 3])).await;
        voters(&all, 3).await;
        let (code, text) = apply(&all).await;
        assert!(code == Some(0) && text.starts_with(&format!("+{}: ", fleet[3].address())), "{text}");
    };
    tokio::join!(with_stale_promise(2), with_stale_promise(3));
}
