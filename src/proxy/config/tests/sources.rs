//! Tests of source precedence, unknown names and error locations.

use std::ffi::OsString;

use super::*;

#[test]
fn a_flag_beats_a_variable_beats_the_file_beats_the_default() {
    let attempts = |given: &Given| given.config().attempts;
    let given = three_primaries();
    assert_eq!(attempts(&given), 3);
    let given = given.file("attempts: 4\nlisten: [f:1, f:2]\n");
    assert_eq!(attempts(&given), 4);
    let given = given.variable("REDLOCK_PROXY_ATTEMPTS", "5").variable("REDLOCK_PROXY_LISTEN", "v:1");
    assert_eq!(attempts(&given), 5);
    let given = given.flag("attempts", "6");
    assert_eq!(attempts(&given), 6);
    // Lists are replaced, not merged.
    assert_eq!(given.config().listen, [Address::Tcp { host: "v".to_owned(), port: 1 }.into()]);
    // An overridden value is not validated.
    assert_eq!(attempts(&three_primaries().file("attempts: many\n").flag("attempts", "7")), 7);
}

#[test]
fn unknown_keys_are_refused_with_a_suggestion() {
    for (text, expected) in [
        ("max_ttl: 5\n", "1: max_ttl: is not a key; did you mean `max_ttl_ms`?"),
        ("connections: 5\n", "1: connections: is not a key; did you mean `limits.connections`?"),
        ("limits:\n  conections: 5\n", "2: limits.conections: is not a key; did you mean `limits.connections`?"),
        ("limits.connections: 5\n", "1: limits.connections: write `limits:` and `connections:` indented below it"),
        ("limits: 5\n", "1: limits: is an integer; it is a section, so indent its keys below it"),
        ("'': {attempts: 1}\n", "1: is not a key; `redlock-proxy check --primary localhost:6379` lists all keys"),
        (
            "\"a\\nb\": 1\n",
            "1: <redacted>: is not a key; `redlock-proxy check --primary localhost:6379` lists all keys",
        ),
        ("upstreams: a:1\n", "1: upstreams: is not a key; did you mean `upstream`?"),
        ("attempts: 1\nattempts: 2\n", "2: attempts: is given twice; keep one of the two"),
        ("limits:\n  key_bytes: 1\ntcp:\nlimits:\n", "4: limits: is given twice; keep one of the two"),
        ("limits:\n  key_bytes: 1\n  key_bytes: 2\n", "3: limits.key_bytes: is given twice"),
    ] {
        let refusal = three_primaries().file(text).refusal();
        assert!(refusal.starts_with(&format!("redlock.yaml:{expected}")), "{refusal}");
    }
    let refusal = three_primaries().variable("REDLOCK_PROXY_LIMITS__WAITERZ", "1").refusal();
    assert!(refusal.starts_with("REDLOCK_PROXY_LIMITS__WAITERZ: is not a key's variable"), "{refusal}");
    let refusal = three_primaries().variable("REDLOCK_PROXY_ATEMPTS", "1").refusal();
    assert_eq!(refusal, "REDLOCK_PROXY_ATEMPTS: is not a key's variable; did you mean REDLOCK_PROXY_ATTEMPTS?");
    let refusal = three_primaries().flag("atempts", "1").refusal();
    assert_eq!(refusal, "--set atempts: atempts: is not a key; did you mean `attempts`?");
    let refusal = three_primaries().flag("attempts", "1").flag("attempts", "2").refusal();
    assert_eq!(refusal, "--set attempts: attempts: was already set by --set attempts; keep one of the two");
    three_primaries().file("limits:\n  # all commented out\n").variable("OTHER_LISTEN", "x").config();
}

#[test]
fn malformed_file_is_refused_with_a_clear_error() {
    for (bytes, expected) in [
        (b"".as_slice(), ": is empty; name at least `primaries:`"),
        (b"# nothing\n", ": is empty; name at least `primaries:`"),
        (b"- a:1\n- b:1\n", ":1: is a list; it must be `key: value` lines, as in `attempts: 3`"),
        (b"just text\n", ":1: is text; it must be `key: value` lines"),
        (b"attempts: 3\nlimits:\n\tkey_bytes: 5\n", ":3: is not YAML: "),
        (b"attempts: [3\n", ":2: is not YAML: "),
        (b"attempts: 3\n# caf\xe9\n", ":2: is not UTF-8"),
    ] {
        // No primaries are set, but missing keys are not reported in addition to an unreadable file.
        let refusal = nothing().file(bytes).refusal();
        assert!(refusal.starts_with(&format!("redlock.yaml{expected}")), "{refusal}");
        assert_eq!(refusal.lines().count(), 1, "{refusal}");
    }
    assert!(nothing().file("a:\n\tb: 5\n").refusal().ends_with("; in line 2 there is a tab: write ordinary spaces"));
    let mut missing = nothing();
    missing.sources.file = Some(missing.folder.path().join("none.yaml"));
    assert!(missing.refusal().starts_with("none.yaml: cannot be read: No such file"));
    let large = nothing().file(vec![b'#'; 1024 * 1024 + 1]).refusal();
    assert_eq!(large, "redlock.yaml: is larger than 1048576 bytes");
}

