//! A connection to the upstream over which many clients send their requests.
//!
//! Clients hand over whole requests that have one reply each, and the server answers in order: so whose a reply is follows
//! from the order in which they were handed over. One task writes what all have said since its last turn, and reads for all
//! of them; that saves most of the system calls that a connection for each client costs.
//!
//! Nobody waits for who does not read: a reply goes to its client's inbox whether that client takes it or not. The server is made
//! to wait only where nobody else's reply is behind it. A connection on which somebody would have to wait, for much or for long,
//! is *spent*: what was asked is answered, its clients go to another, and it ends. So does one that is some minutes old.

use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;
use std::{fmt, io, mem};

use bytes::{Buf, BytesMut};
use tokio::io::Interest;
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout};

use super::inbox::{ClientInbox, UnreadReplies};
use super::monitors::{address_of, note_own_from};
use super::{Attachment, ConnectOptions, Upstreams};
use crate::limits::{
    OUTPUT_CHUNK_BYTES, SHARED_INBOX_BYTES, SHARED_NESTING, SHARED_QUEUE_BYTES, SHARED_REST, SHARED_TURN_BYTES,
};
use crate::net::{Socket, is_temporary};
use crate::protocol::{Extent, ReplyScanner, encode_request};

/// How one connection is shared.
pub(super) struct SharedTerms {
    /// What its clients have said of themselves.
    pub(super) options: ConnectOptions,
    /// The database that is selected behind a script, on a server where the script's `SELECT` may outlive it.
    pub(super) behind_script: Option<String>,
    /// After so long a silence an answer is overdue.
    pub(super) patience: Duration,
    pub(super) lifetime: Duration,
}

/// A connection that is shared, as its clients see it.
pub(super) struct SharedConnection {
    /// Gone when the connection has ended.
    link: Mutex<Option<SharedSocket>>,
    /// Our end of it.
    address: Option<SocketAddr>,
    queue: Mutex<SharedQueue>,
    /// Wakes the task that writes and reads.
    news: Notify,
    /// No further request belongs here: the connection is spent, or has ended.
    is_over: AtomicBool,
    is_full: AtomicBool,
    attachment: Attachment,
    unread: Arc<UnreadReplies>,
    terms: SharedTerms,
}

/// What the task reads and writes. Clients look at it, too: a server's end may lie there that the task has not seen yet.
struct SharedSocket {
    socket: Socket,
    /// Nothing has been asked that was not answered.
    is_idle: bool,
    /// The last write was not taken whole.
    was_blocked: bool,
}

/// What clients have handed over, and who they are.
#[derive(Default)]
struct SharedQueue {
    requests: BytesMut,
    owed: VecDeque<Owed>,
    inboxes: HashMap<u64, Arc<ClientInbox>>,
    /// No reply will come any more.
    has_ended: bool,
}

/// A client's part of a shared connection.
pub struct ConnectionShare {
    number: u64,
    shared: Arc<SharedConnection>,
    inbox: Arc<ClientInbox>,
}

impl SharedConnection {
    /// Has a task of its own serve this connection, as long as anybody uses it. Returns it with its first share.
    pub(super) fn begin(
        socket: Socket,
        attachment: Attachment,
        terms: SharedTerms,
        upstreams: Arc<Upstreams>,
    ) -> (Arc<Self>, Option<ConnectionShare>) {
        let shared = Arc::new(Self {
            address: address_of(&socket),
            // The task looks first whether anything is left to read.
            link: Mutex::new(Some(SharedSocket { socket, is_idle: false, was_blocked: false })),
            queue: Mutex::default(),
            news: Notify::new(),
            is_over: AtomicBool::new(false),
            is_full: AtomicBool::new(false),
            attachment,
            unread: Arc::clone(&upstreams.pools.unread),
            terms,
        });
        let share = shared.join();
        tokio::spawn(SharedTask { shared: Arc::clone(&shared), upstreams }.run());
        (shared, share)
    }

    /// A share of it; `None` when it is over.
    pub(super) fn join(self: &Arc<Self>) -> Option<ConnectionShare> {
        static NUMBERS: AtomicU64 = AtomicU64::new(0);
        let mut queue = self.queue();
        if self.is_over() {
            return None;
        }
        let (number, inbox) = (NUMBERS.fetch_add(1, Ordering::Relaxed), Arc::new(ClientInbox::new(&self.unread)));
        queue.inboxes.insert(number, Arc::clone(&inbox));
        Some(ConnectionShare { number, shared: Arc::clone(self), inbox })
    }

