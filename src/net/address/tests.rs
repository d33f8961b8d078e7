use super::*;
use crate::tls::{ClientFiles, ServerFiles};

fn tcp(host: &str, port: u16) -> Address {
    Address::Tcp { host: host.to_owned(), port }
}

fn endpoint(text: &str) -> Result<Endpoint, String> {
    text.parse().map_err(|error: AddressError| error.to_string())
}

#[test]
fn every_address_form_is_parsed() {
    for (text, address) in [
        ("host:1", tcp("host", 1)),
        (" Host.Example:65535 ", tcp("host.example", 65535)),
        ("[::1]:6379", tcp("::1", 6379)),
        ("[0:0:0:0:0:0:0:1]:6379", tcp("::1", 6379)),
        ("[fe80::1%eth0]:1", tcp("fe80::1%eth0", 1)),
        ("redis://host", tcp("host", 6379)),
        ("redis://host/", tcp("host", 6379)),
        ("redis://host:1", tcp("host", 1)),
        ("redis://[::1]", tcp("::1", 6379)),
        ("redis://[::1]:1/", tcp("::1", 1)),
        ("unix:/run/redis.sock", Address::Unix("/run/redis.sock".into())),
        ("unix:///run/redis.sock", Address::Unix("/run/redis.sock".into())),
    ] {
        assert_eq!(endpoint(text), Ok(Endpoint::at(address)), "{text}");
    }
}

#[test]
fn credentials_and_database_are_percent_decoded() {
    for (text, user, password, database) in [
        ("redis://u:p@h/3", Some("u"), Some("p"), 3),
        ("redis://:p@h", None, Some("p"), 0),
        ("redis://u@h", Some("u"), None, 0),
        ("redis://:@h", None, None, 0),
        ("redis://a%3Ab:p%40%25%2f%C3%BC@h:1/4294967295", Some("a:b"), Some("p@%/ü"), u32::MAX),
        // Unencoded special characters still parse as intended.
        ("redis://u:p@ss/w:rd@h", Some("u"), Some("p@ss/w:rd"), 0),
    ] {
        let endpoint = endpoint(text).expect(text);
        let secret = endpoint.password.as_ref().map(Secret::expose);
        assert_eq!(
            (endpoint.user.as_deref(), secret.as_deref(), endpoint.database),
            (user, password, database),
            "{text}"
        );
    }
}

#[test]
fn invalid_address_error_shows_the_correct_form() {
    for (text, expected) in [
        ("", "write `host:port`"),
        ("host", "the address has no port; write `host:port`, as in `127.0.0.1:6379`"),
        ("6379", "has no host; write `host:port`"),
        ("[::1]", "the address has no port; write `host:port`, as in `127.0.0.1:6379`"),
        (":6379", "no host in front of the port; write `127.0.0.1:6379`"),
        ("*:6379", "write `0.0.0.0:6379`"),
        ("::1:6379", "an IPv6 address stands in brackets: `[::1]:6379`"),
        ("[::1:6379", "opens a bracket that is not closed"),
        ("[host]:6379", "is not an IPv6 address"),
        ("[::1]6379", "no colon after the bracket; write `[::1]:6379`"),
        ("host:", "the port is not a number; write 1 to 65535"),
        ("host:redis", "the port is not a number"),
        ("host:+1", "the port is not a number"),
        ("host:65536", "the port is too large; write 1 to 65535"),
        ("a b:1", "the host's name has a wrong character"),
        ("u:p@host:1", "needs the form `redis://user:password@host:port`"),
        ("rediss://host?ca_file", "an option behind the `?` is `name=value`"),
        ("rediss://host?ca=/x", "an option behind the `?`: is not known here; `ca_file`, `cert_file`, `key_file`"),
        ("rediss://host?cert_file=/x", "has one of `cert_file` and `key_file`; give both or none"),
        ("rediss://host?insecure_skip_verify=maybe", "`maybe` is not a boolean"),
        ("rediss://host#x", "write `rediss://user:password@host:port/database`"),
        ("http://host:1", "the scheme is not known; write `host:port`, `redis://host:port` or `unix:/path`"),
        ("redis://", "no host in front of the port"),
        ("redis://host/x", "the database is not a number"),
        ("redis://host/4294967296", "the database's number is too large"),
        ("redis://host/0?x=1", "options behind `?` or `#` are not supported"),
        ("redis://u:100%@host", "a `%` in the password that begins no code; write `%25`"),
        ("redis://u:%zz@host", "a `%` in the password that begins no code"),
        ("redis://%ff:p@host", "the user is not UTF-8"),
        ("unix:redis.sock", "is not absolute; write `unix:/path`"),
        ("unix:/", "names no socket"),
    ] {
        let error = endpoint(text).expect_err(text);
        assert!(error.contains(expected), "{text}: {error}");
    }
    let long = endpoint(&format!("unix:/{}", "x".repeat(200))).expect_err("too long");
    assert!(long.contains("is not a socket's path"), "{long}");
}

