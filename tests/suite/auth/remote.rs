//! Protected mode and the status page, as other machines see them.
//!
//! Each test runs in a network namespace of its own. A connection to one of its `REMOTE` addresses also comes from that
//! address, so the proxy takes it for another machine's.

use std::{env, fs, thread};

use support::{
    Authority, ByteClient, Identity, Kind, Proxy, ProxyOptions, Relay, Server, ServerOptions, Value, eventually,
    free_port, run_program,
};

use super::anonymous::{
    SETTING, UPSTREAM_PASSWORD, assert_locks, assert_refused, guarded, options, with_default_rights, with_password,
};
use crate::common::texts::logged;
use crate::common::{Browser, PROXY, get, granted, request, start};

const REMOTE: &str = "192.0.2.1";
const REMOTE_V6: &str = "2001:db8::1";

/// Returns whether the calling test is in its namespace. If not, first runs it there.
fn is_isolated() -> bool {
    const MARK: &str = "REDLOCK_TEST_IS_ISOLATED";
    if env::var_os(MARK).is_some() {
        return true;
    }
    let script = format!(
        "ip link set lo up; ip address add {REMOTE}/32 dev lo; ip address add {REMOTE_V6}/128 dev lo nodad; \"$@\""
    );
    let mut command = std::process::Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "--", "unshare", "--map-root-user", "--net", "--pid", "--fork"]);
    command.args(["--mount-proc", "--kill-child", "bash", "-ec", &script, "bash"]);
    command.arg(env::current_exe().expect("it runs")).args(["--exact", thread::current().name().expect("the test's")]);
    let output = command.env(MARK, "1").output().expect("setpriv and unshare (util-linux)");
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && printed.contains(" 1 passed"), "{printed}");
    false
}

/// Starts a proxy that also listens on all addresses. Returns it with the address that another machine would use.
async fn exposed(options: ProxyOptions) -> (Proxy, String) {
    let port = free_port();
    let proxy = Proxy::start(PROXY, options.argument("--listen").argument(format!("0.0.0.0:{port}"))).await;
    (proxy, format!("{REMOTE}:{port}"))
}

#[tokio::test]
async fn without_a_password_only_loopback_is_served() {
    if !is_isolated() {
        return;
    }
    let upstream = Server::start(Kind::any(), ServerOptions::default()).await;
    let relaying = options().await.set("upstream", upstream.address());
    for (options, locks_only) in [(options().await, false), (relaying.clone(), false), (relaying, true)] {
        let port = free_port();
        let listener = format!("{{address: '[::]:{port}', locks_only: {locks_only}}}");
        let _proxy = start(options.argument("--listen").argument(listener)).await;
        // The listener sees the IPv4 peers by their mapped addresses.
        for host in ["127.0.0.1", "127.0.0.2", "[::1]"] {
            assert_locks(&mut ByteClient::connect(format!("{host}:{port}")).await).await;
        }
        for host in [REMOTE.to_owned(), format!("[{REMOTE_V6}]")] {
            for requests in ["SET k v\r\n", "RLOCKS\r\n", "AUTH default any\r\nSET k v\r\n", "HELLO 3\r\n"] {
                let mut client = ByteClient::connect(format!("{host}:{port}")).await;
                client.send_raw(requests).await;
                assert_refused(&client.read_replies(1).await[0], "DENIED");
                client.expect_closed().await;
            }
        }
    }
    assert!(!upstream.exists("k").await);
}

#[tokio::test]
async fn a_password_that_the_upstream_does_not_need_opens_nothing() {
    if !is_isolated() {
        return;
    }
    let server = Server::start(Kind::any(), ServerOptions::default()).await;
    assert_eq!(server.command(&["ACL", "SETUSER", "proxy", "on", ">own", "~*", "+@all"]).await, Value::ok());
    let (_proxy, address) =
        exposed(options().await.set("upstream", format!("redis://proxy:own@{}", server.address()))).await;
    assert_refused(&ByteClient::connect(address).await.call(&["GET", "k"]).await, "DENIED");
}

