//! Tests of values that do not parse as intended: passwords that are YAML syntax, and names with invisible characters.

use proptest::prelude::*;

use super::*;

/// YAML templates for every field of the configuration file that takes a password. `@@` is the placeholder for the
/// password.
const PLACES: [&str; 8] = [
    "# süß\nauth:\n  password: @@\n",
    "auth:\r\n  \"password\": @@\r\n  # a comment\r\nattempts: 3\r\n",
    "auth:\n  password:\n    @@\n",
    "auth:\n  password: first\n  second_password: @@",
    "primaries:\n  - password: @@\n    address: a:1\n",
    "upstream:\n  address: u:1\n  password: @@\n",
    "upstream:\n  sentinels: [s:1]\n  service: main\n  password: @@\n",
    "upstream:\n  service: main\n  sentinels:\n    - address: s:1\n      password: @@\n",
];

fn with_password(place: &str, password: &str) -> Given {
    let given = if place.starts_with("primaries") { nothing() } else { three_primaries() };
    given.file(place.replace("@@", password))
}

/// Returns the password in `config` that is set by `place`, one of the YAML templates in `PLACES`.
fn password_at(place: &str, config: &Config) -> Option<String> {
    let password = match &config.upstream {
        Some(Upstream::Server(server)) => &server.password,
        Some(Upstream::Service(service)) if service.password.is_some() => &service.password,
        Some(Upstream::Service(service)) => &service.sentinels[0].password,
        _ if place.starts_with("primaries") => &fixed(&config.primaries[0]).password,
        _ if place.contains("second") => &config.second_password,
        _ => &config.password,
    };
    password.as_ref().map(|password| password.expose().to_string())
}

#[test]
fn a_password_that_is_yaml_syntax_is_refused() {
    let passwords = "#Xy7k2 ##Xy7k2 &Xy7k2 &Xy7k2:a &Xy7k2?a &Xy7k2,a *Xy7k2 !Xy7k2 !!Xy7k2 !<Xy7k2> ! | >- |#Xy7k2 ''#Xy7k2 \
                     [Xy7k2] {Xy7k2} @Xy7k2 %Xy7k2 123456";
    for place in PLACES {
        for password in passwords.split(' ').chain(["&Xy7k2 #a", "!!int Xy7k2", "!!null Xy7k2", "! Xy7k2"]) {
            let refusal = with_password(place, password).refusal();
            let is_clear =
                refusal.contains("put it in quotes") || (place.contains("\n    @@") && refusal.contains("YAML"));
            assert!(is_clear && !refusal.contains("Xy7k2"), "{password} in {place}: {refusal}");
        }
    }
    let refusal = three_primaries().file("auth:\n  password_file: #secret\n").refusal();
    assert_eq!(
        refusal,
        "redlock.yaml:2: auth.password_file: is read by YAML as a comment (`#`), not as text; put it in quotes"
    );
}

#[test]
fn yaml_in_a_flag_or_a_variable_is_checked_too() {
    for source in SOURCES {
        for password in ["&Xy7k2", "!!Xy7k2 ", "#Xy7k2\n "] {
            for (key, value) in [
                (&keys::UPSTREAM, "{sentinels: ['s:1'], service: main, password: @@}"),
                (&keys::PRIMARIES, "[{address: 'a:1', password: @@}]"),
            ] {
                let refusal = nothing().key(source, key, &value.replace("@@", password)).refusal();
                assert!(refusal.contains(".password: is read by YAML as"), "{password} by {source:?}: {refusal}");
            }
        }
    }
    // Elsewhere, a flag's value is not parsed as YAML.
    let config = three_primaries().flag("auth.password", "#Xy7k2").config();
    assert_eq!(config.password, Some(Secret::new("#Xy7k2".to_owned())));
}

#[test]
fn a_deliberate_password_or_null_keeps_its_meaning() {
    for place in PLACES {
        for (written, expected) in [
            ("", None),
            ("# none yet", None),
            ("null #none", None),
            ("~", None),
            ("''", None),
            ("\"\" #none", None),
            ("&unused null", None),
            ("${UNSET:-} #optional", None),
            ("'#Xy7k2'", Some("#Xy7k2")),
            ("\"&Xy7k2\" #quoted", Some("&Xy7k2")),
            ("Xy#7k2 # a comment", Some("Xy#7k2")),
            ("!!str 123456", Some("123456")),
        ] {
            let effective = with_password(place, written).load().expect(written);
            assert_eq!(password_at(place, &effective.config).as_deref(), expected, "{written} in {place}");
            assert!(effective.warnings.iter().all(|warning| !warning.key.contains("password")), "{written}");
        }
    }
    let given = three_primaries().file("upstream: {address: u:1, password: &both Xy7k2}\nauth:\n  password: *both\n");
    assert_eq!((given.config().password, given.warnings()), (Some(Secret::new("Xy7k2".to_owned())), vec![]));
    let given = three_primaries().file("auth:\n  password:\n  #password_file: /run/secret\n");
    assert_eq!((given.config().password, given.warnings()), (None, vec![]));
}

