//! Runs the driver of a third-party Redlock library: a program in the library's language that reads one command per
//! line (see tests/peers/README.md).

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{ChildStdin, ChildStdout};
use tokio::time::timeout;

use crate::process::{Footprint, Process, command};

/// A child process that runs a third-party Redlock library on commands from its stdin, and has reported `ready`. Unlike
/// the rest of this crate it returns errors instead of panicking, because a failure of the library is not a failure of
/// the caller.
#[derive(Debug)]
pub struct Driver {
    title: String,
    orders: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
    patience: Duration,
    process: Process,
}

impl Driver {
    /// Starts the program `run`, which wraps a third-party Redlock library, with the given environment variables and
    /// its stderr redirected to `errors`. `patience` is the timeout for each response, and also for startup, which
    /// includes installing the library.
    pub async fn start(
        run: &Path,
        environment: &[(String, String)],
        errors: Stdio,
        patience: Duration,
    ) -> Result<Self, String> {
        let mut command = command(run);
        command.envs(environment.iter().map(|(name, value)| (name, value)));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(errors);
        let process = Process::spawn(run.display().to_string(), command);
        let (orders, answers) = {
            let mut child = process.child();
            (child.stdin.take().expect("its input is piped"), child.stdout.take().expect("its output is piped"))
        };
        let orders = ChildStdin::from_std(orders).expect("a pipe can be awaited");
        let answers = ChildStdout::from_std(answers).expect("a pipe can be awaited");
        let answers = BufReader::new(answers).lines();
        let mut driver = Self { title: String::new(), orders, answers, patience, process };
        let greeting = driver.read().await?;
        let title =
            greeting.strip_prefix("ready ").ok_or(format!("says {greeting:?} instead of `ready NAME VERSION`"))?;
        title.clone_into(&mut driver.title);
        Ok(driver)
    }

    /// Returns the name and version of the Redlock library, as the child process that runs it reported them.
    pub fn title(&self) -> &str {
        &self.title
    }

    /// Writes one command line to the child process that runs the Redlock library, and returns its response line.
    pub async fn order(&mut self, order: &str) -> Result<String, String> {
        let sent = self.orders.write_all(format!("{order}\n").as_bytes()).await;
        sent.map_err(|error| format!("does not take `{order}`: {error}"))?;
        self.read().await.map_err(|error| format!("`{order}`: {error}"))
    }

    /// Returns the resource usage of the child process that runs the Redlock library, or `None` if it has exited.
    pub fn footprint(&self) -> Option<Footprint> {
        self.process.exit_status().is_none().then(|| self.process.footprint())
    }

    async fn read(&mut self) -> Result<String, String> {
        let line = timeout(self.patience, self.answers.next_line()).await;
        let line = line.map_err(|_| format!("has not answered for {:?}", self.patience))?;
        line.map_err(|error| error.to_string())?.ok_or("has ended".into())
    }
}
