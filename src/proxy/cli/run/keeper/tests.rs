use super::*;

#[test]
fn messages_round_trip() {
    let until = Moment::from_micros(12_345_678);
    for order in [
        Order::Start { group: Pid::from_raw(4_321) },
        Order::Start { group: None },
        Order::Signal { signal: Signal::USR1, sender: Sender::Other },
        Order::Signal { signal: Signal::INT, sender: Sender::Terminal },
        Order::Signal { signal: Signal::TERM, sender: Sender::Systemd },
    ] {
        let line = order.encode();
        assert_eq!(line.strip_suffix('\n').and_then(Order::decode), Some(order));
    }
    for report in [
        Report::Held { until },
        Report::Renewed { until },
        Report::RenewalFailed { reason: String::new() },
        Report::Done { text: "the job has run already".to_owned() },
        Report::Refused { text: "another client holds the lock".to_owned() },
        Report::Unavailable { reason: "NOQUORUM 1 of 3; \u{fc}".to_owned() },
        Report::Invalid { reason: "ERR no\r\nrelease".to_owned() },
        Report::Notice { text: "two words".to_owned() },
        Report::Started { process: Pid::INIT },
        Report::Stopped,
        Report::CommandExited,
        Report::Ended(RunEnd::Status(3)),
        Report::Ended(RunEnd::Signal(15)),
        Report::Released,
    ] {
        let line = report.encode();
        assert_eq!(line.matches('\n').count(), 1, "{line:?}");
        assert_eq!(line.strip_suffix('\n').and_then(Report::decode), Some(report));
    }
    assert_eq!((Order::decode("signal x 0"), Report::decode("held a")), (None, None));
}

#[test]
fn command_line_round_trips_as_one_line() {
    let arguments = [b"redlock-proxy".to_vec(), Vec::new(), b"a b\n\xff%20".to_vec()].map(OsString::from_vec);
    let line = encode_arguments(arguments.clone());
    assert_eq!(decode_arguments(line.trim_end_matches('\n')), arguments);
}
