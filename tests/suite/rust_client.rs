//! The Rust package: its options, deadlines, cancellation and cleanup.
//!
//! tests/conformance covers renewals under faults.

mod guest;
mod project;
mod versions;

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{join_all, try_join_all};
use redlock_proxy_client::rustls::pki_types::CertificateDer;
use redlock_proxy_client::rustls::pki_types::pem::PemObject as _;
use redlock_proxy_client::rustls::{ClientConfig, RootCertStore};
use redlock_proxy_client::{Client, Error, Lock, Term};
use support::{
    Authority, Direction, Fault, Fleet, Kind, Proxy, Relay, TIMEOUT, Value, eventually, free_port, unique_key,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::time::timeout;

use crate::common::texts::error;
use crate::common::{HEAVY, Rig, SharedRig, patient, start};

async fn rig() -> &'static SharedRig {
    Rig::shared(Kind::all()[0], 3).await
}

fn client<const N: usize>(addresses: [String; N]) -> Client {
    Client::new(addresses.map(|address| format!("redis://{address}"))).expect("they are valid")
}

/// Describes a lock that, if it is left behind, outlasts every wait of these tests.
fn lasting(key: &str) -> Lock {
    Lock::new(key).ttl(2 * TIMEOUT).wait(TIMEOUT)
}

async fn becomes(proxy: &Proxy, key: &str, state: &str) {
    let current = async || proxy.command(&["RINSPECT", key]).await.field("state").map(Value::text);
    eventually(async || current().await.as_deref() == Some(state), format!("{key} to be {state}")).await;
}

async fn take_over(proxy: &Proxy, key: &str, term: &Term) {
    proxy.command(&["RLOCK", key, "60000", "OWNER", term.owner(), "TAKEOVER", "WAIT", "5000"]).await.items();
}

#[tokio::test]
async fn a_lock_on_two_keys_outlives_its_ttl_and_is_not_reentrant() -> Result<(), Error> {
    let locks = client([rig().await.proxy.address()]);
    let keys = [unique_key("rust"), unique_key("rust")];
    let term = locks.acquire(Lock::all(&keys).ttl(Duration::from_secs(5))).await?;

    assert_eq!(locks.acquire(lasting(&keys[1]).wait(Duration::from_secs(6))).await.err(), Some(Error::NotAcquired));
    assert!(!term.validity().is_zero() && term.fence().is_none(), "{term:?}");
    term.release().await
}

#[tokio::test]
async fn a_term_does_not_depend_on_the_applications_connections() -> Result<(), Error> {
    let fleet = Fleet::start(Kind::any(), 2).await;
    let addresses = fleet.addresses();
    let proxy = start(patient(&addresses[..1]).set("upstream", &addresses[1])).await;
    let locks = client([proxy.address()]);
    let term = locks.acquire(Lock::new("job").ttl(Duration::from_secs(5))).await?;

    let application = redis::Client::open(format!("redis://{}", proxy.address())).expect("it is valid");
    let mut transaction = application.get_multiplexed_async_connection().await.expect("it connects");
    redis::cmd("MULTI").exec_async(&mut transaction).await.expect("it begins");
    // These consumers block for longer than the ttl.
    let popped = join_all((0..8).map(|_| proxy.command(&["BLPOP", "queue", "6"]))).await;
    assert!(popped.iter().all(Value::is_null), "{popped:?}");

    term.release().await?;
    becomes(&proxy, "job", "free").await;
    Ok(())
}

#[tokio::test]
async fn readers_and_permits_are_held_together() -> Result<(), Error> {
    let locks = client([rig().await.proxy.address()]);
    let lock = lasting(&unique_key("rust"));
    let permit = lock.clone().permits(2);
    for (twice, refused) in [(lock.clone().shared(), lock), (permit.clone(), permit)] {
        let _terms = (locks.acquire(twice.clone()).await?, locks.acquire(twice).await?);
        assert_eq!(locks.acquire(refused.wait(Duration::ZERO)).await.err(), Some(Error::NotAcquired));
    }
    Ok(())
}

#[tokio::test]
async fn followers_see_each_leader() -> Result<(), Error> {
    let (locks, key) = (client([rig().await.proxy.address()]), unique_key("rust"));
    let mut fence = None;
    for value in ["höst:1#a", &"x".repeat(183)] {
        let term = locks.campaign(lasting(&key), value).await?;
        assert_eq!(locks.leader(&key).await?.as_deref(), Some(value));
        assert!(std::mem::replace(&mut fence, term.fence()) < term.fence());
        term.release().await?;
        assert_eq!(locks.leader(&key).await?, None);
    }
    Ok(())
}

