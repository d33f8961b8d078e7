use bytes::Buf;

use super::*;

#[test]
fn empty_buffer_is_reused_by_the_next_connection() {
    let (mut first, mut second) = (BytesMut::new(), BytesMut::new());
    reserve_buffer(&mut first, 1_000);
    first.extend_from_slice(b"request");
    let memory = first.as_ptr();
    recycle_buffer(&mut first);
    assert_eq!(&first[..], b"request", "unread bytes are kept");
    first.advance(7);
    recycle_buffer(&mut first);
    assert_eq!(first.capacity(), 0);
    reserve_buffer(&mut second, 1_000);
    assert_eq!(second.as_ptr(), memory);
}

#[test]
fn buffered_request_does_not_keep_a_large_buffer() {
    let (mut first, mut second) = (BytesMut::new(), BytesMut::new());
    reserve_buffer(&mut first, 100_000);
    first.extend_from_slice(b"request");
    let memory = first.as_ptr();
    recycle_buffer(&mut first);
    assert!(first.capacity() < 100 && &first[..] == b"request");
    reserve_buffer(&mut second, 100_000);
    assert_eq!(second.as_ptr(), memory);
    recycle_buffer(&mut second);
    reserve_buffer(&mut first, 90_000);
    assert!(first.as_ptr() == memory && &first[..] == b"request");
}
