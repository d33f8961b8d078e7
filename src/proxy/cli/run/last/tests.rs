use super::*;

#[test]
fn the_stored_form_is_stable() {
    let time = |text: &str| text.parse::<Timestamp>().expect("it is valid");
    let begins = time("2027-01-09T03:00:00.25Z");

    for (late, success, owner) in [
        (0, None, "period=2027-01-09T03:00:00.250Z,late=0"),
        (2, None, "period=2027-01-09T03:00:00.250Z,late=2"),
        (
            1,
            Some((time("2027-01-09T03:20:07Z"), "web-1,by=x".to_owned())),
            "period=2027-01-09T03:00:00.250Z,late=1,success=2027-01-09T03:20:07Z,by=web-1,by=x",
        ),
    ] {
        let last = Last { period: Period { begins, late }, success };
        assert_eq!(last.owner(), owner);
        assert_eq!(Last::parse(owner), Some(last));
    }
    assert_eq!(Last::parse("period=1"), None);
}
