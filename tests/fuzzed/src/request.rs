//! Requests: their boundaries and contents must not depend on how the stream is split.

use bytes::{Bytes, BytesMut};
use redlock_proxy::limits::{PROTOCOL_BULK_BYTES, PROTOCOL_ELEMENTS};
use redlock_resp::{
    Advance, Head, Peeked, ProtocolError, RequestDecoder, RequestDelimiter, RequestLimits, encode_request,
};

use crate::pieces::{Cut, cuts};

/// Slack in the allocation check: a read buffer's capacity may be four times the bytes received, plus this many.
const HEADROOM_BYTES: usize = 128 * 1_024;

const DEFAULT: RequestLimits =
    RequestLimits { elements: 1_024, bulk_bytes: 1_048_576, request_bytes: 1_048_576, unauthenticated: false };
const UNAUTHENTICATED: RequestLimits =
    RequestLimits { elements: 10, bulk_bytes: 16_384, request_bytes: 65_536, unauthenticated: true };
/// Request size limits that are small enough for short fuzz inputs to exceed.
const TIGHT: RequestLimits = RequestLimits { elements: 3, bulk_bytes: 8, request_bytes: 16, unauthenticated: false };

/// Fuzz target: parses `data` as a stream of RESP requests, and panics if the result depends on how the stream is split
/// into chunks, if `RequestDecoder` and `RequestDelimiter` disagree, or if a limit is exceeded.
pub fn request(data: &[u8]) {
    for limits in [DEFAULT, UNAUTHENTICATED, TIGHT] {
        let whole = decode(&Cut::whole(), data, &limits);
        check(&whole, data, &limits);
        // The limits for unauthenticated clients differ in nothing that splitting could affect.
        for cut in cuts(data).iter().filter(|_| !limits.unauthenticated) {
            assert_eq!(decode(cut, data, &limits), whole, "cut by {cut:?}");
        }
    }
    delimiter_agrees(data);
    let whole = delimit(&Cut::whole(), data);
    for cut in cuts(data) {
        assert_eq!(delimit(&cut, data), whole, "cut by {cut:?}");
    }
}

/// The result of decoding a stream.
#[derive(Debug, PartialEq, Eq)]
struct Decoded {
    /// Where each request ends, and its words.
    requests: Vec<(usize, Vec<Bytes>)>,
    error: Option<ProtocolError>,
    /// Whether the stream ends inside a request.
    unfinished: bool,
}

fn decode(cut: &Cut, data: &[u8], limits: &RequestLimits) -> Decoded {
    let (mut decoder, mut buffer) = (RequestDecoder::default(), BytesMut::new());
    let (mut requests, mut received) = (Vec::new(), 0);
    for piece in cut.pieces(data) {
        buffer.extend_from_slice(piece);
        received += piece.len();
        loop {
            let taken = decoder.decode(&mut buffer, limits);
            let allocated = buffer.capacity();
            assert!(allocated <= 4 * received + HEADROOM_BYTES, "{allocated} bytes allocated for {received} received");
            match taken {
                Ok(Some(request)) => requests.push((received - buffer.len(), request.arguments)),
                Ok(None) => break,
                Err(error) => {
                    assert_eq!(decoder.decode(&mut buffer, limits), Err(error), "later calls return the same error");
                    return Decoded { requests, error: Some(error), unfinished: false };
                }
            }
        }
    }
    Decoded { requests, error: None, unfinished: !decoder.is_between_requests() }
}

fn check(decoded: &Decoded, data: &[u8], limits: &RequestLimits) {
    let mut last = 0;
    for (end, words) in &decoded.requests {
        assert!(last < *end && *end <= data.len(), "a request ends at {end}, after one at {last}");
        last = *end;
        let lengths = words.iter().map(Bytes::len);
        assert!((1..=limits.elements).contains(&words.len()), "{} words", words.len());
        assert!(lengths.clone().all(|length| length <= limits.bulk_bytes), "{words:?}");
        assert!(lengths.sum::<usize>() <= limits.request_bytes, "{words:?}");

        let mut written = BytesMut::new();
        encode_request(&words.iter().map(|word| &word[..]).collect::<Vec<_>>(), &mut written);
        let again = decode(&Cut::whole(), &written, limits);
        assert_eq!(again.requests, [(written.len(), words.clone())], "written and read again");
    }
    if let Some(error) = decoded.error {
        let text = error.to_string();
        assert!(
            text.starts_with("Protocol error: ") && text.bytes().all(|byte| (b' '..=b'~').contains(&byte)),
            "{text:?}"
        );
    }
}

