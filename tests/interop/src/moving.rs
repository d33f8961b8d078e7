//! An application moves its locks as docs/adopting.md says, and back, with two proxies behind `HAProxy`.

use std::cell::Cell;
use std::process::Stdio;
use std::time::Duration;

use support::{ByteClient, Driver, Fleet, Kind, Proxy, ProxyOptions, Server, eventually, free_port};
use tempfile::NamedTempFile;
use tokio::process::{Child, Command};
use tokio::time::sleep;

use crate::Failure;
use crate::programs::Program;
use crate::redisson::{failure, start};
use crate::stage::{adopt_list, binary};

const PATTERNS: [&str; 2] = ["lock:*", "report:*"];
/// The default of `max_ttl_ms`.
const MAX_TTL: Duration = Duration::from_mins(1);

type Outcome = Result<(), String>;

/// Two hosts, whose workers compete for locks. One host is the leader, and keeps a lock of its own.
pub(crate) trait Application {
    /// Returns once the workers have made progress. Fails if the other host gets the leader's lock.
    async fn work(&mut self) -> Outcome;
    async fn point(&mut self, host: usize, port: u16) -> Outcome;
    /// The leader releases its lock, and the other host takes it.
    async fn change_leader(&mut self) -> Outcome;
}

/// The program in tests/interop/moving.
impl Application for Driver {
    async fn work(&mut self) -> Outcome {
        self.order("work").await.map(drop)
    }

    async fn point(&mut self, host: usize, port: u16) -> Outcome {
        self.order(&format!("point {host} {port}")).await.map(drop)
    }

    async fn change_leader(&mut self) -> Outcome {
        self.order("resign").await.map(drop)
    }
}

pub(crate) async fn check(program: &Program, patience: Duration) -> Result<String, Failure> {
    let errors = NamedTempFile::new().expect("a temporary file can be made");
    let outcome = async {
        let fleet = Fleet::start(Kind::any(), 4).await;
        let upstream = &fleet[3];
        let mut application = start(program, &[("PORT", &upstream.port().to_string())], &errors, patience).await?;
        let options = ProxyOptions::new(&fleet.addresses()[..3]).set("upstream", upstream.address()).await_ready();
        let mut operator = Operator::start(options, upstream).await;

        let pending = suggested_settings(&mut application, &operator.proxies[0]).await?;
        application.point(0, operator.balancer_port).await?;
        operator.adopt(&mut application, &pending).await?;
        operator.roll_back(&mut application, &pending).await?;
        Ok(format!("{} on {}", application.order("finish").await?, Kind::any()))
    };
    outcome.await.map_err(|what| failure(what, &errors))
}

async fn suggested_settings(application: &mut Driver, proxy: &Proxy) -> Result<String, String> {
    application.point(0, proxy.port()).await?;
    // The upstream already has the scripts, which only Dragonfly lists.
    let listed = adopt_list(proxy).await?;
    (Kind::any() == Kind::Dragonfly || listed.contains("NOSCRIPT")).then_some(()).ok_or(listed)?;

    application.order(&format!("reload {}", proxy.port())).await?;
    let listed = adopt_list(proxy).await?;
    let (_, settings) = listed.split_once("\n\n").ok_or(&listed)?;
    let suggested = settings.lines().filter_map(|line| Some(line.strip_prefix("  - ")?.trim_matches('"')));
    (suggested.eq(PATTERNS) && !settings.contains("\nmax_ttl_ms")).then_some(()).ok_or(&listed)?;
    Ok(settings.to_owned())
}

/// Follows the manual while an application works. `pending` is a configuration file with `adopt_pending`.
pub(crate) struct Operator<'a> {
    pub(crate) proxies: [Proxy; 2],
    options: ProxyOptions,
    upstream: &'a Server,
    balancer_port: u16,
    _balancer: Child,
}

impl<'a> Operator<'a> {
    pub(crate) async fn start(options: ProxyOptions, upstream: &'a Server) -> Self {
        let proxies = [Proxy::start(binary(), options.clone()).await, Proxy::start(binary(), options.clone()).await];
        let (balancer_port, balancer) = balance(&proxies).await;
        Self { proxies, options, upstream, balancer_port, _balancer: balancer }
    }

