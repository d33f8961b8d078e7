//! Scripts give the same reply and leave the same key as on a real server, however they are written.

use std::collections::HashMap;

use bytes::{Bytes, BytesMut};
use futures_util::future::join_all;
use redlock_adopt::{Adopt, HeldKey, KeyChange, ScriptDigest, ScriptTexts};
use redlock_proxy::command::CommandError;
use redlock_resp::Version;
use support::{ByteClient, Feature, Kind, LockState, Proxy, Server, ServerOptions, Value, eventually};

use super::{Front, adopting, lock, take, with_drawn_settings, with_long_locks, without_shadows};
use crate::common::texts::error;
use crate::common::{PROXY, Random, from_environment};

mod deferred;
mod library;

const UNLOCK: &str = "if redis.call('get', KEYS[1]) ~= ARGV[1] then return 0 end return redis.call('del', KEYS[1])";

/// Rounds remaining ttls, which decrease during the comparison. All ttls set here are multiples of 1,000 s.
fn without_time(value: Value) -> Value {
    match value {
        Value::Integer(left @ 500_000..) => Value::Integer((left + 500_000) / 1_000_000 * 1_000_000),
        Value::Integer(left @ 500..) => Value::Integer((left + 500) / 1_000 * 1_000),
        Value::Array(parts) => Value::Array(parts.into_iter().map(without_time).collect()),
        other => other,
    }
}

/// Runs a script on a lock whose value is `holder`, or on a free lock if that is `None`. Returns the reply, and the
/// key's value and TTL afterwards.
async fn outcome(client: &mut ByteClient, script: &str, holder: Option<&str>) -> [Value; 3] {
    client.call(&["DEL", "lock:k"]).await;
    if let Some(holder) = holder {
        assert_eq!(client.call(&["SET", "lock:k", holder, "NX", "EX", "1000"]).await, Value::ok());
    }
    let reply = client.call(&["EVAL", script, "1", "lock:k", "me", "2000000", "3000"]).await;
    [reply, client.call(&["GET", "lock:k"]).await, client.call(&["TTL", "lock:k"]).await].map(without_time)
}

#[tokio::test]
async fn every_wording_is_answered_as_one_server_would() {
    let wordings: Vec<&str> = include_str!("wordings.lua").split("\n-----\n").skip(1).collect();
    assert!(wordings.len() >= 40);
    let moving = LockState::ALL[..2].iter().map(|state| (Kind::any(), *state));
    for (kind, state) in Kind::all().iter().map(|kind| (*kind, LockState::Adopted)).chain(moving) {
        let (_primaries, _upstream, proxy) = with_drawn_settings(kind, state, 1 + kind as u64).await;
        let reference = Server::start(kind.or_redis_for(Feature::ReferenceReplies), ServerOptions::default()).await;
        let (mut direct, mut adopted) = (reference.connect().await, proxy.connect().await);
        // During a move, scripts run on the upstream, and Dragonfly itself rejects `#!lua`.
        let has_shebangs = kind != Kind::Dragonfly || state == LockState::Adopted;
        for (version, line_end) in [("2", "\n"), ("3", "\r\n")] {
            direct.call(&["HELLO", version]).await;
            adopted.call(&["HELLO", version]).await;
            for script in wordings
                .iter()
                .filter(|script| has_shebangs || !script.starts_with("#!"))
                .map(|script| script.replace('\n', line_end))
            {
                for holder in [None, Some("me"), Some("you")] {
                    let expected = outcome(&mut direct, &script, holder).await;
                    assert_eq!(
                        outcome(&mut adopted, &script, holder).await,
                        expected,
                        "{kind}, {state:?}, {holder:?}:\n{script}"
                    );
                }
            }
        }
        assert_eq!(proxy.counter("adopted_refused").await, 0, "{state:?}: {}", proxy.log());
    }
}

