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
//! # One key on one server
//!
//! Lock code was written for one Redis server, so an adopted key is linearizable, and code that cannot be served that way
//! is refused. `docs/adopting.md` lists what an application can still observe. The differences have three causes:
//!
//! - **A lock is a quorum of records.** A take's records are visible before it is decided, so a refusal may show the value
//!   or ttl of an attempt that fails too. The records outlive the ttl by a margin, so `PTTL` is an estimate: it may be too
//!   high after a slow write, and 1 % and two round trips too low after a copy. [`redlock_locks::adopted`] has the
//!   margins and the retries.
//! - **Locks and data are on different servers.** No request changes both atomically. So a transaction runs its data part
//!   first, and cannot take or overwrite a lock. One that watches a lock may touch no other key. A module's command is
//!   opaque: it is refused if its first argument matches a pattern, and otherwise relayed.
//! - **A shadow must outlast its lock.** A command's entry is written before its result is known, so it lasts for
//!   `max_ttl_ms`, or a longer ttl, plus 10 s. It stays that long if the proxy crashes, and a client that bypasses the
//!   proxies may sleep for that `PTTL`. For the same reason, a grant's entry is never shortened.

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
