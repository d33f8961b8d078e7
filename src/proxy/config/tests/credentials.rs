//! Tests of passwords with stray characters, and of password files that change.

use redlock_net::files::When;

use super::*;

fn poll(config: &Config) {
    config.watched_files().iter().filter_map(Weak::upgrade).for_each(|file| file.reload(When::Changed));
}

fn passwords(config: &Config) -> [String; 2] {
    [&fixed(&config.primaries[0]).password, &config.password]
        .map(|password| password.as_ref().expect("it is set").expose().to_string())
}

#[test]
fn a_final_newline_is_kept_and_warned_of_in_every_source() {
    let url = "redis://:Xy7k\n@u:1";
    let from_variable = |text: &str| three_primaries().file(text).variable("SECRET", "Xy7k\n");
    for given in [
        three_primaries().variable("REDLOCK_PROXY_AUTH__PASSWORD", "Xy7k\n"),
        three_primaries().flag("auth.password", "Xy7k\n"),
        from_variable("auth:\n  password: ${SECRET}\n"),
        three_primaries().variable("REDLOCK_PROXY_UPSTREAM", url),
        three_primaries().flag("upstream", url),
        three_primaries().flag("upstream", "redis://:Xy7k%0A@u:1"),
        from_variable("upstream: redis://:${SECRET}@u:1\n"),
        from_variable("upstream:\n  address: u:1\n  password: ${SECRET}\n"),
    ] {
        let (config, warnings) = (given.config(), given.warnings());
        let upstream = config.upstream.and_then(|upstream| upstream.endpoints()[0].password.clone());
        assert_eq!(config.password.or(upstream), Some(Secret::new("Xy7k\n".to_owned())), "{:?}", given.sources);
        assert!(matches!(&warnings[..], [one] if one.contains("a line end") && !one.contains("Xy7k")), "{warnings:?}");
    }
    // YAML on one line turns the newline into a space.
    let folded = three_primaries().flag("upstream", "{address: 'u:1', password: 'Xy7k\n'}").warnings();
    assert!(folded.concat().contains("a space at its start or end"), "{folded:?}");
    let user = from_variable("upstream:\n  address: u:1\n  user: ${SECRET}\n  password: a\n").warnings();
    assert!(user.concat().contains("its user contains a line end"), "{user:?}");
}

#[test]
fn stray_characters_in_a_password_file_are_warned_of() {
    for (text, password, warning) in [
        ("\u{feff}Xy7k\r\n", "Xy7k", None),
        ("Xy7k \r\n", "Xy7k ", Some("a space at its start or end")),
        ("Xy7k\r", "Xy7k\r", Some("a carriage return")),
    ] {
        let given = three_primaries();
        let path = given.write("password", text);
        let given = given.flag("auth.password_file", &path);
        assert_eq!(given.config().password, Some(Secret::new(password.to_owned())));
        let found = given.warnings().into_iter().find(|text| text.contains("counts as part"));
        assert_eq!(found.is_some(), warning.is_some(), "{found:?}");
        assert!(found.zip(warning).is_none_or(|(found, warning)| found.contains(warning)), "{text:?}");
    }
}

#[test]
fn a_password_follows_its_file_from_every_source() {
    for source in SOURCES {
        let given = nothing();
        let path = given.write("password", "one\n");
        let given = given.flag("primaries", &format!("{{address: 'a:1', password_file: {path}}}")).key(
            source,
            &keys::AUTH_PASSWORD_FILE,
            &path,
        );
        let config = given.config();
        // An empty file is what a writer leaves for a moment if it does not rename.
        for (text, expected) in [("two\n", "two"), ("", "two"), ("three", "three")] {
            given.write("password", text);
            poll(&config);
            assert_eq!(passwords(&config), [expected; 2], "{source:?}");
        }
        fs::remove_file(&path).expect("it exists");
        poll(&config);
        assert_eq!(passwords(&config), ["three"; 2], "{source:?}");
    }
}

#[test]
fn a_reload_changes_which_file_a_password_follows() {
    let given = nothing();
    let [first, second] = ["first", "second"].map(|name| given.write(name, "same"));
    let load = |field: &str| {
        let text = format!("primaries: [{{address: 'a:1', {field}}}]\nauth: {{{field}}}\n");
        nothing().file(text).load().expect("valid")
    };
    let mut effective = load(&format!("password_file: {first}"));
    effective.reload(load(&format!("password_file: {second}")));
    given.write("first", "outdated");
    given.write("second", "next");
    poll(&effective.config);
    assert_eq!(passwords(&effective.config), ["next"; 2]);
    effective.reload(load("password: inline"));
    given.write("second", "outdated");
    poll(&effective.config);
    assert_eq!(passwords(&effective.config), ["inline"; 2]);
    assert!(effective.config.password_files.iter().all(|file| file.strong_count() == 0));
}
