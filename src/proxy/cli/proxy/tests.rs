use super::*;

#[test]
fn a_table_is_as_wide_as_its_cells_and_no_wider() {
    let lines = [["job".to_owned(), "1".to_owned()], ["longer name".to_owned(), String::new()]];
    assert_eq!(table(["LOCK", "N"], &lines), "LOCK         N\njob          1\nlonger name\n");
}

#[test]
fn control_characters_are_escaped() {
    assert_eq!(printable("j\u{f6}b\x1b[2J\n".as_bytes()), "j\u{f6}b\\u{1b}[2J\\n");
}

#[test]
fn durations_are_formatted_compactly() {
    assert_eq!([0, 999, 1_000, 29_650, 120_000].map(duration), ["0 ms", "999 ms", "1.0 s", "29.6 s", "2 min"]);
}
