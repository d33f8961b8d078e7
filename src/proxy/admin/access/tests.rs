use super::*;
use crate::config::Secret;

#[test]
fn basic_credentials_end_their_name_at_the_first_colon() {
    for (header, name, password) in [
        ("Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ==", "Aladdin", "open sesame"),
        ("basic  dGVzdDoxMjPCow==", "test", "123£"),
        ("Basic OmE6Yj8+", "", "a:b?>"),
        ("Basic YTo=", "a", ""),
    ] {
        assert_eq!(basic_credentials(header.as_bytes()), Some((name.into(), password.into())), "{header}");
    }
}

#[test]
fn malformed_headers_are_refused() {
    let users = Users::new(&[], vec![Secret::new("a".to_owned())]);
    assert!(visible_locks(&users, false, Some(b"Basic OmE=")).is_ok());
    for header in ["", "Basic", "Basic ", "Basic YQ==", "Basic Om!E", "Basic Og==", "Bearer OmE=", "Basic \u{e9}"] {
        assert_eq!(visible_locks(&users, false, Some(header.as_bytes())), Err(Refusal::WrongCredentials), "{header}");
    }
}

#[test]
fn a_local_peer_needs_the_password_if_there_is_one() {
    assert_eq!(visible_locks(&Users::new(&[], Vec::new()), true, None), Ok(Rights::all().inspect));

    let users = Users::new(&[], vec![Secret::new("a".to_owned())]);
    assert_eq!(visible_locks(&users, true, None), Err(Refusal::NoCredentials));
    assert_eq!(visible_locks(&users, true, Some(b"Basic OmE=")), Ok(Rights::all().inspect));
}
