//! Per-client buffers for replies received over shared connections, and the limits on their size.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::Waker;

use bytes::{BufMut, BytesMut};
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use redlock_metrics::counters::Counters;

use crate::config::Limits;
use crate::limits::{OUTPUT_CHUNK_BYTES, SHARED_INBOX_BYTES, SHARED_LARGE_BYTES};

/// Tracks and limits the memory of replies that arrived over shared connections and that clients have not read yet.
#[derive(Debug)]
pub(crate) struct UnreadReplies {
    bytes: AtomicUsize,
    max: AtomicUsize,
    max_per_client: AtomicUsize,
    /// The clients' reply buffers that have ever held more than `SHARED_LARGE_BYTES`. Only these clients may be
    /// disconnected to free memory: any other uses no more memory than it would with a dedicated upstream connection.
    large: Mutex<Vec<Weak<ClientInbox>>>,
    counters: Arc<Counters>,
}

impl Default for UnreadReplies {
    fn default() -> Self {
        Self::new(Arc::default())
    }
}

impl UnreadReplies {
    pub(crate) fn new(counters: Arc<Counters>) -> Self {
        Self {
            bytes: 0.into(),
            max: usize::MAX.into(),
            max_per_client: usize::MAX.into(),
            large: Mutex::default(),
            counters,
        }
    }

    pub(crate) fn set_limits(&self, limits: &Limits) {
        self.max.store(limits.unread_bytes, Ordering::Relaxed);
        self.max_per_client.store(limits.unread_bytes_per_connection, Ordering::Relaxed);
    }

    /// Enforces the limits on unread replies after `inbox`, one client's reply buffer, has grown to `length` bytes.
    /// Disconnects that client if it exceeds the per-connection limit, or the client with the largest buffer if the
    /// total limit is exceeded.
    fn enforce(&self, inbox: &Arc<ClientInbox>, length: usize) {
        let mut large = self.large.lock();
        if !inbox.is_listed.swap(true, Ordering::Relaxed) {
            large.retain(|inbox| inbox.strong_count() > 0);
            large.push(Arc::downgrade(inbox));
        }
        if length > self.max_per_client.load(Ordering::Relaxed) {
            self.overflow(inbox, "limits.unread_bytes_per_connection");
        } else if self.bytes.load(Ordering::Relaxed) > self.max.load(Ordering::Relaxed)
            && let Some(largest) =
                large.iter().filter_map(Weak::upgrade).max_by_key(|inbox| inbox.buffered.lock().length)
        {
            self.overflow(&largest, "limits.unread_bytes");
        }
    }

    fn overflow(&self, inbox: &ClientInbox, limit: &str) {
        let unread = inbox.buffered.lock().length;
        inbox.abandon();
        inbox.wake();
        self.counters.clients_closed_output_limit.increment();
        tracing::warn!(unread, "closing a client that does not read its replies: {limit}");
    }
}

/// Buffers one client's replies from a shared connection until the client reads them.
#[derive(Debug, Default)]
pub(crate) struct ClientInbox {
    buffered: Mutex<Buffered>,
    all: Arc<UnreadReplies>,
    is_listed: AtomicBool,
    has_data: AtomicBool,
    has_ended: AtomicBool,
    /// Number of replies that the upstream still owes this client.
    expected: AtomicU64,
    /// Bytes of requests and replies transferred for this client since it last had no reply outstanding. Used to detect
    /// a long pipeline, which would delay other clients on the same connection.
    streamed: AtomicUsize,
    /// Whether the client will send no more requests. It then reads EOF after its last reply.
    is_leaving: AtomicBool,
    /// Whether the client is gone, or is being disconnected for leaving too many replies unread. Further replies are
    /// then discarded.
    is_abandoned: AtomicBool,
    is_large: AtomicBool,
    session: AtomicWaker,
}

/// Buffered replies. They are stored in chunks, so that a long-lived backlog does not hold on to unused capacity.
#[derive(Debug, Default)]
struct Buffered {
    chunks: VecDeque<BytesMut>,
    length: usize,
}

impl ClientInbox {
    pub(crate) fn new(all: &Arc<UnreadReplies>) -> Self {
        let (buffered, expected, streamed, session) = Default::default();
        let [is_listed, has_data, has_ended, is_leaving, is_abandoned, is_large] = Default::default();
        Self {
            buffered,
            all: Arc::clone(all),
            is_listed,
            has_data,
            has_ended,
            expected,
            streamed,
            is_leaving,
            is_abandoned,
            is_large,
            session,
        }
    }

    /// Creates a reply buffer that belongs to no client and discards one reply, for a request that the proxy sends on
    /// its own behalf.
    pub(crate) fn discarding(all: &Arc<UnreadReplies>) -> Arc<Self> {
        Arc::new(Self { is_abandoned: true.into(), expected: 1.into(), ..Self::new(all) })
    }

