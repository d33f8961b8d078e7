//! Two instances of a Spring Boot application increment a counter under Redisson's lock while they move from one
//! server to a quorum, and while a server fails.

use std::path::Path;
use std::time::{Duration, Instant};

use support::{Driver, Fault, Fleet, Kind, Proxy, Relay, Server, ServerOptions, eventually};
use tempfile::NamedTempFile;
use tokio::time::sleep;

use super::{Servers, failure, start};
use crate::programs::Program;
use crate::{Failure, stage};

/// How many increments an instance makes in each phase.
const INCREMENTS: u64 = 40;

/// How long the second instance gets to take the lock from the first after the failure.
const INTRUSION: Duration = Duration::from_secs(8);

/// Checks that no update is lost through the proxies, and that one server with a replica loses some.
pub(crate) async fn check(program: &Program, patience: Duration) -> Result<String, Failure> {
    let errors = NamedTempFile::new().expect("a temporary file can be made");
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let instances = async |ports: [u16; 2], name: &str| {
        let counter = folder.path().join(name);
        std::fs::write(&counter, "0").expect("the folder is writable");
        let launch = async |port: u16| {
            let environment = [("SPRING_DATA_REDIS_PORT", &*port.to_string()), ("COUNTER", &counter.to_string_lossy())];
            start(program, &environment, &errors, patience).await
        };
        let drivers = [launch(ports[0]).await?, launch(ports[1]).await?];
        Ok::<_, String>(Instances { drivers, ordered: 0, patience, counter: counter.into() })
    };
    let outcome = async {
        let upstream = Server::start(Kind::any(), ServerOptions::default()).await;
        let addresses = [(); 2].map(|()| Relay::start(upstream.address()));
        let mut proxied = instances(addresses.each_ref().map(Relay::port), "proxied").await?;
        let mut servers = move_to_a_quorum(&mut proxied, upstream, &addresses).await?;
        let lost = with_proxies(&mut proxied, &mut servers).await?;
        (lost == 0).then_some(()).ok_or(format!("{lost} updates were lost through the proxies"))?;
        let summary = format!("{}: none of {} updates lost", proxied.drivers[0].title(), proxied.ordered);
        drop((proxied, servers));

        let mut fleet = Fleet::start(Kind::any(), 2).await;
        let address = Relay::start(fleet[0].address());
        let mut direct = instances([address.port(); 2], "direct").await?;
        let lost = with_a_replica(&mut direct, &mut fleet, &address).await?;
        (lost > 0).then_some(()).ok_or("the control has lost no update")?;
        Ok(format!("{summary}; with one server and a failover, {lost} of {}", direct.ordered))
    };
    outcome.await.map_err(|what| failure(what, &errors))
}

/// Follows the manual's steps. `addresses` stand for the names by which the instances know their server.
async fn move_to_a_quorum(
    instances: &mut Instances,
    upstream: Server,
    addresses: &[Relay; 2],
) -> Result<Servers, String> {
    let primaries = Fleet::start(Kind::any(), 3).await;
    let options = stage::options(&primaries, &upstream.address()).set("upstream_down", "ping");
    let start = |setting| Proxy::start(stage::binary(), options.clone().set(setting, "lock:*"));
    instances.expect(0, "lead", "true").await?;
    let pending = [start("adopt_pending").await, start("adopt_pending").await];
    instances.reconnect(addresses, &pending, 1).await?;

    // The switch needs the texts of Redisson's scripts, and the instances are idle while it would ask for them.
    if Kind::any() != Kind::Dragonfly {
        pending[0].command(&["SCRIPT", "FLUSH"]).await;
        instances.add(&[0, 1]).await?;
        instances.settle(instances.patience).await?;
    }

    instances.add(&[0, 1, 0, 1, 0, 1]).await?;
    stage::adopt(&pending[0].address(), &["switch", "lock:*", "--yes"]).await?;
    // The leader's watchdog goes on renewing its lock on the upstream.
    let expiry = async || upstream.command(&["PEXPIRETIME", "lock:leader"]).await.integer();
    let before = expiry().await;
    eventually(async || expiry().await > before, "a renewal").await;
    instances.expect(1, "lead", "false").await?;
    instances.drivers[0].order("resign").await?;
    instances.expect(1, "lead", "true").await?;

    let proxies = [start("adopt").await, start("adopt").await];
    instances.reconnect(addresses, &proxies, 0).await?;
    instances.drivers[1].order("resign").await?;
    for instance in 0..2 {
        instances.expect(instance, "failures", "0").await?;
    }
    Ok(Servers { primaries, upstream, proxies })
}

