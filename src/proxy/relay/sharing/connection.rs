//! A connection to the upstream that multiplexes the requests of many clients.
//!
//! Clients enqueue complete requests with one reply each, and the server replies in order, so a FIFO queue maps replies
//! to clients. One task batches the writes and does all reads, which saves most of the system calls that dedicated
//! connections need.
//!
//! A client that does not read never blocks the others: its replies are buffered in its inbox. Backpressure is applied
//! to the server only if no other client has a reply outstanding. A connection on which a large or slow reply would
//! cause head-of-line blocking is phased out (it drains): outstanding requests are answered, its clients move to
//! another connection, and it closes. The same happens once it is a few minutes old.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;
use std::{fmt, io, mem};

use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use redlock_net::{Socket, is_temporary};
use redlock_resp::{Extent, ReplyScanner, encode_request};
use tokio::io::Interest;
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout};

use super::inbox::{ClientInbox, UnreadReplies};
use super::monitors::{address_of, record_internal_from};
use crate::limits::{
    OUTPUT_CHUNK_BYTES, SHARED_IDLE_TIMEOUT, SHARED_INBOX_BYTES, SHARED_NESTING, SHARED_QUEUE_BYTES, SHARED_YIELD_BYTES,
};
use crate::relay::{Attachment, ConnectOptions, Upstreams};

/// Parameters of one shared connection.
pub(crate) struct SharedSettings {
    /// The settings that all clients of the shared connection have in common: protocol version, name, library,
    /// credentials and database.
    pub(crate) options: ConnectOptions,
    /// The database to select again after each Lua script on a shared connection, since on some servers a script's
    /// `SELECT` outlives the script. `None` if the server is known not to need that.
    pub(crate) database_after_script: Option<String>,
    /// How long the server may be silent while a reply is outstanding before the shared connection counts as stalled,
    /// and its clients move to another.
    pub(crate) stall_timeout: Duration,
    pub(crate) lifetime: Duration,
}

/// The state of an upstream connection that many clients share, accessed by those clients and by its I/O task.
pub(crate) struct SharedConnection {
    /// The socket to the upstream, or `None` once the connection has ended.
    link: Mutex<Option<SharedSocket>>,
    /// The socket's local address.
    address: Option<SocketAddr>,
    queue: Mutex<SharedQueue>,
    /// Wakes the I/O task.
    wakeup: Notify,
    /// Whether the shared connection is being phased out or has ended, and so should get no new requests.
    is_over: AtomicBool,
    is_full: AtomicBool,
    attachment: Attachment,
    unread: Arc<UnreadReplies>,
    settings: SharedSettings,
}

/// The socket of a shared upstream connection, which its I/O task reads and writes. Clients also inspect it, to detect
/// an EOF that the task has not read yet.
struct SharedSocket {
    socket: Socket,
    /// Whether no request is outstanding on the shared upstream connection, so that its socket becomes readable only if
    /// the server closes it.
    is_idle: bool,
    /// Whether the last write to the socket left bytes unsent because it would have blocked.
    was_blocked: bool,
}

/// The requests that are waiting to be written to a shared connection, and each client's buffer for replies.
#[derive(Default)]
struct SharedQueue {
    requests: BytesMut,
    pending: VecDeque<PendingReplies>,
    inboxes: BTreeMap<u64, Arc<ClientInbox>>,
    /// Whether the shared connection's I/O task has ended, so that no more replies will arrive.
    has_ended: bool,
}

/// One client's handle to a shared connection.
pub struct ConnectionShare {
    number: u64,
    shared: Arc<SharedConnection>,
    inbox: Arc<ClientInbox>,
}

impl SharedConnection {
    /// Turns `socket` into a shared connection and spawns its I/O task, which runs for as long as the connection is in
    /// use. Returns the connection and a handle for its first client. The handle is `None` if the server is no longer
    /// the upstream.
    pub(crate) fn begin(
        socket: Socket,
        attachment: Attachment,
        settings: SharedSettings,
        upstreams: Arc<Upstreams>,
    ) -> (Arc<Self>, Option<ConnectionShare>) {
        let shared = Arc::new(Self {
            address: address_of(&socket),
            // Not idle until the task has checked that nothing is left to read.
            link: Mutex::new(Some(SharedSocket { socket, is_idle: false, was_blocked: false })),
            queue: Mutex::default(),
            wakeup: Notify::new(),
            is_over: AtomicBool::new(false),
            is_full: AtomicBool::new(false),
            attachment,
            unread: Arc::clone(&upstreams.pools.unread),
            settings,
        });
        let share = shared.join();
        tokio::spawn(upstreams.clock.host(SharedTask { shared: Arc::clone(&shared), upstreams }.run()));
        (shared, share)
    }

