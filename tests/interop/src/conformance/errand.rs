//! The scenarios for the packages alone: many locks, cancellations, releases, waits, and what errors say.

mod connections;
mod handover;
mod hold_limit;
mod interface;
mod long_locks;

use std::cell::Cell;
use std::time::{Duration, Instant, UNIX_EPOCH};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use support::{Authority, Direction, Fault, Fleet, Kind, Proxy, ProxyOptions, Relay, TIMEOUT, Value, free_port};
use tokio::sync::Barrier;
use tokio::time::sleep;

use crate::Stage;
use crate::driver::Driver;
use crate::site::restart_behind;

/// A lock that is left behind outlasts every wait of these scenarios.
const LONG: Duration = Duration::from_secs(600);
/// A lock is renewed several times within an errand, but outlasts a busy machine.
const SHORT: Duration = Duration::from_secs(6);
/// The packages ask for so long a `WAIT` at most.
const LONGEST_WAIT: Duration = Duration::from_secs(10);
/// Requests that arrive at almost the same time are served in any order.
const ARRIVAL_GAP: Duration = Duration::from_millis(250);
const RESTARTS: usize = 10;
/// After a refusal for lack of a quorum, a package replaces each shared connection at most this often.
const TRIAL_PAUSE: Duration = Duration::from_secs(1);
/// How a refused connection reads in each language.
const REFUSED: [&str; 2] = ["refused", "connect call failed"];

#[derive(Debug, Clone, Copy)]
pub(crate) enum Errand {
    ManyLocks,
    BusyKey,
    Cancellations,
    CancelledWait,
    ReleaseDuringRestart,
    OrderAfterRestarts,
    SlowVotes,
    RestartsBehindBalancer,
    CutOffBehindBalancer,
    CutOffFollower,
    LossNews,
    PatientTry,
    Observation,
    AddressForms,
    HangingConnections,
    StaleSpares,
    FrozenBehindBalancer,
    MissingPassword,
    MonthLong,
    CutRenewals,
    Handover,
    HandoverRenewals,
    HandoverOutage,
    HandoverToCommands,
    HoldLimit,
    Causes,
    NearBurst,
}

pub(crate) const ERRANDS: [Errand; 27] = [
    Errand::ManyLocks,
    Errand::BusyKey,
    Errand::Cancellations,
    Errand::CancelledWait,
    Errand::ReleaseDuringRestart,
    Errand::OrderAfterRestarts,
    Errand::SlowVotes,
    Errand::RestartsBehindBalancer,
    Errand::CutOffBehindBalancer,
    Errand::CutOffFollower,
    Errand::LossNews,
    Errand::PatientTry,
    Errand::Observation,
    Errand::AddressForms,
    Errand::HangingConnections,
    Errand::StaleSpares,
    Errand::FrozenBehindBalancer,
    Errand::MissingPassword,
    Errand::MonthLong,
    Errand::CutRenewals,
    Errand::Handover,
    Errand::HandoverRenewals,
    Errand::HandoverOutage,
    Errand::HandoverToCommands,
    Errand::HoldLimit,
    Errand::Causes,
    Errand::NearBurst,
];

struct Scene<'a> {
    stage: &'a Stage,
    command: &'a str,
    primaries: Fleet,
    proxy: Proxy,
    /// The relays to the proxy's plain port, and to that with TLS.
    front: Relay,
    secure: Relay,
    authority: Authority,
}

async fn scene<'a>(stage: &'a Stage, command: &'a str) -> Scene<'a> {
    let (primaries, authority, port) = (Fleet::start(Kind::any(), 3).await, Authority::new(), free_port());
    let own = authority.issue("proxy", &["127.0.0.1"]);
    let listen = format!("rediss://127.0.0.1:{port}/?cert_file={}&key_file={}", own.cert_file, own.key_file);
    let options = ProxyOptions::new(primaries.addresses());
    let options = options.argument("--listen").argument(listen).await_ready();
    let proxy = Proxy::start(stage.built.join("redlock-proxy"), options).await;
    let (front, secure) = (Relay::start(proxy.address()), Relay::start(format!("127.0.0.1:{port}")));
    Scene { stage, command, primaries, proxy, front, secure, authority }
}

