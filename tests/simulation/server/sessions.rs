//! Runs random programs of two applications on a simulated server and on a real one, and compares the replies.

use support::{Kind, Random, Server, ServerOptions, Value};
use tokio::runtime::Builder;

use super::resp::Command;
use crate::schedule::Setup;
use crate::world;

const STEPS: usize = 3_000;

const COMMANDS: &str = "SET a 1; set a x NX PX 900000; SET a 2 XX KEEPTTL; SET b 3 EX 900; SETNX a 4; GET a; INCR a; \
    INCRBY b 5; DEL a b; UNLINK a; EXISTS a b; TYPE a; EXPIRE a 900; PERSIST a; KEYS a*; DBSIZE; HSET a f 1; HGET a f; \
    HINCRBY a f 2; HEXISTS a f; HDEL a f; HGETALL a; LPUSH b x; RPUSH b y; LPOP b; LLEN b; ZCARD c; SELECT 0; SELECT 1; \
    SELECT 99; MULTI; EXEC; EXEC; EXEC; DISCARD; WATCH a; UNWATCH; PING; ECHO text; RESET; PUBLISH channel text; \
    AUTH app secret; AUTH app wrong; ACL WHOAMI; AUTH default any; EVAL 'return redis.call(\"type\", KEYS[1])' 1 a; \
    EVAL 'return {redis.sha1hex(\"x\"), redis.acl_check_cmd(\"incr\", \"a\")}' 0; \
    EVAL 'return redis.pcall(\"get\", \"b\")' 0; EVAL 'return redis.error_reply(\"MINE text\")' 0";

/// Returns each command with its reply. Of an error, only the code counts.
async fn play(kind: Kind) -> Vec<String> {
    let server = Server::start(kind, ServerOptions::default()).await;
    server.command(&Command::parse("ACL SETUSER app on >secret +@all &* ~a ~c -incr").words).await;
    let mut clients = [server.connect().await, server.connect().await];

    let (commands, mut random): (Vec<_>, _) = (COMMANDS.split(';').map(str::trim).collect(), Random::new(1));
    let mut history = Vec::new();
    for _ in 0..STEPS {
        let (client, line) = (random.below(2), random.pick(&commands));
        let reply = clients[client].call(&Command::parse(line).words).await;
        history.push(format!("{client}: {line} {}", essence(&reply)));
    }
    history
}

fn essence(reply: &Value) -> String {
    match reply {
        // The products differ in the code of a denial within a script.
        Value::Error(text)
            if text.starts_with("NOPERM")
                || text.contains("ACL")
                || text.contains("permissions")
                || text.contains("access") =>
        {
            "denied".to_owned()
        }
        Value::Error(text) => text.split(' ').next().unwrap_or_default().to_owned(),
        Value::Array(replies) => format!("{:?}", replies.iter().map(essence).collect::<Vec<_>>()),
        other => format!("{other:?}"),
    }
}

#[test]
fn applications_are_answered_as_on_real_servers() {
    for kind in [Kind::Redis, Kind::Valkey] {
        let real = Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(play(kind));
        let mut simulated = Vec::new();
        world::host(Setup::default(), async { simulated = play(kind).await });

        let first = simulated.iter().zip(&real).position(|(one, other)| one != other);
        if let Some(step) = first {
            panic!("{kind} has `{}` after {:#?}", real[step], &simulated[step.saturating_sub(25)..=step]);
        }
    }
}
