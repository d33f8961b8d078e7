//! RLOCKS, RBREAK and their subcommands: listing locks across all proxies, and breaking stuck ones.

mod breaking;
mod completeness;

use tokio::time::Instant;

use support::{
    ByteClient, Direction, Fault, Fleet, Kind, Proxy, TIMEOUT, Value, eventually, free_port, run_program, shared,
    unique_key,
};

use crate::common::texts::{error, printed};
use crate::common::{
    Bystander, LONGEST_TTL, PROMPT, PROXY, Rig, SESSION_TTL, bind, every_rig, granted, occupy, patient, resp3, start,
    take,
};

fn field(map: &Value, name: &str) -> Value {
    map.field(name).unwrap_or_else(|| panic!("no {name} in {map:?}")).clone()
}

fn names(list: &Value) -> Vec<String> {
    let mut names: Vec<String> = list.items().iter().map(|lock| field(lock, "key").text()).collect();
    names.sort_unstable();
    names
}

#[apply(simulated)]
async fn rlocks_lists_locks_held_on_a_quorum() {
    for rig in every_rig().await {
        let mut client = rig.proxy.connect().await;
        let [one, other, stray] = ["listed:1", "listed:2", "listed:3"].map(unique_key);
        let pattern = "listed:*";
        let lock = granted(&client.call(&["RLOCK", &one, "30000", "OWNER", "worker:7"]).await);
        let second = take(&mut client, rig.fleet, &other, "30000").await;
        occupy(&rig.fleet[0], &stray, "somebody").await;

        let listed = client.call(&["RLOCKS", "MATCH", pattern]).await;
        let shown = listed.items().iter().find(|shown| field(shown, "key").text() == one).expect("it is held");
        let fields: Vec<String> = shown.items().iter().step_by(2).map(Value::text).collect();
        assert_eq!(fields, ["key", "ttl", "owner", "holder", "mode", "session", "waiters"]);
        assert_eq!(
            (field(shown, "owner").text(), field(shown, "mode").text()),
            ("worker:7".into(), "exclusive".into())
        );
        assert!((1..=30_000).contains(&field(shown, "ttl").integer()), "{shown:?}");
        assert_eq!(field(shown, "holder"), field(&client.call(&["RINSPECT", &one]).await, "holder"));
        assert!(names(&listed).contains(&other) && !names(&listed).contains(&stray), "{listed:?}");
        assert!(!format!("{listed:?}").contains(&lock.token[lock.token.len() - 40..]), "no token is shown");

        assert_eq!(client.call(&["RLOCKS", "MATCH", pattern, "COUNT", "1"]).await.items().len(), 1);
        assert_eq!(names(&client.call(&["RLOCKS", "MATCH", &other]).await), [other.as_str()]);
        for (key, token) in [(&one, &lock.token), (&other, &second.token)] {
            assert_eq!(client.call(&["RUNLOCK", key, token]).await, Value::Integer(1));
        }
        rig.fleet[0].del(&stray).await;
    }
}

/// RLOCKS and RBREAK must not wait for an unresponsive primary. RLOCKS inspects only a few locks at a time, so a wait
/// on each lock would delay all the others.
#[apply(simulated)]
async fn a_silent_primary_delays_neither_rlocks_nor_rbreak() {
    let rig = Rig::shared_relayed(Kind::any(), 3, &[]).await;
    let mut client = rig.proxy.connect().await;
    for options in [&[][..], &["SHARED"]] {
        let key = unique_key("silent");
        granted(&client.call(&[&["RLOCK", &key, LONGEST_TTL], options].concat()).await);
        rig.settled().await;
        rig.relays[2].set(Direction::ToClient, Fault::Hold);
        let began = Instant::now();
        let listed = client.call(&["RLOCKS", "MATCH", &key]).await;
        assert_eq!(names(&listed), [key.as_str()]);
        let holder = field(&listed.items()[0], "holder").text();
        assert_eq!(client.call(&["RBREAK", &key, &holder]).await, Value::Integer(1));
        assert!(began.elapsed() < PROMPT, "{:?}", began.elapsed());
        rig.relays[2].set(Direction::ToClient, Fault::Forward);
    }
}

