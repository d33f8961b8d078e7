mod auth;
mod client;

use super::*;
use crate::local::tests_support::{Fixture, error};

fn hello_reply_in(version: i64) -> Reply {
    Reply::Map(vec![
        (bulk("server"), bulk("redis")),
        (bulk("version"), bulk("7.2.0")),
        (bulk("proto"), Reply::Integer(version)),
        (bulk("id"), Reply::Integer(1)),
        (bulk("mode"), bulk("standalone")),
        (bulk("role"), bulk("master")),
        (bulk("modules"), Reply::Array(Vec::new())),
        (bulk("redlock_proxy"), bulk(PROXY_VERSION)),
    ])
}

#[test]
fn hello_sets_the_protocol_and_bare_hello_reports_it() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.reply("HELLO"), hello_reply_in(2));
    assert_eq!(fixture.reply("hello 3"), hello_reply_in(3));
    assert_eq!(fixture.connection.version(), Version::Resp3);
    assert_eq!(fixture.reply("HELLO"), hello_reply_in(3));
    assert_eq!(fixture.reply("HELLO 2"), hello_reply_in(2));
    assert_eq!(fixture.connection.version(), Version::Resp2);
}

#[test]
fn an_invalid_hello_changes_nothing() {
    let mistakes = [
        ("HELLO 4", "NOPROTO unsupported protocol version"),
        ("HELLO 1", "NOPROTO unsupported protocol version"),
        ("HELLO -1 nope", "NOPROTO unsupported protocol version"),
        ("HELLO x", "ERR Protocol version is not an integer or out of range"),
        ("HELLO 03", "ERR Protocol version is not an integer or out of range"),
        ("HELLO AUTH default secret", "ERR Protocol version is not an integer or out of range"),
        ("HELLO 3 SETNAME me AUTH default", "ERR Syntax error in HELLO option 'AUTH'"),
        ("HELLO 3 AUTH default secret SETNAME", "ERR Syntax error in HELLO option 'SETNAME'"),
        ("HELLO 3 AUTH default secret Nope\r\n", "ERR Syntax error in HELLO option 'Nope  '"),
        (
            "HELLO 3 AUTH default secret SETNAME m\ne",
            "ERR Client names cannot contain spaces, newlines or special characters.",
        ),
        ("HELLO 3 SETNAME me AUTH default nope", "WRONGPASS invalid username-password pair or user is disabled."),
        (
            "HELLO 3 SETNAME me",
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH \
             <user> <pass> option can be used to authenticate the client and select the RESP protocol version at \
             the same time",
        ),
    ];
    for (line, text) in mistakes {
        let mut fixture = Fixture::with_password("secret");
        assert_eq!(fixture.reply(line), error(text), "{line}");
        assert_eq!(fixture.connection.version(), Version::Resp2, "{line}");
        assert_eq!(fixture.connection.mode(), SessionMode::Unauthenticated, "{line}");
        assert_eq!(fixture.connection.client().details(), crate::clients::ClientDetails::default(), "{line}");
    }
}

#[test]
fn hello_can_authenticate_and_set_the_name() {
    let mut fixture = Fixture::with_password("secret");
    assert_eq!(fixture.reply("HELLO 3 setname me auth default secret"), hello_reply_in(3));
    assert_eq!(fixture.reply("CLIENT GETNAME"), bulk("me"));
}
