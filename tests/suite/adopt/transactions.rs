//! Transactions with adopted locks end as on one server, or are refused as a whole.

use support::resp::encode_command;
use support::{ByteClient, Feature, Kind, Value};

use super::{Front, lock, take, without_shadows};
use crate::common::texts::error;

/// Test scenarios, each a sequence of commands separated by semicolons. `K` and `L` stand for lock keys, and `D` for a
/// data key. A second client sends the commands prefixed with `other`.
const SCENARIOS: &[&str] = &[
    "SET K me NX EX 50; WATCH K; GET K; MULTI; DEL K; EXEC; GET K; MULTI; INCR D; EXEC",
    "SET K me NX EX 50; WATCH K; GET K; MULTI; PEXPIRE K 40000; EXEC; WATCH K; MULTI; GET K; UNLINK K; GET K; EXEC",
    "SET K me NX EX 50; WATCH K; GET K; other DEL K; other SET K you NX EX 50; MULTI; DEL K; EXEC; GET K",
    "SET K me NX EX 50; WATCH K; MULTI; EXPIRE K 9; other DEL K; other SET K me NX EX 50; EXEC; GET K",
    "SET K me NX EX 50; WATCH K; other DEL K; MULTI; EXPIRE K 9; EXEC",
    "SET K me NX EX 50; WATCH K; other EXPIRE K 40; WATCH K; MULTI; DEL K; EXEC; GET K",
    "SET K me NX EX 50; WATCH K; other SET K you NX EX 50; INCR D; GET L; MULTI; DEL K; EXEC",
    "WATCH K; GET K; MULTI; SETEX K 50 me; EXEC; GET K",
    "WATCH K; other SET K you NX EX 50; MULTI; SETEX K 50 me; EXEC; GET K",
    "WATCH K; other SET K you NX EX 50; GET K; other DEL K; MULTI; EXEC",
    "WATCH K; other SET K you NX EX 50; other DEL K; MULTI; SETEX K 50 me; EXEC; GET K; WATCH K; MULTI; SETEX K 50 me; EXEC",
    "WATCH K; other MULTI; other SET K you NX EX 50; other DEL K; other EXEC; MULTI; EXEC",
    "WATCH K; other DEL K; other SET K you XX EX 50; MULTI; SET K me EX 50; DEL K; EXEC",
    "SET K me NX EX 50; WATCH K; other SET K me KEEPTTL; MULTI; DEL K; EXEC; GET K",
    "WATCH K; EXEC; DISCARD; MULTI; EXEC; WATCH K; UNWATCH; MULTI; INCR D; EXEC",
    "SET K me NX EX 50; WATCH K; MULTI; DEL K; DISCARD; GET K; WATCH K; MULTI; DEL K; GET K K; EXEC; GET K",
    "SET K me NX EX 50; WATCH K; MULTI; DEL K; RESET; EXEC; MULTI; DEL K; RESET; MULTI; EXEC; GET K",
    "MULTI; SETNX K me; EXPIRE K 50; EXEC; MULTI; SETNX K you; EXPIRE K 50; EXEC; GET K",
    "SET K me NX EX 50; MULTI; RPUSH D a b; EXPIRE K 40; LRANGE D 0 -1; INCR D; DEL L; GET K; PING; EXEC; GET L",
    "INCR D; MULTI; SET K me NX EX 50; SET L me NX EX 50; EXEC; MULTI; INCR D; EXEC; MULTI; SET K you NX EX 50; EXEC",
    "SET K me NX EX 50; MULTI; DEL K; INCR D; DISCARD; MULTI; EXEC; MULTI; DEL K; INCR; EXEC; GET K",
    "SET K me NX EX 50; WATCH D; other INCR D; MULTI; INCR D; DEL K; EXEC; GET K; WATCH K; MULTI; DEL K; EXEC",
    "WATCH D; UNWATCH; MULTI; SET K me NX EX 50; EXEC; WATCH D; MULTI; EXPIRE K 40; EXEC; MULTI; SET L me NX EX 50; EXEC",
    "SET K me NX EX 50; DEL L K K; SET K me NX EX 50; SET L me NX EX 50; UNLINK K L; GET K; GET L; DEL K L; DEL K K",
    "SET K me NX EX 50; SET L me NX EX 50; MULTI; INCR D; DEL K L; GET L; DEL L K; EXEC; GET K",
    "SET K me NX EX 50; WATCH K; DEL L K; MULTI; SETEX K 50 me; EXEC; GET K",
    "SET K me NX EX 50; WATCH K; MULTI; PUBLISH D 1; DEL K; PUBLISH D K; EXEC; GET K",
];

