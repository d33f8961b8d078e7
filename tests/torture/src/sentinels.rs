//! Failovers of the primaries by real sentinels, under the usual clients and checks.
//!
//! Every primary is a master with a replica, and three sentinels monitor all of them. One member fails over at a time,
//! and the next waits until it votes again, so no lock may be lost. The proxies reach the sentinels through relays,
//! which keep one proxy on the old master for a while in every other failover.

use std::fmt::Display;
use std::time::Duration;

use support::{Fault, Relay, Sentinel, Server, ServerOptions, Value};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::holders::{FEW_LOCKS, Holders};
use crate::plan::{Kind, PRIMARIES, PROXIES, PlannedFault};
use crate::record::Record;
use crate::rig::Rig;

const SENTINELS: usize = 3;
/// The timeout for each step of a failover. A sentinel that was stalled does nothing for 30 s (TILT mode).
const STEP: Duration = Duration::from_secs(90);
/// The interval at which the test polls the sentinels and proxies while it waits for a step of a failover.
const EVERY: Duration = Duration::from_millis(50);

/// The sentinels, and the replica of each primary.
#[derive(Debug)]
pub(crate) struct Sentinels {
    all: Vec<Sentinel>,
    replicas: Vec<Mutex<Server>>,
}

impl Sentinels {
    /// Starts a replica for each of the `masters`, and the sentinels.
    pub(crate) async fn start(masters: &mut [Server]) -> Self {
        let mut replicas = Vec::new();
        let arguments = ["--repl-diskless-sync-delay", "0"].map(str::to_owned).to_vec();
        for master in &mut *masters {
            let options = ServerOptions { arguments: arguments.clone(), ..ServerOptions::default() };
            let mut replica = Server::start(master.kind(), options).await;
            master.config_set("repl-diskless-sync-delay", "0").await;
            replica.replicate(master).await;
            replicas.push(Mutex::new(replica));
        }
        let mut all = Vec::new();
        for _ in 0..SENTINELS {
            let sentinel = Sentinel::start(&service(0), &masters[0], None).await;
            for (primary, master) in masters.iter().enumerate() {
                let (name, port) = (service(primary), master.port().to_string());
                if primary > 0 {
                    let monitor = ["SENTINEL", "MONITOR", &name, "127.0.0.1", &port, "2"];
                    assert_eq!(sentinel.command(&monitor).await, Value::ok());
                }
                let settings = ["quorum", "2", "down-after-milliseconds", "2000", "failover-timeout", "5000"];
                let set = [&["SENTINEL", "SET", &name], &settings[..]].concat();
                assert_eq!(sentinel.command(&set).await, Value::ok());
            }
            all.push(sentinel);
        }
        Self { all, replicas }
    }

    /// Starts a fault-injecting TCP relay in front of each sentinel, for use by one proxy.
    pub(crate) fn relays(&self, seed: u64) -> Vec<Relay> {
        self.all.iter().map(|sentinel| Relay::start_seeded(sentinel.address(), seed)).collect()
    }

    /// Returns the master's address if all sentinels agree on it, know each other, and see a synchronized replica.
    async fn stable_master(&self, primary: usize) -> Option<String> {
        let mut masters = Vec::new();
        for sentinel in &self.all {
            let master = sentinel.command(&["SENTINEL", "MASTER", &service(primary)]).await;
            let replicas = sentinel.command(&["SENTINEL", "REPLICAS", &service(primary)]).await;
            let has = |server: &Value, name, value: &str| server.field(name).is_some_and(|is| is.text() == value);
            let is_ready = |replica| has(replica, "flags", "slave") && has(replica, "master-link-status", "ok");
            let knows_others = has(&master, "num-other-sentinels", &(SENTINELS - 1).to_string());
            if !has(&master, "flags", "master") || !knows_others || !replicas.items().iter().any(is_ready) {
                return None;
            }
            masters.push(format!("{}:{}", master.field("ip")?.text(), master.field("port")?.text()));
        }
        masters.dedup();
        masters.pop().filter(|_| masters.is_empty())
    }

