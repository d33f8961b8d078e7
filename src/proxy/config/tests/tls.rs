//! Tests of the settings for certificates and keys, and of the errors for unusable files.

use redlock_net::tls::ClientFiles;
use support::Authority;

use super::*;

#[test]
fn server_accepts_a_ca_and_a_client_certificate() {
    let authority = Authority::new();
    let (ca, own) = (authority.ca_file(), authority.issue("proxy", &["proxy.example"]));
    let (certificate, key) = (&own.cert_file, &own.key_file);
    let text = format!(
        "primaries:
  - address: rediss://a:1/2
    user: me
    password: secret
    tls: {{ca_file: {ca}, cert_file: {certificate}, key_file: {key}, server_name: redis.example}}
  - {{address: 'b:1', tls: {{ca_file: {ca}}}}}
  - rediss://c:1?ca_file={ca}
  - {{address: 'd:1', tls: {{insecure_skip_verify: true}}}}
  - e:1
upstream: {{sentinels: ['rediss://s:1?ca_file={ca}'], service: main, tls: {{ca_file: {ca}}}}}
listen:
  - {{address: '127.0.0.1:1', tls: {{cert_file: {certificate}, key_file: {key}, client_ca_file: {ca}}}}}
  - rediss://127.0.0.1:2?cert_file={certificate}&key_file={key}
"
    );
    let given = nothing().file(&text);
    let config = given.config();
    let files: Vec<Option<ClientFiles>> =
        config.primaries.iter().map(|primary| primary.tls().map(|tls| tls.files().clone())).collect();
    let by_authority = ClientFiles { ca: Some(ca.into()), ..ClientFiles::default() };
    let full = ClientFiles {
        identity: Some((certificate.into(), key.into())),
        server_name: Some("redis.example".to_owned()),
        ..by_authority.clone()
    };
    let anybody = ClientFiles { insecure: true, ..ClientFiles::default() };
    assert_eq!(files, [Some(full), Some(by_authority.clone()), Some(by_authority.clone()), Some(anybody), None]);
    let Some(Upstream::Service(service)) = &config.upstream else { panic!("a service") };
    assert_eq!(service.tls.as_ref().map(|tls| tls.files()), Some(&by_authority));
    assert!(config.listen.iter().all(|listen| listen.tls.is_some()));
    assert_eq!(config.certificates().len(), 2 + 4 + 2);

    let warnings = given.warnings();
    assert!(
        warnings.iter().any(|text| text.contains("primaries[3].tls: anybody can pose as this server")),
        "{warnings:?}"
    );
    // The output of `check` loads again.
    let again = nothing().file(given.load().expect("valid").to_yaml().replace("<redacted>", "secret"));
    assert_eq!(format!("{:?}", Config { is_max_ttl_explicit: false, ..again.config() }), format!("{config:?}"));
}

#[test]
fn unusable_tls_files_are_reported_with_their_line() {
    let authority = Authority::new();
    let (one, other) = (authority.issue("one", &["a"]), authority.issue("other", &["a"]));
    let (certificate, key, wrong_key) = (one.cert_file, one.key_file, other.key_file);
    for (tls, expected) in [
        ("{ca_file: /nowhere}".to_owned(), "tls.ca_file: `/nowhere` cannot be read: No such file"),
        (format!("{{ca_file: {key}}}"), "holds no certificate; it must begin with `-----BEGIN CERTIFICATE-----`"),
        (format!("{{cert_file: {certificate}, key_file: {wrong_key}}}"), "is not the key of the certificate in"),
        (format!("{{cert_file: {certificate}, key_file: {certificate}}}"), "holds no private key"),
        (format!("{{cert_file: {certificate}}}"), "tls: has one of `cert_file` and `key_file`; give both or none"),
        ("{ca: /x}".to_owned(), "tls.ca: is not known here; `ca_file`"),
        ("5".to_owned(), "tls: must be a mapping, such as"),
    ] {
        let refusal = three_primaries().file(format!("upstream:\n  address: u:1\n  tls: {tls}\n")).refusal();
        assert!(refusal.starts_with("redlock.yaml:3: upstream.tls") && refusal.contains(expected), "{refusal}");
        assert_eq!(refusal.lines().count(), 1, "{refusal}");
    }
    for (text, expected) in [
        ("{address: 'unix:/x', tls: true}", "is a Unix socket, on which there is no TLS"),
        ("{address: 'rediss://u?ca_file=/x', tls: {ca_file: /y}}", "has its TLS settings in two places; keep one"),
    ] {
        let refusal = three_primaries().file(format!("upstream: {text}\n")).refusal();
        assert!(refusal.contains(expected), "{refusal}");
    }
    let refusal = three_primaries().file("listen: [{address: 'a:1', tls: {cert_file: /x}}]\n").refusal();
    assert_eq!(refusal, "redlock.yaml:1: listen[0].tls: needs `cert_file` and `key_file`: who the proxy is");
}
