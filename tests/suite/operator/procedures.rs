//! Each procedure for which the manual promises no outage, step by step, under a [`Workload`].

use std::net::TcpListener;
use std::sync::Arc;

use support::{
    Cluster, Fleet, Kind, Proxy, ProxyOptions, Sentinel, Server, ServerOptions, Value, eventually, free_port,
    run_program, shared,
};
use tempfile::NamedTempFile;

use super::workload::Workload;
use super::{DAY, address_on_machine, on_machine, primaries};
use crate::common::texts::logged;
use crate::common::{PROXY, ended, former, granted, patient, start, voters};

const ALL_RIGHTS: &str = "lock: ['*'], inspect: ['*'], break: ['*'], relay: true, admin: true";

/// A configuration or password file.
struct File(NamedTempFile);

impl File {
    fn new(text: &str) -> Self {
        let file = Self(NamedTempFile::new().expect("a file"));
        file.write(text);
        file
    }

    fn path(&self) -> String {
        self.0.path().display().to_string()
    }

    fn write(&self, text: &str) {
        std::fs::write(&self.0, text).expect("it is writable");
    }

    fn options(&self, fleet: &Fleet) -> ProxyOptions {
        patient(fleet.addresses()).argument("--config").argument(self.path())
    }

    async fn reload(&self, proxy: &Proxy, text: &str) {
        let reloads = || proxy.log().matches(logged::RELOADED).count();
        let before = reloads();
        self.write(text);
        proxy.hang_up();
        eventually(async || reloads() > before, "the reload").await;
    }
}

async fn pair(options: ProxyOptions) -> [Proxy; 2] {
    [start(options.clone()).await, start(options).await]
}

async fn restart_in_turn(proxies: &mut [Proxy], options: &ProxyOptions, workload: &Workload) {
    for proxy in proxies {
        proxy.reconfigure(options.clone());
        proxy.upgrade(PROXY).await;
        workload.is_served().await;
    }
}

#[tokio::test]
async fn rotate_the_password_then_introduce_users_and_rotate_theirs() {
    let file = File::new("auth: {password: old}");
    let proxies = [start(file.options(shared(Kind::any(), 3).await).known_password("old")).await];
    let workload = Workload::start(&proxies, &["AUTH old"]).await;
    let mut holder = proxies[0].connect().await;
    granted(&holder.call(&["RLOCK", &support::unique_key("session"), "30000", "SESSION"]).await);
    let default = format!("{{name: default, password: new, {ALL_RIGHTS}}}");
    let users = |passwords: &str| format!("users: [{default}, {{name: app, {passwords}, lock: ['*']}}]");
    for (text, greeting) in [
        ("auth: {password: new, second_password: old}".to_owned(), &["AUTH new"]),
        ("auth: {password: new}".to_owned(), &["AUTH new"]),
        (users("password: one"), &["AUTH app one"]),
        (users("password: two, second_password: one"), &["AUTH app two"]),
        (users("password: two"), &["AUTH app two"]),
    ] {
        file.reload(&proxies[0], &text).await;
        workload.is_served().await;
        workload.greet_with(greeting).await;
    }
    assert_eq!(holder.call(&["PING"]).await, Value::simple("PONG"));
    file.reload(&proxies[0], "users: [{name: app, password: two, lock: ['*']}]").await;
    workload.is_served().await;
}

#[tokio::test]
async fn introduce_users_without_a_password_and_raise_max_ttl() {
    let (fleet, file) = (Fleet::start(Kind::any(), 3).await, File::new("{}"));
    let proxies = [start(file.options(&fleet)).await];
    let workload = Workload::start(&proxies, &[]).await;
    let mut holder = proxies[0].connect().await;
    granted(&holder.call(&["RLOCK", "session", "30000", "SESSION"]).await);
    file.reload(&proxies[0], &format!("max_ttl_ms: 900000\nusers: [{{name: default, nopass: true, {ALL_RIGHTS}}}]"))
        .await;
    workload.is_served().await;
    granted(&holder.call(&["RLOCK", "long", "900000"]).await);
}

