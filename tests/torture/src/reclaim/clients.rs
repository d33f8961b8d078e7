//! The clients of one lock: its holder, a previous holder that still renews, and a rival.

use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use support::history::{Answer, GrantId};
use support::{ByteClient, History, Value};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The ttl of previous holders and rivals.
const BRIEF: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    Run,
    Session,
    Within,
    /// Like `Within`, but releases the lock before or in the grace period, and then renews it anyway.
    Releasing,
    /// Never reclaims, but relies on its validity.
    Wait,
}

impl Way {
    pub(super) const ALL: [Self; 5] = [Self::Run, Self::Session, Self::Within, Self::Releasing, Self::Wait];
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Fenced,
    Shared,
    Permit,
}

impl Mode {
    pub(super) const ALL: [Self; 3] = [Self::Fenced, Self::Shared, Self::Permit];

    fn words(self) -> &'static [&'static str] {
        match self {
            Self::Fenced => &["FENCE"],
            Self::Shared => &["SHARED"],
            Self::Permit => &["PERMITS", "1"],
        }
    }

    /// The mode that conflicts with this one.
    fn rival(self) -> Self {
        if self == Self::Shared { Self::Fenced } else { self }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Faults,
    /// No further data is lost.
    Recovery,
    /// Every member votes again. Each holder shows once more that it has its lock, and releases it.
    End,
}

/// What all clients share.
pub(super) struct Stage {
    pub(super) program: PathBuf,
    pub(super) proxies: [String; 2],
    pub(super) began: Instant,
    pub(super) lies: bool,
    pub(super) observed: Mutex<Observed>,
}

#[derive(Default)]
pub(super) struct Observed {
    pub(super) history: History,
    pub(super) fates: Vec<Fate>,
    pub(super) refusals: usize,
    pub(super) violations: Vec<String>,
}

pub(super) struct Fate {
    pub(super) key: String,
    pub(super) way: Way,
    pub(super) loss: Option<Loss>,
}

/// When a holder had to stop, and what it was told last.
type Loss = (Duration, String);

impl Stage {
    pub(super) fn now(&self) -> Duration {
        self.began.elapsed()
    }

    pub(super) fn observed(&self) -> MutexGuard<'_, Observed> {
        self.observed.lock().expect("no client panics")
    }
}

pub(super) struct Contest {
    pub(super) stage: Arc<Stage>,
    pub(super) key: String,
    pub(super) way: Way,
    pub(super) mode: Mode,
    pub(super) ttl: Duration,
    pub(super) phase: watch::Receiver<Phase>,
}

struct Lock {
    id: GrantId,
    token: String,
    /// The grant, or the latest extension.
    answer: Answer,
}

impl Lock {
    fn deadline(&self) -> Duration {
        self.answer.sent + self.answer.validity
    }
}

impl Contest {
    /// Drops `starting` when the holder has the lock.
    pub(super) async fn run(self, seed: u64, starting: mpsc::Sender<()>) {
        let mut random = StdRng::seed_from_u64(seed);
        let mut previous = Client::connect(&self, "the previous holder", random.random()).await;
        let mut holder = Client::connect(&self, "the holder", random.random()).await;
        let mut rival = Client::connect(&self, "the rival", random.random()).await;
        let ended = previous.take(BRIEF, self.mode.rival().words()).await;
        if random.random() {
            previous.release(&ended).await;
        }
        let (taking, mut taken) = mpsc::channel::<()>(1);
        let hold = async {
            let on_grant = || drop((starting, taking));
            let loss = match self.way {
                Way::Run => holder.run_job(on_grant).await,
                Way::Session => holder.bind(on_grant).await,
                Way::Within | Way::Releasing | Way::Wait => holder.renew(on_grant).await,
            };
            self.stage.observed().fates.push(Fate { key: self.key.clone(), way: self.way, loss: loss.err() });
        };
        let contend = async {
            taken.recv().await;
            let stated = || self.stage.lies.then_some(900);
            tokio::join!(previous.renew_ended(&ended, stated), rival.contend());
        };
        tokio::join!(hold, contend);
    }

    fn phase(&self) -> Phase {
        *self.phase.borrow()
    }
}

