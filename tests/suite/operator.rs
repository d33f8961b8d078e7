//! What the proxy tells an operator is true, and the manual's procedures work.

mod advice;
mod messages;
mod procedures;
mod proxies;
mod workload;

use support::{Proxy, Server, ServerOptions, run_program};

use crate::common::PROXY;

/// With this `max_ttl_ms`, only a refill lets a primary vote again.
const DAY: &str = "86400000";

/// Runs `redlock-proxy primaries`, and returns what it has printed, or why it has refused.
async fn primaries(proxy: &Proxy, words: &[&str]) -> Result<String, String> {
    let output = run_program(PROXY, &[&["primaries"], words, &["--via", &proxy.address()]].concat(), &[]).await;
    match output.status.code() {
        Some(0) => Ok(String::from_utf8_lossy(&output.stdout).into()),
        Some(1) => Err(String::from_utf8_lossy(&output.stderr).into()),
        _ => panic!("{output:?}"),
    }
}

/// Options for a server that also listens on the address of another "machine".
fn on_machine(number: usize) -> ServerOptions {
    let host = format!("127.0.1.{number}");
    let arguments = ["--bind", "127.0.0.1", &host, "--replica-announce-ip", &host].map(str::to_owned).into();
    ServerOptions { arguments, ..ServerOptions::default() }
}

fn address_on_machine(server: &Server, number: usize) -> String {
    format!("127.0.1.{number}:{}", server.port())
}