#[tokio::test]
async fn introduce_users_when_the_password_is_the_upstreams() {
    let protected = ServerOptions { password: Some("today".to_owned()), ..ServerOptions::default() };
    let upstream = Server::start(Kind::any(), protected).await;
    let file = File::new(&format!("upstream: {}", upstream.address()));
    let options = file.options(shared(Kind::any(), 3).await).known_password("today");
    let mut proxies = pair(options.clone()).await;
    let workload = Workload::start(&proxies, &["AUTH today", "GET key"]).await;

    let users = format!("users: [{{name: default, password: today, {ALL_RIGHTS}}}]");
    file.write(&format!("{users}\nupstream: redis://:today@{}", upstream.address()));
    proxies[0].hang_up();
    assert!(proxies[0].wait_for_log("keeping the previous configuration").await.contains("restart the proxies"));
    workload.is_served().await;
    restart_in_turn(&mut proxies, &options, &workload).await;
}

#[tokio::test]
async fn upgrade_the_proxies_and_roll_back() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let options = patient(fleet.addresses()).await_ready();
    let mut proxies = [Proxy::start(former(), options.clone()).await, Proxy::start(former(), options.clone()).await];
    let workload = Workload::start(&proxies, &[]).await;
    restart_in_turn(&mut proxies, &options, &workload).await;
    for proxy in &mut proxies {
        proxy.upgrade(former()).await;
        workload.is_served().await;
    }
}

#[tokio::test]
async fn restart_a_proxy_on_its_address() {
    let options = patient(shared(Kind::any(), 3).await.addresses());
    let old = [start(options.clone().set("reuse_port", true)).await];
    let workload = Workload::start(&old, &[]).await;
    let _new = Proxy::start_at(PROXY, old[0].port(), options.clone().set("reuse_port", true)).await;
    old[0].terminate();
    ended(&old[0]).await;
    workload.is_served().await;

    let port = free_port();
    let options = options.activated_by(&Arc::new(TcpListener::bind(("127.0.0.1", port)).expect("it is free")));
    let mut activated = [Proxy::start_at(PROXY, port, options.clone()).await];
    let workload = Workload::start(&activated, &[]).await;
    restart_in_turn(&mut activated, &options, &workload).await;
}

#[tokio::test]
async fn restart_all_primaries_with_a_new_password() {
    let with = |password: &str| ServerOptions { password: Some(password.to_owned()), ..ServerOptions::default() };
    let (mut fleet, secret) = (Fleet::start_with(Kind::any(), 3, with("old")).await, File::new("old"));
    let entry = |address| format!("{{address: '{address}', password_file: '{}'}}", secret.path());
    let proxies = [start(patient(fleet.addresses().into_iter().map(entry)).set("max_ttl_ms", DAY)).await];
    let workload = Workload::start(&proxies, &[]).await;
    secret.write("new");
    proxies[0].wait_for_log("password reloaded").await;
    for server in fleet.iter_mut() {
        let port = server.port();
        *server = Server::start(Kind::any(), with("new")).await;
        server.move_to(port).await;
        primaries(&proxies[0], &["--wait", "25s"]).await.expect("the next may follow");
        assert!(proxies[0].command(&["RLOCKS"]).await.items().len() >= 4);
        workload.is_served().await;
    }
}

/// Restarts the proxies with the options `after`, and runs `primaries` with `words`.
async fn change_members(before: ProxyOptions, fault: impl FnOnce(), after: ProxyOptions, words: &[&str]) {
    let [before, after] = [before, after].map(|options| options.set("members_memory_ms", 2_000).set("max_ttl_ms", DAY));
    let mut proxies = pair(before).await;
    let workload = Workload::start(&proxies, &[]).await;
    fault();
    restart_in_turn(&mut proxies, &after, &workload).await;
    primaries(&proxies[1], words).await.expect("the change completes");
    workload.is_served().await;
}

