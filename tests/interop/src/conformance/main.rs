//! Runs every holder through every scenario, against a rival: `make conformance`. See tests/conformance/README.md.

mod dawdler;
mod driver;
mod errand;
mod holder;
mod scenario;
mod site;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use futures_util::future::join_all;
use support::{Authority, Fleet, Kind, Proxy, ProxyOptions, Server, TIMEOUT, free_port};
use tokio::process::Command;
use tokio::sync::{Barrier, Mutex};

use driver::{DRIVERS, Driver, FORMER_DRIVERS};
use errand::ERRANDS;
use holder::{HOLDERS, Holder, shell};
use scenario::{SCENARIOS, Scenario};

/// What the scenarios share.
struct Stage {
    /// The packages are installed here, outside the checkout.
    folder: PathBuf,
    /// The directory of the built programs.
    built: PathBuf,
    holders: Vec<&'static Holder>,
    /// Holders start one scenario at a time, and the faults wait for all, so that no start delays a renewal.
    starting: Mutex<()>,
    started: Barrier,
}

/// The processes of all scenarios together would leave two slow cores no time to start the last holders.
const SIDE_BY_SIDE: usize = 9;
const _: () = assert!((SCENARIOS.len() - 1).is_multiple_of(SIDE_BY_SIDE), "each group fills the barrier");

#[tokio::main]
async fn main() -> ExitCode {
    let only: Vec<String> = std::env::args().skip(1).collect();
    let folder = tempfile::tempdir().expect("a temporary folder");
    let stage = Stage {
        folder: folder.path().to_owned(),
        built: std::env::current_exe().expect("a path").with_file_name(""),
        holders: HOLDERS.iter().filter(|it| only.is_empty() || only.iter().any(|name| name == it.name)).collect(),
        starting: Mutex::default(),
        started: Barrier::new(SIDE_BY_SIDE),
    };
    assert!(!stage.holders.is_empty(), "the holders are {:?}", HOLDERS.map(|holder| holder.name));
    assert!(
        shell(&stage, r#""$HERE/prepare" ."#).status().await.expect("it starts").success(),
        "the set-up has failed"
    );
    let packages = test_packages(&stage);
    // For 660 waiters, an unoptimized proxy needs a tenth of a core, which the other scenarios' processes do not leave.
    let [crowded @ Scenario::ManyWaiters, others @ ..] = SCENARIOS else { unreachable!("it is the first") };
    let (first, ()) = tokio::join!(Box::pin(crowded.run(&stage)), packages);
    let mut rows = vec![first];
    for group in others.chunks(SIDE_BY_SIDE) {
        rows.extend(join_all(group.iter().map(|scenario| Box::pin(scenario.run(&stage)))).await);
    }
    rows.extend(run_errands(&stage).await);
    let names: Vec<&str> = stage.holders.iter().map(|holder| holder.name).collect();
    println!("| | {} |\n|---|{}", names.join(" | "), "---|".repeat(names.len()));
    let titles = SCENARIOS.iter().map(|it| format!("{it:?}")).chain(ERRANDS.iter().map(|it| format!("{it:?}")));
    for (title, row) in titles.zip(&rows) {
        let cells: Vec<&str> = row.iter().map(|cell| *cell.as_ref().unwrap_or(&"FAILED")).collect();
        println!("| {title} | {} |", cells.join(" | "));
    }
    let failures: Vec<&String> = rows.iter().flatten().filter_map(|cell| cell.as_ref().err()).collect();
    for failure in &failures {
        println!("FAILED {failure}");
    }
    test_former_packages(&stage).await;
    test_java(&stage).await;
    test_programs(&stage).await;
    tokio::join!(test_guests(&stage), test_fixtures(&stage));
    ExitCode::from(u8::from(!failures.is_empty()))
}

/// Returns a row for each errand, with a cell for each holder.
async fn run_errands(stage: &Stage) -> Vec<Vec<Result<&'static str, String>>> {
    let driver = |holder: &Holder| DRIVERS.iter().find(|(name, _)| *name == holder.name);
    let finished = Barrier::new(stage.holders.iter().filter_map(|holder| driver(holder)).count());
    let column = async |holder: &&Holder| match driver(holder) {
        Some((_, command)) => Box::pin(errand::run(stage, command, &finished)).await,
        None => vec![Ok("-"); ERRANDS.len()],
    };
    let columns = join_all(stage.holders.iter().map(column)).await;
    (0..ERRANDS.len()).map(|row| columns.iter().map(|column| column[row].clone()).collect()).collect()
}

