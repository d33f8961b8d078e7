//! Runs lock code on adopted keys, and builds the reply that a single server would send.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{OptionFuture, join_all};
use redlock_adopt::{DeferredWrite, KeyChange};
use redlock_core::lock::Moment;
use redlock_locks::adopted::AdoptedLock;
use redlock_locks::coordinator::{ClientPresence, Grant};
use redlock_resp::Reply;
use tokio::sync::oneshot;

use super::outcome::{KeyOutcome, add, failure};
use super::placing::Run;
use super::{Adoption, bulk, watchdog};
use crate::command::adopt::{Adopted, ExecElement};
use crate::relay::client::UpstreamLink;

/// The result of a request.
pub(crate) enum Outcome {
    Reply(Reply),
    /// It has changed a lock, so its reply depends on when it is written.
    Changed(Box<AdoptedReply>),
}

/// The outcome of a command or transaction on adopted locks.
#[derive(Debug)]
pub(crate) struct AdoptedReply {
    /// The outcome of the request for each of the locks that it names: the replies, and the change made to that lock.
    outcomes: Vec<KeyOutcome>,
    shape: ReplyShape,
}

/// How the reply to a request on one or more locks is assembled from the per-lock replies: as the reply to a single
/// command, or as the array that `EXEC` returns.
#[derive(Debug)]
enum ReplyShape {
    Command(ExecElement),
    Exec(Vec<ExecElement>),
}

impl AdoptedReply {
    /// Returns the reply to send at `now`. Returns `None` if that is too late: a lock that the request acquired or
    /// extended no longer has the full ttl left that the client asked for.
    pub(crate) fn reply(&self, now: Moment) -> Option<Reply> {
        self.is_whole(now).then(|| self.written())
    }

    pub(crate) fn is_whole(&self, now: Moment) -> bool {
        self.outcomes.iter().flat_map(|outcome| &outcome.lock).all(|lock| lock.is_whole(now))
    }

    /// Builds the reply for a request whose locks no longer have the requested ttl left by the time that the reply can
    /// be written. Gives up the locks that were acquired or extended, and returns errors for them. A
    /// transaction's other results are still returned.
    pub(crate) fn too_late(mut self) -> Reply {
        for outcome in &mut self.outcomes {
            if let Some(lock) = outcome.lock.take() {
                outcome.replies = Err(failure(lock.too_late(), outcome.is_repeatable));
            }
        }
        self.written()
    }

    fn written(&self) -> Reply {
        let mut replies: Vec<_> =
            self.outcomes.iter().map(|outcome| outcome.replies.as_deref().map(<[Reply]>::iter)).collect();
        let mut next = |lock: usize| match replies.get_mut(lock) {
            Some(Err(failure)) => failure.clone(),
            // WATCH runs no command.
            Some(Ok(replies)) => replies.next().cloned().unwrap_or(Reply::OK),
            None => Reply::Null,
        };

        let mut element = |element: &ExecElement| match element {
            ExecElement::Lock(lock) => next(*lock),
            ExecElement::Sum(locks) => locks.iter().map(|lock| next(*lock)).fold(Reply::Integer(0), add),
            ExecElement::Upstream(reply) => Reply::Relayed(reply.clone()),
        };

        match &self.shape {
            ReplyShape::Command(only) => element(only),
            // If nothing was executed, EXEC itself fails, because client libraries treat any array as success.
            ReplyShape::Exec(elements)
                if self.outcomes.iter().all(|outcome| outcome.replies.is_err())
                    && !elements.iter().any(|element| matches!(element, ExecElement::Upstream(_))) =>
            {
                element(&ExecElement::Lock(0))
            }
            ReplyShape::Exec(elements) => Reply::Array(elements.iter().map(element).collect()),
        }
    }

    /// Returns the change that the request made to each lock, with the requested ttl if the lock was acquired or
    /// extended.
    pub(crate) fn changes(&self) -> impl Iterator<Item = (&KeyChange, Option<Duration>)> {
        self.outcomes.iter().map(|outcome| (&outcome.change, outcome.lock.as_ref().map(AdoptedLock::asked)))
    }

    /// Gives the locks their whole ttl again.
    pub(crate) async fn prolong(&mut self, adoption: &Adoption) {
        join_all(self.outcomes.iter_mut().map(|outcome| outcome.keep_until(ready(()), adoption))).await;
    }

    pub(crate) fn take_deferred(&mut self) -> Vec<DeferredWrite> {
        self.outcomes.iter_mut().flat_map(|outcome| outcome.deferred.drain(..)).collect()
    }

    pub(crate) fn into_grants(self) -> Vec<Grant> {
        self.outcomes.into_iter().filter_map(|outcome| outcome.lock).map(AdoptedLock::into_grant).collect()
    }
}

/// Runs a command or transaction on adopted locks against the primaries, and returns its outcome. Its locks are
/// processed concurrently, and kept for their whole ttl until the reply's `turn`.
pub(crate) async fn run(
    command: Adopted,
    adoption: Arc<Adoption>,
    presence: Arc<ClientPresence>,
    turn: Option<oneshot::Receiver<()>>,
    link: UpstreamLink,
) -> Outcome {
    let (shape, codes) = match command {
        Adopted::Alone(code) => (ReplyShape::Command(ExecElement::Lock(0)), vec![code]),
        Adopted::Bulk(keys) => return Outcome::Reply(Box::pin(bulk::run(keys, &link, &adoption, &presence)).await),
        Adopted::Transaction(codes, elements) => (ReplyShape::Exec(elements), codes),
        Adopted::Renewals(renewals) => {
            return Outcome::Reply(Box::pin(watchdog::renew(renewals, link, adoption)).await);
        }
    };

    let mut outcomes = join_all(codes.iter().map(|code| Run::new(code, &link, &adoption, &presence).serve())).await;
    if turn.is_some() || outcomes.len() > 1 {
        let turn = OptionFuture::from(turn).shared();
        join_all(outcomes.iter_mut().map(|outcome| outcome.keep_until(turn.clone(), &adoption))).await;
    }

    let reply = AdoptedReply { outcomes, shape };
    if reply.outcomes.iter().all(|outcome| outcome.change == KeyChange::Nothing && outcome.deferred.is_empty()) {
        return Outcome::Reply(reply.written());
    }
    Outcome::Changed(Box::new(reply))
}
