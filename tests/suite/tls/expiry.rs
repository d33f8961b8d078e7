//! Certificates that are about to expire are reported, and others are not.

use std::time::{Duration, SystemTime};

use support::{Authority, Identity, Kind, Proxy, TlsPort, Value, free_port, run_program};

use super::{address, local, server};
use crate::common::{Browser, PROXY, admin_address, get, get_until, patient, start};

fn in_days(days: u64) -> Duration {
    Duration::from_secs(SystemTime::UNIX_EPOCH.elapsed().expect("it is after 1970").as_secs() + days * 86_400 + 3_600)
}

fn listener(Identity { cert_file, key_file }: &Identity) -> String {
    format!("rediss://127.0.0.1:{}/?cert_file={cert_file}&key_file={key_file}", free_port())
}

/// Starts a proxy, and returns it with its admin address and the warnings of `check`.
async fn start_and_check(primary: &str, listen: &str) -> (Proxy, String, String) {
    let options = patient([primary]).set("admin.listen", "127.0.0.1:0").argument("--listen").argument(listen);
    let proxy = start(options).await;
    let check = run_program(PROXY, &["check", "--primary", primary, "--listen", listen], &[]).await;
    assert!(check.status.success(), "{check:?}");
    let admin = admin_address(&proxy).await;
    (proxy, admin, String::from_utf8_lossy(&check.stderr).into_owned())
}

#[tokio::test]
async fn ending_certificates_are_reported_until_they_are_renewed() {
    let (authority, end) = (Authority::new(), in_days(3));
    let [own, primarys] = ["own", "primary"].map(|file| authority.issue_ending(file, &["127.0.0.1"], end));
    let primary = server(TlsPort::new(&authority, primarys.clone())).await;
    let url = address(&primary, &format!("ca_file={}", authority.ca_file()));
    let (proxy, admin, check) = start_and_check(&url, &listener(&own)).await;
    let (metrics, state) = (get(&admin, "/metrics").await.body, get(&admin, "/state").await.body);
    for name in [own.cert_file, primary.tls_address()] {
        let warning = format!("{name} expires in 3 days");
        proxy.wait_for_log(&warning).await;
        assert!(check.contains(&warning) && state.contains(&warning), "{check}\n{state}");
        let label = format!("{{certificate=\"{name}\"}}");
        assert!(
            metrics.contains(&format!("certificate_expiry_timestamp_seconds{label} {}", end.as_secs())),
            "{metrics}"
        );
        assert!(metrics.contains(&format!("certificate_expiring{label} 1")), "{metrics}");
    }

    // The links stay open, and their sessions could be resumed.
    for file in ["own", "primary"] {
        local(&authority, file);
    }
    let path = primarys.cert_file.replace("/primary.pem", "/./primary.pem");
    let (name, value) = if primary.kind() == Kind::Dragonfly { ("tls", "true") } else { ("tls-cert-file", &*path) };
    let reload = ["CONFIG", "SET", name, value];
    assert_eq!(primary.command(&reload).await, Value::ok());
    get_until(&admin, "/state", |page| !page.body.contains("expires in")).await;
}

#[tokio::test]
async fn an_ending_certificate_is_shown_in_a_browser() {
    let authority = Authority::new();
    let own = authority.issue_ending("own", &["127.0.0.1"], in_days(3));
    let primary = server(TlsPort::new(&authority, local(&authority, "primary"))).await;
    let url = address(&primary, &format!("ca_file={}", authority.ca_file()));
    let (_proxy, admin, _) = start_and_check(&url, &listener(&own)).await;

    let shown = ["but a certificate expires soon", &format!("{} expires in 3 days", own.cert_file)];
    Browser::open(&admin).await.shows("status", &shown).await;
}

#[tokio::test]
async fn certificates_with_time_left_are_only_exported() {
    let authority = Authority::new();
    let identity = authority.issue_ending("both", &["127.0.0.1"], in_days(15));
    let primary = server(TlsPort::new(&authority, identity.clone())).await;
    let url = address(&primary, &format!("ca_file={}", authority.ca_file()));
    let (_proxy, admin, check) = start_and_check(&url, &listener(&identity)).await;
    assert!(!check.contains("expire") && !get(&admin, "/state").await.body.contains("expires"), "{check}");
    let metrics = get(&admin, "/metrics").await.body;
    let expiring: Vec<_> =
        metrics.lines().filter(|line| line.starts_with("redlock_proxy_certificate_expiring")).collect();
    assert!(expiring.len() == 2 && expiring.iter().all(|line| line.ends_with(" 0")), "{expiring:?}");
}

#[tokio::test]
async fn check_names_a_primary_whose_certificate_has_expired() {
    let authority = Authority::new();
    let primary = server(TlsPort::new(&authority, authority.issue_until("old", &["127.0.0.1"], 2020))).await;
    let url = address(&primary, &format!("ca_file={}", authority.ca_file()));
    let check = run_program(PROXY, &["check", "--primary", &url], &[]).await;
    assert!(
        String::from_utf8_lossy(&check.stderr).contains(&format!("{} expired", primary.tls_address())),
        "{check:?}"
    );
}
