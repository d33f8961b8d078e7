//! The client packages, through the drivers of the conformance test (tests/conformance/README.md).

use std::collections::HashMap;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::programs::release_example;

const CONFORMANCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/conformance");

/// How the languages print a vacant election.
const NO_LEADER: [&str; 5] = ["None", "null", " <nil>", "none", "Ok(None)"];

/// The end of the name of a job that resumes a lock.
const RESUMED: &str = "-resumed";

/// Each package's name, and the command that starts its driver.
pub const DRIVERS: [(&str, &str); 5] = [
    ("Python", r#""$CONFORMANCE/.venv/bin/python" driver.py"#),
    ("Node", "node driver.mjs"),
    ("Go", "./driver-go"),
    ("Java", "java @boot3 Driver"),
    ("Rust", "./driver-rust"),
];

/// The installed packages.
pub struct Packages {
    folder: PathBuf,
    _temporary: TempDir,
}

/// A command for a driver, in which `JOB` stands for the job's name, and `%` for its client's number.
#[derive(Debug, Clone)]
pub enum Order {
    /// A lock that this takes is released immediately.
    Plain(String),
    /// A `take` without a limit. Its lock is detached, and a second job resumes and releases it.
    Resumed(String),
}

/// A running driver. It exits when this is dropped.
pub struct Driver {
    process: Child,
    reports: BufReader<ChildStdout>,
    jobs: usize,
}

impl Packages {
    /// Builds and installs them, which takes minutes. They are kept in `folder`, if given, and reused if they are there.
    pub fn install(folder: Option<&Path>) -> Self {
        let temporary = TempDir::new().expect("a temporary folder can be made");
        let folder = folder.unwrap_or(temporary.path()).to_owned();

        // This is installed last, so it shows that the rest is complete.
        let rust_driver = folder.join("driver-rust");
        if !rust_driver.exists() {
            fs::create_dir_all(&folder).expect("the packages' folder can be made");
            let mut prepare = Command::new(Path::new(CONFORMANCE).join("prepare"));
            let status = prepare.arg(&folder).stdout(std::io::stderr()).status();
            assert!(status.expect("it starts").success(), "the packages cannot be installed in {}", folder.display());
            fs::copy(release_example("driver"), rust_driver).expect("the driver can be copied");
        }
        Self { folder, _temporary: temporary }
    }

    /// Starts one of the [`DRIVERS`], for the proxy at `address`.
    pub fn start(&self, command: &str, address: &str) -> Driver {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("exec {command}")]).current_dir(&self.folder);
        shell.env("CONFORMANCE", CONFORMANCE).env("PROXIES", format!("redis://{address}"));

        let mut process = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("sh starts");
        let reports = BufReader::new(process.stdout.take().expect("it is piped"));
        Driver { process, reports, jobs: 0 }
    }
}

impl Driver {
    /// Keeps `clients` jobs running for `span`, and returns how many have ended. A job and its resumption count as one.
    pub fn repeat(&mut self, order: &Order, clients: usize, span: Duration) -> usize {
        let (Order::Plain(command) | Order::Resumed(command)) = order;
        let began = Instant::now();
        let first = self.jobs;
        (0..clients).for_each(|client| self.begin(command, client));

        let mut running = clients;
        let mut detached = HashMap::new();
        while running > 0 {
            let (job, report) = self.next_report();
            let client = job.split('-').next().and_then(|client| client.parse().ok()).expect("a job of ours");
            let must_detach = matches!(order, Order::Resumed(_)) && !job.ends_with(RESUMED);
            let has_ended = report == "released" || NO_LEADER.contains(&report.as_str());

            match report.split(' ').collect::<Vec<_>>()[..] {
                ["held"] if must_detach => self.say(&format!("detach {job}")),
                ["held"] => self.say(&format!("give {job}")),
                ["detached", _owner, token] => _ = detached.insert(client, token.to_owned()),
                ["released"] if let Some(token) = detached.remove(&client) => {
                    let take = fill_in(command, &format!("{job}{RESUMED}"), client);
                    self.say(&format!("{take} 0 {token}"));
                }
                _ if has_ended && began.elapsed() >= span => running -= 1,
                _ if has_ended => self.begin(command, client),
                _ => panic!("`{command}` has failed: {job} {report}"),
            }
        }
        self.jobs - first
    }

    /// Returns a job's name and its report.
    fn next_report(&mut self) -> (String, String) {
        let mut line = String::new();
        self.reports.read_line(&mut line).expect("UTF-8");
        assert!(!line.is_empty(), "the driver has exited");

        let (job, report) = line.trim_end().split_once(' ').unwrap_or((line.trim_end(), ""));
        (job.to_owned(), report.to_owned())
    }

    fn begin(&mut self, command: &str, client: usize) {
        self.jobs += 1;
        self.say(&fill_in(command, &format!("{client}-{}", self.jobs), client));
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

fn fill_in(command: &str, job: &str, client: usize) -> String {
    command.replace("JOB", job).replace('%', &client.to_string())
}