    /// How many clients use it.
    pub(super) fn clients(&self) -> usize {
        self.queue().inboxes.len()
    }

    pub(super) fn is_over(&self) -> bool {
        // Nothing but its end can come over a connection on which nothing was asked.
        let has_ended = |link: &SharedSocket| link.is_idle && link.socket.is_readable();
        self.is_over.load(Ordering::Acquire)
            || self.attachment.is_retired()
            || self.link.try_lock().is_ok_and(|link| link.as_ref().is_none_or(has_ended))
    }

    /// Has its clients go to another, each when it has its replies.
    pub(super) fn spend(&self) {
        if !self.is_over.swap(true, Ordering::AcqRel) {
            self.queue().inboxes.values().for_each(|inbox| inbox.nudge());
            self.news.notify_one();
        }
    }

    /// Waits until the socket is ready for `interest`. An error shows when it is used.
    async fn ready(&self, interest: Option<Interest>) {
        poll_fn(|context| match (&*self.link(), interest) {
            (Some(link), Some(interest)) => link.socket.poll_ready(context, interest).map(drop),
            _ => Poll::Pending,
        })
        .await;
    }

    fn link(&self) -> MutexGuard<'_, Option<SharedSocket>> {
        self.link.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn queue(&self) -> MutexGuard<'_, SharedQueue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ConnectionShare {
    /// Whether the connection is of no use for further requests.
    pub(super) fn is_over(&self) -> bool {
        self.shared.is_over() || self.inbox.has_ended()
    }

    /// Whether the client has taken the connection from the others for a while.
    pub(super) fn is_large(&self) -> bool {
        self.inbox.is_large()
    }

    /// What the connection is to the choice of the upstream.
    pub(super) fn attachment(&self) -> &Attachment {
        &self.shared.attachment
    }

    pub(super) fn is_spent(&self) -> bool {
        self.shared.is_over.load(Ordering::Acquire)
    }

    pub(super) fn has_overflowed(&self) -> bool {
        self.inbox.is_abandoned()
    }

    /// See [`Line::note_own`](super::Line::note_own).
    pub(super) fn note_own(&self, words: &[&[u8]]) {
        note_own_from(|| self.shared.address, words);
    }

    /// Has all others go to another connection.
    pub(super) fn dismiss_others(&self) {
        self.inbox.note_large();
        self.shared.spend();
    }

    pub(super) fn is_readable(&self) -> bool {
        self.inbox.is_readable()
    }

    pub(super) fn try_read(&self, buffer: &mut BytesMut) -> io::Result<usize> {
        // Looked at first: what had come before the end is there then.
        let has_ended = self.inbox.has_ended();
        let (count, has_room) = self.inbox.take(buffer);
        if has_room {
            // The server may have been made to wait.
            self.shared.news.notify_one();
        }
        if count == 0 && !has_ended { Err(ErrorKind::WouldBlock.into()) } else { Ok(count) }
    }

