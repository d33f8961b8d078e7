//! NOQUORUM errors map the various server errors to a fixed list of reasons.

use std::time::Duration;

use support::{Action, Direction, Fault, Kind, Proxy, Relay, ScriptedNode, Sentinel, Server, ServerOptions, Value};
use support::{eventually, free_port, unique_key};

use crate::common::texts::{error, reason};
use crate::common::{LONGEST_TTL, PROXY, Rig, granted, on_acquire, patient, reasons, scripted, start, voters};

/// Pairs of a server's error message and the reason that the proxy reports for it.
const WORDS: [(&str, &str); 18] = [
    ("OOM command not allowed when used memory > 'maxmemory'.", reason::OUT_OF_MEMORY),
    ("ERR Out of memory", reason::OUT_OF_MEMORY),
    ("ERR Error running script (call to f_6a): @user_script:2: -OOM command not allowed", reason::OUT_OF_MEMORY),
    ("READONLY You can't write against a read only replica.", "read-only"),
    ("ERR Error running script (call to f_6a): @user_script:1: -READONLY You can't write", "read-only"),
    // Redis 6.2 gives the script location twice, and omits the dash if the command had already started.
    (
        "ERR Error running script (call to f_6a): @user_script:2: @user_script: 2: -OOM command not allowed",
        reason::OUT_OF_MEMORY,
    ),
    ("ERR Error running script (call to f_6a): @user_script:2: LOADING Redis is loading", "loading"),
    ("ERR Error running script (call to f_6a): @user_script:2: BUSY Redis is busy", "busy"),
    ("ERR Error running script (call to f_6a): @user_script:2: NOAUTH Authentication required.", reason::NO_PASSWORD),
    ("ERR Error running script (call to f_6a): @user_script:2: @user_script: 2: -MISCONF No disk", "MISCONF No disk"),
    ("LOADING Redis is loading the dataset in memory", "loading"),
    ("BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.", "busy"),
    ("ERR max number of clients reached", reason::TOO_MANY_CLIENTS),
    ("NOAUTH Authentication required.", reason::NO_PASSWORD),
    ("MISCONF Errors writing to the AOF file", "MISCONF Errors writing to the AOF file"),
    ("NOREPLICAS Not enough good replicas to write.", "NOREPLICAS Not enough good replicas to write."),
    ("ERR unknown command 'SET', with args beginning with: 'job' 'secret' ", "ERR unknown command 'SET'"),
    ("ERR a\u{1b}[31mb", "ERR a?[31mb"),
];

/// Starts a proxy and three mock primaries, two of which answer every lock operation with the error `words`.
async fn two_reply_with(words: &str) -> ([ScriptedNode; 3], Proxy) {
    let nodes: [ScriptedNode; 3] = std::array::from_fn(|_| scripted());
    let proxy = start(patient(nodes.iter().map(ScriptedNode::address))).await;
    for node in &nodes[..2] {
        on_acquire(node, Action::error(words));
        node.on("EVALSHA", Action::error(words));
    }
    (nodes, proxy)
}

#[apply(simulated)]
async fn noquorum_names_each_kind_of_server_error() {
    for (words, reason) in WORDS {
        let (nodes, proxy) = two_reply_with(words).await;
        let key = unique_key("reasons");
        for (command, commands) in [
            ("RLOCK", &[&key, LONGEST_TTL][..]),
            ("REXTEND", &[&key, "token", LONGEST_TTL]),
            ("RUNLOCK", &[&key, "token"]),
        ] {
            let reply = proxy.command(&[&[command], commands].concat()).await;
            let expected = format!(
                "{}: {} {reason}; {} {reason}",
                error::no_quorum(1, 3, 2),
                nodes[0].address(),
                nodes[1].address()
            );
            assert_eq!(reply, Value::error(expected), "{command}: {words}");
        }
    }
}

/// A script's WRONGTYPE error must be recognized in both formats: Redis 7 puts the error code first, while earlier
/// versions and Dragonfly put the script location first.
#[apply(simulated)]
async fn wrongtype_means_not_held_in_every_error_format() {
    const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";
    for location in [
        "",
        "ERR Error running script (call to f_6a): @user_script:2: ",
        "ERR Error running script (call to 6a): @user_script:2: -",
    ] {
        let nodes: [ScriptedNode; 3] = std::array::from_fn(|_| scripted());
        let proxy = start(patient(nodes.iter().map(ScriptedNode::address))).await;
        for node in &nodes {
            node.on("EVALSHA", Action::error(&format!("{location}{WRONG_TYPE}")));
        }
        let (key, shared) = (unique_key("reasons"), format!("{}.shared", "0".repeat(40)));
        for token in ["token", &shared] {
            assert!(proxy.command(&["REXTEND", &key, token, LONGEST_TTL]).await.is_null(), "{location}{token}");
            assert_eq!(proxy.command(&["RUNLOCK", &key, token]).await, Value::Integer(0), "{location}{token}");
        }
    }
}