/// A grammar for random Lua scripts: each nonterminal (written `$` and a letter) with its productions, separated by
/// `|`. The first three productions of each terminate quickly. Scripts use the lock's remaining TTL only where the
/// result does not depend on timing.
const GRAMMAR: [(char, &str); 7] = [
    ('B', "$S|$S|return $V|$S $S|$S\n$B|$S; $B|$S return $V"),
    (
        'S',
        "$C|a = $V|local b = $V|$C|a, b = b, $V|if $V then $B end|if $V then $B else $B end|t.x = $V|n = $N|\
           if $V then $B elseif $V then $B end|for i, k in ipairs(KEYS) do $B end|for n = 1, #ARGV do $B end|do $B end|\
           for _, a in pairs(ARGV) do if $V then break end $S end|table.insert(t, $T)|local function f(a) $B end b = f($V)|\
           assert($V)|assert($V, $T)|error($T)|a, b = pcall(function(n) $B end, $N)|pcall(function() $B end)|\
           local function f(a) $B end a, b = pcall(f, $V)|a, b = pcall(redis.call, $W)|a, b = pcall(error, $T)",
    ),
    (
        'V',
        "a|$T|$N|b|nil|true|false|$C|$C|$C == ARGV[1]|$V == $V|$V ~= $V|not $V|$V and $V|$V or $V|($V and $V or $V)|($N < $N)|\
           ($N >= $N)|($T <= $T)|(a > b)|{$V, $V}|{ok = $T}|{err = $T}|t.x|a.ok|t[$N]|{unpack(t)}|tonumber($T)|ARGV[9]|\
           redis.error_reply($T)|redis.status_reply($T)|(a + 1)|(b .. 'x')|#a|(redis.call('pttl', KEYS[1]) > 1500000)|\
           {pcall(assert, $V, $T)}|{pcall(a)}|{pcall(pcall, error, {err = $T})}|{TABLE_UNPACK(ARGV, n % 4, 3)}|(pcall(cjson.decode, KEYS[1]))",
    ),
    (
        'N',
        "1|n|2.5|7|0x10|1e3|#KEYS|#t|$N + $N|$N - $N|$N * $N|$N / 3|$N % 7|- n|n ^ 2|($N)|ARGV[3] * 1|#($T)|math.floor($N)|\
           math.ceil($N)|math.max($N, $N)|math.min($N, $N)|math.abs($N)|math.min(redis.call('ttl', KEYS[1]), 5)|1e-7|FLOOR(($N) OVER 3)",
    ),
    (
        'T',
        "ARGV[1]|'you'|\"not mine\"|KEYS[1]|[[12]]|' 0x1F '|'a\\65\\\\'|$T .. $T|$T .. ($N)|tostring($N)|type($V)|\
           string.sub($T, $N, $N)|($T):sub(-2)|string.upper($T)|tostring(not a)|string.format('%s=%5.1f', $T, $N)|\
           ('%d%%'):format($N)|table.concat(t)|table.concat({$T, $N}, $T)|table.concat(ARGV, ', ', 2)",
    ),
    ('C', "redis.call($W)|redis.call($W)|redis.pcall($W)"),
    (
        'W',
        "'get', KEYS[1]|'DEL', KEYS[1]|'set', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]|'GET', KEYS[1]|'exists', KEYS[1]|\
           'unlink', KEYS[1]|'setnx', KEYS[1], $T|'setex', KEYS[1], ARGV[3], ARGV[1]|'psetex', KEYS[1], ARGV[2] * 2, $T|\
           'expire', KEYS[1], ARGV[3]|'pexpire', KEYS[1], ARGV[2]|'pexpire', KEYS[1], -1|'expire', KEYS[1], 'soon'|\
           'expire', KEYS[1], 500, 'gt'|'expire', KEYS[1], 9000, 'lt'|'expire', KEYS[1], 4000, 'nx'|'get'|'getdel', KEYS[1]|\
           'set', KEYS[1], $V, 'ex', 4000, 'nx', 'get'|'set', KEYS[1], 'me', 'xx', 'keepttl'|'set', KEYS[1], 'me', 'px', 0|\
           'set', KEYS[1], 'me', 'nx', 'xx'|'getrange', KEYS[1], $N, $N|'strlen', KEYS[1]|'mget', KEYS[1]|'type', KEYS[1]|\
           'getex', KEYS[1]|'getex', KEYS[1], 'ex', 4000|'getex', KEYS[1], 'px', 0|'getex', KEYS[1], 'persist'",
    ),
];

