//! Real Redisson, with its default timeouts, on adopted locks. Each version runs each scene on servers of its own. The
//! scenes mostly wait, so they all run at once.

pub(crate) mod spring_boot;

use std::process::Stdio;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use support::{Driver, Fleet, Kind, Proxy, Server, ServerOptions, Value};
use tempfile::NamedTempFile;
use tokio::sync::Mutex;
use tokio::time::sleep;

use crate::Failure;
use crate::programs::Program;
use crate::stage;

/// The folders in tests/interop/redisson.
const VERSIONS: [&str; 3] = ["3.17", "3.37", "4"];

/// The watchdog renews a lock this often, for three times as long.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);

type Outcome = Result<(), String>;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Scene {
    Ordinary,
    PausedMajority,
    DeadUpstream,
}

/// Runs every scene with every version, and returns the versions' names.
pub(crate) async fn check(program: &Program, patience: Duration) -> Result<String, Failure> {
    let (errors, starting) = (NamedTempFile::new().expect("a temporary file can be made"), Mutex::new(()));
    let play = async |(version, scene)| {
        // A crowd of starting JVMs would exceed Redisson's timeouts.
        let turn = starting.lock().await;
        let servers = Servers::start(scene).await;
        let ports = servers.proxies.each_ref().map(|proxy| proxy.port().to_string()).join(" ");
        let agent = start(program, &[("REDISSON", version), ("PORTS", &ports)], &errors, patience).await?;
        drop(turn);
        let mut stage = Stage { version, servers, agent };
        let outcome = match scene {
            Scene::Ordinary => stage.ordinary().await,
            Scene::PausedMajority => stage.paused_majority().await,
            Scene::DeadUpstream => stage.dead_upstream().await,
        };
        outcome.map(|()| stage.agent.title().to_owned()).map_err(|what| format!("{version}, {scene:?}: {what}"))
    };
    let scenes = [Scene::DeadUpstream, Scene::PausedMajority, Scene::Ordinary];
    let plays = scenes.into_iter().flat_map(|scene| VERSIONS.map(|version| play((version, scene))));
    let titles: Result<Vec<String>, String> = join_all(plays).await.into_iter().collect();
    titles.map(|titles| titles[..VERSIONS.len()].join(", ")).map_err(|what| failure(what, &errors))
}

pub(crate) async fn start(
    program: &Program,
    environment: &[(&str, &str)],
    errors: &NamedTempFile,
    patience: Duration,
) -> Result<Driver, String> {
    let environment: Vec<_> = environment.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
    let to_file = errors.as_file().try_clone().expect("a descriptor can be duplicated");
    Driver::start(&program.run, &environment, Stdio::from(to_file), patience).await
}

pub(crate) fn failure(what: String, errors: &NamedTempFile) -> Failure {
    let output = std::fs::read_to_string(errors.path()).unwrap_or_default();
    let without_stacks: Vec<&str> = output.lines().filter(|line| !line.starts_with('\t')).collect();
    Failure { what, output: without_stacks.join("\n") }
}

/// Three primaries, an upstream and two proxies that adopt `lock:*`. With shadows, `moving:*` is pending.
struct Servers {
    primaries: Fleet,
    upstream: Server,
    proxies: [Proxy; 2],
}

impl Servers {
    async fn start(scene: Scene) -> Self {
        let primaries = Fleet::start(Kind::any(), 3).await;
        let upstream = Server::start(Kind::any(), ServerOptions::default()).await;
        let options = stage::options(&primaries, &upstream.address());
        let options = options.set_all(&[("adopt", "lock:*"), ("adopt_overwrite", "false"), ("upstream_down", "auto")]);
        let options = if scene == Scene::DeadUpstream {
            options.set("adopt_shadows", false)
        } else {
            options.set("adopt_pending", "moving:*")
        };
        let proxies =
            [Proxy::start(stage::binary(), options.clone()).await, Proxy::start(stage::binary(), options).await];
        Self { primaries, upstream, proxies }
    }
}

