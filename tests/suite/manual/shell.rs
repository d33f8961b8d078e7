//! A shell in its own network namespace, in which the addresses used in the manual are real servers.
//!
//! Port 6379 is free there, 10.0.0.1 to 10.0.0.6 and 10.0.0.9 run Redis, and all processes die with the shell. `cargo`
//! and `ssh` are stubs: the first uses the binary that is already built, and the second acts on the local servers.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

use support::TIMEOUT;
use tempfile::TempDir;

/// The test's shell prints this after each command, to mark the end of the command's output. No program prints it.
const END: &str = "\u{1e}end of the command:";

const NETWORK: &str = r"
exec 2>&1
ip link set lo up
for address in 10.0.0.1 10.0.0.2 10.0.0.3 10.0.0.4 10.0.0.5 10.0.0.6 10.0.0.9; do
  ip address add $address/32 dev lo
  touch $address.conf
  redis-server $address.conf --bind $address --port 6379 --save '' --protected-mode no >/dev/null &
  until redis-cli -h $address PING >/dev/null 2>&1; do sleep 0.05; done
done
";

/// A shell script that stands in for `cargo` when the test runs the manual's commands. It uses the proxy binary that is
/// already built.
const CARGO: &str = r#"#!/bin/bash
case $1 in
  build | install) ;;
  test) module=${!#}; ls src/*/${module%%::*}* tests/suite/${module%%::*}* 2>/dev/null | grep -q . ;;
  run) while [ "$1" != -- ]; do shift; done; shift; exec redlock-proxy "$@" ;;
  *) echo "these tests have no stand-in for cargo $1" >&2; exit 1 ;;
esac
"#;

/// A shell script that stands in for `ssh HOST systemctl ACTION SERVICE` when the test runs the manual's commands. It
/// acts on the test's own local servers, or on the proxy running in the background.
const SSH: &str = r#"#!/bin/bash
host=$1 action=$3 service=${!#}
if [ "$service" = redlock-proxy ]; then
  [ "$action" = stop ] || exit 1
  # It is the same one on all hosts.
  redis-cli PING >/dev/null 2>&1 || exit 0
  process=$(redis-cli INFO | tr -d '\r' | sed -n 's/^process_id://p')
  kill -INT "$process" && while redis-cli PING >/dev/null 2>&1; do sleep 0.05; done
  exit 0
fi
case $action in
  restart | disable) redis-cli -h "$host" SHUTDOWN NOSAVE; while redis-cli -h "$host" PING >/dev/null 2>&1; do sleep 0.05; done ;;
  *) echo "these tests have no stand-in for systemctl $action" >&2; exit 1 ;;
esac
if [ "$action" = restart ]; then
  setsid redis-server --bind "$host" --port 6379 --save '' --protected-mode no >/dev/null 2>&1 </dev/null &
  until redis-cli -h "$host" PING >/dev/null 2>&1; do sleep 0.05; done
fi
"#;

pub(super) struct Shell {
    process: Child,
    input: ChildStdin,
    output: Receiver<String>,
    /// Whether a background command is running.
    busy: bool,
    _programs: TempDir,
}

/// A command's output, and whether it exited with 0.
pub(super) struct Outcome {
    pub(super) lines: Vec<String>,
    pub(super) succeeded: bool,
}

