//! Tests of the proxy harness. The proxy binary belongs to another package, so these tests use a script that accepts
//! its flags and execs redis-server, which handles signals and logs much as the proxy does.

use super::*;
use crate::servers::Kind;
use tempfile::TempDir;

fn stand_in(folder: &TempDir, before: &str) -> PathBuf {
    let file = folder.path().join("stand-in");
    // `$2` is the listening address; redis-server logs to standard output.
    let script = format!(
        "#!/bin/sh\necho \"arguments: $*\" >&2\n{before}\nexec '{}' --port \"${{2##*:}}\" --save '' --dir '{}' >&2\n",
        Kind::Redis.binary().display(),
        folder.path().display()
    );
    crate::write_script(&file, &script);
    file
}

#[tokio::test]
async fn proxy_gets_its_flags_logs_and_exits_on_sigterm() {
    let folder = tempfile::tempdir().expect("a folder can be made");
    let binary = stand_in(&folder, "");
    let options =
        ProxyOptions::new(["127.0.0.1:1", "127.0.0.1:2"]).set("attempts", 5).argument("--log-level").argument("debug");
    let proxy = Proxy::start(&binary, options).await;
    assert_eq!(proxy.command(&["ECHO", "hi"]).await, Value::bulk("hi"));
    assert_eq!(proxy.info("ready").await, None);
    let line = proxy.wait_for_log("arguments:").await;
    let flags = "--primary 127.0.0.1:1 --primary 127.0.0.1:2 --set new_set=at_once --set attempts=5 --log-level debug";
    assert_eq!(line, format!("arguments: --listen {} {flags}", proxy.address()));
    assert!(proxy.footprint().resident_bytes > 0);

    proxy.terminate();
    assert!(proxy.wait_exit().await.success());
    proxy.wait_for_log("User requested shutdown").await;
}

#[tokio::test]
async fn start_retries_on_another_port_if_taken() {
    let folder = tempfile::tempdir().expect("a folder can be made");
    let refuse_once = format!(
        "if [ ! -e '{0}/tried' ]; then touch '{0}/tried'; echo 'Address already in use' >&2; exit 69; fi",
        folder.path().display()
    );
    let binary = stand_in(&folder, &refuse_once);
    let proxy = Proxy::start(&binary, ProxyOptions::new(["127.0.0.1:1"])).await;
    assert_eq!(proxy.command(&["PING"]).await, Value::simple("PONG"));
    assert!(folder.path().join("tried").exists());
}

#[tokio::test]
#[should_panic(expected = "no such flag")]
async fn failed_start_panics_with_the_log() {
    let folder = tempfile::tempdir().expect("a folder can be made");
    let binary = stand_in(&folder, "echo 'no such flag' >&2; exit 64");
    Proxy::start(&binary, ProxyOptions::new(["127.0.0.1:1"])).await;
}

#[tokio::test]
#[should_panic(expected = "the proxy has reported a panic: thread 'worker' panicked")]
async fn a_panic_fails_the_test_even_after_its_line_was_dropped() {
    let mut command = process::command(Path::new("/bin/sh"));
    command.args(["-c", "echo \"thread 'worker' panicked\" >&2; yes '' | head -n 30000 >&2"]).stderr(Stdio::piped());
    let process = Process::spawn("a shell", command);
    let log = Log::follow(process.child().stderr.take().expect("it is piped"), None);
    let proxy = Proxy { binary: PathBuf::new(), options: ProxyOptions::default(), port: 0, process, log };
    proxy.wait_exit().await;
}
