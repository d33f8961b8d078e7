//! Sends the same commands to simulated servers and to real ones, and compares what a proxy reads from the replies.

use redlock_locks::protocol::{Answer, info_field};
use support::{ByteClient, Cluster, Kind, Random, Sentinel, Server, ServerOptions, eventually};

use super::resp::Command;
use super::scripts::answer;
use super::{Disk, Eviction, Product};
use crate::hosts::{A, FIRST_SENTINEL, Host, MEMBERS};
use crate::schedule::{Discovery, EVER, Event, How, Old, Setup};
use crate::world::{Connection, World};

/// The fields of `INFO` and `CLUSTER INFO` whose values must agree.
const EQUAL: &str = "role connected_slaves master_link_status aof_enabled cluster_enabled cache_mode thread_count \
    evicted_keys rdb_saves cmdstat_save cmdstat_bgsave sync_full saving cluster_state cluster_size";
/// Those that both must have, or neither.
const PRESENT: &str = "run_id master_replid master_host master_port valkey_version dragonfly_version uptime_in_seconds \
    maxmemory rdb_last_save_time last_success_save";
/// The words by which a proxy tells errors with the same code apart.
const PHRASES: [&str; 3] = ["unknown command", "syntax", "expire"];

const COMMANDS: &str = "SET a 1 NX PX 600000 GET; SET a 2 NX PX 600000; SET a 0 NX PX 0 GET; SET b 3 XX; SET b 4; GET a; \
    MGET a b; STRLEN a; PEXPIRE a 300000 GT; PEXPIRE a 900000; DEL a b; DELEX a IFEQ 1; DELIFEQ a 2; FLUSHALL; SCAN 0 MATCH a* COUNT 200; \
    EVAL 'return 0' 1 a; EVALSHA 0000000000000000000000000000000000000000 0; SCRIPT FLUSH; \
    SCRIPT EXISTS 0000000000000000000000000000000000000000; PUBLISH channel notice; \
    CLIENT SETNAME proxy; CLIENT KILL ID 99999; CLIENT LIST ID 99999; \
    ROLE; CLUSTER SLOTS; INFO; INFO all; INFO stats; INFO memory; \
    INFO replication; SAVE; CONFIG RESETSTAT; CONFIG GET *appendfsync*; CONFIG GET save*; CONFIG GET shutdown-on-sigterm; \
    CONFIG GET snapshot_cron; CONFIG GET dbfilename";

/// A simulated host, and a real one.
struct Pair {
    world: World,
    connection: usize,
    real: ByteClient,
}

impl Pair {
    async fn new(mut real: ByteClient, host: Host, change: impl FnOnce(&mut Setup)) -> Self {
        let info = real.call(&["INFO"]).await.text();
        let product = match ["thread_count", "valkey_version"].map(|field| info_field(info.as_bytes(), field)) {
            [Some(threads), _] => Product::Dragonfly(threads.parse().expect("a number")),
            [_, Some(_)] => Product::Valkey9,
            _ => Product::Redis7,
        };
        let mut setup = Setup { products: [product; MEMBERS], ..Setup::default() };
        change(&mut setup);
        let mut world = World::new(setup);
        let is_recent = info_field(info.as_bytes(), "run_id").is_some();
        world.servers.iter_mut().for_each(|server| server.is_recent = is_recent);
        Self { connection: world.open(Connection::to(host)), world, real }
    }

    async fn ask(&mut self, line: &str) -> [Answer; 2] {
        let command = Command::parse(line);
        [self.world.answer(self.connection, &command), answer(self.real.call(&command.words).await)]
    }

    /// A real sentinel needs a moment to learn of a change.
    async fn await_agreement(&mut self, line: &str) {
        let agrees = async || {
            let [simulated, real] = self.ask(line).await.map(|answer| essence(line, &answer));
            simulated == real
        };
        eventually(agrees, line).await;
    }

    /// The commands are separated by semicolons.
    async fn compare(&mut self, lines: &str) {
        for line in lines.split(';').map(str::trim) {
            let answers = self.ask(line).await;
            let [simulated, real] = answers.each_ref().map(|answer| essence(line, answer));
            assert_eq!(simulated, real, "{line} on {:?}: {answers:.200?}", self.world.setup.products[0]);
        }
    }
}

