//! Links to the primaries: their number, timeouts and reconnection.

use std::collections::HashMap;
use std::time::Duration;

use support::{
    Action, Direction, Fault, Fleet, Kind, Proxy, ProxyOptions, Relay, ScriptedNode, Server, Value, eventually,
    unique_key,
};

use crate::common::texts::{logged, reason};
use crate::common::{
    LONGEST_TTL, PROXY, Rig, ended, granted, on_acquire, patient, primary_field, reasons, relays, scripted, settled,
    start, take_with_retries, voters,
};

#[tokio::test]
async fn links_per_primary_sets_the_number_of_connections() {
    for &kind in Kind::all() {
        let servers = Fleet::start(kind, 3).await;
        for links in [1, 4] {
            let proxy = start(patient(servers.addresses()).set("links_per_primary", links)).await;
            for server in servers.iter() {
                let named = async || u64::try_from(links_of(server).await).ok() == Some(links);
                eventually(named, format_args!("{links} links of {kind}")).await;
            }
            // Use enough keys to exercise every link.
            let mut client = proxy.connect().await;
            for _ in 0..50 {
                let key = unique_key("links");
                let token = granted(&client.call(&["RLOCK", &key, LONGEST_TTL]).await).token;
                assert!(client.call(&["REXTEND", &key, &token, LONGEST_TTL]).await.integer() > 50_000);
                assert_eq!(client.call(&["RUNLOCK", &key, &token]).await, Value::Integer(1));
            }
            drop(proxy);
            for server in servers.iter() {
                eventually(async || links_of(server).await == 0, "the links to end with their proxy").await;
            }
        }
    }
}

/// A handshake that times out starts over, so a long one would keep a busy or distant proxy without a quorum.
#[apply(simulated)]
async fn a_handshake_takes_few_round_trips() {
    const ROUND_TRIP_MS: u64 = 700;
    let rig = Rig::relayed(Kind::any(), 3, &[("connect_timeout_ms", 7 * ROUND_TRIP_MS)]).await;
    rig.relays[0].set(Direction::ToClient, Fault::latency(Duration::from_millis(ROUND_TRIP_MS)));
    rig.relays[0].reset();
    let reconnected = async || {
        let status = format!("{:?}", rig.proxy.command(&["RPRIMARIES"]).await.items()[0]);
        assert!(!status.contains("timed out"), "{status}");
        primary_field(&rig.proxy, 0, "reconnects").await != "0"
    };
    eventually(reconnected, "the link to reconnect").await;
}

/// Counts the proxy's lock connections (links) to `server`, recognized by their name in `CLIENT LIST`.
async fn links_of(server: &Server) -> usize {
    let list = server.command(&["CLIENT", "LIST"]).await.text();
    list.lines().filter(|line| line.contains(" name=redlock-proxy ")).count()
}

#[apply(simulated)]
async fn a_key_always_takes_the_same_link() {
    let nodes: [ScriptedNode; 3] = std::array::from_fn(|_| scripted());
    let options = patient(nodes.iter().map(ScriptedNode::address));
    expect_links(&nodes, options.clone().set("links_per_primary", 3), 3).await;
    expect_links(&nodes, options.clone(), 1).await;
    // Report several threads, as Dragonfly does. It runs the scripts of one connection sequentially.
    for node in &nodes {
        node.set_info("thread_count", "8");
    }
    expect_links(&nodes, options.clone(), 4).await;
    expect_links(&nodes, options.set("links_per_primary", 1), 1).await;
}

