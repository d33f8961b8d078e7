use super::*;

fn with_environment(text: &str) -> Result<Option<String>, String> {
    substitute(text, |name| match name {
        "SET" => Ok(Some("value".to_owned())),
        "EMPTY" => Ok(Some(String::new())),
        "TRICK" => Ok(Some("${SET}$$".to_owned())),
        "BINARY" => Err("not UTF-8".to_owned()),
        _ => Ok(None),
    })
}

#[test]
fn variable_is_replaced_by_its_value_or_default() {
    for (text, expected) in [
        ("${SET}", "value"),
        ("a${SET}b${SET}c", "avaluebvaluec"),
        ("${SET:-other}", "value"),
        ("${UNSET:-other}", "other"),
        ("${UNSET:-}", ""),
        ("${EMPTY}", ""),
        ("${EMPTY:-other}", "other"),
        ("$$", "$"),
        ("$${SET}", "${SET}"),
        ("pa$$$$word", "pa$$word"),
        ("${UNSET:-a:-b}", "a:-b"),
        // A variable's value is not expanded again.
        ("${TRICK}", "${SET}$$"),
    ] {
        assert_eq!(with_environment(text), Ok(Some(expected.to_owned())), "{text}");
    }
    assert_eq!(with_environment("no dollar at all"), Ok(None));
}

#[test]
fn substitution_errors_show_the_fix() {
    for (text, expected) in [
        ("${UNSET}", "the variable UNSET is not set; set it, or write `${UNSET:-default}`"),
        ("$SET", "write `$$` for a dollar"),
        ("costs 5$", "write `$$` for a dollar"),
        ("${SET", "write `$$` for a dollar"),
        ("${}", "names no variable"),
        ("${1A}", "names no variable"),
        ("${A B}", "names no variable"),
        ("${:-x}", "names no variable"),
        ("${BINARY}", "not UTF-8"),
    ] {
        let error = with_environment(text).expect_err(text);
        assert!(error.contains(expected), "{text}: {error}");
    }
}
