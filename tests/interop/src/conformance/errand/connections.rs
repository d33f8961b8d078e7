//! The rule for connections of docs/clients.md, and what a package does about an address that fails.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use support::{Direction, Fault, Proxy, ProxyOptions, Relay, TIMEOUT, free_port};
use tokio::io::{self, AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{ARRIVAL_GAP, LONG, Scene, take_and_give, until};
use crate::Stage;
use crate::driver::Driver;

/// A package opens at most this many spares at a time, and keeps as many idle.
const FEW: usize = 4;
const REFUSAL_WARNING: &str = "refuses the credentials";

/// While replies are fast, a burst of tries for one key stays on the shared connection. No connection has a handshake
/// that the proxy would relay to its upstream.
pub(super) async fn near_burst(stage: &Stage, command: &str) -> Result<(), String> {
    let proxy = Refuser::start().await;
    let front = Relay::start(proxy.address.clone());
    // The delay makes the tries overlap.
    front.set(Direction::ToClient, Fault::latency(Duration::from_millis(5)));
    let mut driver = Driver::start(stage, command, &[("PROXIES", &format!("redis://{}", front.address()))]);

    // A cold or busy driver finds some replies slow, so only the best burst counts.
    let mut opened = Vec::new();
    for _ in 0..5 {
        until(TIMEOUT, "the surplus spares are closed", async || front.open() <= FEW + 2).await?;
        let before = front.accepted();
        let tries: Vec<_> = (0..100).map(|job| format!("take {job} burst 60000 once 60000")).collect();
        driver.say(&tries.join("\n")).await;
        for job in 0..tries.len() {
            driver.expect(&job.to_string(), &["failed"]).await?;
        }
        opened.push(front.accepted() - before);
    }

    let relayed = proxy.relayed.lock().expect("it is not poisoned");
    if !opened.contains(&0) || !relayed.is_empty() {
        return Err(format!("the bursts have opened {opened:?} connections, and sent {:?}", relayed.first()));
    }
    Ok(())
}

impl Scene<'_> {
    /// While replies are slow and new connections hang, readers of one key are served on the shared connections.
    pub(super) async fn hanging_connections(&self) -> Result<(), String> {
        let proxy = self.patient_proxy(self.primaries.addresses()).await;
        let (front, silent) = (Relay::start(proxy.address()), Relay::start(proxy.address()));
        let mut driver = self.driver_at(&front);
        take_and_give(&mut driver, "hanging:first", "exclusive").await?;

        silent.set_both(Fault::BlackHole);
        front.redirect(silent.address());
        front.set(Direction::ToClient, Fault::latency(Duration::from_millis(100)));
        let jobs: Vec<_> = (0..20).map(|number| number.to_string()).collect();
        for job in &jobs {
            driver.take(job, "hanging", LONG, "shared", LONG).await;
        }
        for job in &jobs {
            driver.expect(job, &["held"]).await?;
        }

        if silent.accepted() > FEW || driver.log().contains("is retried") {
            return Err(format!("{} connections hang\n{}", silent.accepted(), driver.log()));
        }
        self.one_hanging_connection(&proxy).await
    }

    /// A spare that has reached a frozen proxy does not keep a slow crowd from getting others.
    async fn one_hanging_connection(&self, proxy: &Proxy) -> Result<(), String> {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let balancer = listener.local_addr().expect("it is bound").to_string();
        let front = Relay::start(proxy.address());
        let mut driver = self.driver_at(&front);
        take_and_give(&mut driver, "one-hanging:first", "exclusive").await?;

        front.redirect(balancer);
        front.set(Direction::ToClient, Fault::latency(Duration::from_millis(100)));
        for job in 0..60 {
            driver.take(&job.to_string(), "one-hanging", LONG, "shared", LONG).await;
        }

        // The next connection must come while the package still waits for the first.
        let accept = async || timeout(TIMEOUT, listener.accept()).await.ok()?.ok();
        let (mut frozen, _) = accept().await.ok_or("no spare is opened")?;
        let mut discarded = io::sink();
        tokio::select! {
            biased;
            _ = io::copy(&mut frozen, &mut discarded) => Err("no other spare is opened while one hangs".to_owned()),
            _ = listener.accept() => Ok(()),
        }
    }

    /// Once a proxy has been silent, no wait goes to it on a spare that the balancer has left open.
    pub(super) async fn stale_spares(&self) -> Result<(), String> {
        let proxy = self.patient_proxy(self.primaries.addresses()).await;
        let frozen = Relay::start(proxy.address());
        let balancer = Relay::start(frozen.address());
        let mut driver = self.driver_at(&balancer);
        let hold = async || proxy.command(&["RLOCK", "stale", "600000", "WAIT", "10000"]).await.items()[0].text();

        let token = hold().await;
        for job in 0..FEW {
            driver.take(&job.to_string(), "stale", LONG, "exclusive", LONG).await;
            driver.say(&format!("give {job}")).await;
        }
        until(TIMEOUT, "all wait", async || proxy.counter("waiters").await == FEW as u64).await?;
        proxy.command(&["RUNLOCK", "stale", &token]).await;
        for job in 0..FEW {
            driver.expect(&job.to_string(), &["held"]).await?;
            driver.expect(&job.to_string(), &["released"]).await?;
        }

        frozen.set_both(Fault::BlackHole);
        balancer.redirect(proxy.address());
        take_and_give(&mut driver, "stale:moved", "exclusive").await?;
        self.are_free("stale:moved").await?;

        hold().await;
        let before = frozen.bytes_read(Direction::ToServer);
        let is_misled = || frozen.bytes_read(Direction::ToServer) > before;
        driver.take("waiter", "stale", LONG, "exclusive", LONG).await;
        until(TIMEOUT, "it waits", async || is_misled() || proxy.counter("waiters").await == 1).await?;
        if is_misled() { Err("the wait has gone to the frozen proxy".to_owned()) } else { Ok(()) }
    }

    /// One try succeeds although its retry reaches the frozen proxy too, before the balancer drops that.
    pub(super) async fn frozen_behind_balancer(&self) -> Result<(), String> {
        let proxy = self.patient_proxy(self.primaries.addresses()).await;
        let frozen = Relay::start(proxy.address());
        let balancer = Relay::start(frozen.address());
        let mut driver = self.driver_at(&balancer);
        take_and_give(&mut driver, "frozen:first", "once").await?;

        frozen.set_both(Fault::BlackHole);
        let before = frozen.accepted();
        driver.take("try", "frozen", LONG, "once", LONG).await;
        until(TIMEOUT, "it retries", async || driver.log().contains("is retried") && frozen.accepted() > before)
            .await?;
        sleep(2 * ARRIVAL_GAP).await;

        balancer.redirect(proxy.address());
        frozen.cut();
        driver.expect("try", &["held"]).await
    }

    /// An address that lacks its password is reported while another works, and a final error names the cause of each.
    pub(super) async fn missing_password(&self) -> Result<(), String> {
        let options = ProxyOptions::new(self.primaries.addresses());
        let options = options.set("node_timeout_ms", 900).password("secret").await_ready();
        let proxy = Proxy::start(self.stage.built.join("redlock-proxy"), options).await;
        let [first, second] = [proxy.address(), proxy.address()].map(Relay::start);
        let start = |urls: &[String]| Driver::start(self.stage, self.command, &[("PROXIES", &urls.join(","))]);
        let with_password = |address: String| format!("redis://:secret@{address}");

        // An address that is down has refused nothing.
        let mut right =
            start(&[first.address(), format!("127.0.0.1:{}", free_port()), second.address()].map(with_password));
        take_and_give(&mut right, "password:right", "exclusive").await?;

        let mut wrong = start(&[with_password(first.address()), second.address()]);
        take_and_give(&mut wrong, "password:wrong", "exclusive").await?;
        let is_warning = |line: &str| line.contains(REFUSAL_WARNING) && line.contains(&second.address());
        until(TIMEOUT, "the address is reported", async || wrong.log().lines().any(is_warning)).await?;
        if right.log().contains(REFUSAL_WARNING) {
            return Err(format!("a right password is reported: {}", right.log()));
        }

        first.refuse();
        first.cut();
        wrong.take("last", "password:last", LONG, "once", LONG).await;
        let error = wrong.report("last").await?.to_lowercase();
        let names_both = error.contains(&first.address()) && error.contains(&second.address());
        if names_both && error.contains("authentication") { Ok(()) } else { Err(format!("the error is {error:?}")) }
    }
}

