//! A program that takes and releases locks with one package, as its input says. See tests/conformance/README.md.

use std::collections::HashMap;
use std::fs::{self, File};
use std::process::Stdio;
use std::time::Duration;

use support::TIMEOUT;
use tempfile::NamedTempFile;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout};
use tokio::time::timeout;

use crate::Stage;
use crate::holder::shell;

/// The name of each package, as that of its holder, and its driver.
pub(crate) const DRIVERS: [(&str, &str); 5] = [
    ("python", r#""$HERE/.venv/bin/python" driver.py"#),
    ("node", "node driver.mjs"),
    ("go", "env GORACE=halt_on_error=1 ./driver-go"),
    ("java", "java @boot3 Driver"),
    ("rust", r#""$BUILT/examples/driver""#),
];

/// The same with the previous release's packages. Its Rust package is tested through its `run`, in tests/suite.
pub(crate) const FORMER_DRIVERS: [(&str, &str); 4] = [
    ("python", r#""$HERE/.venv/bin/python" former/driver.py"#),
    ("node", "node former/driver.mjs"),
    ("go", "former/driver-go"),
    ("java", "java @former/boot3 Driver"),
];

pub(crate) struct Driver {
    _process: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
    log: NamedTempFile,
    /// Reports that were read while another was awaited, by job.
    early: HashMap<String, Vec<String>>,
}

impl Driver {
    pub(crate) fn start(stage: &Stage, command: &str, variables: &[(&str, &str)]) -> Self {
        let log = NamedTempFile::new_in(&stage.folder).expect("a file");
        let mut command = shell(stage, command);
        command.envs(variables.iter().copied()).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut process = command.stderr(File::create(log.path()).expect("a file")).spawn().expect("it starts");
        let (input, output) = (process.stdin.take().expect("a pipe"), process.stdout.take().expect("a pipe"));
        Self { _process: process, input, output: BufReader::new(output).lines(), log, early: HashMap::new() }
    }

    /// Starts a job that cancels its wait after `patience`, and holds the lock until it is told to `give` it back.
    pub(crate) async fn take(&mut self, job: &str, key: &str, ttl: Duration, mode: &str, patience: Duration) {
        self.say(&format!("take {job} {key} {} {mode} {}", ttl.as_millis(), patience.as_millis())).await;
    }

    /// Starts a job that takes up a lock with `token`.
    pub(crate) async fn resume(&mut self, job: &str, keys: &str, ttl: Duration, token: &str) {
        let token = token.replace('\n', "|");
        self.say(&format!("take {job} {keys} {} exclusive {} 0 {token}", ttl.as_millis(), TIMEOUT.as_millis())).await;
    }

    /// Detaches the job's lock, and waits until the job has left its block. Returns the lock's owner and its token.
    pub(crate) async fn detach(&mut self, job: &str) -> Result<(String, String), String> {
        self.say(&format!("detach {job}")).await;
        let report = self.report(job).await?;
        let ["detached", owner, token] = report.split(' ').collect::<Vec<_>>()[..] else {
            return Err(format!("{job}: {report:?} has no token"));
        };
        self.expect(job, &["released"]).await?;
        Ok((owner.to_owned(), token.replace('|', "\n")))
    }

    pub(crate) async fn say(&mut self, line: &str) {
        self.input.write_all(format!("{line}\n").as_bytes()).await.expect("the driver runs");
    }

    /// Tries to take a lock. Returns the report, or else the log of a driver that has not even started.
    pub(crate) async fn try_to_take(&mut self, job: &str) -> String {
        let _ = self.input.write_all(format!("take {job} {job} 30000 once 30000\n").as_bytes()).await;
        self.report(job).await.unwrap_or_else(|log| log)
    }

    /// Returns the job's next report.
    pub(crate) async fn report(&mut self, job: &str) -> Result<String, String> {
        while self.early.get(job).is_none_or(Vec::is_empty) {
            let Ok(Ok(Some(line))) = timeout(TIMEOUT, self.output.next_line()).await else {
                return Err(format!("no report of {job}\n{}", self.log()));
            };
            let (from, report) = line.split_once(' ').unwrap_or_default();
            self.early.entry(from.to_owned()).or_default().push(report.to_owned());
        }
        Ok(self.early.get_mut(job).expect("it was checked").remove(0))
    }

    /// Returns whether the job has made a report before the last one that was returned.
    pub(crate) fn has_report(&self, job: &str) -> bool {
        self.early.get(job).is_some_and(|reports| !reports.is_empty())
    }

    /// Fails unless the job's next report has one of `signs`.
    pub(crate) async fn expect(&mut self, job: &str, signs: &[&str]) -> Result<(), String> {
        let report = self.report(job).await?;
        let is_right = signs.iter().any(|sign| report.to_lowercase().contains(sign));
        if is_right { Ok(()) } else { Err(format!("{job}: {report:?} has none of {signs:?}\n{}", self.log())) }
    }

    /// Returns the number of its tasks, timers, goroutines or threads.
    pub(crate) async fn tasks(&mut self) -> Result<usize, String> {
        self.say("count tasks").await;
        self.report("tasks").await?.parse().map_err(|error| format!("{error}"))
    }

    /// Returns the remaining validity of the job's lock.
    pub(crate) async fn validity(&mut self, job: &str) -> Result<Duration, String> {
        self.say(&format!("validity {job}")).await;
        let report = self.report(job).await?;
        report.parse().map(Duration::from_millis).map_err(|_| format!("{job}: {report:?} is no validity"))
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.log.path()).expect("it is text")
    }
}
