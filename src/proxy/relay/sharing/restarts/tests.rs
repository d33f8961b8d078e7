use super::*;

#[tokio::test]
async fn host_name_must_still_resolve_to_the_peer() {
    let name = Address::Tcp { host: "localhost".into(), port: 1 };
    assert!(has_address(&name, "127.0.0.1:1".parse().ok()).await);
    assert!(!has_address(&name, "127.0.0.2:1".parse().ok()).await);
}
