//! Supervises and inspects processes with `sh`, `ps` and `lsof`, which is slower than Linux's own means.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::Footprint;

/// Replaces the shell with its arguments, beside a watchdog that kills them once their parent has exited.
const WATCHED: &str = r#"
(while kill -0 $$; do kill -0 $PPID || kill -KILL $$; /bin/sleep 1; done &) </dev/null >/dev/null 2>&1
exec "$@""#;

/// `REDLOCK_TEST_PORTABLE` selects this module on Linux too.
pub(super) fn is_selected() -> bool {
    !cfg!(target_os = "linux") || std::env::var_os("REDLOCK_TEST_PORTABLE").is_some()
}

pub(super) fn command(program: &Path) -> Command {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", WATCHED, "sh"]).arg(program);
    command
}

pub(super) fn state(id: u32) -> Option<char> {
    ask("ps", id, &["-o", "state="]).chars().next()
}

pub(super) fn listens_on(id: u32, port: u16) -> bool {
    !ask("lsof", id, &["-nP", "-t", "-a", &format!("-iTCP:{port}"), "-sTCP:LISTEN"]).is_empty()
}

pub(super) fn footprint(id: u32) -> Option<Footprint> {
    let usage = ask("ps", id, &["-o", "rss=", "-o", "time="]);
    let (resident_kib, time) = usage.split_once(' ')?;
    // `00:01:02` on Linux, `1:02.34` on macOS.
    let seconds = time.trim().split(':').try_fold(0.0, |sum, part| Some(60.0 * sum + part.parse::<f64>().ok()?))?;

    // Other open files, such as the program itself, have a name instead of a number.
    let is_descriptor = |line: &&str| line.strip_prefix('f').is_some_and(|number| number.parse::<u32>().is_ok());
    Some(Footprint {
        resident_bytes: 1024 * resident_kib.parse::<u64>().ok()?,
        descriptors: ask("lsof", id, &["-nP", "-Ff"]).lines().filter(is_descriptor).count(),
        processor: Duration::from_secs_f64(seconds),
    })
}

/// Returns what `program` prints about a process, which is nothing if that has exited.
fn ask(program: &str, id: u32, arguments: &[&str]) -> String {
    let output = Command::new(program).args(["-p", &id.to_string()]).args(arguments).env("LC_ALL", "C").output();
    let output = output.unwrap_or_else(|error| panic!("cannot run {program}: {error}"));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}
