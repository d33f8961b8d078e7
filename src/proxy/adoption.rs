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
//! | `switches` | Decides where a pattern's new locks begin, from what the `peers` say and a `probe` finds |
//! | `marks`, `claims` | Keep other facts about a pattern on the primaries |
//! | `rehearsals`, `report` | Serve `adopt switch` |
//! | `warnings` | Counts and logs |

mod claims;
pub(crate) mod guard;
mod interceptor;
mod marks;
mod outcome;
mod peers;
mod permissions;
mod placing;
mod probe;
mod rehearsals;
pub(crate) mod report;
mod run;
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
        tasks.spawn(Arc::clone(&self.peers).run());
        tasks.spawn(Arc::clone(&self.switches).run(Arc::clone(&self.counters)));

        let survey = Arc::clone(&self.survey);
        tasks.spawn(async move {
            loop {
                sleep(SURVEY_PERIOD).await;
                survey.begin_period();
            }
        });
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