#[tokio::test]
async fn any_password_or_the_setting_admits_other_machines() {
    if !is_isolated() {
        return;
    }
    let upstream = guarded().await;
    for (key, value, password) in [
        ("auth.password", "own".to_owned(), Some("own")),
        ("users", "[{name: default, password: own, lock: ['*']}]".to_owned(), Some("own")),
        ("upstream", upstream.address(), Some(UPSTREAM_PASSWORD)),
        ("upstream", with_password(&upstream.address()), Some(UPSTREAM_PASSWORD)),
        ("users", "[{name: default, nopass: true, lock: ['*']}]".to_owned(), None),
        (SETTING, "true".to_owned(), None),
    ] {
        let (_proxy, address) = exposed(options().await.set(key, value)).await;
        let mut client = ByteClient::connect(address).await;
        if let Some(password) = password {
            assert!(client.call(&["RLOCK", "job", "1000"]).await.is_error_with("NOAUTH"), "{key}");
            assert_eq!(client.call(&["AUTH", password]).await, Value::ok(), "{key}");
        }
        assert_locks(&mut client).await;
    }
}

#[tokio::test]
async fn other_machines_may_retry_until_the_upstream_has_answered() {
    if !is_isolated() {
        return;
    }
    let upstream = guarded().await;
    for when_down in ["close", "error"] {
        let relay = Relay::start(upstream.address());
        relay.refuse();
        let options = options().await.set("upstream", relay.address()).set("upstream_down", when_down);
        let (proxy, address) = exposed(options).await;
        let mut client = ByteClient::connect(&address).await;
        client.send(&["AUTH", UPSTREAM_PASSWORD]).await;
        if when_down == "error" {
            assert_refused(&client.read_reply().await, "UPSTREAMDOWN");
        }
        assert_eq!(client.read_to_end().await, b"");
        assert!(proxy.wait_for_log("a client is refused").await.contains(SETTING));

        relay.accept();
        proxy.wait_for_log(logged::UPSTREAM_REACHABLE).await;
        assert_eq!(ByteClient::connect(&address).await.call(&["AUTH", UPSTREAM_PASSWORD]).await, Value::ok());
    }
}

#[tokio::test]
async fn new_clients_meet_the_upstreams_current_password() {
    if !is_isolated() {
        return;
    }
    let upstream = guarded().await;
    let mut operator = upstream.connect().await;
    // The last address has a password that was rotated out.
    let outdated = format!("redis://:previous@{}", upstream.address());
    for configured in [upstream.address(), with_password(&upstream.address()), outdated] {
        let (_proxy, address) = exposed(options().await.set("upstream", configured)).await;
        let log_in = async || ByteClient::connect(&address).await.call(&["AUTH", UPSTREAM_PASSWORD]).await;
        assert_eq!(log_in().await, Value::ok());

        assert_eq!(operator.call(&["ACL", "SETUSER", "default", "nopass"]).await, Value::ok());
        assert_refused(&ByteClient::connect(&address).await.call(&["GET", "k"]).await, "DENIED");

        assert_eq!(operator.call(&["ACL", "SETUSER", "default", "resetpass", ">secret"]).await, Value::ok());
        assert_eq!(log_in().await, Value::ok());
    }
}

#[tokio::test]
async fn replicas_are_protected_only_if_all_have_a_password() {
    if !is_isolated() {
        return;
    }
    let (master, mut first, mut second) = (guarded().await, guarded().await, guarded().await);
    let mut open = Server::start(Kind::any(), ServerOptions::default()).await;
    for replica in [&mut first, &mut second, &mut open] {
        replica.replicate(&master).await;
    }

    for (last, expected) in [(with_password(&second.address()), "NOAUTH"), (open.address(), "DENIED")] {
        let port = free_port();
        let upstream = [with_password(&master.address()), with_password(&first.address()), last].join(",");
        let listener = format!("{{address: '0.0.0.0:{port}', replicas: true}}");
        let options = options().await.set("upstream", upstream).argument("--listen").argument(listener);
        let _proxy = Proxy::start(PROXY, options).await;
        for _ in 0..4 {
            let reply = ByteClient::connect(format!("{REMOTE}:{port}")).await.call(&["GET", "key"]).await;
            assert!(reply.is_error_with(expected), "{reply:?}");
        }
    }
}

