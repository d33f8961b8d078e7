//! Holds a lock with the Rust example's guard.

#[path = "../../examples/rust/lock.rs"]
mod lock;

use std::env::var;
use std::error::Error;
use std::time::{Duration, UNIX_EPOCH};

fn main() -> Result<(), Box<dyn Error>> {
    let mut connection = redis::Client::open(format!("redis://127.0.0.1:{}", var("PROXY_PORT")?))?.get_connection()?;
    let key = var("KEY")?;
    let mut lock = lock::Lock::take(&mut connection, &key)?.ok_or("the lock is taken")?;
    let mut pause = Duration::from_secs(var("BLOCK_S")?.parse()?);
    while let began = UNIX_EPOCH.elapsed()?
        && lock.is_good_for(Duration::from_secs(3))?
    {
        println!("{}", began.as_millis());
        std::thread::sleep(std::mem::replace(&mut pause, Duration::from_millis(200)));
    }
    Ok(())
}