    /// Adds a client to the shared connection, and returns the client's handle. Returns `None` if the connection is
    /// draining or has ended.
    pub(crate) fn join(self: &Arc<Self>) -> Option<ConnectionShare> {
        static NUMBERS: AtomicU64 = AtomicU64::new(0);
        let mut queue = self.queue.lock();
        if self.is_over() {
            return None;
        }
        let number = NUMBERS.fetch_add(1, Ordering::Relaxed);
        let inbox = Arc::new(ClientInbox::new(&self.unread));
        queue.inboxes.insert(number, Arc::clone(&inbox));
        Some(ConnectionShare { number, shared: Arc::clone(self), inbox })
    }

    /// Returns the number of clients that use this shared upstream connection.
    pub(crate) fn clients(&self) -> usize {
        self.queue.lock().inboxes.len()
    }

    pub(crate) fn is_over(&self) -> bool {
        // An idle connection becomes readable only if the server has closed it.
        let has_ended = |link: &SharedSocket| link.is_idle && link.socket.is_readable();
        self.is_over.load(Ordering::Acquire)
            || self.attachment.is_retired()
            || self.link.try_lock().is_some_and(|link| link.as_ref().is_none_or(has_ended))
    }

    /// Starts phasing out the shared upstream connection: each client moves to another once it has received its
    /// replies.
    pub(crate) fn start_draining(&self) {
        if !self.is_over.swap(true, Ordering::AcqRel) {
            self.queue.lock().inboxes.values().for_each(|inbox| inbox.wake_to_drain());
            self.wakeup.notify_one();
        }
    }

    /// Waits until the socket is ready for `interest`, or forever if that is `None`. Errors surface on the next read or
    /// write.
    async fn ready(&self, interest: Option<Interest>) {
        poll_fn(|context| match (&*self.link.lock(), interest) {
            (Some(link), Some(interest)) => link.socket.poll_ready(context, interest).map(drop),
            _ => Poll::Pending,
        })
        .await;
    }
}

impl ConnectionShare {
    /// Returns whether the client should send no new requests over this shared upstream connection, because it is being
    /// phased out or has ended.
    pub(crate) fn is_over(&self) -> bool {
        self.shared.is_over() || self.inbox.has_ended()
    }

    /// Returns whether this client's requests or replies are large enough to delay the other clients on the same shared
    /// upstream connection.
    pub(crate) fn is_large(&self) -> bool {
        self.inbox.is_large()
    }

    /// Returns the handle that signals when this connection's server is no longer the upstream.
    pub(crate) fn attachment(&self) -> &Attachment {
        &self.shared.attachment
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.shared.is_over.load(Ordering::Acquire)
    }

    pub(crate) fn has_overflowed(&self) -> bool {
        self.inbox.is_abandoned()
    }

    /// Hides the command `words`, which the proxy is about to send on its own behalf, from clients that run `MONITOR`.
    /// See [`Line::record_internal`](crate::relay::Line::record_internal).
    pub(crate) fn record_internal(&self, words: &[&[u8]]) {
        record_internal_from(|| self.shared.address, words);
    }

    /// Makes all other clients of this shared connection move to another one, so that this client cannot delay them.
    pub(crate) fn evict_others(&self) {
        self.inbox.mark_large();
        self.shared.start_draining();
    }

    pub(crate) fn is_readable(&self) -> bool {
        self.inbox.is_readable()
    }

    pub(crate) fn try_read(&self, buffer: &mut BytesMut) -> io::Result<usize> {
        // Load the flag before taking data, so that replies delivered before the end are not missed.
        let has_ended = self.inbox.has_ended();
        let (count, has_capacity) = self.inbox.take(buffer);
        if has_capacity {
            // The I/O task may have paused reading because this inbox was full.
            self.shared.wakeup.notify_one();
        }
        if count == 0 && !has_ended { Err(ErrorKind::WouldBlock.into()) } else { Ok(count) }
    }

