//! Host names that move to other servers while the previous ones keep running.

use std::fs;
use std::process::Output;
use std::time::{Duration, Instant};

use support::{Fleet, Kind, Proxy, ProxyOptions, Sentinel, Value, eventually, run_program};
use tempfile::TempDir;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::common::{PROXY, granted, patient, voters};

const NAME: &str = "locks.test";
const MOVED: &str = "name has moved";

/// Runs the proxy in a mount namespace, with the resolver's files from the script's folder.
const LAUNCHER: &str = r#"#!/bin/sh
exec unshare --map-root-user --mount sh -ec '
  for file in hosts resolv.conf nsswitch.conf; do mount --bind "$0/$file" "/etc/$file"; done
  exec setpriv --pdeathsig KILL -- "$@"' "${0%/*}" "$PROXY" "$@"
"#;

/// A resolver for [`NAME`], and the forwarders that give servers further addresses.
struct Names {
    folder: TempDir,
    forwarders: JoinSet<()>,
}

impl Names {
    fn new() -> Self {
        let names = Self { folder: TempDir::new().expect("a folder"), forwarders: JoinSet::new() };
        names.write("nsswitch.conf", "hosts: files dns\n");
        // No name server listens there.
        names.write("resolv.conf", "nameserver 127.0.0.254\n");
        support::write_script(&names.folder.path().join("launcher"), LAUNCHER);
        names.point_at(&[1]);
        names
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.folder.path().join(file), text).expect("the folder is ours");
    }

    /// Gives the name the address `127.0.0.host` for each of `hosts`. Without any, only the name server could know it.
    fn point_at(&self, hosts: &[u8]) {
        let lines: Vec<String> = hosts.iter().map(|host| format!("127.0.0.{host} {NAME}\n")).collect();
        self.write("hosts", &lines.concat());
    }

    /// Makes `127.0.0.host:port` lead to `target`.
    async fn forward(&mut self, host: u8, port: u16, target: String) {
        let listener = TcpListener::bind(format!("127.0.0.{host}:{port}")).await.expect("the port is free");
        self.forwarders.spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let mut server = TcpStream::connect(&target).await.expect("it runs");
                tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
            }
        });
    }

    /// Makes the ports of `named` at `127.0.0.host` lead to `targets`.
    async fn forward_all(&mut self, host: u8, named: &Fleet, targets: &Fleet) {
        for (named, target) in named.iter().zip(targets.iter()) {
            self.forward(host, named.port(), target.address()).await;
        }
    }

    async fn start(&self, options: ProxyOptions) -> Proxy {
        let options = options.set("log.level", "redlock_proxy::net::names=debug,info");
        let options = options.environment("PROXY", PROXY).environment("RESOLV_MULTI", "on");
        Proxy::start(self.folder.path().join("launcher"), options).await
    }
}

fn by_name(fleet: &Fleet) -> ProxyOptions {
    patient(fleet.iter().map(|server| format!("{NAME}:{}", server.port())))
}

/// Waits until the log has `count` further lookups with `text` in their result.
async fn lookups(proxy: &Proxy, text: &str, count: usize) {
    let seen = || proxy.log().lines().filter(|line| line.contains("name resolved") && line.contains(text)).count();
    let before = seen();
    eventually(async || seen() >= before + count, &format!("lookups with {text}")).await;
}

