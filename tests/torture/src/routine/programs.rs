//! Clients that are real programs: the packages and lock libraries, through the drivers of their own tests, and `run`.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use support::{Driver, TIMEOUT, unique_key};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

use super::claim::Claim;
use super::deployment::Deployment;
use super::journal::{Journal, Reply, Step};

/// The name of each library, its folder in `tests/interop/locks`, and how it reports a held lock.
pub(super) const LIBRARIES: [[&str; 3]; 2] =
    [["redis-py", "python/redis-py", "returned False"], ["redislock", "go/bsm-redislock", "not obtained"]];
/// For how long packages and `run` wait for a lock.
pub(super) const WAIT: Duration = Duration::from_secs(25);
/// A driver's first start installs its library.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(600);

/// Builds and installs the drivers, so that this takes none of the run's time.
pub(super) async fn build() {
    let mut go = Command::new("go");
    go.args(["build", "-buildvcs=false", "-o"]).arg(go_driver()).arg(path("tests/conformance/driver.go"));
    let status = go.current_dir(path("clients/go")).status().await.expect("`make torture` installs Go");
    assert!(status.success(), "the Go package does not build");

    let mut java = Command::new(path("scripts/java-classpath"));
    let status = java.arg(path("tests/conformance/java/boot4")).stdout(Stdio::null()).status().await;
    assert!(status.expect("the script exists").success(), "the Java package does not build");
    assert!(rust_driver().exists(), "the Rust package's driver is missing: run `cargo build --example driver`");

    for library in LIBRARIES {
        Library::start(library, support::free_port()).await;
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Language {
    Python,
    Node,
    Go,
    Java,
    Rust,
}

pub(super) struct Package(Piped);

impl Package {
    pub(super) async fn start(language: Language, proxies: &[String]) -> Self {
        let mut command = match language {
            Language::Python => {
                let mut python = Command::new("python3");
                python.arg("-B").arg(path("tests/conformance/driver.py")).env("PYTHONPATH", path("clients/python"));
                python
            }
            Language::Node => {
                // In the package's folder, its name resolves without an installation.
                let mut node = Command::new("node");
                node.args(["--input-type=module", "--eval", include_str!("../../../conformance/driver.mjs")]);
                node.current_dir(path("clients/node"));
                node
            }
            Language::Go => Command::new(go_driver()),
            Language::Java => {
                let mut java = Command::new("java");
                java.args(["@options", "-cp", "boot4/target/classes:boot4/target/lib/*", "Driver"]);
                java.current_dir(path("tests/conformance/java"));
                java
            }
            Language::Rust => Command::new(rust_driver()),
        };
        let urls: Vec<_> = proxies.iter().map(|address| format!("redis://{address}")).collect();
        let mut package = Self(Piped::start(command.env("PROXIES", urls.join(",")).stderr(Stdio::null())));

        // The interpreter's start must not count as a late reply.
        for order in [&format!("take job {} 10000 exclusive 25000", unique_key("first")), "give job"] {
            assert_eq!(package.order(order).await, Reply::Yes, "the {language:?} package does not work");
        }
        package
    }

    pub(super) async fn call(&mut self, step: Step, claim: &Claim) -> Reply {
        let Step::Take(wait) = step else { return self.order("give job").await };
        self.order(&format!("take job {} {} exclusive {}", claim.keys[0], claim.ttl.as_millis(), wait.as_millis()))
            .await
    }

    async fn order(&mut self, order: &str) -> Reply {
        let input = self.0.process.stdin.as_mut().expect("it is piped");
        input.write_all(format!("{order}\n").as_bytes()).await.expect("the driver runs");
        match self.0.line().await.as_deref() {
            Some("job held" | "job released") => Reply::Yes,
            other => Reply::Error(other.unwrap_or("the driver does not answer").to_owned()),
        }
    }
}

pub(super) struct Library {
    driver: Driver,
    refusal: &'static str,
}

impl Library {
    pub(super) async fn start([name, folder, refusal]: [&'static str; 3], port: u16) -> Self {
        let run = path(&format!("tests/interop/locks/{folder}/run"));
        let environment = [("PRIMARY_PORTS".to_owned(), port.to_string())];
        let driver = Driver::start(&run, &environment, Stdio::inherit(), INSTALL_TIMEOUT).await;
        Self { driver: driver.unwrap_or_else(|reason| panic!("{name} {reason}")), refusal }
    }

    pub(super) async fn call(&mut self, step: Step, claim: &Claim) -> Reply {
        let key = &claim.keys[0];
        let order = match step {
            Step::Take(_) | Step::TakeFree => format!("acquire {key} {}", claim.ttl.as_millis()),
            Step::Renew | Step::Revive => format!("extend {key} {}", claim.ttl.as_millis()),
            Step::Release | Step::ReleaseAgain => format!("release {key}"),
            Step::Reenter | Step::Leave | Step::Overdue | Step::Read => unreachable!("no library is sent {step:?}"),
        };
        match self.driver.order(&order).await.expect("the driver runs").trim() {
            "held" | "extended" | "released" => Reply::Yes,
            answer if answer.contains(self.refusal) => Reply::No,
            answer => Reply::Error(answer.to_owned()),
        }
    }
}

/// Starts `redlock-proxy run` for each hold. Its job ends with its input.
pub(super) struct Run {
    binary: PathBuf,
    /// `None` for `run --primary`.
    proxies: Option<Vec<String>>,
    journal: Arc<Journal>,
    job: Option<Piped>,
}

impl Run {
    pub(super) fn new(deployment: &Deployment<'_>, proxies: Option<Vec<String>>) -> Self {
        Self { binary: deployment.run.proxy.clone(), proxies, journal: Arc::clone(deployment.journal), job: None }
    }

    pub(super) async fn call(&mut self, step: Step, claim: &Claim) -> Reply {
        if let Step::Take(wait) = step {
            let job = self.job.insert(self.start(claim, wait));
            if job.line().await.is_some() {
                return Reply::Yes;
            }
        }

        let job = self.job.take().expect("a release follows a grant");
        match timeout(TIMEOUT, job.process.wait_with_output()).await {
            Ok(Ok(output)) if output.status.success() && step == Step::Release => Reply::Yes,
            Ok(Ok(output)) => Reply::Error(format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr))),
            _ => Reply::Error("`run` does not exit".to_owned()),
        }
    }

    fn start(&self, claim: &Claim, wait: Duration) -> Piped {
        let mut run = Command::new(&self.binary);
        run.arg("run").arg(format!("--ttl={}s", claim.ttl.as_secs())).arg(format!("--wait={}s", wait.as_secs()));
        match &self.proxies {
            Some(proxies) => run.env("REDLOCK_PROXY_URL", proxies.join(",")),
            None => run.args(&self.journal.entries().direct_arguments),
        };
        Piped::start(run.args([&claim.keys[0], "--", "sh", "-c", "echo held; exec cat"]).stderr(Stdio::piped()))
    }
}

struct Piped {
    process: Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl Piped {
    fn start(command: &mut Command) -> Self {
        let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn();
        let mut process = spawned.unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
        let output = BufReader::new(process.stdout.take().expect("it is piped")).lines();
        Self { process, output }
    }

    async fn line(&mut self) -> Option<String> {
        timeout(WAIT + TIMEOUT, self.output.next_line()).await.ok()?.ok()?
    }
}

fn path(in_repository: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(in_repository)
}

fn rust_driver() -> PathBuf {
    std::env::current_exe().expect("this program has a path").with_file_name("../debug/examples/driver")
}

fn go_driver() -> PathBuf {
    std::env::current_exe().expect("this program has a path").with_file_name("torture-go-driver")
}