    pub(crate) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        if bytes.is_empty() {
            return Ok(0);
        }
        let count = count_requests(bytes).ok_or_else(|| io::Error::other("incomplete request"))?;
        let mut queue = self.shared.queue.lock();
        if queue.has_ended {
            return Err(ErrorKind::BrokenPipe.into());
        }
        if queue.requests.len() >= SHARED_QUEUE_BYTES {
            self.shared.is_full.store(true, Ordering::Release);
            return Err(ErrorKind::WouldBlock.into());
        }
        let is_first = queue.requests.is_empty();
        queue.requests.extend_from_slice(bytes);
        self.inbox.expect(count, bytes.len());
        match queue.pending.back_mut() {
            Some(pending) if Arc::ptr_eq(&pending.inbox, &self.inbox) => pending.count += count,
            _ => queue.pending.push_back(PendingReplies { inbox: Arc::clone(&self.inbox), count }),
        }
        if let Some(database) = self.shared.settings.database_after_script.as_ref().filter(|_| has_script(bytes)) {
            let select = [b"SELECT", database.as_bytes()];
            self.record_internal(&select);
            encode_request(&select, &mut queue.requests);
            queue.pending.push_back(PendingReplies { inbox: ClientInbox::discarding(&self.shared.unread), count: 1 });
        }
        drop(queue);
        if is_first {
            self.shared.wakeup.notify_one();
        }
        Ok(bytes.len())
    }

    /// Waits until the client has replies to read, or the shared connection's queue can take another request, according
    /// to `interest`. Cancel safe.
    pub(crate) async fn ready(&self, interest: Interest) {
        poll_fn(|context| {
            self.inbox.register(context.waker());
            let has_capacity = || !self.shared.is_full.load(Ordering::Acquire) || self.inbox.has_ended();
            let is_ready = (interest.is_readable() && self.is_readable())
                || (interest.is_writable() && has_capacity())
                || self.has_overflowed();
            if is_ready { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Signals that the client will send no more requests.
    pub(crate) fn leave(&self) {
        self.inbox.leave();
    }
}

impl Drop for ConnectionShare {
    fn drop(&mut self) {
        let mut queue = self.shared.queue.lock();
        queue.inboxes.remove(&self.number);
        let is_last = queue.inboxes.is_empty();
        drop(queue);
        if self.inbox.abandon() || is_last {
            self.shared.wakeup.notify_one();
        }
    }
}

/// Counts the requests in `bytes`. Returns `None` unless all are complete, well-formed RESP arrays.
fn count_requests(mut bytes: &[u8]) -> Option<u64> {
    let mut count = 0;
    while !bytes.is_empty() {
        let Extent::Complete(length) = Extent::of(bytes, bytes.len()) else { return None };
        count += 1;
        bytes = bytes.get(length..)?;
    }
    Some(count)
}

/// Returns whether `requests` may contain a command of the `EVAL` family, after which the shared connection's database
/// must be selected again. An argument that starts with `eval` is a false positive, which only costs an extra `SELECT`.
fn has_script(requests: &[u8]) -> bool {
    requests.windows(5).any(|begin| begin.eq_ignore_ascii_case(b"\neval"))
}

/// The I/O task of a shared connection.
struct SharedTask {
    shared: Arc<SharedConnection>,
    upstreams: Arc<Upstreams>,
}

impl Drop for SharedTask {
    /// Closes the shared upstream connection and signals EOF to all of its clients, however its I/O task ended.
    fn drop(&mut self) {
        *self.shared.link.lock() = None;
        let mut queue = self.shared.queue.lock();
        self.shared.is_over.store(true, Ordering::Release);
        queue.has_ended = true;
        queue.inboxes.values().for_each(|inbox| inbox.end());
    }
}

impl SharedTask {
    async fn run(self) {
        let SharedConnection { attachment, settings, .. } = &*self.shared;
        if let Err(error) = self.serve().await {
            tracing::debug!(%error, "a shared upstream connection has closed");
        } else if let Some(login) = self.upstreams.logins.find(&settings.options.credentials)
            && let Some(link) = self.shared.link.lock().take()
        {
            login.keep(link.socket, attachment.another(), settings.options.clone());
        }
    }

    /// Runs the I/O loop of a shared upstream connection. Returns `Ok` once no client uses the connection any more.
    async fn serve(&self) -> io::Result<()> {
        let shared = &*self.shared;
        let settings = &self.shared.settings;
        let mut output = BytesMut::new();
        let mut replies = SharedReplies::new();
        let mut read_since_yield = 0;
        let mut outdated = pin!(timeout(settings.lifetime, shared.attachment.retired()));
        // One timer serves all requests: a reply is overdue if nothing was received between two ticks.
        let mut stall_timer = pin!(sleep(settings.stall_timeout));
        let mut silent_checks = 0;
        loop {
            if output.is_empty() {
                self.take_requests(&mut output, &mut replies);
            }
            let read = self.exchange(&mut output, &mut replies)?;
            if read > 0 {
                silent_checks = 0;
            }
            if silent_checks > 1 || replies.is_backlogged() {
                shared.start_draining();
            }
            read_since_yield += read;
            if read_since_yield >= SHARED_YIELD_BYTES {
                read_since_yield = 0;
                yield_now().await;
            }
            let is_idle = output.is_empty() && replies.pending.is_empty();
            let is_draining = shared.is_over.load(Ordering::Acquire);
            let has_no_clients = (is_idle || is_draining) && shared.clients() == 0;
            if has_no_clients && is_idle && (is_draining || self.is_needed_as_spare()) && self.end_if_unused() {
                return Ok(());
            }
            let interest = match (output.is_empty(), replies.is_paused()) {
                (true, true) => None,
                (true, false) => Some(Interest::READABLE),
                (false, true) => Some(Interest::WRITABLE),
                (false, false) => Some(Interest::READABLE | Interest::WRITABLE),
            };
            tokio::select! {
                biased;
                _ = &mut outdated, if !is_draining => shared.start_draining(),
                () = &mut stall_timer, if !is_idle && !is_draining => {
                    silent_checks += 1;
                    stall_timer.as_mut().reset(Instant::now() + settings.stall_timeout);
                }
                // Yield, so that other ready clients can enqueue their requests for the same write.
                () = shared.wakeup.notified() => yield_now().await,
                () = shared.ready(interest) => {}
                () = async { sleep(SHARED_IDLE_TIMEOUT).await }, if has_no_clients => {
                    if !is_idle {
                        return Err(ErrorKind::TimedOut.into());
                    } else if self.end_if_unused() {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Returns whether the server now refuses the password with which this connection was authenticated. No new
    /// connection can then be opened with it, so this one must be kept for the clients that use that password.
    fn is_needed_as_spare(&self) -> bool {
        self.upstreams.logins.find(&self.shared.settings.options.credentials).is_some_and(|login| login.is_refused())
    }

    /// If there are no clients and no queued requests, closes the connection to new clients and returns `true`.
    fn end_if_unused(&self) -> bool {
        let queue = self.shared.queue.lock();
        let is_unused = queue.requests.is_empty() && queue.inboxes.is_empty();
        self.shared.is_over.fetch_or(is_unused, Ordering::AcqRel);
        is_unused
    }

    /// Moves the requests that clients have queued to the write buffer `output`, and records in `replies` which client
    /// each reply will belong to.
    fn take_requests(&self, output: &mut BytesMut, replies: &mut SharedReplies) {
        let mut queue = self.shared.queue.lock();
        std::mem::swap(output, &mut queue.requests);
        if let Some((last, next)) = replies.pending.back_mut().zip(queue.pending.front())
            && Arc::ptr_eq(&last.inbox, &next.inbox)
        {
            last.count += next.count;
            queue.pending.pop_front();
        }
        replies.pending.append(&mut queue.pending);
        if self.shared.is_full.swap(false, Ordering::AcqRel) {
            queue.inboxes.values().for_each(|inbox| inbox.wake());
        }
    }

    /// Writes until the socket would block, then reads once. Returns the number of bytes read.
    fn exchange(&self, output: &mut BytesMut, replies: &mut SharedReplies) -> io::Result<usize> {
        let mut link = self.shared.link.lock();
        let link = link.as_mut().ok_or(ErrorKind::NotConnected)?;
        let mut was_blocked = false;
        while !output.is_empty() && !was_blocked {
            match link.socket.try_write(output) {
                Ok(count) => output.advance(count),
                Err(error) if is_temporary(&error) => was_blocked = true,
                Err(error) => return Err(error),
            }
        }
        if mem::replace(&mut link.was_blocked, was_blocked) && !was_blocked {
            // Notifications for requests queued while the socket was blocked have already been consumed, so notify
            // again.
            self.shared.wakeup.notify_one();
        }
        let mut read = 0;
        if link.socket.is_readable() && !replies.is_paused() {
            replies.bytes.reserve(OUTPUT_CHUNK_BYTES);
            match link.socket.try_read(&mut replies.bytes) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => read = count,
                Err(error) if is_temporary(&error) => {}
                Err(error) => return Err(error),
            }
            replies.deliver()?;
        }
        link.is_idle = output.is_empty() && replies.pending.is_empty() && !link.socket.is_readable();
        Ok(read)
    }
}

impl fmt::Debug for SharedConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedConnection").field("clients", &self.clients()).finish_non_exhaustive()
    }
}

impl fmt::Debug for ConnectionShare {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectionShare").field("number", &self.number).finish_non_exhaustive()
    }
}

/// An entry in a shared connection's FIFO of pending replies: the next `count` replies go to `inbox`, one client's
/// reply buffer.
pub(crate) struct PendingReplies {
    pub(crate) inbox: Arc<ClientInbox>,
    pub(crate) count: u64,
}

/// Demultiplexes the replies on a shared connection into per-client buffers.
pub(crate) struct SharedReplies {
    pub(crate) pending: VecDeque<PendingReplies>,
    pub(crate) bytes: BytesMut,
    /// Number of leading bytes of the receive buffer that have been scanned for reply boundaries.
    scanned: usize,
    scanner: ReplyScanner,
    /// Number of bytes received so far of the reply that is still incomplete, including those already passed on to its
    /// client.
    reply_length: usize,
}

impl SharedReplies {
    pub(crate) fn new() -> Self {
        let scanner = ReplyScanner::new(SHARED_NESTING);
        let pending = VecDeque::new();
        Self { pending, bytes: BytesMut::new(), scanned: 0, scanner, reply_length: 0 }
    }

    /// Returns whether reading from the shared connection should pause: the buffer of the client that gets the next
    /// reply is full, and no other client is waiting for a reply.
    fn is_paused(&self) -> bool {
        self.pending.len() == 1 && self.pending.front().is_some_and(|pending| pending.inbox.is_full())
    }

    /// Returns whether a new request on this shared upstream connection would have to wait behind a large reply to
    /// another client, or behind replies that another client is not reading.
    fn is_backlogged(&self) -> bool {
        self.reply_length >= SHARED_INBOX_BYTES || self.pending.front().is_some_and(|pending| pending.inbox.is_full())
    }

    /// Moves the complete replies that have been received to the buffers of their clients. A long reply is passed on in
    /// pieces as it arrives.
    pub(crate) fn deliver(&mut self) -> io::Result<()> {
        // `begin..end` is the undelivered data for the client at the front of `pending`.
        let mut begin = 0;
        let mut end = 0;
        while let Some(rest) = self.bytes.get(self.scanned..).filter(|rest| !rest.is_empty()) {
            let scan = self.scanner.scan(rest).map_err(io::Error::other)?;
            self.scanned += scan.consumed;
            self.reply_length += scan.consumed;
            if scan.ended.is_none() {
                break;
            }
            end = self.scanned;
            let pending = self.pending.front_mut().ok_or_else(|| io::Error::other("unsolicited reply"))?;
            self.reply_length = 0;
            pending.count -= 1;
            let is_last = pending.count == 0;
            if is_last {
                pending.inbox.deliver(self.bytes.get(begin..end).unwrap_or_default());
                begin = end;
            }
            pending.inbox.answered();
            if is_last {
                self.pending.pop_front();
            }
        }
        if self.reply_length > OUTPUT_CHUNK_BYTES {
            end = self.scanned;
        }
        if let Some(pending) = self.pending.front() {
            pending.inbox.deliver(self.bytes.get(begin..end).unwrap_or_default());
        }
        self.bytes.advance(end);
        self.scanned -= end;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
