//! Captures the stderr of a child process.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use crate::history::logged::LoggedHolds;
use crate::process::Process;
use crate::waiting::TIMEOUT;

/// Maximum number of lines kept. The oldest are dropped first.
const LINES_KEPT: usize = 20_000;

/// The lines read from a pipe. A dedicated thread reads them, so the writer never blocks.
#[derive(Debug, Clone)]
pub(super) struct Log(Arc<Mutex<Lines>>);

#[derive(Debug, Default)]
struct Lines {
    kept: VecDeque<String>,
    forgotten: u64,
    ended: bool,
    /// The first line that reports a panic. It is never dropped.
    panic: Option<String>,
}

impl Log {
    /// Follows the standard error of `process`, which must be piped.
    pub(super) fn of(process: &Process, history: Option<LoggedHolds>) -> Self {
        let Some(program) = process.simulated() else {
            return Self::follow(process.child().stderr.take().expect("its standard error is piped"), history);
        };
        assert!(history.is_none(), "a simulated proxy's log has no other format");

        // Each line is passed on as it is written, so there is no end to wait for.
        let log = Self(Arc::new(Lines { ended: true, ..Lines::default() }.into()));
        let writer = log.clone();
        program.follow_log(Box::new(move |line| writer.push(line)));
        log
    }

    fn follow(pipe: impl io::Read + Send + 'static, history: Option<LoggedHolds>) -> Self {
        let log = Self(Arc::default());
        let writer = log.clone();
        let read_all = move || {
            let mut pipe = BufReader::new(pipe);
            let mut line = Vec::new();
            while matches!(pipe.read_until(b'\n', &mut line), Ok(length) if length > 0) {
                let text = String::from_utf8_lossy(&line).trim_end().to_owned();
                if !history.as_ref().is_some_and(|history| history.read(&text)) {
                    writer.push(text);
                }
                line.clear();
            }
            writer.lines(|lines| lines.ended = true);
        };
        thread::Builder::new().name("log".into()).spawn(read_all).expect("a thread can be started");
        log
    }

    fn push(&self, line: String) {
        self.lines(|lines| {
            if lines.panic.is_none() && line.contains(" panicked") {
                lines.panic = Some(line.clone());
            }
            if lines.kept.len() == LINES_KEPT {
                lines.kept.pop_front();
                lines.forgotten += 1;
            }
            lines.kept.push_back(line);
        });
    }

    pub(super) fn find(&self, text: &str) -> Option<String> {
        self.lines(|lines| lines.kept.iter().find(|line| line.contains(text)).cloned())
    }

    pub(super) fn text(&self) -> String {
        self.lines(|lines| {
            let mut text = String::new();
            if lines.forgotten > 0 {
                text = format!("({} earlier lines are not kept)\n", lines.forgotten);
            }
            for line in &lines.kept {
                text.push_str(line);
                text.push('\n');
            }
            text
        })
    }

    /// Waits for EOF on the pipe, which may still hold output after the process has exited.
    pub(super) fn wait_for_end(&self) {
        self.wait_up_to(TIMEOUT);
    }

    fn wait_up_to(&self, limit: Duration) {
        let started = Instant::now();
        while !self.lines(|lines| lines.ended) && started.elapsed() < limit {
            thread::sleep(Duration::from_millis(1));
        }
    }

    /// Fails the test if the process, which has ended, has reported a panic.
    pub(super) fn assert_no_panic(&self) {
        if thread::panicking() {
            return;
        }

        // A wrapper's child may keep the pipe open.
        self.wait_up_to(Duration::from_secs(1));
        if let Some(line) = self.lines(|lines| lines.panic.take()) {
            panic!("the proxy has reported a panic: {line}\n{}", self.text());
        }
    }

    fn lines<T>(&self, look: impl FnOnce(&mut Lines) -> T) -> T {
        look(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
