//! The task that owns a lock from its first attempt to its release.
//!
//! The caller only has a [`Handle`], and dropping that *dismisses* the task. No request is ever cancelled along with the
//! caller's future, so a cancelled wait, an unread grant and a dropped term all end in the same cleanup.

mod short_waits;

use std::sync::Arc;
use std::time::Duration;

use redis::Value;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use self::short_waits::ShortWaits;
use crate::client::Cleanup;
use crate::pool::{Pool, TIMEOUT};
use crate::protocol::{Acquisition, BALANCER_DELAY, Command, Event, HeldLock, Moment, Owners};
use crate::runtime::Runtime;
use crate::{Client, Error, Lock, handover};

pub(crate) const STOPPED: &str = "the client's task has panicked";
pub(crate) const SILENCE: &str = "no proxy has answered in time";
const AT_LIMIT: &str = "it has reached the time for which it may be held";

type Outcome = Result<Granted, Error>;

/// How a task gets its lock.
pub(crate) enum Origin {
    Request { owner_prefix: Arc<str> },
    Token(String),
}

/// What the caller learns of a grant.
pub(crate) struct Granted {
    pub(crate) token: String,
    pub(crate) owner: String,
    pub(crate) fence: Option<u64>,
    pub(crate) validity: watch::Receiver<Validity>,
}

pub(crate) enum Validity {
    Until(Moment),
    /// The lock is valid for longer than it may be held.
    UntilLimit(Moment),
    Ended(Error),
}

impl Validity {
    fn new(end: Moment, limit: Moment) -> Self {
        if end < limit { Self::Until(end) } else { Self::UntilLimit(limit) }
    }

    /// Both sides call this under the channel's lock, so no renewal can revive a term that was seen to have expired.
    pub(crate) fn remaining(&self) -> Result<Duration, Error> {
        let (end, reason) = match self {
            Self::Until(end) => (end, "it was not renewed in time"),
            Self::UntilLimit(end) => (end, AT_LIMIT),
            Self::Ended(loss) => return Err(loss.clone()),
        };
        match end.remaining() {
            Duration::ZERO => Err(Error::Lost(reason.to_owned())),
            left => Ok(left),
        }
    }
}

pub(crate) fn spawn(
    runtime: &Runtime,
    client: &Client,
    lock: Lock,
    origin: Origin,
) -> (Handle, oneshot::Receiver<Outcome>) {
    let (dismiss, signal) = oneshot::channel();
    let (report, outcome) = oneshot::channel();
    let task = Task { client: client.clone(), lock, dismissal: Dismissal { signal, cleanup: None } };
    // A caller that gives up on a resumption still has the token, and may try again.
    let is_detached = matches!(origin, Origin::Token(_));
    let task = match origin {
        Origin::Request { owner_prefix } => runtime.handle.spawn(task.acquire(owner_prefix, report)),
        Origin::Token(token) => runtime.handle.spawn(task.resume(token, report)),
    };
    (Handle { client: client.clone(), dismiss: Some(dismiss), task, is_detached }, outcome)
}

pub(crate) struct Handle {
    client: Client,
    dismiss: Option<oneshot::Sender<Cleanup>>,
    task: JoinHandle<Result<(), Error>>,
    /// Whether a drop dismisses the task without a cleanup, so that it leaves the lock held.
    pub(crate) is_detached: bool,
}

impl Handle {
    /// Dismisses the task, and waits for up to [`TIMEOUT`] for its release.
    pub(crate) async fn finish(mut self) -> Result<(), Error> {
        self.dismiss();
        match self.client.pool.runtime.get_or_start()?.timeout(TIMEOUT, &mut self.task).await {
            Ok(Ok(released)) => released,
            // The release goes on in the background, or the lock expires.
            Ok(Err(_)) | Err(_) => Ok(()),
        }
    }

    fn dismiss(&mut self) {
        // The cleanup begins here, and not when the task wakes, so that an immediate flush waits for it.
        if let Some(dismiss) = self.dismiss.take() {
            let _ = dismiss.send(self.client.begin_cleanup());
        }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        if !self.is_detached {
            self.dismiss();
        }
    }
}

/// The task's end of a [`Handle`].
struct Dismissal {
    signal: oneshot::Receiver<Cleanup>,
    /// It is kept until the task ends.
    cleanup: Option<Cleanup>,
}

impl Dismissal {
    fn has_arrived(&self) -> bool {
        self.cleanup.is_some() || !self.signal.is_empty()
    }