/// Starts a proxy, and asserts that it uses `count` connections to each mock primary and always the same one for a
/// given key.
async fn expect_links(nodes: &[ScriptedNode], options: ProxyOptions, count: usize) {
    let proxy = start(options).await;
    nodes.iter().for_each(ScriptedNode::forget_commands);
    let keys: Vec<String> = (0..40).map(|_| unique_key("links")).collect();
    for _ in 0..3 {
        let mut client = proxy.connect().await;
        for key in &keys {
            let token = granted(&client.call(&["RLOCK", key, LONGEST_TTL]).await).token;
            client.call(&["REXTEND", key, &token, LONGEST_TTL]).await;
            assert_eq!(client.call(&["RUNLOCK", key, &token]).await, Value::Integer(1));
        }
    }
    settled(&proxy).await;
    for node in nodes {
        let mut links: HashMap<String, u64> = HashMap::new();
        for command in node.commands() {
            let key = match command.name().as_str() {
                "SET" => command.argument(1),
                "EVALSHA" => command.argument(3),
                _ => continue,
            };
            let link = *links.entry(key).or_insert(command.connection);
            assert_eq!(link, command.connection, "{command:?}");
        }
        assert_eq!(links.len(), keys.len());
        let mut used: Vec<u64> = links.into_values().collect();
        used.sort_unstable();
        used.dedup();
        assert_eq!(used.len(), count, "40 keys are spread over all links");
    }
}

#[apply(simulated)]
async fn lost_link_reconnects_and_is_counted() {
    for &kind in Kind::all() {
        let rig = Rig::relayed(kind, 3, &[("links_per_primary", 2)]).await;
        for round in 1..=3_u64 {
            rig.relays.iter().for_each(Relay::reset);
            let back = async || {
                let mut reconnects = 0;
                for index in 0..3 {
                    let count: u64 = primary_field(&rig.proxy, index, "reconnects").await.parse().expect("a count");
                    reconnects += u64::from(count == 2 * round);
                }
                reconnects == 3
            };
            eventually(back, format_args!("both links of all three to be opened for the {round}. time again")).await;
            rig.settled().await;
            let key = unique_key("links");
            let token = granted(&rig.proxy.command(&["RLOCK", &key, LONGEST_TTL]).await).token;
            assert_eq!(rig.proxy.command(&["RUNLOCK", &key, &token]).await, Value::Integer(1));
        }
    }
}

#[tokio::test]
async fn events_of_a_primary_are_logged_once_for_all_links() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses()).set("links_per_primary", 4)).await;
    let address = fleet[0].address();
    eventually(async || links_of(&fleet[0]).await == 4, "all links to connect").await;
    let before = proxy.log().len();
    fleet[0].restart().await;
    eventually(async || links_of(&fleet[0]).await == 4, "all links to connect again").await;
    proxy.wait_for_log("restarted").await;
    proxy.terminate();
    ended(&proxy).await;
    let log = proxy.log().split_off(before);
    for event in ["does not vote", ": connected", logged::QUARANTINED] {
        let count = log.lines().filter(|line| line.contains(event) && line.contains(&address)).count();
        // On a busy machine, a link's handshake may time out, which is another event.
        assert!((1..4).contains(&count), "{event}: {log}");
    }
}

#[apply(simulated)]
async fn the_advice_against_eviction_names_dragonflys_flag() {
    let node = scripted();
    node.set_info("maxmemory", "1000000");
    node.set_info("cache_mode", "cache");
    let proxy = start(patient([node.address()])).await;
    assert!(proxy.wait_for_log(logged::MAY_EVICT).await.contains("start it without --cache_mode"));
}

#[apply(simulated)]
async fn reconnects_to_a_dead_primary_back_off() {
    let node = scripted();
    let others = [scripted(), scripted()];
    let addresses = [node.address(), others[0].address(), others[1].address()];
    let proxy = start(patient(addresses)).await;
    node.forget_commands();
    let before = node.accepted();
    node.on_connect(Action::Close);
    let lost = tokio::time::Instant::now();
    node.close_all();
    // Each attempt opens two connections at once: the link, and one that queries the server's capabilities. The
    // subscription for notices reconnects with the same backoff, which makes three.
    eventually(async || node.accepted() >= before + 3 * 5, "five tries").await;
    // The backoff starts at 25 to 50 ms and doubles, so four waits take between 375 and 750 ms.
    let took = lost.elapsed();
    assert!(took >= Duration::from_millis(375), "five tries within {took:?}");
    node.on_connect(None);
    voters(&proxy, 3).await;
}

