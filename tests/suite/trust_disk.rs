//! With `trust_disk`, primaries that restart with all their records grant again, and all others still wait.
//!
//! `max_ttl_ms` is an hour, so no test here can outwait a quarantine.

use futures_util::future::join_all;
use support::{
    Feature, Fleet, Kind, Omission, Proxy, ProxyOptions, Server, ServerOptions, Value, eventually, run_program,
};

use crate::common::texts::reason;
use crate::common::{
    Browser, PROXY, admin_address, former, get_until, granted, patient, settled, start, take_with_retries, voters,
};
use crate::omissions::censors;

const HOUR: &str = "3600000";
const SEAL: &str = "redlock-proxy:seal";
const TRUSTED: &str = "restart would be trusted";

fn options(addresses: Vec<String>) -> ProxyOptions {
    patient(addresses).set("max_ttl_ms", HOUR).set("trust_disk", "on").set("probe_interval_ms", 200)
}

async fn saving(kind: Kind) -> Fleet {
    Fleet::start_with(kind, 3, ServerOptions::saving_at_shutdown(kind)).await
}

async fn sealed(options: ProxyOptions) -> Proxy {
    let proxy = start(options).await;
    shows(&proxy, TRUSTED, 3).await;
    proxy
}

/// Waits until `RPRIMARIES` has `text` this often.
async fn shows(proxy: &Proxy, text: &str, count: usize) {
    let is_shown = async || format!("{:?}", proxy.command(&["RPRIMARIES"]).await).matches(text).count() == count;
    eventually(is_shown, format_args!("{count} times `{text}`")).await;
}

async fn restart(servers: &mut [Server]) {
    join_all(servers.iter_mut().map(Server::restart)).await;
}

async fn restart_cleanly(servers: &mut [Server]) {
    join_all(servers.iter_mut().map(Server::shut_down)).await;
    restart(servers).await;
}

async fn crash(servers: &mut [Server]) {
    servers.iter_mut().for_each(Server::kill);
    restart(servers).await;
}

/// Waits until two members are quarantined for this reason, while no lock is granted.
async fn refuses(proxy: &Proxy, reason: &str) {
    let is_explained = async || {
        let reply = proxy.command(&["RLOCK", "job", HOUR]).await;
        assert!(reply.is_error_with("NOQUORUM") || reply.is_null(), "{reply:?}");
        reply.is_error() && reply.text().matches(reason).count() >= 2
    };
    eventually(is_explained, format_args!("NOQUORUM to say `{reason}`")).await;
}

async fn keeps_every_lock(mut fleet: Fleet, stop: impl AsyncFn(&mut [Server])) {
    let upstream = Server::start(fleet[0].kind(), ServerOptions::default()).await;
    let options = options(fleet.addresses()).set("adopt", "adopted*").set("upstream", upstream.address());
    let (proxy, other) = (sealed(options.clone()).await, sealed(options).await);
    let mut locks = Vec::new();
    for (key, mode) in [("job", &["FENCE"][..]), ("read", &["SHARED"]), ("pool", &["PERMITS", "1"])] {
        locks.push((key, proxy.command(&[&["RLOCK", key, HOUR], mode].concat()).await));
    }
    assert_eq!(proxy.command(&["SET", "adopted", "me", "NX", "PX", HOUR]).await, Value::ok());
    for count in [3, 2] {
        settled(&proxy).await;
        shows(&proxy, TRUSTED, 3).await;
        stop(&mut fleet[..count]).await;
        take_with_retries(&other, &format!("fresh:{count}"), HOUR).await;
        tokio::join!(voters(&proxy, 3), voters(&other, 3));
        for rival in [&["job", HOUR][..], &["read", HOUR], &["pool", HOUR, "PERMITS", "1"], &["adopted", HOUR]] {
            assert!(other.command(&[&["RLOCK"], rival].concat()).await.is_null(), "{rival:?}");
        }
    }
    assert_eq!(other.command(&["GET", "adopted"]).await, Value::bulk("me"));
    for (key, grant) in &locks {
        assert_eq!(other.command(&["RUNLOCK", key, &grant.items()[0].text()]).await, Value::Integer(1), "{key}");
    }
    let next = other.command(&["RLOCK", "job", HOUR, "FENCE"]).await;
    assert!(next.items()[2].integer() > locks[0].1.items()[2].integer());
    assert!(!proxy.log().contains("begin --now"), "{}", proxy.log());
}

#[tokio::test]
async fn every_lock_survives_a_clean_restart() {
    join_all(Kind::all().iter().map(async |kind| keeps_every_lock(saving(*kind).await, restart_cleanly).await)).await;
}

#[tokio::test]
async fn every_lock_survives_a_crash_with_a_synced_log() {
    let kind = Kind::any_with(Feature::AppendOnlyFile);
    keeps_every_lock(Fleet::start_with(kind, 3, ServerOptions::syncing()).await, crash).await;
}

