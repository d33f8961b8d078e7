//! Forwards one direction of one connection: each chunk read is queued with a due time and written at that time.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::{Direction, Fault, Link, Shared};
use crate::sockets::Stream;

/// How a connection ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    /// The connection is closed gracefully, with FIN.
    Close,
    /// The connection is aborted with RST.
    Reset,
}

/// Maximum number of bytes that the relay buffers in one direction of a connection. At this limit it stops reading and
/// leaves data in the kernel's buffers.
const MAX_QUEUED_BYTES: usize = 64 * 1024 * 1024;

enum Piece {
    Bytes(Vec<u8>),
    /// The sender's stream has ended.
    End,
    /// The sender has reset the connection.
    Reset,
}

/// Forwards the data of one direction of one relayed TCP connection, and applies the injected fault to it.
pub(super) struct Pump<'a> {
    shared: &'a Shared,
    link: &'a Link,
    direction: Direction,
    sink: WriteHalf<&'a mut Stream>,
    faults: watch::Receiver<Fault>,
    half_closes: watch::Receiver<u64>,
    fault: Fault,
    queue: VecDeque<(Instant, Piece)>,
    queued: usize,
    /// Whether the sender's stream has ended, or a half-close was injected.
    ended: bool,
    /// Number of bytes that may still be forwarded before a `Truncate` fault closes the connection.
    remaining: u64,
    /// The earliest time for the next write while a `Drip` fault forwards data in small chunks with pauses.
    not_before: Instant,
    random: StdRng,
}

impl<'a> Pump<'a> {
    pub(super) fn new(
        shared: &'a Shared,
        link: &'a Link,
        direction: Direction,
        sink: WriteHalf<&'a mut Stream>,
        half_closes: watch::Receiver<u64>,
    ) -> Self {
        let stream = link.id * 2 + direction as u64;
        let mut pump = Self {
            shared,
            link,
            direction,
            sink,
            faults: shared.fault(direction).subscribe(),
            half_closes,
            fault: Fault::Forward,
            queue: VecDeque::new(),
            queued: 0,
            ended: false,
            remaining: 0,
            not_before: Instant::now(),
            // Multiplying by an odd constant spreads consecutive stream numbers over the seed space.
            random: StdRng::seed_from_u64(shared.seed ^ stream.wrapping_mul(0x9E37_79B9_7F4A_7C15)),
        };
        pump.apply_fault();
        pump
    }