/// Returns what a proxy reads from the reply to a command.
fn essence(line: &str, answer: &Answer) -> String {
    let each = |all: &[Answer]| all.iter().map(|it| essence("", it)).collect::<Vec<_>>();
    match answer {
        Answer::Error(text) => {
            let text = String::from_utf8_lossy(text);
            format!("{:?} {:?}", text.split(' ').next(), PHRASES.map(|phrase| text.contains(phrase)))
        }
        Answer::Bulk(info) if line.contains("INFO") => {
            let value = |name| Some(format!("{name}:{} ", info_field(info, name)?.split(',').next()?));
            let present = PRESENT.split(' ').filter(|name| value(*name).is_some()).map(|name| format!("{name} "));
            let policy = value("maxmemory_policy").filter(|_| value("cache_mode").is_none());
            EQUAL.split(' ').filter_map(value).chain(policy).chain(present).collect()
        }
        Answer::Array(all) if line == "ROLE" => essence("", &all[0]),
        Answer::Array(all) if line.starts_with("CONFIG") => {
            let mut settings: Vec<_> = all.chunks(2).map(each).collect();
            settings.sort();
            format!("{settings:?}")
        }
        Answer::Array(all) if line.starts_with("SENTINEL") && all.len() > 2 => {
            let field = |name| all.chunks(2).map(each).find(|pair| pair[0] == name).map(|pair| pair[1].clone());
            let present = ["ip", "port", "num-other-sentinels"].map(|name| field(name).is_some());
            format!("{present:?} {:?}", ["flags", "config-epoch", "num-slaves"].map(field))
        }
        Answer::Array(all) if line.starts_with("SENTINEL") => all.iter().map(|it| essence(line, it) + " ").collect(),
        Answer::Bulk(_) | Answer::Status(_) if line.starts_with("SENTINEL") || line == "BGSAVE" => "text".to_owned(),
        Answer::Array(all) => format!("{:?}", each(all)),
        Answer::Bulk(text) | Answer::Status(text) => text.escape_ascii().to_string(),
        other => format!("{other:?}"),
    }
}

async fn start(kind: Kind, disk: Disk) -> (Server, Pair) {
    let arguments = match (kind, disk) {
        (Kind::Dragonfly, _) => "--dbfilename=dump",
        (_, Disk::Log) => "--appendfsync always --appendonly yes",
        _ => "--appendfsync always --shutdown-on-sigterm save",
    };
    let options =
        ServerOptions { arguments: arguments.split(' ').map(str::to_owned).collect(), ..ServerOptions::default() };
    let server = Server::start(kind, options).await;
    let pair = Pair::new(server.connect().await, 0, |it| it.disks.fill(disk)).await;
    (server, pair)
}

#[tokio::test]
async fn random_commands_are_answered_as_on_real_servers() {
    for &kind in Kind::all() {
        let ((_server, mut pair), mut random) = (start(kind, Disk::Shutdown).await, Random::new(1));
        let commands: Vec<_> = COMMANDS.split(';').collect();
        for _ in 0..400 {
            pair.compare(random.pick(&commands)).await;
        }
    }
}

#[tokio::test]
async fn restarts_and_failed_saves_are_as_on_real_servers() {
    for (kind, disk) in Kind::all().iter().flat_map(|kind| [(*kind, Disk::Shutdown), (*kind, Disk::Log)]) {
        let (mut server, mut pair) = start(kind, disk).await;
        let lives = [
            ("SET a 1", How::Clean),
            ("SET a 2; SAVE; SET a 3", How::Crash),
            ("CONFIG SET appendonly no; SET a 4", How::Clean),
        ];
        for (commands, how) in lives {
            pair.compare(commands).await;
            if how == How::Clean {
                server.shut_down().await;
            }
            server.restart().await;
            pair.real = server.connect().await;
            pair.world.apply(Event::Stop(A, how, EVER));
            pair.world.apply(Event::Start(A));
            pair.compare("GET a; INFO all").await;
        }
        if kind != Kind::Dragonfly {
            // Without its folder, a server cannot save.
            std::fs::remove_dir_all(server.folder()).expect("the folder is the server's own");
            pair.world.apply(Event::FillDisk(A, EVER));
            pair.compare("SAVE; SET a 5; INFO all; CONFIG SET save '5 1'; BGSAVE").await;
            eventually(
                async || server.info("rdb_last_bgsave_status").await.as_deref() == Some("err"),
                "the save has failed",
            )
            .await;
            pair.compare("SET a 6; GET a; CONFIG SET save ''; SET a 7").await;
        }
    }
}

