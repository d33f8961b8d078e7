//! Serves the locks that applications already have, such as `SET … NX PX`, on the primaries.
//!
//! [`Adoption`] is the state that all clients share. Each client has an interceptor, which the relay calls.
//!
//! | module | job |
//! |---|---|
//! | `interceptor` | Takes a client's requests on adopted keys from the relay, and groups them into transactions |
//! | `survey` | Notes the lock code that is relayed, for `adopt list` |
//! | `run`, `watchdog` | Run a request, and build one server's reply from each lock's `outcome` |
//! | `placing` | Finds where a lock lives with the `guard`, whose `permissions` are kept, and updates its shadow |
//! | `native` | Keeps `RLOCK` from granting a lock that lives on the upstream |
//! | `switches` | Decides where a pattern's new locks begin, from what the `peers` say and a `probe` finds |
//! | `startup` | Keeps a proxy from starting without a pattern whose locks are held |
//! | `marks`, `claims` | Keep other facts about a pattern on the primaries |
//! | `rehearsals`, `report` | Serve `adopt switch` |
//! | `warnings` | Counts and logs |
//!
//! # Differences from one Redis server
//!
//! The manual has the main ones. These are rarer:
//!
//! - The reply to a refused acquisition may show the ttl or value of another that is in flight, even if that fails too.
//!   So may a read, while a take on the upstream races with an `RLOCK`.
//! - A command that returns `TRYAGAIN` takes effect once or not at all, and a release may do so after the reply.
//! - A lock lasts at least its ttl. Unless the primaries stall, it outlasts that by at most the allowance for clock
//!   drift, plus 50 ms or three round trips.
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
//! - A shadow may outlast its lock. While a command runs, and after a proxy's crash, its `PTTL` is `max_ttl_ms` plus 10
//!   s, for which a Redisson waiter that bypasses the proxy may sleep.
//! - A database keeps a pattern until twice `max_ttl_ms` after its last lock. A lock in another database gets an error
//!   while the first holds the same name.
//! - Without the upstream, a pattern that may have locks there fails all commands except a successful release. A lock
//!   without an expiry that was seen there counts for a day. A connected user of the upstream keeps the locks that this
//!   proxy has seen it change, or the whole pattern if its ACL matches the pattern's text.
//! - With `adopt_shadows: false`, a lock without an expiry is refused.
//! - Without the upstream's password, its cluster mode is detected only at a client's first `CLUSTER` command.

mod claims;
pub(crate) mod guard;
mod interceptor;
mod marks;
mod native;
mod outcome;
mod peers;
mod permissions;
mod placing;
mod probe;
mod rehearsals;
pub(crate) mod report;
mod run;
mod startup;
mod survey;
mod switches;
mod warnings;
mod watchdog;

use std::sync::Arc;

use redlock_adopt::{Adopt, ScriptTexts, Survey};
use redlock_locks::adopted::AdoptedLocks;
use redlock_locks::coordinator::Coordinator;
use redlock_locks::primary::MaxTtl;
use redlock_metrics::counters::Counters;
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::interceptor::Interceptor;
use self::peers::Peers;
use self::permissions::Permissions;
use self::probe::UpstreamProbe;
use self::rehearsals::Rehearsals;
pub(crate) use self::run::{AdoptedReply, Outcome, run};
pub use self::startup::MissingPattern;
use self::switches::Switches;
use self::warnings::LogOnce;
use crate::config::{Config, Limits};
use crate::limits::SURVEY_PERIOD;
use crate::relay::Upstreams;
use crate::relay::client::Intercept;

/// A proxy without patterns has one too, since it surveys relayed locks, and the other proxies must know of it.
#[derive(Clone)]
pub(crate) struct Adoption {
    /// `None` if no keys are adopted or pending.
    adopt: Option<Arc<Adopt>>,
    limits: Limits,
    max_ttl: MaxTtl,
    coordinator: Arc<Coordinator>,
    locks: Arc<AdoptedLocks>,
    counters: Arc<Counters>,
    /// The Lua scripts that clients have sent, so that the text of an `EVALSHA` is known.
    scripts: Arc<ScriptTexts>,
    survey: Arc<Survey>,
    peers: Arc<Peers>,
    /// Held during a roll call, since every proxy answers it.
    roll_call: Arc<tokio::sync::Mutex<()>>,
    switches: Arc<Switches>,
    rehearsals: Arc<Rehearsals>,
    permissions: Arc<Permissions>,
    log_once: Arc<LogOnce>,
}

impl Adoption {
    /// `name` identifies this proxy to the others.
    pub(crate) fn new(
        config: &Config,
        coordinator: &Arc<Coordinator>,
        counters: &Arc<Counters>,
        max_ttl: &MaxTtl,
        upstreams: Option<Arc<Upstreams>>,
        name: String,
    ) -> Arc<Self> {
        let locks = AdoptedLocks::new(coordinator);
        let scripts = Arc::default();
        let adopt = config.adopt.clone().unwrap_or_default();

        let probe = UpstreamProbe::new(config.upstream.as_ref(), upstreams);
        let switches = Switches::new(&locks, &adopt, max_ttl, probe);
        let rehearsals = Rehearsals::new(&locks, &adopt, max_ttl.clone());
        let peers = Peers::new(&locks, counters, &scripts, &switches, &rehearsals, adopt, name);

        Arc::new(Self {
            adopt: config.adopt.clone(),
            limits: config.limits,
            max_ttl: max_ttl.clone(),
            coordinator: Arc::clone(coordinator),
            locks,
            counters: Arc::clone(counters),
            scripts,
            survey: Arc::default(),
            peers,
            roll_call: Arc::default(),
            switches,
            rehearsals,
            permissions: Arc::default(),
            log_once: Arc::default(),
        })
    }

    /// Returns a handle to the same state, for the clients that connect after a reload.
    pub(crate) fn with_limits(&self, limits: Limits) -> Arc<Self> {
        Arc::new(Self { limits, ..self.clone() })
    }

    pub(crate) fn locks(&self) -> &Arc<AdoptedLocks> {
        &self.locks
    }

    pub(crate) fn has_patterns(&self) -> bool {
        self.adopt.is_some()
    }

    /// Returns the interceptor for a new client, if there are patterns.
    pub(crate) fn interceptor(self: &Arc<Self>) -> Option<Box<dyn Intercept>> {
        Some(Box::new(Interceptor::new(Arc::clone(self), Arc::clone(self.adopt.as_ref()?))))
    }

    /// Returns the task that must run for as long as locks are served.
    pub(crate) fn watch_for_stalls(&self) -> impl Future<Output = ()> + use<> {
        Arc::clone(&self.locks).watch_for_stalls()
    }

    /// Starts the tasks of a proxy that has an upstream.
    pub(crate) fn start(&self, tasks: &mut JoinSet<()>) {
        let clock = self.coordinator.clock();
        tasks.spawn(clock.host(Arc::clone(&self.peers).run()));
        tasks.spawn(clock.host(Arc::clone(&self.switches).run(Arc::clone(&self.counters))));

        let survey = Arc::clone(&self.survey);
        tasks.spawn(clock.host(async move {
            loop {
                sleep(SURVEY_PERIOD).await;
                survey.begin_period();
            }
        }));
    }

    /// Finds out where new locks begin, so that the first clients need not wait for that.
    pub(crate) async fn prepare(&self) {
        self.switches.update_all().await;
    }

    /// Tells the other proxies that this one shuts down.
    pub(crate) fn leave(&self) {
        self.peers.leave();
    }
}
