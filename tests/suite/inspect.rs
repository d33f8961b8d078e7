//! RINSPECT and RPRIMARIES report lock holders and the state of the primaries, without revealing tokens.

use support::{Fault, Kind, Server, ServerOptions, Value, eventually, unique_key};

use crate::common::{Rig, every_rig, granted, occupy, patient, resp3, start, take};

fn names(map: &Value) -> Vec<String> {
    map.items().iter().step_by(2).map(Value::text).collect()
}

fn field(map: &Value, name: &str) -> Value {
    map.field(name).unwrap_or_else(|| panic!("no {name} in {map:?}")).clone()
}

#[apply(simulated)]
async fn rinspect_shows_owner_and_ttl_but_no_token() {
    for rig in every_rig().await {
        let mut client = rig.proxy.connect().await;
        let key = unique_key("inspect");
        let free = client.call(&["RINSPECT", &key]).await;
        assert_eq!(
            names(&free),
            ["state", "ttl", "owner", "holder", "session", "waiters", "primaries", "mode", "holders"]
        );
        assert_eq!(field(&free, "state").text(), "free");
        for name in ["ttl", "owner", "holder", "session"] {
            assert_eq!(field(&free, name), Value::NullBulk, "{name}");
        }

        let lock = granted(&client.call(&["RLOCK", &key, "30000", "OWNER", "worker:7"]).await);
        let every = async || rig.fleet.holding(&key).await == rig.fleet.len();
        eventually(every, "every primary to hold it").await;
        let held = client.call(&["RINSPECT", &key]).await;
        assert_eq!(field(&held, "state").text(), "held");
        assert_eq!(field(&held, "owner").text(), "worker:7");
        assert!((1..=30_000).contains(&field(&held, "ttl").integer()), "{held:?}");
        let holder = field(&held, "holder").text();
        assert!(holder.len() == 12 && holder.bytes().all(|byte| byte.is_ascii_hexdigit()), "{holder}");
        assert!(!format!("{held:?}").contains(&lock.token[lock.token.len() - 40..]), "{held:?}");
        assert!(!lock.token.contains(&holder), "a part of the token is no digest of it");
        let primaries = field(&held, "primaries");
        assert_eq!(primaries.items().len(), rig.fleet.len());
        for (primary, server) in primaries.items().iter().zip(rig.fleet.iter()) {
            assert_eq!(names(primary), ["address", "state", "ttl"]);
            assert_eq!(field(primary, "address").text(), server.address());
            assert_eq!(field(primary, "state").text(), "held");
            assert!((1..=30_000).contains(&field(primary, "ttl").integer()));
        }
        assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
    }
}

#[apply(simulated)]
async fn rinspect_and_rprimaries_are_maps_in_resp3() {
    let rig = Rig::shared(Kind::any(), 3).await;
    let mut client = resp3(&rig.proxy).await;
    client.send(&["RINSPECT", &unique_key("inspect")]).await;
    client.expect_bytes("%9\r\n$5\r\nstate\r\n$4\r\nfree\r\n$3\r\nttl\r\n_\r\n").await;
    let mut client = resp3(&rig.proxy).await;
    client.send(&["RPRIMARIES"]).await;
    client.expect_bytes("*3\r\n%15\r\n$7\r\naddress\r\n").await;
}

#[tokio::test]
async fn rinspect_reports_contested_or_unknown_without_a_majority() {
    let rig = Rig::shared_relayed(Kind::any(), 3, &[("node_timeout_ms", 300)]).await;
    rig.settled().await;
    let mut client = rig.proxy.connect().await;
    let key = unique_key("inspect");
    occupy(&rig.fleet[0], &key, "one").await;
    let seen = client.call(&["RINSPECT", &key]).await;
    assert_eq!(field(&seen, "state").text(), "contested");
    assert!(field(&seen, "holder").is_null());
    // A key of another type, without an expiry.
    assert_eq!(rig.fleet[1].command(&["SADD", &key, "member"]).await, Value::Integer(1));
    assert_eq!(rig.fleet[2].command(&["SADD", &key, "member"]).await, Value::Integer(1));
    assert_eq!(field(&client.call(&["RINSPECT", &key]).await, "state").text(), "contested");

    rig.relays[..2].iter().for_each(|relay| relay.set_both(Fault::BlackHole));
    let seen = client.call(&["RINSPECT", &key]).await;
    assert_eq!(field(&seen, "state").text(), "unknown");
    let states: Vec<String> =
        field(&seen, "primaries").items().iter().map(|primary| field(primary, "state").text()).collect();
    assert_eq!(states, ["unknown", "unknown", "held"]);
    for server in rig.fleet.iter() {
        server.del(&key).await;
    }
}

#[apply(simulated)]
async fn rinspect_changes_nothing() {
    let rig = Rig::shared(Kind::any(), 3).await;
    let mut client = rig.proxy.connect().await;
    let key = unique_key("inspect");
    let lock = take(&mut client, rig.fleet, &key, "30000").await;
    let mut other = rig.proxy.connect().await;
    for _ in 0..3 {
        other.call(&["RINSPECT", &key]).await;
    }
    assert!(!client.call(&["REXTEND", &key, &lock.token, "30000"]).await.is_null());
    assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
}

