//! Takes and releases locks with the Rust package, as its input says.

use std::collections::HashMap;
use std::error::Error;
use std::time::Duration;
use std::{env, io};

use redlock_proxy_client::{Client, Lock};
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::time::timeout;

fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let runtime = Runtime::new()?;
    let locks = Client::new(env::var("PROXIES")?.split(','))?;
    let mut triggers = HashMap::new();

    for line in io::stdin().lines() {
        let line = line?;
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["take", name, key, ttl, mode, patience] => {
                let lock = Lock::new(key).ttl(Duration::from_millis(ttl.parse()?));
                let lock = match mode {
                    "once" => lock.wait(Duration::ZERO),
                    "shared" => lock.shared(),
                    "permits" => lock.permits(2),
                    _ => lock,
                };
                let [cancelled, given] = ["cancel", "give"].map(|verb| {
                    let (trigger, triggered) = oneshot::channel();
                    triggers.insert(format!("{verb} {name}"), trigger);
                    triggered
                });
                let patience = Duration::from_millis(patience.parse()?);
                runtime.spawn(Job { name: name.to_owned(), patience, cancelled, given }.run(locks.clone(), lock));
            }
            ["leader", name, key] => println!("{name} {:?}", runtime.block_on(locks.leader(key))),
            ["count", name] => println!("{name} {}", runtime.metrics().num_alive_tasks()),
            _ => _ = triggers.remove(&line).ok_or("no such job")?.send(()),
        }
    }
    Ok(())
}

struct Job {
    name: String,
    patience: Duration,
    cancelled: oneshot::Receiver<()>,
    given: oneshot::Receiver<()>,
}

impl Job {
    async fn run(mut self, locks: Client, lock: Lock) {
        match self.hold(&locks, lock).await {
            Ok(()) => println!("{} released", self.name),
            Err(error) => println!("{} failed {error}", self.name),
        }
    }

    async fn hold(&mut self, locks: &Client, lock: Lock) -> Result<(), Box<dyn Error + Send + Sync>> {
        let term = tokio::select! {
            term = locks.acquire(lock) => term?,
            _ = timeout(self.patience, &mut self.cancelled) => Err(format!("cancelled: {:?}", locks.last_error()))?,
        };
        println!("{} held", self.name);
        tokio::select! {
            _ = &mut self.given => {}
            _ = term.lost() => {}
        }
        Ok(term.release().await?)
    }
}