/// Shebang lines for random scripts. Most entries are empty, so that most scripts have none.
const SHEBANGS: [&str; 8] = ["", "", "", "", "", "", "#!lua\n", "#!lua flags=no-writes,allow-stale\n"];

/// Lua 5.4 features that Redis lacks. Each entry is a placeholder in the generated scripts, its Lua 5.4 spelling, and
/// an equivalent that Redis accepts.
const LUA_5_4: [[&str; 3]; 3] =
    [["TABLE_UNPACK", "table.unpack", "unpack"], ["FLOOR", "", "math.floor"], ["OVER", "//", "/"]];

fn expand(random: &mut Random, text: &str, depth: usize) -> String {
    let mut parts = text.split('$');
    let mut script = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (_, choices) = GRAMMAR.iter().find(|(letter, _)| part.starts_with(*letter)).expect("a rule");
        let choices: Vec<&str> = choices.split('|').take(if depth == 0 { 3 } else { usize::MAX }).collect();
        let choice = random.pick(&choices);
        script += &expand(random, choice, depth.saturating_sub(1));
        script += &part[1..];
    }
    script
}

fn sha1(script: &str) -> String {
    ScriptDigest::of(script.as_bytes()).to_string()
}

/// Random Lua scripts must get the same reply from the proxy as from a real server. That server is Redis, whose error
/// messages the proxy reproduces. `REDLOCK_SEEDS` sets the number of scripts.
#[tokio::test]
async fn random_scripts_match_redis_byte_for_byte() {
    let server = Server::start(Kind::Redis, ServerOptions::default()).await;
    let mut client = server.connect().await;
    let (adopt, texts) = (Adopt::new(vec!["k".to_owned()], HashMap::new()).expect("a pattern"), ScriptTexts::default());
    let (seeds, mut changes, mut errors) = (from_environment("REDLOCK_SEEDS").unwrap_or(0).max(3_000), 0, 0);
    for seed in 0..seeds {
        let mut random = Random::new(seed);
        let script =
            expand(&mut random, "local a, b, n, t = redis.call('get', KEYS[1]), 2, 3, {}\n$S\n$S\nreturn $V", 4);
        let script = [random.pick(&SHEBANGS), &script].concat();
        let [script, for_redis] = [1, 2]
            .map(|spelling| LUA_5_4.iter().fold(script.clone(), |text, words| text.replace(words[0], words[spelling])));
        let holder = random.pick(&[None, None, Some("me"), Some("me"), Some("you"), Some("12"), Some("")]);
        let left_ms: u64 = random.pick(&[1_000_000, 5_000_000]);
        let command = if seed % 10 == 0 { "EVAL_RO" } else { "EVAL" };
        let request = [command, &script, "1", "k", "me", "2000000", "3000"];
        let what = format!("seed {seed}, {command}, held by {holder:?}:\n{script}");
        match holder {
            Some(holder) => client.call(&["SET", "k", holder, "PX", &left_ms.to_string()]).await,
            None => client.call(&["DEL", "k"]).await,
        };
        let expected = match client.call(&[&[command, &for_redis], &request[2..]].concat()).await {
            Value::Error(text) => Value::Error(text.replace(&sha1(&for_redis), &sha1(&script))),
            other => other,
        };
        let after = (client.call(&["GET", "k"]).await, without_time(client.call(&["PTTL", "k"]).await).integer());

        let code = adopt.read(&request.map(|word| Bytes::from(word.to_owned())), 9, &texts).expect(&what);
        let held = holder.map(|holder| HeldKey::by_value(holder.into(), left_ms));
        let before = holder.map_or(Value::NullBulk, Value::bulk);
        let evaluated = match code.evaluate(held.as_ref(), None) {
            // The effect that the proxy refuses, provided that it did occur on the server.
            Err(CommandError::AdoptedNoExpiry(_)) if after.1 == -1 => continue,
            // Lua leaves the length of a list with holes unspecified.
            Err(CommandError::AdoptedScript { reason, .. }) if reason.contains("gaps") => continue,
            evaluated => evaluated.expect(&what),
        };
        let mut reply = BytesMut::new();
        evaluated.replies[0].encode(Version::Resp2, &mut reply);
        assert_eq!(support::resp::parse(&reply), Ok(Some((expected, reply.len()))), "{what}");
        changes += u64::from(evaluated.change != KeyChange::Nothing);
        errors += u64::from(reply.starts_with(b"-"));
        let left = match evaluated.change {
            KeyChange::Nothing if holder.is_some() => Some((before, left_ms.cast_signed())),
            KeyChange::Nothing | KeyChange::Release | KeyChange::Touch => None,
            KeyChange::Overwrite(value, millis) => {
                Some((Value::bulk(&value[..]), millis.unwrap_or(left_ms).cast_signed()))
            }
            KeyChange::Take(value, millis) => Some((Value::bulk(&value[..]), millis.map_or(-1, u64::cast_signed))),
            KeyChange::Renew(millis) => Some((before, millis.cast_signed())),
        };
        assert_eq!(left, Some(after).filter(|(value, _)| !value.is_null()), "{what}");
    }
    println!("{seeds} scripts: {changes} change their key, {errors} end in an error");
    assert!(changes > seeds / 12 && (seeds / 20..seeds / 2).contains(&errors));
}

