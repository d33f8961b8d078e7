//! Common certificate mistakes, and TLS enabled on only one side: the log says how to fix each.

use support::{Authority, Identity, Kind, Proxy, ProxyOptions, TlsPort, eventually, free_port, run_program};

use super::clients::{proxy, redis_cli};
use super::{address, local, server};
use crate::common::texts::reason;
use crate::common::{PROXY, patient, start};

/// Creates an X.509 version 1 certificate. Since OpenSSL 3.2, that requires `-x509v1`.
async fn version_1(authority: &Authority) -> Identity {
    let [cert_file, key_file] = ["v1.pem", "v1.key"].map(|name| authority.folder().join(name).display().to_string());
    let script = r#"new="openssl req -newkey rsa:2048 -nodes -subj /CN=server -config /dev/null -keyout $2"
                    $new -x509v1 -out "$1" || $new -x509 -out "$1""#;
    let made = run_program("sh", &["-c", script, "sh", &cert_file, &key_file], &[]).await;
    assert!(made.status.success(), "{made:?}");
    Identity { cert_file, key_file }
}

#[tokio::test]
async fn x509_v1_is_accepted_only_without_verification() {
    let authority = Authority::new();
    let old = version_1(&authority).await;
    let listen = format!("rediss://127.0.0.1:0/?cert_file={}&key_file={}", old.cert_file, old.key_file);
    let server = server(TlsPort::new(&authority, old)).await;
    start(patient([address(&server, "insecure_skip_verify=true")])).await;
    let strict = Proxy::start(PROXY, patient([address(&server, &format!("ca_file={}", authority.ca_file()))])).await;
    strict.wait_for_log("its certificate is X.509 version 1: sign it again").await;
    let own = patient([server.address()]).argument("--listen").argument(listen);
    let (_, log) = Proxy::fails(PROXY, free_port(), &own).await;
    assert!(log.contains("cert_file") && log.contains("v1.pem` is X.509 version 1"), "{log}");
}

#[tokio::test]
async fn tls_hints_are_logged_for_primaries_and_upstream() {
    let authority = Authority::new();
    let (server, ca) = (server(TlsPort::new(&authority, authority.issue("nameless", &[]))).await, authority.ca_file());
    // Dragonfly sends its own advice.
    let needs_tls = if server.kind() == Kind::Dragonfly { "check if you enabled TLS" } else { "write rediss://" };
    for (address, help) in [
        (address(&server, &format!("ca_file={ca}")), "has no subjectAltName: sign it again with one for 127.0.0.1"),
        (server.tls_address(), needs_tls),
        (format!("rediss://{}?ca_file={ca}", server.address()), reason::USE_PLAINTEXT),
    ] {
        for options in [ProxyOptions::new([&address]), ProxyOptions::new::<&str>([]).set("upstream", &address)] {
            let proxy = Proxy::start(PROXY, options.set("connect_timeout_ms", 3_000)).await;
            // Dragonfly may close instead, as a full server does, which is no reason to advise giving up TLS.
            let may_close = server.kind() == Kind::Dragonfly && help == reason::USE_PLAINTEXT;
            let has_hint = |log: String| log.contains(help) || (may_close && log.contains("or does not use TLS"));
            eventually(async || has_hint(proxy.log()), format_args!("the log to say {help:?}")).await;
        }
    }
}

#[tokio::test]
async fn a_client_that_is_refused_is_logged() {
    let (authority, stranger) = (Authority::new(), Authority::named("A stranger"));
    let (ca, identity, strange) = (authority.ca_file(), local(&authority, "proxy"), local(&stranger, "client"));
    for (is_plain_port, own, reason) in [
        (false, &[][..], "presented no certificate"),
        (false, &["--cert", &strange.cert_file, "--key", &strange.key_file], "not issued by a CA in client_ca_file"),
        (true, &[], "it started a TLS handshake, but this entry of `listen` has no `tls`"),
    ] {
        let (proxy, port) = proxy(&identity, &format!("&client_ca_file={ca}")).await;
        let port = if is_plain_port { proxy.port() } else { port };
        assert!(!redis_cli(port, &[&["--cacert", &ca], own].concat(), &["PING"]).await.contains("PONG"));
        proxy.wait_for_log(reason).await;
    }
}
