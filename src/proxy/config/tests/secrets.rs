//! No error, warning or output of `check` shows a password, whatever its syntax and wherever it was put.

use proptest::prelude::*;

use super::*;

/// The ways in which Redis clients and hosting services write a password in a URL or connection string. `@@` is the
/// placeholder for the password.
const SYNTAXES: [&str; 24] = [
    "redis://user:@@@host:1/0",
    "rediss://:@@@host:1?ssl_cert_reqs=none",
    "redis://:@@@host:port",
    "redis://user:@@",
    "redis://@@@host:1",
    "redis:/:@@@host:1",
    "valkey+sentinel://:@@@host:1,other:2/main",
    "redis://host:1?password=@@",
    "rediss://host:1/0?db=1&password=@@",
    "tcp://host:1?auth[]=user&auth[]=@@",
    "unix://:@@@/run/redis.sock",
    "unix:///run/redis.sock?db=0&password=@@",
    "user:@@@host:1",
    "@@@host:1",
    "host:1:@@",
    "host:1,password=@@,ssl=True,abortConnect=False",
    "password=@@,host:1",
    "Server=host;Port=1;Password=@@;",
    "host=host port=1 password=@@",
    "redis-cli -h host:1 -a @@",
    "[redis://:@@@host:1",
    "{address: 'host:1', password: @@}",
    "[{address: 'host:1', password:@@}]",
    "{sentinels: ['host:1'], service: main, pasword: @@}",
];

/// Templates that put a value in a nested field of the configuration file, rather than directly under a key.
const FIELDS: [&str; 8] = [
    "primaries:\n  - @@\n",
    "primaries:\n  - address: @@\n",
    "primaries:\n  - address: a:1\n    password_file: @@\n",
    "upstream:\n  service: main\n  sentinels: @@\n",
    "upstream:\n  service: main\n  sentinels: [s:1]\n  database: @@\n",
    "listen:\n  - address: unix:/s\n    group: @@\n",
    "auth:\n  @@\n",
    "@@\n",
];

/// A substring of every punctuation-separated part of the test passwords, so that partial leaks are detected.
const PART: &str = "xy7k";

/// Returns all text that loading this configuration would show to the user.
fn output(given: &Given) -> String {
    given
        .load()
        .map_or_else(|refusal| refusal, |effective| format!("{:?}\n{}", effective.warnings, effective.to_yaml()))
}

/// Asserts that no error or other output reveals the password in `value`. The value is tried as that of `key` in the
/// file, a variable and a flag, and in `field`, a template for a nested field of the file.
fn assert_hidden(value: &str, key: &Key, field: &str) {
    let quoted = redlock_net::files::quote(value);
    let given = SOURCES.map(|source| nothing().key(source, key, value)).into_iter().chain([
        nothing().key(Source::File, key, &quoted),
        nothing().key(Source::File, key, "${VALUE}").variable("VALUE", value),
        nothing().entry("--primary", "primaries", value),
        nothing().flag(value, ""),
        nothing().file(field.replace("@@", value)),
        nothing().file(field.replace("@@", &quoted)),
        Given { sources: Sources { file: Some(value.into()), ..Sources::default() }, ..nothing() },
    ]);
    for (number, given) in given.enumerate() {
        let output = output(&given);
        assert!(!output.to_lowercase().contains(PART), "{value} ({number}) in {} or {field:?}: {output}", key.path);
    }
}

/// Returns the configuration keys that must not display a password given to them by mistake: all except those that
/// accept and display nearly any text.
fn strict_keys() -> Vec<&'static Key> {
    KEYS.iter()
        .copied()
        .filter(|key| !["key_prefix", "adopt", "adopt_pending", "log.level"].contains(&key.path))
        .collect()
}

#[test]
fn no_address_syntax_leaks_its_password() {
    for syntax in SYNTAXES {
        for (key, field) in [&keys::PRIMARIES, &keys::UPSTREAM, &keys::LISTEN].into_iter().cycle().zip(FIELDS) {
            assert_hidden(&syntax.replace("@@", "Xy7k,xy7k,xy7k="), key, field);
        }
    }
}

proptest! {
    #[test]
    fn no_key_leaks_a_connection_string(
        syntax in prop::sample::select(SYNTAXES.as_slice()),
        password in "[!-/:-@\\[-`{-~]?Xy7k([!-/:-@\\[-`{-~]xy7k){0,2}=?",
        key in prop_oneof![Just(&*keys::PRIMARIES), Just(&*keys::UPSTREAM), prop::sample::select(strict_keys())],
        field in prop::sample::select(FIELDS.as_slice()),
    ) {
        // These are valid addresses, with the host `xy7k` and the user `Xy7k` respectively.
        prop_assume!(!(syntax == "redis://@@@host:1" && password.contains(':')));
        prop_assume!(!(syntax == "redis://user:@@" && password.contains('@')));
        assert_hidden(&syntax.replace("@@", &password), key, field);
    }
}

#[test]
fn connection_string_error_shows_the_address_form() {
    let refusal = nothing().variable("REDLOCK_PROXY_PRIMARIES", "host:6380,password=Xy7k=,ssl=True").refusal();
    assert!(refusal.contains("`rediss://:password@host:port`"), "{refusal}");
}

#[test]
fn a_secret_in_the_wrong_place_is_not_quoted() {
    let pem = "-----BEGIN PRIVATE KEY-----\nXy7k\n-----END PRIVATE KEY-----\n";
    for given in [
        three_primaries().flag("auth.password_file", "Xy7k"),
        three_primaries().flag("auth.password Xy7k", ""),
        three_primaries().file("auth: {password: a,Xy7k}\n"),
        three_primaries().file("auth:\n  password: a${Xy7k!}\n"),
        three_primaries().file("log:\n  level: ${SECRET}\n").variable("SECRET", "Xy7k"),
        three_primaries()
            .file("upstream: {address: u:1, tls: {cert_file: /c, key_file: '${KEY}'}}")
            .variable("KEY", pem),
        three_primaries().file("upstream: {address: u:1, tls: {ca_file: '${KEY}'}}").variable("KEY", pem),
    ] {
        let refusal = given.refusal();
        assert!(!refusal.contains("Xy7k"), "{refusal}");
    }
}