#[apply(simulated)]
async fn rprimaries_shows_state_and_last_error() {
    let mut rig = Rig::direct(Kind::any(), 3, &[]).await;
    rig.proxy.wait_ready().await;
    let mut client = rig.proxy.connect().await;
    let shown = client.call(&["RPRIMARIES"]).await;
    assert_eq!(shown.items().len(), 3);
    for (primary, server) in shown.items().iter().zip(rig.fleet.iter()) {
        let promised = [
            "address",
            "state",
            "since_ms",
            "server",
            "rtt_us",
            "clock_offset_ms",
            "quarantine_ms",
            "last_error",
            "max_ttl_ms",
            "refill",
            "current_address",
            "slot",
            "shard",
            "node",
            "pause_ms",
        ];
        assert_eq!(names(primary), promised);
        assert_eq!(field(primary, "address").text(), server.address());
        assert_eq!(field(primary, "state").text(), "up");
        let version = server.info("valkey_version").await.map(|version| format!("valkey {version}"));
        let version = match version {
            Some(version) => version,
            None => format!("redis {}", server.info("redis_version").await.expect("a version")),
        };
        if server.info("dragonfly_version").await.is_none() {
            assert_eq!(field(primary, "server").text(), version);
        }
        // One machine, one clock.
        assert!(field(primary, "clock_offset_ms").integer().abs() < 1_000, "{primary:?}");
        assert!(field(primary, "last_error").is_null(), "{primary:?}");
        assert_eq!(field(primary, "max_ttl_ms").integer(), 60_000);
    }
    rig.fleet[1].kill();
    let mut state = String::new();
    let is_down = async || {
        state = field(&client.call(&["RPRIMARIES"]).await.items()[1], "state").text();
        state == "down"
    };
    eventually(is_down, "the second to be down").await;
    let down = client.call(&["RPRIMARIES"]).await.items()[1].clone();
    assert!(!field(&down, "last_error").is_null(), "{down:?}");
}

#[tokio::test]
async fn rprimaries_reports_an_eviction_policy() {
    let server = Server::start(Kind::any(), ServerOptions { evicts: true, ..ServerOptions::default() }).await;
    let proxy = start(patient([server.address()])).await;
    let shown = proxy.command(&["RPRIMARIES"]).await;
    let reported = field(&shown.items()[0], "last_error");
    assert!(
        reported.text().contains("evict") && reported.text().contains(server.kind().eviction_policy()),
        "{reported:?}"
    );
    assert_eq!(field(&shown.items()[0], "state").text(), "up");
}

/// RINSPECT and RBREAK must find a semaphore permit with any number, because proxies of the previous version pick
/// permit numbers at random and do not record how many permits there are.
#[apply(simulated)]
async fn permit_is_found_and_broken_whatever_its_number() {
    for &kind in Kind::all() {
        let rig = Rig::shared_relayed(kind, 3, &[("node_timeout_ms", 300)]).await;
        rig.settled().await;
        let mut client = rig.proxy.connect().await;
        for (number, is_silent) in [(0, false), (255, true), (256, false), (1_023, true)] {
            let (key, token) = (unique_key("permit"), format!("{number:040x}"));
            for server in rig.fleet.iter() {
                let record = format!("redlock-proxy:permit:{number}:{key}");
                assert_eq!(server.command(&["SET", &record, &token, "PX", "60000"]).await, Value::ok());
            }
            // A renewal gives it its entry.
            assert!(client.call(&["REXTEND", &key, &format!("{token}.{number}"), "60000"]).await.integer() > 0);
            if is_silent {
                rig.relays[0].set_both(Fault::Hold);
            }
            let found = client.call(&["RINSPECT", &key]).await;
            assert_eq!(
                (field(&found, "state").text(), field(&found, "mode").text()),
                ("held".into(), "permits".into())
            );
            assert_eq!(field(&found, "holders"), Value::Integer(1), "{number}");
            let holder = field(&found, "holder").text();
            assert_eq!(client.call(&["RBREAK", &key, &holder]).await, Value::Integer(1), "{number}");
            assert_eq!(field(&client.call(&["RINSPECT", &key]).await, "state").text(), "free", "{number}");
            rig.relays[0].heal();
        }
    }
}

#[apply(simulated)]
async fn inspecting_a_free_lock_takes_few_commands() {
    const TIMES: u64 = 50;
    for &kind in Kind::all() {
        // Each further link would add the commands that end its batches.
        let rig = Rig::direct(kind, 3, &[("links_per_primary", 1)]).await;
        let mut client = rig.proxy.connect().await;
        // RBREAK reads the record twice, the second time from all members, and then the permits in four pages.
        for (command, reads, batches) in
            [(&["RINSPECT", "free"][..], 2, 1), (&["RBREAK", "free", "0123456789ab"], 8, 6)]
        {
            let before = rig.fleet[0].commands_processed().await;
            for _ in 0..TIMES {
                client.call(command).await;
            }
            // Each batch ends with three more commands. One more allows for the probes.
            let each = (rig.fleet[0].commands_processed().await - before) / TIMES;
            // Dragonfly also gets two barriers in each batch, and one between a record's value and its ttl.
            let barriers = if kind == Kind::Dragonfly { batches * 2 + 2 } else { 0 };
            assert!(each <= reads + batches * 3 + barriers + 1, "{kind}: {each} commands for {command:?}");
        }
    }
}
