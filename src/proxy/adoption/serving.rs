//! Adoption as the sessions see it.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use redlock_locks::coordinator::{AcquireRequest, Acquired, ClientPresence};
use redlock_resp::Reply;

use super::{Adoption, run};
use crate::command::LockCommand;
use crate::config::Limits;
use crate::interception::{Caller, Interception, Outcome};
use crate::relay::client::UpstreamLink;

impl Interception for Adoption {
    fn is_active(&self) -> bool {
        self.patterns.has_any()
    }

    fn handles(&self, command: &LockCommand) -> bool {
        matches!(command, LockCommand::Adopted(_) | LockCommand::Adoption) || self.must_look_upstream(command)
    }

    fn run(self: Arc<Self>, command: LockCommand, caller: Caller) -> BoxFuture<'static, Outcome> {
        match command {
            LockCommand::Adopted(command) => Box::pin(run::run(*command, self, caller)),
            _ => Box::pin(async move { Outcome::Reply(self.report(caller.user.as_deref(), &caller.link).await) }),
        }
    }

    fn acquire<'a>(
        &'a self,
        request: AcquireRequest,
        link: &'a UpstreamLink,
        client: &'a Arc<ClientPresence>,
    ) -> BoxFuture<'a, Result<Acquired, Reply>> {
        Box::pin(self.acquire_native(request, link, client))
    }

    fn with_limits(&self, limits: Limits) -> Arc<dyn Interception> {
        Arc::<Self>::new_cyclic(|this| Self { this: this.clone(), limits, ..self.clone() })
    }
}