struct Stage {
    version: &'static str,
    servers: Servers,
    agent: Driver,
}

impl Stage {
    /// Runs `steps`, each `order -> answer` and separated by semicolons, in which `LOCK` stands for `lock`. An answer
    /// that begins with `!` is part of an exception.
    async fn expect(&mut self, lock: &str, steps: &str) -> Outcome {
        for step in steps.replace("LOCK", lock).split(';') {
            let (order, expected) = step.trim().split_once(" -> ").expect("a step has an answer");
            let answer = self.agent.order(order).await?;
            let is_thrown = |part| answer.starts_with("threw") && answer.contains(part);
            if !expected.strip_prefix('!').map_or(answer == expected, is_thrown) {
                return Err(format!("{order}: {answer}, instead of {expected}"));
            }
        }
        Ok(())
    }

    async fn ordinary(&mut self) -> Outcome {
        let steps = "a1 lock LOCK -> done; a1 lock LOCK -> done; a1 count LOCK -> 2; a1 mine LOCK -> true; \
             b1 mine LOCK -> false; b1 locked LOCK -> true; b1 unlock LOCK -> !IllegalMonitorState; \
             a1 unlock LOCK -> done; a2 try LOCK -> false; b1 try LOCK -> false; a1 unlock LOCK -> done; \
             a1 unlock LOCK -> !IllegalMonitorState; b1 ttl LOCK -> -2; \
             a1 lease LOCK 0 1000 -> true; b1 lease LOCK 30000 30000 -> true; a1 force LOCK -> true; a1 force LOCK -> false";
        for lock in ["plain lock:a", "plain lock:{a}:1", "spin lock:s", "plain moving:a", "plain relayed:a"] {
            self.expect(lock, steps).await?;
        }

        let steps = "a1 lease LOCK 10000 30000 -> true; b1 try plain lock:m:2 -> false; b1 try LOCK -> false; \
             a1 unlock LOCK -> done; b1 try LOCK -> true; b1 unlock LOCK -> done";
        self.expect("multi lock:m", steps).await?;
        if self.version == "4" {
            let steps =
                "a1 lock LOCK -> done; a1 lock LOCK -> !Exception; b1 try LOCK -> false; a1 unlock LOCK -> done";
            self.expect("NonReentrant lock:n", steps).await?;
        }
        self.waiters().await?;
        self.refused_types().await?;
        let overwritten = self.servers.proxies[0].counter("adopted_overwritten").await;
        (overwritten == 0).then_some(()).ok_or("a re-entry was counted as an overwrite")?;
        self.lost_quorum().await
    }

    /// A waiter gets the lock long before its lease ends: after an unlock, and after `RBREAK`, which publishes nothing.
    async fn waiters(&mut self) -> Outcome {
        let wait = "a1 lease LOCK 0 59000 -> true; b1 lock LOCK & -> started; b1 result 1500 -> waiting";
        let woken = "b1 result 10000 -> done; b1 unlock LOCK -> done";
        self.expect("plain lock:w", &format!("{wait}; a1 unlock LOCK -> done; {woken}; {wait}")).await?;
        let proxy = &self.servers.proxies[0];
        let shown = proxy.command(&["RINSPECT", "lock:w"]).await;
        let holder = shown.items().iter().skip_while(|item| **item != Value::bulk("holder")).nth(1);
        let broken = proxy.command(&["RBREAK", "lock:w", &holder.ok_or(format!("RINSPECT: {shown:?}"))?.text()]).await;
        (broken == Value::Integer(1)).then_some(()).ok_or(format!("RBREAK: {broken:?}"))?;
        self.expect("plain lock:w", woken).await
    }

