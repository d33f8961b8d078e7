//! Clients that hit a read timeout, reconnect and retry. With OWNER they keep their position in the queue.

use support::{ByteClient, Kind, Value, shared, unique_key};

use super::{Held, LONG, Pair, Watch, queued, release};
use crate::common::texts::error;
use crate::common::{LONGEST_TTL, granted, patient, start};

#[apply(simulated)]
async fn the_order_is_kept_over_reconnects() {
    for &kind in Kind::all() {
        let pair = Pair::start(kind).await;
        let Held { mut watch, key, mut holder, lock } = pair.held("back").await;
        let owners = ["one", "two", "three"];
        let mut clients = Vec::new();
        for (waiters_ahead, owner) in (0..).zip(owners) {
            clients.push(queued(&pair.proxies[0], &mut watch, waiters_ahead, &key, &["OWNER", owner]).await);
        }
        // A waiter without OWNER stays behind all of them, however often they reconnect.
        let mut nameless = queued(&pair.proxies[0], &mut watch, 3, &key, &[]).await;
        for (client, owner) in [(2, "three"), (0, "one"), (1, "two"), (0, "one")] {
            clients.remove(client);
            watch.until("waiters", 3).await;
            clients.insert(client, queued(&pair.proxies[0], &mut watch, 3, &key, &["OWNER", owner]).await);
        }
        release(&mut holder, &key, &lock).await;
        for client in &mut clients {
            let lock = granted(&client.read_reply().await);
            release(client, &key, &lock).await;
        }
        granted(&nameless.read_reply().await);
    }
}

#[apply(simulated)]
async fn next_waiter_is_served_while_a_client_is_disconnected() {
    for &kind in Kind::all() {
        let pair = Pair::start(kind).await;
        let Held { mut watch, key, mut holder, lock } = pair.held("away").await;
        let away = queued(&pair.proxies[0], &mut watch, 0, &key, &["OWNER", "me"]).await;
        let mut second = queued(&pair.proxies[0], &mut watch, 1, &key, &[]).await;
        let mut third = queued(&pair.proxies[0], &mut watch, 2, &key, &[]).await;
        drop(away);
        watch.until("waiters", 2).await;
        release(&mut holder, &key, &lock).await;
        let lock = granted(&second.read_reply().await);
        let mut back = queued(&pair.proxies[0], &mut watch, 1, &key, &["OWNER", "me"]).await;
        release(&mut second, &key, &lock).await;
        let lock = granted(&back.read_reply().await);
        // Once served, the owner has no saved position, and would start at the back of the queue.
        release(&mut back, &key, &lock).await;
        granted(&third.read_reply().await);
    }
}

#[apply(simulated)]
async fn rmlock_waiter_keeps_its_position_too() {
    let pair = Pair::start(Kind::any()).await;
    let Held { mut watch, key, mut holder, lock } = pair.held("several").await;
    let other = unique_key("several");
    let ask = ["RMLOCK", "2", &other, &key, LONGEST_TTL, "WAIT", LONG, "OWNER", "me"];
    let mut client = pair.proxies[0].connect().await;
    client.send(&ask).await;
    watch.until("waiters", 1).await;
    let mut waiters_ahead = queued(&pair.proxies[0], &mut watch, 1, &key, &[]).await;
    drop(client);
    watch.until("waiters", 1).await;
    let mut client = pair.proxies[0].connect().await;
    client.send(&ask).await;
    watch.until("waiters", 2).await;
    release(&mut holder, &key, &lock).await;
    let lock = granted(&client.read_reply().await);
    assert_eq!(client.call(&["RMUNLOCK", "2", &other, &key, &lock.token]).await, Value::Integer(2));
    granted(&waiters_ahead.read_reply().await);
}

/// A disconnected waiter does not count towards the maximum number of waiters, and may be rejected by that limit when
/// it reconnects.
#[apply(simulated)]
async fn returning_waiter_is_subject_to_the_waiter_limit() {
    let fleet = shared(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses()).set("limits.waiters", 2)).await;
    let mut watch = Watch::on(&proxy).await;
    let key = unique_key("room");
    let mut holder = proxy.connect().await;
    let lock = granted(&holder.call(&["RLOCK", &key, LONGEST_TTL]).await);
    let ask = ["RLOCK", &key, LONGEST_TTL, "WAIT", LONG, "OWNER", "me"];
    let away: ByteClient = queued(&proxy, &mut watch, 0, &key, &["OWNER", "me"]).await;
    let mut second = queued(&proxy, &mut watch, 1, &key, &[]).await;
    drop(away);
    watch.until("waiters", 1).await;
    let third = queued(&proxy, &mut watch, 1, &key, &[]).await;
    let mut client = proxy.connect().await;
    assert_eq!(client.call(&ask).await, Value::error(error::MAX_WAITERS));
    drop(third);
    watch.until("waiters", 1).await;
    client.send(&ask).await;
    watch.until("waiters", 2).await;
    release(&mut holder, &key, &lock).await;
    let lock = granted(&client.read_reply().await);
    release(&mut client, &key, &lock).await;
    granted(&second.read_reply().await);
}