#[tokio::test]
async fn a_restricted_default_user_admits_no_other_machine() {
    if !is_isolated() {
        return;
    }
    for rights in [&[][..], &["+hget"], &["+get", "+set"]] {
        let upstream = with_default_rights(rights).await;
        let (_proxy, address) = exposed(options().await.set("upstream", upstream.address())).await;
        assert_refused(&ByteClient::connect(address).await.call(&["HGET", "k", "field"]).await, "DENIED");
    }
}

#[tokio::test]
async fn removing_the_users_admits_no_waiting_stranger() {
    if !is_isolated() {
        return;
    }
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&file, "users: [{name: default, password: own, lock: ['*']}]").expect("the write succeeds");
    let (proxy, address) =
        exposed(options().await.argument("--config").argument(file.path().display().to_string())).await;
    let [mut stranger, mut member] = [ByteClient::connect(&address).await, ByteClient::connect(&address).await];
    assert!(stranger.call(&["RLOCKS"]).await.is_error_with("NOAUTH"));
    assert_eq!(member.call(&["AUTH", "own"]).await, Value::ok());

    fs::write(&file, "users: []").expect("the write succeeds");
    proxy.hang_up();
    proxy.wait_for_log(logged::RELOADED).await;
    assert_refused(&stranger.call(&["RLOCKS"]).await, "DENIED");
    assert_locks(&mut member).await;
}

#[tokio::test]
async fn a_client_certificate_admits_another_machine() {
    if !is_isolated() {
        return;
    }
    let authority = Authority::new();
    let ca = authority.ca_file();
    let Identity { cert_file, key_file } = authority.issue("both", &[REMOTE]);
    for (option, expected) in [(format!("&client_ca_file={ca}"), "PONG"), (String::new(), "DENIED")] {
        let port = free_port().to_string();
        let listener = format!("rediss://0.0.0.0:{port}/?cert_file={cert_file}&key_file={key_file}{option}");
        let _proxy = start(options().await.argument("--listen").argument(listener)).await;
        let tls = ["--tls", "--cacert", &ca, "--cert", &cert_file, "--key", &key_file];
        let output = run_program("redis-cli", &[&tls[..], &["-h", REMOTE, "-p", &port, "PING"]].concat(), &[]).await;
        assert!(output.stdout.starts_with(expected.as_bytes()), "{output:?}");
    }
}

#[tokio::test]
async fn subcommands_show_the_refusal_and_ping_passes() {
    if !is_isolated() {
        return;
    }
    let (_proxy, address) = exposed(options().await).await;
    assert!(run_program(PROXY, &["ping", &address], &[]).await.status.success());
    for words in [&["ping", "--ready"][..], &["locks"], &["primaries"], &["run", "job", "--", "true"]] {
        let output = run_program(PROXY, words, &[("REDLOCK_PROXY_URL", &address)]).await;
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(!output.status.success() && printed.contains(SETTING), "{words:?}: {printed}");
    }
    // A retry would outlast the test.
    let words = ["run", "--wait", "1h", "job", "--", "true"];
    assert_eq!(run_program(PROXY, &words, &[("REDLOCK_PROXY_URL", &address)]).await.status.code(), Some(69));
}

