//! TLS from the proxy to its primaries and its upstream.

use support::{Authority, ByteClient, Kind, Proxy, Sentinel, TlsPort, Value, eventually, shared, unique_key};

use super::{PASSWORD, address, local, server, three};
use crate::common::texts::{logged, reason};
use crate::common::{LONGEST_TTL, PROXY, granted, patient, reasons, start, voters};

#[tokio::test]
async fn locks_and_data_reach_servers_that_require_mutual_tls() {
    let authority = Authority::new();
    let tls = TlsPort::new(&authority, local(&authority, "server")).wants_certificate();
    let (primaries, upstream) = (three(&tls).await, server(tls).await);
    let own = local(&authority, "proxy");
    let options = format!("ca_file={}&cert_file={}&key_file={}", authority.ca_file(), own.cert_file, own.key_file);
    let addresses = primaries.each_ref().map(|server| address(server, &options));
    let proxy =
        start(patient(addresses).set("upstream", address(&upstream, &options)).upstream_password(PASSWORD)).await;

    let (key, mut client) = (unique_key("tls"), proxy.connect().await);
    let lock = granted(&client.call(&["RLOCK", &key, LONGEST_TTL]).await);
    let value = "a value of some size ".repeat(100_000);
    assert_eq!(client.call(&["SET", "data", &value]).await, Value::ok());
    assert_eq!(client.call(&["GET", "data"]).await, Value::bulk(&value));
    assert_eq!(upstream.get("data").await, Some(value));
    assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
    // Each client has its own upstream connection, which could present the ticket of an earlier one.
    for count in 1..=30 {
        assert_eq!(proxy.command(&["INCR", "clients"]).await, Value::Integer(count));
    }
}

#[tokio::test]
async fn certificate_for_the_upstream_serves_no_anonymous_client() {
    let authority = Authority::new();
    let upstream = server(TlsPort::new(&authority, local(&authority, "server")).wants_certificate()).await;
    assert_eq!(upstream.command(&["ACL", "SETUSER", "default", "nopass"]).await, Value::ok());
    let own = local(&authority, "proxy");
    let files = format!("ca_file={}&cert_file={}&key_file={}", authority.ca_file(), own.cert_file, own.key_file);
    let options = patient::<&str>([]).set("upstream", format!("rediss://{}?{files}", upstream.tls_address()));

    for (key, value) in [("auth.allow_anonymous", "true"), ("auth.password", "own")] {
        let proxy = Proxy::start(PROXY, options.clone().set(key, value)).await;
        let mut client = ByteClient::connect(proxy.address()).await;
        if key == "auth.password" {
            assert_eq!(client.call(&["AUTH", value]).await, Value::ok());
        }
        assert_eq!(client.call(&["SET", "data", "private"]).await, Value::ok());
    }

    let proxy = Proxy::start(PROXY, options.refuses_anonymous()).await;
    proxy.wait_for_log(logged::UPSTREAM_REACHABLE).await;
    let reply = proxy.command(&["GET", "data"]).await;
    assert!(reply.is_error_with("DENIED") && format!("{reply:?}").contains("auth.allow_anonymous"), "{reply:?}");
}

#[tokio::test]
async fn sentinel_and_its_primary_are_reached_over_tls() {
    let authority = Authority::new();
    let upstream = server(TlsPort::new(&authority, local(&authority, "server"))).await;
    let sentinel = Sentinel::start("data", &upstream, None).await;
    let ca = authority.ca_file();
    let text = format!(
        "upstream:
  sentinels: ['rediss://{}?ca_file={ca}']
  service: data
  password: {PASSWORD}
  tls: {{ca_file: {ca}}}
",
        sentinel.address()
    );
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("redlock.yaml");
    std::fs::write(&file, text).expect("the write succeeds");
    let options = patient(shared(Kind::any(), 3).await.addresses()).upstream_password(PASSWORD);
    let proxy = start(options.argument("--config").argument(file.display().to_string())).await;
    let is_up = async || proxy.info("upstream").await.as_deref() == Some("up");
    eventually(is_up, "the upstream to be found").await;
    assert_eq!(proxy.command(&["SET", "where", "here"]).await, Value::ok());
    assert_eq!(upstream.get("where").await.as_deref(), Some("here"));
}

#[tokio::test]
async fn each_certificate_problem_has_its_own_reason() {
    let (authority, stranger, successor) = (Authority::new(), Authority::named("A stranger"), Authority::new());
    let right = TlsPort::new(&authority, local(&authority, "right"));
    let expired = server(TlsPort::new(&authority, authority.issue_until("expired", &["127.0.0.1"], 2020))).await;
    let other_name = server(TlsPort::new(&authority, authority.issue("other", &["redis.example"]))).await;
    let unknown = server(TlsPort::new(&stranger, local(&stranger, "unknown"))).await;
    let renewed = server(TlsPort::new(&successor, local(&successor, "renewed"))).await;
    let strict = server(right.clone().wants_certificate()).await;
    let good = server(right).await;
    let options = format!("ca_file={}", authority.ca_file());
    let mut addresses =
        [&expired, &other_name, &unknown, &renewed, &strict].map(|server| address(server, &options)).to_vec();
    // The server's plaintext port.
    addresses.push(format!("rediss://{}?{options}", good.address()));
    let proxy = Proxy::start(PROXY, patient(addresses)).await;
    voters(&proxy, 0).await;
    let (_, reasons) = reasons(&proxy.command(&["RLOCK", "job", "30000"]).await);
    let expected = [
        "its certificate expired",
        "its certificate is for redis.example, not for 127.0.0.1: see server_name",
        "its certificate was issued by an unknown authority: set ca_file to that CA's certificate",
        "its certificate was issued by another authority with the same name: is ca_file the current one?",
        "requires a client certificate: set cert_file and key_file",
        // A plaintext server replies only if the TLS handshake happens to contain a newline.
        if reasons[5].1.starts_with("speaks") {
            "speaks no TLS: write redis://"
        } else if good.kind() == Kind::Dragonfly && reasons[5].1.starts_with("it closed") {
            "it closed the connection in the handshake: it is at maxclients, or does not use TLS"
        } else {
            "TLS handshake timed out: if the server does not use TLS, write redis://"
        },
    ];
    for ((_, reason), expected) in reasons.iter().zip(expected) {
        assert!(reason.starts_with(expected), "{reason}, not {expected}");
    }
    assert_eq!(reasons.len(), expected.len());
}

#[tokio::test]
async fn a_full_primary_is_not_taken_for_one_without_tls() {
    let authority = Authority::new();
    let full = server(TlsPort::new(&authority, local(&authority, "server"))).await;
    // Dragonfly has a separate limit for each port.
    let _at_tls_port = ByteClient::connect(full.tls_address()).await;
    let mut occupant = full.connect().await;
    assert_eq!(occupant.call(&["CONFIG", "SET", "maxclients", "1"]).await, Value::ok());

    let proxy = Proxy::start(PROXY, patient([address(&full, &format!("ca_file={}", authority.ca_file()))])).await;
    let (_, reasons) = reasons(&proxy.command(&["RLOCK", "job", "30000", "WAIT", "500"]).await);
    let reason = &reasons[0].1;
    assert!(reason.contains("maxclients") || reason.contains(reason::TOO_MANY_CLIENTS), "{reason}");
    assert!(!proxy.log().contains(reason::USE_PLAINTEXT), "{}", proxy.log());

    assert_eq!(occupant.call(&["CONFIG", "SET", "maxclients", "100"]).await, Value::ok());
    voters(&proxy, 1).await;
}
