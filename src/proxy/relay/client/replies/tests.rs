use super::*;

/// Returns a buffer that has received `bytes`.
fn holding(bytes: &[u8]) -> ReplyBuffer {
    let mut buffer = ReplyBuffer::new(8);
    buffer.bytes.extend_from_slice(bytes);
    buffer
}

#[test]
fn reply_to_the_proxy_is_removed_from_between_others() {
    let mut buffer = holding(b"+OK\r\n$2\r\nhi\r\n:1\r\n");
    assert_eq!(buffer.next_end(), Ok(Some(b'+')));
    buffer.deliver_last();
    assert_eq!(buffer.next_end(), Ok(Some(b'$')));
    assert_eq!(buffer.last_reply(), b"$2\r\nhi\r\n");
    assert_eq!(&buffer.take_last()[..], b"$2\r\nhi\r\n");
    assert_eq!(buffer.next_end(), Ok(Some(b':')));
    buffer.deliver_last();
    assert_eq!(buffer.deliverable(), b"+OK\r\n:1\r\n");
    buffer.delivered(5);
    assert_eq!(buffer.deliverable(), b":1\r\n");
}

#[test]
fn unwanted_line_is_filtered_at_any_chunk_size() {
    let stream = b"+one\r\n+own\r\n$6\r\n+own\r\n\r\n+own\r\n+two\r\n*2\r\n+own\r\n";
    for size in 1..=stream.len() {
        let mut buffer = holding(b"");
        for part in stream.chunks(size) {
            buffer.bytes.extend_from_slice(part);
            assert_eq!(buffer.deliver_except(|reply| reply == b"+own\r\n"), Ok(()));
        }
        assert_eq!(buffer.deliverable(), b"+one\r\n$6\r\n+own\r\n\r\n+two\r\n*2\r\n+own\r\n", "{size}");
    }
}

#[test]
fn truncated_reply_is_delivered_only_if_already_streaming() {
    let mut buffer = holding(b"+OK\r\n$9\r\nhal");
    assert_eq!(buffer.next_end(), Ok(Some(b'+')));
    buffer.deliver_last();
    assert_eq!(buffer.next_end(), Ok(None));
    buffer.end();
    assert_eq!(buffer.deliverable(), b"+OK\r\n");

    let mut buffer = holding(b"$9\r\nhal");
    assert_eq!(buffer.next_end(), Ok(None));
    buffer.stream_unfinished();
    buffer.delivered(7);
    buffer.bytes.extend_from_slice(b"f");
    buffer.end();
    assert_eq!(buffer.deliverable(), b"f");
}

#[test]
fn long_reply_to_the_proxy_is_captured_in_parts() {
    let mut buffer = holding(b"$9\r\nfirst");
    assert_eq!(buffer.next_end(), Ok(None));
    assert_eq!(buffer.capture_unfinished(), 9);
    buffer.bytes.extend_from_slice(b"last\r\n+OK\r\n");
    assert_eq!(buffer.next_end(), Ok(Some(b'$')));
    assert_eq!(&buffer.take_last()[..], b"$9\r\nfirstlast\r\n");
    assert_eq!(buffer.next_end(), Ok(Some(b'+')));
}
