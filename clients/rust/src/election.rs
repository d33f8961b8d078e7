//! Leader election: a fenced lock whose owner carries the leader's value.

use std::collections::HashMap;
use std::time::Duration;

use redis::{FromRedisValue as _, Value};
use tokio::time::sleep;

use crate::client::LABEL_END;
use crate::pool::TIMEOUT;
use crate::protocol::{Command, Moment};
use crate::{Client, Error, Lock, Term};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Client {
    /// Waits to become the leader. The term has a fencing token, and releasing it resigns.
    ///
    /// Followers see `value`, of up to 183 bytes. In all else, this is [`acquire`](Self::acquire).
    pub async fn campaign(&self, election: Lock, value: &str) -> Result<Term, Error> {
        self.acquire_as(election.fenced(), format!("{value}{LABEL_END}").into()).await
    }

    /// Returns the leader's value, or `None` if there is no leader. Fails if no proxy can tell.
    pub async fn leader(&self, election: &str) -> Result<Option<String>, Error> {
        let deadline = Moment::now().after(TIMEOUT);
        loop {
            let reply = self.pool.session().request(Command::Inspect { key: election }, TIMEOUT, deadline).await?;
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
}
