//! Runs lock code on adopted keys, and builds the reply that a single server would send.

use std::fmt;
use std::future::ready;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture, join_all};
use redlock_adopt::{DeferredWrite, KeyChange};
use redlock_core::lock::Moment;
use redlock_locks::adopted::{AdoptedLock, AdoptedLocks};
use redlock_locks::coordinator::Grant;
use redlock_resp::Reply;

use super::outcome::{KeyOutcome, add, failure};
use super::placing::Run;
use super::{Adoption, bulk, watchdog};
use crate::command::adopt::{Adopted, ExecElement};
use crate::interception::{Caller, Changed, Effect, Outcome};

/// The outcome of a command or transaction on adopted locks.
struct AdoptedReply {
    /// The outcome of the request for each of the locks that it names: the replies, and the change made to that lock.
    outcomes: Vec<KeyOutcome>,
    shape: ReplyShape,
    locks: Arc<AdoptedLocks>,
}

impl fmt::Debug for AdoptedReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(&self.outcomes).finish()
    }
}

/// How the reply to a request on one or more locks is assembled from the per-lock replies: as the reply to a single
/// command, or as the array that `EXEC` returns.
enum ReplyShape {
    Command(ExecElement),
    Exec(Vec<ExecElement>),
}

impl Changed for AdoptedReply {
    fn is_whole(&self, now: Moment) -> bool {
        self.outcomes.iter().flat_map(|outcome| &outcome.lock).all(|lock| lock.is_whole(now))
    }

    fn prolong(&mut self) -> BoxFuture<'_, ()> {
        let prolonging = self.outcomes.iter_mut().map(|outcome| outcome.keep_until(ready(()), &self.locks));
        Box::pin(join_all(prolonging).map(drop))
    }

    /// A transaction's other results are still returned.
    fn too_late(mut self: Box<Self>) -> Reply {
        for outcome in &mut self.outcomes {
            if let Some(lock) = outcome.lock.take() {
                outcome.replies = Err(failure(lock.too_late(), outcome.is_repeatable));
            }
        }
        self.reply()
    }

    fn reply(&self) -> Reply {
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

    fn effects(&self) -> Vec<Effect> {
        let effect = |outcome: &KeyOutcome| {
            let ttl = outcome.lock.as_ref().map(AdoptedLock::asked);
            match outcome.change {
                KeyChange::Take(..) => Some(Effect::Took(ttl)),
                KeyChange::Renew(_) | KeyChange::Overwrite(..) => Some(Effect::Extended(ttl)),
                KeyChange::Release => Some(Effect::Released),
                KeyChange::Nothing | KeyChange::Touch => None,
            }
        };
        self.outcomes.iter().filter_map(effect).collect()
    }

    fn take_deferred(&mut self) -> Vec<DeferredWrite> {
        self.outcomes.iter_mut().flat_map(|outcome| outcome.deferred.drain(..)).collect()
    }

    fn into_grants(self: Box<Self>) -> Vec<Grant> {
        self.outcomes.into_iter().filter_map(|outcome| outcome.lock).map(AdoptedLock::into_grant).collect()
    }
}

/// Runs a command or transaction on adopted locks against the primaries, and returns its outcome. Its locks are
/// processed concurrently, and kept for their whole ttl until the reply's `turn`.
pub(super) async fn run(mut command: Adopted, adoption: Arc<Adoption>, caller: Caller) -> Outcome {
    let Caller { presence, link, turn, .. } = caller;
    let serve = |code| Run::new(code, &link, &adoption, &presence).serve();
    let (shape, mut outcomes) = match command {
        // The future of a run is large, and `join_all` would move it to an allocation of its own.
        Adopted::Alone(ref code) => (ReplyShape::Command(ExecElement::Lock(0)), vec![serve(code).await]),
        Adopted::Transaction(ref codes, ref mut elements) => {
            (ReplyShape::Exec(std::mem::take(elements)), join_all(codes.iter().map(serve)).await)
        }
        Adopted::Bulk(keys) => return Outcome::Reply(Box::pin(bulk::run(keys, &link, &adoption, &presence)).await),
        Adopted::Renewals(renewals) => {
            return Outcome::Reply(Box::pin(watchdog::renew(renewals, link, adoption)).await);
        }
    };

    if turn.is_some() || outcomes.len() > 1 {
        let turn = OptionFuture::from(turn).shared();
        join_all(outcomes.iter_mut().map(|outcome| outcome.keep_until(turn.clone(), &adoption.locks))).await;
    }

    let reply = AdoptedReply { outcomes, shape, locks: Arc::clone(&adoption.locks) };
    if reply.outcomes.iter().any(|outcome| outcome.change != KeyChange::Nothing || !outcome.deferred.is_empty()) {
        Outcome::Changed(Box::new(reply))
    } else if command.takes() {
        Outcome::NotTaken(reply.reply())
    } else {
        Outcome::Reply(reply.reply())
    }
}
