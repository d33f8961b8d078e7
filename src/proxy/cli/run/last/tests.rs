use super::*;

#[test]
fn the_stored_form_is_stable() {
    let time = |text: &str| text.parse::<Timestamp>().expect("it is valid");
    let begins = time("2027-01-09T03:00:00.25Z");

    for (phase, success, owner) in [
        (Phase::New, None, "period=2027-01-09T03:00:00.250Z,phase=new"),
        (Phase::Missed, None, "period=2027-01-09T03:00:00.250Z,phase=missed"),
        (
            Phase::Kept,
            Some((time("2027-01-09T03:20:07Z"), "web-1,by=x".to_owned())),
            "period=2027-01-09T03:00:00.250Z,phase=kept,success=2027-01-09T03:20:07Z,by=web-1,by=x",
        ),
    ] {
        let last = Last { period: Period { begins, phase }, success };
        assert_eq!(last.owner(), owner);
        assert_eq!(Last::parse(owner), Some(last));
    }
    assert_eq!(Last::parse("period=1"), None);
}
