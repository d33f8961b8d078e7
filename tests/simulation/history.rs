//! What happens in a world, as text. It is recorded only on request, since any world can be run again.

use std::cell::RefCell;
use std::io;
use std::sync::Once;

use redlock_locks::lock::{KEY_BLOCKER, STATE_DIGITS, Token};
use tokio::time::Instant;
use tracing_subscriber::filter::{FilterExt, LevelFilter, dynamic_filter_fn};
use tracing_subscriber::layer::{Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

use crate::schedule::Ms;
use crate::world::Machine;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Line {
    /// On the schedule's time scale.
    pub(crate) at: Ms,
    /// `None` if it concerns all locks.
    pub(crate) lock: Option<usize>,
    pub(crate) text: String,
}

#[derive(Default)]
struct History {
    began: Option<Instant>,
    lines: Vec<Line>,
}

thread_local! {
    static HISTORY: RefCell<Option<History>> = const { RefCell::new(None) };
}

/// Sends the logs of every thread that records to its history, and those of a scenario's proxy to its reader.
///
/// The subscriber is global, since `tracing` caches for the whole process whether a log statement is enabled. A thread
/// without a subscriber that reaches one first would disable it for the others.
pub(crate) fn capture_logs() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let logs = tracing_subscriber::fmt::layer().without_time().with_target(false).with_ansi(false);
        let is_recording = dynamic_filter_fn(|what, _| what.is_event() && HISTORY.with_borrow(Option::is_some));
        let level = std::env::var("REDLOCK_LEVEL").map_or(LevelFilter::INFO, |it| it.parse().expect("a log level"));
        let logs = logs.with_writer(|| Log).with_filter(level.and(is_recording));

        let own_logs = tracing_subscriber::fmt::layer().without_time().with_ansi(false);
        let is_followed = dynamic_filter_fn(|what, _| what.is_event() && OwnLog::reader().is_some());
        let own_logs = own_logs.with_writer(|| OwnLog).with_filter(level.and(is_followed));
        tracing_subscriber::registry().with(logs).with(own_logs).with(crate::transitions::collector()).init();
    });
}

/// Runs a world, and returns its history, which includes the proxies' logs.
pub(crate) fn record<T>(run: impl FnOnce() -> T) -> (T, Vec<Line>) {
    HISTORY.set(Some(History::default()));
    (run(), HISTORY.take().unwrap_or_default().lines)
}

/// Runs another world, which is not part of the history.
pub(crate) fn unrecorded<T>(run: impl FnOnce() -> T) -> T {
    let history = HISTORY.take();
    let result = run();
    HISTORY.set(history);
    result
}

/// Starts the schedule's time scale. Nothing is recorded before.
pub(crate) fn begin() {
    HISTORY.with_borrow_mut(|history| history.as_mut().map(|history| history.began = Some(Instant::now())));
}

pub(crate) fn note(lock: Option<usize>, text: impl FnOnce() -> String) {
    HISTORY.with_borrow_mut(|history| {
        if let Some(History { began: Some(began), lines }) = history {
            lines.push(Line { at: crate::world::millis(began.elapsed()), lock, text: text() });
        }
    });
}

/// Returns enough of a record to tell it from the others.
pub(crate) fn label(record: &[u8]) -> String {
    if record == KEY_BLOCKER.as_bytes() {
        return "a key blocker".to_owned();
    }
    let digits = record.strip_suffix(b".shared").unwrap_or(record);
    let (digits, state) = digits.split_at(digits.len() - Token::value_in(digits).map_or(0, |_| STATE_DIGITS));
    let ballots = state.get(5..).unwrap_or_default().chunks(7).map(|it| format!("/{}", it[5..].escape_ascii()));
    format!("…{}{}", digits[digits.len().saturating_sub(6)..].escape_ascii(), ballots.collect::<Vec<_>>().concat())
}

struct Log;

impl io::Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        note(None, || format!("    log: {:.600}", String::from_utf8_lossy(line).trim()));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The log of the proxy whose task is running.
struct OwnLog;

impl OwnLog {
    fn reader() -> Option<&'static (dyn Fn(String) + Send + Sync)> {
        Some(Machine::current()?.log.get()?)
    }
}

impl io::Write for OwnLog {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        Self::reader().expect("the filter has found it")(String::from_utf8_lossy(line).trim_end().to_owned());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
