//! The oracle for "The next one may be restarted": generates sets of real servers, and takes the advice.
//!
//! A refusal must name a flaw of the set and its remedy, which is then applied. Once the restart is allowed, a machine
//! restarts under load. `REDLOCK_SEED` selects one set, and `REDLOCK_SEEDS` runs more.

use futures_util::{StreamExt as _, stream};
use support::{ByteClient, Feature, Fleet, Kind, Proxy, Server, ServerOptions, eventually};

use super::workload::Workload;
use super::{DAY, address_on_machine, on_machine, primaries};
use crate::common::texts::reason;
use crate::common::{
    Random, admin_address, from_environment, get, get_until, granted, patient, primary_field, start, voters,
};

/// A state of one primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Flaw {
    NoReplicas,
    Full,
    FailedSnapshot,
    Dead,
    SharesMachine,
    ForeignKey,
    Veto,
    InnerSet,
    Forbids(&'static str),
    NewPassword,
    HarmlessKey,
}

const FLAWS: [Flaw; 14] = [
    Flaw::NoReplicas,
    Flaw::Full,
    Flaw::FailedSnapshot,
    Flaw::Dead,
    Flaw::SharesMachine,
    Flaw::ForeignKey,
    Flaw::Veto,
    Flaw::InnerSet,
    Flaw::Forbids("scan"),
    Flaw::Forbids("pexpire"),
    Flaw::Forbids("eval"),
    Flaw::Forbids("client"),
    Flaw::NewPassword,
    Flaw::HarmlessKey,
];

impl Flaw {
    /// The commands that cause and that cure it.
    fn commands(self) -> [String; 2] {
        match self {
            Self::NoReplicas => ["CONFIG SET min-replicas-to-write 1", "CONFIG SET min-replicas-to-write 0"],
            Self::Full => ["CONFIG SET maxmemory 1", "CONFIG SET maxmemory 2gb"],
            Self::FailedSnapshot => ["BGSAVE", "CONFIG SET save "],
            Self::ForeignKey => ["SET cart apples EX 600", "DEL cart"],
            Self::Veto => ["SET redlock-proxy:no-refill off", "DEL redlock-proxy:no-refill"],
            Self::InnerSet => ["SET app:redlock-proxy:marker 1", "DEL app:redlock-proxy:marker"],
            Self::Forbids(command) => return ["-", "+"].map(|sign| format!("ACL SETUSER default {sign}{command}")),
            Self::NewPassword => ["ACL SETUSER default resetpass >secret", "ACL SETUSER default nopass"],
            Self::HarmlessKey => ["SET cart apples", "PING"],
            Self::Dead | Self::SharesMachine => ["PING"; 2],
        }
        .map(str::to_owned)
    }

    /// Whether a refusal has both the cause and the remedy.
    fn is_named_in(self, refusal: &str) -> bool {
        let words = match self {
            Self::NoReplicas => ["NOREPLICAS", "min-replicas-to-write"],
            Self::Full => [reason::OUT_OF_MEMORY, "maxmemory"],
            Self::FailedSnapshot => ["MISCONF", "disable persistence"],
            Self::Dead => ["(connection", "first repair"],
            Self::SharesMachine => ["are on 127.0.1.", "another machine"],
            Self::ForeignKey => [reason::UNPROVEN_KEY, "move other data"],
            Self::Veto => [reason::REFILL_VETOED, "delete redlock-proxy:no-refill"],
            Self::InnerSet => ["another set", "different databases"],
            Self::Forbids(command) => return refusal.contains("NOPERM") && refusal.contains(&format!("'{command}")),
            Self::NewPassword => [reason::NO_PASSWORD, "correct its entry"],
            Self::HarmlessKey => return false,
        };
        words.iter().all(|word| refusal.contains(word))
    }

    fn kind(self, kind: Kind) -> Kind {
        match self {
            Self::NoReplicas => kind.or_redis_for(Feature::MinReplicas),
            Self::FailedSnapshot => kind.or_redis_for(Feature::StopWritesOnError),
            Self::SharesMachine => kind.or_redis_for(Feature::SeveralAddresses),
            _ => kind,
        }
    }

