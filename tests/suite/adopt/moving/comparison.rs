//! Generated commands on pending and followed keys get the replies of one server, and leave the same data.

use futures_util::future::join_all;
use support::{Fleet, Kind, Random, Server, ServerOptions, Value};

use super::{LEAVE, RELEASE, digest, relaying, take};
use crate::common::{from_environment, start};

const KEYS: [&str; 4] = ["lock:a", "lock:b", "user:block", "data"];

/// `K` is a key, `V` a value, `S` a script, and `H` a digest.
const COMMANDS: &str = "SET K V NX EX 5000; SET K V NX EX 5000; SET K V; SET K V XX GET KEEPTTL; SET K V EX 0; SET K V NX XX; \
    SETNX K V; PSETEX K 5000000 V; GET K; GET K; GET K K; GETDEL K; GETEX K PERSIST; GETSET K V; STRLEN K; TYPE K; DEL K; DEL K; \
    DEL K K K; UNLINK K K; EXISTS K K; MGET K K; MSET K V K V; MSETNX K V K V; EXPIRE K 5000; EXPIRE K 0; PERSIST K; INCR K; \
    APPEND K V; RENAME K K; SADD K V; SCARD K; RPUSH K V; LRANGE K 0 -1; ZADD K 1.5 V; ZSCORE K V; HSET K V V; HSET K a 1 b 2; \
    HINCRBY K V 1; HGET K V; HLEN K; HDEL K V; PUBLISH news V; EVAL S 1 K V 5000000; EVAL S 2 K K V 5000000; \
    EVAL_RO S 1 K V 5000000; EVALSHA H 1 K V 5000000; EVALSHA H 2 K K V 5000000";

const SCRIPTS: [&str; 9] = [
    RELEASE,
    "redis.call('hincrby', KEYS[1], ARGV[1], 1) return redis.call('pexpire', KEYS[1], ARGV[2])",
    LEAVE,
    "for _, key in ipairs(KEYS) do redis.call('set', key, ARGV[1], 'nx', 'px', ARGV[2]) end return #KEYS",
    "redis.pcall('select', 0) return redis.call('set', KEYS[1], ARGV[1], 'nx', 'px', ARGV[2])",
    "local n = 0 while n < #KEYS do n = n + 1 redis.call('del', KEYS[n]) end return n",
    "return {redis.call('sadd', KEYS[1], ARGV[1]), redis.call('type', KEYS[#KEYS])}",
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('incr', KEYS[#KEYS]) end",
    "return redis.call('exists', unpack(KEYS))",
];

/// Returns a few commands, which may be a transaction.
fn draw(random: &mut Random, digests: &[String]) -> Vec<Vec<String>> {
    let forms: Vec<&str> = COMMANDS.split(';').collect();
    let mut lines: Vec<&str> = (0..random.between(1, 4)).map(|_| random.pick(&forms)).collect();
    if random.percent(40) {
        lines.insert(random.below(lines.len().min(2)), "MULTI");
        lines.push(if random.percent(90) { "EXEC" } else { "DISCARD" });
    }
    while random.percent(30) {
        lines.insert(0, random.pick(&["WATCH K", "WATCH K", "WATCH K K", "UNWATCH", "SELECT 0", "SELECT 1"]));
    }

    let mut expand = |word: &str| match word {
        "K" => random.pick(&KEYS).to_owned(),
        // Too long for a lock, and for a request.
        "V" if random.percent(10) => "x".repeat(random.pick(&[5_000, 20_000])),
        "V" => random.pick(&["me", "you", "1"]).to_owned(),
        "S" => random.pick(&SCRIPTS).to_owned(),
        "H" => digests[random.below(digests.len())].clone(),
        word => word.to_owned(),
    };
    lines.iter().map(|line| line.split_whitespace().map(&mut expand).collect()).collect()
}

/// Returns each key's type, its value if it is a string, and whether it expires.
async fn data(server: &Server) -> Vec<Value> {
    let mut client = server.connect().await;
    let mut found = Vec::new();
    for (database, key) in ["0", "1"].into_iter().flat_map(|database| KEYS.map(|key| (database, key))) {
        client.call(&["SELECT", database]).await;
        found.extend([client.call(&["TYPE", key]).await, client.call(&["MGET", key]).await]);
        found.push(Value::Integer(client.call(&["TTL", key]).await.integer().min(0)));
    }
    found
}

async fn compare(kind: Kind, sharing: bool, version: &str) {
    let seed: u64 = from_environment("REDLOCK_SEED").unwrap_or(0);
    let random = &mut Random::stream(seed, sharing.into());
    let fleet = Fleet::start_with(kind, 5, ServerOptions::with_plain_pipelines(kind)).await;
    let adopting = start(relaying(&fleet).set("adopt", "lock:*")).await;
    assert_eq!(take(&adopting, "lock:other", "me").await, Value::ok());
    let options = relaying(&fleet).set("adopt_pending", "*lock").set("limits.request_bytes", 16_384);
    let proxy = start(options.set("upstream_sharing", sharing)).await;

    // The proxy never sees those with the comment.
    let mut digests = Vec::new();
    for script in SCRIPTS {
        proxy.command(&["SCRIPT", "LOAD", script]).await;
    }
    for script in SCRIPTS.into_iter().flat_map(|script| [script.to_owned(), format!("{script} -- unseen")]) {
        digest(&fleet[3], &script).await;
        digests.push(digest(&fleet[4], &script).await);
    }

    let mut pairs =
        [[fleet[4].connect().await, proxy.connect().await], [fleet[4].connect().await, proxy.connect().await]];
    for client in pairs.iter_mut().flatten() {
        client.call(&["HELLO", version]).await;
    }
    for round in 1..=300 {
        let pair = random.below(2);
        let commands = draw(random, &digests);
        let depth = random.pick(&[1, commands.len()]);
        let mut replies = [Vec::new(), Vec::new()];
        for (client, replies) in pairs[pair].iter_mut().zip(&mut replies) {
            for pipeline in commands.chunks(depth) {
                for words in pipeline {
                    client.send(&words.iter().map(String::as_str).collect::<Vec<_>>()).await;
                }
                replies.extend(client.read_replies(pipeline.len()).await);
            }
        }

        let context = format!("REDLOCK_SEED={seed}, {kind}, RESP{version}, round {round}");
        let shown = || format!("{commands:?}\n{:?}\n{:?}", replies[0], replies[1]).replace("xxxxx", "");
        assert!(replies[0] == replies[1], "{context}: {}", shown());
        assert!(round % 20 != 0 || data(&fleet[3]).await == data(&fleet[4]).await, "{context}");
    }
    assert_eq!(proxy.counter("adopted_refused").await, 0);
    assert_eq!(proxy.counter("adopted_commands").await, 0);
}

#[tokio::test]
async fn any_commands_get_the_replies_of_one_server() {
    let runs = Kind::all().iter().cycle().zip([(false, "2"), (true, "3")]);
    join_all(runs.map(|(kind, (sharing, version))| compare(*kind, sharing, version))).await;
}
