//! `redlock-proxy ping`: a health check for whether a proxy is alive and, optionally, able to grant locks.
//!
//! It sends `INFO redlock`, which the proxy answers itself. `PING` would be relayed to the upstream, and restarting a
//! proxy does not fix a failed upstream. Any reply shows liveness, even an error: a proxy that demands a password is
//! up. `--ready` and `--upstream` add further checks.

use std::fmt::{
    Write as _, {self},
};
use std::io;

use bytes::{Buf, BytesMut};
use redlock_net::{Conversation, auth_command, connect};
use redlock_resp::parse_integer;
use tokio::runtime::Builder;
use tokio::time::timeout;

use super::args::PingArgs;
use super::failover::Proxies;
use super::{Exit, log, print};
use crate::config::Endpoint;
use crate::limits::{LINE_BYTES, PING_TIMEOUT, PRIMARY_REPLY_BYTES};

/// Runs `redlock-proxy ping`, a health check: prints `PONG`, or the error that the proxy replied with. Succeeds if any
/// of the given proxies is healthy.
pub(super) fn run(args: &PingArgs) -> Exit {
    let mut proxies = match Proxies::of(&args.proxies) {
        Ok(proxies) if proxies.all().iter().all(|proxy| proxy.database == 0) => proxies,
        Ok(_) => {
            log("ping takes no database; write the address without its path");
            return Exit::Usage;
        }
        Err(error) => {
            log(error);
            return Exit::Usage;
        }
    };
    let runtime = match Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            log(format_args!("cannot start the runtime: {error}"));
            return Exit::Unavailable;
        }
    };
    let checks = Checks { ready: args.ready, upstream: args.upstream };
    let result = runtime.block_on(async {
        proxies.resolve_ahead().await;
        let result = proxies.try_each(async |proxy| ping(proxy, checks).await).await;
        // Liveness needs no password, and a failure names each address already.
        if checks.ready && result.is_ok() {
            proxies.check_credentials(log).await;
        }
        result
    });
    // Do not wait for a DNS lookup that may still be running, since it has no timeout.
    runtime.shutdown_background();
    match result {
        Ok(text) => {
            print(&format!("{text}\n"));
            Exit::Done
        }
        Err(errors) => {
            for error_text in errors {
                log(error_text);
            }
            Exit::Unavailable
        }
    }
}

/// Checks one proxy. Returns the text to print if it is healthy, and otherwise the reason why not.
async fn ping(proxy: &Endpoint, checks: Checks) -> Result<String, String> {
    let address = &proxy.address;
    match timeout(PING_TIMEOUT, ask(proxy, checks)).await {
        Ok(Ok(PingAnswer::Alive(text))) => Ok(text),
        Ok(Ok(PingAnswer::NotReady(reason))) => Err(format!("{address} is not ready: {reason}")),
        Ok(Err(error)) if error.kind() != io::ErrorKind::TimedOut || error.to_string().contains("name server") => {
            Err(format!("no answer from {address}: {error}"))
        }
        Ok(Err(_)) | Err(_) => Err(format!("no answer from {address} within {} ms", PING_TIMEOUT.as_millis())),
    }
}

/// The result of checking a proxy that replied.
#[derive(Debug, PartialEq, Eq)]
enum PingAnswer {
    /// The proxy passed all requested checks. Holds the text to print: `PONG`, or the proxy's error reply.
    Alive(String),
    /// The proxy is alive, but failed a requested check for this reason.
    NotReady(String),
}

/// The optional checks of `redlock-proxy ping`, beyond whether the proxy replies at all.
#[derive(Debug, Clone, Copy)]
struct Checks {
    /// Whether the health check also requires that a quorum of primaries can vote (`--ready`).
    ready: bool,
    upstream: bool,
}

/// Runs the health check against the proxy at `endpoint`: sends `AUTH` if there is a password, then `INFO`, then `PING`
/// if the upstream is to be checked.
async fn ask(endpoint: &Endpoint, checks: Checks) -> io::Result<PingAnswer> {
    let socket = connect(endpoint, None, PING_TIMEOUT).await?;
    let mut proxy = Conversation::new(socket, PRIMARY_REPLY_BYTES, 1);
    let wants_more = checks.ready || checks.upstream;
    let refused = |reply: &TextReply| {
        Ok(if wants_more { PingAnswer::NotReady(reply.to_string()) } else { PingAnswer::Alive(reply.to_string()) })
    };
    if let Some(words) = auth_command(endpoint) {
        let words: Vec<_> = words.iter().map(Vec::as_slice).collect();
        let reply = proxy.ask_with(&words, take_reply).await?;
        if reply.is_error {
            return refused(&reply);
        }
    }
    let info = proxy.ask_with(&[b"INFO", b"redlock"], take_reply).await?;
    if info.is_error {
        return refused(&info);
    }
    let field = |name: &str| info.text.lines().find_map(|line| line.trim_end().strip_prefix(name)?.strip_prefix(':'));
    let not_ready = |reason: &str| Ok(PingAnswer::NotReady(reason.to_owned()));
    match field("ready") {
        _ if !checks.ready => {}
        Some("1") => {}
        Some(value) => return not_ready(&format!("INFO redlock says ready:{value}")),
        None => return not_ready("INFO redlock has no ready field; is this a redlock-proxy?"),
    }
    match field("upstream") {
        _ if !checks.upstream => {}
        Some("none") => return not_ready("it has no upstream"),
        Some("down") => return not_ready("INFO redlock says upstream:down"),
        _ => match proxy.ask_with(&[b"PING"], take_reply).await {
            // Any other reply comes from the upstream, which is therefore reachable.
            Ok(reply) if !reply.text.starts_with("UPSTREAMDOWN") => {}
            Ok(reply) => return not_ready(&reply.to_string()),
            Err(error) => return not_ready(&format!("the upstream does not answer: {error}")),
        },
    }
    Ok(PingAnswer::Alive("PONG".to_owned()))
}

/// A reply of one of the types expected here: simple string, error or bulk string.
#[derive(Debug)]
struct TextReply {
    text: String,
    is_error: bool,
}

impl fmt::Display for TextReply {
    /// Writes the reply's text without control characters, which could manipulate the terminal.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.chars().filter(|c| !c.is_control()).try_for_each(|c| f.write_char(c))
    }
}

/// Removes one reply from the front of `input`, or returns `None` if it is incomplete.
fn take_reply(input: &mut BytesMut) -> io::Result<Option<TextReply>> {
    let Some(end) = input.iter().position(|&byte| byte == b'\n') else {
        return if input.len() < LINE_BYTES { Ok(None) } else { Err(not_redis()) };
    };
    let line = input.get(..end).and_then(|line| line.strip_suffix(b"\r")).ok_or_else(not_redis)?;
    let (kind, rest) = line.split_first().ok_or_else(not_redis)?;
    let reply = |text: &[u8]| TextReply { text: String::from_utf8_lossy(text).into_owned(), is_error: *kind == b'-' };
    let (reply, length) = match kind {
        b'+' | b'-' => (reply(rest), end + 1),
        b'$' => {
            let length = parse_integer(rest).and_then(|length| usize::try_from(length).ok());
            let length = length.filter(|length| *length <= PRIMARY_REPLY_BYTES).ok_or_else(not_redis)?;
            let Some(text) = input.get(end + 1..end + 1 + length + 2) else { return Ok(None) };
            (reply(text.get(..length).unwrap_or_default()), end + 1 + length + 2)
        }
        _ => return Err(not_redis()),
    };
    input.advance(length);
    Ok(Some(reply))
}

fn not_redis() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the reply is not valid Redis protocol")
}