#[apply(simulated)]
async fn link_is_replaced_after_silence_timeout_ms() {
    let nodes: [ScriptedNode; 3] = std::array::from_fn(|_| scripted());
    let settings = [("silence_timeout_ms", 700), ("node_timeout_ms", 300), ("probe_interval_ms", 60_000)];
    let proxy = start(patient(nodes.iter().map(ScriptedNode::address)).set_all(&settings)).await;
    nodes[0].wait_for("SUBSCRIBE", 1).await;
    let connections = nodes[0].accepted();
    on_acquire(&nodes[0], Action::Silence);
    let key = unique_key("links");
    let token = take_with_retries(&proxy, &key, LONGEST_TTL).await.token;
    let asked = nodes[0].wait_for("SET", 2).await[1].at;
    eventually(async || nodes[0].accepted() > connections, "another connection").await;
    let waited = asked.elapsed();
    assert!(waited >= Duration::from_millis(650), "given up after {waited:?} of 700 ms");
    proxy.wait_for_log(&reason::timed_out(700)).await;
    assert_eq!(proxy.command(&["RUNLOCK", &key, &token]).await, Value::Integer(1));
}

#[apply(simulated)]
async fn a_primary_that_is_merely_slow_keeps_its_link() {
    let nodes: [ScriptedNode; 3] = std::array::from_fn(|_| scripted());
    let settings = [("silence_timeout_ms", 20_000), ("node_timeout_ms", 150)];
    let proxy = start(patient(nodes.iter().map(ScriptedNode::address)).set_all(&settings)).await;
    nodes[0].wait_for("SUBSCRIBE", 1).await;
    let connections = nodes[0].accepted();
    on_acquire(&nodes[0], Action::DelayReply(Duration::from_millis(300)));
    for _ in 0..3 {
        let key = unique_key("links");
        take_with_retries(&proxy, &key, LONGEST_TTL).await;
    }
    let too_slow = async || primary_field(&proxy, 0, "unknown").await == "3";
    eventually(too_slow, "the slow one to have been given up three times").await;
    eventually(async || primary_field(&proxy, 0, "queue").await == "0", "all its answers").await;
    assert_eq!(nodes[0].accepted(), connections);
    assert_eq!(primary_field(&proxy, 0, "reconnects").await, "0");
}

#[apply(simulated)]
async fn idle_link_is_probed_every_probe_interval_ms() {
    let node = scripted();
    let other = scripted();
    let _often = start(patient([node.address()]).set("probe_interval_ms", 100)).await;
    let _seldom = start(patient([other.address()]).set("probe_interval_ms", 60_000)).await;
    let probes = node.wait_for("ROLE", 8).await;
    // One ROLE is sent on admission, one with the first batch, and six more as probes. Allow for jitter: one probe may
    // be late and the next on time.
    let took = probes[7].at - probes[1].at;
    assert!(took >= Duration::from_millis(350), "six probes took {took:?}, with an interval of 100 ms");
    assert_eq!(other.commands_named("ROLE").len(), 2);
}

#[apply(simulated)]
async fn handshake_times_out_after_connect_timeout_ms() {
    for timeout in [200, 900] {
        let silent = ScriptedNode::start();
        silent.on("ROLE", Action::Silence);
        let others = [scripted(), scripted()];
        let addresses = [silent.address(), others[0].address(), others[1].address()];
        // Quarantine is off because the other primaries are new, and one member of their set is never reached.
        let options = patient(addresses).set("connect_timeout_ms", timeout).set("quorum", 3).set("quarantine", "off");
        let proxy = Proxy::start(PROXY, options).await;
        voters(&proxy, 2).await;
        let tries = silent.wait_for("ROLE", 3).await;
        assert!(silent.commands_named("PING").is_empty(), "the documented ACL does not allow PING");
        for pair in tries.windows(2) {
            let gap = pair[1].at - pair[0].at;
            // Allow some slack: the timeout starts before ROLE is sent.
            assert!(gap >= Duration::from_millis(timeout) * 9 / 10, "given up after {gap:?} of {timeout} ms");
        }
        let (_, shown) = reasons(&proxy.command(&["RLOCK", &unique_key("links"), LONGEST_TTL]).await);
        assert_eq!(shown, [(silent.address(), reason::timed_out(timeout))]);
    }
}