/// A proxy that refuses every lock immediately. A real one that is not optimized is too slow to be near.
struct Refuser {
    address: String,
    /// The commands that it has received and a proxy does not answer itself.
    relayed: Arc<Mutex<Vec<String>>>,
    _serving: JoinSet<()>,
}

impl Refuser {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("an address").to_string();
        let relayed = Arc::<Mutex<_>>::default();

        let mut serving = JoinSet::new();
        let recorded = Arc::clone(&relayed);
        serving.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(refuse(client, Arc::clone(&recorded)));
            }
        });
        Self { address, relayed, _serving: serving }
    }
}

async fn refuse(mut client: TcpStream, relayed: Arc<Mutex<Vec<String>>>) -> io::Result<()> {
    client.set_nodelay(true)?;
    let (requests, mut replies) = client.split();
    let mut lines = BufReader::new(requests).lines();
    while let Some(line) = lines.next_line().await? {
        if !line.starts_with('*') {
            continue;
        }

        let _length = lines.next_line().await?;
        let name = lines.next_line().await?.unwrap_or_default().to_uppercase();
        let reply = match name.as_str() {
            "RLOCK" => "*-1\r\n",
            "INFO" => "$0\r\n\r\n",
            _ => {
                relayed.lock().expect("it is not poisoned").push(name);
                "-ERR unknown command\r\n"
            }
        };
        replies.write_all(reply.as_bytes()).await?;
    }
    Ok(())
}
