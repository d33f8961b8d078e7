//! A proxy with servers of its own, for one test.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

/// Cargo sets the variable in the proxy's own repository. Elsewhere, the program is on `PATH`.
pub(crate) const PROGRAM: &str = match option_env!("CARGO_BIN_EXE_redlock-proxy") {
    Some(path) => path,
    None => "redlock-proxy",
};

/// Dropping it stops the proxy and its servers.
pub(crate) struct DevProxy {
    pub(crate) address: String,
    process: Child,
}

impl DevProxy {
    pub(crate) fn start() -> Self {
        let mut command = Command::new(PROGRAM);
        command.args(["dev", "--listen", "127.0.0.1:0"]).stdout(Stdio::piped());
        let mut process = command.spawn().expect("redlock-proxy is installed");

        let mut lines = BufReader::new(process.stdout.as_mut().expect("it is piped")).lines().map_while(Result::ok);
        let address = lines.find_map(|line| Some(line.strip_prefix("  listening")?.trim().to_owned()));
        Self { address: address.expect("the proxy starts"), process }
    }
}

impl Drop for DevProxy {
    fn drop(&mut self) {
        // Unlike `Child::kill`, SIGTERM lets it clean up.
        let _ = Command::new("sh").args(["-c", &format!("kill {}", self.process.id())]).status();
        let _ = self.process.wait();
    }
}