    /// Forwards data, applying the current fault, until EOF has been passed on. An error ends the whole connection.
    pub(super) async fn run(mut self, mut source: ReadHalf<&mut Stream>) -> Result<(), End> {
        let mut buffer = vec![0; 64 * 1024];
        loop {
            if self.is_truncated() {
                return Err(End::Close);
            }
            let due = self.due();
            let reads = self.reads();
            tokio::select! {
                biased;
                Ok(()) = self.faults.changed() => self.apply_fault(),
                Ok(()) = self.half_closes.changed() => self.half_close(),
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                    if self.deliver().await? {
                        return Ok(());
                    }
                }
                read = source.read(&mut buffer), if reads => {
                    let piece = match read {
                        Ok(0) => Piece::End,
                        Ok(length) => Piece::Bytes(buffer[..length].to_vec()),
                        Err(_) => Piece::Reset,
                    };
                    if let (Direction::ToServer, Piece::Bytes(request)) = (self.direction, &piece) {
                        self.shared.check_trap(request);
                    }
                    // A fault that was set while these bytes were in flight applies to them.
                    self.apply_fault();
                    self.arrive(piece);
                }
            }
        }
    }

    fn apply_fault(&mut self) {
        let fault = *self.faults.borrow_and_update();
        if fault == self.fault {
            return;
        }
        self.fault = fault;
        match fault {
            Fault::BlackHole => self.queue.clear(),
            Fault::Truncate { after } => self.remaining = after,
            _ => {}
        }
        if self.queue.is_empty() {
            self.queued = 0;
        }
    }

    fn reads(&self) -> bool {
        !self.ended && self.fault != Fault::Stall && self.queued < MAX_QUEUED_BYTES
    }

    fn is_truncated(&self) -> bool {
        matches!(self.fault, Fault::Truncate { .. }) && self.remaining == 0
    }

    fn half_close(&mut self) {
        if !self.ended {
            self.ended = true;
            self.enqueue(Piece::End, Duration::ZERO);
        }
    }

    /// Handles data, EOF or a reset from the sender.
    fn arrive(&mut self, piece: Piece) {
        if let Piece::Bytes(bytes) = &piece {
            self.link.read(self.direction).fetch_add(bytes.len() as u64, Ordering::Relaxed);
        } else {
            self.ended = true;
        }
        if self.fault == Fault::BlackHole || self.link.swallowed.load(Ordering::Acquire) {
            return;
        }

        let (Fault::Split { cuts, pause }, Piece::Bytes(bytes)) = (self.fault, &piece) else {
            return self.enqueue(piece, Duration::ZERO);
        };
        for (index, part) in (0..).zip(cuts.split(bytes, &mut self.random)) {
            self.enqueue(Piece::Bytes(part), pause * index);
        }
    }

    fn enqueue(&mut self, piece: Piece, delay: Duration) {
        let mut due = Instant::now() + self.shared.latency + delay;
        if let Fault::Delay { latency, jitter } = self.fault {
            due += latency + self.random_part(jitter);
        }
        // Preserve order: a piece is never due before the previous one.
        if let Some(&(last, _)) = self.queue.back() {
            due = due.max(last);
        }
        if let Piece::Bytes(bytes) = &piece {
            self.queued += bytes.len();
        }
        self.queue.push_back((due, piece));
    }

    fn random_part(&mut self, most: Duration) -> Duration {
        let most = u64::try_from(most.as_nanos()).unwrap_or(u64::MAX);
        Duration::from_nanos(self.random.random_range(0..=most))
    }

    /// Returns when the next write is due, or `None` if the queue is empty or the fault blocks writes.
    fn due(&self) -> Option<Instant> {
        let (due, _) = self.queue.front()?;
        match self.fault {
            Fault::Hold | Fault::BlackHole => None,
            Fault::Drip { .. } => Some((*due).max(self.not_before)),
            _ => Some(*due),
        }
    }

    /// Writes the queued data whose injected delay has passed. Returns `true` if it forwarded EOF; an error says how to
    /// end the connection.
    async fn deliver(&mut self) -> Result<bool, End> {
        let bytes = self.take_due();
        if bytes.is_empty() {
            return match self.queue.pop_front() {
                Some((_, Piece::Reset)) => Err(End::Reset),
                _ => self.sink.shutdown().await.map(|()| true).map_err(|_| End::Reset),
            };
        }
        self.queued -= bytes.len();
        // Count before writing, so that a test that has received the bytes also sees them in the counter.
        self.link.delivered(self.direction).fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.sink.write_all(&bytes).await.map(|()| false).map_err(|_| End::Reset)
    }

    /// Dequeues the bytes that may be written now. The result is empty if EOF or a reset is next in the queue.
    fn take_due(&mut self) -> Vec<u8> {
        let now = Instant::now();
        let most = match self.fault {
            Fault::Drip { bytes, pause } => {
                // Counted from when this chunk was due, or a late timer would lower the rate.
                self.not_before = self.due().unwrap_or(now) + pause;
                bytes.max(1)
            }
            Fault::Truncate { .. } => usize::try_from(self.remaining).unwrap_or(usize::MAX),
            _ => usize::MAX,
        };
        let mut taken = Vec::new();
        while taken.len() < most {
            match self.queue.front_mut() {
                Some((due, Piece::Bytes(bytes))) if *due <= now => {
                    if bytes.len() > most - taken.len() {
                        taken.extend(bytes.drain(..most - taken.len()));
                    } else {
                        taken.append(bytes);
                        self.queue.pop_front();
                    }
                }
                _ => break,
            }
        }
        if matches!(self.fault, Fault::Truncate { .. }) {
            self.remaining -= taken.len() as u64;
        }
        taken
    }
}