#[test]
fn errors_never_quote_a_possible_password() {
    for text in [
        "redis://u:hidden",
        "redis://u:hidden/0",
        "redis://u:x/hidden",
        "redis://:hidden",
        "u:hidden@host",
        "redis://u:hidden%@host:1",
        "redis://u:hidden@host:x",
        "redis://u:hidden@a b",
        "redis://u:v:hidden",
        "rediss://u:hidden@host?x",
        "rediss://u:hidden?x=y@host#",
        "http://u:hidden@host",
        "redis://u:hidden@host?x",
        "redis://u:hidden@[host]:1",
    ] {
        let error = endpoint(text).expect_err(text);
        assert!(!error.contains("hidden"), "{text}: {error}");
    }
}

#[test]
fn listen_address_rejects_credentials_and_database() {
    let listen = |text: &str| text.parse::<Address>().map_err(|error| error.to_string());
    assert_eq!(listen("redis://host"), Ok(tcp("host", 6379)));
    assert_eq!(listen("host:0"), Ok(tcp("host", 0)));
    assert!(listen("redis://u:p@host").expect_err("credentials").contains("no user and no password"));
    assert!(listen("redis://host/1").expect_err("a database").contains("no database"));
}

#[test]
fn tls_options_are_parsed_from_the_query() {
    let tls = |text: &str| endpoint(text).expect(text).tls.map(|tls| tls.files().clone());
    assert_eq!(tls("redis://host"), None);
    assert_eq!(tls("rediss://host:1/2"), Some(ClientFiles::default()));
    let text = "rediss://u:p?w@h/?ca_file=/a%20b.pem&cert_file=/c&key_file=/k&server_name=redis.example";
    let files = ClientFiles {
        ca: Some("/a b.pem".into()),
        identity: Some(("/c".into(), "/k".into())),
        server_name: Some("redis.example".to_owned()),
        insecure: false,
    };
    assert_eq!(tls(text), Some(files));
    assert_eq!(endpoint(text).expect(text).password.as_ref().map(Secret::expose).as_deref(), Some("p?w"));
    assert!(tls("rediss://h?insecure_skip_verify=true").is_some_and(|files| files.insecure));

    let (address, tls) = Address::with_tls("rediss://0.0.0.0:1?cert_file=/c&key_file=/k&client_ca_file=/a")
        .expect("the arguments are valid");
    let files = ServerFiles { identity: ("/c".into(), "/k".into()), client_ca: Some("/a".into()) };
    assert_eq!((address, tls.map(|tls| tls.files().clone())), (tcp("0.0.0.0", 1), Some(files)));
    let error = Address::with_tls("rediss://0.0.0.0:1").expect_err("who is it?").to_string();
    assert_eq!(error, "needs `cert_file` and `key_file`: who the proxy is");
}

#[test]
fn displayed_address_round_trips() {
    for text in ["host:1", "[::1]:1", "unix:/run/a b", "[fe80::1%eth0]:1"] {
        assert_eq!(text.parse::<Address>().expect(text).to_string(), text);
    }
}
