//! Leader election: a fenced lock whose owner carries the leader's value.

use std::collections::HashMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use redis::{FromRedisValue as _, Value};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::client::LABEL_END;
use crate::pool::{Pool, TIMEOUT};
use crate::protocol::{Command, Moment};
use crate::{Client, Error, Lock, Term, task};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const OBSERVE_INTERVAL: Duration = Duration::from_millis(500);

impl Client {
    /// Waits to become the leader. The term has a fencing token, and releasing it resigns.
    ///
    /// Followers see `value`, of up to 183 bytes. In all else, this is [`acquire`](Self::acquire).
    pub async fn campaign(&self, election: Lock, value: &str) -> Result<Term, Error> {
        self.acquire_as(election.fenced(), format!("{value}{LABEL_END}").into()).await
    }

    /// Returns the leader's value, or `None` if there is no leader. Fails if no proxy can tell.
    pub async fn leader(&self, election: &str) -> Result<Option<String>, Error> {
        let runtime = self.pool.runtime.get_or_start()?;
        // Dropping the set cancels the read.
        let mut read = JoinSet::new();
        read.spawn_on(read_leader(Arc::clone(&self.pool), election.to_owned()), &runtime.handle);
        match read.join_next().await {
            Some(Ok(leader)) => leader,
            _ => Err(Error::Unavailable(task::STOPPED.to_owned())),
        }
    }

    /// Follows an election's leader.
    pub fn observe(&self, election: impl Into<String>) -> Observer {
        Observer { client: self.clone(), election: election.into(), last: Seen::Nothing, next_read: Moment::now() }
    }
}

/// Reports the leaders of an election. It reads twice a second, so it may miss a shorter term.
#[derive(Debug)]
#[must_use = "an observer reads only in `changed`"]
pub struct Observer {
    client: Client,
    election: String,
    last: Seen,
    next_read: Moment,
}

#[derive(Debug, PartialEq, Eq)]
enum Seen {
    Nothing,
    Leader(Option<String>),
}

impl Observer {
    /// Returns the leader's value, or `None` if there is no leader: first the current one, and then each change.
    ///
    /// It waits through an outage, and fails on an error that a retry cannot cure, such as [`Error::Denied`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn changed(&mut self) -> Result<Option<String>, Error> {
        loop {
            let runtime = self.client.pool.runtime.get_or_start()?;
            let _ = runtime.timeout(self.next_read.remaining(), pending::<()>()).await;

            let read = self.client.leader(&self.election).await;
            self.next_read = Moment::now().after(OBSERVE_INTERVAL);
            let leader = match read {
                Err(Error::Unavailable(_)) => continue,
                other => other?,
            };

            let seen = Seen::Leader(leader.clone());
            if seen != self.last {
                self.last = seen;
                return Ok(leader);
            }
        }
    }
}

async fn read_leader(pool: Arc<Pool>, election: String) -> Result<Option<String>, Error> {
    let deadline = Moment::now().after(TIMEOUT);
    loop {
        let reply = pool.session().request(Command::Inspect { key: &election }, TIMEOUT, deadline).await?;
        let fields = HashMap::<String, Value>::from_redis_value(reply).unwrap_or_default();
        let text = |name| fields.get(name).and_then(|it| String::from_redis_value_ref(it).ok()).unwrap_or_default();

        match text("state").as_str() {
            "held" => {
                let owner = text("owner");
                return Ok(Some(owner.rsplit_once(LABEL_END).map_or(&*owner, |(value, _)| value).to_owned()));
            }
            // In a grace period, a leader may not have reclaimed its lock yet.
            "free" if !fields.contains_key("incomplete") => return Ok(None),
            _ if deadline.has_passed() => {
                return Err(Error::Unavailable(format!("the primaries cannot tell who holds {election}")));
            }
            _ => sleep(POLL_INTERVAL).await,
        }
    }
}
