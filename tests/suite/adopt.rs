//! Adopted locks: an application's own lock commands and scripts, served by the primaries.

use support::servers::shared;
use support::{
    Feature, Fleet, Kind, LockState, Patterns, Proxy, ProxyOptions, Random, Server, ServerOptions, Value, unique_key,
};

use crate::common::{PROXY, from_environment, patient, start, voters};

mod bulk;
mod cluster;
mod costs;
mod exclusion;
mod expiry;
mod faults;
mod hashes;
mod keys;
mod linearizable;
mod moving;
mod overwrites;
mod peers;
mod refusals;
mod replies;
mod scripts;
mod shadows;
mod side_by_side;
mod stalls;
mod transactions;
mod upstream;

/// The usual release script: deletes the lock's key if its value equals `ARGV[1]`.
const RELEASE: &str = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1]) or 0";

/// Options for a proxy that adopts `lock:*` on these primaries, and relays the rest to `upstream`.
fn adopting<A: Into<String>>(primaries: impl IntoIterator<Item = A>, upstream: &Server) -> ProxyOptions {
    patient(primaries).argument("--upstream").argument(upstream.address()).set("adopt", pattern_for(upstream))
}

/// Returns a spelling of `lock:*` that is this upstream's own, since tests that share primaries would share a pattern's flags.
fn pattern_for(upstream: &Server) -> String {
    format!("lock[:{}]*", upstream.port())
}

/// A test fixture: a proxy, an upstream server of its own, and primaries that are shared with other tests.
struct Front {
    primaries: &'static Fleet,
    upstream: Server,
    proxy: Proxy,
}

impl Front {
    async fn start(kind: Kind) -> Self {
        Self::with_upstream(kind, kind).await
    }

    /// Like `start`, with primaries of one `kind` and an `upstream` of another.
    async fn with_upstream(kind: Kind, upstream: Kind) -> Self {
        let (upstream, primaries) = (Server::start(upstream, ServerOptions::default()).await, shared(kind, 3).await);
        let proxy = Proxy::start(PROXY, adopting(primaries.addresses(), &upstream)).await;
        voters(&proxy, 3).await;
        Self { primaries, upstream, proxy }
    }
}

/// Starts dedicated primaries, an upstream, and a proxy with the largest possible `max_ttl_ms`.
async fn with_long_locks(kind: Kind) -> (Fleet, Server, Proxy) {
    let (primaries, upstream) = (Fleet::start(kind, 3).await, Server::start(kind, ServerOptions::default()).await);
    let proxy = Proxy::start(PROXY, adopting(primaries.addresses(), &upstream).set("max_ttl_ms", 86_400_000)).await;
    voters(&proxy, 3).await;
    (primaries, upstream, proxy)
}

/// Starts dedicated primaries, an upstream, and a proxy whose locks do not need that upstream.
async fn without_shadows(kind: Kind) -> (Fleet, Server, Proxy) {
    let (primaries, upstream) = (Fleet::start(kind, 3).await, Server::start(kind, ServerOptions::default()).await);
    let proxy = start(adopting(primaries.addresses(), &upstream).set("adopt_shadows", false)).await;
    (primaries, upstream, proxy)
}

/// Like [`with_long_locks`], with settings that `REDLOCK_SEED` and `stream` draw, under which `lock:*` is in `state`.
async fn with_drawn_settings(kind: Kind, state: LockState, stream: u64) -> (Fleet, Server, Proxy) {
    let random = &mut Random::stream(from_environment("REDLOCK_SEED").unwrap_or(0), 4 * stream + state as u64);
    let patterns = Patterns::draw("lock:", state, random);
    let primaries = Fleet::start(kind, 3).await;
    let upstream_kind = if state.is_on_upstream() { kind.or_redis_for(Feature::ReferenceReplies) } else { kind };
    let upstream = Server::start(upstream_kind, ServerOptions::default()).await;
    let options = adopting(primaries.addresses(), &upstream).set("max_ttl_ms", 86_400_000);
    let proxy = Proxy::start(PROXY, patterns.configure(options)).await;
    voters(&proxy, 3).await;
    (primaries, upstream, proxy)
}

/// Loads a script and returns its digest. A server keeps it until it restarts or receives SCRIPT FLUSH.
async fn digest(server: &Server, script: &str) -> String {
    server.command(&["SCRIPT", "LOAD", script]).await.text()
}

/// Returns a unique key that matches the test proxies' `adopt` pattern, `lock:*`.
fn lock() -> String {
    unique_key("lock:")
}

/// Acquires the lock with `SET NX PX`, as most applications do, and returns the reply.
async fn take(proxy: &Proxy, key: &str, value: &str) -> Value {
    proxy.command(&["SET", key, value, "NX", "PX", "50000"]).await
}

/// Releases the lock with the usual compare-and-delete script, and returns the reply.
async fn release(proxy: &Proxy, key: &str, value: &str) -> Value {
    proxy.command(&["EVAL", RELEASE, "1", key, value]).await
}
