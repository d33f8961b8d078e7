//! Compares the rate of locks and releases with that of raw commands on one multiplexed connection of the `redis` crate.
//! It uses the proxy in `REDLOCK_PROXY_URL`.

use std::time::{Duration, Instant};

use redis::aio::MultiplexedConnection;
use redlock_proxy_client::{Client, Lock};
use tokio::task::JoinSet;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const ROUNDS: usize = 15;
const ROUND: Duration = Duration::from_millis(300);

#[derive(Clone)]
enum Contender {
    Package(Client),
    Raw { connection: MultiplexedConnection, owner: Option<&'static str> },
}

#[tokio::main]
async fn main() -> Result<()> {
    let url = std::env::var("REDLOCK_PROXY_URL").map_err(|_| "set REDLOCK_PROXY_URL to redis://host:port")?;
    let package = Contender::Package(Client::new([&url])?);
    let info: redis::ConnectionInfo = url.parse()?;
    let info = info.set_tcp_settings(redis::io::tcp::TcpSettings::default().set_nodelay(true));
    let connection = redis::Client::open(info)?.get_multiplexed_async_connection().await?;

    for tasks in [1, 64] {
        for (name, owner) in [("with OWNER", Some("host:1234#0123456789abcdef")), ("without OWNER", None)] {
            let raw = Contender::Raw { connection: connection.clone(), owner };
            // Alternating rounds meet the same background load.
            let mut ratios = Vec::new();
            for _ in 0..ROUNDS {
                ratios.push(package.rate(tasks).await? / raw.rate(tasks).await?);
            }
            ratios.sort_by(f64::total_cmp);
            let [low, median, high] = [1, 2, 3].map(|quartile| ratios[ROUNDS * quartile / 4]);
            println!("{tasks} tasks: {median:.2} [{low:.2}, {high:.2}] of raw commands {name}");
        }
    }
    Ok(())
}

impl Contender {
    async fn rate(&self, tasks: u32) -> Result<f64> {
        let began = Instant::now();
        let workers: JoinSet<_> = (0..tasks).map(|task| self.clone().work(format!("rate:{task}"), began)).collect();
        let pairs: u32 = workers.join_all().await.into_iter().sum::<Result<_>>()?;
        Ok(f64::from(pairs) / began.elapsed().as_secs_f64())
    }

    async fn work(mut self, key: String, began: Instant) -> Result<u32> {
        let mut pairs = 0;
        while began.elapsed() < ROUND {
            match &mut self {
                Self::Package(client) => client.acquire(Lock::new(&key)).await?.release().await?,
                Self::Raw { connection, owner } => {
                    let lock = redis::cmd("RLOCK").arg(&key).arg(30_000).arg(owner.map(|name| ("OWNER", name))).take();
                    let (token, _): (String, u64) = lock.query_async(connection).await?;
                    redis::cmd("RUNLOCK").arg(&key).arg(token).exec_async(connection).await?;
                }
            }
            pairs += 1;
        }
        Ok(pairs)
    }
}