/// Enough primaries answer, but their answers conflict. The NOQUORUM error must report the disagreement, and not only
/// name the unavailable primary.
#[apply(simulated)]
async fn noquorum_reports_disagreement_among_primaries() {
    let nodes: [ScriptedNode; 3] = std::array::from_fn(|_| scripted());
    let proxy = start(patient(nodes.iter().map(ScriptedNode::address))).await;
    let expected = format!("{} that agree: {} connection lost", error::no_quorum(2, 3, 2), nodes[2].address());

    voters(&proxy, 3).await;
    nodes[0].once("EVALSHA", Action::bytes(":1\r\n"));
    nodes[1].once("EVALSHA", Action::bytes(":0\r\n"));
    nodes[2].once("EVALSHA", Action::Close);
    assert_eq!(proxy.command(&["REXTEND", "reasons", "token", LONGEST_TTL]).await, Value::error(&expected));
}

#[apply(simulated)]
async fn release_refused_by_a_server_is_repeated_later() {
    let nodes: [ScriptedNode; 3] = std::array::from_fn(|_| scripted());
    let proxy = start(patient(nodes.iter().map(ScriptedNode::address)).set("probe_interval_ms", 100)).await;
    let key = unique_key("reasons");
    let token = granted(&proxy.command(&["RLOCK", &key, LONGEST_TTL]).await).token;
    for node in &nodes {
        eventually(async || node.get(&key).is_some(), "the lock to be everywhere").await;
        for _ in 0..3 {
            node.once("EVALSHA", Action::error("BUSY Redis is busy running a script."));
        }
    }
    let (_, reasons) = reasons(&proxy.command(&["RUNLOCK", &key, &token]).await);
    assert!(reasons.iter().all(|(_, reason)| reason == "busy"), "{reasons:?}");
    for node in &nodes {
        eventually(async || node.get(&key).is_none(), "the lock to be released").await;
    }
}

#[apply(simulated)]
async fn long_noquorum_reasons_are_truncated() {
    let story = format!("ERR {}", "and so on ".repeat(60));
    let (_nodes, proxy) = two_reply_with(&story).await;
    let reply = proxy.command(&["RLOCK", &unique_key("reasons"), LONGEST_TTL]).await;
    let (_, reasons) = reasons(&reply);
    assert!(reasons.iter().all(|(_, reason)| *reason == story[..200]), "{reasons:?}");

    let nodes: [ScriptedNode; 9] = std::array::from_fn(|_| scripted());
    let proxy = start(patient(nodes.iter().map(ScriptedNode::address))).await;
    for node in &nodes {
        on_acquire(node, Action::error(&story));
    }
    let reply = proxy.command(&["RLOCK", &unique_key("reasons"), LONGEST_TTL]).await;
    assert!(reply.is_error_with("NOQUORUM"), "{reply:?}");
    assert_eq!(reply.text().len(), 1024, "one line of at most 1,024 bytes");
}

#[tokio::test]
async fn noquorum_identifies_sentinels_and_cluster_nodes() {
    let primary = Server::start(Kind::Redis, ServerOptions::default()).await;
    let sentinel = Sentinel::start("data", &primary, None).await;
    let bus = free_port().to_string();
    let arguments = ["--cluster-enabled", "yes", "--cluster-port", &bus].map(str::to_owned).to_vec();
    let node = Server::start(Kind::Redis, ServerOptions { arguments, ..ServerOptions::default() }).await;
    let primaries = [primary.address(), sentinel.address(), node.address()];
    let proxy = Proxy::start(PROXY, patient(primaries.clone()).set("quarantine", "off")).await;
    voters(&proxy, 1).await;
    let expected = [(primaries[1].clone(), "a sentinel"), (primaries[2].clone(), "the cluster is down")];
    let expected = expected.map(|(address, reason)| (address, reason.to_owned()));
    let reported =
        async || reasons(&proxy.command(&["RLOCK", &unique_key("reasons"), LONGEST_TTL]).await).1 == expected;
    eventually(reported, "both to be named").await;
}

#[apply(simulated)]
async fn wrong_primary_password_is_authentication_failed() {
    for &kind in Kind::all() {
        let options = ServerOptions { password: Some("right".into()), ..ServerOptions::default() };
        let servers = [Server::start(kind, options.clone()).await, Server::start(kind, options).await];
        let wrong = format!("redis://:wrong@{}", servers[0].address());
        let none = servers[1].address();
        let unused = scripted();
        let options = patient([wrong, none, unused.address()]).set("quarantine", "off");
        let proxy = Proxy::start(PROXY, options).await;
        voters(&proxy, 1).await;
        let shown = async || {
            let reply = proxy.command(&["RLOCK", &unique_key("reasons"), LONGEST_TTL]).await;
            let (_, reasons) = reasons(&reply);
            reasons.iter().map(|(_, reason)| reason).eq([reason::AUTH_FAILED, reason::NO_PASSWORD])
        };
        eventually(shown, "both to be reported as refused").await;
        assert!(!proxy.log().contains("wrong@"), "no password is logged:\n{}", proxy.log());

        let right = servers.iter().map(|server| format!("redis://:right@{}", server.address()));
        start(patient(right.chain([unused.address()]))).await;
    }
}

