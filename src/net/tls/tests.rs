//! Tests of reloading certificate files while they are in use.

use std::fs;
use std::path::PathBuf;

use rustls::{ClientConnection, Connection, HandshakeKind, ServerConnection};
use support::Authority;

use super::*;

fn server(authority: &Authority) -> ServerTls {
    let own = authority.issue("own", &["a.example"]);
    ServerTls::new(ServerFiles { identity: (own.cert_file.into(), own.key_file.into()), client_ca: None })
}

#[test]
fn renewed_files_apply_to_new_connections() {
    let authority = Authority::new();
    let tls = server(&authority);
    let first = tls.parts().expect("the key matches the certificate");
    assert_eq!(tls.renew(When::Changed), Ok(false));
    assert!(Arc::ptr_eq(&first, &tls.parts().expect("the key matches the certificate")));
    authority.issue("own", &["b.example"]);
    assert_eq!(tls.renew(When::Changed), Ok(true));
    assert!(!Arc::ptr_eq(&first, &tls.parts().expect("the key matches the certificate")));
    assert_eq!((tls.renew(When::Changed), tls.renew(When::Always)), (Ok(false), Ok(true)));
}

#[test]
fn a_partial_renewal_keeps_the_previous_config() {
    let authority = Authority::new();
    let tls = server(&authority);
    let first = tls.parts().expect("the key matches the certificate");
    let next = authority.issue("next", &["a.example"]);
    let own = authority.folder().join("own.pem");
    fs::copy(&next.cert_file, &own).expect("copied");
    let error = tls.renew(When::Changed).expect_err("the key belongs to the previous certificate");
    assert_eq!(error.field, "key_file");
    // The error is reported only once.
    assert_eq!(tls.renew(When::Changed), Ok(false));
    assert!(Arc::ptr_eq(&first, &tls.parts().expect("the previous configuration")));
    fs::copy(&next.key_file, own.with_extension("key")).expect("copied");
    assert_eq!(tls.renew(When::Changed), Ok(true));
}

#[test]
fn a_file_that_never_loaded_fails_every_time() {
    let missing = PathBuf::from("/nowhere/ca.pem");
    let tls = ClientTls::new(ClientFiles { ca: Some(missing), ..ClientFiles::default() });
    for _ in 0..2 {
        let error = tls.parts().map(drop).expect_err("there is no such file");
        assert!(error.to_string().starts_with("`/nowhere/ca.pem` cannot be read: "), "{error}");
    }
}

/// Returns `text` as editors and shells save it.
fn saved_forms(text: &str) -> Vec<Vec<u8>> {
    let windows = text.replace('\n', "\r\n");
    let utf16 = |order: fn(u16) -> [u8; 2]| format!("\u{feff}{windows}").encode_utf16().flat_map(order).collect();
    vec![
        format!("\u{feff}{windows}").into(),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
        text.replace('\n', "\r").into(),
        text.replace('\n', " \n").into(),
        text.trim_end().into(),
        format!("# {}\n{text}", text.replace('\n', "\n# ")).into(),
        [b"subject=M\xfcller\n", text.as_bytes()].concat(),
    ]
}

#[test]
fn pem_files_are_read_as_editors_save_them() {
    let authority = Authority::new();
    let own = authority.issue("own", &["a.example"]);
    let text = |path: &str| fs::read_to_string(path).expect("it was written");
    let (chain, key) = (text(&own.cert_file) + &text(&authority.ca_file()), text(&own.key_file));
    let (chain_file, key_file) = (Path::new(&own.cert_file), Path::new(&own.key_file));
    fs::write(chain_file, &chain).expect("written");
    let expected = identity(chain_file, key_file).expect("the files are valid");
    assert_eq!(expected.0.len(), 2);
    for (number, (chain, key)) in saved_forms(&chain).into_iter().zip(saved_forms(&key)).enumerate() {
        fs::write(chain_file, chain).and_then(|()| fs::write(key_file, key)).expect("written");
        assert_eq!(identity(chain_file, key_file).as_ref(), Ok(&expected), "form {number}");
    }
}

#[test]
fn a_pem_file_with_a_skipped_section_is_refused() {
    let authority = Authority::new();
    let path = PathBuf::from(authority.ca_file());
    let text = fs::read_to_string(&path).expect("it was written");
    let der = certificates("ca_file", &path).expect("it is valid")[0].to_vec();
    let last = text.lines().count();
    let trusted = text.replace("CERTIFICATE", "TRUSTED CERTIFICATE");
    let misplaced = |line: usize| format!("has text before `-----BEGIN` in line {line};");

    for (bytes, cause) in [
        (format!("  {}", text.replace('\n', "\n  ")).into(), misplaced(1)),
        (format!("{}{text}", text.trim_end()).into(), misplaced(last)),
        (format!("\u{feff}{text}\u{feff}{text}").into(), misplaced(last + 1)),
        (format!("{text}{}", &text[..100]).into(), "indented or cut off".to_owned()),
        (text.replace('\n', "\t\n").into(), "remove tabs".to_owned()),
        (text.bytes().chain(text.encode_utf16().flat_map(u16::to_le_bytes)).collect(), "NUL bytes".to_owned()),
        (text.encode_utf16().flat_map(u16::to_le_bytes).collect(), "save text as UTF-8".to_owned()),
        (der, "Convert DER".to_owned()),
        (format!("{text}{trusted}").into(), format!("`TRUSTED CERTIFICATE` section in line {};", last + 1)),
        (format!("{text}{}", " ".repeat(PEM_FILE_BYTES)).into(), "is larger than".to_owned()),
    ] {
        fs::write(&path, bytes).expect("written");
        let error = certificates("ca_file", &path).expect_err(&cause);
        assert!(error.to_string().contains(&cause), "{error}");
    }
}

/// Connects in memory, for long enough to deliver the server's tickets.
fn handshake(client: &ClientTls, server: &ServerTls) -> Option<HandshakeKind> {
    let name = "a.example".try_into().expect("a name");
    let mut peers: [Connection; 2] = [
        ClientConnection::new(client.parts().expect("valid files"), name).expect("a client").into(),
        ServerConnection::new(server.parts().expect("valid files")).expect("a server").into(),
    ];
    while let Some(sender) = peers.iter().position(|peer| peer.wants_write()) {
        let mut bytes = [0; 512];
        let length = peers[sender].write_tls(&mut bytes.as_mut_slice()).expect("written");
        peers[1 - sender].read_tls(&mut &bytes[..length]).expect("read");
        peers[1 - sender].process_new_packets().expect("valid TLS");
    }
    peers[0].handshake_kind()
}

#[test]
fn sessions_are_resumed_only_without_a_client_certificate() {
    let authority = Authority::new();
    let (server, own) = (server(&authority), authority.issue("client", &["b.example"]));
    let files = (own.cert_file.into(), own.key_file.into());
    for (identity, second) in [(None, HandshakeKind::Resumed), (Some(files), HandshakeKind::Full)] {
        let client =
            ClientTls::new(ClientFiles { ca: Some(authority.ca_file().into()), identity, ..ClientFiles::default() });
        assert_eq!(handshake(&client, &server), Some(HandshakeKind::Full));
        assert_eq!(handshake(&client, &server), Some(second));
    }
}
