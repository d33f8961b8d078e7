//! Builds and runs external programs.

use std::env;
use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use tempfile::NamedTempFile;
use tokio::time::timeout;

/// A timeout that only guards against hangs.
const HANG_TIMEOUT: Duration = Duration::from_secs(240);

/// The startup timeout of a third-party program, which is fetched and compiled on first use.
pub const STARTUP_TIMEOUT: Duration = Duration::from_mins(9);

/// Builds a program of this workspace for release, as it is shipped, and returns its path.
pub fn release_build(package: &str, program: &str) -> PathBuf {
    build(&["--package", package, "--bin", program]).join(program)
}

/// Likewise, for an example.
pub fn release_example(example: &str) -> PathBuf {
    build(&["--package", "redlock-proxy", "--example", example]).join("examples").join(example)
}

/// Returns the folder of the results.
fn build(selection: &[&str]) -> PathBuf {
    let own = env::current_exe().expect("a running program has a file");
    let target = own.ancestors().nth(2).expect("cargo put it into target/<profile>");
    let cargo = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());

    let mut build = Command::new(cargo);
    build.args(["build", "--quiet", "--locked", "--release"]).args(selection);
    build.arg("--manifest-path").arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("Cargo.toml"));
    build.arg("--target-dir").arg(target);
    let status = build.status().unwrap_or_else(|error| panic!("cannot run cargo: {error}"));
    assert!(status.success(), "{selection:?} cannot be built");
    target.join("release")
}

/// Runs a program with this input, and returns its output. Panics if it fails or hangs.
pub async fn output<A: AsRef<OsStr>>(program: &str, arguments: &[A], input: impl Into<Stdio>) -> String {
    let mut command = tokio::process::Command::new(program);
    command.args(arguments).stdin(input).stdout(Stdio::piped()).kill_on_drop(true);
    // Not `output`, which would capture stderr.
    let child = command.spawn().unwrap_or_else(|error| panic!("cannot run {program}: {error}"));
    let ended = timeout(HANG_TIMEOUT, child.wait_with_output()).await;
    let ended = ended.unwrap_or_else(|_| panic!("{program} has not exited after {HANG_TIMEOUT:?}"));
    let output = ended.unwrap_or_else(|error| panic!("cannot wait for {program}: {error}"));
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{program} failed ({}): {printed}", output.status);
    printed
}

/// Calls `start` with the name and the `run` script of each subdirectory of `folder` that has one, in name order.
/// Returns the successful results, and the error messages of the failed calls.
pub fn start_each<T>(folder: &Path, mut start: impl FnMut(&str, &Path) -> Result<T, String>) -> (Vec<T>, Vec<String>) {
    let entries = fs::read_dir(folder).expect("the folder is where this was built").flatten();
    let mut folders: Vec<_> = entries.map(|entry| entry.path()).filter(|path| path.join("run").is_file()).collect();
    folders.sort();
    let (mut ready, mut missing) = (Vec::new(), Vec::new());
    for folder in folders {
        let name = folder.file_name().expect("a directory entry has a name").to_string_lossy().into_owned();
        eprintln!("starting {name}");
        match start(&name, &folder.join("run")) {
            Ok(program) => ready.push(program),
            Err(reason) => missing.push(format!("{name}: {reason}")),
        }
    }
    (ready, missing)
}

/// Appends the last `lines` lines of the file `errors`, which holds a program's stderr, to the error message `reason`.
pub fn with_stderr(reason: &str, errors: &NamedTempFile, lines: usize) -> String {
    let stderr_text = fs::read_to_string(errors.path()).unwrap_or_default();
    let stderr_text: Vec<&str> = stderr_text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let last = stderr_text[stderr_text.len().saturating_sub(lines)..].join("; ");
    if last.is_empty() { reason.to_owned() } else { format!("{reason} ({last})") }
}

/// Builds the Go program in this folder of `bench/etcd`, and returns its path.
pub async fn go_build(name: &str) -> PathBuf {
    let module = concat!(env!("CARGO_MANIFEST_DIR"), "/etcd");
    output("go", &["build", "-C", module, "-buildvcs=false", "-o", "build/", &format!("./{name}")], Stdio::null())
        .await;
    Path::new(module).join("build").join(name)
}
