//! An application moves its locks in each way of docs/adopting.md, and back, with two proxies behind `HAProxy`.

use std::process::Stdio;
use std::time::Duration;

use support::{ByteClient, Driver, Fleet, Kind, Proxy, ProxyOptions, eventually, free_port};
use tempfile::NamedTempFile;
use tokio::process::{Child, Command};

use crate::Failure;
use crate::programs::Program;
use crate::redisson::{failure, start};
use crate::stage::{adopt, binary};

const PATTERNS: [&str; 2] = ["lock:*", "report:*"];

pub(crate) async fn check(program: &Program, patience: Duration) -> Result<String, Failure> {
    let errors = NamedTempFile::new().expect("a temporary file can be made");
    let outcome = async {
        let fleet = Fleet::start(Kind::any(), 4).await;
        let mut application = start(program, &[("PORT", &fleet[3].port().to_string())], &errors, patience).await?;
        follow_the_manual(&mut application, &fleet).await
    };
    outcome.await.map_err(|what| failure(what, &errors))
}

/// The fourth server is the upstream. The application answers each order once all its workers have made progress.
async fn follow_the_manual(application: &mut Driver, fleet: &Fleet) -> Result<String, String> {
    // Step 1.
    let options = ProxyOptions::new(&fleet.addresses()[..3]).set("upstream", fleet[3].address()).await_ready();
    let mut proxies = [Proxy::start(binary(), options.clone()).await, Proxy::start(binary(), options.clone()).await];
    let (port, _haproxy) = balance(&proxies).await;
    let balancer = format!("127.0.0.1:{port}");
    application.order(&format!("point 0 {}", proxies[0].port())).await?;

    // Step 2. The upstream already has the scripts, which only Dragonfly lists.
    let listed = adopt(&proxies[0].address(), &["list"]).await?;
    (Kind::any() == Kind::Dragonfly || listed.contains("NOSCRIPT")).then_some(()).ok_or(listed)?;
    application.order(&format!("reload {}", proxies[0].port())).await?;
    let listed = adopt(&proxies[0].address(), &["list"]).await?;
    let (_, settings) = listed.split_once("\n\n").ok_or(&listed)?;
    let suggested = settings.lines().filter_map(|line| Some(line.strip_prefix("  - ")?.trim_matches('"')));
    (suggested.eq(PATTERNS) && !settings.contains("\nmax_ttl_ms")).then_some(()).ok_or(&listed)?;

    // Steps 3 and 4.
    application.order(&format!("point 0 {port}")).await?;
    restart(&mut proxies, &options, settings, application).await?;
    application.order(&format!("point 1 {port}")).await?;

    // Steps 5 and 6.
    for pattern in PATTERNS {
        adopt(&balancer, &["switch", pattern, "--yes"]).await?;
        application.order("work").await?;
    }

    // Steps 7 and 8.
    restart(&mut proxies, &options, &settings.replace("adopt_pending", "adopt"), application).await?;
    for pattern in PATTERNS {
        adopt(&balancer, &["clear", pattern, "--yes"]).await?;
    }

    are_on_the_primaries(&proxies, application).await?;

    // And back.
    restart(&mut proxies, &options, settings, application).await?;
    restart(&mut proxies, &options, "{}", application).await?;

    // The short way: the clients first, and then the patterns.
    let adopting = settings.replace("adopt_pending", "adopt");
    restart(&mut proxies, &options, &adopting, application).await?;
    are_on_the_primaries(&proxies, application).await?;

    // The clients leave and return one by one, while the proxies have the patterns.
    for port in [fleet[3].port(), port] {
        for host in 0..2 {
            application.order(&format!("point {host} {port}")).await?;
            application.order("work").await?;
        }
    }
    are_on_the_primaries(&proxies, application).await?;
    Ok(format!("{} on {}", application.order("finish").await?, Kind::any()))
}

async fn are_on_the_primaries(proxies: &[Proxy; 2], application: &mut Driver) -> Result<(), String> {
    let count = async |name| proxies[0].counter(name).await + proxies[1].counter(name).await;
    application.order("work").await?;
    let before = [count("adopted_upstream_commands").await, count("rlock_granted").await];

    application.order("work").await?;
    let have_moved = count("adopted_upstream_commands").await == before[0] && count("rlock_granted").await > before[1];
    have_moved.then_some(()).ok_or("locks are left on the upstream".to_owned())
}

async fn restart(
    proxies: &mut [Proxy],
    options: &ProxyOptions,
    settings: &str,
    application: &mut Driver,
) -> Result<(), String> {
    let file = file_with(settings);
    for proxy in proxies {
        proxy.reconfigure(options.clone().argument("--config").argument(file.path().to_string_lossy()));
        proxy.upgrade(binary()).await;
        application.order("work").await?;
    }
    Ok(())
}

async fn balance([first, second]: &[Proxy; 2]) -> (u16, Child) {
    let port = free_port();
    let file = file_with(&format!(
        "global\n maxconn 100\nlisten locks\n bind 127.0.0.1:{port}\n timeout connect 5s\n timeout client 1m\n \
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
