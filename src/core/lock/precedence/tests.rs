use super::super::tests_support::adopted;
use super::Intent::{Keep, Other, Release};
use super::Permission::{Granted, IfOlder, Refused, UnlessNewer};
use super::Target::{Any, Named};
use super::*;

const MARGIN: Duration = Duration::from_micros(50);
const IN_MARGIN: Moment = Moment::from_micros(1_050);
const PROMPT: Moment = Moment::from_micros(1_500);
const LATE: Moment = Moment::from_micros(1_501);

fn precedence() -> Precedence {
    Precedence::new(Moment::from_micros(1_000), Duration::from_micros(500))
}

fn value(record: char) -> Bytes {
    Bytes::copy_from_slice(adopted(record).as_bytes())
}

/// `a`, `c` and `r` are records of one grant, and `r` is renewed. `b` is another grant's.
#[test]
fn which_grant_a_command_may_change() {
    for row @ (shown, is_answered, found, intent, expected) in [
        (IN_MARGIN, false, 'b', Release(Any), Granted),
        (IN_MARGIN, false, 'b', Other(Any), Granted),
        (PROMPT, false, 'b', Release(Any), UnlessNewer),
        (PROMPT, false, 'a', Release(Any), Granted),
        (LATE, false, 'r', Release(Any), Granted),
        (LATE, false, 'b', Release(Any), IfOlder),
        (LATE, false, 'b', Other(Any), IfOlder),
        (LATE, false, 'b', Release(Named), UnlessNewer),
        (LATE, true, 'b', Release(Named), IfOlder),
        (LATE, false, 'b', Keep, Granted),
        (LATE, true, 'c', Release(Any), Granted),
        (LATE, true, 'r', Release(Any), IfOlder),
        (IN_MARGIN, true, 'b', Release(Any), IfOlder),
        (LATE, true, 'a', Keep, Refused),
    ] {
        let mut precedence = precedence();
        precedence.note_older(adopted('a'));
        if is_answered {
            precedence = precedence.after_reply();
        }
        precedence.note_reply(&value(found), shown);
        assert_eq!(precedence.may_change(&adopted(found), intent, MARGIN), expected, "{row:?}");
    }
}

#[test]
fn which_write_precedes_a_command() {
    for row @ (has_stalled, earliest, latest, expected) in [
        (false, 900, 1_025, Some(true)),
        (false, 1_025, 1_026, None),
        (false, 1_026, 1_030, Some(false)),
        (false, 3_000, 3_100, Some(false)),
        (true, 3_000, 3_125, Some(true)),
        (true, 2_999, 3_100, Some(false)),
        (true, 3_000, 3_126, Some(false)),
        (true, 3_100, 3_110, Some(false)),
    ] {
        let mut precedence = precedence();
        if has_stalled {
            precedence.note_stall(Moment::from_micros(3_000), Moment::from_micros(3_100));
        }
        let written = (Moment::from_micros(earliest), Moment::from_micros(latest));
        assert_eq!(precedence.is_older(written, MARGIN / 2), expected, "{row:?}");
    }
}

#[test]
fn only_a_prompt_reply_shows_that_a_token_is_older() {
    let [first, late, distrusted] = ["first", "late", "distrusted"].map(Bytes::from);
    let mut precedence = precedence();
    precedence.note_reply(&first, PROMPT);
    precedence.note_reply(&late, LATE);
    precedence.distrust_arrival();
    precedence.note_reply(&distrusted, PROMPT);

    assert_eq!([first, late, distrusted].map(|token| precedence.may_delete(&token)), [true, false, false]);
}
