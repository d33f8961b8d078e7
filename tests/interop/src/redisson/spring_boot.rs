//! Two instances of a Spring Boot application increment a counter under Redisson's lock while they move from one
//! server to a quorum and back, and while a server fails.

use std::path::Path;
use std::time::{Duration, Instant};

use support::{Driver, Fault, Fleet, Kind, Proxy, Relay, Server, ServerOptions, eventually};
use tempfile::NamedTempFile;
use tokio::time::sleep;

use super::{failure, start};
use crate::moving::{Application, Operator};
use crate::programs::Program;
use crate::{Failure, stage};

const PENDING: &str = "adopt_pending: ['lock:*']\n";

/// How often a proxy restarts during the move and back.
const RESTARTS: u64 = 10;

/// How many increments an instance makes in each phase.
const INCREMENTS: u64 = 40;

/// How long the second instance gets to take the lock from the first after the failure.
const INTRUSION: Duration = Duration::from_secs(8);

/// Checks that no update is lost through the proxies, and that one server with a replica loses some.
pub(crate) async fn check(program: &Program, patience: Duration) -> Result<String, Failure> {
    let errors = NamedTempFile::new().expect("a temporary file can be made");
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let instances = async |server: &Server, name: &str| {
        let counter = folder.path().join(name);
        std::fs::write(&counter, "0").expect("the folder is writable");
        let launch = async |port: u16| {
            let environment = [("SPRING_DATA_REDIS_PORT", &*port.to_string()), ("COUNTER", &counter.to_string_lossy())];
            start(program, &environment, &errors, patience).await
        };
        let addresses = [(); 2].map(|()| Relay::start(server.address()));
        let drivers = [launch(addresses[0].port()).await?, launch(addresses[1].port()).await?];
        Ok::<_, String>(Instances { drivers, addresses, leader: 0, ordered: 0, patience, counter: counter.into() })
    };
    let outcome = async {
        let upstream = Server::start(Kind::any(), ServerOptions::default()).await;
        let mut proxied = instances(&upstream, "proxied").await?;
        proxied.expect(0, "lead", "true").await?;
        let mut primaries = Fleet::start(Kind::any(), 3).await;
        let options = stage::options(&primaries, &upstream.address()).set("upstream_down", "auto");
        let mut operator = Operator::start(options, &upstream).await;

        operator.adopt(&mut proxied, PENDING).await?;

        // Redisson loses a request that it writes to a closing connection, so only a proxy's restart may cause a timeout.
        let timeouts = proxied.timeouts().await?;
        fail_primaries(&mut proxied, &mut primaries, &operator.proxies).await?;
        (proxied.timeouts().await? == timeouts).then_some(()).ok_or("a call has timed out without a restart")?;

        operator.roll_back(&mut proxied, PENDING).await?;
        let lost = proxied.lost_updates().await?;
        (lost == 0).then_some(()).ok_or(format!("{lost} updates were lost through the proxies"))?;
        let timeouts = proxied.timeouts().await?;
        let (title, updates) = (proxied.drivers[0].title(), proxied.ordered);
        let summary = format!("{title}: none of {updates} updates lost, {timeouts} timeouts at restarts");
        (timeouts <= RESTARTS).then_some(()).ok_or(&summary)?;
        for instance in 0..2 {
            proxied.expect(instance, "failures", "0").await.map_err(|what| format!("{summary}, but {what}"))?;
        }
        drop((proxied, operator, primaries));

        let mut fleet = Fleet::start(Kind::any(), 2).await;
        let mut direct = instances(&fleet[0], "direct").await?;
        let lost = with_a_replica(&mut direct, &mut fleet).await?;
        (lost > 0).then_some(()).ok_or("the control has lost no update")?;
        Ok(format!("{summary}; with one server and a failover, {lost} of {}", direct.ordered))
    };
    outcome.await.map_err(|what| failure(what, &errors))
}

/// One primary is killed and restarted while the lock changes hands, and another while it is held.
async fn fail_primaries(instances: &mut Instances, primaries: &mut Fleet, proxies: &[Proxy; 2]) -> Result<(), String> {
    let voters = async |count| {
        for proxy in proxies {
            eventually(async || proxy.counter("primaries_voting").await == count, "the primaries to vote").await;
        }
    };
    instances.add(&[0, 1]).await?;
    primaries[0].kill();
    voters(2).await;
    instances.add(&[0, 1]).await?;
    primaries[0].restart().await;
    voters(3).await;
    instances.hold_through(async |_| primaries[1].restart().await).await?;
    voters(3).await;
    Ok(())
}

