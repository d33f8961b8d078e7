//! Serves the locks that applications already have, such as `SET … NX PX`, on the primaries.
//!
//! [`Adoption`] is the state that all clients share. Each client has an interceptor, which the relay calls.
//!
//! | module | job |
//! |---|---|
//! | `patterns` | Learns from the listing on the primaries how each pattern is treated; the `peers` say when it has changed |
//! | `serving` | Runs the commands that sessions pass on |
//! | `interceptor` | Takes a client's requests on adopted keys from the relay, and groups them into transactions |
//! | `run`, `bulk`, `watchdog` | Run a request, and build one server's reply from each lock's `outcome` |
//! | `placing` | Finds where a lock lives with the `guard`, and updates its shadow. On the upstream, its code is `enclosed` |
//! | `claims` | Keeps a pattern in one database |
//! | `native` | Keeps `RLOCK` from granting a lock that a `probe` finds on the upstream |
//! | `relayed`, `report` | Note the lock code that is relayed, and serve `adopt list` |
//! | `warnings` | Counts and logs |
//!
//! # Differences from one Redis server
//!
//! The manual has the main ones. These are rarer:
//!
//! - The reply to a refused acquisition may show the ttl or value of another that is in flight, even if that fails too.
//!   If a take on the upstream races with an `RLOCK`, both may be refused.
//! - A command that returns `TRYAGAIN` takes effect once or not at all, and a release may do so after the reply.
//! - A lock lasts at least its ttl. Unless the primaries stall, it outlasts that by at most the allowance for clock
//!   drift in five minutes, plus 50 ms or three round trips.
//! - Replies of the primaries count until they are 5 s late, and the lock is extended to make up for the delay. Unless
//!   `max_ttl_ms` is 10 s above the ttl, a delay of over 500 ms may fail the command.
//! - Without a quorum, a renewal or release is retried for the lock's last ttl if this proxy set it, and otherwise for
//!   `max_ttl_ms`. An acquisition or read is retried for 10 s, if the primaries are silent rather than down. Once the
//!   quorum has been gone for 10 s, a command with others behind it returns `TRYAGAIN`, and a release goes on in the
//!   background.
//! - On full Dragonfly primaries, extensions, releases and some reads return `TRYAGAIN` until the lock expires. Redis
//!   and Valkey refuse only new locks.
//! - A value must not begin with `\0hash\0`. Keys are limited to `limits.key_bytes`, and any request with several keys
//!   to `limits.request_bytes`.
//! - A shadow is never shortened. After a lock's expiry was brought forward, the key cannot be taken on the upstream
//!   until the earlier ttl has passed, not even through a proxy.
//! - `FLUSHALL` deletes only the shadows. To clear leftover locks, list them with `RLOCKS MATCH`, and `DEL` each.
//! - `DEL`, `UNLINK`, `EXISTS` and `MGET` of several keys are not atomic, and take up to 1,024 locks. In a transaction they
//!   cannot mix locks and data.
//! - A module's command is rejected if its first argument matches a pattern. Otherwise it is relayed at any size, and
//!   neither sees nor changes a lock.
//! - A transaction that watches a lock must not watch or change any other key. It may `PUBLISH`, which returns 0. If
//!   the key was free at `WATCH`, an `EXEC` more than `max_ttl_ms` later returns `TRYAGAIN`.
//! - In a transaction with data commands, taking a lock discards the whole transaction, and overwriting one gets an
//!   error.
//! - After a slow take or renewal, another proxy's `PTTL` may briefly exceed the requested ttl. After the lock was
//!   copied to a primary, it may be 1 % and two round trips too low.
//! - A script that fails to take a hash lock sees a `PTTL` of 20 to 1,000 ms, so that the waiter soon tries again. Each
//!   such attempt can take up to 100 ms.
//! - A shadow may outlast its lock. While a command runs, and after a proxy's crash, its `PTTL` is `max_ttl_ms`, or a longer ttl, plus
//!   10 s, for which a Redisson waiter that bypasses the proxy may sleep.
//! - A database keeps a pattern until twice `max_ttl_ms` after its last lock, plus the ttl of a long one.
//!   A lock in another database gets an error
//!   while the first holds the same name, and always without shadows.
//! - With `adopt_shadows: false`, a lock without an expiry is refused.
//! - Without the upstream's password, its cluster mode is detected only at a client's first `CLUSTER` command.