#[tokio::test]
async fn an_observer_reports_each_change_once_through_an_outage() -> Result<(), Error> {
    let (proxy, key) = (&rig().await.proxy, unique_key("rust"));
    let relay = Relay::start(proxy.address());
    let [direct, relayed] = [proxy.address(), relay.address()].map(|address| client([address]));
    let mut observer = relayed.observe(&key);
    assert_eq!(observer.changed().await?, None);
    let term = direct.campaign(lasting(&key), "alice").await?;
    assert_eq!(observer.changed().await?.as_deref(), Some("alice"));

    relay.refuse();
    relay.cut();
    let outage = async {
        // A read gives up after 2 s, so the observer's first one has failed before the last of these.
        for _ in 0..2 {
            assert!(matches!(relayed.leader(&key).await, Err(Error::Unavailable(_))));
        }
        let received = relay.bytes(Direction::ToClient);
        relay.accept();
        eventually(async || relay.bytes(Direction::ToClient) > received, "a read of the same leader").await;
    };
    tokio::select! {
        change = observer.changed() => panic!("the outage has caused {change:?}"),
        () = outage => term.release().await?,
    }
    assert_eq!(observer.changed().await?, None);

    let denied = client([format!(":wrong@{}", proxy.address())]).observe(&key).changed().await;
    assert!(matches!(denied, Err(Error::Denied(_))), "{denied:?}");
    Ok(())
}

#[tokio::test]
async fn a_bad_request_is_not_retried() {
    let locks = client([rig().await.proxy.address()]);
    for lock in [
        Lock::all([""; 0]),
        Lock::all((0..65).map(|number| number.to_string())),
        Lock::all(["a", "b"]).fenced(),
        Lock::new("a").fenced().shared(),
        Lock::new("a").permits(0),
        Lock::new("a").ttl(Duration::from_millis(30)),
        Lock::new("a").ttl(Duration::MAX),
    ] {
        let outcome = locks.acquire(lock.clone().wait(TIMEOUT)).await;
        assert!(matches!(outcome, Err(Error::Invalid(_))), "{lock:?}: {outcome:?}");
    }
    assert!(matches!(locks.campaign(lasting("a"), &"x".repeat(184)).await, Err(Error::Invalid(_))));

    for urls in [
        &[][..],
        &["localhost"],
        &["secret@localhost:6379"],
        &["redis://:secret@localhost:port"],
        &["rediss://:secret@localhost:6379/?ca_file=/no/such/file"],
        &["rediss://:secret@localhost:6379/?ca_file=/dev/null"],
        &["rediss://:secret@localhost:6379/?cert_file=/dev/null"],
    ] {
        assert!(matches!(Client::new(urls), Err(Error::Invalid(text)) if !text.contains("secret")), "{urls:?}");
    }
}

#[tokio::test]
async fn each_form_of_address_in_the_manual_is_accepted() -> Result<(), Error> {
    let (authority, tls_port, mutual_port) = (Authority::new(), free_port(), free_port());
    let (own, user) = (authority.issue("proxy", &["127.0.0.1", "proxy.example"]), authority.issue("a+b", &["user"]));
    let (ca_file, socket) = (authority.ca_file(), authority.folder().join("socket").display().to_string());
    let files = format!("cert_file={}&key_file={}", own.cert_file, own.key_file);
    let options = patient(rig().await.fleet.addresses())
        .argument(format!("--listen=rediss://127.0.0.1:{tls_port}/?{files}"))
        .argument(format!("--listen=rediss://127.0.0.1:{mutual_port}/?{files}&client_ca_file={ca_file}"))
        .argument(format!("--listen=unix:{socket}"));
    let proxy = start(options).await;

    let identity = format!("cert_file={}&key_file={}", user.cert_file, user.key_file);
    for address in [
        proxy.address(),
        format!(" localhost:{}", proxy.port()),
        format!("redis://{}/0", proxy.address()),
        format!("unix:{socket}"),
        format!("unix://{socket}"),
        format!("rediss://127.0.0.1:{tls_port}/?ca_file={ca_file}"),
        format!("rediss://localhost:{tls_port}?ca_file={ca_file}&server_name=proxy.example"),
        format!("rediss://127.0.0.1:{mutual_port}/?ca_file={ca_file}&{identity}"),
    ] {
        let term = Client::new([&address])?.acquire(lasting(&unique_key("rust"))).await.expect(&address);
        term.release().await?;
    }
    assert!(format!("{:?}", Client::new(["[::1]:7000"])?).contains("::1"));
    Ok(())
}

