//! Readiness agrees with what a lock command gets, and messages do not call a server that answers unreachable.

use support::{
    Fleet, Kind, Proxy, ProxyOptions, Relay, Server, ServerOptions, eventually, free_port, run_program, shared,
    unique_key,
};
use tokio::net::TcpStream;

use crate::common::texts::reason;
use crate::common::{LONGEST_TTL, PROXY, admin_address, get, get_until, granted, patient, start};

async fn options(upstream: &str) -> ProxyOptions {
    patient(shared(Kind::any(), 3).await.addresses()).set("upstream", upstream).set("admin.listen", 0)
}

/// Waits until `/ready` reports `is_ready`, and asserts that INFO, `ping --ready`, the page and RLOCK agree.
async fn assert_ready(proxy: &Proxy, is_ready: bool) {
    let admin = admin_address(proxy).await;
    let page = get_until(&admin, "/ready", |page| (page.status == 200) == is_ready).await;
    assert!(is_ready || page.body.contains("the upstream decides which clients may take locks"), "{page:?}");
    assert_eq!(get(&admin, "/state").await.body.contains("\"why_not_ready\":null"), is_ready);
    assert_eq!(proxy.counter("ready").await, u64::from(is_ready));
    assert_eq!(run_program(PROXY, &["ping", "--ready", &proxy.address()], &[]).await.status.success(), is_ready);
    assert_eq!(proxy.command(&["RLOCK", &unique_key("ready"), LONGEST_TTL]).await.is_error(), !is_ready);
}

/// The frozen primary delays the start by `connect_timeout_ms`, while the others already form a quorum.
#[tokio::test]
async fn proxy_is_not_ready_until_it_accepts_clients() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    drop(start(patient(fleet.addresses())).await);
    fleet[0].pause();

    let admin = format!("127.0.0.1:{}", free_port());
    let watch = async {
        eventually(async || TcpStream::connect(&admin).await.is_ok(), "admin.listen").await;
        get_until(&admin, "/metrics", |page| page.body.contains("primaries_voting 2")).await;
        [get(&admin, "/ready").await, get(&admin, "/ready?for=holders").await]
    };
    let (_proxy, pages) =
        tokio::join!(Proxy::start(PROXY, patient(fleet.addresses()).set("admin.listen", &admin)), watch);

    assert!(pages.iter().all(|page| page.status == 503 && page.body.contains("is starting")), "{pages:?}");
    assert_eq!(get(&admin, "/ready").await.status, 200);
}

#[tokio::test]
async fn proxy_is_not_ready_until_its_upstream_has_answered() {
    let upstream = Server::start(Kind::any(), ServerOptions::default()).await;
    let relay = Relay::start(upstream.address());
    relay.refuse();
    let proxy = start(options(&relay.address()).await).await;
    assert_ready(&proxy, false).await;
    relay.accept();
    assert_ready(&proxy, true).await;
    // The proxy now knows that clients need no password.
    drop(upstream);
    eventually(async || proxy.info("upstream").await.as_deref() == Some("down"), "the upstream to be missed").await;
    assert_ready(&proxy, true).await;
}

#[tokio::test]
async fn proxy_is_not_ready_while_no_password_can_be_checked() {
    let guarded = ServerOptions { password: Some("secret".into()), ..ServerOptions::default() };
    let upstream = Server::start(Kind::any(), guarded).await;
    let proxy = start(options(&upstream.address()).await.upstream_password("secret")).await;
    let admin = admin_address(&proxy).await;
    get_until(&admin, "/ready", |page| page.status == 200).await;
    drop(upstream);
    get_until(&admin, "/ready", |page| page.status == 503 && page.body.contains("the upstream decides")).await;
}

#[tokio::test]
async fn proxy_that_locks_without_its_upstream_is_ready() {
    let own_password = start(options("127.0.0.1:1").await.password("secret")).await;
    assert_eq!(own_password.counter("ready").await, 1);
    granted(&own_password.command(&["RLOCK", &unique_key("ready"), LONGEST_TTL]).await);

    let locks = format!("127.0.0.1:{}", free_port());
    let listener = format!("{{address: '{locks}', locks_only: true}}");
    let both =
        start(options("127.0.0.1:1").await.set("auth.allow_anonymous", true).argument("--listen").argument(listener))
            .await;
    assert_eq!(get(&admin_address(&both).await, "/ready").await.status, 200);
    assert!(run_program(PROXY, &["ping", "--ready", &locks], &[]).await.status.success());
    assert_eq!(both.counter("ready").await, 0);
}

#[tokio::test]
async fn proxy_does_not_start_with_itself_as_the_upstream() {
    // Only the resolver knows that `127.1` is 127.0.0.1, as with a host name.
    for host in ["localhost", "127.1"] {
        let port = free_port();
        let (status, log) =
            Proxy::fails(PROXY, port, &ProxyOptions::default().set("upstream", format!("{host}:{port}"))).await;
        assert_eq!(status.code(), Some(78), "{log}");
        assert!(log.contains(&format!("upstream: {host}:{port} is this proxy's own address")), "{log}");
    }
}

#[tokio::test]
async fn servers_that_answer_are_not_called_down() {
    let guarded = ServerOptions { password: Some("right".into()), ..ServerOptions::default() };
    let (guarded, mut replica, open) = tokio::join!(
        Server::start(Kind::any(), guarded),
        Server::start(Kind::any(), ServerOptions::default()),
        Fleet::start(Kind::any(), 1)
    );
    replica.replicate(&open[0]).await;
    let wrong = format!("redis://:wrong@{}", guarded.address());
    let options = patient([wrong.clone(), replica.address(), "127.0.0.1:1".to_owned()]).password("secret");
    let proxy = Proxy::start(PROXY, options.set("upstream", wrong).set("admin.listen", 0)).await;
    let expected = [
        format!("{} cannot vote ({})", guarded.address(), reason::AUTH_FAILED),
        format!("{} cannot vote (a replica)", replica.address()),
        format!("127.0.0.1:1 is down ({})", reason::REFUSED),
    ];
    get_until(&admin_address(&proxy).await, "/ready", |page| expected.iter().all(|text| page.body.contains(text)))
        .await;
    assert!(proxy.wait_for_log("the upstream refuses the proxy's connections").await.contains("WRONGPASS"));
    assert!(!proxy.log().contains("unreachable"), "{}", proxy.log());
}
