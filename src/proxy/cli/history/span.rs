//! The time that `history --at` asks about.

use std::ops::RangeInclusive;

use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};

/// The Unix times in seconds from 2001 to 2286. In milliseconds, they would be in 1970.
const UNIX_SECONDS: RangeInclusive<i64> = 1_000_000_000..=9_999_999_999;

/// Returns the Unix milliseconds that `text` stands for: a whole minute or second, if it is not more precise.
pub(super) fn parse(text: &str) -> Result<RangeInclusive<i64>, String> {
    if let Ok(number) = text.parse::<i64>() {
        return Ok(if UNIX_SECONDS.contains(&number) {
            number * 1_000..=number * 1_000 + 999
        } else {
            number..=number
        });
    }

    let invalid = || "write 03:12, '2027-01-09 03:12:30' or 2027-01-09T02:12:30Z".to_owned();
    // `inspect` prints this form.
    let text = text.replace(" UTC", "Z");
    let (_, from_minutes) = text.split_once(':').ok_or_else(invalid)?;
    let precision_ms = match from_minutes.as_bytes() {
        [_, _, b':', _, _, b'.' | b',', ..] => 1,
        [_, _, b':', ..] => 1_000,
        _ => 60_000,
    };

    let local = |time: DateTime| TimeZone::system().to_timestamp(time);
    let start = text.parse::<Timestamp>().or_else(|_| local(text.parse()?)).or_else(|_| local(latest(text.parse()?)?));
    let start_ms = start.map_err(|_| invalid())?.as_millisecond();
    Ok(start_ms..=start_ms + precision_ms - 1)
}

/// Returns when the local clock last showed `time`.
fn latest(time: Time) -> Result<DateTime, jiff::Error> {
    let today = ZonedDateTime::now();
    let date = if time <= today.time() { today.date() } else { today.date().yesterday()? };
    Ok(date.to_datetime(time))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_stands_for_all_of_its_last_unit() {
        const MINUTE: i64 = 1_799_463_120_000;
        for (text, from, to) in [
            ("2027-01-09T02:52Z", 0, 59_999),
            ("2027-01-09T03:52+01:00", 0, 59_999),
            ("2027-01-09 02:52:30 UTC", 30_000, 30_999),
            ("2027-01-09T02:52:30.25Z", 30_250, 30_250),
            ("1799463150", 30_000, 30_999),
            ("1799463150001", 30_001, 30_001),
        ] {
            assert_eq!(parse(text), Ok(MINUTE + from..=MINUTE + to), "{text}");
        }
        assert!(parse("2027-01-09").is_err() && parse("25:00").is_err());
    }

    #[test]
    fn a_time_of_day_is_in_the_past() {
        for hour in 0..24 {
            let span = parse(&format!("{hour:02}:59")).expect("it is valid");
            let ago_ms = Timestamp::now().as_millisecond() - span.start();
            assert!((-3_600_000..26 * 3_600_000).contains(&ago_ms), "{hour}: {ago_ms} ms");
        }
    }
}