/// Runs the errands that a package of the previous release must pass until it is upgraded too.
pub(crate) async fn run_former(stage: &Stage, command: &str) -> Result<(), String> {
    let mut scene = scene(stage, command).await;
    scene.busy_key().await?;
    scene.release_during_restart().await?;
    scene.loss_news().await?;
    scene.observation().await
}

/// Runs the errands with one package's driver, and returns their cells in the order of [`ERRANDS`].
///
/// `finished` counts all packages.
pub(crate) async fn run(stage: &Stage, command: &str, finished: &Barrier) -> Vec<Result<&'static str, String>> {
    let mut scene = scene(stage, command).await;
    let mut outcomes = vec![
        scene.many_locks().await,
        scene.busy_key().await,
        scene.cancellations().await,
        scene.cancelled_wait().await,
        scene.release_during_restart().await,
    ];
    // These have their own proxies, and mostly wait.
    let (order, (slow_votes, follower), (restarts, cut_off)) = tokio::join!(
        scene.order_after_restarts(),
        async { (scene.slow_votes().await, scene.cut_off_follower().await) },
        async { (scene.restarts_behind_balancer().await, scene.cut_off_behind_balancer().await) }
    );
    // Starting further drivers takes CPU time, which the errands above must not lack.
    let ((news, one_try, observation), forms) = tokio::join!(
        async { (scene.loss_news().await, scene.patient_try().await, scene.observation().await) },
        scene.address_forms()
    );
    outcomes.extend([order, slow_votes, restarts, cut_off, follower, news, one_try, observation, forms]);
    let ((hanging, spares), (frozen, password), (month, cut)) = tokio::join!(
        async { (scene.hanging_connections().await, scene.stale_spares().await) },
        async { (scene.frozen_behind_balancer().await, scene.missing_password().await) },
        async { (scene.month_long().await, scene.cut_renewals().await) }
    );
    outcomes.extend([hanging, spares, frozen, password, month, cut]);
    outcomes.extend(Box::pin(scene.handovers_and_limit()).await);
    outcomes.push(scene.causes().await);

    // Replies are fast only while no other errand takes the CPU.
    drop(scene);
    finished.wait().await;
    let _alone = stage.starting.lock().await;
    outcomes.push(connections::near_burst(stage, command).await);

    let cell = |(errand, outcome): (Errand, Result<(), String>)| {
        outcome.map(|()| "right").map_err(|what| format!("{errand:?}, {command}: {what}"))
    };
    ERRANDS.into_iter().zip(outcomes).map(cell).collect()
}

