//! The generator's connections: many sockets, one thread, few system calls.
//!
//! Commands that are sent while replies are processed are batched into one write per connection and loop iteration.
//! Each connection keeps a FIFO of the requests that await a reply.

#[cfg(target_os = "linux")]
mod epoll;
#[cfg(not(target_os = "linux"))]
mod poll;

use std::collections::VecDeque;
use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::mem;
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::buffer::spare_capacity;
use rustix::io::Errno;

#[cfg(target_os = "linux")]
use self::epoll::Poller;
#[cfg(not(target_os = "linux"))]
use self::poll::Poller;
use crate::wire::{Reply, put_bulk, put_command};

/// The buffer space that is reserved for one read from a socket, in bytes.
const READ_BYTES: usize = 64 * 1024;

/// A tag that the load generator stores with each request and gets back with its reply. It names the simulated client
/// and the step of its operation, since a reply may arrive after the client has moved on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestTag {
    /// The index of the simulated client that sent the request.
    pub client: usize,
    /// Which step of the client's operation sent the request, such as the lock or the release. Each workload defines
    /// its own numbering.
    pub step: u32,
}

/// The load generator's pipelined connections and their event loop. A connection is addressed by its index, in
/// the order of opening.
pub struct Lines {
    poller: Poller,
    all: Vec<Line>,
    /// The indices of the connections with pending output.
    unwritten: Vec<usize>,
    /// The buffer for the poller's results, which is reused between iterations of the event loop.
    events: Vec<Event>,
    input: Vec<u8>,
}

/// A connection that is ready.
struct Event {
    line: usize,
    is_readable: bool,
    is_writable: bool,
}

struct Line {
    /// A TCP or Unix socket.
    stream: OwnedFd,
    /// The received bytes of a reply that is not complete yet.
    partial_reply: Vec<u8>,
    output: Vec<u8>,
    /// Whether the last write would have blocked; the poller reports when the socket is writable again.
    is_blocked: bool,
    pending: VecDeque<RequestTag>,
}

/// Opens a non-blocking socket to `host:port` or `unix:path`.
fn open(address: &str) -> io::Result<OwnedFd> {
    let socket: OwnedFd = if let Some(path) = address.strip_prefix("unix:") {
        UnixStream::connect(path)?.into()
    } else {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.into()
    };
    rustix::io::ioctl_fionbio(&socket, true)?;
    Ok(socket)
}

impl Lines {
    /// Connects to each of the addresses.
    pub fn connect<A: AsRef<str> + Display>(addresses: impl IntoIterator<Item = A>) -> Self {
        let mut all = Vec::new();
        for address in addresses {
            let stream = open(address.as_ref());
            let stream = stream.unwrap_or_else(|error| panic!("cannot connect to {address}: {error}"));
            let (partial_reply, output, pending) = (Vec::new(), Vec::new(), VecDeque::new());
            all.push(Line { stream, partial_reply, output, is_blocked: false, pending });
        }
        let (events, input) = (Vec::new(), Vec::with_capacity(2 * READ_BYTES));
        Self { poller: Poller::new(&all), all, unwritten: Vec::new(), events, input }
    }

    /// Returns the number of connections.
    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// Returns the number of outstanding replies.
    pub fn pending(&self) -> usize {
        self.all.iter().map(|line| line.pending.len()).sum()
    }

    /// Queues `command` on the connection with index `line`, to be written in the next iteration of the event loop.
    /// `ask` is handed back with the reply.
    pub fn send(&mut self, line: usize, ask: RequestTag, command: &[&[u8]]) {
        put_command(self.output(line, ask), command);
    }

    /// Queues a command on the connection with index `line`. `prefix` is its RESP encoding without the final argument
    /// `last`. `ask` is a tag that is handed back with the reply.
    pub fn send_with_prefix(&mut self, line: usize, ask: RequestTag, prefix: &[u8], last: &[u8]) {
        let output = self.output(line, ask);
        output.extend_from_slice(prefix);
        put_bulk(output, last);
    }

    /// Queues an already RESP-encoded `command` on the connection with index `line`. `ask` is a tag that is handed back
    /// with the reply.
    pub fn send_encoded(&mut self, line: usize, ask: RequestTag, command: &[u8]) {
        self.output(line, ask).extend_from_slice(command);
    }

    fn output(&mut self, line: usize, ask: RequestTag) -> &mut Vec<u8> {
        let Line { output, pending, is_blocked, .. } = &mut self.all[line];
        if output.is_empty() && !*is_blocked {
            self.unwritten.push(line);
        }
        pending.push_back(ask);
        output
    }

    /// Starts a timer that wakes the event loop every `interval`.
    pub fn tick(&mut self, interval: Duration) {
        self.poller.tick(interval);
    }

    /// Runs one iteration of the event loop: writes pending output, waits up to `max_wait` for input, and passes each
    /// reply to `take` with its request's tag. Returns whether any socket was ready.
    pub fn turn(&mut self, max_wait: Duration, mut take: impl FnMut(&mut Self, RequestTag, Reply<'_>)) -> bool {
        let mut unwritten = mem::take(&mut self.unwritten);
        for line in unwritten.drain(..) {
            self.write(line);
        }
        self.unwritten = unwritten;
        let mut events = mem::take(&mut self.events);
        match self.poller.wait(&self.all, max_wait, &mut events) {
            Ok(()) | Err(Errno::INTR) => {}
            Err(error) => panic!("cannot wait for replies: {error}"),
        }
        let is_ready = !events.is_empty();
        for event in events.drain(..) {
            if event.is_writable {
                self.write(event.line);
            }
            if event.is_readable {
                self.read(event.line, &mut take);
            }
        }
        self.events = events;
        is_ready
    }

    fn write(&mut self, number: usize) {
        let line = &mut self.all[number];
        let mut written = 0;
        let mut is_blocked = false;
        while written < line.output.len() && !is_blocked {
            match rustix::io::write(&line.stream, &line.output[written..]) {
                Ok(length) => written += length,
                Err(error) if error.kind() == ErrorKind::WouldBlock => is_blocked = true,
                Err(error) => panic!("connection {number} takes no more commands: {error}"),
            }
        }
        line.output.drain(..written);
        if is_blocked != line.is_blocked {
            line.is_blocked = is_blocked;
            #[cfg(target_os = "linux")]
            self.poller.update(number, line);
        }
    }

    fn read(&mut self, number: usize, take: &mut impl FnMut(&mut Self, RequestTag, Reply<'_>)) {
        let mut input = mem::take(&mut self.input);
        let line = &mut self.all[number];
        input.append(&mut line.partial_reply);
        input.reserve(READ_BYTES);
        match rustix::io::read(&line.stream, spare_capacity(&mut input)) {
            Ok(0) => panic!("connection {number} was closed with {} replies pending", line.pending.len()),
            Ok(_) | Err(Errno::AGAIN | Errno::INTR) => {}
            Err(error) => panic!("connection {number} is lost with {} replies pending: {error}", line.pending.len()),
        }
        let mut taken = 0;
        loop {
            let next = Reply::first_of(&input[taken..]);
            let next = next.unwrap_or_else(|_| panic!("no reply: \"{}\"", input[taken..].escape_ascii()));
            let Some((reply, length)) = next else { break };
            taken += length;
            let ask = self.all[number].pending.pop_front();
            take(self, ask.unwrap_or_else(|| panic!("unexpected reply {reply:?}")), reply);
        }
        self.all[number].partial_reply.extend_from_slice(&input[taken..]);
        input.clear();
        self.input = input;
    }
}
