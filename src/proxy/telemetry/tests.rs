use std::sync::mpsc::{Receiver, Sender, channel};

use super::*;
use crate::limits::LOGGED_TEXT_BYTES;

/// A sink that reports each write, then blocks until the test lets it proceed.
struct Stalling {
    arrived: Sender<Vec<u8>>,
    proceed: Receiver<()>,
}

impl Write for Stalling {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.arrived.send(bytes.to_vec()).map_err(io::Error::other)?;
        self.proceed.recv().map_err(io::Error::other)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn stalled_stderr_never_blocks_and_drops_are_counted() {
    let ((arrived, written), (go, proceed), (report_drops, drops)) = (channel(), channel(), channel());
    let on_dropped = move |dropped| report_drops.send(dropped).expect("the test is receiving");
    let (lines, log) = LogWriter::spawn(Stalling { arrived, proceed }, 10, on_dropped).expect("a thread");

    (&lines).write_all(b"first\n").expect("never fails");
    assert_eq!(written.recv().expect("written"), b"first\n");
    // The thread is blocked in its write. Ten bytes fit in the buffer, and the rest is dropped without blocking.
    for line in [b"1234\n", b"5678\n", b"lost\n", b"gone\n"] {
        (&lines).write_all(line).expect("never fails");
    }
    assert!(!log.flush(Duration::ZERO), "nothing has been written yet");

    go.send(()).expect("the log thread is running");
    assert_eq!(written.recv().expect("written"), b"1234\n5678\n");
    go.send(()).expect("the log thread is running");
    assert_eq!(drops.recv().expect("the drops are reported"), 2);
    assert!(log.flush(Duration::from_secs(30)));
}

#[test]
fn text_truncates_long_keys_and_escapes_invalid_utf8() {
    assert_eq!(text(b"job:7"), "job:7");
    assert_eq!(text(b"j\xc3\xb6b\xff"), "j\u{f6}b\\xff");
    let long = text(&[b'k'; LOGGED_TEXT_BYTES + 1]);
    assert_eq!(long, format!("{}\u{2026}", "k".repeat(LOGGED_TEXT_BYTES)));
}

#[test]
fn the_last_line_is_written_before_the_process_ends() {
    let ((arrived, written), (go, proceed)) = (channel(), channel());
    let (lines, log) = LogWriter::spawn(Stalling { arrived, proceed }, 100, |_| ()).expect("a thread");
    (&lines).write_all(b"goodbye\n").expect("never fails");
    go.send(()).expect("the log thread is running");
    drop(log);
    assert_eq!(written.try_recv().expect("written by now"), b"goodbye\n");
}

#[test]
fn log_filter_rejects_misspelt_levels() {
    for filter in
        ["info", "WARN", "off", "redlock_proxy=debug,warn", "redlock_proxy::primary=trace", "[client{id=7}]=debug"]
    {
        assert_eq!(check_filter(filter), Ok(()), "{filter}");
    }
    for (filter, reason) in [
        ("", "it is empty"),
        (" , ", "it is empty"),
        ("inof", "`inof` is not a log level"),
        ("info,redlock_proxy", "`redlock_proxy` is not a log level"),
        ("redlock_proxy=loud", "expected one of"),
        ("[client=debug", "invalid"),
    ] {
        let error = check_filter(filter).expect_err(filter);
        assert!(error.contains(reason), "{filter}: {error}");
    }
}