#[apply(simulated)]
async fn failed_initial_connection_is_retried() {
    for &kind in Kind::all() {
        let servers = Fleet::start(kind, 3).await;
        let relays = relays(&servers);
        relays.iter().for_each(Relay::refuse);
        let proxy = Proxy::start(PROXY, patient(relays.iter().map(Relay::address))).await;
        let shown = async || {
            let (_, shown) = reasons(&proxy.command(&["RLOCK", &unique_key("links"), LONGEST_TTL]).await);
            shown.iter().all(|(_, reason)| reason == reason::REFUSED)
        };
        eventually(shown, "all three to refuse").await;
        relays.iter().for_each(Relay::accept);
        relays[0].set_both(Fault::Drip { bytes: 100, pause: Duration::from_millis(1) });
        voters(&proxy, 3).await;
        granted(&proxy.command(&["RLOCK", &unique_key("links"), LONGEST_TTL]).await);
    }
}

#[apply(simulated)]
async fn primary_that_does_not_read_delays_no_client() {
    // Enough to overflow the buffers of both sockets.
    const LOCKS: usize = 3_000;
    for &kind in Kind::all() {
        let settings = [("node_timeout_ms", 5_000), ("links_per_primary", 1), ("probe_interval_ms", 100)];
        let rig = Rig::relayed(kind, 3, &settings).await;
        let mut client = rig.proxy.connect().await;
        rig.relays[0].set_both(Fault::Stall);
        let keys: Vec<String> = (0..LOCKS).map(|_| format!("{:x<4096}", unique_key("links"))).collect();
        let mut tokens = Vec::new();
        for some in keys.chunks(500) {
            for key in some {
                client.send(&["RLOCK", key, LONGEST_TTL]).await;
            }
            tokens.extend(client.read_replies(some.len()).await.iter().map(|reply| granted(reply).token));
        }
        assert_ne!(primary_field(&rig.proxy, 0, "queue").await, "0");
        for (keys, tokens) in keys.chunks(500).zip(tokens.chunks(500)) {
            for (key, token) in keys.iter().zip(tokens) {
                client.send(&["RUNLOCK", key, token]).await;
            }
            assert_eq!(client.read_replies(keys.len()).await, vec![Value::Integer(1); keys.len()]);
        }
        rig.relays[0].heal();
        rig.settled().await;
        for server in rig.fleet.iter() {
            // The tombstones of slow releases expire long before a lock would.
            let is_empty = async || server.command(&["DBSIZE"]).await == Value::Integer(3);
            eventually(is_empty, "only the marker, the members and the incarnations to be left").await;
        }
    }
}

/// Every script that the proxy sends must start with a line that declares an empty flag list. On Dragonfly this forces
/// atomic execution, even if `default_lua_flags` turns that off. Other servers treat the line as a comment.
#[apply(simulated)]
async fn every_script_requests_atomic_execution() {
    let nodes: [ScriptedNode; 3] = std::array::from_fn(|_| scripted());
    let proxy = start(patient(nodes.iter().map(ScriptedNode::address)).set("quarantine", "auto")).await;
    for node in &nodes {
        node.once("EVALSHA", Action::error("NOSCRIPT No matching script. Please use EVAL."));
    }
    assert!(proxy.command(&["REXTEND", "flags", "token", LONGEST_TTL]).await.is_null());
    crate::common::settled(&proxy).await;
    for node in &nodes {
        let loads = node.commands_named("SCRIPT").into_iter().filter(|command| command.argument(1) == "LOAD");
        let loaded = loads.map(|command| command.argument(2));
        let run = node.commands_named("EVAL").into_iter().map(|command| command.argument(1));
        let (loaded, run): (Vec<String>, Vec<String>) = (loaded.collect(), run.collect());
        assert!(loaded.iter().any(|text| text.contains("zadd")), "the scripts loaded during the handshake: {loaded:?}");
        assert!(run.iter().any(|text| text.contains("pexpire")), "a script that was flushed from the cache: {run:?}");
        assert!(run.iter().any(|text| text.contains("KEYS[4]")), "the script that writes the marker: {run:?}");
        for text in loaded.iter().chain(&run) {
            assert!(text.starts_with("--!df flags=\n"), "{text}");
        }
    }
}