mod bulk;
mod claims;
mod enclosed;
mod guard;
mod interceptor;
mod native;
mod outcome;
mod patterns;
mod peers;
mod placing;
mod probe;
mod relayed;
mod report;
mod run;
mod serving;
mod warnings;
mod watchdog;

use std::sync::{Arc, Weak};

use redlock_adopt::{Adopt, RelayedLocks, ScriptTexts};
use redlock_locks::adopted::AdoptedLocks;
use redlock_locks::coordinator::Coordinator;
use redlock_locks::primary::MaxTtl;
use redlock_locks::set::Primaries;
use redlock_metrics::counters::Counters;
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::patterns::Patterns;
use self::peers::Peers;
use self::probe::UpstreamProbe;
use self::warnings::LogOnce;
use crate::config::{Config, Limits};
use crate::limits::SURVEY_PERIOD;
use crate::relay::Upstreams;

/// A proxy without patterns has one too, since it surveys relayed locks, and follows the patterns of other proxies.
#[derive(Clone)]
pub(crate) struct Adoption {
    this: Weak<Self>,
    patterns: Arc<Patterns>,
    /// Whether any patterns are configured, and have shadows.
    has_shadowed_patterns: bool,
    limits: Limits,
    max_ttl: MaxTtl,
    coordinator: Arc<Coordinator>,
    locks: Arc<AdoptedLocks>,
    counters: Arc<Counters>,
    /// The Lua scripts that clients have sent, so that the text of an `EVALSHA` is known.
    scripts: Arc<ScriptTexts>,
    survey: Arc<RelayedLocks>,
    peers: Arc<Peers>,
    upstream: Arc<UpstreamProbe>,
    log_once: Arc<LogOnce>,
}

impl Adoption {
    pub(crate) fn new(
        config: &Config,
        coordinator: &Arc<Coordinator>,
        counters: &Arc<Counters>,
        max_ttl: &MaxTtl,
        upstreams: Option<Arc<Upstreams>>,
    ) -> Arc<Self> {
        let locks = AdoptedLocks::new(coordinator);
        let scripts = Arc::default();
        let own: Arc<Adopt> = config.adopt.clone().unwrap_or_default();
        let has_shadowed_patterns = own.has_shadows;
        let patterns = Patterns::new(&locks, own, max_ttl);

        Arc::new_cyclic(|this| Self {
            this: this.clone(),
            peers: Peers::new(coordinator, &scripts, &patterns),
            patterns,
            has_shadowed_patterns,
            limits: config.limits,
            max_ttl: max_ttl.clone(),
            coordinator: Arc::clone(coordinator),
            locks,
            counters: Arc::clone(counters),
            scripts,
            survey: Arc::default(),
            upstream: Arc::new(UpstreamProbe::new(upstreams)),
            log_once: Arc::default(),
        })
    }

    pub(crate) fn locks(&self) -> &Arc<AdoptedLocks> {
        &self.locks
    }

    /// Returns the task that must run for as long as locks are served.
    pub(crate) fn watch_for_stalls(&self) -> impl Future<Output = ()> + use<> {
        Arc::clone(&self.locks).watch_for_stalls()
    }

    /// Starts the tasks of a proxy that has an upstream.
    pub(crate) fn start(&self, primaries: &Arc<Primaries>, tasks: &mut JoinSet<()>) {
        let (clock, peers) = (self.coordinator.clock(), Arc::clone(&self.peers));
        tasks.spawn(clock.host(Arc::clone(&peers).run()));
        if self.coordinator.has_primaries() {
            tasks.spawn(clock.host(Arc::clone(&self.patterns).run(Arc::clone(primaries), move || peers.call())));
        }
        if self.has_shadowed_patterns {
            tasks.spawn(clock.host(Arc::clone(&self.upstream).compare_with_primaries(Arc::clone(&self.locks))));
        }

        let survey = Arc::clone(&self.survey);
        tasks.spawn(clock.host(async move {
            loop {
                sleep(SURVEY_PERIOD).await;
                survey.begin_period();
            }
        }));
    }

    /// Waits until the proxy knows the patterns in use and has announced its own, or has found no quorum.
    pub(crate) async fn prepare(&self) {
        if self.coordinator.has_primaries() {
            self.patterns.tried().await;
        }
    }

    /// Tells the other proxies that this one shuts down.
    pub(crate) fn leave(&self) {
        self.peers.leave();
    }
}
