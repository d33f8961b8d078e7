//! Instruction counts of a core path or of the whole proxy, from callgrind. They barely depend on the machine's load.

use std::fs;
use std::path::Path;
use std::process::Command;

use support::{ByteClient, Proxy, Value};

use crate::paths::CorePath;
use crate::programs::release_build;
use crate::stand::{Parts, Stand};

/// The iteration counts of a short and a long run under callgrind. Only the extra instructions of the long run are
/// counted, which excludes setup and teardown.
const TURNS: [u64; 2] = [100, 600];

/// Runs each of the microbenchmarks `paths` under callgrind, and returns its title and its instructions per operation.
///
/// # Errors
/// Fails if valgrind cannot be run or reports no count.
pub fn count(paths: &[CorePath]) -> Result<Vec<(String, f64)>, String> {
    let program = release_build("bench", "path");
    let [few, many] = TURNS;
    let counted = paths.iter().map(|path| {
        let title = path.title();
        eprintln!("instructions: {title}");
        let more = run(&program, &title, many)?.saturating_sub(run(&program, &title, few)?);
        Ok((title, more as f64 / ((many - few) as f64 * path.times as f64)))
    });
    counted.collect()
}

/// A shell script that runs the `proxy` binary in the script's own directory under callgrind. It uses `strace` to make
/// `prctl` fail, because through that call the proxy would find the address of the vDSO, which valgrind 3.19 has
/// unmapped.
const UNDER_CALLGRIND: &str = r#"#!/bin/sh
exec strace -D -f --seccomp-bpf -o /dev/null -e trace=prctl -e inject=prctl:error=EINVAL \
  valgrind --tool=callgrind --compress-strings=no --callgrind-out-file="$0.out" "${0%/*}/proxy" "$@"
"#;

/// Returns the whole proxy's instructions and allocations per lock and release, with this many concurrent clients.
///
/// # Errors
/// A program or a file is missing.
pub fn of_pair(parts: &Parts, clients: usize) -> std::io::Result<[f64; 2]> {
    let folder = tempfile::tempdir()?;
    let wrapper = folder.path().join("run");
    fs::copy(&parts.proxy, folder.path().join("proxy"))?;
    support::write_script(&wrapper, UNDER_CALLGRIND);
    let stand = Stand::start(&Parts { proxy: wrapper.clone(), ..parts.clone() });
    let mut connected: Vec<_> = (0..clients).map(|_| stand.wait(stand.proxy.connect())).collect();
    let [few, many] = TURNS;
    for (turns, order) in [(few, "--zero"), (many, "--dump")] {
        (0..turns).for_each(|_| stand.wait(lock_and_release(&stand.proxy, &mut connected)));
        Command::new("callgrind_control").args([order, &stand.proxy.id().to_string()]).output()?;
    }
    let dump = fs::read_to_string(wrapper.with_extension("out.1"))?;
    Ok(totals(&dump).map(|total| total as f64 / (many as f64 * clients as f64)))
}

/// Has each client acquire and then release one lock. The proxy is suspended while the clients send, so that its batch
/// sizes do not depend on the machine's speed.
async fn lock_and_release(proxy: &Proxy, clients: &mut [ByteClient]) {
    let mut arguments = vec!["30000".to_owned(); clients.len()];
    for command in ["RLOCK", "RUNLOCK"] {
        proxy.pause();
        for (number, client) in clients.iter_mut().enumerate() {
            client.send(&[command, &format!("proxy:{number}:0"), &arguments[number]]).await;
        }
        proxy.resume();
        for (client, argument) in clients.iter_mut().zip(&mut arguments) {
            match client.read_reply().await {
                Value::Array(grant) => *argument = grant[0].text(),
                reply => assert_eq!(reply, Value::Integer(1)),
            }
        }
    }
}

/// Parses the instructions and allocations from a callgrind dump.
fn totals(dump: &str) -> [u64; 2] {
    let sum = |marker: &str| -> u64 {
        dump.split(marker).skip(1).filter_map(|rest| rest.split_whitespace().next()?.parse::<u64>().ok()).sum()
    };
    [sum("\nsummary:"), ["malloc", "calloc", "realloc"].iter().map(|name| sum(&format!("\ncfn={name}\ncalls="))).sum()]
}

fn run(program: &Path, title: &str, turns: u64) -> Result<u64, String> {
    let mut command = Command::new("valgrind");
    command.args(["--tool=callgrind", "--callgrind-out-file=/dev/null"]).arg(program);
    let output = command.args([title, &turns.to_string()]).output();
    let output = output.map_err(|error| format!("cannot run valgrind: {error}"))?;
    let shown = String::from_utf8_lossy(&output.stderr);
    let instructions = collected(&shown).filter(|_| output.status.success());
    instructions.ok_or_else(|| format!("callgrind ({}) counts nothing: {}", output.status, shown.trim_end()))
}

/// Returns the instruction count from callgrind's final line of output, such as `==123== Collected : 1234`.
fn collected(shown: &str) -> Option<u64> {
    shown.lines().find_map(|line| line.split_once("Collected : ")?.1.trim().parse().ok())
}