#[apply(simulated)]
async fn readers_and_permits_are_listed_and_broken_one_by_one() {
    for rig in every_rig().await {
        let mut client = rig.proxy.connect().await;
        for (options, mode) in [(&["SHARED"][..], "shared"), (&["PERMITS", "3"], "permits")] {
            let key = unique_key("several");
            let rlock = [&["RLOCK", &key, "60000", "OWNER", "worker"], options].concat();
            let plain: Vec<&str> = rlock.iter().copied().filter(|word| !["OWNER", "worker"].contains(word)).collect();
            let first = granted(&client.call(&rlock).await);
            let second = granted(&client.call(&plain).await);
            let holders = async |client: &mut ByteClient| {
                let found = client.call(&["RINSPECT", &key]).await;
                assert_eq!((field(&found, "state"), field(&found, "mode")), (Value::bulk("held"), Value::bulk(mode)));
                field(&found, "holders").integer()
            };
            eventually(async || holders(&mut client).await == 2, "both to be seen").await;

            let listed = client.call(&["RLOCKS", "MATCH", &key]).await;
            assert_eq!(names(&listed), [key.as_str(), key.as_str()]);
            let is_owned = |lock: &&Value| field(lock, "owner") == Value::bulk("worker");
            let owned = listed.items().iter().find(is_owned).expect("one lock has an owner");
            assert_eq!(field(owned, "mode"), Value::bulk(mode));
            let holder = field(owned, "holder").text();
            assert_eq!(client.call(&["RBREAK", &key, "0123456789ab"]).await, Value::Integer(0));
            assert_eq!(client.call(&["RBREAK", &key, &holder]).await, Value::Integer(1));
            assert_eq!(client.call(&["RUNLOCK", &key, &first.token]).await, Value::Integer(0));
            assert_eq!(holders(&mut client).await, 1);
            assert_eq!(client.call(&["RUNLOCK", &key, &second.token]).await, Value::Integer(1));
            let found = client.call(&["RINSPECT", &key]).await;
            assert_eq!((field(&found, "state"), field(&found, "holders")), (Value::bulk("free"), Value::Integer(0)));
            assert!(field(&found, "mode").is_null(), "{found:?}");
        }
    }
}

#[apply(simulated)]
async fn listed_names_are_those_that_clients_use() {
    let fleet = shared(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses()).set("key_prefix", "pre[fix]*:")).await;
    let (mut client, key) = (proxy.connect().await, unique_key("prefixed"));
    let lock = granted(&client.call(&["RLOCK", &key, "30000"]).await);
    assert_eq!(names(&client.call(&["RLOCKS"]).await), [key.as_str()]);
    assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
    assert_eq!(client.call(&["RLOCKS"]).await.items(), []);
}

#[tokio::test]
async fn a_hundred_thousand_locks_are_listed_in_bounded_memory() {
    let rig = Rig::direct(Kind::any(), 3, &[]).await;
    // The first line is a comment, except on Dragonfly.
    let fill = "--!df flags=allow-undeclared-keys\n\
                local call = redis.acall or redis.call\n\
                for i = ARGV[1] + 1, ARGV[1] + 5000 do call('set', 'many:' .. i, 'holder-' .. i, 'px', 600000) end";
    for server in rig.fleet.iter() {
        // In parts, because a Dragonfly with several threads needs seconds for all of them.
        for written in (0..100_000).step_by(5_000) {
            assert!(!server.command(&["EVAL", fill, "0", &written.to_string()]).await.is_error());
        }
    }
    let before = rig.proxy.footprint().resident_bytes;
    let bystander = Bystander::beside(&rig.proxy).await;
    let mut client = rig.proxy.connect().await;
    client.send(&["RLOCKS", "COUNT", "10000"]).await;
    // On a busy machine, reading this many locks takes longer than the usual timeout for a reply.
    client.is_quiet_for(3 * TIMEOUT).await;
    assert_eq!(client.read_reply().await.items().len(), 10_000);
    // This pattern requires a scan of the whole keyspace.
    assert_eq!(names(&client.call(&["RLOCKS", "MATCH", "man?:99999"]).await), ["many:99999"]);
    bystander.was_served().await;
    let grown = rig.proxy.footprint().resident_bytes.saturating_sub(before);
    assert!(grown < 100 * 1024 * 1024, "{grown} bytes");
}

