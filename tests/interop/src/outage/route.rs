//! The two routes to a Redis: direct, and through the proxy.

use support::servers::{Fleet, Kind, Server, ServerOptions};
use support::{Proxy, ProxyOptions, Value, eventually};

/// The Redis password with which the applications under test connect.
const PASSWORD: &str = "an-upstreams-password";

/// The proxy's `shutdown_grace_ms`. Shorter than the default, since the test restarts the proxy often.
const GRACE_MS: u32 = 4_000;

/// One way for applications to reach Redis: a server and its replica, with or without a proxy in front of them.
pub(crate) struct Route {
    pub(crate) server: Server,
    replica: Server,
    front: Option<Front>,
}

/// The running proxy, and the exited ones that it replaced, which are kept for their logs.
struct Front {
    options: ProxyOptions,
    proxy: Proxy,
    previous: Vec<Proxy>,
    _primaries: Fleet,
}

impl Route {
    pub(crate) async fn direct() -> Self {
        let (server, mut replica) = tokio::join!(server(), server());
        replica.replicate(&server).await;
        Self { server, replica, front: None }
    }

    pub(crate) async fn through_the_proxy() -> Self {
        let mut route = Self::direct().await;
        let primaries = Fleet::start(Kind::any(), 3).await;
        let upstream =
            [&route.server, &route.replica].map(|server| format!("redis://:{PASSWORD}@{}", server.address()));
        let options =
            ProxyOptions::new(primaries.addresses()).set("upstream", upstream.join(",")).set("reuse_port", true);
        // Long timeouts, so that a busy machine does not affect the results.
        let options = options.set("node_timeout_ms", 3_000).set("silence_timeout_ms", 10_000).await_ready();
        let options = options.set("shutdown_grace_ms", GRACE_MS).upstream_password(PASSWORD);
        let sharing = std::env::var_os("REDLOCK_SHARING").is_some_and(|sharing| sharing == "1");
        let options = options.set("upstream_sharing", sharing);
        let proxy = Proxy::start(crate::binary(), options.clone()).await;
        route.front = Some(Front { options, proxy, previous: Vec::new(), _primaries: primaries });
        route
    }

    /// Returns the Redis URL with which an application under test connects to `database`.
    pub(crate) fn url(&self, database: usize) -> String {
        let port = self.front.as_ref().map_or(self.server.port(), |front| front.proxy.port());
        format!("redis://:{PASSWORD}@127.0.0.1:{port}/{database}")
    }

    /// Starts a new proxy on the same port, and stops the current one. Does nothing if the applications connect to
    /// Redis directly.
    pub(crate) async fn replace_the_proxy(&mut self) {
        let Some(front) = &mut self.front else { return };
        let next = Proxy::start_at(crate::binary(), front.proxy.port(), front.options.clone()).await;
        front.proxy.terminate();
        // Until it exits, the old proxy keeps clients that the next restart should affect too.
        front.proxy.wait_exit().await;
        front.previous.push(std::mem::replace(&mut front.proxy, next));
    }

    /// Waits until the replica has caught up, and promotes it. If the applications connect to Redis directly, the old
    /// master is killed, and the new one later takes its address. If they connect through redlock-proxy, the old master
    /// becomes a replica, as it does with Sentinel.
    pub(crate) async fn fail_over(&mut self) {
        expect_ok(&self.server.command(&["CLIENT", "PAUSE", "60000", "WRITE"]).await);
        let offset = async |server: &Server| server.info("master_repl_offset").await;
        let in_step = async || offset(&self.server).await == offset(&self.replica).await;
        eventually(in_step, "the replica to have everything").await;
        self.replica.promote().await;
        if self.front.is_none() {
            self.server.kill();
            return;
        }
        expect_ok(&self.server.command(&["CONFIG", "SET", "masterauth", PASSWORD]).await);
        let mut client = self.server.connect().await;
        expect_ok(&client.call(&["MULTI"]).await);
        // Disconnect first: a client that is blocked while its server becomes a replica gets an error, even on the
        // direct route.
        client.call(&["CLIENT", "KILL", "TYPE", "normal"]).await;
        client.call(&["CLIENT", "KILL", "TYPE", "pubsub"]).await;
        client.call(&["REPLICAOF", "127.0.0.1", &self.replica.port().to_string()]).await;
        let done = client.call(&["EXEC"]).await;
        assert!(!done.is_error() && !done.items().iter().any(Value::is_error), "{done:?}");
        expect_ok(&client.call(&["CLIENT", "UNPAUSE"]).await);
    }

    /// Completes a failover. If the applications connect to Redis directly, the promoted replica moves to the old
    /// master's port, so that they reach it at the same address. Does nothing if they connect through redlock-proxy.
    pub(crate) async fn finish_failing_over(&mut self) {
        if self.front.is_none() {
            self.replica.move_to(self.server.port()).await;
        }
        std::mem::swap(&mut self.server, &mut self.replica);
    }

    /// Returns the logs of the running redlock-proxy process and of those that it replaced. Empty if the applications
    /// connect to Redis directly.
    pub(crate) fn log(&self) -> String {
        let Some(front) = &self.front else { return String::new() };
        front.previous.iter().chain([&front.proxy]).map(Proxy::log).collect()
    }

    /// Returns the keys in database 0. No application uses that database, so any key there reveals a lost `SELECT`.
    pub(crate) async fn strays(&self) -> Vec<String> {
        self.server.command(&["KEYS", "*"]).await.items().iter().map(Value::text).collect()
    }
}

/// Starts a server that keeps its data across restarts. Writes reach the file before the reply, and need no fsync,
/// since the operating system keeps running.
async fn server() -> Server {
    let arguments = ["--appendonly", "yes", "--appendfsync", "no"].map(str::to_owned).to_vec();
    Server::start(Kind::Redis, ServerOptions { password: Some(PASSWORD.into()), arguments, ..ServerOptions::default() })
        .await
}

fn expect_ok(reply: &Value) {
    assert!(*reply == Value::ok(), "{reply:?}");
}
