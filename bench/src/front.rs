//! The setup of the relay benchmarks: a server, with the proxy and a raw byte copy in front of it.

use std::path::Path;

use support::programs::Listening;
use support::{Kind, Proxy, ProxyOptions, Server, ServerOptions};
use tokio::runtime::{Builder, Runtime};

use crate::others::Other;
use crate::programs::release_build;
use crate::stand::{Used, as_shipped};

/// The way by which a benchmark client reaches the upstream Redis server.
#[derive(Clone, Copy)]
pub enum Route<'a> {
    /// The client connects through the proxy with its default settings.
    Proxy,
    /// The client connects through a proxy that multiplexes its clients over shared connections to the server.
    Sharing,
    /// The client connects through a minimal TCP forwarder that copies bytes without parsing them.
    Splice,
    /// The client connects through this third-party proxy.
    Other(&'a Other),
}

/// The processes of the relay benchmark: one Redis server, and several proxies in front of it. Since no lock is taken,
/// the server is both their upstream and their only primary.
pub struct Front {
    /// The Redis server to which all the benchmarked proxies relay commands.
    pub upstream: Server,
    /// A proxy process with the default settings.
    pub proxy: Proxy,
    /// A proxy with `upstream_sharing`.
    pub sharing: Proxy,
    /// A minimal TCP forwarder to the Redis server, which copies bytes without parsing them. It is the baseline for the
    /// proxies.
    pub splice: Listening,
    runtime: Runtime,
}

impl Front {
    /// Starts the server and all proxies.
    pub fn start(kind: Kind, binary: &Path) -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime can be started");
        let program = release_build("bench", "splice");
        let (upstream, proxy, sharing, splice) = runtime.block_on(async {
            let max_clients = Some(10_000);
            let upstream = Server::start(kind, ServerOptions { max_clients, ..ServerOptions::default() }).await;
            let options =
                as_shipped(ProxyOptions::new([upstream.address()])).argument("--upstream").argument(upstream.address());
            let options = options.await_ready();
            let proxy = Proxy::start(binary, options.clone()).await;
            let sharing = Proxy::start(binary, options.set("upstream_sharing", true)).await;
            let splice = Listening::start(&program, |port| vec![port.to_string(), upstream.address()]).await;
            (upstream, proxy, sharing, splice)
        });
        Self { upstream, proxy, sharing, splice, runtime }
    }

    /// Runs a future to completion.
    pub fn wait<T>(&self, what: impl Future<Output = T>) -> T {
        self.runtime.block_on(what)
    }

    /// Returns the CPU time used so far by the Redis server, and by the proxy or forwarder that `route` selects.
    pub fn used(&self, route: Route<'_>) -> Used {
        let between = match route {
            Route::Proxy => self.proxy.footprint().processor,
            Route::Sharing => self.sharing.footprint().processor,
            Route::Splice => self.splice.footprint().processor,
            Route::Other(other) => other.listening.footprint().processor,
        };
        Used { proxy: between, primaries: self.upstream.footprint().processor }
    }

    /// Returns the address of the proxy or forwarder that `route` selects.
    pub fn address(&self, route: Route<'_>) -> String {
        let port = match route {
            Route::Proxy => return self.proxy.address(),
            Route::Sharing => return self.sharing.address(),
            Route::Splice => self.splice.port(),
            Route::Other(other) => other.listening.port(),
        };
        format!("127.0.0.1:{port}")
    }
}
