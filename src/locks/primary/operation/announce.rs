//! *Announce*: `PUBLISH` of a notice, by which proxies inform each other about the locks that their clients wait for.
//!
//! A lost notice adds latency but never affects safety. So the reply is not awaited, and cancellation needs no cleanup.
//! The notice of a release is sent right after the release itself, through [`Release::notice`](super::Release::notice).
//!
//! # Format
//!
//! A notice is `1 <kind> <sender> <lock>`. The sender is a proxy's random ID, in 16 hex digits. The lock's name may
//! contain any bytes. Unknown versions and kinds are ignored. `1 batch ` is followed by several notices, each after its
//! length in bytes and a space. Numbers within a kind are hexadecimal.
//!
//! - `released`: the lock was deleted on this primary. It is sent only if another proxy has had waiters in the last 5 s
//!   and may be next.
//! - `broken`: a lock has ended that another proxy may be renewing.
//! - `queue:<content>;@<set>`: the sender's waiters, as a [`QueueNotice`].
//! - `alive:<sequence>,<time>,<resent at>;@<set>`: the sender's `queue` notices still hold. The last field is when it
//!   last began to repeat them all.
//! - `resend:<sender>`: asks that proxy to repeat its `queue` notices.
//! - `is-granted:<hash>` asks whether the `RMLOCK` whose token has this hash was granted, and `granted:<hash>` answers
//!   that it was.
//! - `adoption`: a message about adoption takes the place of the lock.
//!
//! Pub/sub ignores databases, so `<set>` is a hash of `set_name` and the database, and other sets ignore the notice.

use std::fmt::{self, Write};

use bytes::{Bytes, BytesMut};

use super::{Cancelled, Completion, Encoder, Exchange, Replies};
use crate::lock::Resource;
use crate::lock::queue::{Heartbeat, QueueNotice};
use crate::primary::NoVoteReason;
use crate::primary::link::control::Dialect;

/// The Pub/Sub channel for notices. The configured key prefix is prepended to it.
pub(crate) const CHANNEL: &[u8] = b"redlock-proxy:released";
/// The format version, which is the first word of every notice. A proxy ignores notices of a version that it does not
/// know.
const VERSION: &str = "1";
/// Number of hex digits of the sending proxy's ID in a notice.
const SENDER_DIGITS: usize = 16;
/// Precedes the set's ID, which ends the kind of a notice about waiters.
const SET_MARK: &str = ";@";
/// Begins a message with several notices, each preceded by its length and a space.
const BATCH: &[u8] = b"1 batch ";
const BATCH_BYTES: usize = 16 * 1_024;

/// The lock event that a notice reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NoticeKind {
    /// The sending proxy's queue for the lock.
    Queue(Box<QueueNotice>),
    /// The message says that the lock was released: its key has been deleted on the primary that delivers the message.
    Released,
    /// The sending proxy has broken, taken over or released a lock that another proxy may be renewing.
    Broken,
    /// A message about adoption, in place of the key.
    Message(Bytes),
    /// The sender's `Queue` notices still hold.
    Alive(Heartbeat),
    /// Asks the proxy with this ID to repeat its `Queue` notices.
    Resend(u64),
    /// Asks whether the RMLOCK whose record has this hash was granted.
    IsGranted(u64),
    /// Answers that it was.
    Granted(u64),
}

/// A Pub/Sub message by which proxies tell each other about a lock event. Its form is `1 <kind> <sender> <key>`,
/// separated by single spaces. The key comes last and may contain any bytes. A notice never contains a token.
/// A kind with content is followed by a colon and that content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    pub kind: NoticeKind,
    /// The random ID of the sending proxy, by which a proxy recognises its own notices. Encoded as 16 hex digits.
    pub sender: u64,
    pub resource: Resource,
}

impl Notice {
    pub fn encode(&self) -> Bytes {
        self.encode_in(None)
    }

    /// Pub/sub ignores databases, so a notice that could delay the clients of another `set` names its own.
    pub(crate) fn encode_in(&self, set: Option<u32>) -> Bytes {
        let mut payload = BytesMut::new();
        // Writing to memory cannot fail.
        let _ = write!(payload, "{VERSION} {}", self.kind);
        if let (Some(set), NoticeKind::Queue(_) | NoticeKind::Alive(_)) = (set, &self.kind) {
            let _ = write!(payload, "{SET_MARK}{set:x}");
        }
        let _ = write!(payload, " {:0SENDER_DIGITS$x} ", self.sender);
        if let NoticeKind::Message(message) = &self.kind {
            payload.extend_from_slice(message);
        }
        payload.extend_from_slice(self.resource.as_bytes());
        payload.freeze()
    }

