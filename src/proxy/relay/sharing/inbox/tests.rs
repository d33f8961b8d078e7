use super::*;

#[test]
fn backlog_is_read_in_chunks() {
    let inbox = Arc::<ClientInbox>::default();
    let buffered = &inbox.all.bytes;
    let part = vec![b'x'; 10_000];
    for _ in 0..200 {
        inbox.deliver(&part);
    }
    assert_eq!(buffered.load(SeqCst), 2_000_000);
    assert!(inbox.is_full());
    let (mut taken, mut resumptions) = (BytesMut::new(), 0);
    while inbox.is_readable() {
        let before = taken.len();
        let (count, has_capacity) = inbox.take(&mut taken);
        assert!(count <= OUTPUT_CHUNK_BYTES && taken.len() == before + count);
        resumptions += u32::from(has_capacity);
    }
    assert_eq!((taken.len(), resumptions, buffered.load(SeqCst)), (2_000_000, 1, 0));
}

#[test]
fn limits_evict_the_oversized_or_the_largest_inbox() {
    let all = Arc::new(UnreadReplies { max: 1_000_000.into(), max_per_client: 600_000.into(), ..Default::default() });
    let inboxes = [600_001, 200_000, 600_000, 300_000].map(|length| {
        let inbox = Arc::new(ClientInbox::new(&all));
        inbox.deliver(&vec![b'x'; length]);
        inbox
    });
    assert_eq!(inboxes.map(|inbox| inbox.is_abandoned()), [true, false, true, false]);
    assert_eq!(all.bytes.load(SeqCst), 500_000);
}

#[test]
fn eof_follows_the_last_reply() {
    let inbox = ClientInbox::default();
    inbox.expect(2, 20);
    inbox.leave();
    inbox.answered();
    assert!(!inbox.has_ended());
    inbox.answered();
    assert!(inbox.has_ended());
}

#[test]
fn long_pipeline_marks_a_client_as_large() {
    let inbox = ClientInbox::default();
    for _ in 0..10 {
        inbox.expect(1, SHARED_LARGE_BYTES / 2);
        inbox.answered();
    }
    assert!(!inbox.is_large());
    (0..3).for_each(|_| inbox.expect(1, SHARED_LARGE_BYTES / 2));
    assert!(inbox.is_large());
}

#[test]
fn abandoned_inbox_discards_replies() {
    let inbox = Arc::<ClientInbox>::default();
    let buffered = &inbox.all.bytes;
    inbox.deliver(b"+OK\r\n");
    assert!(!inbox.abandon(), "the inbox was not full");
    inbox.deliver(b"+OK\r\n");
    assert_eq!((buffered.load(SeqCst), inbox.drained().as_str()), (0, ""));
}