#[apply(simulated)]
async fn first_requests_wait_for_every_link_to_a_threaded_server() {
    let node = scripted();
    node.set_info("thread_count", "4");
    // One handshake fits into the timeout, but two in a row do not. The links share a survey, but each asks for the role.
    let mut connections = std::collections::HashSet::new();
    node.on_call("ROLE", move |command| {
        if connections.insert(command.connection) {
            Action::delay(Duration::from_millis(2_500))
        } else {
            Action::Execute
        }
    });
    let proxy =
        Proxy::start(PROXY, patient([node.address()]).set("connect_timeout_ms", 4_000).set("attempts", 1)).await;

    let mut client = proxy.connect().await;
    for number in 0..16 {
        granted(&client.call(&["RLOCK", &format!("job{number}"), LONGEST_TTL]).await);
    }
}

#[apply(simulated)]
async fn links_share_a_survey_and_load_only_missing_scripts() {
    for &kind in Kind::all() {
        let server = Server::start(kind, support::ServerOptions::default()).await;
        let mut proxies = Vec::new();
        let mut calls = Vec::new();
        for count in 1..=2 {
            proxies.push(start(patient([server.address()]).set("links_per_primary", 4)).await);
            // Each link has finished its handshake once it has answered for a lock.
            for number in 0..32 {
                granted(&proxies[count - 1].command(&["RLOCK", &format!("job{count}:{number}"), LONGEST_TTL]).await);
            }
            calls.push(server.calls_of(["script|exists", "script|load"]).await);
        }

        // Dragonfly has one count for both.
        let [[surveys, loads], [later_surveys, later_loads]] = calls[..] else { unreachable!("two proxies") };
        assert!(loads > 1, "{kind}");
        assert_eq!(later_surveys - surveys, 1, "{kind}");
        assert_eq!(later_loads - loads, u64::from(kind == Kind::Dragonfly), "{kind}");
    }
}

#[apply(simulated)]
async fn a_handshake_that_times_out_gets_more_time() {
    let node = scripted();
    node.on("DELEX", Action::delay(Duration::from_millis(500)));
    let proxy = start(patient([node.address()]).set("connect_timeout_ms", 200)).await;
    granted(&proxy.command(&["RLOCK", "job", LONGEST_TTL]).await);
}

#[apply(simulated)]
async fn a_frozen_proxy_is_unsubscribed_from_dragonfly() {
    const CLIENTS: &str = "id=901 name=application send-wait-time=60\nid=902 name=redlock-notices\n\
        id=903 name=redlock-notices send-wait-time=0\nid=904 name=redlock-notices send-wait-time=60\n";
    let node = scripted();
    node.set_info("dragonfly_version", "df-v1.40.1");
    node.on_call("CLIENT", |command| match command.argument(1).as_str() {
        "LIST" => Action::bytes(format!("${}\r\n{CLIENTS}\r\n", CLIENTS.len())),
        "KILL" => Action::bytes(":1\r\n"),
        _ => Action::Execute,
    });
    let notice = format!("*3\r\n+message\r\n+channel\r\n$1000\r\n{}\r\n", "x".repeat(1_000));
    node.once("SUBSCRIBE", Action::bytes(notice.repeat(300)));

    let proxy = start(patient([node.address()])).await;
    proxy.wait_for_log("does not read its notices").await;

    let commands = node.commands_named("CLIENT");
    assert!(commands.iter().any(|command| command.argument(2) == "redlock-notices"));
    let kills = commands.iter().filter(|command| command.argument(1) == "KILL");
    assert_eq!(kills.map(|kill| kill.argument(3)).collect::<Vec<_>>(), ["904"]);
}
