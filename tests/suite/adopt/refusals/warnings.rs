//! Lock code that is served but less safe than it looks is counted, and logged with its key and a remedy.

use support::{Kind, Proxy, Server, ServerOptions, Value, free_port, shared};

use crate::adopt::{adopting, pattern_for};
use crate::common::PROXY;
use crate::common::texts::logged;

/// Waits until the proxy has logged `text`, and returns all log lines that contain it.
async fn logged(proxy: &Proxy, text: &str) -> Vec<String> {
    proxy.wait_for_log(text).await;
    proxy.log().lines().filter(|line| line.contains(text)).map(str::to_owned).collect()
}

#[tokio::test]
async fn an_upstream_in_cluster_mode_is_reported_once() {
    for (is_cluster, password) in [(true, None), (true, Some("secret")), (false, None), (false, Some("secret"))] {
        let cluster =
            ["--cluster-enabled", if is_cluster { "yes" } else { "no" }, "--cluster-port", &free_port().to_string()]
                .map(str::to_owned);
        let options = ServerOptions {
            arguments: cluster.into(),
            password: password.map(str::to_owned),
            ..ServerOptions::default()
        };
        let upstream = Server::start(Kind::Redis, options).await;
        let proxy = Proxy::start(PROXY, adopting(shared(Kind::any(), 3).await.addresses(), &upstream)).await;
        proxy.wait_for_log(logged::UPSTREAM_REACHABLE).await;
        let mut client = proxy.connect().await;
        if let Some(password) = password {
            assert_eq!(client.call(&["AUTH", password]).await, Value::ok());
            for _ in 0..2 {
                assert_eq!(client.call(&["CLUSTER", "KEYSLOT", ""]).await == Value::Integer(0), is_cluster);
            }
        }
        let info = client.call(&["INFO", "redlock"]).await.text();
        assert!(info.contains(&format!("upstream_cluster_mode:{}", u8::from(is_cluster))), "{info}");
        if is_cluster {
            let lines = logged(&proxy, "cluster mode").await;
            assert!(
                matches!(&lines[..], [line] if line.contains(&pattern_for(&upstream)) && line.contains("non-cluster")),
                "{lines:#?}"
            );
        }
    }
}
