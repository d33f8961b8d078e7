//! The programs that hold a lock, and the steps that they report.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::{Child, Command};

use crate::Stage;

/// What a holder can do. Each level includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    /// It checks its validity, but does not renew by itself.
    Checks,
    /// It renews through one proxy.
    Renews,
    /// It also waits for the lock, and uses a list of proxies.
    Complete,
}

pub(crate) struct Holder {
    pub(crate) name: &'static str,
    pub(crate) level: Level,
    command: &'static str,
}

const fn holder(name: &'static str, level: Level, command: &'static str) -> Holder {
    Holder { name, level, command }
}

pub(crate) const HOLDERS: [Holder; 11] = [
    holder(
        "run",
        Level::Complete,
        r#""$BUILT/redlock-proxy" run --via "$PROXIES" --ttl 15s --grace 1s --wait 1h "$KEY" -- "$HERE/job""#,
    ),
    holder("python", Level::Complete, r#""$HERE/.venv/bin/python" holder.py"#),
    holder("asyncio", Level::Complete, r#""$HERE/.venv/bin/python" holder.py asyncio"#),
    holder("node", Level::Complete, "node holder.mjs"),
    holder("go", Level::Complete, "./holder-go"),
    holder("java", Level::Complete, "java @boot4 Holder"),
    holder("rust", Level::Complete, r#""$BUILT/examples/holder""#),
    holder("ruby", Level::Renews, r#"ruby "$HERE/holder.rb""#),
    holder("shell", Level::Renews, r#"env LOCK_TTL=15 "$HERE/../../examples/shell/with-lock" "$KEY" "$HERE/job""#),
    holder("c", Level::Checks, "./holder-c"),
    holder("php", Level::Checks, r#"php "$HERE/holder.php""#),
];

pub(crate) fn shell(stage: &Stage, line: &str) -> Command {
    let mut command = Command::new("bash");
    command
        .arg("-c")
        .arg(format!("exec setpriv --pdeathsig TERM {line}"))
        .current_dir(&stage.folder)
        .stdin(Stdio::null());
    command.env("HERE", concat!(env!("CARGO_MANIFEST_DIR"), "/../conformance")).env("BUILT", &stage.built);
    command
}

/// A holder's process, which is ended on drop.
pub(crate) struct Running {
    pub(crate) holder: &'static Holder,
    /// The name of its lock.
    pub(crate) key: String,
    process: Child,
    output: PathBuf,
}

impl Running {
    pub(crate) fn start(
        holder: &'static Holder,
        key: String,
        stage: &Stage,
        scenario: &str,
        variables: &[(&str, String)],
    ) -> Self {
        let output = stage.folder.join(format!("{scenario}.{key}"));
        let file = File::create(&output).expect("a file");
        let mut command = shell(stage, holder.command);
        command.env("KEY", &key).envs(variables.iter().cloned()).process_group(0);
        let process = command.stdout(file.try_clone().expect("a descriptor")).stderr(file).spawn().expect("it starts");
        Self { holder, key, process, output }
    }

    /// Returns the Unix time at which each step began.
    pub(crate) fn steps(&self) -> Vec<Duration> {
        self.output().lines().filter_map(|line| line.parse().ok()).map(Duration::from_millis).collect()
    }

    /// Returns what it has printed besides its steps.
    pub(crate) fn messages(&self) -> String {
        self.output().lines().filter(|line| line.parse::<u64>().is_err()).take(20).collect::<Vec<_>>().join("\n")
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let _ = kill_process(self.id(), signal);
    }

    fn output(&self) -> String {
        fs::read_to_string(&self.output).expect("it is text")
    }

    fn id(&self) -> Pid {
        self.process.id().and_then(|id| Pid::from_raw(id.cast_signed())).expect("it is never waited for")
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // A wrapper passes this on to its job, which has a process group of its own.
        let _ = kill_process_group(self.id(), Signal::TERM);
        self.signal(Signal::CONT);
    }
}
