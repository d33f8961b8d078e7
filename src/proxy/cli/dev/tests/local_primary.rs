use super::*;

#[test]
fn port_in_use_is_distinguished_from_other_failures() {
    assert!(reports_port_in_use(
        "# Warning: Could not create server TCP listening socket 127.0.0.1:7001: bind: Address already in use\n\
         # Failed listening on port 7001 (tcp), aborting."
    ));
    assert!(!reports_port_in_use("# Fatal error, can't open config file '/etc/x.conf'"));
}

#[test]
fn only_the_end_of_a_long_output_is_shown() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let log = folder.path().join("primary-1.log");
    std::fs::write(&log, format!("{}the reason\n", "noise\n".repeat(10_000))).expect("a file in it");
    let shown = log_tail(&log);
    assert!(shown.ends_with("noise\nthe reason") && shown.len() <= OUTPUT_SHOWN_BYTES, "{shown}");
    assert_eq!(log_tail(&folder.path().join("missing.log")), "");
}

#[tokio::test]
async fn only_a_pong_counts_as_an_answer() {
    let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
    let address = listener.local_addr().expect("its address");
    let server = async {
        for answer in ["-LOADING Redis is loading the dataset in memory\r\n", "+PONG\r\n"] {
            let (mut connection, _) = listener.accept().await.expect("a connection");
            let mut request = [0; 6];
            connection.read_exact(&mut request).await.expect("a request");
            assert_eq!(&request, b"PING\r\n");
            connection.write_all(answer.as_bytes()).await.expect("an answer");
        }
    };
    let ((), ()) = tokio::join!(server, wait_until_ready(address));
}
