//! Replies: their boundaries must not depend on how the stream is split, and must match the reference parser and
//! `redis-protocol`.

use bytes::{Bytes, BytesMut};
use redis_protocol::{resp2, resp3};
use redlock_resp::{Answer, AnswerReader, ReplyError, ReplyScanner};

use crate::grammar::{ParseError, first_reply};
use crate::pieces::{Cut, cuts};

/// The maximum nesting depth of a reply in this fuzz target. It exceeds the depth of any real reply, and keeps the
/// recursive reference decoders from overflowing the stack.
const NESTING: usize = 16;
/// Maximum size in bytes of a reply that `AnswerReader` buffers in this fuzz target.
const LONGEST: usize = 64;

/// Fuzz target: parses `data` as a stream of RESP replies, and panics if the result depends on how the stream is split
/// into chunks, or differs from that of the reference parsers.
pub fn reply(data: &[u8]) {
    let (ends, error) = scan(&Cut::whole(), data);
    assert_eq!((ends.clone(), error.is_some()), replies(data), "the scanner differs from the reference parser");
    let answers = read(&Cut::whole(), data);
    for cut in cuts(data) {
        assert_eq!(scan(&cut, data), (ends.clone(), error), "cut by {cut:?}");
        assert_eq!(read(&cut, data), answers, "cut by {cut:?}");
    }
    let mut begin = 0;
    for (end, kind) in ends {
        decoders_agree(&data[begin..end], kind);
        begin = end;
    }
    if let Some(error) = error {
        let text = error.to_string();
        assert!(text.bytes().all(|byte| (b' '..=b'~').contains(&byte)), "{text:?}");
    }
}

/// Parses `data` with the simple reference parser. Returns each reply's end offset and type byte, and whether malformed
/// input follows the last one.
fn replies(data: &[u8]) -> (Vec<(usize, u8)>, bool) {
    let (mut ends, mut at) = (Vec::new(), 0);
    loop {
        match first_reply(&data[at..], NESTING) {
            Ok((length, kind)) => {
                at += length;
                ends.push((at, kind));
            }
            Err(stop) => return (ends, stop == ParseError::Malformed),
        }
    }
}

/// Feeds `data` to `ReplyScanner` in the chunks given by `cut`. Returns each reply's end offset and type byte, and the
/// error that stopped the scan, if any.
fn scan(cut: &Cut, data: &[u8]) -> (Vec<(usize, u8)>, Option<ReplyError>) {
    let mut scanner = ReplyScanner::new(NESTING);
    let (mut ends, mut at) = (Vec::new(), 0);
    for piece in cut.pieces(data) {
        let piece_end = at + piece.len();
        while at < piece_end {
            match scanner.scan(&data[at..piece_end]) {
                Ok(scan) => {
                    assert!(scan.consumed > 0, "no progress at {at}");
                    assert_eq!(scanner.is_between_replies(), scan.ended.is_some());
                    at += scan.consumed;
                    assert!(scan.ended.is_some() || at == piece_end, "an incomplete reply at {at} was not consumed");
                    ends.extend(scan.ended.map(|kind| (at, kind)));
                }
                Err(error) => {
                    assert_eq!(scanner.scan(b"+OK\r\n"), Err(error), "later calls return the same error");
                    return (ends, Some(error));
                }
            }
        }
    }
    (ends, None)
}

/// Feeds `data`, in the chunks given by `cut`, to the decoder for the primaries' replies. Returns the decoded replies,
/// and the error that stopped decoding, if any.
fn read(cut: &Cut, data: &[u8]) -> (Vec<Answer>, Option<ReplyError>) {
    let (mut reader, mut buffer) = (AnswerReader::new(LONGEST, NESTING), BytesMut::new());
    let mut answers = Vec::new();
    for piece in cut.pieces(data) {
        buffer.extend_from_slice(piece);
        loop {
            match reader.decode(&mut buffer) {
                Ok(Some(answer)) => answers.push(answer),
                Ok(None) => break,
                Err(error) => return (answers, Some(error)),
            }
        }
        // The buffer may hold a partial reply, but never more than the size limit.
        assert!(buffer.len() <= LONGEST, "{} bytes are kept", buffer.len());
    }
    (answers, None)
}

/// Asserts that the `redis-protocol` crate's RESP2 and RESP3 decoders, where they accept `reply`, consume exactly all
/// of it. `reply` is one complete reply according to the proxy's scanner, with the type byte `kind`.
fn decoders_agree(reply: &[u8], kind: u8) {
    let bytes = Bytes::copy_from_slice(reply);
    let shown = reply.escape_ascii();
    let in_resp2 = resp2::decode::decode_bytes(&bytes);
    match &in_resp2 {
        Ok(Some((_, length))) => assert_eq!(*length, reply.len(), "RESP2: {shown}"),
        Ok(None) => panic!("RESP2 wants more than {shown}"),
        // An invalid number, a type that RESP2 lacks, or an error message that is not UTF-8.
        Err(_) => {}
    }
    if matches!(reply.first(), Some(b'+' | b'$')) && !reply.starts_with(b"$?") {
        assert!(in_resp2.is_ok(), "RESP2 refuses {shown}");
    }
    match resp3::decode::complete::decode_bytes(&bytes) {
        Ok(Some((frame, length))) => {
            assert_eq!(length, reply.len(), "RESP3: {shown}");
            let mut written = BytesMut::new();
            resp3::encode::complete::extend_encode(&mut written, &frame, false).expect("it was read");
            assert_eq!(scan(&Cut::whole(), &written), (vec![(written.len(), kind)], None), "{shown} written again");
        }
        // The decoder treats a verbatim string that is shorter than its format prefix as incomplete.
        Ok(None) => assert!(reply.contains(&b'='), "RESP3 wants more than {shown}"),
        Err(_) => {}
    }
}
