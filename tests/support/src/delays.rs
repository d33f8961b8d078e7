//! Ports that lead to other ports with a fixed round-trip time.
//!
//! A [`Relay`](crate::Relay) uses tokio's timer, which rounds each delay up by as much as two milliseconds, and a thread for
//! each port. Here one thread serves all ports with the kernel's timers, on Linux. Bandwidth and buffering are
//! unlimited.

#![expect(clippy::disallowed_methods, reason = "a bound would let one stalled connection delay the others")]

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf, split};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep_until};

use crate::background::Background;
use crate::sockets::{Stream, connect};

/// A set of delayed routes. Dropping it closes them.
#[derive(Debug)]
pub struct Delays(Background);

impl Delays {
    /// Starts the thread, without routes.
    pub fn start() -> Self {
        Self(Background::start("delays"))
    }

    /// Returns a loopback port that leads to `target`, with half of `round_trip` in each direction. That is `target`
    /// itself if `round_trip` is zero.
    pub fn route(&self, target: u16, round_trip: Duration) -> u16 {
        if round_trip.is_zero() {
            return target;
        }

        let (line, in_flight) = unbounded_channel();
        self.0.tasks.spawn(async move { deliver(in_flight, round_trip / 2).await.expect("the kernel's timers work") });
        self.0.serve(move |near| carry(near, target, line.clone()))
    }
}

/// Bytes in flight. The receiver gets EOF when the last handle of `sink` is dropped.
struct Chunk {
    sent: Instant,
    bytes: Vec<u8>,
    sink: UnboundedSender<Vec<u8>>,
}

async fn carry(near: Stream, target: u16, line: UnboundedSender<Chunk>) {
    let Ok(far) = connect(&format!("127.0.0.1:{target}")).await else { return };
    let ((from_near, to_near), (from_far, to_far)) = (split(near), split(far));
    tokio::join!(biased; forward(from_near, to_far, line.clone()), forward(from_far, to_near, line));
}

async fn forward(mut source: ReadHalf<Stream>, mut destination: WriteHalf<Stream>, line: UnboundedSender<Chunk>) {
    let (sink, mut arrived) = unbounded_channel::<Vec<u8>>();
    let read = async move {
        let mut buffer = vec![0; 16 * 1024];
        loop {
            let length = source.read(&mut buffer).await.unwrap_or(0);
            let chunk = Chunk { sent: Instant::now(), bytes: buffer[..length].to_vec(), sink: sink.clone() };
            if line.send(chunk).is_err() || length == 0 || sink.is_closed() {
                return;
            }
        }
    };
    let write = async move {
        while let Some(bytes) = arrived.recv().await
            && destination.write_all(&bytes).await.is_ok()
        {}
        let _ = destination.shutdown().await;
    };
    tokio::join!(read, write);
}

/// All chunks of a route have the same delay, so they are due in order.
async fn deliver(mut in_flight: UnboundedReceiver<Chunk>, delay: Duration) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if crate::simulated::simulator().is_none() {
        return deliver_precisely(in_flight, delay).await;
    }

    while let Some(Chunk { sent, bytes, sink }) = in_flight.recv().await {
        sleep_until(sent + delay).await;
        // The receiver may have closed its connection.
        let _ = sink.send(bytes);
    }
    Ok(())
}

#[cfg(target_os = "linux")]
async fn deliver_precisely(mut in_flight: UnboundedReceiver<Chunk>, delay: Duration) -> io::Result<()> {
    use rustix::time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
    };
    use tokio::io::unix::AsyncFd;

    #[expect(deprecated, reason = "it is sound for an `OwnedFd`, and its successor is unsafe")]
    let timer = AsyncFd::new(timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?)?;
    while let Some(Chunk { sent, bytes, sink }) = in_flight.recv().await {
        while let Some(left) = delay.checked_sub(sent.elapsed()).filter(|left| !left.is_zero()) {
            let it_value = left.try_into().map_err(io::Error::other)?;
            let once = Itimerspec { it_interval: Timespec::default(), it_value };
            timerfd_settime(&timer, TimerfdTimerFlags::empty(), &once)?;
            timer.readable().await?.clear_ready();
        }
        // The receiver may have closed its connection.
        let _ = sink.send(bytes);
    }
    Ok(())
}
