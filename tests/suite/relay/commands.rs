//! COMMAND through the proxy reports the upstream's commands plus the proxy's own, even where the upstream does not
//! support the subcommand.

use support::{ByteClient, Feature, Kind, ScriptedDragonfly, Value};

use super::{Front, proxy_before};
use crate::common::texts::error;

/// The commands that the proxy adds to Redis's, in the order in which its `COMMAND` replies list them.
const OWN: [&str; 10] =
    ["rlock", "runlock", "rextend", "rmlock", "rmunlock", "rmextend", "rinspect", "rprimaries", "rlocks", "rbreak"];

#[tokio::test]
async fn command_lists_upstream_and_proxy_commands() {
    for kind in Kind::all_with(Feature::CommandIntrospection) {
        let front = Front::start(kind).await;
        let mut client = front.proxy.connect().await;
        let count = ["COMMAND", "COUNT"];
        let own = client.call(&count).await.integer() - front.upstream.command(&count).await.integer();
        assert_eq!(own, 10);
        for (command, added) in [(&["COMMAND"][..], 10), (&["COMMAND", "LIST"], 10), (&["COMMAND", "DOCS"], 20)] {
            let (merged, plain) = (client.call(command).await, front.upstream.command(command).await);
            assert_eq!(merged.items().len(), plain.items().len() + added, "{command:?}");
        }
        let named = client.call(&["COMMAND", "INFO", "get", "rlock", "nope"]).await;
        let [get, rlock, nope] = named.items() else { panic!("{named:?}") };
        assert_eq!((get.items().len(), rlock.items().len(), nope.is_null()), (10, 10, true));
        let keys = client.call(&["COMMAND", "GETKEYS", "RLOCK", "a", "100"]).await;
        assert_eq!(keys, Value::Array(vec![Value::bulk("a")]));
        assert_eq!(client.call(&["PING"]).await, Value::simple("PONG"));
    }
}

#[tokio::test]
async fn info_redlock_is_local_other_info_goes_upstream() {
    for &kind in Kind::all() {
        let front = Front::start(kind).await;
        let info = front.proxy.command(&["INFO", "redlock"]).await.text();
        assert!(info.contains("\r\nmode:relay\r\n"), "{info}");
        for command in [&["INFO"][..], &["INFO", "server"]] {
            let info = front.proxy.command(command).await.text();
            assert!(info.contains(&format!("tcp_port:{}\r\n", front.upstream.port())), "{info}");
        }
    }
}

async fn ask(client: &mut ByteClient, line: &str) -> Value {
    client.call(&line.split(' ').collect::<Vec<_>>()).await
}

#[tokio::test]
async fn command_docs_by_name_has_lock_commands_without_upstream() {
    let upstream = ScriptedDragonfly::start();
    let proxy = proxy_before(Kind::any(), &upstream.address()).await;
    for protocol in ["2", "3"] {
        let mut client = proxy.connect().await;
        client.call(&["HELLO", protocol]).await;
        let names =
            |reply: &Value| -> Vec<String> { reply.items().iter().map(|entry| entry.items()[0].text()).collect() };
        assert_eq!(names(&ask(&mut client, "COMMAND").await)[..OWN.len()], OWN);
        for (line, expected) in
            [("COMMAND INFO rlock get", &["rlock", "GET"][..]), ("COMMAND INFO REXTEND", &["rextend"])]
        {
            assert_eq!(names(&ask(&mut client, line).await), expected, "{line}");
        }
        for (line, expected) in [("COMMAND DOCS rlock", ["rlock"]), ("COMMAND DOCS get runlock", ["runlock"])] {
            let names: Vec<String> = match ask(&mut client, line).await {
                Value::Map(pairs) if protocol == "3" => pairs.iter().map(|(name, _)| name.text()).collect(),
                Value::Array(items) if protocol == "2" => items.iter().step_by(2).map(Value::text).collect(),
                other => panic!("{line}: {other:?}"),
            };
            assert_eq!(names, expected, "{line}");
        }
        let keys = Value::Array(vec![Value::bulk("a")]);
        assert_eq!(ask(&mut client, "COMMAND GETKEYS RUNLOCK a t").await, keys);
        // Returning only the proxy's commands as the full list would imply that there are no others.
        for line in ["COMMAND DOCS", "COMMAND LIST", "COMMAND INFO", "COMMAND GETKEYS get a", "COMMAND INFO get set"] {
            assert_eq!(ask(&mut client, line).await, Value::error(error::SYNTAX), "{line}");
        }
        assert_eq!(client.call(&["SET", "k", "v"]).await, Value::ok());
    }
}