#[tokio::test]
async fn a_password_is_sent_over_tcp_tls_and_a_unix_socket() -> Result<(), Box<dyn std::error::Error>> {
    let (authority, port, folder) = (Authority::new(), free_port(), tempfile::tempdir()?);
    let own = authority.issue("proxy", &["127.0.0.1"]);
    let socket = folder.path().join("socket").display().to_string();
    let options = patient(rig().await.fleet.addresses())
        .password("secret")
        .argument(format!("--listen=rediss://127.0.0.1:{port}/?cert_file={}&key_file={}", own.cert_file, own.key_file))
        .argument(format!("--listen=unix:{socket}"));
    let proxy = start(options).await;

    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(authority.ca_file())?)?;
    #[expect(deprecated, reason = "this program has only one provider")]
    let tls = Arc::new(ClientConfig::builder().with_root_certificates(roots).with_no_client_auth());
    for url in [
        format!("redis://default:secret@{}", proxy.address()),
        format!("rediss://:secret@127.0.0.1:{port}"),
        format!("unix://{socket}?pass=secret"),
    ] {
        let locks = Client::with_tls([url], Arc::clone(&tls))?;
        locks.acquire(lasting(&unique_key("rust"))).await?.release().await?;
        assert!(!format!("{locks:?}").contains("secret"));
    }
    for login in ["", ":wrong@"] {
        let outcome = client([format!("{login}{}", proxy.address())]).acquire(lasting("a")).await;
        assert!(matches!(outcome, Err(Error::Denied(_))), "{outcome:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_renewal_and_a_release_report_a_broken_lock() -> Result<(), Error> {
    let proxy = &rig().await.proxy;
    let locks = client([proxy.address()]);
    let [renewed, released, intact] = ["rust"; 3].map(unique_key);

    let term = locks.acquire(Lock::all([&released, &intact])).await?;
    take_over(proxy, &released, &term).await;
    assert_eq!(term.release().await, Err(Error::Broken));

    let term = locks.acquire(Lock::new(&renewed).ttl(Duration::from_secs(6))).await?;
    take_over(proxy, &renewed, &term).await;
    assert_eq!(timeout(TIMEOUT, term.lost()).await, Ok(Error::Broken));
    assert_eq!((term.validity(), term.release().await), (Duration::ZERO, Err(Error::Broken)));
    Ok(())
}

#[tokio::test]
async fn a_repeated_release_reports_no_broken_lock() -> Result<(), Error> {
    let (proxy, key) = (&rig().await.proxy, unique_key("rust"));
    let relay = Relay::start(proxy.address());
    let term = client([relay.address(), proxy.address()]).acquire(lasting(&key)).await?;

    relay.set(Direction::ToClient, Fault::BlackHole);
    let lose_reply = becomes(proxy, &key, "free").map(|()| relay.cut());
    tokio::join!(term.release(), lose_reply).0
}

#[tokio::test]
async fn the_news_of_a_loss_waits_for_no_release() -> Result<(), Error> {
    let (proxy, key) = (&rig().await.proxy, unique_key("rust"));
    let relay = Relay::start(proxy.address());
    let term = client([relay.address()]).acquire(lasting(&key).ttl(Duration::from_secs(2))).await?;

    relay.set_both(Fault::BlackHole);
    while !term.validity().is_zero() {
        std::thread::sleep(term.validity());
    }
    assert!(matches!(term.lost().now_or_never(), Some(Error::Lost(_))));
    tokio::task::yield_now().await;
    assert!(matches!(term.release().now_or_never(), Some(Err(Error::Lost(_)))));
    Ok(())
}

#[tokio::test]
async fn a_dropped_term_is_released_before_its_runtime_shuts_down() -> Result<(), Error> {
    let (proxy, key) = (&rig().await.proxy, unique_key("rust"));
    let (locks, dropped) = (client([proxy.address()]), lasting(&key));
    let clone = locks.clone();
    let program = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        drop(runtime.block_on(clone.acquire(dropped))?);
        runtime.block_on(clone.flush());
        Ok(())
    };

    tokio::task::spawn_blocking(program).await.expect("it does not panic")?;
    locks.acquire(lasting(&key)).await?.release().await
}

#[tokio::test]
async fn a_grant_that_is_never_read_is_released() {
    let (proxy, key) = (&rig().await.proxy, unique_key("rust"));
    let locks = client([proxy.address()]);
    let mut request = Box::pin(locks.acquire(lasting(&key)));
    assert!((&mut request).now_or_never().is_none());

    becomes(proxy, &key, "held").await;
    drop(request);
    becomes(proxy, &key, "free").await;
}