    pub(crate) fn deliver(self: &Arc<Self>, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        let mut buffered = self.buffered.lock();
        if self.is_abandoned.load(SeqCst) {
            return;
        }
        match buffered.chunks.back_mut() {
            Some(chunk) if chunk.len() + bytes.len() <= OUTPUT_CHUNK_BYTES => chunk.extend_from_slice(bytes),
            _ => buffered.chunks.push_back(BytesMut::from(bytes)),
        }
        buffered.length += bytes.len();
        self.all.bytes.fetch_add(bytes.len(), Ordering::Relaxed);
        self.has_data.store(true, Ordering::Release);
        let length = buffered.length;
        drop(buffered);
        self.add_streamed(bytes.len());
        if length > SHARED_LARGE_BYTES {
            self.all.enforce(self, length);
        }
        self.session.wake();
    }

    /// Moves the next chunk of buffered replies to `buffer`. Returns the chunk's length, and whether the amount still
    /// buffered has just fallen below `SHARED_INBOX_BYTES`, so that reading from the server may resume.
    pub(crate) fn take(&self, buffer: &mut BytesMut) -> (usize, bool) {
        let mut buffered = self.buffered.lock();
        let was_full = buffered.length >= SHARED_INBOX_BYTES;
        let chunk = buffered.chunks.pop_front().unwrap_or_default();
        buffered.length -= chunk.len();
        self.all.bytes.fetch_sub(chunk.len(), Ordering::Relaxed);
        self.has_data.store(buffered.length > 0, Ordering::Release);
        let has_capacity = was_full && buffered.length < SHARED_INBOX_BYTES;
        drop(buffered);
        buffer.put_slice(&chunk);
        (chunk.len(), has_capacity)
    }

    /// Records that the client has queued `count` requests with a total size of `bytes`, and so expects `count` more
    /// replies.
    pub(crate) fn expect(&self, count: u64, bytes: usize) {
        if self.expected.fetch_add(count, SeqCst) == 0 {
            self.streamed.store(0, Ordering::Relaxed);
        }
        self.add_streamed(bytes);
    }

    fn add_streamed(&self, bytes: usize) {
        if self.streamed.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes) > SHARED_LARGE_BYTES {
            self.mark_large();
        }
    }

    /// Records that one complete reply has arrived.
    pub(crate) fn answered(&self) {
        if self.expected.fetch_sub(1, SeqCst) == 1 && self.is_leaving.load(SeqCst) {
            self.end();
        }
    }

    /// Records that the client will send no more requests.
    pub(crate) fn leave(&self) {
        self.is_leaving.store(true, SeqCst);
        if self.expected.load(SeqCst) == 0 {
            self.end();
        }
    }

    /// Discards the client's buffered and future replies. Returns whether its buffer was full, in which case the shared
    /// connection's I/O task may have paused reading and must be woken.
    pub(crate) fn abandon(&self) -> bool {
        let mut buffered = self.buffered.lock();
        self.is_abandoned.store(true, SeqCst);
        let length = std::mem::take(&mut *buffered).length;
        self.all.bytes.fetch_sub(length, Ordering::Relaxed);
        length >= SHARED_INBOX_BYTES
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        self.is_abandoned.load(SeqCst)
    }

    /// Returns whether the client has at least `SHARED_INBOX_BYTES` of unread replies. Reading from its shared upstream
    /// connection then pauses, unless other clients are waiting for replies on it.
    pub(crate) fn is_full(&self) -> bool {
        self.is_large() && self.buffered.lock().length >= SHARED_INBOX_BYTES
    }

    /// Wakes the client's session although no reply has arrived, so that it notices that its shared upstream connection
    /// is being phased out.
    pub(crate) fn wake_to_drain(&self) {
        self.has_data.store(true, Ordering::Release);
        self.session.wake();
    }

    /// Signals EOF to the client.
    pub(crate) fn end(&self) {
        self.has_ended.store(true, Ordering::Release);
        self.session.wake();
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Acquire)
    }

    pub(crate) fn is_readable(&self) -> bool {
        self.has_data.load(Ordering::Acquire) || self.has_ended()
    }

    /// Marks the client as one whose requests or replies are large enough to delay the other clients on its shared
    /// upstream connection.
    pub(crate) fn mark_large(&self) {
        self.is_large.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_large(&self) -> bool {
        self.is_large.load(Ordering::Relaxed)
    }

    /// Registers the waker of the client's session, to be woken when a reply arrives or the shared connection can take
    /// requests again.
    pub(crate) fn register(&self, waker: &Waker) {
        self.session.register(waker);
    }

    pub(crate) fn wake(&self) {
        self.session.wake();
    }

    /// Removes all buffered replies and returns them as text.
    #[cfg(test)]
    pub(crate) fn drained(&self) -> String {
        let mut all = BytesMut::new();
        while self.take(&mut all).0 > 0 {}
        String::from_utf8(all.to_vec()).expect("text")
    }
}

#[cfg(test)]
mod tests;