#[test]
fn whitespace_lookalike_is_reported_with_its_line() {
    let refusal = three_primaries().file("limits:\n\u{a0}\u{a0}waiters: 5\n").refusal();
    assert!(refusal.contains("is not a key"), "{refusal}");
    let expected = "redlock.yaml:2: there is a no-break space (U+00A0) in this line; write ordinary spaces";
    assert!(refusal.lines().any(|line| line == expected), "{refusal}");
    let warnings = three_primaries().file("upstream: {address: u:1, user: a\u{a0}, password: b}\n").warnings();
    assert!(warnings.contains(&expected.replace(":2:", ":1:")), "{warnings:?}");
}

#[test]
fn all_problems_are_reported_in_location_order() {
    let text = "\
attempts: 0
primaries:
  - nowhere
  - b:2
limits:
  connections: none
lissten: [a:1]
quorum: 9
";
    let refusal = nothing().file(text).variable("REDLOCK_PROXY_LOG__FORMAT", "xml").flag("max_ttl_ms", "1").refusal();
    let expected = "\
redlock.yaml:1: attempts: 0 is out of range; expected: attempts, 1 to 100
redlock.yaml:3: primaries[0]: the address has no port; write `host:port`, as in `127.0.0.1:6379`
redlock.yaml:6: limits.connections: `none` is not an integer; expected: clients, 1 to 1000000
redlock.yaml:7: lissten: is not a key; did you mean `listen`?
REDLOCK_PROXY_LOG__FORMAT: log.format: `xml` is not known; expected: text or json
--set max_ttl_ms: max_ttl_ms: 1 is out of range; expected: milliseconds, 1000 to 86400000";
    assert_eq!(refusal, expected);
}

#[test]
fn substituted_variable_takes_the_type_of_its_key() {
    let given = |text: &str| three_primaries().file(text).variable("VALUE", "7").variable("HIDDEN", "hidden");
    assert_eq!(given("attempts: ${VALUE}\n").config().attempts, 7);
    assert_eq!(given("attempts: ${UNSET:-8}\n").config().attempts, 8);
    assert_eq!(given("key_prefix: a$$b${VALUE}\n").config().key_prefix, "a$b7");
    let refusal = given("attempts: ${HIDDEN}\n").refusal();
    assert!(refusal.starts_with("redlock.yaml:1: attempts: `${HIDDEN}` is not an integer"), "{refusal}");
    assert!(!refusal.contains("hidden"), "{refusal}");
    let refusal = given("attempts: 3\nkey_prefix: ${UNSET}\n").refusal();
    let expected = "redlock.yaml:2: key_prefix: the variable UNSET is not set; set it, or write `${UNSET:-default}`";
    assert_eq!(refusal, expected);
    let mut given = given("key_prefix: ${BINARY}\n");
    let binary = std::os::unix::ffi::OsStringExt::from_vec(vec![0xff]);
    given.sources.environment.push((OsString::from("BINARY"), binary));
    assert_eq!(given.refusal(), "redlock.yaml:1: key_prefix: the variable BINARY is not UTF-8");
}

#[test]
fn kubernetes_service_variables_are_ignored() {
    // For the services `redlock-proxy` and `redlock-proxy-main`.
    let variables = [
        ("REDLOCK_PROXY_SERVICE_HOST", "10.96.3.4"),
        ("REDLOCK_PROXY_SERVICE_PORT", "6379"),
        ("REDLOCK_PROXY_SERVICE_PORT_REDIS", "6379"),
        ("REDLOCK_PROXY_PORT", "tcp://10.96.3.4:6379"),
        ("REDLOCK_PROXY_PORT_6379_TCP", "tcp://10.96.3.4:6379"),
        ("REDLOCK_PROXY_PORT_6379_TCP_PROTO", "tcp"),
        ("REDLOCK_PROXY_PORT_6379_TCP_PORT", "6379"),
        ("REDLOCK_PROXY_PORT_6379_TCP_ADDR", "10.96.3.4"),
        ("REDLOCK_PROXY_MAIN_SERVICE_HOST", "10.96.3.5"),
        ("REDLOCK_PROXY_MAIN_PORT", "tcp://10.96.3.5:6379"),
        ("REDLOCK_PROXY_MAIN_PORT_6379_TCP_ADDR", "10.96.3.5"),
    ];
    let given = variables.iter().fold(three_primaries(), |given, (name, value)| given.variable(name, value));
    assert_eq!(format!("{:?}", given.config()), format!("{:?}", three_primaries().config()));
    for (name, value) in [("REDLOCK_PROXY_PORT", "6379"), ("REDLOCK_PROXY_PORT_X_TCP", "1")] {
        let refusal = three_primaries().variable(name, value).refusal();
        assert!(refusal.starts_with(name), "{refusal}");
    }
}

#[test]
fn no_empty_variable_passes_in_silence() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, "primaries: [a:1]\nusers: ${USERS}\n").expect("written");
    let names = keys::KEYS.iter().map(|key| key.variable()).chain(["USERS".to_owned()]);
    for name in names {
        let mut environment = vec![(name.clone().into(), "".into())];
        environment.extend((name != "USERS").then(|| ("USERS".into(), "[{name: a, password: secret}]".into())));
        match Config::load(&Sources { file: Some(file.path().into()), environment, flags: Vec::new() }) {
            Ok((_, warnings)) => assert!(warnings.iter().any(|warning| warning.to_string().contains(&name)), "{name}"),
            Err(error) => assert!(!name.ends_with("USERS"), "{error}"),
        }
    }
}