#[tokio::test]
async fn a_wait_ends_while_the_proxy_is_silent_and_leaves_no_lock() -> Result<(), Error> {
    let proxy = &rig().await.proxy;
    let relay = Relay::start(proxy.address());
    let [direct, silent] = [proxy.address(), relay.address()].map(|address| client([address]));
    let [key, taken] = ["rust"; 2].map(unique_key);
    let _term = direct.acquire(lasting(&taken)).await?;

    relay.set(Direction::ToClient, Fault::BlackHole);
    tokio::select! {
        biased;
        outcome = silent.acquire(lasting(&key).wait(Duration::from_secs(1))) => {
            assert!(matches!(outcome, Err(Error::Unavailable(_))), "{outcome:?}");
        }
        _ = direct.acquire(lasting(&taken).wait(Duration::from_secs(4))) => panic!("a longer wait has ended first"),
    }
    becomes(proxy, &key, "held").await;
    relay.heal();
    relay.cut();
    becomes(proxy, &key, "free").await;
    Ok(())
}

#[tokio::test]
async fn a_short_wait_or_none_gets_past_a_silent_proxy() -> Result<(), Error> {
    let proxy = &rig().await.proxy;
    let relay = Relay::start(proxy.address());
    relay.set(Direction::ToClient, Fault::BlackHole);
    for wait in [Duration::ZERO, Duration::from_millis(1)] {
        let lock = lasting(&unique_key("rust")).wait(wait);
        client([relay.address(), proxy.address()]).acquire(lock).await?.release().await?;
    }
    Ok(())
}

#[tokio::test]
async fn one_try_gets_past_a_silent_site() -> Result<(), Error> {
    let (proxy, key) = (&rig().await.proxy, unique_key("rust"));
    let site = [(); 2].map(|()| Relay::start(proxy.address()));
    for relay in &site {
        relay.set_both(Fault::BlackHole);
    }
    let locks = client([site[0].address(), site[1].address(), proxy.address()]);
    locks.acquire(lasting(&key).wait(Duration::ZERO)).await?.release().await
}

#[tokio::test]
async fn one_try_ends_although_a_proxy_drains_for_ever() -> Result<(), Box<dyn std::error::Error>> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let locks = client([listener.local_addr()?.to_string()]);
    let drain = async {
        while let Ok((mut socket, _)) = listener.accept().await {
            while let Ok(1..) = socket.read(&mut [0; 1024]).await {
                let _ = socket.write_all(format!("-{}\r\n", error::SHUTTING_DOWN).as_bytes()).await;
            }
        }
    };

    let outcome = tokio::select! {
        outcome = timeout(TIMEOUT, locks.acquire(Lock::new("job").wait(Duration::ZERO))) => outcome?,
        () = drain => panic!("the listener has failed"),
    };
    assert!(matches!(&outcome, Err(Error::Unavailable(text)) if text.contains(error::SHUTTING_DOWN)), "{outcome:?}");
    Ok(())
}

#[tokio::test]
async fn readers_share_a_connection_if_no_other_can_be_opened() -> Result<(), Error> {
    let relay = Relay::start(rig().await.proxy.address());
    let locks = client([relay.address()]);
    let lock = lasting(&unique_key("rust")).shared();
    locks.acquire(lock.clone()).await?.release().await?;

    // The delay makes the requests overlap.
    relay.refuse();
    relay.set(Direction::ToClient, Fault::latency(Duration::from_millis(100)));
    let terms = try_join_all((0..8).map(|_| locks.acquire(lock.clone().wait(Duration::ZERO)))).await?;
    try_join_all(terms.into_iter().map(Term::release)).await.map(drop)
}

#[tokio::test]
async fn a_lock_is_released_after_a_restart_of_its_proxy() -> Result<(), Error> {
    let mut proxy = start(patient(rig().await.fleet.addresses())).await;
    let (locks, key) = (client([proxy.address()]), unique_key("rust"));
    locks.acquire(lasting(&key)).await?.release().await?;
    let term = locks.acquire(lasting(&key)).await?;

    proxy.restart().await;
    term.release().await?;
    becomes(&proxy, &key, "free").await;
    Ok(())
}

#[tokio::test]
async fn ten_thousand_locks_share_one_thread_and_a_few_connections() -> Result<(), Error> {
    let _alone = HEAVY.lock().await;
    let rig = Rig::direct(Kind::all()[0], 3, &[]).await;
    let relay = Relay::start(rig.proxy.address());
    let locks = client([relay.address()]);
    let terms = try_join_all((0..10_000).map(|number| locks.acquire(Lock::new(number.to_string())))).await?;

    let first_validity = terms.iter().map(Term::validity).max().expect("there are some");
    assert_eq!(locks.acquire(Lock::new("0").wait(first_validity)).await.err(), Some(Error::NotAcquired));
    try_join_all(terms.into_iter().map(Term::release)).await?;
    assert!(relay.accepted() < 25, "{} connections", relay.accepted());
    Ok(())
}