#[tokio::test]
async fn moving_all_names_gives_no_lock_two_holders() {
    let (old, new) = (Fleet::start(Kind::any(), 3).await, Fleet::start(Kind::any(), 3).await);
    let mut names = Names::new();
    names.forward_all(2, &old, &new).await;
    let options = by_name(&old).set("max_ttl_ms", 5_000).set("node_timeout_ms", 500);
    let running = names.start(options.clone()).await;
    voters(&running, 3).await;
    let token = granted(&running.command(&["RLOCK", "job", "5000", "WAIT", "20000"]).await).token;

    names.point_at(&[2]);
    let started = names.start(options.set("new_set", "wait")).await;
    let mut valid_until = Instant::now();
    let is_granted_again = async || {
        let sent = Instant::now();
        if let Value::Integer(validity) = running.command(&["REXTEND", "job", &token, "5000"]).await {
            valid_until = sent + Duration::from_millis(validity.unsigned_abs());
        }
        matches!(started.command(&["RLOCK", "job", "5000"]).await, Value::Array(_))
    };
    eventually(is_granted_again, "the new servers to grant the lock").await;
    assert!(valid_until <= Instant::now(), "two holders:\n{}", running.log());
    voters(&running, 3).await;
    let other = granted(&running.command(&["RLOCK", "other", "5000", "WAIT", "20000"]).await).token;
    assert!(new.get("other").await.contains(&Some(other)) && old.holding("other").await == 0);
    assert!(running.log().contains(MOVED));
}

#[tokio::test]
async fn a_name_that_moves_to_a_replica_keeps_its_locks() {
    let (old, mut new) = (Fleet::start(Kind::any(), 3).await, Fleet::start(Kind::any(), 1).await);
    let mut names = Names::new();
    names.forward(2, old[0].port(), new[0].address()).await;
    let proxy = names.start(patient([format!("{NAME}:{}", old[0].port()), old[1].address(), old[2].address()])).await;
    voters(&proxy, 3).await;
    let token = granted(&proxy.command(&["RLOCK", "job", "60000"]).await).token;
    new[0].replicate(&old[0]).await;
    names.point_at(&[2]);
    voters(&proxy, 2).await;
    new[0].promote().await;
    voters(&proxy, 3).await;
    assert!(proxy.command(&["REXTEND", "job", &token, "60000"]).await.integer() > 0);
    assert_eq!(new[0].get("job").await, Some(token));
}

#[tokio::test]
async fn a_server_stops_voting_if_its_name_leads_nowhere() {
    let (fleet, names) = (Fleet::start(Kind::any(), 3).await, Names::new());
    let proxy = names.start(by_name(&fleet)).await;
    voters(&proxy, 3).await;
    names.point_at(&[2]);
    voters(&proxy, 0).await;
    names.point_at(&[1]);
    voters(&proxy, 3).await;
}

#[tokio::test]
async fn several_addresses_or_a_dead_name_server_end_no_link() {
    let (fleet, strangers) = (Fleet::start(Kind::any(), 1).await, Fleet::start(Kind::any(), 1).await);
    let mut names = Names::new();
    names.forward_all(2, &fleet, &strangers).await;
    names.forward_all(3, &fleet, &fleet).await;
    let proxy = names.start(by_name(&fleet)).await;
    voters(&proxy, 1).await;
    names.point_at(&[2, 4, 1]);
    lookups(&proxy, "127.0.0.4", 2).await;
    names.point_at(&[]);
    lookups(&proxy, "Err", 2).await;
    // Only the server's other address is listed. More lookups than one check makes show that it has ended.
    names.point_at(&[3]);
    lookups(&proxy, "127.0.0.3", 23).await;
    let primaries = proxy.command(&["RPRIMARIES"]).await;
    assert_eq!(primaries.items()[0].field("state"), Some(&Value::bulk("up")));
    assert!(primaries.items()[0].field("last_error").is_some_and(Value::is_null), "{}", proxy.log());
    assert!(!proxy.log().contains(MOVED));
}

#[tokio::test]
async fn the_name_of_a_sentinel_is_followed() {
    let masters = Fleet::start(Kind::Redis, 2).await;
    let (old, new) =
        (Sentinel::start("locks", &masters[0], None).await, Sentinel::start("locks", &masters[1], None).await);
    let port = old.address().rsplit(':').next().and_then(|port| port.parse().ok()).expect("it has one");
    let mut names = Names::new();
    names.forward(2, port, new.address()).await;
    let proxy = names.start(patient([format!("{{sentinels: ['{NAME}:{port}'], service: locks}}")])).await;
    for (host, master) in [1, 2].into_iter().zip(masters.addresses()) {
        names.point_at(&[host]);
        let expected = Value::bulk(master);
        let is_there =
            async || proxy.command(&["RPRIMARIES"]).await.items()[0].field("current_address") == Some(&expected);
        eventually(is_there, "the named sentinel's master").await;
    }
}