impl Shell {
    /// Starts a shell in `folder`.
    pub(super) fn open(folder: &Path) -> Self {
        let programs = tempfile::tempdir().expect("a folder");
        symlink(env!("CARGO_BIN_EXE_redlock-proxy"), programs.path().join("redlock-proxy")).expect("a link");
        for (name, script) in [("cargo", CARGO), ("ssh", SSH)] {
            support::write_script(&programs.path().join(name), script);
        }
        let path = format!("{}:{}", programs.path().display(), std::env::var("PATH").unwrap_or_default());

        // The kernel kills `unshare` when this test ends, and everything in the namespace with it.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "--", "unshare", "--map-root-user", "--net", "--pid", "--fork"]);
        command.args(["--mount-proc", "--kill-child", "bash", "--norc"]);
        command.current_dir(folder).env("PATH", path).env("HOME", programs.path());
        // Use long timeouts: delays caused by other tests say nothing about the manual.
        command.env("REDLOCK_PROXY_NODE_TIMEOUT_MS", "3000").env("REDLOCK_PROXY_SILENCE_TIMEOUT_MS", "10000");
        // Remove the variables inherited from the make and cargo that run this test.
        for variable in ["CARGO", "MAKEFLAGS", "MFLAGS", "MAKELEVEL"] {
            command.env_remove(variable);
        }
        let mut process =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("setpriv and unshare (util-linux)");
        let input = process.stdin.take().expect("it was requested");
        let lines = BufReader::new(process.stdout.take().expect("it was requested")).lines();
        let (sender, output) = channel();
        thread::spawn(move || lines.map_while(Result::ok).all(|line| sender.send(line).is_ok()));
        let mut shell = Self { process, input, output, busy: false, _programs: programs };
        let begun = shell.run(NETWORK);
        assert!(begun.succeeded, "a network of its own takes root or user namespaces: {:?}", begun.lines);
        shell
    }

    /// Runs a command to completion.
    pub(super) fn run(&mut self, command: &str) -> Outcome {
        // Make redis-cli print reply types, as it does on a terminal.
        let is_plain = command.starts_with("redis-cli") && !command.contains(['|', '>']);
        let terminal = if is_plain { "FAKETTY=1 " } else { "" };
        writeln!(self.input, "{{ {terminal}{command}\n}} </dev/null; printf '\\n{END}%s\\n' $?").expect("it reads");
        let mut lines = Vec::new();
        loop {
            let line = self.output.recv_timeout(TIMEOUT);
            let line = line.unwrap_or_else(|_| panic!("`{command}` has not ended; it printed {lines:#?}"));
            if let Some(status) = line.strip_prefix(END) {
                // Drop the newline that was printed before the end marker.
                lines.pop_if(|last: &mut String| last.is_empty());
                return Outcome { lines, succeeded: status == "0" };
            }
            support::assert_no_panic(line.as_bytes());
            lines.push(line);
        }
    }

    /// Stops the shell's background command, if any, and starts `command` in the background. Waits until a proxy
    /// answers and the command's output satisfies `is_enough`, and returns that output.
    pub(super) fn start(&mut self, command: &str, is_enough: impl Fn(&[String]) -> bool) -> Vec<String> {
        self.interrupt();
        let output = self.run("mktemp -p ~ output.XXXXXX").lines.concat();
        // Job control gives the command its own process group, which can be signalled as a whole, as by Ctrl-C.
        self.run(&format!("set -m; {{ {command}\n}} >{output} 2>&1 </dev/null & set +m"));
        self.busy = true;
        let began = Instant::now();
        loop {
            let printed = self.run(&format!("cat {output}")).lines;
            if self.run("redis-cli PING").succeeded && is_enough(&printed) {
                return printed;
            }
            assert!(began.elapsed() < TIMEOUT, "`{command}` has not started; it printed {printed:#?}");
            thread::sleep(Duration::from_millis(50));
        }
    }

    /// Sends SIGINT to the background command, as Ctrl-C would, and waits for it to exit.
    fn interrupt(&mut self) {
        if std::mem::take(&mut self.busy) {
            // If make started the program, make itself dies from the signal, with status 130.
            let ended = self.run("kill -INT -- -$!; wait $! || [ $? -eq 130 ]");
            assert!(ended.succeeded, "interrupted, it ended badly: {:?}", ended.lines);
            // Its log may report a panic.
            self.run("cat ~/output.*");
        }
    }

    /// Interrupts the background command and closes the shell.
    pub(super) fn close(mut self) {
        self.interrupt();
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