/// Whether a test client sends its commands in one write, or waits for each reply before it sends the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sending {
    Pipelined,
    OneByOne,
}

/// Runs the commands of `scenario` and returns the replies. With `Sending::Pipelined`, consecutive commands of one
/// client are sent in one write.
async fn run_scenario(
    [mut client, mut other]: [ByteClient; 2],
    scenario: &str,
    key: &str,
    sending: Sending,
) -> Vec<Value> {
    let (second, data) = (format!("{key}:2"), format!("data:{key}"));
    let (mut replies, lines) = (Vec::new(), scenario.split("; ").collect::<Vec<_>>());
    for lines in lines
        .chunk_by(|one, next| sending == Sending::Pipelined && one.starts_with("other") == next.starts_with("other"))
    {
        let client = if lines[0].starts_with("other") { &mut other } else { &mut client };
        let bytes = lines.iter().flat_map(|line| {
            let words = line.trim_start_matches("other ").split(' ').map(|word| match word {
                "K" => key,
                "L" => &second,
                "D" => &data,
                word => word,
            });
            encode_command(&words.collect::<Vec<_>>())
        });
        client.send_raw(bytes.collect::<Vec<u8>>()).await;
        replies.extend(client.read_replies(lines.len()).await);
    }
    replies
}

async fn through(front: &Front, scenario: &str, key: &str, sending: Sending) -> Vec<Value> {
    run_scenario([front.proxy.connect().await, front.proxy.connect().await], scenario, key, sending).await
}

#[tokio::test]
async fn transactions_are_answered_as_one_server_would() {
    for &kind in Kind::all() {
        let front = Front::with_upstream(kind, kind.or_redis_for(Feature::ReferenceReplies)).await;
        for (scenario, (version, sending)) in SCENARIOS
            .iter()
            .flat_map(|scenario| [(scenario, (2, Sending::Pipelined)), (scenario, (3, Sending::OneByOne))])
        {
            let scenario = format!("HELLO {version}; {scenario}");
            let direct = [front.upstream.connect().await, front.upstream.connect().await];
            let expected = run_scenario(direct, &scenario, &lock(), sending).await;
            let replies = through(&front, &scenario, &lock(), sending).await;
            assert_eq!(replies[1..], expected[1..], "{kind}: {scenario}");
        }
    }
}

#[apply(simulated)]
async fn unsupported_transactions_are_not_partly_run() {
    let (front, key) = (Front::start(Kind::any()).await, lock());
    assert_eq!(take(&front.proxy, &key, "me").await, Value::ok());
    for scenario in [
        "WATCH K; MULTI; DEL K; INCR D; EXEC",
        "WATCH K; MULTI; DEL K; DEL L; EXEC",
        "WATCH K; MULTI; DEL K L; EXEC",
        "MULTI; DEL K D; EXEC",
        "WATCH K; WATCH D; MULTI; DEL K; EXEC",
        "WATCH K; MULTI; EXPIRE K 5000000; EXEC",
        "WATCH D; WATCH K",
        "MULTI; INCR D; DEL K; INCR K; EXEC",
        "MULTI; INCR D; DEL K; HELLO 3; EXEC",
        &format!("MULTI; INCR D; {}EXEC", "DEL K; ".repeat(129)),
    ] {
        let replies = through(&front, &format!("{scenario}; GET K; EXISTS D"), &key, Sending::Pipelined).await;
        let [.., end, holder, data] = &replies[..] else { panic!("{scenario}") };
        let is_refused = end.is_error_with("EXECABORT") || end.is_error_with(error::REFUSED);
        assert!(end.is_null() || is_refused, "{scenario}: {replies:?}");
        assert_eq!((holder, data), (&Value::bulk("me"), &Value::Integer(0)), "{scenario}");
    }
}