#[test]
fn a_password_that_may_be_cut_or_padded_gets_a_warning() {
    for (given, expected) in [
        (with_password(PLACES[0], "Xy #7k2"), "loses its end"),
        (with_password(PLACES[0], "&Xy 7k2"), "loses its first word"),
        (with_password(PLACES[0], "|\n    Xy7k2"), "contains a line end"),
        (three_primaries().variable("REDLOCK_PROXY_AUTH__PASSWORD", "Xy7k2\r"), "contains a carriage return"),
    ] {
        let warnings = given.warnings().join("\n");
        assert!(warnings.contains(expected) && !warnings.contains("7k2"), "{warnings}");
    }
}

proptest! {
    /// The generated passwords cover every printable character except `$` and quotes, which have a documented special
    /// meaning in the configuration file.
    #[test]
    fn an_unquoted_password_is_never_changed_silently(
        place in prop::sample::select(PLACES.as_slice()),
        password in "[!#&*|>~%@?:,-]{0,2}[!#%&(-~]{0,2}Xy7k2[!#%&(-~]{0,3}( #[a-z]{1,3})?",
    ) {
        match with_password(place, &password).load() {
            Ok(effective) if effective.warnings.iter().any(|warning| warning.key.contains("password")) => {
                prop_assert!(password_at(place, &effective.config).is_some());
            }
            Ok(effective) => prop_assert_eq!(password_at(place, &effective.config), Some(password)),
            Err(refusal) => prop_assert!(!refusal.contains("Xy7k2"), "{}", refusal),
        }
    }
}

#[test]
fn an_invisible_character_in_a_shared_name_is_refused() {
    for name in ["shop:\r", "shop:\n", "shop:\t", "shop: ", " shop:", "\u{feff}shop:", "sh\u{200b}op:", "shop:\u{a0}"] {
        let from_variable = |text: &str| nothing().file(format!("primaries: [a:1]\n{text}")).variable("NAME", name);
        for given in [
            three_primaries().variable("REDLOCK_PROXY_KEY_PREFIX", name),
            three_primaries().flag("key_prefix", name),
            from_variable("key_prefix: \"${NAME}\"\n"),
            from_variable("upstream: u:1\nadopt: ['${NAME}']\n"),
            from_variable("upstream: {sentinels: ['s:1'], service: '${NAME}'}\n"),
            nothing().file("primaries: [{address: a:1, name: '${NAME}'}]\n").variable("NAME", name),
        ] {
            let refusal = given.refusal();
            assert!(refusal.contains("; remove it") && refusal.lines().count() == 1, "{name:?}: {refusal}");
        }
    }
    for text in ["key_prefix: |\n  shop:\n", "key_prefix: shop\u{200b}\n", "key_prefix: \"shop\u{a0}\"\n"] {
        assert!(three_primaries().file(text).refusal().contains("key_prefix: contains "), "{text:?}");
    }
    let adopting = |patterns| three_primaries().flag("upstream", "u:1").flag("adopt", patterns);
    assert!(adopting("a:*,lock:*\u{200b}").refusal().contains("adopt[1]: contains an invisible character (U+200B)"));
    assert!(adopting("a:*, lock:*\r").warnings().is_empty(), "entries between commas are trimmed");
    assert_eq!(three_primaries().file("key_prefix: shop\r\nattempts: 3\r\n").config().key_prefix, "shop");
}

/// An invisible character in `key_prefix` is accepted with a warning if it is quoted or escaped, so that a new proxy
/// can join running ones whose prefix already contains it.
#[test]
fn an_escaped_character_in_a_shared_name_is_kept() {
    for (written, expected) in [(r#""shop:\r""#, "shop:\r"), ("'shop: '", "shop: "), (r#""$$\u200b""#, "$\u{200b}")] {
        let given = three_primaries().file(format!("key_prefix: {written}\n"));
        assert_eq!(given.config().key_prefix, expected);
        assert!(given.warnings()[0].ends_with("every proxy of the set must have exactly the same"));
        assert_eq!(nothing().file(given.yaml()).config().key_prefix, expected);
    }
}
