//! Writes a report on only one host at a time, however long that takes.

use std::env::var;
use std::process;
use std::time::Duration;

use redis::AsyncTypedCommands as _;
use redlock_proxy_client::{Client, Error, Lock};
use tokio::time::sleep;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = format!("redis://127.0.0.1:{}", var("PROXY_PORT").unwrap_or("6379".into()));
    let report = var("KEY_PREFIX").unwrap_or_default() + "report";
    let locks = Client::new([&url])?;
    let patient = redis::AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
    let mut data = redis::Client::open(url)?.get_multiplexed_async_connection_with_config(&patient).await?;

    let term = match locks.acquire(Lock::new(&report).ttl(Duration::from_secs(6)).wait(Duration::ZERO)).await {
        Err(Error::NotAcquired) => {
            println!("another host is at it");
            return Ok(());
        }
        outcome => outcome?,
    };
    for part in 1..=3 {
        term.check()?;
        data.rpush(format!("{report}:log"), format!("{} part {part} of 3", process::id())).await?;
        sleep(Duration::from_millis(2_500)).await; // the work
    }
    term.release().await?;
    println!("the report is written");
    Ok(())
}
