use super::*;
use crate::limits::SHARED_LARGE_BYTES;

#[test]
fn replies_reach_their_clients_at_any_chunk_size() {
    let stream = b"+a1\r\n$3\r\na21\r\n:1\r\n*2\r\n+c\r\n+c\r\n+a3\r\n";
    for size in 1..=stream.len() {
        let inboxes: [Arc<ClientInbox>; 3] = Default::default();
        let mut replies = SharedReplies::new();
        for (index, count) in [(0, 2), (1, 1), (2, 1), (0, 1)] {
            inboxes[index].expect(count, 10);
            replies.pending.push_back(PendingReplies { inbox: Arc::clone(&inboxes[index]), count });
        }
        for part in stream.chunks(size) {
            replies.bytes.extend_from_slice(part);
            replies.deliver().expect("replies");
        }
        let all = inboxes.map(|inbox| inbox.drained());
        assert_eq!(all, ["+a1\r\n$3\r\na21\r\n+a3\r\n", ":1\r\n", "*2\r\n+c\r\n+c\r\n"], "{size}");
        assert!(replies.pending.is_empty() && replies.bytes.is_empty());
    }
}

#[test]
fn long_reply_is_streamed() {
    let (inbox, mut replies) = (Arc::<ClientInbox>::default(), SharedReplies::new());
    inbox.expect(1, 10);
    replies.pending.push_back(PendingReplies { inbox: Arc::clone(&inbox), count: 1 });
    let value = "x".repeat(2 * SHARED_LARGE_BYTES);
    let reply = format!("${}\r\n{value}\r\n", value.len());
    let mut started = String::new();
    for part in reply.as_bytes().chunks(10_000) {
        replies.bytes.extend_from_slice(part);
        replies.deliver().expect("a reply");
        assert!(replies.bytes.len() <= OUTPUT_CHUNK_BYTES, "the reply is streamed, not buffered");
        started += &inbox.drained();
    }
    assert!(started == reply && inbox.is_large() && replies.pending.is_empty());
}

#[test]
fn unsolicited_reply_ends_the_connection() {
    let mut replies = SharedReplies::new();
    replies.bytes.extend_from_slice(b"+OK\r\n");
    assert!(replies.deliver().is_err());
}
