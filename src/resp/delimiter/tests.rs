//! Tests that the delimiter and the decoder agree on every request, however the input is chunked.

mod exact;

use bytes::BytesMut;
use proptest::prelude::*;

use super::*;
use crate::{RequestDecoder, encode_request};

fn peek(bytes: &[u8]) -> Peeked {
    RequestDelimiter::peek(bytes, |_| true)
}

fn head(bytes: &[u8]) -> Head {
    match peek(bytes) {
        Peeked::Request(head) => head,
        other => panic!("{:?}: {other:?}", bytes.escape_ascii().to_string()),
    }
}

fn delimiter() -> RequestDelimiter {
    RequestDelimiter::new(1_000)
}

#[test]
fn delimiter_reports_first_words_in_lower_case() {
    let read = head(b"*3\r\n$6\r\nCLIENT\r\n$5\r\nreply\r\n$3\r\nOFF\r\n");
    assert_eq!((read.words, read.word(0), read.word(1), read.word(2)), (3, &b"client"[..], &b"reply"[..], &b"off"[..]));
    let one = |_: &Head| false;
    let get = b"*2\r\n$3\r\nGET\r\n";
    let read = RequestDelimiter::peek(get, one);
    assert!(matches!(read, Peeked::Request(head) if head.word(0) == b"get" && head.words == 2), "{read:?}");
    for length in 0..get.len() {
        assert_eq!(RequestDelimiter::peek(&get[..length], one), Peeked::Incomplete, "{length}");
    }
}

#[test]
fn a_word_that_is_longer_than_any_name_is_not_waited_for() {
    let read = head(b"*3\r\n$17\r\n");
    assert_eq!((read.words, read.word(0)), (3, &b""[..]));
    assert_eq!(head(b"*2\r\n$15\r\nGETKEYSANDFLAGS\r\n$500000000\r\n").word(0), b"getkeysandflags");
}

#[test]
fn inline_commands_need_a_whole_line_and_are_unquoted() {
    let read = head(b"  \"SUB\\x53cribe\" a 'b c'\r\nnext");
    assert_eq!((read.words, read.word(0), read.word(1)), (3, &b"subscribe"[..], &b"a"[..]));
    assert_eq!(peek(b"PING"), Peeked::Incomplete);
    assert_eq!(peek(b"PING \"a\n"), Peeked::Malformed);
    let mut long = vec![b'x'; LINE_BYTES];
    assert_eq!(peek(&long), Peeked::Incomplete);
    long.push(b'x');
    assert_eq!(peek(&long), Peeked::Malformed);
    long[LINE_BYTES] = b'\n';
    assert_eq!(head(&long).words, 1);
}

#[test]
fn nul_is_refused_inline_and_accepted_in_arguments() {
    for bytes in [&b"\0\r\n"[..], b"PING a\0b\r\n", b"RLOCK j\0b 1000\n"] {
        assert_eq!(peek(bytes), Peeked::Malformed, "{}", bytes.escape_ascii());
    }
    assert_eq!(head(b"PING \"a\\x00\"\r\n").words, 2);
    assert_eq!(head(b"*1\r\n$3\r\na\0b\r\n").word(0), b"a\0b");
}

#[test]
fn empty_requests_are_blank() {
    for (bytes, length) in [(&b"\r\nPING"[..], 2), (b"\n", 1), (b" \t\r\n", 4), (b"*0\r\n*1", 4), (b"*-10\r\n", 6)] {
        assert_eq!(peek(bytes), Peeked::Blank(length));
        assert_eq!(delimiter().advance(bytes), Advance::Ended(length));
    }
}

#[test]
fn requests_that_redis_rejects_are_malformed() {
    for bytes in [
        "*x\r\n",
        "*01\r\n",
        "*+1\r\n",
        "*2147483648\r\n",
        "*\r\n",
        "*1\r\n+PING\r\n",
        "*1\r\n$-1\r\n",
        "*1\r\n$04\r\n",
        "*1\r\n\r\n\r\n",
        "*1234567890123456789012",
    ] {
        assert_eq!(peek(bytes.as_bytes()), Peeked::Malformed, "{bytes:?}");
        assert_eq!(delimiter().advance(bytes.as_bytes()), Advance::Malformed, "{bytes:?}");
    }
    assert_eq!(head(b"*2147483647\r\n$4\r\nMGET\r\n$1\r\na\r\n$1\r\nb\r\n").words, 2_147_483_647);
}

#[test]
fn argument_terminator_bytes_are_not_checked() {
    assert_eq!(delimiter().advance(b"*1\rX$4\r!PING??*1"), Advance::Ended(14));
    assert_eq!(head(b"*1\rX$4\r!PING??").word(0), b"ping");
}

#[test]
fn too_long_argument_differs_from_a_malformed_one() {
    assert_eq!(delimiter().advance(b"*2\r\n$3\r\nGET\r\n$1000\r\n"), Advance::Incomplete);
    assert_eq!(delimiter().advance(b"*2\r\n$3\r\nGET\r\n$1001\r\n"), Advance::TooLong);
    assert_eq!(delimiter().advance(b"*2\r\n$3\r\nGET\r\n$536870913\r\n"), Advance::TooLong);
}

#[test]
fn long_arguments_pass_where_the_proxy_sets_no_limit() {
    let mut delimiter = RequestDelimiter::new(512 * 1024 * 1024);
    assert_eq!(delimiter.advance(b"*2\r\n$3\r\nGET\r\n$537919488\r\n"), Advance::Incomplete);
    let piece = vec![b'x'; 1024 * 1024];
    (0..513).for_each(|_| assert_eq!(delimiter.advance(&piece), Advance::Incomplete));
    assert_eq!(delimiter.advance(b"\r\n*1\r\n"), Advance::Ended(2));
}

