//! Tests of the `users` setting.

use super::*;

fn users(entries: &str) -> Given {
    three_primaries().file(format!("users:\n{entries}\n"))
}

#[test]
fn rights_default_to_none_and_take_one_pattern_or_a_list() {
    let entries = "[{name: a, password: x}, {name: b, password: y, lock: 'b:*', break: ['b:?', c], admin: yes}]";
    for source in SOURCES {
        let config = three_primaries().key(source, &keys::USERS, entries).config();
        let [a, b] = &config.users[..] else { panic!("{:?}", config.users) };
        assert_eq!(a.rights, crate::router::Rights::default());
        assert!(b.rights.admin && b.rights.inspect.is_empty() && b.rights.lock.matches(b"b:job"));
        assert!(b.rights.break_.matches(b"c") && !b.rights.break_.matches(b"b:job"));
        assert!(config.all_users().anonymous().is_none());
    }
}

#[test]
fn invalid_user_is_refused_without_showing_its_password() {
    for (entries, expected) in [
        ("  5", "users: is an integer; it must be a list of users"),
        ("- a hidden", "users[0]: is text; a user is a mapping"),
        ("  a: {password: hidden}", "users[0].a: is not a field of a user; expected: `name`"),
        ("- {password: hidden}", "users[0]: has no `name`"),
        ("- {name: a b, password: hidden}", "users[0].name: is not a valid name"),
        ("- {name: a}", "users[0]: has no password"),
        ("- {name: default, password: '${UNSET:-}'}", "users[0]: has no password"),
        ("- {name: a, second_password: hidden}", "users[0]: has no password"),
        ("- name: a\n  password: #hidden", "users[0].password: is read by YAML as a comment"),
        ("- {name: a, password: x,hidden}", "users[0].<redacted>: is not a field"),
        ("- {name: a, password: hidden, password_file: /x}", "has both `password` and `password_file`"),
        ("- {name: a, password_file: /no/such/file}", "users[0].password_file: \"/no/such/file\" cannot be read"),
        ("- {name: a, nopass: true}", "only the user `default` may have"),
        ("- {name: default, nopass: true, password: hidden}", "has both `nopass` and a password"),
        ("- {name: a, password: hidden, inspect: true}", "users[0].inspect: is a boolean; expected: key patterns"),
        ("- {name: a, password: hidden, lock: ['']}", "users[0].lock: has an empty pattern"),
        ("- {name: a, password: hidden, lock: [[a]]}", "users[0].lock: has an entry that is a list"),
        ("- {name: a, password: hidden, admin: ['*']}", "users[0].admin: is a list, not a boolean"),
        ("- {name: a, password: hidden}\n- {name: a, password: x}", "users[1]: has the same name"),
        ("- {name: default, password: hidden}\nauth: {password: x}", "which `auth.password` defines too"),
    ] {
        let refusal = users(entries).refusal();
        assert!(refusal.contains(expected) && !refusal.contains("hidden"), "{entries}: {refusal}");
        assert_eq!(refusal.lines().count(), 1, "{refusal}");
    }
}

#[test]
fn check_shows_users_without_passwords_and_loads_again() {
    let given = nothing();
    let file = given.write("secret", "hidden\n");
    let entries = format!(
        "- {{name: a, password: hidden, second_password_file: {file}, lock: ['a:\"*', b]}}\n\
         - {{name: default, nopass: true, inspect: ['*'], admin: true}}"
    );
    let first = users(&entries).load().expect("valid");
    assert!(!format!("{}{:?}", first.to_yaml(), first.config).contains("hidden"));
    assert_eq!(format!("{:?}", nothing().file(first.to_yaml()).config().users), format!("{:?}", first.config.users));
}

#[test]
fn settings_that_bypass_users_get_a_warning() {
    let given = || users("- {name: a, password: x}");
    assert_eq!(given().flag("listen", "0.0.0.0:6379").flag("admin.listen", "9379").warnings(), [""; 0]);
    let given = || given().flag("admin.listen", "0.0.0.0:9379");
    assert_eq!(given().warnings(), [""; 0]);
    for (key, value) in [("auth.password", "y"), ("auth.allow_anonymous", "true")] {
        let warnings = given().flag(key, value).warnings();
        assert!(matches!(&warnings[..], [warning] if warning.contains(key)), "{warnings:?}");
    }
}

proptest::proptest! {
    #[test]
    fn only_an_equal_password_authenticates(password in "[abc]{1,5}", given in "[abc]{0,5}") {
        let users = Users::new(&[], vec![Secret::new(password.clone())]);
        proptest::prop_assert_eq!(users.authenticate(b"default", given.as_bytes()).is_some(), given == password);
    }
}
