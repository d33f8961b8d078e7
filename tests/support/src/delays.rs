//! Ports that lead to other ports with a fixed round-trip time.
//!
//! A [`Relay`](crate::Relay) uses tokio's timer, which rounds each delay up by as much as two milliseconds, and a thread for
//! each port. Here one thread serves all ports with the kernel's timers, on Linux. Bandwidth and buffering are
//! unlimited.

#![expect(clippy::disallowed_methods, reason = "a bound would let one stalled connection delay the others")]

use std::io;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::background::Background;
use crate::ports::{Listener, free_port};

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
        let _runtime = self.0.handle().enter();
        let bind = |port| Some((port, Listener::bind_async(port).ok()?));
        let (port, listener) = (0..20).find_map(|_| bind(free_port())).expect("one of 20 ports stays free");
        let (line, in_flight) = unbounded_channel();
        tokio::spawn(async move { deliver(in_flight, round_trip / 2).await.expect("the kernel's timers work") });
        tokio::spawn(accept(listener, target, line));
        port
    }
}

/// Bytes in flight. The receiver gets EOF when the last handle of `sink` is dropped.
struct Chunk {
    sent: Instant,
    bytes: Vec<u8>,
    sink: UnboundedSender<Vec<u8>>,
}

async fn accept(listener: Listener<TcpListener>, target: u16, line: UnboundedSender<Chunk>) {
    loop {
        let (near, _) = listener.accept().await.expect("a connection can be accepted");
        let Ok(far) = TcpStream::connect((Ipv4Addr::LOCALHOST, target)).await else { continue };
        if near.set_nodelay(true).and(far.set_nodelay(true)).is_ok() {
            let (from_near, to_near) = near.into_split();
            let (from_far, to_far) = far.into_split();
            tokio::spawn(forward(from_near, to_far, line.clone()));
            tokio::spawn(forward(from_far, to_near, line.clone()));
        }
    }
}

async fn forward(mut source: OwnedReadHalf, mut destination: OwnedWriteHalf, line: UnboundedSender<Chunk>) {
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
    };
    tokio::join!(read, write);
}

/// All chunks of a route have the same delay, so they are due in order.
#[cfg(target_os = "linux")]
async fn deliver(mut in_flight: UnboundedReceiver<Chunk>, delay: Duration) -> io::Result<()> {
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

#[cfg(not(target_os = "linux"))]
async fn deliver(mut in_flight: UnboundedReceiver<Chunk>, delay: Duration) -> io::Result<()> {
    while let Some(Chunk { sent, bytes, sink }) = in_flight.recv().await {
        tokio::time::sleep_until((sent + delay).into()).await;
        // The receiver may have closed its connection.
        let _ = sink.send(bytes);
    }
    Ok(())
}
