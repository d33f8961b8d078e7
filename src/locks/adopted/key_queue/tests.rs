use futures_util::FutureExt;

use super::*;

#[test]
fn a_key_has_a_mutex_only_while_it_is_in_use() {
    let (queues, [key, other]) = (KeyQueues::default(), ["a", "b"].map(|name| Resource::new(name, 1).unwrap()));
    let first = queues.try_lock(&key).expect("free");
    assert!(queues.try_lock(&key).is_none() && queues.try_lock(&other).is_some());
    let mut waiting = Box::pin(queues.lock(&key));
    assert!(waiting.as_mut().now_or_never().is_none());
    drop(first);
    assert!(queues.try_lock(&key).is_none(), "the waiter is next");
    drop(waiting);
    assert!(queues.0.is_empty());
}