#[apply(simulated)]
async fn rlocks_needs_a_quorum() {
    let mut rig = Rig::direct(Kind::any(), 3, &[]).await;
    rig.fleet[0].kill();
    rig.fleet[1].kill();
    let refused = async || rig.proxy.command(&["RLOCKS"]).await.is_error_with("NOQUORUM 1 of 3");
    eventually(refused, "the loss to be noticed").await;
}

#[apply(simulated)]
async fn rbreak_ends_the_lock_of_the_holder_it_names() {
    for rig in every_rig().await {
        let (mut client, key) = (rig.proxy.connect().await, unique_key("stuck"));
        let lock = take(&mut client, rig.fleet, &key, "60000").await;
        let mut waiter = rig.proxy.connect().await;
        waiter.send(&["RLOCK", &key, "60000", "WAIT", "60000"]).await;
        let mut operator = rig.proxy.connect().await;
        operator.call(&["CLIENT", "SETNAME", "night-shift"]).await;
        assert_eq!(operator.call(&["RBREAK", &key, "0123456789ab"]).await, Value::Integer(0));
        let holder = field(&operator.call(&["RINSPECT", &key]).await, "holder").text();
        assert_eq!(operator.call(&["RBREAK", &key, &holder]).await, Value::Integer(1));
        let next = granted(&waiter.read_reply().await);
        assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(0));
        // The inspected holder is gone, and repeating RBREAK does not affect the next one.
        assert_eq!(operator.call(&["RBREAK", &key, &holder]).await, Value::Integer(0));
        assert_eq!(waiter.call(&["RUNLOCK", &key, &next.token]).await, Value::Integer(1));
        let line = rig.proxy.wait_for_log(&format!("key=\"{key}\" holder=\"{holder}\"")).await;
        assert!(line.contains("night-shift") && line.contains("127.0.0.1:"), "{line}");
        assert!(!rig.proxy.log().contains(&lock.token), "no token is logged");
    }
}

#[apply(simulated)]
async fn holder_of_a_broken_session_lock_is_notified() {
    let fleet = shared(Kind::any(), 3).await;
    let (here, there) = (start(patient(fleet.addresses())).await, start(patient(fleet.addresses())).await);
    for proxy in [&here, &there] {
        let (mut client, key) = (resp3(&here).await, unique_key("session"));
        let lock = bind(&mut client, fleet, &key, SESSION_TTL, &["NOTIFY"]).await;
        let holder = field(&proxy.command(&["RINSPECT", &key]).await, "holder").text();
        assert_eq!(proxy.command(&["RBREAK", &key, &holder]).await, Value::Integer(1));
        let push = Value::Push(vec![Value::bulk("rlock-lost"), Value::bulk(&key), Value::bulk(&lock.token)]);
        assert_eq!(client.read_reply().await, push);
        assert!(client.call(&["REXTEND", &key, &lock.token, SESSION_TTL]).await.is_null());
    }
}

#[apply(simulated)]
async fn rbreak_can_be_switched_off() {
    let fleet = shared(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses()).set("rbreak", false)).await;
    let (mut client, key) = (proxy.connect().await, unique_key("kept"));
    let lock = take(&mut client, fleet, &key, "60000").await;
    let holder = field(&client.call(&["RINSPECT", &key]).await, "holder").text();
    assert!(client.call(&["RBREAK", &key, &holder]).await.is_error_with(error::RBREAK_OFF));
    assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
}

/// Runs the binary, and returns its exit code, stdout and stderr.
async fn run(arguments: &[&str]) -> (Option<i32>, String, String) {
    let output = run_program(PROXY, arguments, &[]).await;
    let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
    (output.status.code(), text(output.stdout), text(output.stderr))
}