    async fn refused_types(&mut self) -> Outcome {
        let mut types = vec![
            ("fair", "getFairLock"),
            ("read", "RReadWriteLock"),
            ("write", "RReadWriteLock"),
            ("semaphore", "RSemaphore"),
            ("permits", "RSemaphore"),
            ("expirable", "RPermitExpirableSemaphore"),
            ("latch", "RCountDownLatch"),
        ];
        types.extend((self.version != "3.17").then_some(("Fenced", "RFencedLock")));
        if self.version == "4" {
            // The second reports any error as a re-entry.
            types.extend([("group", "group, values"), ("NonReentrantFair", "")]);
        }
        for (kind, name) in types {
            self.expect(&format!("{kind} lock:refused"), &format!("a1 lock LOCK -> !{name}; a1 try LOCK -> !{name}"))
                .await?;
            self.servers.proxies[0].wait_for_log(name).await;
        }
        for server in self.servers.primaries.iter().chain([&self.servers.upstream]) {
            let keys = server.command(&["KEYS", "*refused*"]).await;
            keys.items().is_empty().then_some(()).ok_or(format!("a refused type has written {keys:?}"))?;
        }
        Ok(())
    }

    /// An entry or an inner unlock fails while a majority pauses. Whatever Redisson resends, it counts at most once.
    async fn lost_quorum(&mut self) -> Outcome {
        for (call, lock, change) in [("lock", "plain lock:entry", 1), ("unlock", "plain lock:unlock", -1)] {
            self.expect(lock, "a1 lock LOCK -> done; a1 lock LOCK -> done").await?;
            self.servers.primaries.iter_mut().take(2).for_each(Server::pause);
            self.expect(lock, &format!("a1 {call} LOCK & -> started")).await?;
            // Longer than a count change may wait, and shorter than Redisson's timeout.
            sleep(Duration::from_millis(2_300)).await;
            self.servers.primaries.iter_mut().take(2).for_each(Server::resume);
            let result = self.agent.order("a1 result 60000").await?;
            sleep(Duration::from_secs(6)).await;
            let count = if result == "done" { 2 + change } else { 2 };
            let outcome = self.expect(lock, &format!("a1 count LOCK -> {count}")).await;
            outcome.map_err(|what| format!("{call} ended with {result}, then {what}"))?;
        }
        Ok(())
    }

    /// Two primaries pause for 9 s across a renewal. A minute later, the locks are still held. From 3.44 on, 150 locks
    /// take two calls of the watchdog, and half of them are on the upstream.
    async fn paused_majority(&mut self) -> Outcome {
        let count = if self.version == "4" { 150 } else { 4 };
        let locks: Vec<_> =
            (0..count).map(|number| format!("plain {}:{number}", ["lock", "relayed"][number % 2])).collect();

        // The watchdog's interval begins with the first lock, which a cold JVM takes seconds late.
        let mut began = None;
        for lock in &locks {
            self.expect(lock, "a1 lock LOCK -> done").await?;
            began.get_or_insert_with(Instant::now);
        }
        let elapsed = began.map_or(Duration::ZERO, |began| began.elapsed());
        sleep((2 * RENEWAL_INTERVAL).saturating_sub(elapsed + Duration::from_secs(3))).await;
        self.servers.primaries.iter_mut().take(2).for_each(Server::pause);
        sleep(Duration::from_secs(9)).await;
        self.servers.primaries.iter_mut().take(2).for_each(Server::resume);
        sleep(6 * RENEWAL_INTERVAL).await;
        let undecided = self.servers.proxies[0].counter("adopted_renewals_undecided").await;
        (undecided > 0).then_some(()).ok_or("the pause has met no renewal")?;
        for lock in &locks {
            self.expect(lock, "b1 try LOCK -> false; a1 unlock LOCK -> done").await?;
        }
        Ok(())
    }

    /// Without shadows, a lock outlives a primary, and the upstream by 90 s.
    async fn dead_upstream(&mut self) -> Outcome {
        let lock = "plain lock:kept";
        self.expect(lock, "a1 lock LOCK -> done; a1 lock LOCK -> done; a1 unlock LOCK -> done").await?;
        self.servers.upstream.kill();
        self.servers.primaries[0].kill();
        sleep(9 * RENEWAL_INTERVAL).await;
        self.expect(lock, "a1 count LOCK -> 1; b1 try LOCK -> false; a1 unlock LOCK -> done; b1 try LOCK -> true").await
    }
}
