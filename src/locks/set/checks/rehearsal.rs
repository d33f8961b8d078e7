//! Rehearses a restart: tries the commands, connections and reads that it would need, and changes nothing.
//!
//! A rehearsal cannot know the settings with which a server will come back, or that another proxy uses a primary as its
//! upstream. For `shared_host`, hosts are compared as written, and a set on one loopback address is exempt.

use std::sync::Arc;

use bytes::BytesMut;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::health::{Cause, Obstacle};
use crate::limits::{OBSTACLE_LOG_INTERVAL, REHEARSAL_INTERVAL, REHEARSAL_PAUSE_FACTOR};
use crate::lock::{NodeId, Resource, Token};
use crate::net::naming_command;
use crate::primary::link::Settings;
use crate::primary::link::wire::Wire;
use crate::primary::members::Membership;
use crate::primary::operation::Query;
use crate::primary::reason::{classify, is_no_script};
use crate::primary::scripts::TRIAL;
use crate::primary::writes;
use crate::primary::{LockNode as _, NoVoteReason, PrimaryState};
use crate::protocol::{Answer, encode_request};
use crate::set::Primaries;
use crate::set::refill::{Census, RefillError, Refiller};

const LOG_TARGET: &str = "redlock_proxy::primary::rehearsal";

#[derive(Debug)]
pub(crate) struct Rehearsals {
    /// Has connections and cursors of its own, since a real refill may begin at any time.
    refiller: Option<Refiller>,
    /// When the last complete rehearsal began. It is locked while one runs.
    began: tokio::sync::Mutex<Option<Instant>>,
    finding: Mutex<Option<Obstacle>>,
    uneven: Mutex<Vec<(Resource, Token)>>,
}

impl Rehearsals {
    pub(crate) fn new(refiller: Option<Refiller>) -> Self {
        Self { refiller, began: None.into(), finding: None.into(), uneven: Mutex::default() }
    }

    pub(crate) fn finding(&self) -> Option<Obstacle> {
        self.finding.lock().clone()
    }
}

impl Primaries {
    /// Returns the obstacles to a restart, after a rehearsal if that can matter. Concurrent callers share one.
    pub async fn rehearse(&self) -> Vec<Obstacle> {
        // This also speeds up a periodic rehearsal that it has to wait for.
        let _hurry = self.rehearsals.refiller.as_ref().map(|refiller| refiller.set.hurry());
        self.rehearse_in_turn().await
    }

    async fn rehearse_in_turn(&self) -> Vec<Obstacle> {
        let asked = Instant::now();
        let mut began = self.rehearsals.began.lock().await;
        if *began <= Some(asked) {
            self.update_durability().await;
        }
        let obstacles = self.judge(false).obstacles;
        if *began > Some(asked) || lacks_votes(&obstacles) {
            return obstacles;
        }
        let now = Instant::now();
        let (uneven, finding) = match self.find_obstacle().await {
            Ok(uneven) => (uneven, None),
            Err(obstacle) => (Vec::new(), Some(obstacle)),
        };
        *self.rehearsals.uneven.lock() = uneven;
        *self.rehearsals.finding.lock() = finding;
        *began = Some(now);
        self.judge(false).obstacles
    }

    /// Returns the records that the last rehearsal saw on only some of the voters, or for longer on some.
    pub(crate) fn uneven_records(&self) -> Vec<(Resource, Token)> {
        self.rehearsals.uneven.lock().clone()
    }

    /// Returns the long locks that only some of the voters have, or that last longer on some. Returns `None` if reading them
    /// has failed, but may succeed later.
    pub(crate) async fn uneven_long_locks(&self) -> Option<Vec<(Resource, Token)>> {
        let (refiller, shared) = self.rehearsals.refiller.as_ref().zip(self.shared().ok())?;
        let (voters, quarantine) = shared.read(|known| (known.reachable_voters(), known.quarantine()));
        if voters.len() < shared.quorum().needed().max(2) {
            return Some(Vec::new());
        }

        let voters: Vec<NodeId> = voters.iter().collect();
        let found = refiller.finds_long_record(&voters, quarantine).await;
        // This closes the search's connections.
        refiller.set.show(None);
        match found {
            Ok(true) => {}
            Err(RefillError::Changed | RefillError::Failed(..)) => return None,
            Ok(false) | Err(_) => return Some(Vec::new()),
        }

        let _turn = self.rehearsals.began.lock().await;
        let census = Census::new(&voters);
        refiller.set.show(None);
        let outcome = refiller.rehearse(&voters, quarantine, Some(&census)).await;
        refiller.set.show(None);
        match outcome {
            Ok(()) => Some(census.uneven_long_locks()),
            Err(RefillError::Changed | RefillError::Failed(..)) => None,
            // The keys may be an application's.
            Err(_) => Some(Vec::new()),
        }
    }

