use super::*;

#[test]
fn error_names_what_a_responding_quorum_lacked() {
    let quorum = Quorum::majority(3).expect("a size");
    let reasons = [("c:1".to_owned(), "connection lost".to_owned())];
    for (answered, shortfall, line) in [
        (1, Shortfall::Time, "1 of 3 primaries voted, 2 needed: c:1 connection lost"),
        (2, Shortfall::Agreement, "2 of 3 primaries voted, 2 needed that agree: c:1 connection lost"),
        (2, Shortfall::Members, "2 of 3 primaries voted, 2 needed of the newest members: c:1 connection lost"),
        (3, Shortfall::Time, "3 of 3 primaries voted, 2 needed in time: c:1 connection lost"),
        (3, Shortfall::Number, "3 of 3 primaries voted, 2 needed that accept its number: c:1 connection lost"),
        (2, Shortfall::TakeOver, "2 of 3 primaries voted, 2 needed to take it over: c:1 connection lost"),
    ] {
        assert_eq!(NoQuorum::new(answered, quorum, shortfall, &reasons).into_text(), format!("NOQUORUM {line}"));
    }
}