/// Starts a name server that never answers, and a primary.
const SILENT_NAME_SERVER: &str = r#"
ip link set lo up
cd "$FOLDER"
for file in hosts resolv.conf nsswitch.conf; do mount --bind $file /etc/$file; done
python3 -c 'import socket, time; s = socket.socket(type=socket.SOCK_DGRAM); s.bind(("127.0.0.2", 53)); open("bound", "w"); time.sleep(99)' &
until [ -e bound ]; do sleep 0.05; done
redis-server --port 7001 --save '' >/dev/null &
"#;

/// Runs `script` after [`SILENT_NAME_SERVER`] in namespaces of its own, with the resolver's `sources` and `options`.
async fn with_silent_name_server(sources: &str, options: &str, script: &str) -> Output {
    let names = Names::new();
    names.write("nsswitch.conf", &format!("hosts: {sources}\n"));
    names.write("resolv.conf", &format!("nameserver 127.0.0.2\noptions {options}\n"));
    let namespaces = ["--map-root-user", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"];
    let environment = [("PROXY", PROXY), ("FOLDER", names.folder.path().to_str().expect("UTF-8"))];
    let script = [SILENT_NAME_SERVER, script].concat();
    run_program("unshare", &[&namespaces[..], &["bash", "-ec", &script]].concat(), &environment).await
}

const SLOW_LOOKUPS: &str = r#"
"$PROXY" --primary locks.test:7001 --set new_set=at_once 2>log &
until "$PROXY" ping --ready 127.0.0.1:6379 2>/dev/null; do sleep 0.1; done
"$PROXY" run --via locks.test:6379 one -- echo by a proxy & one=$!
"$PROXY" run --primary locks.test:7001 two -- echo by itself & two=$!
"$PROXY" locks --via locks.test:6379 --match none
wait $one && wait $two && cat log
"#;

#[tokio::test]
async fn a_slow_name_server_only_delays_the_first_connection() {
    // Lookups take 4 s, longer than any timeout for connecting, and then the file answers.
    let output = with_silent_name_server("dns files", "timeout:4 attempts:1", SLOW_LOOKUPS).await;
    let shown = String::from_utf8_lossy(&output.stdout);
    for text in ["by a proxy", "by itself", "No held lock matches", "no answer from the name server"] {
        assert!(shown.contains(text), "no {text:?}: {output:?}");
    }
}

/// More clients than the runtime has blocking threads need the upstream. Then the primary closes its connections.
const HANGING_LOOKUPS: &str = r#"
redis-server --port 7002 --save '' >/dev/null &
echo 127.0.0.1 hangs.test >> hosts
"$PROXY" --primary locks.test:7001 --upstream hangs.test:7002 --set new_set=at_once 2>log & proxy=$!
until "$PROXY" run --via 127.0.0.1:6379 before true 2>/dev/null; do sleep 0.1; done
echo 127.0.0.1 locks.test > hosts
python3 -c '
import socket
clients = [socket.create_connection(("127.0.0.1", 6379)) for _ in range(600)]
for client in clients: client.send(b"GET page\r\n")
for client in clients: client.recv(1)'
grep -x lookup /proc/$proxy/task/*/comm 2>/dev/null | wc -l
redis-cli -p 7001 CLIENT KILL TYPE normal >/dev/null
"$PROXY" run --via 127.0.0.1:6379 --wait 20s after true
kill $proxy && wait $proxy
"#;

#[tokio::test]
async fn hanging_lookups_delay_no_other_name_and_no_shutdown() {
    let output = with_silent_name_server("files dns", "timeout:30 attempts:5", HANGING_LOOKUPS).await;
    assert!(output.status.success(), "{output:?}");
    let threads: usize = String::from_utf8_lossy(&output.stdout).trim().parse().expect("a count");
    assert!((1..=16).contains(&threads), "{threads} threads for two names");
}
