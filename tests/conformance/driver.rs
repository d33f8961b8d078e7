//! Takes and releases locks with the Rust package, as its input says.

use std::collections::HashMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use std::{env, io};

use redlock_proxy_client::{Client, Lock, Observer, Term};
use tokio::runtime::Runtime;
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let runtime = Runtime::new()?;
    let locks = Client::new(env::var("PROXIES")?.split(','))?;
    let mut triggers = HashMap::new();
    let mut validity_queries: HashMap<String, Arc<Notify>> = HashMap::new();

    for line in io::stdin().lines() {
        let line = line?;
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["take", name, keys, ttl, mode, patience, ref rest @ ..] => {
                let mut lock = Lock::all(keys.split(',')).ttl(Duration::from_millis(ttl.parse()?));
                if let Some(limit) = rest.first().filter(|limit| **limit != "0") {
                    lock = lock.hold_at_most(Duration::from_millis(limit.parse()?));
                }
                let lock = match mode {
                    "once" => lock.wait(Duration::ZERO),
                    "fenced" => lock.fenced(),
                    "shared" => lock.shared(),
                    "permits" => lock.permits(2),
                    _ => lock,
                };
                let [cancelled, given, detached] = ["cancel", "give", "detach"].map(|verb| {
                    let (trigger, triggered) = oneshot::channel();
                    triggers.insert(format!("{verb} {name}"), trigger);
                    triggered
                });
                let patience = Duration::from_millis(patience.parse()?);
                let queries =
                    (mode == "watch").then(|| Arc::clone(validity_queries.entry(name.to_owned()).or_default()));
                let token = rest.get(1).map(|token| token.replace('|', "\n"));
                let job = Job { name: name.to_owned(), token, patience, cancelled, given, detached, queries };
                runtime.spawn(job.run(locks.clone(), lock));
            }
            ["validity", name] => validity_queries.get(name).ok_or("no such job")?.notify_one(),
            ["observe", name, key] => _ = runtime.spawn(observe(name.to_owned(), locks.observe(key))),
            ["leader", name, key] => println!("{name} {:?}", runtime.block_on(locks.leader(key))),
            ["count", name] => println!("{name} {}", runtime.metrics().num_alive_tasks() + locks.task_count()),
            _ => _ = triggers.remove(&line).ok_or("no such job")?.send(()),
        }
    }
    Ok(())
}

async fn observe(name: String, mut observer: Observer) {
    loop {
        match observer.changed().await {
            Ok(leader) => println!("{name} {}", leader.as_deref().unwrap_or("none")),
            Err(error) => return println!("{name} failed {error}"),
        }
    }
}

struct Job {
    name: String,
    /// The token to resume.
    token: Option<String>,
    patience: Duration,
    cancelled: oneshot::Receiver<()>,
    given: oneshot::Receiver<()>,
    detached: oneshot::Receiver<()>,
    /// The queries for its validity, in the mode `watch`.
    queries: Option<Arc<Notify>>,
}

impl Job {
    async fn run(mut self, locks: Client, lock: Lock) {
        match self.hold(&locks, lock).await {
            Ok(()) => println!("{} released", self.name),
            Err(error) => println!("{} failed {error}", self.name),
        }
    }

    async fn hold(&mut self, locks: &Client, lock: Lock) -> Result<(), Box<dyn Error + Send + Sync>> {
        let take = async {
            match &self.token {
                Some(token) => locks.resume(lock, token).await,
                None => locks.acquire(lock).await,
            }
        };
        let term = tokio::select! {
            term = take => term?,
            _ = timeout(self.patience, &mut self.cancelled) => Err(format!("cancelled: {:?}", locks.last_error()))?,
        };
        println!("{} held", self.name);
        tokio::select! {
            _ = &mut self.given => {}
            Ok(()) = &mut self.detached => {
                let owner = term.owner().to_owned();
                println!("{} detached {owner} {}", self.name, term.detach()?.replace('\n', "|"));
                return Ok(());
            }
            () = watch(&self.name, &term, self.queries.as_deref()) => {}
        }
        Ok(term.release().await?)
    }
}

/// Without `queries`, returns when the term is lost. With them, reports the loss and answers them for ever.
async fn watch(name: &str, term: &Term, queries: Option<&Notify>) {
    let Some(queries) = queries else { return drop(term.lost().await) };
    let report_loss = async {
        term.lost().await;
        println!("{name} lost");
    };
    let answer = async {
        loop {
            queries.notified().await;
            println!("{name} {}", term.validity().as_millis());
        }
    };
    tokio::join!(report_loss, answer);
}