    /// Returns a few messages that contain all of `notices`.
    pub(crate) fn pack(notices: &[Self], set: u32) -> Vec<Bytes> {
        let mut messages: Vec<BytesMut> = Vec::new();
        for notice in notices.iter().map(|notice| notice.encode_in(Some(set))) {
            let mut message =
                messages.pop_if(|last| last.len() + notice.len() < BATCH_BYTES).unwrap_or_else(|| BATCH.into());
            let _ = write!(message, "{} ", notice.len());
            message.extend_from_slice(&notice);
            messages.push(message);
        }
        messages.into_iter().map(BytesMut::freeze).collect()
    }

    /// Returns the encoded notices in a message, except those of another set.
    pub(crate) fn unpack(message: &[u8], set: u32) -> impl Iterator<Item = &[u8]> {
        let mut batch = message.strip_prefix(BATCH);
        let single = batch.is_none().then_some(message);
        let packed = std::iter::from_fn(move || {
            let mut words = batch?.splitn(2, |byte| *byte == b' ');
            let length = str::from_utf8(words.next()?).ok()?.parse().ok()?;
            let (notice, rest) = words.next()?.split_at_checked(length)?;
            batch = Some(rest);
            Some(notice)
        });
        single.into_iter().chain(packed).filter(move |notice| set_of(notice).is_none_or(|named| named == set))
    }

    /// Parses a message. Returns `None` if it is malformed, has an unknown version or kind, or names a key of more than
    /// `longest` bytes.
    pub fn parse(payload: &[u8], longest: usize) -> Option<Self> {
        let mut words = payload.splitn(4, |byte| *byte == b' ');
        if words.next()? != VERSION.as_bytes() {
            return None;
        }
        let kind = match words.next()? {
            b"released" => NoticeKind::Released,
            b"broken" => NoticeKind::Broken,
            b"adoption" => NoticeKind::Message(Bytes::copy_from_slice(payload.splitn(4, |byte| *byte == b' ').nth(3)?)),
            other => NoticeKind::with_content(str::from_utf8(other).ok()?)?,
        };
        let digits = std::str::from_utf8(words.next()?).ok()?;
        if digits.len() != SENDER_DIGITS || !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return None;
        }
        let sender = u64::from_str_radix(digits, 16).ok()?;
        let name = if matches!(kind, NoticeKind::Message(_)) { &[] } else { words.next()? };
        let resource = Resource::new(name, longest).ok()?;
        Some(Self { kind, sender, resource })
    }
}

fn set_of(notice: &[u8]) -> Option<u32> {
    let kind = str::from_utf8(notice.split(|byte| *byte == b' ').nth(1)?).ok()?;
    u32::from_str_radix(kind.rsplit_once(SET_MARK)?.1, 16).ok()
}

impl NoticeKind {
    fn with_content(word: &str) -> Option<Self> {
        let (kind, content) = word.rsplit_once(SET_MARK).map_or(word, |(word, _)| word).split_once(':')?;
        let number = || u64::from_str_radix(content, 16).ok();
        match kind {
            "queue" => QueueNotice::parse(content).map(Box::new).map(Self::Queue),
            "alive" => Heartbeat::parse(content).map(Self::Alive),
            "resend" => number().map(Self::Resend),
            "is-granted" => number().map(Self::IsGranted),
            "granted" => number().map(Self::Granted),
            _ => None,
        }
    }
}

impl fmt::Display for NoticeKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Queue(queue) => write!(f, "queue:{queue}"),
            Self::Alive(beat) => write!(f, "alive:{beat}"),
            Self::Resend(sender) => write!(f, "resend:{sender:x}"),
            Self::IsGranted(record) => write!(f, "is-granted:{record:x}"),
            Self::Granted(record) => write!(f, "granted:{record:x}"),
            Self::Released => f.write_str("released"),
            Self::Broken => f.write_str("broken"),
            Self::Message(_) => f.write_str("adoption"),
        }
    }
}

/// The operation that publishes a notice.
#[derive(Debug)]
pub struct Announce {
    pub resource: Resource,
    /// The [encoded](Notice::encode) notice to publish.
    pub notice: Bytes,
}

impl Exchange for Announce {
    fn resource(&self) -> &Resource {
        &self.resource
    }

    fn encode(&self, out: &mut Encoder<'_>) {
        out.publish(&self.notice);
    }

    fn reply_count(&self, _dialect: Dialect) -> usize {
        1
    }

    fn complete(&mut self, _replies: Replies<'_>) -> Completion {
        Completion::Done
    }

    fn cancel(&mut self, _cancelled: Cancelled, _reason: NoVoteReason) -> bool {
        false
    }
}

#[cfg(test)]
mod tests;
