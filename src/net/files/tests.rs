use super::*;

#[test]
fn common_editor_encodings_are_decoded() {
    let text = "attempts: 3 # süß\n";
    let units: Vec<u16> = text.encode_utf16().collect();
    let bytes = |order: fn(u16) -> [u8; 2]| units.iter().copied().flat_map(order).collect::<Vec<u8>>();
    let (little, big) = (bytes(u16::to_le_bytes), bytes(u16::to_be_bytes));
    for bytes in [
        text.as_bytes().to_vec(),
        [b"\xef\xbb\xbf", text.as_bytes()].concat(),
        [b"\xff\xfe", little.as_slice()].concat(),
        [b"\xfe\xff", big.as_slice()].concat(),
        little,
        big,
    ] {
        assert_eq!(decode(bytes.clone()).as_deref(), Ok(text), "{bytes:x?}");
    }
    assert_eq!(decode(Vec::new()).as_deref(), Ok(""));
    let refused = |bytes: &[u8]| decode(bytes.to_vec()).expect_err("no text");
    assert_eq!(refused(b"a: 1\nb: caf\xe9\n").0, Some(2));
    assert!(refused(b"\xff\xfea\0b").1.contains("cut off"));
    assert!(refused(b"\xff\xfe\0\0a\0\0\0").1.contains("UTF-32"));
}
