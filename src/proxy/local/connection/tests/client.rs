use super::*;
use crate::local::bulk;
use crate::local::tests_support::{Fixture, error};

const NAME_ERROR: &str = "ERR Client names cannot contain spaces, newlines or special characters.";

fn ids(reply: &Reply) -> Vec<String> {
    let Reply::Verbatim(text) = reply else { panic!("{reply:?}") };
    let text = std::str::from_utf8(text).expect("text");
    assert!(text.is_empty() || text.ends_with('\n'));
    text.lines().map(|line| line.split(' ').next().unwrap_or_default().to_owned()).collect()
}

#[test]
fn setname_takes_one_word_and_an_empty_name_clears_it() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.reply("CLIENT GETNAME"), Reply::Null);
    assert_eq!(fixture.reply("CLIENT SETNAME worker-7"), Reply::OK);
    for name in ["a\nb", "ä", "\x7f", "\t"] {
        assert_eq!(fixture.reply(&format!("CLIENT SETNAME {name}")), error(NAME_ERROR), "{name:?}");
    }
    assert_eq!(fixture.reply("CLIENT GETNAME"), bulk("worker-7"));
    assert_eq!(fixture.reply("CLIENT SETNAME "), Reply::OK);
    assert_eq!(fixture.reply("CLIENT GETNAME"), Reply::Null);
}

#[test]
fn setinfo_stores_the_library_name_and_version() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.reply("CLIENT SETINFO lib-name redis-py"), Reply::OK);
    assert_eq!(fixture.reply("CLIENT SETINFO LIB-VER 5.0.1"), Reply::OK);
    assert_eq!(
        fixture.reply("CLIENT SETINFO lib-ver 5\n0"),
        error("ERR lib-ver cannot contain spaces, newlines or special characters.")
    );
    assert_eq!(fixture.reply("CLIENT SETINFO color red"), error("ERR Unrecognized option 'color'"));
    let Reply::Verbatim(line) = fixture.reply("CLIENT INFO") else { panic!("no text") };
    assert!(line.ends_with(b" resp=2 lib-name=redis-py lib-ver=5.0.1\n"), "{line:?}");
}

#[test]
fn the_list_is_filtered_by_type_or_id() {
    let mut fixture = Fixture::new();
    let other = fixture.clients.register("10.0.0.2:1".into(), "127.0.0.1:6379".into(), Moment::from_micros(0));
    assert_eq!(fixture.reply("CLIENT ID"), Reply::Integer(1));
    for line in ["CLIENT LIST", "CLIENT LIST TYPE normal", "CLIENT LIST ID 2 1 7 2"] {
        assert_eq!(ids(&fixture.reply(line)), ["id=1", "id=2"], "{line}");
    }
    assert_eq!(ids(&fixture.reply("CLIENT INFO")), ["id=1"]);
    for line in ["CLIENT LIST TYPE PUBSUB", "CLIENT LIST TYPE replica", "CLIENT LIST ID 0", "CLIENT LIST ID -1"] {
        assert!(ids(&fixture.reply(line)).is_empty(), "{line}");
    }
    drop(other);
    assert_eq!(ids(&fixture.reply("CLIENT LIST")), ["id=1"]);
    assert_eq!(fixture.reply("CLIENT LIST TYPE x"), error("ERR Unknown client type 'x'"));
    assert_eq!(fixture.reply("CLIENT LIST ID 1 x"), error("ERR Invalid client ID"));
    for line in ["CLIENT LIST ID", "CLIENT LIST TYPE", "CLIENT LIST x", "CLIENT LIST TYPE normal ID 1"] {
        assert_eq!(fixture.reply(line), error("ERR syntax error"), "{line}");
    }
}

#[test]
fn no_evict_and_no_touch_accept_only_on_or_off() {
    let mut fixture = Fixture::new();
    for line in ["CLIENT NO-EVICT on", "CLIENT NO-TOUCH OFF"] {
        assert_eq!(fixture.reply(line), Reply::OK);
    }
    for line in ["CLIENT NO-EVICT yes", "CLIENT NO-TOUCH 1"] {
        assert_eq!(fixture.reply(line), error("ERR syntax error"));
    }
}
