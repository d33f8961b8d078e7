//! Replies arrive in request order, whether the upstream or the proxy produces them.
//!
//! Pipelines are generated from a seed and split at random offsets. They mix ordinary commands, protocol switches, and
//! lock commands that are granted, refused or invalid. Each reply differs from its neighbours, and the latencies to the
//! upstream and to the primaries vary constantly.

use std::collections::HashMap;

use futures_util::future::join_all;
use support::resp::encode_command;
use support::servers::shared;
use support::{ByteClient, Kind, Proxy, Relay, Server, ServerOptions, Value, unique_key};

use super::{LONG, PROXY, SLOW, options, voting};
use crate::common::Random;
use crate::common::texts::error;

/// Number of concurrent test clients.
const CLIENTS: u64 = 6;
const PIPELINES: usize = 12;
const COMMANDS: usize = 25;

enum Expected {
    This(Value),
    Error(String),
    /// The expected reply is a grant of the lock with this name.
    Grant(String),
    /// The expected reply is the validity that a successful REXTEND returns.
    Validity,
    /// The expected reply is that of HELLO: a map or a flat array.
    Greeting,
}

/// A client, with the state needed to predict its replies.
struct Client {
    wire: ByteClient,
    random: Random,
    name: String,
    is_resp3: bool,
    numbers: i64,
    counter: i64,
    /// Locks acquired by earlier pipelines, with their tokens.
    held: HashMap<String, String>,
    /// Locks that the current pipeline acquires.
    taken: Vec<String>,
}

impl Client {
    async fn start(proxy: &Proxy, seed: u64) -> Self {
        Self {
            wire: proxy.connect().await,
            random: Random::new(seed),
            name: unique_key("mix"),
            is_resp3: false,
            numbers: 0,
            counter: 0,
            held: HashMap::new(),
            taken: Vec::new(),
        }
    }

    async fn play(&mut self) {
        for _ in 0..PIPELINES {
            let (mut bytes, mut expected) = (Vec::new(), Vec::new());
            for _ in 0..COMMANDS {
                self.draw(&mut bytes, &mut expected);
            }
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                let (piece, remainder) = rest.split_at((1 + self.random.below(200)).min(rest.len()));
                self.wire.send_raw(piece).await;
                rest = remainder;
            }
            for (position, expected) in expected.into_iter().enumerate() {
                let reply = self.wire.read_reply().await;
                self.check(&reply, expected, position, &bytes);
            }
            self.taken.clear();
        }
    }

    fn check(&mut self, reply: &Value, expected: Expected, position: usize, bytes: &[u8]) {
        let is_right = match expected {
            Expected::This(value) => *reply == value,
            Expected::Error(prefix) => reply.is_error_with(&prefix),
            Expected::Grant(key) => {
                let is_grant = matches!(reply, Value::Array(parts) if parts.len() == 2);
                self.held.insert(key, if is_grant { reply.items()[0].text() } else { String::new() });
                is_grant
            }
            Expected::Validity => matches!(reply, Value::Integer(validity) if *validity > 1000),
            Expected::Greeting => reply.field("server").is_some(),
        };
        assert!(is_right, "reply {position} is {reply:?} to the pipeline \"{}\"", bytes.escape_ascii());
    }

    /// Appends a random command, or a few related ones, and the expected replies.
    fn draw(&mut self, bytes: &mut Vec<u8>, expected: &mut Vec<Expected>) {
        self.numbers += 1;
        let number = self.numbers.to_string();
        let key = format!("{}:{number}", self.name);
        let mut ask = |words: &[&str], reply: Expected| {
            bytes.extend(encode_command(words));
            expected.push(reply);
        };
        match self.random.below(20) {
            0..4 => ask(&["ECHO", &number], Expected::This(Value::bulk(&number))),
            4 => ask(&["PING", &number], Expected::This(Value::bulk(&number))),
            5 | 6 => {
                self.counter += 1;
                ask(&["INCR", &self.name], Expected::This(Value::Integer(self.counter)));
            }
            7 => ask(&["NONSENSE", &number], Expected::Error(error::UNKNOWN_COMMAND.to_owned())),
            8 => {
                self.counter += 1;
                let result = Value::Array(vec![Value::Integer(self.counter), Value::bulk(&number)]);
                ask(&["MULTI"], Expected::This(Value::ok()));
                ask(&["INCR", &self.name], Expected::This(Value::simple("QUEUED")));
                ask(&["ECHO", &number], Expected::This(Value::simple("QUEUED")));
                ask(&["EXEC"], Expected::This(result));
            }
            9 => {
                self.is_resp3 = self.random.below(2) == 1;
                ask(&["HELLO", if self.is_resp3 { "3" } else { "2" }], Expected::Greeting);
            }
            10 => ask(&["GET", &key], Expected::This(if self.is_resp3 { Value::Null } else { Value::NullBulk })),
            11..14 => {
                ask(&["RLOCK", &key, LONG], Expected::Grant(key.clone()));
                self.taken.push(key);
            }
            14 => match self.taken.last() {
                Some(taken) => {
                    let null = if self.is_resp3 { Value::Null } else { Value::NullArray };
                    ask(&["RLOCK", taken, LONG], Expected::This(null));
                }
                None => ask(&["RLOCK"], Expected::Error(error::arity("rlock"))),
            },
            15 => ask(&["RUNLOCK", &key, &number], Expected::This(Value::Integer(0))),
            16 => {
                let null = if self.is_resp3 { Value::Null } else { Value::NullBulk };
                ask(&["REXTEND", &key, &number, LONG], Expected::This(null));
            }
            17 => ask(&["rlock", &key, "3"], Expected::Error(error::invalid_ttl("rlock", 4, error::LONGEST))),
            _ => {
                let Some(lock) = self.held.keys().next().cloned() else { return };
                let token = self.held.remove(&lock).unwrap_or_default();
                ask(&["REXTEND", &lock, &token, LONG], Expected::Validity);
                ask(&["RUNLOCK", &lock, &token], Expected::This(Value::Integer(1)));
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn local_and_relayed_replies_arrive_in_request_order() {
    let tests = Kind::all().iter().map(|&kind| async move {
        let primaries = shared(kind, 3).await;
        let upstream = Server::start(kind, ServerOptions::default()).await;
        let relays: Vec<Relay> =
            primaries.addresses().into_iter().chain([upstream.address()]).map(Relay::start).collect();
        let (to_upstream, to_primaries) = relays.split_last().expect("four of them");
        let options = options(to_primaries.iter().map(Relay::address), &to_upstream.address());
        let proxy = Proxy::start(PROXY, options).await;
        voting(&proxy, primaries).await;
        for relay in &relays {
            relay.set_both(SLOW);
        }
        let proxy = &proxy;
        let clients = (0..CLIENTS).map(|seed| async move { Client::start(proxy, seed).await.play().await });
        join_all(clients).await;
    });
    join_all(tests).await;
}