/// Returns the end offset of each request in `stream`, which is fed in chunks of the given lengths.
fn ends(stream: &[u8], pieces: &[usize]) -> Vec<usize> {
    let mut delimiter = delimiter();
    let (mut ends, mut at, mut pieces) = (Vec::new(), 0, pieces.iter().cycle());
    while at < stream.len() {
        let piece = (*pieces.next().expect("a cycle")).min(stream.len() - at);
        let until = at + piece;
        while at < until {
            match delimiter.advance(&stream[at..until]) {
                Advance::Incomplete => at = until,
                Advance::Ended(length) => {
                    at += length;
                    ends.push(at);
                }
                other => panic!("{other:?}"),
            }
        }
    }
    assert!(delimiter.is_between_requests());
    ends
}

fn requests() -> impl Strategy<Value = Vec<u8>> {
    let word = || prop::collection::vec(any::<u8>(), 0..40);
    let array = prop::collection::vec(word(), 1..6).prop_map(|words| {
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        let mut out = BytesMut::new();
        encode_request(&words, &mut out);
        out.to_vec()
    });
    let one = prop_oneof![
        8 => array,
        2 => "[a-z]{1,8}( [a-z\\\\]{1,8}){0,3}\r?\n".prop_map(String::into_bytes),
        1 => prop_oneof![Just("\r\n"), Just("*0\r\n"), Just("*-1\r\n")].prop_map(|text| text.as_bytes().to_vec()),
    ];
    prop::collection::vec(one, 1..8).prop_map(|all| all.concat())
}

proptest! {
    #[test]
    fn delimiter_agrees_with_the_decoder_on_any_split(
        stream in requests(),
        pieces in prop::collection::vec(1_usize..50, 1..8),
    ) {
        let limits = RequestLimits { elements: 100, bulk_bytes: 1_000, request_bytes: 10_000, unauthenticated: false };
        // The decoder skips empty requests, while the delimiter reports their ends. So compare only the end offsets of
        // real requests.
        let (mut decoder, mut buffer, mut decoded) = (RequestDecoder::default(), BytesMut::from(&stream[..]), Vec::new());
        while let Some(request) = decoder.decode(&mut buffer, &limits).expect("requests") {
            decoded.push((stream.len() - buffer.len(), request.arguments));
        }
        let all = ends(&stream, &pieces);
        prop_assert_eq!(&all, &ends(&stream, &[1]));
        prop_assert_eq!(&all, &ends(&stream, &[usize::MAX]));
        let mut begin = 0;
        let mut delimited = Vec::new();
        for end in all {
            match peek(&stream[begin..]) {
                Peeked::Request(head) => delimited.push((end, head)),
                Peeked::Blank(length) => prop_assert_eq!(length, end - begin),
                other => prop_assert!(false, "{:?}", other),
            }
            begin = end;
        }
        prop_assert_eq!(delimited.len(), decoded.len());
        for ((end, head), (decoded_end, words)) in delimited.into_iter().zip(decoded) {
            prop_assert_eq!(end, decoded_end);
            prop_assert_eq!(head.words, words.len() as u64);
            if words[0].len() <= WORD_BYTES {
                prop_assert_eq!(head.word(0), &words[0].to_ascii_lowercase()[..]);
            }
        }
    }

    #[test]
    fn garbage_never_panics_and_scans_consistently(bytes in prop::collection::vec(
        prop_oneof![any::<u8>(), prop::sample::select(b"*$0123-\r\n aGET\"'\\".to_vec())], 0..200,
    )) {
        peek(&bytes);
        let whole = delimiter().advance(&bytes);
        let mut slow = delimiter();
        let mut last = Advance::Incomplete;
        for (at, byte) in bytes.iter().enumerate() {
            last = match slow.advance(&[*byte]) {
                Advance::Ended(_) => Advance::Ended(at + 1),
                other => other,
            };
            if last != Advance::Incomplete {
                break;
            }
        }
        prop_assert_eq!(whole, last);
    }
}

fn words(bytes: &[u8], max_bytes: usize) -> String {
    let mut words = Words::of(bytes);
    let mut read = Vec::new();
    loop {
        match words.next(max_bytes) {
            NextWord::Word(word) => read.push(String::from_utf8_lossy(&word).into_owned()),
            NextWord::Long => read.push("(long)".to_owned()),
            NextWord::Incomplete => return read.join(" ") + " …",
            NextWord::End => return read.join(" "),
        }
    }
}

#[test]
fn words_can_be_read_from_an_incomplete_request() {
    let request = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$11\r\nhello world\r\n*1\r\n";
    assert_eq!(words(request, 99), "SET k hello world");
    assert_eq!(words(request, 3), "SET k (long)");
    assert_eq!(words(b"get  'a b'\r\nnext", 99), "get a b");
    for (length, seen) in [(0, ""), (5, " …"), (10, " …"), (11, "SET …"), (18, "SET k …"), (30, "SET k …")] {
        assert_eq!(words(&request[..length], 99), seen, "{length} bytes");
    }
    // A word is reported as long from its header alone, but reading the next word requires all of it.
    assert_eq!(words(&request[..29], 3), "SET k (long)");
    assert_eq!(words(b"*3\r\n$9\r\nabc", 3), "(long) …");
    assert_eq!(words(b"*2\r\n$x\r\n", 3), "");
    assert_eq!(words(b"*-1\r\n", 3), "");
}