/// Runs the packages' own tests against this build of the proxy.
async fn test_packages(stage: &Stage) {
    let program = &stage.built.join("redlock-proxy");
    let commands = [r#""$HERE/.venv/bin/python" -m unittest test_client"#, "node --test test.mjs", "./test-go"];
    run_beside(stage, program, &commands).await;
}

/// Runs the previous release's packages against this build of the proxy.
async fn test_former_packages(stage: &Stage) {
    assert_succeeds(shell(stage, r#""$HERE/prepare-former" ."#)).await;
    let run = async |(name, command)| {
        let outcome = Box::pin(errand::run_former(stage, command)).await;
        outcome.unwrap_or_else(|what| panic!("the previous {name} package: {what}"));
    };
    join_all(FORMER_DRIVERS.map(run)).await;
}

/// Runs the Java package's tests with both versions of Spring Boot. Those of the Rust package are in tests/suite.
async fn test_java(stage: &Stage) {
    let run = async |command| {
        let fleet = Fleet::start(Kind::any(), 4).await;
        // A request that does not wait must not fail because another JVM is starting.
        let options = ProxyOptions::new(fleet.addresses().into_iter().take(3)).set("node_timeout_ms", 900);
        let proxy = Proxy::start(stage.built.join("redlock-proxy"), options.password("secret").await_ready()).await;
        run_test(stage, command, &format!("redis://:secret@{}", proxy.address()), &fleet[3]).await;
    };
    let commands = ["java @boot3 @junit -c ClientTest -c SpringTest", "java @boot4 @junit -c ClientTest -c SpringTest"];
    join_all(commands.map(&run)).await;
    tokio::join!(run("java @boot4 @junit -c ScaleTest"), test_java_name(stage));
}

/// The Java package finds the one live address of a name, with Lettuce 6 and 7, and checks the certificate for the name.
async fn test_java_name(stage: &Stage) {
    let (fleet, authority, port) = (Fleet::start(Kind::any(), 3).await, Authority::new(), free_port());
    let own = authority.issue("proxy", &["localhost"]);
    let listen = format!("rediss://127.0.0.2:{port}/?cert_file={}&key_file={}", own.cert_file, own.key_file);
    let options = ProxyOptions::new(fleet.addresses()).argument("--listen").argument(listen).await_ready();
    let _proxy = Proxy::start(stage.built.join("redlock-proxy"), options).await;
    let hosts = "127.0.0.1 localhost\n127.0.0.2 localhost\n127.0.0.3 localhost\n";
    std::fs::write(stage.folder.join("hosts"), hosts).expect("a file");

    let (url, trusted) = (format!("rediss://localhost:{port}"), authority.ca_file());
    for boot in ["boot3", "boot4"] {
        let command = format!("java @{boot} -Djdk.net.hosts.file=hosts Driver");
        let mut driver = Driver::start(stage, &command, &[("PROXIES", &url), ("SSL_CERT_FILE", &trusted)]);
        driver.take(boot, boot, TIMEOUT, "exclusive", TIMEOUT).await;
        driver.expect(boot, &["held"]).await.expect("it reaches the live address");
    }
}

/// Runs the packages inside real servers, and the READMEs as they are printed.
async fn test_programs(stage: &Stage) {
    let commands =
        [r#""$HERE/.venv/bin/python" "$HERE/programs/main.py""#, r#""$HERE/.venv/bin/python" "$HERE/readmes.py""#];
    run_beside(stage, &stage.built.join("redlock-proxy"), &commands).await;
}

/// Runs the packages in applications that have their own Redis client, which trusts another CA.
async fn test_guests(stage: &Stage) {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let mut options = ProxyOptions::new(fleet.addresses().into_iter().take(3)).set("upstream", fleet[3].address());
    let authorities = ["PROXY", "SERVER"].map(|name| (name, Authority::named(name)));
    let mut variables = String::new();
    for (name, authority) in &authorities {
        let (own, url) = (authority.issue("own", &["127.0.0.1"]), format!("rediss://127.0.0.1:{}", free_port()));
        let listen = format!("{url}/?cert_file={}&key_file={}", own.cert_file, own.key_file);
        options = options.argument("--listen").argument(listen);
        variables = format!("{variables} {name}={url} {name}_CA='{}'", authority.ca_file());
    }
    let _proxy = Proxy::start(stage.built.join("redlock-proxy"), options.await_ready()).await;

    for command in [r#""$HERE/.venv/bin/python" guest.py"#, "node guest.mjs", "./guest-go"] {
        assert_succeeds(shell(stage, &format!("env {variables} {command}"))).await;
    }
}

/// Runs the tests of docs/clients.md, which start their own proxies.
async fn test_fixtures(stage: &Stage) {
    let commands =
        [r#""$HERE/.venv/bin/python" -m pytest test_report.py"#, "node --test report.test.mjs", "./report-go"];
    let run = |command| assert_succeeds(shell(stage, &format!(r#"env PATH="$BUILT:$PATH" {command}"#)));
    join_all(commands.map(run)).await;
}

/// Runs `commands` side by side, against one proxy.
async fn run_beside(stage: &Stage, program: &Path, commands: &[&str]) {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let options = ProxyOptions::new(fleet.addresses().into_iter().take(3)).set("limits.waiters_per_key", 20);
    let proxy = Proxy::start(program, options.await_ready()).await;
    let url = format!("redis://{}", proxy.address());
    join_all(commands.iter().map(|command| run_test(stage, command, &url, &fleet[3]))).await;
}

/// Runs `command` with `proxies` in `PROXIES`, and an ordinary server in `SERVER`.
async fn run_test(stage: &Stage, command: &str, proxies: &str, server: &Server) {
    let mut test = shell(stage, command);
    test.env("PROXIES", proxies).env("SERVER", format!("redis://{}", server.address()));
    assert_succeeds(test).await;
}

async fn assert_succeeds(mut test: Command) {
    let output = test.output().await.expect("it starts");
    assert!(
        output.status.success(),
        "{test:?}:\n{}",
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
    );
}