/// The limits for a relayed request, which are only those of the protocol.
fn relayed() -> RequestLimits {
    let to_usize = |limit: i64| usize::try_from(limit).expect("64 bits");
    let (elements, bulk_bytes) = (to_usize(PROTOCOL_ELEMENTS), to_usize(PROTOCOL_BULK_BYTES));
    RequestLimits { elements, bulk_bytes, request_bytes: usize::MAX, unauthenticated: false }
}

/// Asserts that `RequestDelimiter`, which the relay uses, finds the same request boundaries as `RequestDecoder`.
fn delimiter_agrees(data: &[u8]) {
    let decoded = decode(&Cut::whole(), data, &relayed());
    let mut requests = decoded.requests.iter();
    let mut delimiter = RequestDelimiter::new(relayed().bulk_bytes);
    let mut at = 0;
    let malformed = loop {
        assert!(delimiter.is_between_requests());
        let head = match RequestDelimiter::peek(&data[at..], |_| true) {
            Peeked::Incomplete => break false,
            // Servers find no line ending after a NUL, so such a line is not relayed. The decoder accepts it, because
            // no server is involved.
            Peeked::Malformed if is_line_with_nul(&data[at..]) => return,
            Peeked::Malformed => break true,
            Peeked::Blank(length) => {
                assert_eq!(delimiter.advance(&data[at..]), Advance::Ended(length), "a blank at {at}");
                at += length;
                continue;
            }
            Peeked::Request(head) => head,
        };
        match delimiter.advance(&data[at..]) {
            Advance::Ended(length) => {
                at += length;
                let (end, words) = requests.next().expect("the decoder finds a request as well");
                assert_eq!(at, *end, "the ends of {words:?}");
                head_agrees(&head, words);
            }
            Advance::Incomplete => break false,
            Advance::Malformed => break true,
            Advance::TooLong => panic!("longer than the protocol allows, and well-formed"),
        }
    };
    assert_eq!(requests.next(), None, "the delimiter stopped at {at}, malformed: {malformed}");
    // The delimiter can reject a header before it is complete, so it may detect an error earlier than the decoder, but
    // never later. Only the length limit for arguments is left to the server.
    let is_too_long = decoded.error == Some(ProtocolError::BulkLength);
    assert!(malformed || is_too_long || decoded.error.is_none(), "{:?}, at {at} of the relayed bytes", decoded.error);
}

fn is_line_with_nul(rest: &[u8]) -> bool {
    let line = rest.split(|byte| *byte == b'\n').next().unwrap_or_default();
    !line.starts_with(b"*") && line.contains(&0)
}

fn head_agrees(head: &Head, words: &[Bytes]) {
    assert_eq!(head.words, words.len() as u64);
    for (index, word) in words.iter().take(3).enumerate() {
        let shown = head.word(index);
        let is_there = shown == word.to_ascii_lowercase();
        // A word longer than any command name is omitted, and so are the words after it.
        assert!(
            is_there || (shown.is_empty() && words[..=index].iter().any(|word| word.len() > 16)),
            "{head:?}: {words:?}"
        );
    }
}

/// Feeds `data` to `RequestDelimiter` in the chunks given by `cut`. Returns each request's end offset, and why scanning
/// stopped: an error, or `Incomplete` at the end of the input.
fn delimit(cut: &Cut, data: &[u8]) -> (Vec<usize>, Advance) {
    let mut delimiter = RequestDelimiter::new(TIGHT.bulk_bytes);
    let (mut ends, mut at) = (Vec::new(), 0);
    for piece in cut.pieces(data) {
        let mut rest = piece;
        while !rest.is_empty() {
            match delimiter.advance(rest) {
                Advance::Incomplete => {
                    at += rest.len();
                    rest = &[];
                }
                Advance::Ended(length) => {
                    assert!(length > 0, "a request has length zero");
                    at += length;
                    ends.push(at);
                    rest = &rest[length..];
                }
                stopped => return (ends, stopped),
            }
        }
    }
    (ends, Advance::Incomplete)
}