#[tokio::test]
async fn a_new_proxy_needs_only_two_of_three() {
    let mut fleet = saving(Kind::any()).await;
    let mut proxy = sealed(options(fleet.addresses())).await;
    let lock = granted(&proxy.command(&["RLOCK", "job", HOUR]).await);
    proxy.kill();
    fleet[2].kill();
    restart_cleanly(&mut fleet[..2]).await;
    proxy.restart().await;
    take_with_retries(&proxy, "fresh", HOUR).await;
    assert_eq!(proxy.command(&["RUNLOCK", "job", &lock.token]).await, Value::Integer(1));
}

#[tokio::test]
async fn a_crash_loads_no_seal_after_a_restart_or_an_operators_save() {
    let case = async |is_saved: bool, setting: &str| {
        let mut fleet = saving(Kind::any()).await;
        let mut proxy = sealed(options(fleet.addresses())).await;
        // It would know the later incarnations.
        fleet[2].kill();
        proxy.kill();
        if is_saved {
            join_all(fleet[..2].iter_mut().map(Server::save)).await;
        } else {
            restart_cleanly(&mut fleet[..2]).await;
        }
        let before = [fleet[0].get(SEAL).await, fleet[1].get(SEAL).await];
        proxy.reconfigure(options(fleet.addresses()).set("trust_disk", setting));
        proxy.restart().await;
        for (server, before) in fleet.iter().zip(before) {
            // A save's id is unique only within one run.
            let id = |seal: Option<String>| {
                let words: Vec<_> = seal?.split(' ').map(str::to_owned).collect();
                Some((words[1].clone(), words[3].clone()))
            };
            let before = id(before);
            let is_replaced = async || {
                let state = id(server.get(SEAL).await);
                state != before && state.is_none_or(|(_, state)| state.starts_with("saved"))
            };
            eventually(is_replaced, "the snapshot to be replaced").await;
        }
        proxy.kill();
        crash(&mut fleet[..2]).await;
        fleet[2].restart().await;
        proxy.reconfigure(options(fleet.addresses()));
        proxy.restart().await;
        refuses(&proxy, reason::NO_SEAL).await;
    };
    tokio::join!(case(false, "on"), case(true, "on"), case(true, "off"));
}

#[tokio::test]
async fn a_log_that_was_switched_off_is_not_trusted() {
    let mut fleet = Fleet::start_with(Kind::any_with(Feature::AppendOnlyFile), 3, ServerOptions::syncing()).await;
    let mut proxy = sealed(options(fleet.addresses())).await;
    for server in fleet.iter_mut() {
        server.config_set("appendonly", "no").await;
        let is_rewritten = async || {
            server.calls("bgrewriteaof").await > 0
                && server.info("aof_rewrite_in_progress").await.as_deref() == Some("0")
        };
        eventually(is_rewritten, "the log to be rewritten").await;
    }
    take_with_retries(&proxy, "job", HOUR).await;
    proxy.kill();
    restart_cleanly(&mut fleet).await;
    proxy.restart().await;
    refuses(&proxy, reason::NO_SEAL).await;
}

#[tokio::test]
async fn a_restored_backup_is_not_trusted() {
    let mut fleet = saving(Kind::any()).await;
    let proxy = sealed(options(fleet.addresses())).await;
    join_all(fleet.iter_mut().map(Server::shut_down)).await;
    let files =
        |server: &Server| std::fs::read_dir(server.folder()).expect("it exists").map(|it| it.expect("a file").path());
    let backup: Vec<_> =
        fleet.iter().flat_map(files).map(|path| (std::fs::read(&path).expect("a file"), path)).collect();
    restart(&mut fleet).await;
    take_with_retries(&proxy, "job", HOUR).await;
    voters(&proxy, 3).await;
    fleet.iter_mut().for_each(Server::kill);
    for (content, path) in backup {
        std::fs::write(path, content).expect("it can be written");
    }
    restart(&mut fleet).await;
    refuses(&proxy, "restarted with outdated data").await;
}

#[tokio::test]
async fn a_member_that_cannot_save_does_not_vote() {
    let mut fleet = saving(Kind::any()).await;
    let censors = censors(&fleet, &[]);
    let proxy = sealed(options(censors.iter().map(support::Censor::address).collect())).await;
    // The command still runs, but the proxy cannot know that.
    for censor in &censors {
        censor.set(&[Omission::denied("SAVE")]);
    }
    restart_cleanly(&mut fleet).await;
    refuses(&proxy, "SAVE fails").await;
    for censor in &censors {
        censor.set(&[]);
    }
    take_with_retries(&proxy, "job", HOUR).await;
}

/// Dragonfly refuses a `SAVE` while that of another proxy runs.
#[tokio::test]
async fn colliding_saves_quarantine_nothing() {
    let mut fleet = saving(Kind::any()).await;
    let censors = censors(&fleet, &[]);
    let proxy = sealed(options(censors.iter().map(support::Censor::address).collect())).await;
    censors[0].set(&[Omission::Reply("SAVE", "-ERR Operation now in progress\r\n")]);
    fleet[0].save().await;
    let saves = fleet[0].calls("save").await;
    eventually(async || fleet[0].calls("save").await > saves + 3, "three collisions").await;
    censors[0].set(&[]);
    shows(&proxy, TRUSTED, 3).await;
    assert_eq!(proxy.counter("quarantines").await, 0, "{}", proxy.log());
}