/// Starts a proxy whose admin port is on all addresses, and takes two session locks. Returns the port.
async fn with_page(options: ProxyOptions) -> (Proxy, ByteClient, u16) {
    let port = free_port();
    let proxy = start(options.set("admin.listen", format!("[::]:{port}"))).await;
    let mut holder = proxy.connect().await;
    for team in ["red", "blue"] {
        let key = format!("{team}:{port}");
        granted(&holder.call(&["RLOCK", &key, "30000", "SESSION"]).await);
        let mut waiter = proxy.connect().await;
        waiter.send(&["RLOCK", &key, "30000", "WAIT", "600000"]).await;
        tokio::spawn(async move { waiter.try_read_reply().await });
    }

    // `:own`, which a proxy without a password ignores.
    let local = format!("127.0.0.1:{port}");
    let locks = async || request(&local, "GET", "/locks", "Authorization: Basic Om93bg==\r\n").await.body;
    eventually(async || locks().await.matches("\"waiters\":1").count() == 2, "a local peer to see both queues").await;
    (proxy, holder, port)
}

#[tokio::test]
async fn status_page_shows_each_user_what_it_may_inspect() {
    if !is_isolated() {
        return;
    }
    let users = "[{name: red, password: a, inspect: ['red:*']}, {name: job, password: a, lock: ['*']}]";
    let (_proxy, _holder, port) = with_page(options().await.password("own").set("users", users)).await;
    let address = format!("{REMOTE}:{port}");
    let as_user =
        async |path, base64| request(&address, "GET", path, &format!("Authorization: Basic {base64}\r\n")).await;

    for path in ["/", "/state", "/locks"] {
        assert_eq!(get(&format!("127.0.0.1:{port}"), path).await.status, 401);
        // `red:b`, and `job:a`, who has no right to inspect.
        let refused = [get(&address, path).await, as_user(path, "cmVkOmI=").await, as_user(path, "am9iOmE=").await];
        for (index, page) in refused.iter().enumerate() {
            let is_challenged = index == 0 || path == "/";
            assert_eq!(page.status, if is_challenged { 401 } else { 403 });
            assert_eq!(page.headers.contains("www-authenticate: basic"), is_challenged, "{page:?}");
            assert!(page.body.contains("as `default`") && !page.body.contains(SETTING), "{page:?}");
        }
    }
    // `red:a`, `:own` and `default:own`.
    for (user, expected) in [("cmVkOmE=", [1, 0]), ("Om93bg==", [1, 1]), ("ZGVmYXVsdDpvd24=", [1, 1])] {
        assert_eq!(as_user("/", user).await.status, 200);
        let state = as_user("/locks", user).await.body;
        assert_eq!(
            ["red:", "blue:"].map(|team| state.matches(&format!(r#""key":"{team}"#)).count()),
            expected,
            "{state}"
        );
    }
    for path in ["/metrics", "/live", "/ready", "/ready?for=holders"] {
        assert_eq!(get(&address, path).await.status, 200, "{path}");
    }
}

#[tokio::test]
async fn status_page_works_in_a_browser_on_another_machine() {
    if !is_isolated() {
        return;
    }
    let users = "[{name: red, password: a, inspect: ['red:*']}]";
    let (_proxy, _holder, port) = with_page(options().await.password("own").set("users", users)).await;

    let mut page = Browser::open(&format!("red:a@{REMOTE}:{port}")).await;
    let locks = page.shows("locks", &[&format!("red:{port}|127.0.0.1:")]).await;
    assert!(!locks.contains("blue"), "{locks}");
    assert_eq!(page.evaluate("isSecureContext").await, false);
    page.filter("blue").await;
    page.shows("locks-note", &["No held lock has such a name."]).await;
}

#[tokio::test]
async fn status_page_without_a_password_needs_the_setting() {
    if !is_isolated() {
        return;
    }
    let (_proxy, _holder, port) = with_page(options().await).await;
    // `default:any`, which `AUTH` would accept.
    let page = request(&format!("{REMOTE}:{port}"), "GET", "/state", "Authorization: Basic ZGVmYXVsdDphbnk=\r\n").await;
    assert!(page.status == 403 && page.body.contains(SETTING), "{page:?}");

    let (_proxy, _holder, port) = with_page(options().await.password("own").set(SETTING, true)).await;
    assert!(get(&format!("{REMOTE}:{port}"), "/locks").await.body.contains("blue:"));
}
