//! Non-blocking logging of `tracing` events to stderr, as text or JSON.
//!
//! Logging must never stall the proxy. The reader of stderr may stop (a full pipe, a suspended terminal), and a direct
//! write would then block the worker thread and every client on it. Lines therefore go into a bounded buffer that a
//! dedicated thread writes out. Lines that do not fit are dropped and counted, and the count is logged once there is
//! space again.
//!
//! That thread also escapes the characters with which a client's text could reorder a line.
//!
//! No line contains a token or a password: the types that hold them print redacted (`lock::Token`, `config::Secret`).

use std::io::{
    IsTerminal, Write, {self},
};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use redlock_locks::coordinator::HISTORY_TARGET;
pub use redlock_locks::log::{NOTICE, text};
use redlock_metrics::counters::Counter;
use redlock_net::files::escape_layout;
use tracing::field::Field;
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};
use tracing_subscriber::reload;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::limits::{LOG_BUFFER_BYTES, LOG_FLUSH};

/// The number of lines that did not fit into the buffer. The log belongs to the process, and so does this counter.
pub(crate) static DROPPED_LINES: Counter = Counter::new();

/// The log output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Format {
    /// Human-readable text, coloured on a terminal.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Validates a log filter.
///
/// This is stricter than `tracing`, which would silently treat a misspelt level (`inof` for `info`) as a target name.
///
/// # Errors
///
/// Returns a short reason for use in an error message.
pub fn check_filter(filter: &str) -> Result<(), String> {
    parse_filter(filter).map(drop)
}

fn parse_filter(filter: &str) -> Result<EnvFilter, String> {
    if filter.split(',').all(|directive| directive.trim().is_empty()) {
        return Err("it is empty".to_owned());
    }
    let is_level = |word: &str| ["error", "warn", "info", "debug", "trace", "off"].contains(&word);
    // A span's fields may contain commas, so such a filter cannot be split here. Leave its validation to `tracing`.
    if !filter.contains('[') {
        for directive in filter.split(',').map(str::trim) {
            if !directive.contains('=') && !is_level(&directive.to_ascii_lowercase()) {
                return Err(format!("`{}` is not a log level", directive.escape_debug()));
            }
        }
    }
    // The history has its own setting, so only a directive that names it hides it.
    EnvFilter::builder().parse(format!("{HISTORY_TARGET}=info,{filter}")).map_err(|error| error.to_string())
}

/// Installs the global logger. Keep the returned `LogWriter` until the process exits: dropping it flushes the log.
///
/// # Errors
///
/// Fails if the filter is invalid, the log thread cannot be spawned, or a logger is already installed.
pub fn start(filter: &str, format: Format) -> Result<(LogWriter, Level), String> {
    let filter = parse_filter(filter)?;
    let (lines, writer) = LogWriter::spawn(io::stderr(), LOG_BUFFER_BYTES, |dropped| {
        tracing::warn!(lines = dropped, "log lines were dropped: stderr was not read fast enough");
    })
    .map_err(|error| format!("cannot start the log thread: {error}"))?;
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(lines);
    let (set_filter, result) = match format {
        Format::Text => {
            let log = log.with_ansi(is_coloured()).with_filter_reloading();
            (setter(log.reload_handle()), log.try_init())
        }
        Format::Json => {
            let log = log.json().with_filter_reloading();
            (setter(log.reload_handle()), log.try_init())
        }
    };
    result.map(|()| (writer, Level(set_filter))).map_err(|error| error.to_string())
}

/// Installs a global logger that passes the message of each [`NOTICE`] event to `show`, and discards other events.
pub fn forward_notices(show: impl Fn(String) + Send + Sync + 'static) {
    let _ =
        tracing_subscriber::registry().with(EnvFilter::new(format!("{NOTICE}=info"))).with(Forward(show)).try_init();
}

struct Forward<F>(F);

impl<S: Subscriber, F: Fn(String) + 'static> Layer<S> for Forward<F> {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        event.record(&mut |_: &Field, message: &dyn std::fmt::Debug| self.0(format!("{message:?}")));
    }
}

type SetFilter = Box<dyn Fn(EnvFilter) -> Result<(), String> + Send + Sync>;

fn setter<S: 'static>(handle: reload::Handle<EnvFilter, S>) -> SetFilter {
    Box::new(move |filter| handle.reload(filter).map_err(|error| error.to_string()))
}

/// A handle for changing the log filter at run time.
pub struct Level(SetFilter);

impl Level {
    /// Replaces the log filter.
    ///
    /// # Errors
    ///
    /// Fails if the filter is invalid.
    pub fn set(&self, filter: &str) -> Result<(), String> {
        (self.0)(parse_filter(filter)?)
    }
}

