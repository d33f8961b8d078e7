use super::*;

#[test]
fn sentinel_reply_is_read_by_field_name() {
    let bulk = |text: &str| Answer::Bulk(text.to_owned().into());
    let fields = ["name", "main", "ip", "10.0.0.7", "port", "6380", "flags", "master", "config-epoch", "12"].map(bulk);
    let address = Address::Tcp { host: "10.0.0.7".into(), port: 6380 };
    assert_eq!(
        Report::parse(&fields),
        Some(Report {
            address,
            epoch: 12,
            others: None,
            is_complete: false,
            is_healthy: true,
            sentinels: None,
            is_quorum_unknown: false
        })
    );
    assert_eq!(Report::parse(&fields[..4]), None);
    assert_eq!(Report::parse(&["ip", "", "port", "1"].map(bulk)), None);
}

#[test]
fn newest_sentinel_epoch_wins() {
    let report = |port, epoch| Report {
        address: Address::Tcp { host: "a".into(), port },
        epoch,
        others: None,
        is_healthy: true,
        is_complete: false,
        sentinels: Some(3),
        is_quorum_unknown: false,
    };
    assert_eq!(Report::newest(&[report(1, 3), report(2, 5), report(3, 5)], |_| false), Some(&report(2, 5)));
    assert_eq!(Report::newest(&[], |_| false), None);
}
