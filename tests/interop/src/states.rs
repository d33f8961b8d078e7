//! Runs a program that checks its own locks once in each state of a move: relayed, pending and adopted.

use std::time::Duration;

use futures_util::future::try_join_all;
use support::{Fleet, Kind, LockState, Patterns, Proxy, Server, ServerOptions};

use crate::programs::{self, Program};
use crate::stage::Environment;
use crate::{Failure, stage};

/// Some libraries add a prefix or a suffix to a lock's name.
const PATTERNS: &str = "adopted:*,lock:adopted:*,PHPREDIS_SESSION:*_LOCK";

pub(crate) async fn check(program: &Program, environment: &Environment, patience: Duration) -> Result<String, Failure> {
    let run = async |state: LockState| {
        let deployment = Deployment::start(state, PATTERNS).await;
        let mut environment = environment.clone();
        let own = [
            ("ADOPTING_PORT", deployment.proxies[0].port()),
            ("SECOND_ADOPTING_PORT", deployment.proxies[1].port()),
            ("UPSTREAM_PORT", deployment.upstream.port()),
            ("LOCKS_ON_UPSTREAM", state.is_on_upstream().into()),
        ];
        environment.extend(own.map(|(name, value)| (name.to_owned(), value.to_string())));
        environment.push(("LOCK_STATE".to_owned(), format!("{state:?}")));
        let outcome = programs::run(program, &environment, patience).await;
        let title = outcome.map_err(|it| Failure { what: format!("{state:?}: {}", it.what), ..it })?;
        deployment.check_place().await.map(|()| title).map_err(|what| Failure { what, output: String::new() })
    };

    // The first run installs the dependencies.
    let title = run(LockState::Adopted).await?;
    try_join_all([LockState::Relayed, LockState::Pending].map(run)).await?;
    Ok(title)
}

/// Two proxies with servers of their own, and the default limits on ttls.
pub(crate) struct Deployment {
    pub(crate) proxies: [Proxy; 2],
    state: LockState,
    upstream: Server,
    _primaries: Fleet,
}

impl Deployment {
    pub(crate) async fn start(state: LockState, patterns: &str) -> Self {
        let primaries = Fleet::start(Kind::any(), 3).await;
        let upstream = Server::start(Kind::any(), ServerOptions::default()).await;
        let patterns = Patterns::all_in(state, patterns);
        let options = patterns.configure(stage::options(&primaries, &upstream.address()));
        let proxies =
            [Proxy::start(stage::binary(), options.clone()).await, Proxy::start(stage::binary(), options).await];
        Self { proxies, state, upstream, _primaries: primaries }
    }

    /// Fails unless the locks were taken where the state has them.
    pub(crate) async fn check_place(&self) -> Result<(), String> {
        let count = self.proxies[0].counter("adopted_commands").await;
        let is_right = (count == 0) == self.state.is_on_upstream();
        is_right.then_some(()).ok_or(format!("{:?}: {count} commands ran on the primaries", self.state))
    }
}