/// A full Dragonfly lets the script delete the seal, and then refuses to write it. An ACL has that effect on Redis.
#[tokio::test]
async fn a_server_that_refuses_the_seal_is_not_saved_again() {
    let fleet = saving(Kind::Redis).await;
    let (proxy, full) = (sealed(options(fleet.addresses())).await, &fleet[0]);
    let saves = full.calls("save").await;
    assert_eq!(full.command(&["ACL", "SETUSER", "default", "-set", "(+set ~redlock-proxy:[^s]*)"]).await, Value::ok());
    eventually(async || !full.exists(SEAL).await, "the seal to be lost").await;
    let attempts = full.calls("eval").await;
    eventually(async || full.calls("eval").await > attempts + 3, "further attempts to write it").await;
    assert_eq!(full.command(&["ACL", "SETUSER", "default", "+set"]).await, Value::ok());
    eventually(async || full.exists(SEAL).await, "a new seal").await;
    shows(&proxy, TRUSTED, 3).await;
    assert_eq!(full.calls("save").await, saves);
}

#[tokio::test]
async fn harmless_events_quarantine_nothing() {
    let kind = Kind::any_with(Feature::AppendOnlyFile);
    for mut fleet in [saving(Kind::any()).await, Fleet::start_with(kind, 3, ServerOptions::syncing()).await] {
        let proxy = sealed(options(fleet.addresses())).await;
        for server in fleet.iter_mut() {
            server.save().await;
            server.command(&["CONFIG", "RESETSTAT"]).await;
            server.command(&["BGREWRITEAOF"]).await;
            // Two checks show that one has seen all that.
            for _ in 0..2 {
                let seal = server.get(SEAL).await;
                eventually(async || server.get(SEAL).await != seal, "a new stamp").await;
            }
        }
        shows(&proxy, TRUSTED, 3).await;
        assert_eq!(proxy.counter("quarantines").await, 0);
    }
}

#[tokio::test]
async fn each_member_shows_which_settings_it_lacks() {
    let kind = Kind::any_with(Feature::AppendOnlyFile);
    let mut fleet = Fleet::start_with(kind, 3, ServerOptions::syncing()).await;
    let proxy = sealed(options(fleet.addresses()).set("admin.listen", "127.0.0.1:0")).await;
    fleet[0].config_set("appendfsync", "everysec").await;
    Server::start(kind, ServerOptions::default()).await.replicate(&fleet[1]).await;
    shows(&proxy, "would not be trusted", 2).await;
    eventually(async || fleet.holding(SEAL).await == 1, "two seals to be deleted").await;

    let output = run_program(PROXY, &["primaries", "--via", &proxy.address()], &[]).await;
    let output = String::from_utf8_lossy(&output.stdout);
    let verdicts =
        ["not be trusted: it needs appendfsync always", "not be trusted: it has had a replica", "be trusted, even"];
    for (server, verdict) in fleet.iter().zip(verdicts) {
        assert!(output.contains(&format!("{}: a restart would {verdict}", server.address())), "{output}");
    }
    get_until(&admin_address(&proxy).await, "/state", |page| verdicts.iter().all(|it| page.body.contains(it))).await;
    crash(&mut fleet[..2]).await;
    refuses(&proxy, reason::NO_SEAL).await;
}

#[tokio::test]
async fn trust_in_each_disk_is_shown_in_a_browser() {
    let mut fleet = Fleet::start_with(Kind::any_with(Feature::AppendOnlyFile), 3, ServerOptions::syncing()).await;
    let proxy = sealed(options(fleet.addresses()).set("admin.listen", "127.0.0.1:0")).await;
    fleet[0].config_set("appendfsync", "everysec").await;

    let verdicts = ["not be trusted: it needs appendfsync always", "be trusted, even"];
    Browser::open(&admin_address(&proxy).await).await.shows("servers", &verdicts).await;
}

#[tokio::test]
async fn a_server_without_persistence_gets_no_seal() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(options(fleet.addresses())).await;
    shows(&proxy, if Kind::any() == Kind::Dragonfly { "a fixed --dbfilename" } else { "shutdown-on-sigterm" }, 3).await;
    assert_eq!((fleet.holding(SEAL).await, fleet[0].calls("save").await), (0, 0));
    restart_cleanly(&mut fleet).await;
    refuses(&proxy, "restarted empty").await;
}

#[tokio::test]
async fn switching_it_off_removes_the_seals_before_a_rollback() {
    let mut fleet = saving(Kind::any()).await;
    let off = patient(fleet.addresses()).set("max_ttl_ms", HOUR);
    let (trusting, proxy) = (sealed(options(fleet.addresses())).await, start(off.clone()).await);
    drop(trusting);
    eventually(async || fleet.holding(SEAL).await == 0, "the seals to be deleted").await;
    assert_eq!(proxy.counter("quarantines").await, 0);
    drop(proxy);
    let old = Proxy::start(former(), off.await_ready()).await;
    granted(&old.command(&["RLOCK", "job", HOUR]).await);
    restart_cleanly(&mut fleet).await;
    refuses(&old, ": restarted").await;
}