    /// Whether any sentinel reports `server` as the master.
    async fn report(&self, primary: usize, server: &Server) -> bool {
        for sentinel in &self.all {
            let address = sentinel.command(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", &service(primary)]).await;
            if address.items()[1].text() == server.port().to_string() {
                return true;
            }
        }
        false
    }
}

/// Returns the value of the `primaries` setting for a proxy that reaches the sentinels through these TCP relays.
pub(crate) fn primaries(relays: &[Relay]) -> String {
    let addresses: Vec<String> = relays.iter().map(Relay::address).collect();
    let entry = |primary| format!("{{sentinels: {addresses:?}, service: {}}}", service(primary));
    format!("[{}]", (0..PRIMARIES).map(entry).collect::<Vec<_>>().join(", "))
}

fn service(primary: usize) -> String {
    format!("locks-{primary}")
}

/// Performs the failovers one after the other, while session locks are held throughout.
pub(crate) async fn fail_over_all(rig: &Rig, record: &Record, sentinels: &Sentinels, failovers: Vec<PlannedFault>) {
    let holders = Holders::take(rig, record, FEW_LOCKS).await;
    let all = async {
        for fault in failovers {
            if let Err(violation) = fail_over(rig, record, sentinels, fault).await {
                return record.report_violation(format!("{violation}:\n{}", rig.describe_primaries().await));
            }
        }
    };
    all.await;
    holders.release_and_judge(record, "primaries failed over").await;
}

async fn fail_over(rig: &Rig, record: &Record, sentinels: &Sentinels, fault: PlannedFault) -> Result<(), String> {
    let primary = fault.primaries[0];
    let (mut master, mut replica) = (rig.servers[primary].lock().await, sentinels.replicas[primary].lock().await);
    let address = wait_for(async || sentinels.stable_master(primary).await, "the sentinels to agree").await?;
    if address != master.address() {
        // On a busy machine, the sentinels may have failed over by themselves.
        std::mem::swap(&mut *master, &mut *replica);
    }
    wait_for(async || rig.all_vote().await.then_some(()), "all primaries to vote").await?;

    let (index, began) = (record.fault_started(fault.clone()), Instant::now());
    let lagging = || fault.proxies.iter().flat_map(|proxy| &rig.relays[*proxy]);
    lagging().for_each(|relay| relay.set_both(Fault::Hold));
    match fault.kind {
        Kind::FailoverForced => {
            let (leader, name) =
                (&sentinels.all[usize::from(fault.detail.to_le_bytes()[0]) % SENTINELS], service(primary));
            let start = async || (leader.command(&["SENTINEL", "FAILOVER", &name]).await == Value::ok()).then_some(());
            wait_for(start, "a sentinel to start a failover").await?;
        }
        Kind::FailoverFrozen => master.pause(),
        Kind::FailoverKilled => master.kill(),
        other => unreachable!("{other:?} is not a failover"),
    }
    let promotion = wait_for(async || sentinels.report(primary, &replica).await.then_some(()), "a promotion").await;
    let promoted = Instant::now();
    let restore = async {
        sleep(fault.lasts).await;
        match fault.kind {
            Kind::FailoverFrozen => master.resume(),
            Kind::FailoverKilled => master.restart().await,
            _ => {}
        }
        // The lagging proxy now talks to an old master that accepts writes again.
        sleep(fault.lasts).await;
        lagging().for_each(Relay::heal);
    };
    let measure = async {
        let prompt = (0..PROXIES).filter(|proxy| !fault.proxies.contains(proxy));
        wait_for_votes(rig, prompt, primary, &replica, began).await.map(|()| promoted.elapsed())
    };
    let ((), took) = tokio::join!(restore, measure);
    let took = promotion.and(took)?;
    wait_for_votes(rig, 0..PROXIES, primary, &replica, began).await?;
    std::mem::swap(&mut *master, &mut *replica);
    record.fault_ended(index);
    let lag = if fault.proxies.is_empty() { "" } else { ", one proxy lagging" };
    let (name, port, took) = (fault.kind.name(), master.port(), took.as_millis());
    println!("  primary {primary} to port {port}, {name}{lag}: votes {took} ms after the promotion");
    Ok(())
}

/// Waits until each of `proxies` reports that `primary` is up at the address of `server`, and that it came up after
/// `began`.
async fn wait_for_votes(
    rig: &Rig,
    proxies: impl Iterator<Item = usize>,
    primary: usize,
    server: &Server,
    began: Instant,
) -> Result<(), String> {
    for proxy in proxies {
        let votes = async || {
            let elapsed = i64::try_from(began.elapsed().as_millis()).expect("minutes");
            let primaries = rig.proxies[proxy].lock().await.command(&["RPRIMARIES"]).await;
            let field = |name| primaries.items()[primary].field(name).expect("a documented field");
            let is_there = *field("current_address") == Value::bulk(server.address());
            (is_there && field("state").text() == "up" && field("since_ms").integer() < elapsed).then_some(())
        };
        wait_for(votes, format!("primary {primary} to vote for proxy {proxy} from {}", server.address())).await?;
    }
    Ok(())
}

/// Polls `check` until it returns a value.
async fn wait_for<T>(check: impl AsyncFn() -> Option<T>, what: impl Display) -> Result<T, String> {
    let deadline = Instant::now() + STEP;
    while Instant::now() < deadline {
        if let Some(value) = check().await {
            return Ok(value);
        }
        sleep(EVERY).await;
    }
    Err(format!("waited {STEP:?} for {what}"))
}