/// Removes the line numbers from the errors that a script has caught, since a script on the upstream runs inside another.
fn without_position(value: Value) -> Value {
    match value {
        Value::Array(parts) => Value::Array(parts.into_iter().map(without_position).collect()),
        Value::Error(text) if text.contains(" script: ") => Value::Error(text),
        value if format!("{value:?}").contains("user_script:") => {
            Value::bulk(value.text().replace(char::is_numeric, "").as_str())
        }
        other => other,
    }
}

/// The same scripts through a proxy, and on a lock that stays on the upstream because it is in a second database.
#[tokio::test]
async fn random_scripts_are_answered_alike_in_every_state() {
    let reference = Server::start(Kind::Redis, ServerOptions::default()).await;
    let mut direct = reference.connect().await;
    let in_order = [LockState::Relayed, LockState::Pending, LockState::Adopted, LockState::Adopted];
    let stages = join_all(in_order.map(|state| with_drawn_settings(Kind::Redis, state, 5))).await;
    let mut clients = join_all(stages.iter().map(|(.., proxy)| proxy.connect())).await;
    assert_eq!(take(&stages[3].2, "lock:first", "me").await, Value::ok());
    assert_eq!(clients[3].call(&["SELECT", "1"]).await, Value::ok());

    let random = &mut Random::new(from_environment("REDLOCK_SEED").unwrap_or(0));
    for _ in 0..300 {
        let body = expand(random, "local a, b, n, t = redis.call('get', KEYS[1]), 2, 3, {}\n$S\n$S\nreturn $V", 4);
        let script = [random.pick(&SHEBANGS), &body].concat();
        let script = LUA_5_4.iter().fold(script, |text, words| text.replace(words[0], words[2]));
        let holder = random.pick(&[None, Some("me"), Some("you")]);
        let expected = outcome(&mut direct, &script, holder).await;
        let found = join_all(clients.iter_mut().map(|client| outcome(client, &script, holder))).await;

        for (index, (state, found)) in in_order.into_iter().zip(found).enumerate() {
            let is_refused = found[0].is_error_with(error::REFUSED);
            let exact = |reply| if index == 3 { without_position(reply) } else { reply };
            // An adopted lock always expires.
            if state.is_on_upstream() || !is_refused && expected[2] != Value::Integer(-1) {
                assert_eq!(found.map(exact), expected.clone().map(exact), "{index}, {holder:?}:\n{script}");
            }
        }
    }
    assert!(stages[3].2.counter("adopted_upstream_commands").await > 0);
}

