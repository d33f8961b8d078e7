//! The client packages, through the drivers of the conformance test (tests/conformance/README.md).

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::programs::release_example;

const CONFORMANCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/conformance");

/// How the languages print a vacant election.
const NO_LEADER: [&str; 5] = ["None", "null", " <nil>", "none", "Ok(None)"];

/// Each package's name, and the command that starts its driver.
pub const DRIVERS: [(&str, &str); 5] = [
    ("Python", r#""$CONFORMANCE/.venv/bin/python" driver.py"#),
    ("Node", "node driver.mjs"),
    ("Go", "./driver-go"),
    ("Java", "java @boot3 Driver"),
    ("Rust", r#""$RUST_DRIVER""#),
];

/// The installed packages.
pub struct Packages {
    folder: TempDir,
    rust_driver: PathBuf,
}

/// A running driver. It exits when this is dropped.
pub struct Driver {
    process: Child,
    reports: BufReader<ChildStdout>,
    jobs: usize,
}

impl Packages {
    /// Builds and installs them, which takes minutes.
    pub fn install() -> Self {
        let folder = TempDir::new().expect("a temporary folder can be made");
        let mut prepare = Command::new(Path::new(CONFORMANCE).join("prepare"));
        let status = prepare.arg(folder.path()).stdout(std::io::stderr()).status();
        assert!(status.expect("it starts").success(), "the packages cannot be installed");
        Self { folder, rust_driver: release_example("driver") }
    }

    /// Starts one of the [`DRIVERS`], for the proxy at `address`.
    pub fn start(&self, command: &str, address: &str) -> Driver {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("exec {command}")]).current_dir(self.folder.path());
        shell
            .env("CONFORMANCE", CONFORMANCE)
            .env("RUST_DRIVER", &self.rust_driver)
            .env("PROXIES", format!("redis://{address}"));

        let mut process = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("sh starts");
        let reports = BufReader::new(process.stdout.take().expect("it is piped"));
        Driver { process, reports, jobs: 0 }
    }
}

impl Driver {
    /// Keeps `clients` jobs running for `span`, and returns how many have ended.
    ///
    /// In the driver's command `order`, `JOB` stands for the job's name, and `%` for its client's number.
    pub fn repeat(&mut self, order: &str, clients: usize, span: Duration) -> usize {
        let began = Instant::now();
        let first = self.jobs;
        (0..clients).for_each(|client| self.begin(order, client));

        let mut running = clients;
        while running > 0 {
            let mut line = String::new();
            self.reports.read_line(&mut line).expect("UTF-8");
            assert!(!line.is_empty(), "the driver has exited");
            let (job, report) = line.trim_end().split_once(' ').unwrap_or((line.trim_end(), ""));
            let has_ended = report == "released" || NO_LEADER.contains(&report);
            match report {
                "held" => self.say(&format!("give {job}")),
                _ if has_ended && began.elapsed() >= span => running -= 1,
                _ if has_ended => {
                    let client = job.split('-').next().and_then(|client| client.parse().ok());
                    self.begin(order, client.expect("a job of ours"));
                }
                _ => panic!("`{order}` has failed: {line}"),
            }
        }
        self.jobs - first
    }

    fn begin(&mut self, order: &str, client: usize) {
        self.jobs += 1;
        self.say(&order.replace("JOB", &format!("{client}-{}", self.jobs)).replace('%', &client.to_string()));
    }

    fn say(&mut self, line: &str) {
        let input = self.process.stdin.as_mut().expect("it is piped");
        input.write_all(format!("{line}\n").as_bytes()).expect("the driver runs");
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
