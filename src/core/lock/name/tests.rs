use super::*;
use bytes::Bytes;

fn owner(name: &'static str) -> Owner {
    Owner::new(Bytes::from_static(name.as_bytes())).expect("a valid owner")
}

#[test]
fn token_is_the_owner_and_forty_lower_case_hex_digits() {
    let random: [u8; 20] = std::array::from_fn(|i| u8::try_from(i * 13).expect("small"));
    let plain = Token::sign(None, random);
    assert_eq!(plain.as_bytes(), b"000d1a2734414e5b6875828f9ca9b6c3d0ddeaf7");
    let owned = Token::sign(Some(&owner("worker 7")), random);
    assert_eq!(owned.as_bytes(), b"worker 7:000d1a2734414e5b6875828f9ca9b6c3d0ddeaf7");
}

#[test]
fn owner_matches_only_its_own_tokens() {
    let random = [0xab; 20];
    assert!(owner("a").signed(Token::sign(Some(&owner("a")), random).as_bytes()));
    assert!(!owner("a").signed(Token::sign(None, random).as_bytes()));
    assert!(!owner("a").signed(Token::sign(Some(&owner("ab")), random).as_bytes()));
    // Owner `a:b`'s token begins with `a:`, but what follows is not 40 digits.
    assert!(!owner("a").signed(Token::sign(Some(&owner("a:b")), random).as_bytes()));
    assert!(!owner("a").signed(b"a:"));
    assert!(!owner("a").signed(&[b"a:".as_slice(), &[b'A'; 40]].concat()));
    assert!(!owner("a").signed(&[b"a:".as_slice(), &[b'0'; 41]].concat()));
}

#[test]
fn value_tokens_and_owner_tokens_are_distinct() {
    let value = Owner::of_value(Bytes::from_static(b"a")).expect("short");
    // The first digit is a letter for any random byte. The other digits are unchanged, even for 0x3a (a colon).
    for first in 0..=255 {
        let mut random = [0x3a; 20];
        random[0] = first;
        let (of_value, of_name) = (Token::sign(Some(&value), random), Token::sign(Some(&owner("a")), random));
        assert!(!value.signed(of_value.as_bytes()) && owner("a").signed(of_name.as_bytes()));
        assert!(!value.signed(of_name.as_bytes()) && !owner("a").signed(of_value.as_bytes()));
        assert_eq!(Token::value_in(of_value.as_bytes()), Some(b"a".as_slice()));
        assert_eq!((Token::value_in(of_name.as_bytes()), Token::owner_in(of_value.as_bytes())), (None, None));
        assert_eq!(&of_value.as_bytes()[4..16], b"3A3A3A3A3A3A");
    }
}

#[test]
fn value_may_be_empty_and_is_redacted() {
    let plain = Owner::of_value(Bytes::new()).expect("short");
    let token = Token::sign(Some(&plain), [7; 20]);
    assert_eq!(Token::value_in(token.as_bytes()), Some(b"".as_slice()));
    assert!(Owner::of_value(Bytes::from(vec![b'v'; 4_055])).is_ok());
    assert_eq!(Owner::of_value(Bytes::from(vec![b'v'; 4_056])), Err(NameError::Value));
    assert_eq!(format!("{plain:?}"), "Owner(<redacted>)");
}

#[test]
fn names_out_of_bounds_are_refused() {
    assert_eq!(Resource::new(Bytes::from(vec![b'k'; 5]), 4), Err(NameError::ResourceTooLong(4)));
    assert_eq!(Resource::new(Bytes::from_static(b"redlock-proxy:x"), 99), Err(NameError::ResourceReserved));
    assert!(Resource::new(Bytes::new(), 4).is_ok());
    assert_eq!(Owner::new(Bytes::new()), Err(NameError::Owner));
    assert_eq!(Owner::new(Bytes::from(vec![b'o'; 201])), Err(NameError::Owner));
    assert!(Owner::new(Bytes::from(vec![0; 200])).is_ok());
    assert_eq!(Token::new(Bytes::new()), Err(NameError::Token));
    assert_eq!(Token::new(Bytes::from(vec![b't'; 257])), Err(NameError::Token));
}

#[test]
fn packed_name_and_token_are_unpacked_unchanged() {
    for (name, token) in [("", "t"), ("a", "bc"), ("ab", "c")] {
        let resource = Resource::new(Bytes::from_static(name.as_bytes()), 4).expect("short");
        let token = Token::new(Bytes::from_static(token.as_bytes())).expect("short");
        let packed = Packed::new(&resource, &token);
        assert_eq!(packed.unpack(), (resource.clone(), token.clone()));
        assert_eq!((packed.resource(), packed.token()), (resource.as_bytes(), token.as_bytes()));
        assert_eq!(format!("{packed:?}"), format!("Packed(\"{name}\")"));
    }
}

#[test]
fn packed_equality_depends_on_the_name_boundary() {
    let pack = |name: &'static str, token: &'static str| {
        let resource = Resource::new(Bytes::from_static(name.as_bytes()), 4).expect("short");
        Packed::new(&resource, &Token::new(Bytes::from_static(token.as_bytes())).expect("short"))
    };
    assert_ne!(pack("a", "bc"), pack("ab", "c"));
    assert_eq!(pack("a", "bc"), pack("a", "bc"));
}

#[test]
fn token_debug_output_is_redacted() {
    let token = Token::sign(Some(&owner("worker")), [7; 20]);
    assert_eq!(format!("{token:?}"), "Token(<redacted>)");
}

#[test]
fn token_shows_the_number_of_its_keys() {
    for (byte, keys) in (0..=u8::MAX).flat_map(|byte| [1, 2, 15, 16, 1_000].map(|keys| (byte, keys))) {
        let mut random = [byte; TOKEN_RANDOM_BYTES];
        Token::mark_keys(&mut random, keys);
        for token in [Token::sign(None, random), Token::sign_shared(Owner::new("ff2").ok().as_ref(), random)] {
            assert_eq!(Token::keys_of(token.as_bytes()), if keys > 15 { usize::MAX } else { keys });
        }
    }
}