/// The server fails before its replica has the lock.
async fn with_a_replica(instances: &mut Instances, fleet: &mut Fleet) -> Result<u64, String> {
    let replication = Relay::start(fleet[0].address());
    fleet[1].command(&["REPLICAOF", "127.0.0.1", &replication.port().to_string()]).await;
    eventually(async || fleet[1].info("master_link_status").await.as_deref() == Some("up"), "replication").await;
    instances.add(&[0, 1]).await?;
    instances.settle(instances.patience).await?;
    for server in fleet.iter() {
        eventually(async || !server.exists("lock:counter").await, "the last unlock").await;
    }
    replication.set_both(Fault::BlackHole);
    let fail_over = async |addresses: &[Relay; 2]| {
        fleet[1].promote().await;
        for address in addresses {
            address.redirect(fleet[1].address());
        }
        fleet[0].kill();
    };
    instances.hold_through(fail_over).await?;
    instances.lost_updates().await
}

struct Instances {
    drivers: [Driver; 2],
    /// They stand for the names by which the instances know their server.
    addresses: [Relay; 2],
    leader: usize,
    /// How many increments have been ordered.
    ordered: u64,
    counter: Box<Path>,
    patience: Duration,
}

impl Application for Instances {
    /// Leaves increments queued, so that the load does not pause between calls.
    async fn work(&mut self) -> Result<(), String> {
        let earlier = self.ordered;
        self.add(&[0, 1]).await?;
        self.reach(earlier + INCREMENTS / 2, self.patience).await?;
        self.expect(1 - self.leader, "lead", "false").await
    }

    /// The instance is idle meanwhile, as in a restart, and the other works.
    async fn point(&mut self, host: usize, port: u16) -> Result<(), String> {
        self.settle(self.patience).await?;
        self.add(&[1 - host]).await?;
        let address = &self.addresses[host];
        let (open, accepted) = (address.open(), address.accepted());
        address.redirect(format!("127.0.0.1:{port}"));
        address.reset();
        eventually(async || address.accepted() >= accepted + open / 2, "the instance to reconnect").await;
        self.work().await
    }

    async fn change_leader(&mut self) -> Result<(), String> {
        self.drivers[self.leader].order("resign").await?;
        self.leader = 1 - self.leader;
        self.expect(self.leader, "lead", "true").await
    }
}

impl Instances {
    async fn expect(&mut self, instance: usize, order: &str, expected: &str) -> Result<(), String> {
        let answer = self.drivers[instance].order(order).await?;
        (answer == expected)
            .then_some(())
            .ok_or(format!("instance {instance}, {order}: {answer}, instead of {expected}"))
    }

    async fn timeouts(&mut self) -> Result<u64, String> {
        self.settle(self.patience).await?;
        self.total("timeouts").await
    }

    /// Returns the sum of both instances' answers to `order`.
    async fn total(&mut self, order: &str) -> Result<u64, String> {
        let mut total = 0;
        for driver in &mut self.drivers {
            total += driver.order(order).await?.parse::<u64>().map_err(|error| error.to_string())?;
        }
        Ok(total)
    }

    async fn add(&mut self, instances: &[usize]) -> Result<(), String> {
        for &instance in instances {
            self.drivers[instance].order(&format!("add {INCREMENTS}")).await?;
            self.ordered += INCREMENTS;
        }
        Ok(())
    }

    async fn settle(&mut self, limit: Duration) -> Result<(), String> {
        self.reach(self.ordered, limit).await
    }

    /// Waits until `goal` increments are complete. Fails if that takes longer than `limit`.
    async fn reach(&mut self, goal: u64, limit: Duration) -> Result<(), String> {
        let began = Instant::now();
        loop {
            let done = self.total("done").await?;
            if done >= goal {
                return Ok(());
            } else if began.elapsed() > limit {
                return Err(format!("only {done} of {goal} increments are complete"));
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// The first instance is in the middle of an increment during `fault`, after which the second orders its own.
    async fn hold_through(&mut self, fault: impl AsyncFnOnce(&[Relay; 2])) -> Result<(), String> {
        self.settle(self.patience).await?;
        self.drivers[0].order("begin").await?;
        fault(&self.addresses).await;
        self.add(&[1]).await?;
        // These increments complete only if the lock has two holders.
        let _ = self.settle(INTRUSION).await;
        self.drivers[0].order("finish").await?;
        self.ordered += 1;
        self.settle(self.patience).await
    }

    async fn lost_updates(&mut self) -> Result<u64, String> {
        self.settle(self.patience).await?;
        let counter = std::fs::read_to_string(&self.counter).map_err(|error| error.to_string())?;
        Ok(self.ordered - counter.parse::<u64>().map_err(|error| error.to_string())?)
    }
}
