use proptest::prelude::*;

use super::*;

fn resource(name: &[u8]) -> Resource {
    Resource::new(name, 100).expect("a short name")
}

#[test]
fn notice_has_four_words_and_ends_with_the_key() {
    let notice = Notice { kind: NoticeKind::Released, sender: 0xab, resource: resource(b"a job\r\n") };
    assert_eq!(notice.encode(), &b"1 released 00000000000000ab a job\r\n"[..]);
    let broken = Notice { kind: NoticeKind::Broken, sender: u64::MAX, resource: resource(b"") };
    assert_eq!(broken.encode(), &b"1 broken ffffffffffffffff "[..]);
}

#[test]
fn malformed_notice_is_rejected() {
    for payload in [
        &b""[..],
        b"1",
        b"1 released",
        b"1 released 00000000000000ab",
        b"2 released 00000000000000ab job",
        b"1 renamed 00000000000000ab job",
        b"1 waiting ffffffffffffffff job",
        b"1 released 0ab job",
        b"1 released +0000000000000ab job",
        b"1 released 00000000000000xb job",
        b"1 released 00000000000000ab redlock-proxy:marker",
    ] {
        assert_eq!(Notice::parse(payload, 100), None, "{}", payload.escape_ascii());
    }
    assert_eq!(Notice::parse(b"1 broken 00000000000000ab four", 3), None);
}

proptest! {
    #[test]
    fn encoded_notice_round_trips(
        key in prop::collection::vec(any::<u8>(), 0..40),
        sender in any::<u64>(),
        kind in prop::sample::select(vec![NoticeKind::Released, NoticeKind::Broken]),
    ) {
        let notice = Notice { kind, sender, resource: resource(&key) };
        prop_assert_eq!(Notice::parse(&notice.encode(), 100), Some(notice));
    }

    #[test]
    fn garbage_notice_does_not_panic(payload in prop::collection::vec(any::<u8>(), 0..60)) {
        let _ = Notice::parse(&payload, 100);
    }
}

#[test]
fn batch_reaches_only_its_own_set() {
    let queue = QueueNotice::parse("0,0;7,5,1,1,0,0;;1").expect("well-formed");
    let notice = Notice { kind: NoticeKind::Queue(queue.into()), sender: 7, resource: resource(b"a ;@1 job") };
    let notices = vec![notice; 1_000];
    let messages = Notice::pack(&notices, 5);

    let received =
        |set| messages.iter().flat_map(move |it| Notice::unpack(it, set)).filter_map(|it| Notice::parse(it, 99));
    assert!(messages.len() < 10 && received(5).eq(notices));
    assert_eq!(received(6).count(), 0);
}