    pub(super) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        if bytes.is_empty() {
            return Ok(0);
        }
        let count = count_requests(bytes).ok_or_else(|| io::Error::other("no whole requests"))?;
        let mut queue = self.shared.queue();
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
        match queue.owed.back_mut() {
            Some(owed) if Arc::ptr_eq(&owed.inbox, &self.inbox) => owed.count += count,
            _ => queue.owed.push_back(Owed { inbox: Arc::clone(&self.inbox), count }),
        }
        if let Some(database) = self.shared.terms.behind_script.as_ref().filter(|_| has_script(bytes)) {
            let select = [b"SELECT", database.as_bytes()];
            self.note_own(&select);
            encode_request(&select, &mut queue.requests);
            queue.owed.push_back(Owed { inbox: ClientInbox::of_nobody(&self.shared.unread), count: 1 });
        }
        drop(queue);
        if is_first {
            self.shared.news.notify_one();
        }
        Ok(bytes.len())
    }

    /// Waits until there is something to read, or room for a request, as `interest` asks. Safe to cancel.
    pub(super) async fn ready(&self, interest: Interest) {
        poll_fn(|context| {
            self.inbox.register(context.waker());
            let has_room = || !self.shared.is_full.load(Ordering::Acquire) || self.inbox.has_ended();
            let is_ready = (interest.is_readable() && self.is_readable())
                || (interest.is_writable() && has_room())
                || self.has_overflowed();
            if is_ready { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// The client has nothing more to say.
    pub(super) fn leave(&self) {
        self.inbox.leave();
    }
}

impl Drop for ConnectionShare {
    fn drop(&mut self) {
        let mut queue = self.shared.queue();
        queue.inboxes.remove(&self.number);
        let is_last = queue.inboxes.is_empty();
        drop(queue);
        if self.inbox.abandon() || is_last {
            self.shared.news.notify_one();
        }
    }
}

/// How many requests these bytes are, where all of them are whole and exact.
fn count_requests(mut bytes: &[u8]) -> Option<u64> {
    let mut count = 0;
    while !bytes.is_empty() {
        let Extent::Whole(length) = Extent::of(bytes, bytes.len()) else { return None };
        count += 1;
        bytes = bytes.get(length..)?;
    }
    Some(count)
}

/// Whether one of these requests may be of the EVAL family. An argument that looks so costs only a command.
fn has_script(requests: &[u8]) -> bool {
    requests.windows(5).any(|begin| begin.eq_ignore_ascii_case(b"\neval"))
}

/// The task that writes and reads for all.
struct SharedTask {
    shared: Arc<SharedConnection>,
    upstreams: Arc<Upstreams>,
}

impl Drop for SharedTask {
    /// However it ends, nobody waits for it any more.
    fn drop(&mut self) {
        *self.shared.link() = None;
        let mut queue = self.shared.queue();
        self.shared.is_over.store(true, Ordering::Release);
        queue.has_ended = true;
        queue.inboxes.values().for_each(|inbox| inbox.end());
    }
}

impl SharedTask {
    async fn run(self) {
        let SharedConnection { attachment, terms, .. } = &*self.shared;
        if let Err(error) = self.serve().await {
            tracing::debug!(%error, "a connection to the upstream that clients share has ended");
        } else if let Some(login) = self.upstreams.logins.find(&terms.options.credentials)
            && let Some(link) = self.shared.link().take()
        {
            login.keep(link.socket, attachment.another(), terms.options.clone());
        }
    }

    /// Returns when nobody uses the connection any more.
    async fn serve(&self) -> io::Result<()> {
        let (shared, terms) = (&*self.shared, &self.shared.terms);
        let (mut output, mut replies) = (BytesMut::new(), SharedReplies::new());
        let mut read_in_turn = 0;
        let mut outdated = pin!(timeout(terms.lifetime, shared.attachment.retired()));
        // One timer for all answers: what was owed at one look, with nothing heard until the next, is overdue.
        let (mut look, mut silent_looks) = (pin!(sleep(terms.patience)), 0);
        loop {
            if output.is_empty() {
                self.take_requests(&mut output, &mut replies);
            }
            let read = self.exchange(&mut output, &mut replies)?;
            if read > 0 {
                silent_looks = 0;
            }
            if silent_looks > 1 || replies.are_many() {
                shared.spend();
            }
            read_in_turn += read;
            if read_in_turn >= SHARED_TURN_BYTES {
                read_in_turn = 0;
                yield_now().await;
            }
            let (is_idle, is_spent) =
                (output.is_empty() && replies.owed.is_empty(), shared.is_over.load(Ordering::Acquire));
            let is_deserted = (is_idle || is_spent) && shared.clients() == 0;
            if is_deserted && is_idle && (is_spent || self.is_wanted_elsewhere()) && self.end_if_unused() {
                return Ok(());
            }
            let interest = match (output.is_empty(), replies.are_held()) {
                (true, true) => None,
                (true, false) => Some(Interest::READABLE),
                (false, true) => Some(Interest::WRITABLE),
                (false, false) => Some(Interest::READABLE | Interest::WRITABLE),
            };
            tokio::select! {
                biased;
                _ = &mut outdated, if !is_spent => shared.spend(),
                () = &mut look, if !is_idle && !is_spent => {
                    silent_looks += 1;
                    look.as_mut().reset(Instant::now() + terms.patience);
                }
                // Others that are about to say something go first, and all of it in one write.
                () = shared.news.notified() => yield_now().await,
                () = shared.ready(interest) => {}
                () = async { sleep(SHARED_REST).await }, if is_deserted => {
                    if !is_idle {
                        return Err(ErrorKind::TimedOut.into());
                    } else if self.end_if_unused() {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Whether no other can be opened with its password.
    fn is_wanted_elsewhere(&self) -> bool {
        self.upstreams.logins.find(&self.shared.terms.options.credentials).is_some_and(|login| login.is_refused())
    }

    /// Whether nobody has asked for anything, and nobody is there. Then nobody can join any more.
    fn end_if_unused(&self) -> bool {
        let queue = self.shared.queue();
        let is_unused = queue.requests.is_empty() && queue.inboxes.is_empty();
        self.shared.is_over.fetch_or(is_unused, Ordering::AcqRel);
        is_unused
    }

    /// Takes what clients have said since the last time.
    fn take_requests(&self, output: &mut BytesMut, replies: &mut SharedReplies) {
        let mut queue = self.shared.queue();
        std::mem::swap(output, &mut queue.requests);
        if let Some((last, next)) = replies.owed.back_mut().zip(queue.owed.front())
            && Arc::ptr_eq(&last.inbox, &next.inbox)
        {
            last.count += next.count;
            queue.owed.pop_front();
        }
        replies.owed.append(&mut queue.owed);
        if self.shared.is_full.swap(false, Ordering::AcqRel) {
            queue.inboxes.values().for_each(|inbox| inbox.wake());
        }
    }

    /// Writes what the server takes, and reads once. Returns how much has come.
    fn exchange(&self, output: &mut BytesMut, replies: &mut SharedReplies) -> io::Result<usize> {
        let mut link = self.shared.link();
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
            // What clients have said meanwhile was announced while it could not be taken.
            self.shared.news.notify_one();
        }
        let mut read = 0;
        if link.socket.is_readable() && !replies.are_held() {
            replies.bytes.reserve(OUTPUT_CHUNK_BYTES);
            match link.socket.try_read(&mut replies.bytes) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => read = count,
                Err(error) if is_temporary(&error) => {}
                Err(error) => return Err(error),
            }
            replies.deliver()?;
        }
        link.is_idle = output.is_empty() && replies.owed.is_empty() && !link.socket.is_readable();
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

// Whose a reply is that has come over a shared connection.

/// The next so many replies are for this client.
pub(super) struct Owed {
    pub(super) inbox: Arc<ClientInbox>,
    pub(super) count: u64,
}

/// What the server has said, and to whom.
pub(super) struct SharedReplies {
    pub(super) owed: VecDeque<Owed>,
    pub(super) bytes: BytesMut,
    /// How much of them the scanner has seen.
    scanned: usize,
    scanner: ReplyScanner,
    /// How much there is of the reply that has not ended, with what was delivered of it.
    reply_length: usize,
}

impl SharedReplies {
    pub(super) fn new() -> Self {
        let (scanner, owed) = (ReplyScanner::new(SHARED_NESTING), VecDeque::new());
        Self { owed, bytes: BytesMut::new(), scanned: 0, scanner, reply_length: 0 }
    }

    /// Whether the server may wait until a client has read: nobody else's reply is behind.
    fn are_held(&self) -> bool {
        self.owed.len() == 1 && self.owed.front().is_some_and(|owed| owed.inbox.is_full())
    }

    /// Whether whoever came now would wait for much that is another's.
    fn are_many(&self) -> bool {
        self.reply_length >= SHARED_INBOX_BYTES || self.owed.front().is_some_and(|owed| owed.inbox.is_full())
    }

    /// Gives each client what is its own: whole replies, and of a long one what there is.
    pub(super) fn deliver(&mut self) -> io::Result<()> {
        // What lies between these two is for the first that is owed something.
        let (mut begin, mut end) = (0, 0);
        while let Some(rest) = self.bytes.get(self.scanned..).filter(|rest| !rest.is_empty()) {
            let scan = self.scanner.scan(rest).map_err(io::Error::other)?;
            self.scanned += scan.consumed;
            self.reply_length += scan.consumed;
            if scan.ended.is_none() {
                break;
            }
            end = self.scanned;
            let owed = self.owed.front_mut().ok_or_else(|| io::Error::other("a reply to nobody"))?;
            self.reply_length = 0;
            owed.count -= 1;
            let is_last = owed.count == 0;
            if is_last {
                owed.inbox.deliver(self.bytes.get(begin..end).unwrap_or_default());
                begin = end;
            }
            owed.inbox.answered();
            if is_last {
                self.owed.pop_front();
            }
        }
        if self.reply_length > OUTPUT_CHUNK_BYTES {
            end = self.scanned;
        }
        if let Some(owed) = self.owed.front() {
            owed.inbox.deliver(self.bytes.get(begin..end).unwrap_or_default());
        }
        self.bytes.advance(end);
        self.scanned -= end;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::io::AsyncReadExt;
    use tokio::net::UnixStream;

    use super::*;
    use crate::relay::tests::upstreams;

    /// A connection whose server reads nothing, its only client, and the server's end.
    fn shared_for(lifetime: Duration) -> (ConnectionShare, UnixStream) {
        let (upstreams, (ours, theirs)) = (upstreams(1, None, 0), UnixStream::pair().expect("two sockets"));
        let terms =
            SharedTerms { options: ConnectOptions::default(), behind_script: None, patience: lifetime, lifetime };
        let (_, share) = SharedConnection::begin(Socket::Unix(ours), upstreams.attachments.attach(0), terms, upstreams);
        (share.expect("it is new"), theirs)
    }

    /// Its session would ask again and again, and with one worker nothing else would run.
    #[tokio::test]
    async fn who_waits_for_room_is_not_woken_by_unread_replies() {
        let (share, _server) = shared_for(Duration::from_secs(300));
        while share.try_write(b"*1\r\n$4\r\nPING\r\n").is_ok() {}
        share.inbox.deliver(b"+PONG\r\n");
        assert!(share.ready(Interest::WRITABLE).now_or_never().is_none());
        assert!(share.ready(Interest::READABLE).now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn an_old_connection_ends_when_its_clients_have_gone_to_another() {
        let (began, lifetime) = (Instant::now(), Duration::from_secs(300));
        let (share, mut server) = shared_for(lifetime);
        share.ready(Interest::READABLE).await;
        assert!(share.is_spent() && !share.inbox.has_ended() && began.elapsed() >= lifetime);
        drop(share);
        assert_eq!(server.read(&mut [0]).await.expect("its end"), 0);
    }

    #[test]
    fn requests_are_counted() {
        assert_eq!(count_requests(b"*1\r\n$4\r\nPING\r\n*2\r\n$3\r\nGET\r\n$1\r\na\r\n*1\r\n$4\r\nPING\r\n"), Some(3));
        assert_eq!(count_requests(b"*1\r\n$4\r\nPING\r\nPING\r\n"), None);
    }
}

#[cfg(test)]
mod distribution_tests {
    use super::*;
    use crate::limits::SHARED_LARGE_BYTES;

    #[test]
    fn replies_go_to_their_clients_however_they_are_cut() {
        let stream = b"+a1\r\n$3\r\na21\r\n:1\r\n*2\r\n+c\r\n+c\r\n+a3\r\n";
        for size in 1..=stream.len() {
            let inboxes: [Arc<ClientInbox>; 3] = Default::default();
            let mut replies = SharedReplies::new();
            for (place, count) in [(0, 2), (1, 1), (2, 1), (0, 1)] {
                inboxes[place].expect(count, 10);
                replies.owed.push_back(Owed { inbox: Arc::clone(&inboxes[place]), count });
            }
            for part in stream.chunks(size) {
                replies.bytes.extend_from_slice(part);
                replies.deliver().expect("replies");
            }
            let all = inboxes.map(|inbox| inbox.drained());
            assert_eq!(all, ["+a1\r\n$3\r\na21\r\n+a3\r\n", ":1\r\n", "*2\r\n+c\r\n+c\r\n"], "{size}");
            assert!(replies.owed.is_empty() && replies.bytes.is_empty());
        }
    }

    #[test]
    fn a_long_reply_is_passed_on_as_it_comes() {
        let (inbox, mut replies) = (Arc::<ClientInbox>::default(), SharedReplies::new());
        inbox.expect(1, 10);
        replies.owed.push_back(Owed { inbox: Arc::clone(&inbox), count: 1 });
        let value = "x".repeat(2 * SHARED_LARGE_BYTES);
        let reply = format!("${}\r\n{value}\r\n", value.len());
        let mut came = String::new();
        for part in reply.as_bytes().chunks(10_000) {
            replies.bytes.extend_from_slice(part);
            replies.deliver().expect("a reply");
            assert!(replies.bytes.len() <= OUTPUT_CHUNK_BYTES, "it does not gather here");
            came += &inbox.drained();
        }
        assert!(came == reply && inbox.is_large() && replies.owed.is_empty());
    }

    #[test]
    fn a_reply_to_nobody_ends_the_connection() {
        let mut replies = SharedReplies::new();
        replies.bytes.extend_from_slice(b"+OK\r\n");
        assert!(replies.deliver().is_err());
    }
}