#[tokio::test]
async fn a_digest_is_known_once_its_script_has_been_seen() {
    let Front { upstream, proxy, .. } = Front::start(Kind::any()).await;
    for way in 0..3 {
        let (key, text) = (lock(), format!("{UNLOCK} -- {way}{}", " ".repeat(9_000)));
        let digest = super::digest(&upstream, &text).await;
        assert_eq!(take(&proxy, &key, "me").await, Value::ok());
        let (release, exists) = (["EVALSHA", &digest, "1", &key, "me"], ["SCRIPT", "EXISTS", &digest]);
        assert!(proxy.command(&release).await.is_error_with("NOSCRIPT"));
        assert_eq!(proxy.command(&exists).await, Value::Array(vec![Value::Integer(0)]));
        let ways =
            [&["SCRIPT", "LOAD", &text][..], &["EVAL", &text, "1", "data", "me"], &["EVAL", &text, "1", &key, "you"]];
        let mut other = proxy.connect().await;
        for piece in support::resp::encode_command(ways[way]).chunks(500) {
            other.send_raw(piece).await;
            proxy.command(&["PING"]).await;
        }
        other.read_reply().await;
        assert_eq!(proxy.command(&exists).await, Value::Array(vec![Value::Integer(1)]));
        assert_eq!(proxy.command(&release).await, Value::Integer(1), "way {way}");
    }
}

#[tokio::test]
async fn a_script_is_loaded_while_the_upstream_is_down() {
    let (_primaries, mut upstream, proxy) = without_shadows(Kind::any()).await;
    let (key, digest) = (lock(), super::digest(&upstream, UNLOCK).await);
    assert_eq!(take(&proxy, &key, "me").await, Value::ok());
    upstream.kill();
    let is_loaded = async || {
        let mut client = proxy.connect().await;
        client.send(&["SCRIPT", "LOAD", UNLOCK]).await;
        client.try_read_reply().await.is_ok_and(|reply| reply.text() == digest)
    };
    eventually(is_loaded, "the script to be loaded").await;
    assert_eq!(proxy.command(&["EVALSHA", &digest, "1", &key, "me"]).await, Value::Integer(1));
}

#[tokio::test]
async fn a_lock_of_a_day_holds_json_about_its_holder() {
    const UNLOCK: &str =
        "return cjson.decode(redis.call('get', KEYS[1])).owner == ARGV[1] and redis.call('del', KEYS[1])";
    let (primaries, upstream, proxy) = with_long_locks(Kind::any()).await;
    // The list syntax of the configuration file.
    let options = adopting(primaries.addresses(), &upstream)
        .set("adopt", format!("{:?}", ["other", &super::pattern_for(&upstream)]));
    let other = Proxy::start(PROXY, options.set("max_ttl_ms", 86_400_000)).await;
    crate::common::voters(&other, 3).await;
    let (mut client, value) = (proxy.connect().await, format!("{:4055}", r#"{"owner": "me", "since": [1, null]}"#));
    for release in [&["EVAL", UNLOCK, "1", "lock:k", "me"][..], &["DELIFEQ", "lock:k", &value]] {
        assert_eq!(client.call(&["SET", "lock:k", &value, "NX", "EX", "86400"]).await, Value::ok());
        assert_eq!(client.call(&["EXPIRE", "lock:k", "86400"]).await, Value::Integer(1));
        assert!(other.command(&["TTL", "lock:k"]).await.integer() > 86_000);
        assert_eq!(other.command(&["GET", "lock:k"]).await, Value::bulk(value.as_str()));
        assert!(format!("{:?}", other.command(&["RLOCKS", "MATCH", "lock:*"]).await).contains("lock:k"));
        assert!(other.command(&["EVAL", UNLOCK, "1", "lock:k", "you"]).await.is_null());
        assert_eq!(other.command(release).await, Value::Integer(1));
    }
}
