use super::*;
use crate::limits::{HOLDER_BYTES, TOKEN_HEX_DIGITS};
use crate::lock::{FORMAT, KEY_BLOCKER};

#[test]
fn every_file_is_listed() {
    let files = |folder: &str| {
        let entries = std::fs::read_dir(format!("{}/primary/{folder}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        entries.filter(|entry| entry.as_ref().unwrap().path().extension().is_some_and(|it| it == "lua")).count()
    };
    assert_eq!(files("scripts"), ALL.len());
    assert_eq!(files("scripts/lib"), HELPERS.len() + 1);
}

#[test]
fn every_script_states_its_interface_and_is_sent_without_comments() {
    for script in ALL {
        let (head, _) = script.file.split_once("\n\n").unwrap();
        assert!(["-- KEYS ", "-- ARGV ", "-- Result "].iter().all(|line| head.contains(line)), "{}", script.name);
        let code = script.source().strip_prefix(NO_FLAGS).unwrap();
        assert!(!code.contains("--") && !code.contains("require"), "{}:\n{code}", script.name);
    }
}

#[test]
fn helpers_are_required_and_returned_under_their_own_names() {
    for (name, helper) in HELPERS {
        assert!(helper.ends_with(&format!("\nreturn {name}\n")), "{name}");
    }
    let files = ALL.iter().map(|script| script.file).chain(HELPERS.iter().map(|(_, helper)| *helper));
    for line in files.flat_map(str::lines).filter(|line| line.contains("require(")) {
        let name = line.split(' ').nth(1).unwrap();
        assert_eq!(line, format!("local {name} = require('lib.{name}')"));
    }
}

#[test]
fn a_helper_that_is_required_twice_is_included_once() {
    assert_eq!(REPAIR.source().matches("local votes = ").count(), 1);
}

#[test]
fn constants_are_those_of_the_proxy() {
    for (script, definition) in [
        (&EXTEND, format!("KEY_BLOCKER = '{KEY_BLOCKER}'\n")),
        (&ACCEPT, format!("== '{FORMAT}'\n")),
        (&REPAIR_READ, format!("DIGITS = {TOKEN_HEX_DIGITS}}}")),
        (&SHARED_TAKE_MANY, format!("HOLDER_BYTES = {HOLDER_BYTES}\n")),
    ] {
        assert!(script.source().contains(&definition), "{definition}");
    }
}