#[tokio::test]
async fn locks_shows_the_clients_and_ages_of_another_proxy() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let (granting, asked) = (start(patient(fleet.addresses())).await, start(patient(fleet.addresses())).await);
    let mut client = granting.connect().await;
    client.call(&["CLIENT", "SETNAME", "100%"]).await;
    let kinds: [&[&str]; 5] =
        [&["OWNER", "a b"], &[], &["SESSION"], &["SESSION", "PERMITS", "2"], &["OWNER", "c", "SHARED"]];
    // So many that the question takes several messages.
    for (number, options) in kinds.iter().cycle().take(400).enumerate() {
        granted(&client.call(&[&["RLOCK", &format!("job {number}\n"), "60000"], *options].concat()).await);
    }

    let is_known = |lock: &serde_json::Value| {
        lock["age_ms"].is_u64() && lock["client"].as_str().is_some_and(|client| client.ends_with(" 100%"))
    };
    let knows_all = async || {
        let (_, stdout, _) = run(&["locks", "--json", "--via", &asked.address()]).await;
        serde_json::from_str::<Vec<_>>(&stdout).expect("JSON").iter().filter(|lock| is_known(lock)).count() == 400
    };
    support::eventually(knows_all, "the other proxy's answers").await;

    let (_, stdout, _) = run(&["break", "job 0\n", "--yes", "--via", &asked.address()]).await;
    assert!(stdout.lines().any(|line| line.starts_with("client ") && line.ends_with(" 100%")), "{stdout}");
}

#[apply(simulated)]
async fn a_lock_keeps_its_age_through_a_restart_and_shows_who_renews_it() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let mut proxy = start(patient(fleet.addresses())).await;
    let mut locks = Vec::new();
    for (key, options) in [("plain", &[][..]), ("read", &["SHARED"]), ("pool", &["PERMITS", "2", "OWNER", "me"])] {
        locks.push((key, granted(&proxy.command(&[&["RLOCK", key, LONGEST_TTL], options].concat()).await).token));
    }
    let all_have = async |proxy: &Proxy, is_wanted: &dyn Fn(&Value) -> bool| {
        proxy.command(&["RLOCKS", "DETAILS"]).await.items().iter().filter(|lock| is_wanted(lock)).count() == 3
    };
    let is_aged = |lock: &Value| matches!(field(lock, "age"), Value::Integer(2_000..600_000));
    eventually(async || all_have(&proxy, &is_aged).await, "the locks to age").await;

    proxy.restart().await;
    proxy.wait_ready().await;
    assert!(all_have(&proxy, &|lock| is_aged(lock) && field(lock, "client").is_null()).await);

    let mut client = proxy.connect().await;
    client.call(&["CLIENT", "SETNAME", "back"]).await;
    for (key, token) in &locks {
        assert!(client.call(&["REXTEND", key, token, LONGEST_TTL]).await.integer() > 0);
    }
    assert!(all_have(&proxy, &|lock| is_aged(lock) && field(lock, "client").text().ends_with(" back")).await);
}

#[tokio::test]
async fn locks_takes_a_name_and_the_proxys_file() {
    let fleet = shared(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses()).password("secret").set("key_prefix", unique_key("named") + ":")).await;
    for key in ["leader", "leader2", "invoice:4711", "a[1]"] {
        granted(&proxy.command(&["RLOCK", key, "60000"]).await);
    }
    let file = tempfile::NamedTempFile::new().expect("a file");
    let settings = format!("listen: ['0.0.0.0:{}']\nprimaries: [a:1]\nauth: {{password: secret}}\n", proxy.port());
    std::fs::write(&file, settings).expect("the write succeeds");
    let file = file.path().to_str().expect("UTF-8");

    for key in ["leader", "invoice:4711", "a[1]"] {
        let (code, stdout, stderr) = run(&["locks", key, "--config", file]).await;
        assert!(code == Some(0) && stdout.contains(key) && stdout.ends_with("\n1 lock.\n"), "{stdout}{stderr}");
    }
    assert_eq!(run(&["locks", "other", "--config", file]).await.1, "No held lock matches other.\n");
    let (_, stdout, stderr) = run(&["primaries", "--config", file]).await;
    assert!(stdout.contains("ROUND TRIP") && stdout.contains("locks pause for "), "{stdout}{stderr}");
}

