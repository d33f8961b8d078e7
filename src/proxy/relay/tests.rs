//! Tests of opening connections, against a scripted server.

mod learned;

use bytes::Bytes;
use redlock_resp::Version;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;
use crate::config::{Address, Secret};

async fn listener() -> (TcpListener, u16) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let port = listener.local_addr().expect("bound").port();
    (listener, port)
}

pub(crate) fn upstreams(port: u16, password: Option<&str>, database: u32) -> Arc<Upstreams> {
    let upstream = Upstream::Server(Endpoint {
        address: Address::Tcp { host: "127.0.0.1".into(), port },
        user: password.map(|_| "me".to_owned()),
        password: password.map(|password| Secret::new(password.to_owned())),
        database,
        tls: None,
        name: None,
    });
    Arc::new(Upstreams {
        chosen: Chosen::new(&upstream),
        has_password: password.is_some(),
        known_login: KnownLogin::default(),
        has_untrusted_clients: false.into(),
        last_auth_probe: tokio::sync::Mutex::default(),
        upstream,
        attachments: Arc::default(),
        is_sharing: false,
        pools: Pools::new(&Arc::default()),
        logins: Logins::default(),
        moves: Moves::default(),
        restart_check: ().into(),
        replicas: None,
        learned: LearnedCommands::default(),
        probe_interval: Duration::from_secs(1),
        tcp: Tcp {
            keepalive_idle: Duration::from_secs(10),
            keepalive_interval: Duration::from_secs(5),
            keepalive_probes: 3,
            user_timeout: None,
        },
        connect_timeout: Duration::from_secs(60),
        answer_timeout: Duration::from_millis(200),
        when_down: UpstreamDown::Close,
        reply_nesting: 16,
        health: UpstreamHealth::default(),
        needs_own_password: false.into(),
        cluster_check: None,
        hang_check: None,
        has_unshadowed_keys: false,
        relays_holders_passwords: false.into(),
        own_addresses: OnceLock::new(),
        sentinel_failures: FailureLog::default(),
        clock: Clock::System,
        entropy: Arc::new(SystemEntropy),
        counters: Arc::default(),
    })
}

/// Accepts one connection, asserts that it sends `expected`, and replies with `answer`.
async fn serve(listener: &TcpListener, expected: &str, answer: &str) -> tokio::net::TcpStream {
    let (mut stream, _) = listener.accept().await.expect("a connection");
    let mut read = vec![0; expected.len()];
    stream.read_exact(&mut read).await.expect("the initial bytes");
    assert_eq!(String::from_utf8_lossy(&read), expected);
    stream.write_all(answer.as_bytes()).await.expect("the connection is open");
    stream
}

fn request(words: &[&str]) -> String {
    let words: Vec<String> = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    format!("*{}\r\n{}", words.len(), words.concat())
}

#[tokio::test]
async fn connection_setup_follows_the_credentials() {
    let (listener, port) = listener().await;
    let upstreams = upstreams(port, Some("secret"), 3);
    let library = ["library".into(), Bytes::new()];
    let options =
        ConnectOptions { version: Version::Resp3, name: "name".into(), library, probe: true, ..Default::default() };
    let script = [
        request(&["AUTH", "me", "secret"]),
        request(&["HELLO", "3"]),
        request(&["SELECT", "3"]),
        request(&["CLIENT", "SETNAME", "name"]),
    ];
    let server = async {
        let answer = "+OK\r\n%1\r\n$5\r\nproto\r\n:3\r\n>1\r\n+push\r\n+OK\r\n+OK\r\n";
        let mut stream = serve(&listener, &script.concat(), answer).await;
        let library = request(&["CLIENT", "SETINFO", "LIB-NAME", "library"]);
        let mut read = vec![0; library.len()];
        stream.read_exact(&mut read).await.expect("the library");
        assert_eq!(String::from_utf8_lossy(&read), library);
        // Not every server supports SETINFO, so this error must not fail the handshake.
        stream.write_all(b"-ERR unknown subcommand 'SETINFO'\r\n").await.expect("the connection is open");
        let probe = request(&["ECHO", "redlock-proxy"]);
        let mut read = vec![0; probe.len()];
        stream.read_exact(&mut read).await.expect("the probe");
        assert_eq!(String::from_utf8_lossy(&read), probe);
        stream.write_all(b"$13\r\nredlock-proxy\r\n").await.expect("the connection is open");
        stream
    };
    let (opened, _stream) = tokio::join!(Arc::clone(&upstreams).open(options), server);
    assert!(opened.expect("a connection").is_authenticated);
    // A reply after the configured password does not show whether the server requires one.
    assert_eq!((upstreams.state(), upstreams.auth_requirement()), (UpstreamState::Up, AuthRequirement::Unknown));
    assert_eq!(upstreams.counters.relay_connections.value(), 1);
}

#[tokio::test]
async fn refused_credentials_show_the_servers_error() {
    let (listener, port) = listener().await;
    let upstreams = upstreams(port, Some("wrong"), 0);
    let login = request(&["AUTH", "me", "wrong"]);
    let server = serve(&listener, &login, "-WRONGPASS invalid username-password pair\r\n");
    let (opened, _stream) = tokio::join!(Arc::clone(&upstreams).open(ConnectOptions::default()), server);
    let error = opened.expect_err("a refusal");
    assert!(error.is_rejection());
    assert_eq!(error.to_string(), format!("UPSTREAMDOWN 127.0.0.1:{port}: WRONGPASS invalid username-password pair"));
    assert_eq!((upstreams.state(), upstreams.auth_requirement()), (UpstreamState::Down, AuthRequirement::Unknown));
}