    /// Cancel safe.
    async fn arrived(&mut self) {
        if !self.signal.is_terminated() {
            self.cleanup = (&mut self.signal).await.ok();
        }
    }
}

struct Task {
    client: Client,
    lock: Lock,
    dismissal: Dismissal,
}

impl Task {
    async fn acquire(mut self, owner_prefix: Arc<str>, report: oneshot::Sender<Outcome>) -> Result<(), Error> {
        let deadline = Moment::now().after(self.lock.wait);
        let mut session = self.client.pool.session();
        session.redials_until = Some(deadline.after(BALANCER_DELAY));
        let mut strategy = ShortWaits::new(&self.client, &self.lock, deadline, &mut self.dismissal);
        let mut acquisition = Acquisition::new(&mut session, &self.lock, Owners::Unique(&owner_prefix));

        // A report fails only if the caller is gone, and has therefore dismissed the task.
        let held = match acquisition.run(&mut strategy, self.lock.times(), deadline).await {
            Ok(held) => held,
            Err(error) => {
                let _ = report.send(Err(error));
                acquisition.clean_up(TIMEOUT).await;
                return Ok(());
            }
        };
        let owner = acquisition.into_owner();
        self.hold(held, owner, report).await
    }

    async fn resume(self, token: String, report: oneshot::Sender<Outcome>) -> Result<(), Error> {
        match handover::resume(&self.client.pool, &self.lock, &token).await {
            Ok(held) => {
                let owner = handover::owner_in(held.token()).to_owned();
                self.hold(held, owner, report).await
            }
            Err(error) => {
                let _ = report.send(Err(error));
                Ok(())
            }
        }
    }

    /// Reports the grant, and keeps the lock until the dismissal. Fails if the release finds the lock broken.
    async fn hold(
        mut self,
        mut held: HeldLock<Arc<Pool>>,
        owner: String,
        report: oneshot::Sender<Outcome>,
    ) -> Result<(), Error> {
        let limit = self.lock.hold_limit.map_or(Moment::END, |limit| Moment::now().after(limit));
        let (publisher, validity) = watch::channel(Validity::new(held.holding.until(), limit));
        let _ = report.send(Ok(Granted { token: held.token().to_owned(), owner, fence: held.fence(), validity }));

        tokio::select! {
            biased;
            () = self.dismissal.arrived() => {}
            loss = keep(&mut held, limit, &publisher) => publisher.send_modify(|validity| *validity = Validity::Ended(loss)),
        }
        let until = held.holding.until();
        let (_, _, token) = held.into_parts();

        // After a loss, the remaining records still protect work that has yet to stop.
        self.dismissal.arrived().await;
        let is_detached = self.dismissal.cleanup.is_none();
        if is_detached {
            return Ok(());
        }
        if release(&self.client.pool, &self.lock, &token).await == Release::WasGone && !until.has_passed() {
            let keys = self.lock.keys.clone();
            let warn = move || tracing::warn!(?keys, "the lock was broken before its release: others may have held it");
            self.client.pool.log.push(warn);
            return Err(Error::Broken);
        }
        Ok(())
    }
}

/// Renews the lock, and publishes each new validity. Returns why that has ended.
async fn keep(held: &mut HeldLock<Arc<Pool>>, limit: Moment, publisher: &watch::Sender<Validity>) -> Error {
    let mut is_held = held.holding.start_job(Moment::now());
    while is_held {
        is_held = match held.next().await {
            Event::Renewed(end) => publisher.send_if_modified(|validity| {
                let is_in_time = validity.remaining().is_ok();
                if is_in_time {
                    *validity = Validity::new(end, limit);
                }
                is_in_time
            }),
            Event::Delayed => true,
            Event::Gone if !held.holding.until().has_passed() => return Error::Broken,
            Event::Gone | Event::Job(_) => false,
        };
    }
    Error::Lost(if limit.has_passed() { AT_LIMIT } else { held.error() }.to_owned())
}

#[derive(PartialEq, Eq)]
enum Release {
    /// The token held the lock, or the replies cannot tell.
    Done,
    /// The token had certainly lost one of the keys.
    WasGone,
}

/// Releases a lock. It tries until that has expired.
async fn release(pool: &Arc<Pool>, lock: &Lock, token: &str) -> Release {
    let mut session = pool.session();
    let reply = session.request(Command::Unlock { lock, token }, TIMEOUT, Moment::now().after(lock.ttl)).await;

    let lacks_keys = matches!(reply, Ok(Value::Int(count)) if usize::try_from(count) != Ok(lock.keys.len()));
    if lacks_keys && !session.has_repeated { Release::WasGone } else { Release::Done }
}