#[apply(simulated)]
async fn one_lock_and_its_permits_are_listed_without_a_scan() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses())).await;
    let mut client = proxy.connect().await;
    let pool: &[&str] = &["pool", "60000", "PERMITS", "1000"];
    for request in [pool, pool, &["a*", "60000"], &["ab", "60000"]] {
        granted(&client.call(&[&["RLOCK"], request].concat()).await);
    }
    for server in fleet.iter() {
        assert_eq!(server.command(&["ACL", "SETUSER", "default", "-scan"]).await, Value::ok());
    }

    assert!(client.call(&["RLOCKS", "MATCH", "a*"]).await.is_error());
    assert_eq!(names(&client.call(&["RLOCKS", "MATCH", "a\\*"]).await), ["a*"]);
    assert_eq!(names(&client.call(&["RLOCKS", "MATCH", "pool"]).await), ["pool", "pool"]);
    assert_eq!(client.call(&["RLOCKS", "MATCH", "a"]).await.items(), []);
}

#[apply(simulated)]
async fn a_listing_by_owner_reads_the_records_in_batches() {
    const LOCKS: u64 = 2_000;
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses())).await;
    let mut client = proxy.connect().await;
    for number in 0..LOCKS {
        granted(&client.call(&["RLOCK", &format!("job:{number}"), "60000", "OWNER", &format!("host-{number}")]).await);
    }

    let commands = async || fleet[0].info("total_commands_processed").await.and_then(|it| it.parse::<u64>().ok());
    let before = commands().await.expect("a number");
    assert_eq!(client.call(&["RLOCKS", "OWNER", "host-7"]).await.items().len(), 1);
    let cost = commands().await.expect("a number") - before;
    assert!(cost < LOCKS / 2, "{cost} commands");
}

#[tokio::test]
async fn locks_and_break_subcommands_list_and_break_a_lock() {
    let fleet: &Fleet = shared(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses()).set("key_prefix", unique_key("listed") + ":")).await;
    let address = proxy.address();
    let (code, stdout, _) = run(&["locks", &address]).await;
    assert_eq!((code, stdout), (Some(0), format!("{}\n", printed::NO_LOCKS)));

    let mut client = proxy.connect().await;
    granted(&client.call(&["RLOCK", "deploy\x1b[2J", "60000", "OWNER", "ci"]).await);
    let (code, stdout, _) = run(&["locks", &address]).await;
    assert_eq!(code, Some(0));
    assert!(
        stdout.starts_with("LOCK") && stdout.contains("deploy\\u{1b}[2J") && stdout.ends_with("\n1 lock.\n"),
        "{stdout}"
    );
    let (_, stdout, _) = run(&["locks", &address, "--json"]).await;
    let json: serde_json::Value = serde_json::from_str(&stdout).expect("JSON");
    assert_eq!((&json[0]["key"], &json[0]["owner"]), (&"deploy\x1b[2J".into(), &"ci".into()));

    // Without a terminal there is no way to confirm.
    let (code, stdout, stderr) = run(&["break", "deploy\x1b[2J", &address]).await;
    assert!(code == Some(1) && stdout.contains("owner     ci\n") && stderr.contains("--yes"), "{stdout}{stderr}");
    let (code, stdout, stderr) = run(&["break", "deploy\x1b[2J", &address, "--yes"]).await;
    assert!(code == Some(0) && stdout.contains(printed::BROKEN), "{stdout}{stderr}");
    let (code, _, stderr) = run(&["break", "deploy", &address, "--yes"]).await;
    assert_eq!((code, stderr.as_str()), (Some(1), "deploy is not held\n"));
    let (code, _, stderr) = run(&["locks", &format!("127.0.0.1:{}", free_port())]).await;
    assert_eq!(code, Some(69), "{stderr}");
}
