//! Replies to lock code match those of a single server, byte for byte.

use support::{ByteClient, Feature, Kind, Proxy, Server, ServerOptions, Value};

use super::{Front, adopting, digest, lock};
use crate::common::{PROXY, voters};
use support::servers::shared;

/// Scripts in the style of lock libraries, each with its name and description. None is copied from a library.
const SCRIPTS: [(&str, &str, &str); 13] = [
    (
        "release",
        "release value -> 1 0 0",
        "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1]) or 0",
    ),
    (
        "release_or_say_why",
        "release value -> 1 0 -1",
        "local found = redis.call('get', KEYS[1]) if not found then return -1 end \
         return found == ARGV[1] and redis.call('del', KEYS[1]) or 0",
    ),
    (
        "extend",
        "extend value ttl_ms -> 1 0 0",
        "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('pexpire', KEYS[1], ARGV[2]) or 0",
    ),
    (
        "renew",
        "renew value ttl_ms -> 1 0 0",
        "if redis.call('get', KEYS[1]) ~= ARGV[1] then return 0 end \
         if tonumber(ARGV[2]) > 0 then redis.call('pexpire', KEYS[1], ARGV[2]) end return 1",
    ),
    (
        "extend_in_seconds",
        "extend value ttl_s -> 1 nil nil",
        "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('expire', KEYS[1], ARGV[2])",
    ),
    (
        "add",
        "extend value ttl_ms adds -> 1 0 0",
        "if redis.call('get', KEYS[1]) ~= ARGV[1] then return 0 end \
         local ttl = ARGV[2] if ARGV[3] == '0' then ttl = ttl + redis.call('pttl', KEYS[1]) end \
         return redis.call('pexpire', KEYS[1], ttl)",
    ),
    ("acquire", "acquire value ttl_ms -> OK nil", "return redis.call('set', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2])"),
    (
        "acquire_in_lists",
        "acquire value ttl_ms -> [1:1] [0:1:key]",
        "if redis.call('set', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) then return {1, 1} end return {0, 1, KEYS[1]}",
    ),
    (
        "hold",
        "hold value ttl_ms -> OK !ERROR",
        "local found = redis.call('get', KEYS[1]) if found and found ~= ARGV[1] then return redis.error_reply('ERROR') end \
         return redis.call('set', KEYS[1], ARGV[1], 'PX', ARGV[2])",
    ),
    (
        "left",
        "look value -> pttl -3 -3",
        "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('pttl', KEYS[1]) or -3",
    ),
    (
        "left_in_seconds",
        "look value -> ttl 0 0",
        "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('ttl', KEYS[1]) or 0",
    ),
    ("who", "look -> [value:pttl] nil [nil:-2]", "return {redis.call('get', KEYS[1]), redis.call('pttl', KEYS[1])}"),
    (
        "extend_in_time",
        "extend value least_ms ttl_ms -> [1:pttl] [-1:pttl] [-1:-2] [0:pttl]",
        "local left = redis.call('pttl', KEYS[1]) if left == -2 then return {-1, -2} end \
         if redis.call('get', KEYS[1]) ~= ARGV[1] then return {-1, left} end \
         if left < tonumber(ARGV[2]) then return {0, left} end redis.call('pexpire', KEYS[1], ARGV[3]) return {1, left}",
    ),
];

/// Test scenarios, each a sequence of commands and names from `SCRIPTS`, separated by semicolons. `K` stands for the
/// lock's key.
const SCENARIOS: &[&str] = &[
    "SET K me NX PX 50000; SET K you NX PX 50000; SET K me NX PX 50000; GET K; EXISTS K; PTTL K; TTL K; DEL K; GET K; EXISTS K; TTL K; PTTL K; DEL K",
    "set K me ex 50 nx; unlink K; UNLINK K; SETNX K me; SETNX K you; EXPIRE K 50; TTL K; PEXPIRE K 0; EXPIRE K 50; SETNX K you; PEXPIRE K 40000; PTTL K",
    "SET K me XX PX 50000; SET K me NX PX 40000; SET K me XX PX 50000; PTTL K; SET K me PX 30000 XX; PTTL K; release K me",
    "SET K me NX PX 20000; SET K you XX PX 50000; GET K; PTTL K; release K me; SET K me KEEPTTL GET; PTTL K; SETEX K 30 you; release K you",
    "SET K me NX PX; SET K me NX PX 0; SET K me NX PX x; SET K me NX XX PX 5000; SET K; SETNX K; TTL; EXPIRE K x; GET K",
    "GETEX K EX 50; SET K me NX EX 20; GETEX K; TTL K; GETEX K EX 50; TTL K; GETEX K PX 0; GETEX K EX; GETEX K NX; GETEX K PXAT 1; GET K",
    "release K me; SET K me NX PX 50000; release K you; release K me; release K me; SET K you NX PX 50000",
    "release_or_say_why K me; SET K me NX PX 50000; release_or_say_why K you; release_or_say_why K me",
    "extend K me 50000; SET K me NX PX 20000; extend K me 50000; PTTL K; extend K you 9000; extend K me 30000; PTTL K; extend K me 0; GET K",
    "SET K me NX PX 20000; renew K me 0; PTTL K; renew K me 50000; PTTL K; renew K you 0; renew K you 9000; DEL K; renew K me 9000",
    "extend_in_seconds K me 50; SET K me NX PX 20000; extend_in_seconds K me 50; TTL K; extend_in_seconds K you 50",
    "add K me 50000 0; SET K me NX PX 20000; add K me 30000 0; PTTL K; add K me 30000 1; PTTL K; add K you 9000 0",
    "acquire K me 50000; acquire K me 50000; acquire K you 50000; release K me; acquire K you 50000",
    "acquire_in_lists K me 50000; acquire_in_lists K you 50000",
    "hold K me 50000; hold K me 30000; PTTL K; hold K you 50000; release K me; hold K you 50000; GET K",
    "left K me; left_in_seconds K me; who K; SET K me NX PX 50000; left K me; left_in_seconds K me; left K you; who K",
    "extend_in_time K me 9 50000; SET K me NX PX 20000; extend_in_time K you 9 9000; extend_in_time K me 9 50000; PTTL K; extend_in_time K me 90000 9000",
];

