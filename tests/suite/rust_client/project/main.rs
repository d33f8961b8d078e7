//! An application that takes a lock through each URL in its arguments. With `own-tls`, it also uses TLS by itself.

use std::error::Error;
use std::time::Duration;

use redlock_proxy_client::{Client, Lock};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    for url in std::env::args().skip(1) {
        let locks = Client::new([&url])?;
        let term = locks.acquire(Lock::new("job").wait(Duration::from_secs(30))).await?;

        // The `redis` crate uses the default provider of rustls.
        #[cfg(feature = "own-tls")]
        redis::cmd("PING").exec(&mut redis::Client::open(url)?.get_connection()?)?;

        term.release().await?;
        println!("locked");
    }
    Ok(())
}
