use proptest::prelude::*;

use super::*;
use crate::{Advance, RequestDelimiter, encode_request};

const LONG: usize = 1_000;

#[test]
fn extent_tells_complete_partial_and_sloppy_requests_apart() {
    let get = b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n";
    assert_eq!(Extent::of(get, LONG), Extent::Complete(get.len()));
    assert_eq!(Extent::of(&[get, &get[..5]].concat(), LONG), Extent::Complete(get.len()));
    for length in 0..get.len() {
        assert_eq!(Extent::of(&get[..length], LONG), Extent::Partial, "{length}");
    }
    assert_eq!(Extent::of(get, get.len()), Extent::Complete(get.len()));
    assert_eq!(Extent::of(get, get.len() - 1), Extent::Other);
    for other in [
        "PING\r\n",
        "*0\r\n",
        "*-1\r\n",
        "*01\r\n$4\r\nPING\r\n",
        "*1\rx$4\r\nPING\r\n",
        "*1\r\n$4\rxPING\r\n",
        "*1\r\n$4\r\nPINGxy",
        "*1\r\n$4\r\nPING\rx",
        "*1\r\n+PING\r\n",
        "*1\r\n$2000\r\n",
        "*2000\r\n",
        "*1\r\n$-1\r\n",
        "*x",
        "*1\r\n$1x",
    ] {
        assert_eq!(Extent::of(other.as_bytes(), LONG), Extent::Other, "{other:?}");
    }
}

proptest! {
    #[test]
    fn extent_and_delimiter_agree_on_where_a_request_ends(
        words in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..20), 1..6),
        cut in 0_usize..100,
        change in prop::option::of((0_usize..200, any::<u8>())),
    ) {
        let mut request = bytes::BytesMut::new();
        encode_request(&words.iter().map(Vec::as_slice).collect::<Vec<_>>(), &mut request);
        let length = request.len();
        prop_assert_eq!(Extent::of(&request, LONG), Extent::Complete(length));
        prop_assert_eq!(Extent::of(&request[..cut % length], LONG), Extent::Partial);
        if let Some((at, byte)) = change {
            request[at % length] = byte;
        }
        if let Extent::Complete(length) = Extent::of(&request, LONG) {
            prop_assert_eq!(RequestDelimiter::new(usize::MAX).advance(&request), Advance::Ended(length));
        }
    }
}
