//! Self-signed certificates as `ca_file` and `client_ca_file`.

use futures_util::future::join_all;
use support::{Authority, Proxy, TlsPort};

use super::clients::{proxy, redis_cli};
use super::{address, server};
use crate::common::{PROXY, granted, patient, voters};

const LOCAL: &[&str] = &["127.0.0.1"];

#[tokio::test]
async fn a_self_signed_certificate_may_be_the_ca_file() {
    let authority = Authority::new();
    let unrelated = authority.self_signed("unrelated", LOCAL, true, 2100).cert_file;
    // The server's names, whether its certificate is marked as a CA's, its expiry, another `ca_file`, and the outcome.
    let cases = [
        (LOCAL, true, 2100, None, None),
        (LOCAL, false, 2100, None, None),
        (&[], true, 2100, None, None),
        (&[], false, 2100, None, None),
        (LOCAL, true, 2020, None, Some("its certificate expired")),
        (&["redis.example"], true, 2100, None, Some("is for redis.example, not for 127.0.0.1: see server_name")),
        (
            LOCAL,
            true,
            2100,
            Some(&unrelated),
            Some("is self-signed or a CA's own: set ca_file to that very certificate"),
        ),
    ];
    let check =
        async |(number, (names, is_ca, year, ca_file, refusal)): (usize, (_, _, _, Option<&String>, Option<&str>))| {
            let identity = authority.self_signed(&format!("server{number}"), names, is_ca, year);
            let options = format!("ca_file={}", ca_file.unwrap_or(&identity.cert_file));
            let server = server(TlsPort::new(&authority, identity)).await;
            let proxy = Proxy::start(PROXY, patient([address(&server, &options)])).await;
            if let Some(refusal) = refusal {
                proxy.wait_for_log(refusal).await;
            } else {
                voters(&proxy, 1).await;
                granted(&proxy.command(&["RLOCK", "job", "30000"]).await);
            }
        };
    join_all(cases.into_iter().enumerate().map(check)).await;
}

#[tokio::test]
async fn a_self_signed_certificate_may_be_the_client_ca_file() {
    let authority = Authority::new();
    let [own, client, stranger] =
        ["proxy", "client", "stranger"].map(|name| authority.self_signed(name, LOCAL, true, 2100));
    let (proxy, port) = proxy(&own, &format!("&client_ca_file={}", client.cert_file)).await;
    for (identity, is_accepted) in [(client, true), (stranger, false)] {
        let options = ["--cacert", &own.cert_file, "--cert", &identity.cert_file, "--key", &identity.key_file];
        assert_eq!(redis_cli(port, &options, &["PING"]).await.contains("PONG"), is_accepted);
    }
    proxy.wait_for_log("is not in client_ca_file").await;
}
