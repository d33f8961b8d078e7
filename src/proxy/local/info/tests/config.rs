use std::assert_matches;
use std::time::Duration;

use super::*;
use crate::local::tests_support::{Fixture, error};

fn pairs(fixture: &mut Fixture, line: &str) -> Vec<(String, String)> {
    let text = |reply| match reply {
        Reply::Bulk(bytes) => String::from_utf8(bytes.to_vec()).expect("text"),
        other => panic!("{other:?}"),
    };
    match fixture.reply(line) {
        Reply::Map(pairs) => pairs.into_iter().map(|(name, value)| (text(name), text(value))).collect(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_parameters_that_tools_look_for_have_values() {
    let mut fixture = Fixture::new();
    fixture.limits.idle_timeout = Some(Duration::from_millis(1_500));
    let all = [
        ("save", ""),
        ("appendonly", "no"),
        ("databases", "1"),
        ("maxclients", "9000"),
        ("timeout", "2"),
        ("proto-max-bulk-len", "1048576"),
    ]
    .map(|(name, value)| (name.to_owned(), value.to_owned()));
    assert_eq!(pairs(&mut fixture, "CONFIG GET *"), all);
    assert_eq!(
        pairs(&mut fixture, "config get SAVE s* nope maxclients"),
        [("SAVE".to_owned(), String::new()), all[3].clone()]
    );
    assert_matches!(pairs(&mut fixture, "CONFIG GET nope")[..], []);
    fixture.limits.idle_timeout = None;
    assert_eq!(pairs(&mut fixture, "CONFIG GET timeout"), [("timeout".to_owned(), "0".to_owned())]);
}

#[test]
fn other_config_subcommands_are_unknown() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.reply("CONFIG GET"), error("ERR wrong number of arguments for 'config|get' command"));
    assert_eq!(fixture.reply("CONFIG SET save x"), error("ERR unknown subcommand 'SET'. Try CONFIG HELP."));
}
