use super::*;

fn at(ms: u64) -> Moment {
    Moment::from_micros(ms * 1_000)
}

/// It is dequeued at 0, and begins a second later.
fn command() -> Deadlines {
    Deadlines::new(at(0), at(1_000), Duration::from_secs(2))
}

#[test]
fn how_long_it_waits_for_a_quorum() {
    let holders = Some(Duration::from_secs(30));
    for (outlook, lifetime, counts, expected) in [
        (Outlook::Stall, holders, false, 31_000),
        (Outlook::Outage, holders, false, 31_000),
        (Outlook::Lasting, holders, false, 1_000),
        (Outlook::Stall, None, false, 11_000),
        (Outlook::Outage, None, false, 1_000),
        (Outlook::Stall, holders, true, 2_000),
        (Outlook::Outage, None, true, 1_000),
    ] {
        assert_eq!(command().horizon(outlook, lifetime, counts), at(expected), "{outlook:?}, {lifetime:?}, {counts}");
    }
}

#[test]
fn how_long_it_waits_for_rivals() {
    for (delayed_until, horizon, is_racing, last) in [
        (1_000, 11_000, false, 3_000),
        (1_000, 11_000, true, 5_999),
        (7_000, 11_000, false, 9_000),
        (7_000, 11_000, true, 9_000),
        (10_000, 11_000, false, 11_000),
        (1_500, 2_000, false, 3_000),
    ] {
        let mut command = command();
        command.handle_delay(at(delayed_until), at(horizon));
        let verdicts = [last, last + 1].map(|now| command.is_contended(at(now), is_racing));
        assert_eq!(verdicts, [false, true], "{delayed_until}, {horizon}, {is_racing}");
    }
}

#[test]
fn a_rescue_is_awaited_once_and_leaves_time_for_rivals() {
    let mut command = command();
    assert_eq!([2_000, 5_000, 5_001].map(|now| command.await_rescue(at(now))), [true, true, false]);
    assert_eq!((command.for_rivals(), command.for_counts()), (at(7_000), at(2_000)));
}