#[apply(simulated)]
async fn no_kind_of_transaction_with_data_gives_a_lock_a_new_holder() {
    const HAND_OVER: &str = "if redis.call('get', KEYS[1]) == 'for:' .. ARGV[1] then \
        return redis.call('set', KEYS[1], ARGV[1], 'EX', 50) end";
    const AFTER_2001: &str = "if tonumber(redis.call('time')[1]) > 1000000000 then \
        return redis.call('set', KEYS[1], 'me', 'NX', 'EX', 50) end";
    const TAKE_OR_RENEW: &str = "if redis.call('get', KEYS[1]) == ARGV[1] then \
        return redis.call('expire', KEYS[1], 50) end return redis.call('set', KEYS[1], ARGV[1], 'NX', 'EX', 50)";
    let (front, held, free) = (Front::start(Kind::any()).await, lock(), lock());
    take(&front.proxy, &held, "for:me").await;
    let mut client = front.proxy.connect().await;
    let mut execute = async |commands: [&[&str]; 3]| {
        for command in commands {
            assert!(!client.call(command).await.is_error(), "{command:?}");
        }
        client.call(&["EXEC"]).await
    };

    let behind_watch = execute([&["WATCH", "data"], &["MULTI"], &["SET", &free, "me", "NX", "EX", "50"]]).await;
    let timed = execute([&["MULTI"], &["GET", "data"], &["EVAL", AFTER_2001, "1", &free]]).await;
    assert!(behind_watch.is_error_with("EXECABORT") && timed.is_error_with("EXECABORT"), "{behind_watch:?} {timed:?}");

    let commands: [(&[&str], bool); 5] = [
        (&["SET", &held, "me", "XX", "EX", "50"], true),
        (&["EVAL", HAND_OVER, "1", &held, "me"], true),
        (&["EVAL", TAKE_OR_RENEW, "1", &free, "me"], true),
        (&["EVAL", TAKE_OR_RENEW, "1", &held, "for:me"], false),
        (&["SET", &held, "for:me", "XX", "EX", "50"], false),
    ];
    for (command, is_refused) in commands {
        let replies = execute([&["MULTI"], &["GET", "data"], command]).await;
        assert_eq!(replies.items()[1].is_error(), is_refused, "{command:?}: {replies:?}");
    }
    assert!(front.proxy.command(&["GET", &free]).await.is_null());
    assert_eq!(front.proxy.command(&["GET", &held]).await, Value::bulk("for:me"));
}

/// Its other commands would run before the lock is taken, and could miss the previous holder's writes.
#[apply(simulated)]
async fn a_transaction_cannot_take_a_lock_and_use_data() {
    let (front, key) = (Front::start(Kind::any()).await, lock());
    for commands in ["SET K me NX EX 50; INCR D", "INCR D; SETNX K me; EXPIRE K 50", "DEL L; INCR D; SETEX K 50 me"] {
        for sending in [Sending::Pipelined, Sending::OneByOne] {
            let replies = through(&front, &format!("MULTI; {commands}; EXEC; EXISTS K; EXISTS D"), &key, sending).await;
            let [.., end, holder, data] = &replies[..] else { panic!("{commands}") };
            assert!(end.is_error_with("EXECABORT") && end.text().ends_with(error::WRITE_SEPARATELY), "{end:?}");
            assert_eq!([holder, data], [&Value::Integer(0); 2], "{commands}");
        }
    }
}

#[apply(simulated)]
async fn a_watched_lock_is_released_while_the_upstream_is_down() {
    let ((_primaries, mut upstream, proxy), key) = (without_shadows(Kind::any()).await, lock());
    assert_eq!(take(&proxy, &key, "me").await, Value::ok());
    upstream.kill();
    let clients = [proxy.connect().await, proxy.connect().await];
    let replies = run_scenario(clients, "WATCH K; GET K; MULTI; DEL K; EXEC", &key, Sending::OneByOne).await;
    assert_eq!(replies.last(), Some(&Value::Array(vec![Value::Integer(1)])));
}

#[apply(simulated)]
async fn a_watched_transaction_publishes_only_if_it_runs() {
    let (front, key) = (Front::start(Kind::any()).await, lock());
    let mut listener = front.upstream.connect().await;
    listener.call(&["SUBSCRIBE", "free"]).await;
    let scenario = "WATCH K; other SET K me NX EX 50; MULTI; DEL K; PUBLISH free aborted; EXEC; \
                WATCH K; MULTI; DEL K; PUBLISH free released; EXEC";
    through(&front, scenario, &key, Sending::OneByOne).await;
    assert_eq!(listener.read_reply().await, Value::Array(["message", "free", "released"].map(Value::bulk).into()));
}
