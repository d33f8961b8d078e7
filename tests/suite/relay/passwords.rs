//! An upstream that requires authentication.

use support::servers::shared;
use support::{ByteClient, Kind, Proxy, Server, ServerOptions, Value, eventually, unique_key};

use super::{LONG, PROXY, granted, options, pipeline, proxy_before};
use crate::common::texts::error;
use crate::common::with_usage;

pub(super) const PASSWORD: &str = "secret";

pub(super) async fn guarded(kind: Kind) -> Server {
    Server::start(kind, ServerOptions { password: Some(PASSWORD.into()), ..ServerOptions::default() }).await
}

/// Acquires a lock, retrying until a quorum of primaries votes, and releases it.
pub(super) async fn may_lock(client: &mut ByteClient) {
    let job = unique_key("job");
    let mut reply = Value::Null;
    let votes = async || {
        reply = client.call(&["RLOCK", &job, LONG]).await;
        !reply.is_error_with("NOQUORUM")
    };
    eventually(votes, "a quorum that votes").await;
    let token = granted(&reply);
    assert_eq!(client.call(&["RUNLOCK", &job, &token]).await, Value::Integer(1));
}

/// Asserts that RLOCK fails with `error` and leaves no record on any primary.
pub(super) async fn may_not_lock(client: &mut ByteClient, kind: Kind, error: &str) {
    let job = unique_key("job");
    let reply = client.call(&["RLOCK", &job, LONG]).await;
    assert!(reply.is_error_with(error) && !reply.is_error_with("NOQUORUM"), "{reply:?} instead of {error}");
    assert_eq!(shared(kind, 3).await.holding(&job).await, 0);
}

#[tokio::test]
async fn no_lock_without_the_password_that_the_upstream_demands() {
    for &kind in Kind::all() {
        let upstream = guarded(kind).await;
        let proxy = proxy_before(kind, &upstream.address()).await;
        let mut client = proxy.connect().await;
        // RLOCK is the first command on this connection.
        may_not_lock(&mut client, kind, "NOAUTH").await;
        for command in [&["GET", "k"][..], &["INFO", "redlock"], &["RUNLOCK", "k", "t"], &["COMMAND", "DOCS"]] {
            let reply = client.call(command).await;
            assert!(reply.is_error_with("NOAUTH"), "{command:?}: {reply:?}");
        }
        assert!(client.call(&["AUTH", "wrong"]).await.is_error_with("WRONGPASS"));
        may_not_lock(&mut client, kind, "NOAUTH").await;
        assert_eq!(client.call(&["AUTH", PASSWORD]).await, Value::ok());
        may_lock(&mut client).await;
        assert_eq!(client.call(&["RESET"]).await, Value::simple("RESET"));
        may_not_lock(&mut client, kind, "NOAUTH").await;
        client.call(&["HELLO", "3", "AUTH", "default", PASSWORD]).await;
        may_lock(&mut client).await;
        // A failed AUTH keeps the previous authentication.
        assert!(client.call(&["AUTH", "wrong"]).await.is_error_with("WRONGPASS"));
        may_lock(&mut client).await;
    }
}

#[tokio::test]
async fn auth_applies_to_later_commands_in_the_pipeline() {
    for &kind in Kind::all() {
        let upstream = guarded(kind).await;
        let proxy = proxy_before(kind, &upstream.address()).await;
        let mut client = proxy.connect().await;
        client.call(&["AUTH", PASSWORD]).await;
        may_lock(&mut client).await;

        let [first, second, third] = ["first", "second", "third"].map(unique_key);
        let mut client = proxy.connect().await;
        let commands: [&[&str]; 5] = [
            &["RLOCK", &first, LONG],
            &["AUTH", PASSWORD],
            &["RLOCK", &second, LONG],
            &["RESET"],
            &["RLOCK", &third, LONG],
        ];
        client.send_raw(pipeline(&commands)).await;
        let replies = client.read_replies(5).await;
        assert!(replies[0].is_error_with("NOAUTH") && replies[4].is_error_with("NOAUTH"), "{replies:?}");
        granted(&replies[2]);
        let primaries = shared(kind, 3).await;
        assert_eq!(primaries.holding(&first).await + primaries.holding(&third).await, 0);
    }
}