/// Whether to use colour: stderr is a terminal, and the user has not opted out (<https://no-color.org>).
fn is_coloured() -> bool {
    let is_unwanted = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    io::stderr().is_terminal() && !is_unwanted
}

/// A guard for the log thread. Dropping it waits up to a second for buffered lines to be written.
#[derive(Debug)]
pub struct LogWriter {
    shared: Arc<Shared>,
}

impl LogWriter {
    /// Spawns the thread that writes log lines from a buffer of `capacity` bytes to `sink`. Returns the handle for
    /// appending lines, and a guard that flushes on drop. The thread calls `on_dropped` with the number of lines that
    /// did not fit in the buffer.
    fn spawn(
        sink: impl Write + Send + 'static,
        capacity: usize,
        on_dropped: impl Fn(u64) + Send + 'static,
    ) -> io::Result<(LogLines, Self)> {
        let state = LogBuffer { waiting: Vec::new(), dropped: 0, writing: false };
        let shared = Arc::new(Shared { state: Mutex::new(state), changed: Condvar::new(), capacity });
        let for_thread = shared.clone();
        thread::Builder::new().name("log".to_owned()).spawn(move || for_thread.write_to(sink, on_dropped))?;
        Ok((LogLines { shared: shared.clone() }, Self { shared }))
    }

    /// Waits up to `timeout` for everything logged so far to be written. Returns `false` on timeout.
    fn flush(&self, timeout: Duration) -> bool {
        let busy = |state: &mut LogBuffer| state.writing || !state.waiting.is_empty() || state.dropped > 0;
        !self.shared.changed.wait_while_for(&mut self.shared.state.lock(), busy, timeout).timed_out()
    }
}

impl Drop for LogWriter {
    fn drop(&mut self) {
        self.flush(LOG_FLUSH);
    }
}

/// The producer side of the log buffer. Never blocks on stderr.
#[derive(Debug, Clone)]
struct LogLines {
    shared: Arc<Shared>,
}

impl<'a> MakeWriter<'a> for LogLines {
    type Writer = &'a LogLines;

    fn make_writer(&'a self) -> &'a LogLines {
        self
    }
}

impl Write for &LogLines {
    /// Appends `line` to the log buffer, or drops it if it does not fit. `tracing-subscriber` passes a whole event per
    /// call, so no line is truncated.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = self.shared.state.lock();
        if line.len() > self.shared.capacity.saturating_sub(state.waiting.len()) {
            state.dropped += 1;
            DROPPED_LINES.increment();
        } else {
            state.waiting.extend_from_slice(line);
        }
        drop(state);
        self.shared.changed.notify_all();
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Debug)]
struct Shared {
    state: Mutex<LogBuffer>,
    changed: Condvar,
    capacity: usize,
}

#[derive(Debug)]
struct LogBuffer {
    /// Log lines that the writer thread has not taken yet.
    waiting: Vec<u8>,
    /// Number of dropped lines that have not been reported yet.
    dropped: u64,
    /// Whether the thread is writing a batch of lines.
    writing: bool,
}

impl Shared {
    /// The log thread's loop. Runs until the process exits.
    fn write_to(&self, mut sink: impl Write, on_dropped: impl Fn(u64)) {
        let mut lines = Vec::new();
        loop {
            let idle = |state: &mut LogBuffer| state.waiting.is_empty() && state.dropped == 0;
            let mut state = self.state.lock();
            self.changed.wait_while(&mut state, idle);
            let dropped = std::mem::take(&mut state.dropped);
            std::mem::swap(&mut state.waiting, &mut lines);
            state.writing = true;
            drop(state);
            // If stderr is gone, there is nowhere to report the error.
            let _ =
                sink.write_all(escape_layout(&String::from_utf8_lossy(&lines)).as_bytes()).and_then(|()| sink.flush());
            lines.clear();
            if dropped > 0 {
                on_dropped(dropped);
            }
            self.state.lock().writing = false;
            self.changed.notify_all();
        }
    }
}

/// Rate-limits a log message. Returns whether `LOG_INTERVAL` has passed since `logged`, and if so, sets that to now.
pub(crate) fn may_log(logged: &parking_lot::Mutex<Option<tokio::time::Instant>>) -> bool {
    let mut logged = logged.lock();
    let is_due = logged.is_none_or(|at| at.elapsed() >= crate::limits::LOG_INTERVAL);
    if is_due {
        *logged = Some(tokio::time::Instant::now());
    }
    is_due
}

#[cfg(test)]
mod tests;
