use super::*;
use crate::local::tests_support::{Fixture, error};

const WRONG: &str = "WRONGPASS invalid username-password pair or user is disabled.";

#[test]
fn auth_works_with_or_without_the_user_name() {
    for line in ["AUTH secret", "AUTH default secret"] {
        let mut fixture = Fixture::with_password("secret");
        assert_eq!(fixture.reply("RLOCK job 1000"), error("NOAUTH Authentication required."));
        assert_eq!(fixture.reply(line), Reply::OK);
        assert_eq!(fixture.reply("PING"), Reply::Status("PONG".into()));
    }
}

#[test]
fn a_wrong_password_or_user_is_refused_and_changes_nothing() {
    let mut fixture = Fixture::with_password("secret");
    for line in ["AUTH Secret", "AUTH ", "AUTH secre", "AUTH secretsecret", "AUTH root secret", "AUTH default x"] {
        assert_eq!(fixture.reply(line), error(WRONG), "{line}");
    }
    assert_eq!(fixture.reply("AUTH a b c"), error("ERR syntax error"));
    assert_eq!(fixture.reply("PING"), error("NOAUTH Authentication required."));
    assert_eq!(fixture.reply("AUTH secret"), Reply::OK);
    assert_eq!(fixture.reply("AUTH wrong"), error(WRONG));
    assert_eq!(fixture.reply("PING"), Reply::Status("PONG".into()));
    assert_eq!(fixture.counters.errors_auth.value(), 6 + 1 + 1);
    assert_eq!(fixture.counters.errors_syntax.value(), 1);
}

#[test]
fn auth_reports_that_no_password_is_configured() {
    let mut fixture = Fixture::new();
    let unset = "ERR AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?";
    assert_eq!(fixture.reply("AUTH x"), error(unset));
    assert_eq!(fixture.reply("AUTH default x"), Reply::OK);
    assert_eq!(fixture.reply("AUTH root x"), error(WRONG));
}