#[tokio::test]
async fn checks_come_in_the_servers_own_order() {
    for &kind in Kind::all() {
        let upstream = guarded(kind).await;
        let proxy = proxy_before(kind, &upstream.address()).await;
        let mut client = proxy.connect().await;
        let arity = client.call(&["RLOCK", "k"]).await;
        assert_eq!(arity, Value::error(with_usage("RLOCK", &error::arity("rlock"))), "{kind}");
        may_not_lock(&mut client, kind, "NOAUTH").await;
        let argument = client.call(&["RLOCK", "k", "nonsense"]).await;
        assert!(argument.is_error_with("NOAUTH"), "{argument:?}");
    }
}

#[tokio::test]
async fn proxy_and_upstream_each_have_their_own_password() {
    for &kind in Kind::all() {
        let upstream = guarded(kind).await;
        let address = format!("redis://default:{PASSWORD}@{}", upstream.address());
        let options = options(shared(kind, 3).await.addresses(), &address).password("front");
        let proxy = Proxy::start(PROXY, options).await;
        let mut client = ByteClient::connect(proxy.address()).await;
        let noauth = Value::error(error::NO_AUTH);
        assert_eq!(client.call(&["GET", "k"]).await, noauth);
        may_not_lock(&mut client, kind, "NOAUTH").await;
        assert!(client.call(&["AUTH", PASSWORD]).await.is_error_with("WRONGPASS"), "the upstream's is not the proxy's");
        assert_eq!(client.call(&["AUTH", "front"]).await, Value::ok());
        assert_eq!(client.call(&["SET", "k", "v"]).await, Value::ok());
        may_lock(&mut client).await;
        assert_eq!(client.call(&["RESET"]).await, Value::simple("RESET"));
        assert_eq!(client.call(&["GET", "k"]).await, noauth);
        may_not_lock(&mut client, kind, "NOAUTH").await;
        let greeting = client.call(&["HELLO", "3", "AUTH", "default", "front"]).await;
        assert!(matches!(greeting, Value::Map(_)), "{greeting:?}");
        assert_eq!(client.call(&["GET", "none"]).await, Value::Null, "the upstream speaks RESP3 too");
        assert_eq!(client.call(&["GET", "k"]).await, Value::bulk("v"));
        may_lock(&mut client).await;

        client.call(&["HELLO", "3", "AUTH", "default", "front", "SETNAME", "worker"]).await;
        assert_eq!(client.call(&["CLIENT", "GETNAME"]).await, Value::bulk("worker"));

        // Pipelined: the upstream switches protocol before it gets the next command, and RESET clears only the client's
        // authentication with the proxy, not the proxy's with the upstream.
        let mut client = ByteClient::connect(proxy.address()).await;
        client.send_raw("AUTH front\r\nRESET\r\nGET k\r\nAUTH front\r\nGET k\r\n").await;
        client.expect_bytes(format!("+OK\r\n+RESET\r\n-{}\r\n+OK\r\n$1\r\nv\r\n", error::NO_AUTH)).await;
        for _ in 0..20 {
            let mut client = ByteClient::connect(proxy.address()).await;
            let hello: &[&str] = &["HELLO", "3", "AUTH", "default", "front"];
            client.send_raw(pipeline(&[hello, &["GET", "none"], &["HELLO", "2"], &["GET", "none"]])).await;
            let replies = client.read_replies(4).await;
            assert_eq!((&replies[1], &replies[3]), (&Value::Null, &Value::NullBulk), "{replies:?}");
        }
    }
}
