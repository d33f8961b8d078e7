//! Ttls of up to 31 days, on old sets and on young ones.

use rustix::process::Signal;
use support::{Action, Fleet, Kind, Proxy, ScriptedNode, Value, eventually, unique_key};

use super::steps::{command, fails, quietly, ran};
use super::{ended, output, rig, run, signal};
use crate::common::{granted, patient, start};

const DAY_MS: i64 = 86_400_000;
const YOUNG: &str = "NOQUORUM young set: ";

/// Starts a new set that has waited out its quarantine.
async fn young_set() -> (Fleet, Proxy) {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses()).set("new_set", "wait").set("max_ttl_ms", 6_000)).await;
    (fleet, proxy)
}

/// Starts a mock proxy that grants every lock for a minute.
fn granting() -> ScriptedNode {
    let proxy = ScriptedNode::start();
    proxy.on("RLOCK", Action::bytes("*2\r\n$5\r\ntoken\r\n:59000\r\n"));
    proxy.on("RUNLOCK", Action::bytes(":1\r\n"));
    proxy
}

pub(super) async fn ttl_ms(proxy: &Proxy, key: &str) -> i64 {
    proxy.command(&["RINSPECT", key]).await.field("ttl").map_or(0, Value::integer)
}

#[tokio::test]
async fn a_refused_take_over_leaves_its_owners_lock_alone() {
    let rig = rig().await;
    let key = unique_key("kept");
    let lock =
        async |ttl| ran(&rig.proxy.address(), &["lock", &key, "--owner", "me", "--take-over", "--ttl", ttl]).await;

    let token = quietly(&lock("1h").await);
    assert_eq!(lock("32d").await.status, Some(64));
    assert_eq!(rig.proxy.command(&["RUNLOCK", &key, &token]).await, Value::Integer(1));
}

#[tokio::test]
async fn every_subcommand_takes_31_days() {
    let rig = rig().await;
    let (address, primaries) = (rig.proxy.address(), rig.fleet.addresses().join(","));
    for source in [&[][..], &["--primary", &primaries, "--set", "node_timeout_ms=900"]] {
        let key = unique_key("long");
        let step = async |words: &[&str]| quietly(&ran(&address, &[words, source].concat()).await);

        let token = step(&["lock", &key, "--ttl", "29d"]).await;
        assert!(ttl_ms(&rig.proxy, &key).await > 28 * DAY_MS);
        step(&["extend", &key, &token, "--ttl", "31d", "--within", "28d"]).await;
        assert!(ttl_ms(&rig.proxy, &key).await > 30 * DAY_MS);
        step(&["unlock", &key, &token]).await;

        quietly(&ended(run(&address, &[source, &["--ttl", "31d", &key, "true"]].concat())).await);
        step(&["lock", &key, "--wait", "1m"]).await;
    }
}

#[tokio::test]
async fn lock_requests_a_minute_and_then_retries_for_the_whole_ttl() {
    let proxy = granting();
    proxy.once("REXTEND", Action::error("NOQUORUM 1 of 3 primaries answered, 2 needed"));
    proxy.once("REXTEND", Action::error("ERR invalid wait [MAXWAIT 700]"));
    proxy.on("REXTEND", Action::bytes(":14254000\r\n"));
    assert_eq!(quietly(&ran(&proxy.address(), &["lock", "job", "--ttl", "4h"]).await), "token");

    assert_eq!(proxy.commands_named("RLOCK")[0].argument(2), "60000");
    let extensions = proxy.commands_named("REXTEND");
    let options: Vec<_> = extensions.iter().map(|it| [3, 4, 5].map(|index| it.argument(index))).collect();
    assert_eq!(options, [["14400000", "", ""], ["14400000", "WAIT", "5000"], ["14400000", "WAIT", "700"]]);
    assert_eq!(proxy.commands_named("RUNLOCK"), []);
}

#[tokio::test]
async fn lock_releases_a_grant_that_it_cannot_extend() {
    for (reply, status, message) in [
        (Action::error("NOQUORUM young set: for 4 h"), 69, "young set: for 4 h"),
        (Action::error("ERR invalid expire time [MAXTTL 60000]"), 64, "[MAXTTL 60000]"),
        (Action::bytes("$-1\r\n"), 69, "lost before it had the whole ttl"),
    ] {
        let proxy = granting();
        proxy.on("REXTEND", reply);
        fails(&ran(&proxy.address(), &["lock", "job", "--ttl", "4h"]).await, status, message);
        assert_eq!(["REXTEND", "RUNLOCK"].map(|name| proxy.commands_named(name).len()), [1, 1], "{message}");
    }
}

#[tokio::test]
async fn a_signal_during_the_extension_releases_the_lock() {
    let proxy = granting();
    proxy.on("REXTEND", Action::Silence);
    let lock = command(&proxy.address(), &["lock", "job", "--ttl", "4h"]).spawn().expect("it starts");
    proxy.wait_for("REXTEND", 1).await;
    signal(&lock, Signal::TERM);
    let ended = output(lock).await;
    assert_eq!((ended.status, ended.output.as_str()), (None, ""));
    assert_eq!(proxy.commands_named("RUNLOCK").len(), 1);
}

#[tokio::test]
async fn no_step_succeeds_with_less_than_its_ttl_on_a_young_set() {
    let (_fleet, proxy) = young_set().await;
    let address = proxy.address();
    fails(&ran(&address, &["lock", "job", "--ttl", "4h"]).await, 69, YOUNG);
    fails(&ended(run(&address, &["--ttl", "4h", "job", "true"])).await, 69, YOUNG);

    let token = granted(&proxy.command(&["RLOCK", "job", "6000"]).await).token;
    fails(&ran(&address, &["extend", "job", &token, "--ttl", "4h", "--within", "1s"]).await, 69, YOUNG);
}

#[tokio::test]
async fn a_young_set_starts_no_job_that_may_have_run() {
    let (_fleet, proxy) = young_set().await;
    let address = proxy.address();

    for option in ["--once-per", "--hold"] {
        let ended = ended(run(&address, &[option, "1d", "--ttl", "6s", "job", "echo", "ran"])).await;
        fails(&ended, 69, &format!("the job is not started, since it may have run already: {YOUNG}"));
    }
    fails(&ran(&address, &["inspect", "job"]).await, 69, "primaries begin --now");
    // A quarantine outlasts a short period.
    assert_eq!(
        quietly(&ended(run(&address, &["--once-per", "6s", "--ttl", "6s", "brief", "echo", "ran"])).await),
        "ran"
    );

    quietly(&ran(&address, &["primaries", "begin", "--now", "--yes"]).await);
    eventually(async || proxy.counter("young_seconds").await == 0, "an old set").await;
    assert_eq!(quietly(&ran(&address, &["inspect", "job"]).await), "free");
    assert_eq!(quietly(&ended(run(&address, &["--once-per", "1d", "job", "echo", "ran"])).await), "ran");
}
