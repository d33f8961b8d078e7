//! A load balancer with health checks keeps a proxy that holders need.

use std::process::Stdio;

use support::{ByteClient, Fleet, Kind, eventually, free_port};
use tokio::process::Command;

use super::{options, take};
use crate::common::{admin_address, start};

#[tokio::test]
async fn holders_reach_the_proxy_through_haproxy() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(options(&fleet)).await;
    let (admin, address) = (admin_address(&proxy).await, format!("127.0.0.1:{}", free_port()));
    let file = tempfile::NamedTempFile::new().expect("a file");
    let settings = format!(
        "global\n maxconn 100\nlisten locks\n bind {address}\n timeout connect 5s\n timeout client 1m\n timeout server 1m\n \
         option httpchk GET /ready\n server one {} check port {} inter 500ms on-marked-down shutdown-sessions\n",
        proxy.address(),
        admin.rsplit(':').next().expect("a port")
    );
    std::fs::write(&file, settings).expect("written");
    let path = format!("{}:/usr/sbin", std::env::var("PATH").unwrap_or_default());
    let mut haproxy = Command::new("haproxy");
    haproxy.env("PATH", path).args(["-db", "-f"]).arg(file.path()).stdout(Stdio::null()).stderr(Stdio::null());
    let _haproxy = haproxy.kill_on_drop(true).spawn().expect("`make setup-linux` installs haproxy");
    let is_served = async || {
        let Ok(mut client) = ByteClient::try_connect(&address).await else { return false };
        client.try_send_raw("PING\r\n").await.is_ok() && client.try_read_reply().await.is_ok()
    };
    eventually(&is_served, "HAProxy to start").await;
    let token = take(&proxy, "job", &[]).await;

    fleet.iter_mut().for_each(support::Server::kill);
    eventually(async || !is_served().await, "the health check to fail").await;
    super::lose(&mut fleet, 3).await;
    eventually(&is_served, "the health check to pass").await;
    for _ in 0..2 {
        let reply =
            ByteClient::connect(&address).await.call(&["REXTEND", "job", &token, "60000", "WITHIN", "25000"]).await;
        assert!(reply.integer() > 0);
    }
    assert_eq!(proxy.counter("primaries_voting").await, 0);
}