/// Sends each command to a random proxy.
struct Client<'a> {
    contest: &'a Contest,
    stage: &'a Stage,
    name: &'static str,
    connections: Vec<ByteClient>,
    random: StdRng,
}

impl<'a> Client<'a> {
    async fn connect(contest: &'a Contest, name: &'static str, seed: u64) -> Self {
        let [one, other] = &contest.stage.proxies;
        let connections = vec![ByteClient::connect(one).await, ByteClient::connect(other).await];
        Self { contest, stage: &contest.stage, name, connections, random: StdRng::seed_from_u64(seed) }
    }

    async fn run_job(&mut self, on_grant: impl FnOnce()) -> Result<(), Loss> {
        let Contest { key, ttl, phase, .. } = self.contest;
        let sent = self.stage.now();
        let mut run = Command::new(&self.stage.program);
        run.args(["run", "--via", &self.stage.proxies.join(","), "--ttl", &format!("{}ms", ttl.as_millis())]);
        run.args(["--grace", "100ms", "--wait", "1m", "--fence", key, "sh", "-c", "echo $REDLOCK_FENCE; exec cat"]);
        run.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut job = run.spawn().expect("it starts");
        let input = job.stdin.take();
        let mut lines = BufReader::new(job.stdout.take().expect("it is piped")).lines();
        let fence = lines.next_line().await.ok().flatten().and_then(|line| line.parse().ok()).expect("the job starts");
        let arrived = self.stage.now();
        on_grant();
        let mut phase = phase.clone();
        tokio::select! {
            _ = phase.wait_for(|phase| *phase == Phase::End) => {}
            _ = lines.next_line() => {}
        }
        let ended = self.stage.now();
        drop(input);
        self.record_grant(Answer { sent, arrived, validity: ended.saturating_sub(sent) }, Some(fence));
        let output = job.wait_with_output().await.expect("it ends");
        if output.status.success() {
            Ok(())
        } else {
            Err((ended, String::from_utf8_lossy(&output.stderr).into_owned()))
        }
    }

    async fn bind(&mut self, on_grant: impl FnOnce()) -> Result<(), Loss> {
        self.connections.swap_remove(self.random.random_range(0..2));
        self.connections[0].call(&["HELLO", "3"]).await;
        let lock = self.take(self.contest.ttl, &[self.contest.mode.words(), &["SESSION", "NOTIFY"]].concat()).await;
        on_grant();
        while self.contest.phase() != Phase::End {
            if !self.connections[0].is_quiet_for(RETRY_DELAY).await {
                return Err((self.stage.now(), "rlock-lost".to_owned()));
            }
        }
        let validity = self.stage.now().saturating_sub(lock.answer.sent);
        self.release_held(&lock).await?;
        self.stage.observed().history.extended(lock.id, Answer { validity, ..lock.answer });
        Ok(())
    }

    async fn renew(&mut self, on_grant: impl FnOnce()) -> Result<(), Loss> {
        let Contest { way, mode, ttl, .. } = *self.contest;
        let mut lock = self.take(ttl, mode.words()).await;
        on_grant();
        let mut release_at = None;
        while self.contest.phase() != Phase::End && release_at.is_none_or(|at| self.stage.now() < at) {
            sleep(RETRY_DELAY).await;
            if way == Way::Releasing && self.contest.phase() == Phase::Recovery && release_at.is_none() {
                release_at = Some(self.stage.now() + Duration::from_millis(self.random.random_range(0..15_000)));
            }
            if self.stage.now() < lock.answer.sent + ttl / 3 {
                continue;
            }
            // Short requests leave time for the release, and go to both proxies.
            let left = lock.deadline().saturating_sub(self.stage.now()).min(ttl / 4).as_millis();
            match self.extend(&lock, (way != Way::Wait).then_some(left)).await {
                Ok(answer) if answer.arrived < lock.deadline() => {
                    self.stage.observed().history.extended(lock.id, answer);
                    lock.answer = answer;
                }
                Err(Value::Error(_)) if self.stage.now() < lock.deadline() => {}
                other => return Err((lock.deadline(), format!("{other:?}"))),
            }
        }
        if way != Way::Releasing {
            return self.release_held(&lock).await;
        }
        if self.release(&lock).await == Some(true) {
            // As a renewal that was in flight during the release would.
            let stage = self.stage;
            self.renew_ended(&lock, || Some(lock.deadline().saturating_sub(stage.now()).as_millis())).await;
        }
        Ok(())
    }

