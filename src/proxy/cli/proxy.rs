//! A client connection to a running proxy, and output helpers, for the subcommands that query one.

use std::ffi::OsStr;
use std::io::{
    BufRead, IsTerminal, Write, {self},
};
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use bytes::Bytes;
use redlock_net::files::affects_layout;
use redlock_net::{Conversation, connect};
use redlock_resp::{Answer, ReplyError, encode_request};
use tokio::runtime::Builder;
use tokio::time::timeout;

use super::args::ProxiesArgs;
use super::failover::Proxies;
use super::{Exit, log, print};
use crate::config::Endpoint;
use crate::limits::{LISTED_LOCKS_BYTES, PING_TIMEOUT};

/// Maximum nesting depth of a reply.
pub(super) const MAX_DEPTH: usize = 8;
/// Maximum size of a reply in bytes: enough for a full lock listing and its framing.
pub(super) const MAX_REPLY_BYTES: usize = 2 * LISTED_LOCKS_BYTES;

/// One connection to a proxy.
pub(super) struct Proxy(Conversation);

/// Runs `action` with the proxies that the user has named, and prints any error.
pub(super) fn with_proxies(args: &ProxiesArgs, action: impl AsyncFnOnce(&mut Proxies) -> io::Result<Exit>) -> Exit {
    let mut proxies = match Proxies::of(args) {
        Ok(proxies) => proxies,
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
    let ended = runtime.block_on(action(&mut proxies));
    // Do not wait for a DNS lookup that may still be running, since it has no timeout.
    runtime.shutdown_background();
    ended.unwrap_or_else(|error| {
        log(format_args!("{}: {error}", proxies.current().address));
        Exit::Unavailable
    })
}

impl Proxy {
    pub(super) async fn connect(endpoint: &Endpoint) -> io::Result<Self> {
        let socket = connect(endpoint, None, PING_TIMEOUT).await?;
        let mut proxy = Self(Conversation::new(socket, MAX_REPLY_BYTES, MAX_DEPTH));
        if let Some(error) = within(PING_TIMEOUT, proxy.0.log_in(endpoint)).await? {
            return Err(io::Error::other(printable(&error)));
        }
        // The real request may have a long timeout, so first check liveness with a command that the proxy answers
        // itself.
        match proxy.ask(&Status::REQUEST, PING_TIMEOUT).await {
            Err(error) if error.kind() == io::ErrorKind::TimedOut => Err(error),
            // The proxy has closed the connection after these errors, so the real request would not repeat them.
            Err(error) if CLOSING_ERRORS.iter().any(|code| error.to_string().starts_with(code)) => Err(error),
            _ => Ok(proxy),
        }
    }

    /// Sends a command and waits up to `time_limit` for the reply. An error reply is returned as `Err`.
    pub(super) async fn ask(&mut self, words: &[&[u8]], time_limit: Duration) -> io::Result<Answer> {
        encode_request(words, &mut self.0.output);
        match within(time_limit, self.0.answer_to(words)).await? {
            Answer::Error(error) => Err(io::Error::other(printable(&error))),
            answer => Ok(answer),
        }
    }
}

/// The errors to `INFO redlock` with which a proxy may turn a new connection away.
const CLOSING_ERRORS: [&str; 3] = ["ERR max number of clients", "DENIED", "UPSTREAMDOWN"];

/// Waits up to `time_limit` for a reply, and turns timeouts and protocol errors into messages for the operator.
async fn within<T>(time_limit: Duration, answer: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    match timeout(time_limit, answer).await {
        Ok(answer) => {
            answer.map_err(|error| error.downcast::<ReplyError>().map_or_else(|error| error, |_| not_a_proxy()))
        }
        Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {} s", time_limit.as_secs()))),
    }
}

/// What a proxy says about itself.
#[derive(Debug)]
pub(super) struct Status {
    pub(super) run_id: Option<String>,
    /// False only if the proxy says that too few primaries vote.
    pub(super) has_quorum: bool,
    /// Whether the set may lack long locks that are held.
    pub(super) is_young: bool,
}

impl Status {
    pub(super) const REQUEST: [&[u8]; 2] = [b"INFO", b"redlock"];

    pub(super) fn of(info: &Answer) -> Self {
        let info = String::from_utf8_lossy(if let Answer::Bulk(text) = info { text } else { &[] });
        let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        let number = |name| field(name)?.parse::<usize>().ok();
        let votes = number("primaries_voting").zip(number("quorum"));
        Self {
            run_id: field("run_id").map(str::to_owned),
            has_quorum: votes.is_none_or(|(voting, quorum)| voting >= quorum),
            is_young: number("young_seconds") > Some(0),
        }
    }
}

/// A reply that is a map, which RESP2 encodes as an array of alternating field names and values.
#[derive(Debug, Clone, Copy)]
pub(super) struct Fields<'a>(&'a [Answer]);