    /// Returns a connection that can still cure it.
    async fn cause(self, server: &mut Server) -> ByteClient {
        let mut admin = server.connect().await;
        if self == Self::FailedSnapshot {
            server.config_set("save", "3600 1").await;
            let folder = admin.call(&["CONFIG", "GET", "dir"]).await.items()[1].text();
            std::fs::create_dir(format!("{folder}/dump.rdb")).expect("it is writable");
            self.send(0, &mut admin).await;
            eventually(async || server.info("rdb_last_bgsave_status").await.as_deref() == Some("err"), "an error")
                .await;
            std::fs::remove_dir(format!("{folder}/dump.rdb")).expect("it is empty");
        } else if self == Self::Dead {
            server.kill();
        } else {
            self.send(0, &mut admin).await;
        }
        admin
    }

    async fn send(self, index: usize, admin: &mut ByteClient) {
        let reply = admin.call(&self.commands()[index].split(' ').collect::<Vec<_>>()).await;
        assert!(!reply.is_error(), "{self:?}: {reply:?}");
    }
}

#[tokio::test]
async fn an_allowed_restart_is_harmless() {
    let all = 0..from_environment("REDLOCK_SEEDS").unwrap_or(2 * FLAWS.len() as u64);
    let seeds = from_environment("REDLOCK_SEED").map_or(all, |seed| seed..seed + 1);
    stream::iter(seeds).for_each_concurrent(3, |seed| Box::pin(take_advice(seed))).await;
}

async fn take_advice(seed: u64) {
    let mut random = Random::new(seed);
    // Each flaw comes alone in a set of three, and with a second one in a set of five.
    let mut flaws = vec![FLAWS[usize::try_from(seed / 2).expect("it is small") % FLAWS.len()]];
    flaws.extend((seed % 2 == 1).then(|| random.pick(&FLAWS)));
    let kind = flaws.iter().fold(random.pick(Kind::all()), |kind, flaw| flaw.kind(kind));
    let size = 2 * flaws.len() + 1;
    let machine = |index: usize| if flaws.get(index) == Some(&Flaw::SharesMachine) { size } else { index + 1 };
    let has_machines = flaws.contains(&Flaw::SharesMachine);
    let (mut servers, mut addresses) = (Vec::new(), Vec::new());
    for number in (0..size).map(machine) {
        let server =
            Server::start(kind, if has_machines { on_machine(number) } else { ServerOptions::default() }).await;
        addresses.push(if has_machines { address_on_machine(&server, number) } else { server.address() });
        servers.push(server);
    }
    let proxy = start(patient(addresses).set("max_ttl_ms", DAY)).await;
    let workload = Workload::start(std::slice::from_ref(&proxy), &[]).await;
    println!("seed {seed}: {flaws:?} on {kind}");

    let has_accepted = cure_until_allowed(&proxy, &mut servers, &flaws).await;
    // Restarting the only flawed primary would cure it.
    let victim = if size == 3 { 2 } else { random.below(size) };
    let victims = || (0..size).filter(|index| *index == victim || !has_accepted && machine(*index) == machine(victim));
    for index in victims() {
        servers[index].kill();
    }
    workload.is_served().await;
    for index in victims() {
        servers[index].restart().await;
    }
    for index in victims() {
        let votes = async || primary_field(&proxy, index, "state").await == "up";
        eventually(votes, format_args!("primary {index} of seed {seed} to vote again")).await;
    }
    workload.is_served().await;
    println!("seed {seed}: passed");
}

