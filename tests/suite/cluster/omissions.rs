//! Nodes withhold parts of their replies to `CLUSTER`.

use support::{Censor, Cluster, Kind, Omission, Proxy, ProxyOptions};

use super::{DAY, SLOTS, hold, key_in, masters, options};
use crate::common::{PROXY, counted, start};

fn censored(cluster: &Cluster, omissions: &[Omission]) -> (Vec<Censor>, ProxyOptions) {
    let censors: Vec<_> = (0..3).map(|node| Censor::start(cluster.address(node), omissions)).collect();
    let route = |node: usize| format!("'{}': '{}'", cluster.address(node), censors[node].address());
    let map = format!("{{{}}}", [0, 1, 2].map(route).join(", "));
    let options = options([censors[0].address()]).set("cluster_address_map", map);
    (censors, options)
}

#[tokio::test]
async fn no_slot_votes_without_a_slot_map() {
    let cluster = masters(Kind::any(), 3).await;
    for omission in [Omission::denied("CLUSTER SLOTS"), Omission::Reply("CLUSTER SLOTS", "*0\r\n")] {
        let (_censors, options) = censored(&cluster, &[omission]);
        let reply = Proxy::start(PROXY, options).await.command(&["RLOCK", "job", DAY]).await;
        assert!(reply.is_error_with("NOQUORUM") && reply.text().contains("no node reports"), "{reply:?}");
    }
}

#[tokio::test]
async fn a_slot_is_refilled_whatever_else_is_withheld() {
    let table: [&[Omission]; 3] = [
        &[Omission::Reply("CLUSTER GETKEYSINSLOT", "*0\r\n")],
        &[Omission::denied("CLUSTER GETKEYSINSLOT"), Omission::denied("CLUSTER INFO")],
        &[Omission::Absent("cluster_state"), Omission::Absent("cluster_current_epoch")],
    ];
    let mut cluster = masters(Kind::any(), 3).await;
    for (index, omissions) in table.into_iter().enumerate() {
        let (_censors, options) = censored(&cluster, omissions);
        let (proxy, name) = (start(options).await, format!("job:{index}"));
        let lock = hold(&proxy, &name).await;
        cluster[0].flushall().await;
        counted(&proxy, "refills", 1).await;
        assert_eq!(cluster[0].get(key_in(SLOTS[0], &name)).await, Some(lock.token), "{omissions:?}");
    }
}