/// One primary is killed and restarted while the lock changes hands, and another while it is held.
async fn with_proxies(instances: &mut Instances, servers: &mut Servers) -> Result<u64, String> {
    instances.add(&[0, 1]).await?;
    servers.primaries[0].kill();
    servers.voters(2).await;
    instances.add(&[0, 1]).await?;
    servers.primaries[0].restart().await;
    instances.settle(instances.patience).await?;
    servers.voters(3).await;
    instances.hold_through(async || servers.primaries[1].restart().await).await
}

/// The server fails before its replica has the lock. `address` stands for the name that clients know it by.
async fn with_a_replica(instances: &mut Instances, fleet: &mut Fleet, address: &Relay) -> Result<u64, String> {
    let replication = Relay::start(fleet[0].address());
    fleet[1].command(&["REPLICAOF", "127.0.0.1", &replication.port().to_string()]).await;
    eventually(async || fleet[1].info("master_link_status").await.as_deref() == Some("up"), "replication").await;
    instances.add(&[0, 1]).await?;
    instances.settle(instances.patience).await?;
    for server in fleet.iter() {
        eventually(async || !server.exists("lock:counter").await, "the last unlock").await;
    }
    replication.set_both(Fault::BlackHole);
    let fail_over = async || {
        fleet[1].promote().await;
        address.redirect(fleet[1].address());
        fleet[0].kill();
    };
    instances.hold_through(fail_over).await
}

struct Instances {
    drivers: [Driver; 2],
    /// How many increments have been ordered.
    ordered: u64,
    counter: Box<Path>,
    patience: Duration,
}

impl Instances {
    async fn expect(&mut self, instance: usize, order: &str, expected: &str) -> Result<(), String> {
        let answer = self.drivers[instance].order(order).await?;
        (answer == expected)
            .then_some(())
            .ok_or(format!("instance {instance}, {order}: {answer}, instead of {expected}"))
    }

    /// Moves one instance after the other to its proxy, while the other works. The `follower` must never get to lead.
    async fn reconnect(&mut self, addresses: &[Relay; 2], proxies: &[Proxy; 2], follower: usize) -> Result<(), String> {
        for (instance, (address, proxy)) in addresses.iter().zip(proxies).enumerate() {
            self.settle(self.patience).await?;
            self.add(&[1 - instance]).await?;
            let (open, accepted) = (address.open(), address.accepted());
            address.redirect(proxy.address());
            address.reset();
            eventually(async || address.accepted() >= accepted + open / 2, "the instance to reconnect").await;
            self.add(&[0, 1]).await?;
            self.expect(follower, "lead", "false").await?;
        }
        self.settle(self.patience).await
    }

    async fn add(&mut self, instances: &[usize]) -> Result<(), String> {
        for &instance in instances {
            self.drivers[instance].order(&format!("add {INCREMENTS}")).await?;
            self.ordered += INCREMENTS;
        }
        Ok(())
    }

    /// Waits until the ordered increments are complete. Fails if that takes longer than `limit`.
    async fn settle(&mut self, limit: Duration) -> Result<(), String> {
        let began = Instant::now();
        loop {
            let mut done = 0;
            for driver in &mut self.drivers {
                done += driver.order("done").await?.parse::<u64>().map_err(|error| error.to_string())?;
            }
            if done == self.ordered {
                return Ok(());
            } else if began.elapsed() > limit {
                return Err(format!("only {done} of {} increments are complete", self.ordered));
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// The first instance is in the middle of an increment during `fault`, after which the second orders its own. Returns
    /// how many updates have been lost in all.
    async fn hold_through(&mut self, fault: impl AsyncFnOnce()) -> Result<u64, String> {
        self.drivers[0].order("begin").await?;
        fault().await;
        self.add(&[1]).await?;
        // These increments complete only if the lock has two holders.
        let _ = self.settle(INTRUSION).await;
        self.drivers[0].order("finish").await?;
        self.ordered += 1;
        self.settle(self.patience).await?;
        let counter = std::fs::read_to_string(&self.counter).map_err(|error| error.to_string())?;
        Ok(self.ordered - counter.parse::<u64>().map_err(|error| error.to_string())?)
    }
}