/// Causes the flaws, and cures those that `primaries` names. Returns whether a shared machine had to be accepted.
async fn cure_until_allowed(proxy: &Proxy, servers: &mut [Server], flaws: &[Flaw]) -> bool {
    let mut admins = Vec::new();
    for (flaw, server) in flaws.iter().zip(&mut *servers) {
        admins.push(Some(flaw.cause(server).await));
    }
    let mut options: &[&str] = &[];
    let is_allowed = async || {
        let Err(refusal) = primaries(proxy, options).await else { return true };
        let is_passing = ["wait until it does", "try again"].iter().any(|remedy| refusal.contains(remedy));
        assert!(is_passing || flaws.iter().any(|flaw| flaw.is_named_in(&refusal)), "{flaws:?}: {refusal}");
        for (index, flaw) in flaws.iter().enumerate().filter(|(_, flaw)| flaw.is_named_in(&refusal)) {
            match (flaw, admins[index].take()) {
                (_, None) => {}
                (Flaw::Dead, _) => servers[index].restart().await,
                (Flaw::SharesMachine, _) => options = &["--accept", "shared_host"],
                (_, Some(mut admin)) => flaw.send(1, &mut admin).await,
            }
        }
        false
    };
    eventually(is_allowed, format_args!("a restart to be allowed after {flaws:?}")).await;
    !options.is_empty()
}

#[tokio::test]
async fn an_idle_proxy_notices_refused_writes() {
    for flaw in [Flaw::NoReplicas, Flaw::Full, Flaw::FailedSnapshot] {
        let mut fleet = Fleet::start(flaw.kind(Kind::any()), 3).await;
        let proxy = start(patient(fleet.addresses()).set("admin.listen", "127.0.0.1:0")).await;
        let lock = granted(&proxy.command(&["RLOCK", "job", "60000"]).await);
        let admins = [flaw.cause(&mut fleet[0]).await, flaw.cause(&mut fleet[1]).await];
        let page = get_until(&admin_address(&proxy).await, "/ready", |page| page.status == 503).await;
        assert!(flaw.is_named_in(&page.body), "{page:?}");
        assert!(flaw.is_named_in(&proxy.wait_for_log("refuses writes").await));
        assert_eq!(proxy.command(&["RLOCKS"]).await.items().len(), 1);
        if flaw == Flaw::Full {
            assert!(proxy.command(&["REXTEND", "job", &lock.token, "60000"]).await.integer() > 0);
        }
        for mut admin in admins {
            flaw.send(1, &mut admin).await;
        }
        voters(&proxy, 3).await;
        assert_eq!(proxy.counter("quarantines").await, 0);
    }
}

#[tokio::test]
async fn the_log_the_page_and_the_metrics_show_what_the_command_says() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    Flaw::ForeignKey.cause(&mut fleet[2]).await;
    let proxy = start(patient(fleet.addresses()).set("admin.listen", "127.0.0.1:0")).await;
    let (admin, metric) = (admin_address(&proxy).await, "redlock_proxy_restart_obstacle{cause=\"no_refill\"} 1");
    get_until(&admin, "/metrics", |page| page.body.contains(metric)).await;
    let refusal = primaries(&proxy, &[]).await.expect_err("a refill would fail");
    let accepted = primaries(&proxy, &["--accept", "no_refill"]).await.expect("the operator insists");
    for text in [refusal, accepted, get(&admin, "/state").await.body, proxy.wait_for_log("do not restart").await] {
        assert!(
            Flaw::ForeignKey.is_named_in(&text) && text.contains("not vote for 6") && !text.contains("cart"),
            "{text}"
        );
    }
    assert!(proxy.wait_for_log("would prevent a refill").await.contains("cart"));

    fleet[2].del("cart").await;
    primaries(&proxy, &[]).await.expect("the key is gone");
    assert!(!get(&admin, "/metrics").await.body.contains(metric));
}

#[tokio::test]
async fn the_command_asks_an_older_proxy_during_an_upgrade() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = Proxy::start(crate::common::former(), patient(fleet.addresses())).await;
    voters(&proxy, 3).await;
    primaries(&proxy, &[]).await.expect("all vote");
    fleet[0].kill();
    voters(&proxy, 2).await;
    assert!(primaries(&proxy, &[]).await.expect_err("two vote").contains("2 of 3 vote"));
}