#[apply(simulated)]
async fn queued_requests_also_report_the_silent_primaries() {
    const CAPACITY: u64 = 64;
    for &kind in Kind::all() {
        let settings = [
            ("limits.operations_per_primary", CAPACITY),
            ("node_timeout_ms", 1_000),
            ("silence_timeout_ms", 20_000),
            ("attempts", 1),
        ];
        let rig = Rig::relayed(kind, 3, &settings).await;
        rig.relays[..2].iter().for_each(|relay| relay.set_both(Fault::Stall));
        let mut client = rig.proxy.connect().await;
        let keys: Vec<String> = (0..CAPACITY + 36).map(|_| unique_key("reasons")).collect();
        for key in &keys {
            client.send(&["RLOCK", key, LONGEST_TTL]).await;
        }
        let replies = client.read_replies(keys.len()).await;
        let silent = [0, 1].map(|node| (rig.address(node), reason::timed_out(1000)));
        for reply in &replies {
            assert_eq!(reasons(reply).1, silent, "whether it was sent or still queued");
        }
        assert_eq!(rig.proxy.counter("busy_refused").await, 0, "they are not busy");
        rig.relays.iter().for_each(Relay::heal);
        rig.settled().await;
        for key in &keys {
            assert_eq!(rig.fleet.holding(key).await, 0, "nothing is left of what was not granted");
        }
        let token = granted(&client.call(&["RLOCK", &keys[0], LONGEST_TTL]).await).token;
        assert_eq!(client.call(&["RUNLOCK", &keys[0], &token]).await, Value::Integer(1));
    }
}

#[apply(simulated)]
async fn failed_probe_does_not_mark_a_primary_as_replica() {
    let nodes: [ScriptedNode; 3] = std::array::from_fn(|_| scripted());
    let options = patient(nodes.iter().map(ScriptedNode::address)).set("probe_interval_ms", 100);
    let proxy = start(options.set("quorum", 3)).await;
    nodes[0].on("ROLE", Action::error("BUSY Redis is busy running a script."));
    let expected = Value::error(format!("{}: {} busy", error::no_quorum(2, 3, 3), nodes[0].address()));
    eventually(
        async || proxy.command(&["RLOCK", &unique_key("reasons"), LONGEST_TTL]).await == expected,
        "the probe to be refused",
    )
    .await;
    nodes[0].clear("ROLE");
    voters(&proxy, 3).await;
    assert!(!proxy.log().contains("a replica"), "{}", proxy.log());
}

#[apply(simulated)]
async fn garbage_from_a_primary_only_closes_its_link() {
    for garbage in ["hello\r\n", "$-7\r\n", ":1\r\n:1\r\n", "\0\0\0\0\r\n", "%1\r\n+a\r\n"] {
        let nodes: [ScriptedNode; 3] = std::array::from_fn(|_| scripted());
        let proxy = start(patient(nodes.iter().map(ScriptedNode::address)).set("node_timeout_ms", 500)).await;
        on_acquire(&nodes[0], Action::bytes(garbage));
        for _ in 0..5 {
            let key = unique_key("reasons");
            let token = granted(&proxy.command(&["RLOCK", &key, LONGEST_TTL]).await).token;
            let reply = proxy.command(&["RUNLOCK", &key, &token]).await;
            assert_eq!(reply, Value::Integer(1), "{garbage:?}");
        }
        nodes[0].clear("SET");
        let well = async || {
            let up = proxy.counter("primaries_up").await == 3;
            up && proxy.counter("withdrawals_pending").await == 0
        };
        eventually(well, format_args!("the primary to be back after {garbage:?}")).await;
        tokio::time::timeout(Duration::from_secs(10), proxy.wait_ready()).await.expect("it is ready");
    }
}

/// A proxy that resumes after a pause counts the votes waiting in its sockets, although their timeout has passed.
#[apply(simulated)]
async fn votes_received_while_the_proxy_is_paused_count() {
    let timeout = Duration::from_secs(3);
    let rig = Rig::shared_relayed(Kind::any(), 3, &[("node_timeout_ms", 3_000)]).await;
    for relay in &rig.relays {
        relay.set(Direction::ToClient, Fault::latency(timeout / 3));
    }
    let key = &unique_key("suspended");
    let mut client = rig.proxy.connect().await;
    client.send(&["RLOCK", key, LONGEST_TTL]).await;
    eventually(async || rig.fleet.holding(key).await == 3, "every primary to have granted").await;
    rig.proxy.pause();
    tokio::time::sleep(timeout + timeout / 3).await;
    rig.proxy.resume();
    let lock = granted(&client.read_reply().await);
    client.send(&["REXTEND", key, &lock.token, LONGEST_TTL]).await;
    assert!(matches!(client.read_reply().await, Value::Integer(1..)));
}
