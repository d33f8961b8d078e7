//! Leads with the Rust package.

use std::env::var;
use std::error::Error;
use std::time::{Duration, UNIX_EPOCH};

use redlock_proxy_client::{Client, Lock};

#[tokio::main(worker_threads = 1)]
async fn main() -> Result<(), Box<dyn Error>> {
    let locks = Client::new(var("PROXIES")?.split(','))?;
    let lock = Lock::new(var("KEY")?);
    let term = locks.campaign(lock.clone().ttl(Duration::from_secs(15)), "me").await?;
    for _ in 0..var("WAITERS")?.parse()? {
        let (locks, lock) = (locks.clone(), lock.clone());
        tokio::spawn(async move { locks.acquire(lock).await });
    }

    let mut pause = Duration::from_secs(var("BLOCK_S")?.parse()?);
    loop {
        let began = UNIX_EPOCH.elapsed()?;
        term.check()?;
        println!("{}", began.as_millis());
        std::thread::sleep(std::mem::replace(&mut pause, Duration::from_millis(200)));
    }
}