async fn until(limit: Duration, what: &str, mut holds: impl AsyncFnMut() -> bool) -> Result<(), String> {
    let began = Instant::now();
    while !holds().await {
        if began.elapsed() > limit {
            return Err(format!("it is not true that {what}"));
        }
        sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

/// Waits in the lock's queue until it is granted, and returns the token.
async fn take_as_rival(proxy: &Proxy, key: &str) -> Result<String, String> {
    let mut token = String::new();
    let is_granted = async || {
        let reply = proxy.command(&["RLOCK", key, &LONG.as_millis().to_string(), "WAIT", "5000"]).await;
        if let Value::Array(grant) = reply {
            token = grant[0].text();
        }
        !token.is_empty()
    };
    until(TIMEOUT, "a rival gets the lock", is_granted).await?;
    Ok(token)
}

/// Takes the lock with the name of the job, and releases it.
async fn take_and_give(driver: &mut Driver, job: &str, mode: &str) -> Result<(), String> {
    driver.take(job, job, LONG, mode, LONG).await;
    driver.expect(job, &["held"]).await?;
    driver.say(&format!("give {job}")).await;
    driver.expect(job, &["released"]).await
}

impl Scene<'_> {
    fn driver(&self) -> Driver {
        self.driver_at(&self.front)
    }

    fn driver_at(&self, relay: &Relay) -> Driver {
        Driver::start(self.stage, self.command, &[("PROXIES", &format!("redis://{}", relay.address()))])
    }

    fn driver_of(&self, proxy: &Proxy) -> Driver {
        Driver::start(self.stage, self.command, &[("PROXIES", &format!("redis://{}", proxy.address()))])
    }

    /// Starts a further proxy, which reaches the primaries at `addresses`. A busy machine does not cost it its quorum.
    async fn patient_proxy(&self, addresses: Vec<String>) -> Proxy {
        let options = ProxyOptions::new(addresses).set("node_timeout_ms", 900);
        Proxy::start(self.stage.built.join("redlock-proxy"), options.await_ready()).await
    }

    async fn are_free(&self, pattern: &str) -> Result<(), String> {
        let is_free = async || {
            let locks = self.proxy.command(&["RLOCKS", "MATCH", pattern]).await;
            !locks.is_error() && locks.items().is_empty()
        };
        until(TIMEOUT, "no lock is held", is_free).await
    }

    /// These errands mostly wait. Their proxy is patient, since the other packages' drivers start meanwhile.
    async fn handovers_and_limit(&self) -> [Result<(), String>; 5] {
        let proxy = &self.patient_proxy(self.primaries.addresses()).await;
        let ((kinds, outage, commands), renewals, limit) = tokio::join!(
            async {
                (self.handover(proxy).await, self.handover_outage(proxy).await, self.handover_to_commands(proxy).await)
            },
            self.handover_renewals(),
            self.hold_limit(proxy)
        );
        [kinds, renewals, outage, commands, limit]
    }

    /// Over TLS, 500 locks are taken at once, and outlive their ttl.
    async fn many_locks(&self) -> Result<(), String> {
        let (url, trusted) = (format!("rediss://{}", self.secure.address()), self.authority.ca_file());
        let variables = [("PROXIES", &*url), ("SSL_CERT_FILE", &trusted), ("NODE_EXTRA_CA_CERTS", &trusted)];
        let mut driver = Driver::start(self.stage, self.command, &variables);
        let (jobs, ttl): (Vec<_>, _) = ((0..500).map(|number| format!("many:{number}")).collect(), LONGEST_WAIT);
        for job in &jobs {
            driver.take(job, job, ttl, "exclusive", LONG).await;
        }
        for job in &jobs {
            driver.expect(job, &["held"]).await?;
        }
        sleep(ttl).await;
        for job in &jobs {
            driver.say(&format!("give {job}")).await;
        }
        for job in &jobs {
            driver.expect(job, &["released"]).await?;
        }
        match self.secure.accepted() {
            ..25 => self.are_free("many:*").await,
            count => Err(format!("{count} connections")),
        }
    }

    /// With distant primaries, readers of one key take, release and renew on separate connections, since one would run
    /// their commands in turn.
    async fn busy_key(&self) -> Result<(), String> {
        /// The request that tests a new connection is shorter, and each lock command is longer.
        const COMMAND_BYTES: u64 = 40;

        let links: Vec<_> = self.primaries.addresses().into_iter().map(Relay::start).collect();
        let proxy = self.patient_proxy(links.iter().map(Relay::address).collect()).await;
        let front = Relay::start(proxy.address());
        let mut driver = self.driver_at(&front);
        take_and_give(&mut driver, "busy:first", "exclusive").await?;
        for link in &links {
            link.set(Direction::ToClient, Fault::latency(Duration::from_millis(400)));
        }

        let jobs: Vec<_> = (0..12).map(|number| number.to_string()).collect();
        let sent = || front.connections().iter().map(|it| it.bytes_to_server).collect::<Vec<_>>();
        let are_separate = async |commands: &str, before: Vec<u64>| {
            let has_command = |(index, bytes): &(usize, u64)| bytes - before.get(*index).unwrap_or(&0) > COMMAND_BYTES;
            let active = || sent().into_iter().enumerate().filter(has_command).count();
            until(TIMEOUT, &format!("the {commands} are concurrent"), async || active() >= jobs.len() / 2).await
        };

        let before = sent();
        for job in &jobs {
            driver.take(job, "busy", LONG, "shared", LONG).await;
        }
        for job in &jobs {
            driver.expect(job, &["held"]).await?;
        }
        are_separate("takes", before).await?;

        let before = sent();
        for job in &jobs {
            driver.say(&format!("give {job}")).await;
        }
        for job in &jobs {
            driver.expect(job, &["released"]).await?;
        }
        are_separate("releases", before).await?;

        for job in &jobs {
            driver.take(job, "busy", LONGEST_WAIT, "shared", LONG).await;
        }
        for job in &jobs {
            driver.expect(job, &["held"]).await?;
        }
        are_separate("renewals", sent()).await
    }

    /// Jobs contend for a few locks, and give up at generated moments, while replies are on their way.
    async fn cancellations(&self) -> Result<(), String> {
        let seed = UNIX_EPOCH.elapsed().expect("it is after 1970").as_secs();
        let (mut random, mut driver) = (StdRng::seed_from_u64(seed), self.driver());
        driver.take("first", "cancel:first", LONG, "exclusive", LONG).await;
        driver.say("give first").await;
        driver.expect("first", &["held"]).await?;
        driver.expect("first", &["released"]).await?;
        let before = driver.tasks().await?;
        self.front.set(Direction::ToClient, Fault::latency(Duration::from_millis(40)));
        let jobs: Vec<_> = (0..200).map(|number| number.to_string()).collect();
        for job in &jobs {
            let mode = *["exclusive", "exclusive", "shared", "permits"].choose(&mut random).expect("there are some");
            let key = format!("cancel:{}:{}", mode == "permits", random.random_range(0..3));
            driver.take(job, &key, LONG, mode, Duration::from_millis(random.random_range(1..250))).await;
            driver.say(&format!("give {job}")).await;
            sleep(Duration::from_millis(random.random_range(0..40))).await;
        }
        let mut held = 0;
        for job in &jobs {
            held += usize::from(driver.report(job).await? == "held");
        }
        self.front.heal();
        let is_clean = async {
            until(TIMEOUT, "nobody waits", async || self.proxy.counter("waiters").await == 0).await?;
            // The connections that are kept for later have tasks too.
            until(TIMEOUT, "no task is left", async || driver.tasks().await.is_ok_and(|now| now <= before + 12))
                .await?;
            until(TIMEOUT, "few connections are left", async || self.front.open() <= 10).await?;
            self.are_free("cancel:*").await?;
            if (1..jobs.len()).contains(&held) { Ok(()) } else { Err(format!("{held} jobs were not cancelled")) }
        };
        is_clean.await.map_err(|what| format!("{what}, with the seed {seed}"))
    }

    /// A wait leaves the queue when it is cancelled, and not only when its `WAIT` has run out.
    async fn cancelled_wait(&self) -> Result<(), String> {
        let mut driver = self.driver();
        self.proxy.command(&["RLOCK", "taken", &LONG.as_millis().to_string()]).await.items();
        driver.take("waiter", "taken", LONG, "exclusive", LONG).await;
        until(TIMEOUT, "it waits", async || self.proxy.counter("waiters").await == 1).await?;
        driver.say("cancel waiter").await;
        driver.expect("waiter", &["failed"]).await?;
        until(LONGEST_WAIT / 2, "it has left the queue", async || self.proxy.counter("waiters").await == 0).await
    }

    async fn release_during_restart(&mut self) -> Result<(), String> {
        let mut driver = self.driver();
        driver.take("job", "restart", LONG, "exclusive", LONG).await;
        driver.expect("job", &["held"]).await?;
        self.proxy.kill();
        driver.say("give job").await;
        let released = driver.expect("job", &["released"]).await;
        self.proxy.restart().await;
        released?;
        self.are_free("restart").await
    }

    /// Waiters at two proxies keep their order while both restart in turn, and while their `WAIT`s run out. Some have
    /// both addresses, and some that of a balancer.
    async fn order_after_restarts(&self) -> Result<(), String> {
        let program = self.stage.built.join("redlock-proxy");
        let options = ProxyOptions::new(self.primaries.addresses()).await_ready();
        let mut proxies = [Proxy::start(&program, options.clone()).await, Proxy::start(&program, options).await];
        let balancer = Relay::start(proxies[0].address());
        let [first, second, either] =
            [proxies[0].address(), proxies[1].address(), balancer.address()].map(|it| format!("redis://{it}"));
        let mut drivers = [format!("{first},{second}"), either, format!("{second},{first}")]
            .map(|urls| Driver::start(self.stage, self.command, &[("PROXIES", &urls)]));
        let are_waiting = async |[one, other]: &[Proxy; 2], count: usize| {
            let all = async || one.counter("waiters").await + other.counter("waiters").await == count as u64;
            until(TIMEOUT, "all wait", all).await
        };
        let token = self.proxy.command(&["RLOCK", "order", &LONG.as_millis().to_string()]).await.items()[0].text();
        let modes = ["exclusive", "exclusive", "shared", "exclusive", "exclusive"];
        for (job, mode) in modes.iter().enumerate() {
            drivers[job % 3].take(&job.to_string(), "order", LONG, mode, LONG).await;
            are_waiting(&proxies, job + 1).await?;
            sleep(ARRIVAL_GAP).await;
        }
        for index in 0..proxies.len() {
            restart_behind(&balancer, &mut proxies, index, &program).await;
            are_waiting(&proxies, modes.len()).await?;
        }
        until(TIMEOUT, "a WAIT has run out", async || proxies[0].counter("wait_expired").await > 0).await?;
        are_waiting(&proxies, modes.len()).await?;
        self.proxy.command(&["RUNLOCK", "order", &token]).await;
        // A job that is served too early keeps the lock from the one that is expected.
        for job in 0..modes.len() {
            drivers[job % 3].expect(&job.to_string(), &["held"]).await?;
            drivers[job % 3].say(&format!("give {job}")).await;
        }
        Ok(())
    }

    /// The votes come too late for a request without `WAIT`, and long after the end of a reader's `WAIT`.
    async fn slow_votes(&self) -> Result<(), String> {
        let primaries = Fleet::start(Kind::any(), 3).await;
        let links: Vec<_> = primaries.addresses().into_iter().map(Relay::start).collect();
        let options = ProxyOptions::new(links.iter().map(Relay::address));
        let proxy = Proxy::start(self.stage.built.join("redlock-proxy"), options.await_ready()).await;
        let mut driver =
            Driver::start(self.stage, self.command, &[("PROXIES", &format!("redis://{}", proxy.address()))]);
        for link in &links {
            link.set(Direction::ToClient, Fault::latency(Duration::from_millis(3_500)));
        }
        for mode in ["exclusive", "shared"] {
            driver.take(mode, mode, LONG, mode, LONG).await;
        }
        driver.expect("exclusive", &["held"]).await?;
        driver.expect("shared", &["held"]).await
    }

    /// Through ten restarts of the proxies behind one address, no call fails, with or without a wait.
    async fn restarts_behind_balancer(&self) -> Result<(), String> {
        let program = self.stage.built.join("redlock-proxy");
        let addresses = self.primaries.addresses();
        let mut proxies = [self.patient_proxy(addresses.clone()).await, self.patient_proxy(addresses).await];
        let balancer = Relay::start(proxies[0].address());
        let mut driver = self.driver_at(&balancer);
        // A drain keeps the connection on which a lock was taken, and refuses its further requests.
        driver.take("kept", "rolling:kept", LONG, "exclusive", LONG).await;
        driver.expect("kept", &["held"]).await?;

        let restarts = Cell::new(0);
        let restart = async {
            while restarts.get() < RESTARTS {
                restart_behind(&balancer, &mut proxies, restarts.get() % 2, &program).await;
                restarts.set(restarts.get() + 1);
                sleep(ARRIVAL_GAP).await;
            }
        };
        let call = async {
            for number in (0..).take_while(|_| restarts.get() < RESTARTS) {
                let mode = if number % 3 == 2 { "exclusive" } else { "once" };
                take_and_give(&mut driver, &format!("rolling:{number}"), mode).await?;
                sleep(ARRIVAL_GAP / 5).await;
            }
            Ok::<_, String>(())
        };
        tokio::join!(restart, call).1?;

        driver.say("give kept").await;
        driver.expect("kept", &["released"]).await?;
        self.are_free("rolling:*").await
    }

    /// A client leaves a proxy that has no quorum, but only for one that works, and without a storm of connections.
    async fn cut_off_behind_balancer(&self) -> Result<(), String> {
        let primaries = Fleet::start(Kind::any(), 3).await;
        let links: Vec<_> = primaries.addresses().into_iter().map(Relay::start).collect();
        let named = |addresses: Vec<String>| {
            addresses
                .iter()
                .zip(["a", "b", "c"])
                .map(|(at, name)| format!("{{address: '{at}', name: {name}}}"))
                .collect()
        };
        let healthy = self.patient_proxy(named(primaries.addresses())).await;
        let failing = self.patient_proxy(named(links.iter().map(Relay::address).collect())).await;
        let cut_off = || {
            links.iter().for_each(Relay::refuse);
            links.iter().for_each(Relay::cut);
        };
        let balancer = Relay::start(failing.address());
        let mut driver = self.driver_at(&balancer);
        take_and_give(&mut driver, "first", "exclusive").await?;
        driver.take("kept", "kept", LONG, "exclusive", LONG).await;
        driver.expect("kept", &["held"]).await?;

        // Every new connection leads to the same proxy, as when the whole set is down.
        cut_off();
        let (began, before) = (Instant::now(), balancer.accepted());
        let jobs: Vec<_> = (0..40).map(|number| format!("refused:{number}")).collect();
        for job in &jobs {
            driver.take(job, job, LONG, "once", LONG).await;
            sleep(ARRIVAL_GAP / 10).await;
        }
        for job in &jobs {
            driver.expect(job, &["failed"]).await?;
        }
        // Go shares two connections where the others share one.
        let allowed = 2 * (2 + began.elapsed().as_millis() / TRIAL_PAUSE.as_millis());
        let opened = balancer.accepted() - before;
        if opened as u128 > allowed {
            return Err(format!("{opened} connections in {:?}", began.elapsed()));
        }

        // The quorum returns before the balancer's health check notices, so only the open connections work.
        balancer.refuse();
        sleep(TRIAL_PAUSE).await;
        driver.take("outage", "outage", LONG, "once", LONG).await;
        driver.expect("outage", &["failed"]).await?;
        links.iter().for_each(Relay::heal);
        until(TIMEOUT, "all vote again", async || failing.counter("primaries_voting").await == 3).await?;
        take_and_give(&mut driver, "returned", "exclusive").await?;

        cut_off();
        balancer.redirect(healthy.address());
        balancer.accept();
        sleep(TRIAL_PAUSE).await;
        driver.say("give kept").await;
        driver.expect("kept", &["released"]).await?;
        take_and_give(&mut driver, "moved", "once").await?;
        take_and_give(&mut driver, "kept", "exclusive").await?;
        // The connections to the failing proxy are closed. This command has the only one.
        until(TIMEOUT, "it has left", async || failing.counter("connected_clients").await <= 1).await
    }

    /// A client that only reads the leader leaves a proxy without a quorum too, with one address or with both.
    async fn cut_off_follower(&self) -> Result<(), String> {
        let links: Vec<_> = self.primaries.addresses().into_iter().map(Relay::start).collect();
        let failing = self.patient_proxy(links.iter().map(Relay::address).collect()).await;
        let balancer = Relay::start(failing.address());
        let both = format!("redis://{},redis://{}", failing.address(), self.proxy.address());
        let mut drivers = [self.driver_at(&balancer), Driver::start(self.stage, self.command, &[("PROXIES", &both)])];
        failing.command(&["RLOCK", "election", "600000", "OWNER", "alice#1", "WAIT", "10000"]).await.items();
        let mut see_leader = async || {
            for driver in &mut drivers {
                driver.say("leader follower election").await;
                driver.expect("follower", &["alice"]).await?;
            }
            Ok(())
        };
        see_leader().await?;

        links.iter().for_each(Relay::refuse);
        links.iter().for_each(Relay::cut);
        balancer.redirect(self.proxy.address());
        see_leader().await
    }

    /// A cancellation and a loss name the last error, and so does the log.
    async fn causes(&self) -> Result<(), String> {
        let closed = format!("redis://user:secret@127.0.0.1:{}", free_port());
        for (url, signs) in [(closed, &REFUSED[..]), (format!("rediss://{}", self.secure.address()), &["certificate"])]
        {
            let mut driver = Driver::start(self.stage, self.command, &[("PROXIES", &url)]);
            driver.take("job", "cause", LONG, "exclusive", LONG).await;
            let is_logged = |line: &str| line.contains("is retried") && signs.iter().any(|sign| line.contains(sign));
            until(TIMEOUT, "the retry is logged", async || driver.log().to_lowercase().lines().any(is_logged)).await?;
            driver.say("cancel job").await;
            driver.expect("job", signs).await?;
            assert!(!driver.log().contains("secret"), "{}", driver.log());
        }
        let mut driver =
            Driver::start(self.stage, self.command, &[("PROXIES", &format!("redis://{}", self.proxy.address()))]);
        driver.take("job", "cause", Duration::from_secs(3), "exclusive", LONG).await;
        driver.expect("job", &["held"]).await?;
        self.proxy.kill();
        driver.expect("job", &REFUSED).await
    }
}
