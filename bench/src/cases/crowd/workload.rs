//! Workers that ask for one lock in a loop, hold it briefly, and pause.

use std::ops::Range;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use support::{ByteClient, Random, Value, unique_key};
use tokio::time::sleep;

const WARM_UP: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(100);

const DELETE: &str = "if redis.call('get', KEYS[1]) ~= ARGV[1] then return 0 end return redis.call('del', KEYS[1])";
const TAKE_OR_KEEP: &str = "local holder = redis.call('get', KEYS[1]) \
    if holder and holder ~= ARGV[1] then return 0 end redis.call('set', KEYS[1], ARGV[1], 'PX', 30000) return 1";
const ENTER: &str = "if redis.call('exists', KEYS[1]) == 1 and redis.call('hexists', KEYS[1], ARGV[1]) == 0 \
    then return 0 end redis.call('hincrby', KEYS[1], ARGV[1], 1) redis.call('pexpire', KEYS[1], 30000) return 1";
const LEAVE: &str = "if redis.call('hexists', KEYS[1], ARGV[1]) ~= 1 then return 0 end \
    if redis.call('hincrby', KEYS[1], ARGV[1], -1) < 1 then redis.call('del', KEYS[1]) end return 1";
const COUNT: &str =
    "if tonumber(redis.call('get', KEYS[1]) or 0) >= 40 then return 0 end redis.call('incr', KEYS[1]) return 1";

#[derive(Clone, Copy)]
pub(super) enum Lock {
    Native,
    SetNx,
    TakeOrKeep,
    Hash,
    Permits,
    /// A semaphore on one server, for which clients poll.
    Counter,
}

#[derive(Clone)]
pub(super) struct Tally {
    /// The rate of grants after the warm-up.
    pub(super) per_second: f64,
    pub(super) errors: Vec<String>,
}

impl Lock {
    /// Spreads the workers over the `ports`.
    pub(super) async fn contend(self, ports: &[u16], span: Duration) -> Tally {
        let prefix = if matches!(self, Self::Native | Self::Permits) { "native" } else { "lock" };
        let key = format!("{prefix}:{}", unique_key("crowd"));
        let start = Instant::now() + WARM_UP;

        let workers = (0..if self.is_semaphore() { 80 } else { 30 }).zip(ports.iter().cycle());
        let workers = workers.map(|(number, port)| self.work(*port, &key, start..start + span, Random::new(number)));
        let (grants, errors): (Vec<_>, Vec<_>) = join_all(workers).await.into_iter().unzip();
        Tally { per_second: grants.iter().sum::<usize>() as f64 / span.as_secs_f64(), errors: errors.concat() }
    }

    /// Returns the number of grants in the `counted` period, and all errors.
    async fn work(self, port: u16, key: &str, counted: Range<Instant>, mut random: Random) -> (usize, Vec<String>) {
        let mut client = ByteClient::connect(format!("127.0.0.1:{port}")).await;
        let hold_ms = if self.is_semaphore() { 100 } else { 20 };
        let mut grants = 0;
        let mut errors = Vec::new();

        random.pause(500).await;
        while Instant::now() < counted.end {
            let owner = unique_key("owner");
            let reply = client.call(&self.take(key, &owner)).await;
            if reply.is_error() {
                errors.push(reply.text());
            } else if !reply.is_null() && reply != Value::Integer(0) {
                grants += usize::from(counted.contains(&Instant::now()));
                sleep(Duration::from_millis(random.between(hold_ms / 2, hold_ms * 3 / 2))).await;

                let token = if let Value::Array(grant) = reply { grant[0].text() } else { owner };
                let released = client.call(&self.release(key, &token)).await;
                if released.is_error() {
                    errors.push(released.text());
                }
            }
            sleep(PAUSE).await;
        }
        (grants, errors)
    }

    fn take<'a>(self, key: &'a str, owner: &'a str) -> Vec<&'a str> {
        match self {
            Self::Native => vec!["RLOCK", key, "30000"],
            Self::SetNx => vec!["SET", key, owner, "NX", "PX", "30000"],
            Self::TakeOrKeep => vec!["EVAL", TAKE_OR_KEEP, "1", key, owner],
            Self::Hash => vec!["EVAL", ENTER, "1", key, owner],
            Self::Permits => vec!["RLOCK", key, "30000", "PERMITS", "40", "WAIT", "7500", "OWNER", owner],
            Self::Counter => vec!["EVAL", COUNT, "1", key],
        }
    }

    fn release<'a>(self, key: &'a str, token: &'a str) -> Vec<&'a str> {
        match self {
            Self::Native | Self::Permits => vec!["RUNLOCK", key, token],
            Self::SetNx | Self::TakeOrKeep => vec!["EVAL", DELETE, "1", key, token],
            Self::Hash => vec!["EVAL", LEAVE, "1", key, token],
            Self::Counter => vec!["DECR", key],
        }
    }

    fn is_semaphore(self) -> bool {
        matches!(self, Self::Permits | Self::Counter)
    }
}
