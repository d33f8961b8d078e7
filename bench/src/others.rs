//! Third-party proxies that the relay is compared with.
//!
//! Each has a directory in bench/proxies, whose `run` script installs the program, prints its version, and executes it.
//! A proxy that is unavailable or fails is reported with the reason.

use std::fs::File;
use std::path::Path;
use std::process::Stdio;

use support::programs::Listening;
use tempfile::NamedTempFile;
use tokio::process::Command;
use tokio::time::timeout;

use crate::front::Front;
use crate::panics::caught;
use crate::programs::{self, STARTUP_TIMEOUT};
use crate::series::Run;

/// The number of trailing stderr lines that are shown when a proxy exits.
const LINES: usize = 3;

/// A running third-party proxy.
pub struct Other {
    /// The third-party proxy's label in the report: the name of its folder in `bench/proxies`, and its version.
    pub name: String,
    /// The third-party proxy's running process, and the port on which it listens.
    pub listening: Listening,
    errors: NamedTempFile,
}

/// Starts each third-party proxy in `bench/proxies`, in name order, in front of the Redis server of `front`. Returns
/// the proxies that are running, and an error message for each of the others.
pub fn start(front: &Front) -> (Vec<Other>, Vec<String>) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("proxies");
    let upstream = front.upstream.port();
    programs::start_each(&folder, |name, run| front.wait(Other::start(name, run, upstream)))
}

impl Other {
    async fn start(name: &str, run: &Path, upstream: u16) -> Result<Self, String> {
        let errors = NamedTempFile::new().expect("a temporary file can be made");
        let version = version(run, &errors).await.map_err(|reason| programs::with_stderr(&reason, &errors, LINES))?;
        let arguments = |port: u16| vec![port.to_string(), upstream.to_string()];
        let listening = Listening::try_start(run, arguments, to(&errors)).await;
        let listening = listening.map_err(|reason| programs::with_stderr(&reason, &errors, LINES))?;
        Ok(Self { name: format!("{name} {version}"), listening, errors })
    }

    /// Calls `measure`, which benchmarks this third-party proxy, and returns its result.
    ///
    /// # Errors
    /// Fails if the measurement panics, as when the proxy crashes, or if any reply differs from what the Redis server
    /// would send. Such a proxy is left out of the comparison.
    pub fn measured(&self, measure: impl FnOnce() -> Run) -> Result<Run, String> {
        let run = caught(measure).map_err(|reason| programs::with_stderr(&reason, &self.errors, LINES))?;
        match &run.first_failure {
            Some(first) => Err(format!("{} operations failed; the first: {first}", run.failures)),
            None => Ok(run),
        }
    }
}

/// Returns the version that the program reports.
async fn version(run: &Path, errors: &NamedTempFile) -> Result<String, String> {
    let mut command = Command::new(run);
    // Not `output`, which would capture stderr.
    command.arg("--version").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(to(errors)).kill_on_drop(true);
    let child = command.spawn().map_err(|error| format!("cannot be started: {error}"))?;
    let output = timeout(STARTUP_TIMEOUT, child.wait_with_output()).await;
    let output =
        output.map_err(|_| format!("is not ready after {STARTUP_TIMEOUT:?}"))?.map_err(|error| error.to_string())?;
    if !output.status.success() {
        return Err(format!("cannot be installed: {}", output.status));
    }
    let version = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    if version.is_empty() { Err("shows no version".into()) } else { Ok(version) }
}

fn to(errors: &NamedTempFile) -> Stdio {
    let file: File = errors.as_file().try_clone().expect("a descriptor can be duplicated");
    file.into()
}