#[tokio::test]
async fn replace_a_dead_primary() {
    let mut fleet = Fleet::start(Kind::any(), 4).await;
    let all = fleet.addresses();
    change_members(patient(&all[..3]), || fleet[0].kill(), patient(&all[1..]), &["apply"]).await;
}

#[tokio::test]
async fn replace_a_running_primary() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let all = fleet.addresses();
    change_members(patient(&all[..3]), || (), patient(&all), &["apply", "--without", &all[0]]).await;
}

#[tokio::test]
async fn grow_from_three_to_five() {
    let fleet = Fleet::start(Kind::any(), 5).await;
    let all = fleet.addresses();
    change_members(patient(&all[..3]), || (), patient(&all), &["apply"]).await;
}

#[tokio::test]
async fn move_a_member_to_another_slot() {
    let cluster: Cluster = crate::cluster::masters(Kind::any(), 3).await;
    let before = crate::cluster::options(cluster.seeds());
    let after = before.clone().set("cluster_slots", "2730,8192,13653,16000");
    change_members(before, || (), after, &["apply", "--without", "slot:13653"]).await;
}

#[tokio::test]
async fn fail_back_from_a_shared_machine() {
    let fleet = Fleet::start(Kind::Redis, 2).await;
    let (mut replica, third) =
        tokio::join!(Server::start(Kind::Redis, on_machine(2)), Server::start(Kind::Redis, on_machine(3)));
    replica.replicate(&fleet[0]).await;
    let sentinel = Sentinel::start("locks", &fleet[0], None).await;
    sentinel.knows_replicas(1).await;
    let service = format!("{{sentinels: ['{}'], service: locks}}", sentinel.address());
    let proxies = [start(patient([service, fleet[1].address(), address_on_machine(&third, 3)])).await];
    let workload = Workload::start(&proxies, &[]).await;
    assert!(primaries(&proxies[0], &[]).await.expect_err("one machine has two").contains("SENTINEL FAILOVER"));
    proxies[0].wait_for_log("that vote are on 127.0.0.1,").await;
    sentinel.fail_over().await;
    primaries(&proxies[0], &["--wait", "25s"]).await.expect("each machine has one");
    assert!(!proxies[0].wait_for_log(logged::QUARANTINED).await.contains("restarted"));
    workload.is_served().await;
}

#[tokio::test]
async fn short_jobs_alone_keep_their_set_alive() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let list = fleet.addresses().join(",");
    let job = async |options: &[&str]| {
        run_program(PROXY, &[&["run", "--primary", &list], options, &["job", "--", "true"]].concat(), &[]).await
    };
    assert!(job(&["--set", "new_set=at_once", "--wait", "20s"]).await.status.success());
    for server in fleet.iter_mut() {
        server.restart().await;
        let output = job(&["--wait", "20s"]).await;
        assert!(output.status.success(), "{output:?}");
        let is_sound = async || server.get("redlock-proxy:marker").await.is_some_and(|it| it.contains("sound"));
        eventually(is_sound, "the job to finish its refill").await;
    }

    // With no job between two restarts, the manual's recovery is needed.
    fleet[0].restart().await;
    fleet[1].restart().await;
    let stuck = job(&["--wait", "3s"]).await;
    assert!(String::from_utf8_lossy(&stuck.stderr).contains("primaries begin"), "{stuck:?}");
    let proxy = Proxy::start(PROXY, patient(fleet.addresses())).await;
    proxy.wait_for_log("too few members remember").await;
    primaries(&proxy, &["begin", "--now", "--yes"]).await.expect("the set begins again");
    voters(&proxy, 3).await;
    drop(proxy);
    assert!(job(&["--wait", "20s"]).await.status.success());
}
