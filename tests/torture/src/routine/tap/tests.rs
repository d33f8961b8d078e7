use support::{ByteClient, eventually};

use super::*;

#[tokio::test]
async fn a_crash_strands_only_unanswered_requests() {
    let journal = Arc::new(Journal::new());
    let stranded = || ["answered", "renewed", "open"].map(|lock| journal.entries().lock(lock).stranded.len());
    assert_eq!(stranded(), [0, 0, 0]);

    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let tap = Tap::start(Target::Proxy(0, listener.local_addr().expect("it is bound").to_string()), &journal).await;
    let mut client = ByteClient::connect(tap.address.to_string()).await;
    let mut proxy =
        ByteClient::from(Box::new(listener.accept().await.expect("the tap connects").0) as support::simulated::Stream);
    for request in [["RLOCK", "answered"], ["REXTEND", "renewed"], ["RLOCK", "open"]] {
        client.send(&request).await;
        proxy.read_reply().await;
    }

    journal.begin_outage(0, Cause::Crash);
    proxy.send_raw("_\r\n>1\r\n+push\r\n>1\r\n+push\r\n").await;
    drop(proxy);
    client.expect_closed().await;
    drop(client);
    eventually(async || stranded() == [0, 0, 1], "the open request to be stranded").await;
}
