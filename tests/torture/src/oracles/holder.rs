//! Clients that take one lock, and keep it in one of the documented ways.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use support::Value;
use support::excuses::Loss;
use tokio::process::Command;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::line::Line;

const RENEW: &str = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('pexpire', KEYS[1], ARGV[2]) or 0";
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The longest delay with which the proxy counts a vote.
const LATEST_REPLY: Duration = Duration::from_secs(5);
/// How long before the end of the validity `run` terminates its job: its `--grace`, and its own margin.
const RUN_LEAD: Duration = Duration::from_millis(100 + 200);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Way {
    Run,
    Session,
    RextendWithin,
    Rextend,
    Adopted,
}

impl Way {
    pub(crate) const ALL: [Self; 5] = [Self::Run, Self::Session, Self::RextendWithin, Self::Rextend, Self::Adopted];
}

pub(crate) enum Fate {
    Refused,
    Kept,
    /// With what the holder was told last.
    Lost(Loss, String),
}

pub(crate) struct Holder {
    pub(crate) way: Way,
    pub(crate) ttl: Duration,
    pub(crate) key: String,
    pub(crate) proxy: String,
    pub(crate) began: Instant,
}

/// Its sender is dropped when the holders may stop. Each then shows once more that it has its lock.
pub(crate) type Stop = watch::Receiver<()>;

impl Holder {
    pub(crate) async fn hold(self, program: PathBuf, stop: Stop) -> Fate {
        match self.way {
            Way::Run => self.run_job(program, stop).await,
            Way::Session => self.bind(stop).await,
            Way::RextendWithin | Way::Rextend | Way::Adopted => self.renew(stop).await,
        }
    }

    async fn run_job(&self, program: PathBuf, mut stop: Stop) -> Fate {
        let ttl = format!("{}ms", self.ttl.as_millis());
        let mut run = Command::new(program);
        run.args(["run", "--via", &self.proxy, "--ttl", &ttl, "--grace", "100ms", &self.key, "--", "cat"]);
        let mut job = run.stdin(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn().expect("it starts");
        let input = job.stdin.take();
        tokio::spawn(async move {
            let _ = stop.changed().await;
            drop(input);
        });
        let output = job.wait_with_output().await.expect("it ends");
        match output.status.code() {
            Some(0) => Fate::Kept,
            Some(69 | 75) => Fate::Refused,
            _ => self.lost(self.began.elapsed(), RUN_LEAD, String::from_utf8_lossy(&output.stderr).into_owned()),
        }
    }

    async fn bind(&self, stop: Stop) -> Fate {
        let mut client = Line::new(0, &self.proxy);
        if client.call(&["HELLO", "3"]).await.is_error() {
            return Fate::Refused;
        }
        let ttl = self.ttl.as_millis().to_string();
        let Value::Array(grant) = client.call(&["RLOCK", &self.key, &ttl, "SESSION", "NOTIFY"]).await else {
            return Fate::Refused;
        };
        let connection = client.opened().await.expect("it has just replied");
        while stop.has_changed().is_ok() && connection.is_quiet_for(Duration::from_secs(1)).await {}
        match client.call(&["RUNLOCK", &self.key, &grant[0].text()]).await {
            Value::Integer(1) => Fate::Kept,
            other => self.lost(self.began.elapsed(), Duration::ZERO, format!("{other:?}")),
        }
    }

    async fn renew(&self, stop: Stop) -> Fate {
        let mut client = Line::new(0, &self.proxy);
        let ttl = self.ttl.as_millis().to_string();
        let take: &[&str] = if self.way == Way::Adopted {
            &["SET", &self.key, &self.proxy, "NX", "PX", &ttl]
        } else {
            &["RLOCK", &self.key, &ttl]
        };
        let mut confirmed = self.began.elapsed();
        let token = match client.call(take).await {
            Value::Array(grant) => grant[0].text(),
            reply if reply == Value::ok() => self.proxy.clone(),
            _ => return Fate::Refused,
        };
        loop {
            sleep((confirmed + self.ttl / 3).saturating_sub(self.began.elapsed()).max(RETRY_DELAY)).await;
            let sent = self.began.elapsed();
            let deadline = confirmed + self.validity();
            let left = deadline.saturating_sub(sent).as_millis().to_string();
            let reply = match self.way {
                Way::Adopted => client.call(&["EVAL", RENEW, "1", &self.key, &token, &ttl]).await,
                Way::RextendWithin => client.call(&["REXTEND", &self.key, &token, &ttl, "WITHIN", &left]).await,
                _ => client.call(&["REXTEND", &self.key, &token, &ttl]).await,
            };

            // Lock code is told no validity: a 1 shows that its lock has lasted, and gives it a whole ttl from the reply.
            let is_adopted_renewal = self.way == Way::Adopted && reply == Value::Integer(1);
            match (is_adopted_renewal || self.began.elapsed() < deadline, &reply) {
                (true, Value::Integer(1..)) if stop.has_changed().is_err() => return Fate::Kept,
                (true, _) if is_adopted_renewal => confirmed = self.began.elapsed(),
                (true, Value::Integer(1..)) => confirmed = sent,
                (true, Value::Error(_)) => {}
                _ => return self.lost(deadline, Duration::ZERO, format!("{reply:?}")),
            }
        }
    }

    /// `deadline` came `lead` before the end of the last validity.
    fn lost(&self, deadline: Duration, lead: Duration, reply: String) -> Fate {
        let patience = match self.way {
            Way::Rextend => Duration::from_millis(250),
            // A reply has the validity that is left, and `run` counts it from its request. So a delay shortens the
            // validity once, and two renewals must fit into the rest.
            Way::Run => (self.validity().saturating_sub(lead + RETRY_DELAY) / 3).min(LATEST_REPLY),
            Way::Session | Way::RextendWithin | Way::Adopted => LATEST_REPLY,
        };
        let confirmed = (deadline + lead).saturating_sub(self.validity());
        Fate::Lost(Loss { confirmed, deadline, ttl: self.ttl, patience }, reply)
    }

    fn validity(&self) -> Duration {
        self.ttl * 99 / 100
    }
}

/// Returns the oracle's allowance for a reconnect and a retry. Retries are spaced by a 24th of the ttl.
pub(crate) fn margin(loss: &Loss) -> Duration {
    Duration::from_millis(500) + loss.ttl / 24
}