#[tokio::test]
async fn refused_connections_fail_immediately_each_time() {
    let port = support::free_port();
    let upstreams = upstreams(port, None, 0);
    for _ in 0..2 {
        let error = Arc::clone(&upstreams).open(ConnectOptions::default()).await.expect_err("the port is closed");
        assert_eq!(error.to_string(), format!("UPSTREAMDOWN 127.0.0.1:{port}: connection refused"));
    }
    assert_eq!(upstreams.counters.relay_connect_failures.value(), 2);
}

#[tokio::test]
async fn silent_upstream_delays_one_lock_command_only() {
    let (listener, port) = listener().await;
    let upstreams = upstreams(port, None, 0);
    let options = ConnectOptions { probe: true, ..ConnectOptions::default() };
    let silent = format!("UPSTREAMDOWN 127.0.0.1:{port}: timed out after 200 ms");
    let error = Arc::clone(&upstreams).open(options.clone()).await.expect_err("no answer");
    assert_eq!(error.to_string(), silent);
    let _connection = listener.accept().await.expect("the connection that timed out");
    let error = Arc::clone(&upstreams).open(options).await.expect_err("the recent timeout is reused");
    assert_eq!(error.to_string(), silent);
    let further = tokio::time::timeout(Duration::from_millis(1), listener.accept()).await;
    assert!(further.is_err(), "no second connection is attempted");
}

#[tokio::test]
async fn slow_upstream_is_awaited_beyond_the_time_outs() {
    let (listener, port) = listener().await;
    let mut upstreams = upstreams(port, Some("secret"), 0);
    let times = Arc::get_mut(&mut upstreams).expect("no other reference exists");
    (times.connect_timeout, times.answer_timeout) = (Duration::from_millis(100), Duration::from_millis(1));
    let login = request(&["AUTH", "me", "secret"]);
    let server = async {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        sleep(Duration::from_millis(300)).await;
        let mut read = vec![0; login.len()];
        stream.read_exact(&mut read).await.expect("the credentials");
        stream.write_all(b"+OK\r\n").await.expect("the proxy is still connected");
        stream
    };
    let (opened, _stream) = tokio::join!(Arc::clone(&upstreams).open(ConnectOptions::default()), server);
    opened.expect("a connection");
}

#[tokio::test]
async fn connecting_ends_after_connect_timeout() {
    // Once the listen backlog is full, the kernel ignores further connection attempts.
    let address = "127.0.0.1:0".parse().expect("an address");
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    socket.bind(address).expect("a free port");
    let listener = socket.listen(0).expect("it can listen");
    let port = listener.local_addr().expect("bound").port();
    let mut upstreams = upstreams(port, None, 0);
    Arc::get_mut(&mut upstreams).expect("no other reference exists").connect_timeout = Duration::from_millis(100);
    let mut kept = Vec::new();
    let error = loop {
        match Arc::clone(&upstreams).open(ConnectOptions::default()).await {
            Ok(opened) => kept.push(opened),
            Err(error) => break error,
        }
        assert!(kept.len() < 16, "the listen backlog never filled up");
    };
    assert_eq!(error.to_string(), format!("UPSTREAMDOWN 127.0.0.1:{port}: timed out after 100 ms"));
}

#[tokio::test]
async fn refused_probe_shows_that_a_password_is_needed() {
    let (listener, port) = listener().await;
    let upstreams = upstreams(port, None, 0);
    let echo = request(&["ECHO", "redlock-proxy"]);
    let options = ConnectOptions { probe: true, ..ConnectOptions::default() };
    let noauth = "-NOAUTH Authentication required.\r\n";
    let (opened, _stream) = tokio::join!(Arc::clone(&upstreams).open(options), serve(&listener, &echo, noauth));
    assert!(!opened.expect("a connection").is_authenticated);
    assert_eq!(upstreams.auth_requirement(), AuthRequirement::Unknown);
    let ((server, check), _stream) = tokio::join!(upstreams.find(), serve(&listener, &echo, noauth));
    assert_eq!(server, upstreams.chosen.borrow().server().cloned());
    assert_eq!(
        check,
        Ok(selection::ServerHealth {
            auth: AuthRequirement::Password,
            anonymous: AuthRequirement::Password,
            role: Err("demands a password".to_owned())
        })
    );
}

/// A connection loss during a health check or shortly after it must trigger another check. No task is waiting for the
/// notification at that time, so it must be stored.
#[tokio::test(start_paused = true)]
async fn loss_during_a_health_check_triggers_another() {
    let upstreams = upstreams(1, None, 0);
    upstreams.on_connection_lost();
    timeout(UPSTREAM_CHECK_INTERVAL, upstreams.wait_for_check_trigger()).await.expect("a check is triggered");
    timeout(UPSTREAM_CHECK_INTERVAL, upstreams.wait_for_check_trigger())
        .await
        .expect_err("only one check is triggered");
}

#[tokio::test]
async fn fast_failure_is_not_shared_with_a_caller_without_timeout() {
    let (_silent, port) = listener().await;
    let upstreams = upstreams(port, None, 0);
    let with_probe = Arc::clone(&upstreams).share(ConnectOptions { probe: true, ..ConnectOptions::default() });
    let without_probe = Arc::clone(&upstreams).share(ConnectOptions { probe: false, ..ConnectOptions::default() });
    let (fail_fast, waiting) = tokio::join!(biased; with_probe, without_probe);
    assert_eq!(fail_fast.err(), Some(upstreams.timeout_error()));
    assert_eq!(waiting.err(), None);
}