    /// Keeps renewing a lock that has ended, which must never succeed. `stated` gives the value for `WITHIN`.
    async fn renew_ended(&mut self, lock: &Lock, stated: impl Fn() -> Option<u128>) {
        while self.contest.phase() != Phase::End {
            if let Ok(answer) = self.extend(lock, stated()).await {
                self.stage.observed().history.extended(lock.id, answer);
                return self.report(&format!("renewed an ended token at {:.1?}", answer.arrived));
            }
            self.stage.observed().refusals += 1;
            self.pause().await;
        }
    }

    async fn contend(&mut self) {
        while self.contest.phase() != Phase::End {
            if let Some(lock) = self.attempt(BRIEF, self.contest.mode.rival().words()).await {
                sleep(RETRY_DELAY).await;
                self.release(&lock).await;
            }
            self.pause().await;
        }
    }

    async fn take(&mut self, ttl: Duration, options: &[&str]) -> Lock {
        loop {
            if let Some(lock) = self.attempt(ttl, options).await {
                return lock;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn attempt(&mut self, ttl: Duration, options: &[&str]) -> Option<Lock> {
        let contest = self.contest;
        let sent = self.stage.now();
        let reply = self.call(&[&["RLOCK", &contest.key, &ttl.as_millis().to_string()], options].concat()).await;
        let Value::Array(grant) = reply else { return None };
        let answer = self.answer(sent, grant[1].integer());
        let id = self.record_grant(answer, grant.get(2).map(|fence| fence.integer().unsigned_abs()));
        Some(Lock { id, token: grant[0].text(), answer })
    }

    /// Without a value for `WITHIN`, it uses `WAIT`.
    async fn extend(&mut self, lock: &Lock, within_ms: Option<u128>) -> Result<Answer, Value> {
        let Contest { key, ttl, .. } = self.contest;
        let (option, millis) = within_ms.map_or(("WAIT", 900), |millis| ("WITHIN", millis));
        let sent = self.stage.now();
        match self.call(&["REXTEND", key, &lock.token, &ttl.as_millis().to_string(), option, &millis.to_string()]).await
        {
            Value::Integer(validity) => Ok(self.answer(sent, validity)),
            other => Err(other),
        }
    }

    async fn release_held(&mut self, lock: &Lock) -> Result<(), Loss> {
        match self.release(lock).await {
            Some(false) => Err((self.stage.now(), "RUNLOCK found no lock".to_owned())),
            _ => Ok(()),
        }
    }

    /// Retries until the release is decided. Returns whether the lock was held, unless a failed attempt may have released it.
    async fn release(&mut self, lock: &Lock) -> Option<bool> {
        let contest = self.contest;
        self.stage.observed().history.given_up(lock.id, self.stage.now());
        let mut is_retry = false;
        loop {
            match self.call(&["RUNLOCK", &contest.key, &lock.token]).await {
                Value::Error(_) => is_retry = true,
                Value::Integer(1) => return Some(true),
                _ => return (!is_retry).then_some(false),
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn call(&mut self, command: &[&str]) -> Value {
        let proxy = self.random.random_range(0..self.connections.len());
        let reply = self.connections[proxy].call(command).await;
        assert!(!reply.is_error() || reply.is_error_with("NOQUORUM"), "{command:?}: {reply:?}");
        reply
    }

    async fn pause(&mut self) {
        sleep(Duration::from_millis(self.random.random_range(100..1_500))).await;
    }

    fn answer(&self, sent: Duration, validity_ms: i64) -> Answer {
        Answer { sent, arrived: self.stage.now(), validity: Duration::from_millis(validity_ms.unsigned_abs()) }
    }

    fn record_grant(&self, answer: Answer, fence: Option<u64>) -> GrantId {
        let history = &mut self.stage.observed().history;
        let id = history.granted(self.name, &self.contest.key, answer);
        if let Some(fence) = fence {
            history.fenced(id, fence);
        }
        id
    }

    fn report(&self, violation: &str) {
        self.stage.observed().violations.push(format!("{} of {} {violation}", self.name, self.contest.key));
    }
}