    /// Keeps the finding current for the status page and the metrics.
    pub async fn keep_rehearsing(self: Arc<Self>) {
        loop {
            sleep(OBSTACLE_LOG_INTERVAL).await;
            let began = Instant::now();
            if !lacks_votes(&self.judge(false).obstacles) && !lacks_votes(&self.rehearse_in_turn().await) {
                sleep(REHEARSAL_INTERVAL.max(began.elapsed() * REHEARSAL_PAUSE_FACTOR)).await;
            }
        }
    }

    /// Logs each latent obstacle when it appears.
    pub async fn report_obstacles(self: Arc<Self>) {
        let mut logged = Vec::new();
        loop {
            sleep(OBSTACLE_LOG_INTERVAL).await;
            let obstacles = self.judge(false).obstacles;
            for new in obstacles.iter().filter(|it| it.cause.is_latent() && !logged.contains(*it)) {
                tracing::warn!(target: LOG_TARGET, "do not restart a primary: {}", new.text);
            }
            logged = obstacles;
        }
    }

    /// Without an obstacle, returns the [uneven records](Self::uneven_records).
    async fn find_obstacle(&self) -> Result<Vec<(Resource, Token)>, Obstacle> {
        let voters = self.all.iter().filter(|primary| primary.shown_state() == PrimaryState::Up);
        let voters: Vec<NodeId> = voters.map(|primary| primary.settings.node).collect();
        let access = async |node: NodeId| {
            let settings = &self.servers[node.index()];
            let obstacle = |text| Cause::NoAccess.because(format!("{} {text}", settings.locator));
            self.try_commands(settings).await.map_err(obstacle)?;
            try_connection(settings).await.map_err(obstacle)
        };
        try_join_all(voters.iter().map(|node| access(*node))).await?;
        self.try_refill(&voters).await
    }

    /// Permissions may have changed since the handshake.
    async fn try_commands(&self, Settings { node, keys, silence_timeout, .. }: &Settings) -> Result<(), String> {
        let key = &keys.trial[..];
        let script = &TRIAL;
        let commands: [&[&[u8]]; 6] = [
            &[b"SET", key, b"0", b"XX"],
            &[b"DEL", key],
            &[b"PTTL", key],
            &[b"PEXPIRE", key, b"1"],
            &[b"EVAL", script.source().as_bytes(), b"1", key, b"0", b"1"],
            &[b"EVALSHA", script.digest().as_bytes(), b"1", key, b"0", b"1"],
        ];
        let mut encoded = BytesMut::new();
        for command in commands {
            encode_request(command, &mut encoded);
        }
        let (query, outcome) = Query::new(&encoded, commands.len());
        self.all[node.index()].submit(query.into(), *silence_timeout);
        let outcome = outcome.await.unwrap_or(Err(NoVoteReason::ConnectionLost));
        let (replies, _) = outcome.map_err(|reason| format!("does not answer ({reason}); check it, and try again"))?;
        replies.iter().zip(commands).try_for_each(|(reply, command)| match reply {
            Answer::Error(error) if !is_no_script(error) => {
                let reason = classify(&naming_command(error, command));
                Err(writes::describe(&reason).unwrap_or_else(|| format!("cannot vote ({reason}); try again")))
            }
            _ => Ok(()),
        })
    }

    async fn try_refill(&self, voters: &[NodeId]) -> Result<Vec<(Resource, Token)>, Obstacle> {
        let quarantine = self.shared().map_or_default(|shared| shared.read(Membership::quarantine));
        let refiller = self.rehearsals.refiller.as_ref().filter(|refiller| quarantine > refiller.wait);
        let Some(refiller) = refiller.filter(|_| !voters.is_empty()) else { return Ok(Vec::new()) };
        // A cancelled rehearsal may have left connections to servers that are gone.
        refiller.set.show(None);
        let census = Census::new(voters);
        let outcome = refiller.rehearse(voters, quarantine, Some(&census)).await;
        refiller.set.show(None);
        let Err(error) = outcome else { return Ok(census.uneven()) };

        let cause = if error == RefillError::Off { Cause::RefillOff } else { Cause::NoRefill };
        let reason = format!("{error}{}", error.remedy());
        let seconds = quarantine.as_millis().div_ceil(1_000);
        let obstacle = cause.because(format!("a restarted primary would not vote for {seconds} s: {reason}"));
        // Every user may read the finding, so only the log names the key.
        if let Some(key) = refiller.set.logged_key(&error)
            && self.rehearsals.finding().as_ref() != Some(&obstacle)
        {
            tracing::warn!(target: LOG_TARGET, key, "this key would prevent a refill");
        }
        Err(obstacle)
    }
}

async fn try_connection(settings: &Settings) -> Result<(), String> {
    let limit = settings.connect_timeout + settings.silence_timeout;
    let connected = timeout(limit, async { Wire::connect(settings).await?.demand(&[b"CLIENT", b"ID"]).await }).await;
    connected.unwrap_or(Err(NoVoteReason::TimedOut(limit))).map(drop).map_err(|reason| {
        format!("refuses new connections ({reason}); correct its entry in `primaries`, or the server's settings")
    })
}

fn lacks_votes(obstacles: &[Obstacle]) -> bool {
    obstacles.iter().any(|obstacle| obstacle.cause == Cause::FewVotes)
}
