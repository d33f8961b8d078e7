use super::*;

#[test]
fn lowered_limit_admits_no_client_until_enough_have_left() {
    let permits = Arc::new(ConnectionPermits::new(2));
    let clients = [permits.take(), permits.take()];
    assert!(clients.iter().all(Option::is_some) && permits.take().is_none());
    permits.set_max(1);
    let [first, second] = clients;
    drop(first);
    assert!(permits.take().is_none());
    drop(second);
    assert!(permits.take().is_some());
}