#[tokio::test]
async fn a_full_memory_is_as_on_real_servers() {
    for kind in [Kind::Redis, Kind::Valkey] {
        let (mut server, mut pair) = start(kind, Disk::Shutdown).await;
        pair.compare("SET a 1 PX 600000; SET b 2; SET c 3").await;
        server.config_set("maxmemory", "1").await;
        for line in ["SET d 4", "PEXPIRE a 600000", "DEL c"] {
            pair.world.servers[0].store.is_full = true;
            let (command, simulated) = (Command::parse(line), pair.world.server(0));
            assert_eq!(
                essence(line, &simulated.execute(&command, 0)),
                essence(line, &answer(server.command(&command.words).await))
            );
        }
        for (policy, eviction) in [("volatile-lru", Eviction::Volatile), ("allkeys-lru", Eviction::AllKeys)] {
            pair.compare(&format!("CONFIG SET maxmemory-policy {policy}")).await;
            assert_eq!(pair.world.servers[0].config.eviction, eviction);
            (0..20).for_each(|_| pair.world.apply(Event::FillMemory(A, 0)));
            pair.compare("MGET a b; INFO stats; INFO memory").await;
        }
        pair.compare("CONFIG RESETSTAT; INFO stats").await;
    }
}

#[tokio::test]
async fn replicas_and_sentinels_answer_as_on_real_servers() {
    let monitored = |it: &mut Setup| it.discovery.fill(Discovery::Sentinel);
    let master = Server::start(Kind::Redis, ServerOptions::default()).await;
    let mut replica = Server::start(Kind::Redis, ServerOptions::default()).await;
    replica.replicate(&master).await;
    Pair::new(master.connect().await, 0, monitored).await.compare("ROLE; INFO replication; INFO stats").await;
    Pair::new(replica.connect().await, MEMBERS, monitored)
        .await
        .compare("ROLE; INFO replication; SET a 1; GET a")
        .await;

    let sentinel = Sentinel::start("a", &master, None).await;
    sentinel.knows_replicas(1).await;
    let mut pair = Pair::new(ByteClient::connect(&sentinel.address()).await, FIRST_SENTINEL, monitored).await;
    pair.compare("SENTINEL GET-MASTER-ADDR-BY-NAME a; SENTINEL CKQUORUM a; SENTINEL MASTER other").await;
    for line in ["SENTINEL MASTER a", "SENTINEL REPLICAS a"] {
        pair.await_agreement(line).await;
    }
    sentinel.fail_over().await;
    pair.world.apply(Event::Failover(A, Old::Follows));
    pair.await_agreement("SENTINEL MASTER a").await;
}

#[tokio::test]
async fn hash_slots_are_enforced_as_on_real_servers() {
    let one = Cluster::start(Kind::Redis, 1, 0).await;
    let mut pair =
        Pair::new(ByteClient::connect(&one.address(0)).await, 0, |it| it.discovery.fill(Discovery::OneShard)).await;
    pair.compare("CLUSTER INFO; INFO cluster; SET a 1; MGET a b; MGET {a}1 a; EVAL 'return 0' 2 a b").await;
    pair.compare("EVAL 'return {redis.call(\"get\", \"a\"), redis.call(\"get\", \"b\")}' 0").await;
    let across = pair.ask("EVAL 'return redis.call(\"del\", \"a\", \"b\")' 0").await;
    assert!(matches!(across, [Answer::Error(_), Answer::Error(_)]), "{across:?}");

    let (many, slot) = (Cluster::start(Kind::Redis, MEMBERS, 0).await, support::slot_of("{redlock:0}"));
    let owner = ByteClient::connect(&many.address(many.master_of(slot).await)).await;
    let mut pair = Pair::new(owner, 0, |it| it.discovery.fill(Discovery::Cluster)).await;
    pair.compare(&format!("CLUSTER INFO; SET {{redlock:0}}a 1; GET {{redlock:2}}a; CLUSTER GETKEYSINSLOT {slot} 10"))
        .await;
    for slots in pair.ask("CLUSTER SLOTS").await {
        let Answer::Array(ranges) = slots else { panic!("{slots:?}") };
        let topology =
            redlock_locks::net::cluster::Topology::parse(&Answer::Null, &ranges, &"a:1".parse().expect("an address"));
        assert!(topology.shards.len() == MEMBERS && (0..16_384).all(|slot| topology.owner(slot).is_some()));
    }
}
