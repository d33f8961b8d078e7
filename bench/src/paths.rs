//! The core paths one by one, on buffers in memory: no sockets, no tasks, no clock.

use std::hint::black_box;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use redlock_core::lock::{
    AcquireStep, AcquireTally, AcquireVerdict, AcquireVote, Drift, Holder, Moment, Quorum, Token, Ttl, Validity,
};
use redlock_proxy::command::{CommandLimits, LockCommand, Rlock};
use redlock_proxy::limits::{MAX_TTL_MS_DEFAULT, PROTOCOL_BULK_BYTES, REPLY_NESTING_DEFAULT};
use redlock_proxy::router::{Destination, ProxyPassword, Route, SessionMode, destination, needs_another_word, route};
use redlock_resp::{
    Advance, Peeked, ReplyScanner, Request, RequestDecoder, RequestDelimiter, RequestLimits, Version, encode_request,
};

/// The number of requests or replies in each input buffer of the parsing microbenchmarks.
const PIPELINE: usize = 16;
const DRIFT: Drift = Drift::from_parts_per_million(10_000);

type Words<'a> = &'a [&'a [u8]];

const RLOCK: Words<'_> = &[b"RLOCK", b"orders:4711", b"30000"];
const GET: Words<'_> = &[b"GET", b"orders:4711"];
const SET: Words<'_> = &[b"SET", b"orders:4711", &[b'v'; 100]];

/// A microbenchmark of one of the proxy's hot paths, which runs in memory so that it can be timed or its instructions
/// counted.
pub struct CorePath {
    /// The name of the group of related microbenchmarks, such as `routing`.
    pub group: &'static str,
    /// The microbenchmark's name within its group, such as `GET`.
    pub name: String,
    /// The number of operations, such as parsed requests, that one iteration of the microbenchmark performs.
    pub times: usize,
    /// The closure that runs one iteration of the microbenchmark.
    pub turn: Box<dyn FnMut()>,
}

impl CorePath {
    fn new(group: &'static str, name: impl Into<String>, times: usize, turn: impl FnMut() + 'static) -> Self {
        Self { group, name: name.into(), times, turn: Box::new(turn) }
    }

    /// Returns the microbenchmark's title, in the form `group: name`.
    pub fn title(&self) -> String {
        format!("{}: {}", self.group, self.name)
    }
}

/// Returns all microbenchmarks of the proxy's hot paths.
pub fn all() -> Vec<CorePath> {
    [request_delimiter(), reply_delimiter(), routing(), tally(), reply_encoding()].into_iter().flatten().collect()
}

fn pipeline(words: Words<'_>) -> BytesMut {
    let mut buffer = BytesMut::new();
    (0..PIPELINE).for_each(|_| encode_request(words, &mut buffer));
    buffer
}

/// Returns the microbenchmarks for splitting a client's input into requests and deciding whether each is relayed,
/// without fully decoding them.
fn request_delimiter() -> Vec<CorePath> {
    let path = |(name, words)| {
        let buffer = pipeline(words);
        let mut delimiter = RequestDelimiter::new(usize::try_from(PROTOCOL_BULK_BYTES).expect("a size"));
        CorePath::new("request delimiter", name, PIPELINE, move || {
            let mut rest = black_box(&buffer[..]);
            while !rest.is_empty() {
                let Peeked::Request(head) = RequestDelimiter::peek(rest, needs_another_word) else {
                    panic!("expected the start of a request")
                };
                black_box(destination(&head, ProxyPassword::NotRequired));
                let Advance::Ended(length) = delimiter.advance(rest) else { panic!("expected a complete request") };
                rest = &rest[length..];
            }
        })
    };
    [("GET", GET), ("SET of 100 bytes", SET), ("RLOCK", RLOCK)].map(path).into()
}

/// Returns the microbenchmarks for finding the boundaries between the upstream's replies.
fn reply_delimiter() -> Vec<CorePath> {
    let bulk = [b"$100\r\n".as_slice(), &[b'v'; 100], b"\r\n"].concat();
    let array = [b"*8\r\n".as_slice(), &b"$3\r\nabc\r\n".repeat(8)].concat();
    let path = |(name, reply): (&str, Vec<u8>)| {
        let buffer = reply.repeat(PIPELINE);
        let mut scanner = ReplyScanner::new(usize::try_from(REPLY_NESTING_DEFAULT).expect("a size"));
        CorePath::new("reply delimiter", name, PIPELINE, move || {
            let mut rest = black_box(&buffer[..]);
            while !rest.is_empty() {
                let scan = scanner.scan(rest).expect("a reply");
                assert!(scan.ended.is_some());
                rest = &rest[scan.consumed..];
            }
        })
    };
    [("status", b"+OK\r\n".to_vec()), ("bulk of 100 bytes", bulk), ("array of 8", array)].map(path).into()
}

/// Returns the microbenchmarks for routing a request: classifying it by its first words, and fully parsing a lock
/// command.
fn routing() -> Vec<CorePath> {
    let by_head = |(name, words, is_lock)| {
        let buffer = pipeline(words).freeze();
        let classify = |buffer: &[u8]| {
            let Peeked::Request(head) = RequestDelimiter::peek(buffer, needs_another_word) else {
                panic!("expected the start of a request")
            };
            destination(&head, ProxyPassword::NotRequired)
        };
        assert_eq!(classify(&buffer) == Destination::Own { lock: true }, is_lock);
        CorePath::new("routing", name, 1, move || {
            black_box(classify(black_box(&buffer)));
        })
    };
    let limits = || CommandLimits::new(4_096, ttl(MAX_TTL_MS_DEFAULT), DRIFT, Duration::from_secs(1));
    let route_of = |request, limits: &CommandLimits| route(request, SessionMode::Open, Version::Resp2, limits);
    let request = Request { arguments: RLOCK.iter().map(|word| Bytes::copy_from_slice(word)).collect() };
    assert!(matches!(route_of(request.clone(), &limits()), Route::Lock(LockCommand::Rlock(_))));
    let of_request = limits();
    let routed = CorePath::new("routing", "RLOCK, with a copy of it", 1, move || {
        black_box(route_of(request.clone(), &of_request));
    });
    let (buffer, of_bytes) = (pipeline(RLOCK), limits());
    let sizes = RequestLimits { elements: 1_024, bulk_bytes: 1 << 20, request_bytes: 1 << 20, unauthenticated: false };
    let mut decoder = RequestDecoder::default();
    let from_bytes = CorePath::new("routing", "RLOCK from bytes, with a copy of them", PIPELINE, move || {
        let mut buffer = buffer.clone();
        for _ in 0..PIPELINE {
            let request = decoder.decode(&mut buffer, &sizes).expect("a request").expect("a complete message");
            black_box(route_of(request, &of_bytes));
        }
    });
    let heads = [("GET by its head", GET, false), ("RLOCK by its head", RLOCK, true)].map(by_head);
    heads.into_iter().chain([routed, from_bytes]).collect()
}

/// Returns the microbenchmarks for counting the primaries' votes on a lock, from the first vote until it is granted or
/// refused.
fn tally() -> Vec<CorePath> {
    let mut paths = Vec::new();
    for total in [3, 5, 9] {
        let quorum = Quorum::majority(total).expect("a small set");
        let other = AcquireVote::Held(Holder::Value(Bytes::from_static(&[b'a'; 40])));
        let verdicts =
            [("granted", AcquireVote::Granted, AcquireVerdict::Granted), ("held", other, AcquireVerdict::Held)];
        paths.extend(verdicts.map(|(name, vote, verdict)| {
            CorePath::new("tally", format!("{name}, {total} primaries"), 1, move || {
                assert_eq!(decide(black_box(quorum), &vote), verdict);
            })
        }));
    }
    paths
}

fn decide(quorum: Quorum, vote: &AcquireVote) -> AcquireVerdict {
    let (mut acquire, started) = (AcquireTally::new(quorum, None), Moment::from_micros(0));
    for node in quorum.nodes() {
        acquire.handle_vote(node, vote.clone());
        if let AcquireStep::Done(verdict) = acquire.poll(Moment::from_micros(900), started, ttl(30_000), DRIFT) {
            return verdict;
        }
    }
    panic!("no verdict after all primaries have voted")
}

fn reply_encoding() -> Vec<CorePath> {
    let token = Token::sign(None, [7; 20]);
    let (now, ttl) = (Moment::from_micros(900), ttl(30_000));
    let validity = Validity::at(now, Moment::from_micros(0), ttl, DRIFT).expect("validity remains");
    let mut paths = Vec::new();
    for version in [Version::Resp2, Version::Resp3] {
        let token = token.clone();
        let mut out = BytesMut::with_capacity(256);
        paths.push(CorePath::new("reply encoding", format!("grant, {version:?}"), 1, move || {
            out.clear();
            Rlock::granted(black_box(&token), validity, None).encode(version, &mut out);
            black_box(out.len());
        }));
        let mut out = BytesMut::with_capacity(256);
        paths.push(CorePath::new("reply encoding", format!("refusal, {version:?}"), 1, move || {
            out.clear();
            black_box(Rlock::refused()).encode(version, &mut out);
            black_box(out.len());
        }));
    }
    paths
}

fn ttl(millis: u64) -> Ttl {
    Ttl::from_millis(millis).expect("in range")
}
