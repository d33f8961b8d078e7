//! `quarantine: off` is safe only on servers that sync every write, and operators are told about any other.

use support::{Censor, Feature, Fleet, Kind, Omission, Proxy, ProxyOptions, ServerOptions, Value, run_program};

use crate::common::{LONGEST_TTL, PROXY, admin_address, get, get_until, granted, patient, start};

fn options(primaries: impl IntoIterator<Item = String>) -> ProxyOptions {
    patient(primaries).set("quarantine", "off")
}

async fn synced() -> Fleet {
    let arguments = ["--appendonly", "yes", "--appendfsync", "always"].map(str::to_owned).to_vec();
    let options = ServerOptions { arguments, ..ServerOptions::default() };
    Fleet::start_with(Kind::any_with(Feature::AppendOnlyFile), 3, options).await
}

/// Runs `redlock-proxy primaries`, and returns whether it allows a restart, and its output.
async fn advice(proxy: &Proxy, words: &[&str]) -> (bool, String) {
    let output = run_program(PROXY, &[&["primaries", "--via", &proxy.address()], words].concat(), &[]).await;
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[tokio::test]
async fn check_warns_of_quarantine_off() {
    for (setting, warns) in [("quarantine=off", true), ("quarantine=auto", false)] {
        let output = run_program(PROXY, &["check", "--primary", "127.0.0.1:1", "--set", setting], &[]).await;
        assert!(output.status.success());
        assert_eq!(String::from_utf8_lossy(&output.stderr).contains("appendfsync always"), warns, "{output:?}");
    }
}

#[tokio::test]
async fn log_page_and_primaries_name_a_server_that_does_not_sync() {
    for count in [1, 3] {
        let fleet = Fleet::start(Kind::any(), count).await;
        let proxy = start(options(fleet.addresses()).set("admin.listen", 0)).await;
        let (admin, warning) =
            (admin_address(&proxy).await, format!("{} does not sync every write", fleet[0].address()));
        assert!(proxy.wait_for_log(&warning).await.contains("WARN"));
        get_until(&admin, "/state", |page| page.body.contains(&warning)).await;
        assert!(get(&admin, "/metrics").await.body.contains("restart_obstacle{cause=\"no_sync\"} 1"));
        for (words, allows) in [(&[][..], false), (&["--accept", "no_sync"], count == 3)] {
            let (is_allowed, text) = advice(&proxy, words).await;
            assert!(is_allowed == allows && text.contains(&warning), "{text}");
        }
        granted(&proxy.command(&["RLOCK", "job", LONGEST_TTL]).await);
    }
}

#[tokio::test]
async fn only_a_proven_flaw_forbids_a_restart() {
    const UNKNOWN: &str = "does not show whether it syncs";
    let mut fleet = synced().await;
    let censor = Censor::start(fleet[2].address(), &[]);
    let proxy = start(options([fleet[0].address(), fleet[1].address(), censor.address()])).await;
    let (is_allowed, text) = advice(&proxy, &[]).await;
    assert!(is_allowed && !text.contains("sync") && !proxy.log().contains("sync"), "{text}");

    for omission in [Omission::Absent("aof_enabled"), Omission::denied("CONFIG"), Omission::Reply("CONFIG", "*0\r\n")] {
        censor.set(&[omission]);
        let (is_allowed, text) = advice(&proxy, &[]).await;
        assert!(is_allowed && text.contains(UNKNOWN), "{omission:?}: {text}");
    }
    for (name, wrong, right) in [("appendfsync", "everysec", "always"), ("no-appendfsync-on-rewrite", "yes", "no")] {
        fleet[1].config_set(name, wrong).await;
        let (is_allowed, text) = advice(&proxy, &[]).await;
        assert!(!is_allowed && text.contains(&format!("it needs {name} {right}")), "{text}");
        fleet[1].config_set(name, right).await;
    }

    censor.set(&[]);
    assert_eq!(fleet[0].command(&["ACL", "SETUSER", "default", "-config"]).await, Value::ok());
    let (is_allowed, text) = advice(&proxy, &[]).await;
    assert!(is_allowed && text.contains(UNKNOWN), "{text}");
    assert_eq!(fleet[0].command(&["ACL", "LOG"]).await.items(), []);
}