/// Rounds the remaining TTLs in a reply, so that two replies taken at slightly different times compare equal. Other
/// integers are small, and stay as they are.
fn without_time(value: Value) -> Value {
    match value {
        Value::Integer(left @ 10_000..) => Value::Integer((left + 5_000) / 10_000 * 10_000),
        Value::Integer(left @ 10..) => Value::Integer((left + 5) / 10 * 10),
        Value::Array(parts) => Value::Array(parts.into_iter().map(without_time).collect()),
        other => other,
    }
}

async fn say(client: &mut ByteClient, line: &str, key: &str, by_digest: Option<&str>) -> Value {
    let words: Vec<&str> = line.split(' ').map(|word| if word == "K" { key } else { word }).collect();
    let script = SCRIPTS.iter().find(|(name, ..)| *name == words[0]);
    let Some((_, _, text)) = script else { return without_time(client.call(&words).await) };
    let head = by_digest.map_or(["EVAL", text, "1"], |digest| ["EVALSHA", digest, "1"]);
    without_time(client.call(&[&head[..], &words[1..]].concat()).await)
}

#[tokio::test]
async fn every_idiom_is_answered_as_one_server_would() {
    for &kind in Kind::all() {
        let upstream = Server::start(kind.or_redis_for(Feature::ReferenceReplies), ServerOptions::default()).await;
        let reference = Server::start(kind.or_redis_for(Feature::ReferenceReplies), ServerOptions::default()).await;
        let mut digests = Vec::new();
        for (name, form, text) in SCRIPTS {
            digests.push((name, digest(&reference, text).await, form));
        }
        let scripts: Vec<String> = digests.iter().map(|(_, digest, form)| format!("{digest} {form}")).collect();
        let options = adopting(shared(kind, 3).await.addresses(), &upstream).set("adopt_scripts", scripts.join(","));
        let proxy = Proxy::start(PROXY, options).await;
        voters(&proxy, 3).await;
        for version in ["2", "3"] {
            let (mut direct, mut adopted) = (reference.connect().await, proxy.connect().await);
            for client in [&mut direct, &mut adopted] {
                client.call(&["HELLO", version]).await;
            }
            for life in SCENARIOS {
                let (key, mut said) = (lock(), Vec::new());
                for (index, line) in life.split("; ").enumerate() {
                    let name = line.split(' ').next().expect("a word");
                    let digest =
                        digests.iter().find(|(other, ..)| *other == name).map(|(_, digest, _)| digest.as_str());
                    // Alternate between EVAL and EVALSHA.
                    let digest = digest.filter(|_| index % 2 == 0);
                    let expected = say(&mut direct, line, &key, digest).await;
                    let answer = say(&mut adopted, line, &key, digest).await;
                    said.push(format!("{line}: {answer:?}"));
                    assert_eq!(answer, expected, "{kind:?}, RESP{version}: {said:#?}");
                }
            }
        }
    }
}

/// Spring's lock registry calls `PUBLISH` in its release script. The message must reach the upstream even if the client
/// has sent nothing else there, so the proxy may have to open a connection for it.
#[tokio::test]
async fn a_release_is_published_whatever_its_client_did_before() {
    const UNLOCK: &str =
        "redis.call('publish', 'first', 1) redis.call('publish', ARGV[2], KEYS[1]) return redis.call('del', KEYS[1])";
    for &kind in Kind::all() {
        let front = Front::start(kind).await;
        let mut listener = front.upstream.connect().await;
        listener.call(&["SUBSCRIBE", "unlocked"]).await;
        let (mut client, key) = (front.proxy.connect().await, lock());
        for _ in 0..2 {
            assert_eq!(client.call(&["SET", &key, "me", "NX", "PX", "50000"]).await, Value::ok());
            assert_eq!(client.call(&["EVAL", UNLOCK, "1", &key, "me", "unlocked"]).await, Value::Integer(1));
            let message = ["message", "unlocked", &key].map(Value::bulk).to_vec();
            assert_eq!(listener.read_reply().await, Value::Array(message));
        }
    }
}
