use super::*;

#[test]
fn typo_suggests_the_intended_key() {
    for (name, expected) in [
        ("primarys", "primaries"),
        ("max_ttl", "max_ttl_ms"),
        ("max-ttl-ms", "max_ttl_ms"),
        ("limits.conections", "limits.connections"),
        ("connections", "limits.connections"),
        ("password", "auth.password"),
        ("tcp.connections", "limits.connections"),
        ("loglevel", "log.level"),
    ] {
        assert_eq!(nearest(name).map(|key| key.path), Some(expected), "{name}");
    }
    for name in ["", "x", "something else altogether"] {
        assert_eq!(nearest(name).map(|key| key.path), None, "{name}");
    }
}

#[test]
fn kubernetes_variables_are_distinguished_from_typos() {
    for name in ["SERVICE_HOST", "SERVICE_PORT", "SERVICE_PORT_REDIS", "PORT", "PORT_6379_TCP_ADDR"] {
        let text = unknown_variable(&format!("REDLOCK_PROXY_{name}"));
        assert!(text.contains("enableServiceLinks: false"), "{name}: {text}");
    }
    assert!(unknown_variable("REDLOCK_PROXY_LIMITS__CONECTIONS").contains("REDLOCK_PROXY_LIMITS__CONNECTIONS?"));
}