impl<'a> Fields<'a> {
    pub(super) fn of(answer: &'a Answer) -> io::Result<Self> {
        if let Answer::Array(fields) = answer { Ok(Self(fields)) } else { Err(not_a_proxy()) }
    }

    fn field(self, name: &str) -> Option<&'a Answer> {
        let (pairs, _) = self.0.as_chunks();
        pairs.iter().find_map(|[key, value]| {
            matches!(key, Answer::Bulk(key) if key.as_ref() == name.as_bytes()).then_some(value)
        })
    }

    pub(super) fn bytes(self, name: &str) -> Option<&'a Bytes> {
        if let Some(Answer::Bulk(text)) = self.field(name) { Some(text) } else { None }
    }

    /// Returns a string field, escaped for a terminal, or an empty string if it is missing.
    pub(super) fn text(self, name: &str) -> String {
        self.bytes(name).map_or_default(|text| printable(text))
    }

    pub(super) fn number(self, name: &str) -> Option<u64> {
        if let Some(Answer::Integer(number)) = self.field(name) { u64::try_from(*number).ok() } else { None }
    }

    pub(super) fn is_null(self, name: &str) -> bool {
        self.field(name) == Some(&Answer::Null)
    }

    pub(super) fn list(self, name: &str) -> &'a [Answer] {
        if let Some(Answer::Array(list)) = self.field(name) { list } else { &[] }
    }
}

/// Converts untrusted bytes to text, escaping control characters that could manipulate the terminal.
pub(super) fn printable(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes)
        .chars()
        .flat_map(|c| {
            let shown = if c.is_control() || affects_layout(c) {
                c.escape_default().collect::<String>()
            } else {
                c.to_string()
            };
            shown.chars().collect::<Vec<_>>()
        })
        .collect()
}

/// Asks the user `question`, and returns `true` if the answer is yes. Returns `false` without asking if
/// standard input is not a terminal.
pub(super) fn confirm(question: &str, otherwise: &str) -> io::Result<bool> {
    if !io::stdin().is_terminal() {
        log(format_args!("{otherwise}: cannot ask for confirmation without a terminal; pass --yes"));
        return Ok(false);
    }
    print(&format!("{question} [y/N] "));
    io::stdout().flush()?;
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer)?;
    Ok(matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
}

/// Returns the raw bytes of a command-line argument.
pub(super) fn name(argument: &OsStr) -> &[u8] {
    argument.as_bytes()
}

pub(super) fn not_a_proxy() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the reply is not that of a redlock-proxy")
}

/// Formats a table with a header row and left-aligned columns, two spaces apart.
pub(super) fn table<const N: usize>(head: [&str; N], lines: &[[String; N]]) -> String {
    let head = head.map(str::to_owned);
    let width =
        |column: usize| [&head].into_iter().chain(lines).map(|line| line[column].chars().count()).max().unwrap_or(0);
    let widths: [usize; N] = std::array::from_fn(width);
    let mut text = String::new();
    for line in [&head].into_iter().chain(lines) {
        let cells: Vec<String> = line.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        text += cells.join("  ").trim_end();
        text.push('\n');
    }
    text
}

/// Formats milliseconds compactly: `850 ms`, `29.7 s`, `12 min`.
pub(super) fn duration(millis: u64) -> String {
    match millis {
        0..1_000 => format!("{millis} ms"),
        1_000..120_000 => format!("{}.{} s", millis / 1_000, millis % 1_000 / 100),
        120_000..7_200_000 => format!("{} min", millis / 60_000),
        _ => format!("{} h {} min", millis / 3_600_000, millis / 60_000 % 60),
    }
}

#[cfg(test)]
mod tests;