    pub(crate) async fn adopt(&mut self, application: &mut impl Application, pending: &str) -> Outcome {
        // Steps 2 and 3.
        self.restart(application, pending).await?;
        for host in 0..2 {
            application.point(host, self.balancer_port).await?;
        }
        application.work().await?;
        for proxy in &self.proxies {
            let listed = adopt_list(proxy).await?;
            let is_refused = |line: &str| PATTERNS.iter().any(|it| line.starts_with(it)) && line.contains(" no: ");
            (!listed.lines().any(is_refused)).then_some(()).ok_or(&listed)?;
        }

        // Step 4, after which one host bypasses the proxies for a while.
        let adopting = pending.replace("adopt_pending", "adopt");
        self.restart(application, &adopting).await?;
        for port in [self.upstream.port(), self.balancer_port] {
            application.point(1, port).await?;
            application.work().await?;
        }

        // Step 5, which must wait for the leader's lock.
        let listed = adopt_list(&self.proxies[0]).await?;
        listed.contains("is NOT safe yet").then_some(()).ok_or(listed)?;
        application.change_leader().await?;
        self.check_place(application).await?;
        let listed = adopt_list(&self.proxies[0]).await?;
        (listed.contains("is safe only if") && !listed.contains("NOT safe")).then_some(()).ok_or(listed)?;
        self.restart(application, &format!("{adopting}adopt_shadows: false\n")).await?;

        // The next leader's lock begins without a shadow.
        application.change_leader().await?;
        self.check_place(application).await
    }

    pub(crate) async fn roll_back(&mut self, application: &mut impl Application, pending: &str) -> Outcome {
        self.restart(application, &pending.replace("adopt_pending", "adopt")).await?;
        work_during(application, sleep(MAX_TTL)).await?;

        self.restart(application, "{}").await?;

        let listing = async || self.proxies[0].command(&["RLOCKS"]).await;
        (!listing().await.items().is_empty()).then_some(()).ok_or("the primaries have lost the leader's lock")?;
        application.change_leader().await?;
        let emptied = eventually(async || listing().await.items().is_empty(), "the primaries to have no lock");
        work_during(application, emptied).await?;
        for host in 0..2 {
            application.point(host, self.upstream.port()).await?;
        }
        application.work().await
    }

    /// Fails unless all locks are on the primaries.
    async fn check_place(&self, application: &mut impl Application) -> Outcome {
        let count = async |name| self.proxies[0].counter(name).await + self.proxies[1].counter(name).await;
        application.work().await?;
        let before = [count("adopted_upstream_commands").await, count("rlock_granted").await];

        application.work().await?;
        let have_moved =
            count("adopted_upstream_commands").await == before[0] && count("rlock_granted").await > before[1];
        have_moved.then_some(()).ok_or("locks are left on the upstream".to_owned())
    }

    async fn restart(&mut self, application: &mut impl Application, settings: &str) -> Outcome {
        let file = file_with(settings);
        for (index, proxy) in self.proxies.iter_mut().enumerate() {
            let refused = proxy.counter("adopted_refused").await;
            (refused == 0).then_some(()).ok_or_else(|| format!("adoption has refused commands:\n{}", proxy.log()))?;
            proxy.reconfigure(self.options.clone().argument("--config").argument(file.path().to_string_lossy()));
            let outcome = work_during(application, proxy.upgrade(binary())).await;
            outcome.map_err(|what| format!("{what}, as proxy {index} got:\n{settings}"))?;
        }
        Ok(())
    }
}

/// The application works before, during and after `step`.
async fn work_during(application: &mut impl Application, step: impl Future<Output = ()>) -> Outcome {
    application.work().await?;
    let is_done = Cell::new(false);
    let working = async {
        while !is_done.get() {
            application.work().await?;
        }
        application.work().await
    };
    let stepping = async {
        step.await;
        is_done.set(true);
        Ok(())
    };
    tokio::try_join!(working, stepping).map(drop)
}

async fn balance([first, second]: &[Proxy; 2]) -> (u16, Child) {
    let port = free_port();
    let file = file_with(&format!(
        "global\n maxconn 400\nlisten locks\n bind 127.0.0.1:{port}\n timeout connect 5s\n timeout client 1m\n \
         timeout server 1m\n balance roundrobin\n option redispatch 1\n server first {}\n server second {}\n",
        first.address(),
        second.address()
    ));
    let mut command = Command::new("haproxy");
    command.env("PATH", format!("{}:/usr/sbin", std::env::var("PATH").unwrap_or_default()));
    command.args(["-db", "-f"]).arg(file.path()).stdout(Stdio::null()).stderr(Stdio::null());
    let haproxy = command.kill_on_drop(true).spawn().expect("`make interop` installs haproxy");
    eventually(async || ByteClient::try_connect(format!("127.0.0.1:{port}")).await.is_ok(), "HAProxy to start").await;
    (port, haproxy)
}

fn file_with(text: &str) -> NamedTempFile {
    let file = NamedTempFile::new().expect("a temporary file can be made");
    std::fs::write(&file, text).expect("it is writable");
    file
}
