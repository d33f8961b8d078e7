//! Workers that ask for one lock in a loop, hold it briefly, and pause.

use std::ops::Range;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use support::{ByteClient, Random, Value, unique_key};
use tokio::time::sleep;

const WORKERS: u64 = 30;
/// The mean time for which a worker holds the lock.
const HOLD_MS: u64 = 20;
const WARM_UP: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(100);

const DELETE: &str = "if redis.call('get', KEYS[1]) ~= ARGV[1] then return 0 end return redis.call('del', KEYS[1])";

#[derive(Clone, Copy)]
pub(super) enum Lock {
    Native,
    SetNx,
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
        let prefix = if matches!(self, Self::Native) { "native" } else { "lock" };
        let key = format!("{prefix}:{}", unique_key("crowd"));
        let start = Instant::now() + WARM_UP;

        let workers = (0..WORKERS).zip(ports.iter().cycle());
        let workers = workers.map(|(number, port)| self.work(*port, &key, start..start + span, Random::new(number)));
        let (grants, errors): (Vec<_>, Vec<_>) = join_all(workers).await.into_iter().unzip();
        Tally { per_second: grants.iter().sum::<usize>() as f64 / span.as_secs_f64(), errors: errors.concat() }
    }

    /// Returns the number of grants in the `counted` period, and all errors.
    async fn work(self, port: u16, key: &str, counted: Range<Instant>, mut random: Random) -> (usize, Vec<String>) {
        let mut client = ByteClient::connect(format!("127.0.0.1:{port}")).await;
        let mut grants = 0;
        let mut errors = Vec::new();

        random.pause(500).await;
        while Instant::now() < counted.end {
            let owner = unique_key("owner");
            let reply = client.call(&self.take(key, &owner)).await;
            if reply.is_error() {
                errors.push(reply.text());
            } else if !reply.is_null() {
                grants += usize::from(counted.contains(&Instant::now()));
                sleep(Duration::from_millis(random.between(HOLD_MS / 2, HOLD_MS * 3 / 2))).await;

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
        }
    }

    fn release<'a>(self, key: &'a str, token: &'a str) -> Vec<&'a str> {
        match self {
            Self::Native => vec!["RUNLOCK", key, token],
            Self::SetNx => vec!["EVAL", DELETE, "1", key, token],
        }
    }
}
