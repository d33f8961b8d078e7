use super::text::decode;

const TEXT: &str = "attempts: 3 # süß\n";

fn utf16(order: fn(u16) -> [u8; 2]) -> Vec<u8> {
    TEXT.encode_utf16().flat_map(order).collect()
}

#[test]
fn a_byte_order_mark_selects_the_encoding() {
    for bytes in [
        TEXT.as_bytes().to_vec(),
        [b"\xef\xbb\xbf", TEXT.as_bytes()].concat(),
        [b"\xff\xfe".to_vec(), utf16(u16::to_le_bytes)].concat(),
        [b"\xfe\xff".to_vec(), utf16(u16::to_be_bytes)].concat(),
    ] {
        assert_eq!(decode(&bytes).as_deref(), Ok(TEXT), "{bytes:x?}");
    }
    assert_eq!(decode(b"").as_deref(), Ok(""));
}

#[test]
fn other_encodings_are_refused_with_line_and_cause() {
    for (bytes, expected_line, cause) in [
        (b"a: 1\nb: caf\xe9\n".as_slice(), 2, "is not UTF-8"),
        (b"\xff\xfea\0b", 1, "is not UTF-16LE"),
        (b"\xff\xfe\0\0a\0\0\0", 1, "UTF-32"),
        (b"p\0w\0", 1, "without a byte-order mark"),
        (&utf16(u16::to_be_bytes), 1, "without a byte-order mark"),
    ] {
        let (line, reason) = decode(bytes).expect_err("it is not text");
        assert_eq!(line, Some(expected_line), "{bytes:x?}");
        assert!(reason.contains(cause) && reason.ends_with("save it as UTF-8"), "{reason}");
    }
}
