mod local_primary;
mod program;

use super::*;

fn tcp(host: &str, port: u16) -> Address {
    Address::Tcp { host: host.into(), port }
}

#[test]
fn the_command_to_try_reaches_the_address() {
    for (address, command) in [
        (tcp("127.0.0.1", 6380), "redis-cli -p 6380"),
        (tcp("0.0.0.0", 6379), "redis-cli -p 6379"),
        (tcp("::1", 6379), "redis-cli -h ::1 -p 6379"),
        (tcp("10.0.0.2", 7000), "redis-cli -h 10.0.0.2 -p 7000"),
        (Address::Unix("/run/redlock.sock".into()), "redis-cli -s /run/redlock.sock"),
    ] {
        assert_eq!(redis_cli(&address), command);
    }
}

#[test]
fn description_lists_addresses_and_a_command_to_try() {
    let program = Program { path: "/usr/bin/valkey-server".into(), kind: ServerKind::Valkey, version: "9.1.2".into() };
    let local = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let addresses = Addresses { upstream: local(7003), primaries: vec![local(7001), local(7002)] };
    let page = tcp("127.0.0.1", 9379);
    let text = description(&program, &addresses, Path::new("/folder"), &[tcp("127.0.0.1", 6379)], Some(&page));
    assert_eq!(
        text,
        "Valkey 9.1.2 (/usr/bin/valkey-server)\n\
         \x20 primary 1  127.0.0.1:7001\n\
         \x20 primary 2  127.0.0.1:7002\n\
         \x20 upstream   127.0.0.1:7003\n\
         \x20 folder     /folder (the servers' logs; removed at the end)\n\
         \x20 listening  127.0.0.1:6379\n\
         \x20 status     http://127.0.0.1:9379/\n\
         \n\
         try: redis-cli -p 6379 RLOCK job 30000\n"
    );
}

#[test]
fn environment_overrides_the_log_level_and_the_page() {
    let keys = |settings: Vec<(String, String)>| settings.into_iter().map(|(key, _)| key).collect::<Vec<_>>();
    assert_eq!(keys(settings(0, |_| false)), ["log.level", "limits.connections", "admin.listen", "new_set"]);
    let is_set = |variable: &str| variable.ends_with("LOG__LEVEL") || variable.ends_with("ADMIN__LISTEN");
    assert_eq!(keys(settings(0, is_set)), ["limits.connections", "new_set"]);
}

#[test]
fn a_taken_port_is_skipped() {
    let is_chosen_once_closed = |_| {
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let port = taken.local_addr().expect("its address").port();
        let free = first_free(port).expect("one of a hundred is free");
        assert!(free > port);
        drop(taken);
        first_free(port) == Some(port)
    };
    // Retry, because another test may take the closed port immediately, or a child being spawned may still hold it
    // open.
    assert!((0..100).any(is_chosen_once_closed));
}

/// On macOS, only a connection reveals a server on all addresses. On Linux a bind does too, so look for the connection.
#[test]
fn a_port_is_checked_by_connecting_to_it() {
    let server = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    assert!(!is_free(server.local_addr().expect("its address")));

    server.set_nonblocking(true).expect("the socket is open");
    let has_connected = |_| {
        std::thread::sleep(std::time::Duration::from_millis(10));
        server.accept().is_ok()
    };
    assert!((0..100).any(has_connected));
}
