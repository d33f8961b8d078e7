use super::*;

#[test]
fn ports_are_distinct_and_below_the_ephemeral_range() {
    let (one, other) = (free_port(), free_port());
    assert_ne!(one, other);
    assert!((LOWEST..highest()).contains(&one) && (LOWEST..highest()).contains(&other));
}

#[test]
fn dropped_listener_refuses_although_a_child_has_inherited_it() {
    let port = free_port();
    let listener = Listener::bind(port).expect("it is free");
    let _inherited = listener.try_clone().expect("a descriptor");
    drop(listener);
    let error = std::net::TcpStream::connect((Ipv4Addr::LOCALHOST, port)).expect_err("refused");
    assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
}
