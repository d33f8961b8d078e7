//! `metrics.lock_patterns`: hold times, wait times, refusals and expiries by pattern. Also the latency of every kind of
//! lock.

use support::{Fleet, Kind, Proxy, Server, ServerOptions, Value, eventually, run_program, shared, unique_key};

use super::value;
use crate::common::{PROXY, Page, admin_address, counted, get, get_until, granted, patient, quit, start};

/// A proxy that measures `job*` and `lock:*`, and adopts the latter.
struct Measured {
    proxy: Proxy,
    admin: String,
    _upstream: Server,
}

impl Measured {
    async fn start(fleet: &Fleet) -> Self {
        let upstream = Server::start(Kind::any(), ServerOptions::default()).await;
        let options = patient(fleet.addresses()).set("upstream", upstream.address()).set("adopt", "lock:*");
        let proxy = start(options.set("metrics.lock_patterns", "job*,lock:*").set("admin.listen", "127.0.0.1:0")).await;
        Self { admin: admin_address(&proxy).await, proxy, _upstream: upstream }
    }

    /// Returns the current values of the metrics `redlock_proxy_pattern_<name>` of one pattern.
    async fn read<const N: usize>(&self, pattern: &str, names: [&str; N]) -> [String; N] {
        let metrics = get(&self.admin, "/metrics").await;
        names.map(|name| of_pattern(&metrics, pattern, name).to_string())
    }

    /// Waits until `count` locks of the pattern have been counted as expired.
    async fn expired(&self, pattern: &str, count: f64) {
        get_until(&self.admin, "/metrics", |metrics| of_pattern(metrics, pattern, "expired_total") >= count).await;
    }
}

fn of_pattern(metrics: &Page, pattern: &str, name: &str) -> f64 {
    value(metrics, &format!("redlock_proxy_pattern_{name}{{pattern=\"{pattern}\"}}"))
}

const OUTCOMES: [&str; 5] =
    ["granted_total", "held", "hold_duration_seconds_count", "expired_total", "unmatched_releases_total"];

#[tokio::test]
async fn every_kind_of_lock_has_a_hold_time() {
    let measured = Measured::start(shared(Kind::any(), 3).await).await;
    let mut client = measured.proxy.connect().await;
    let kinds: [&[&str]; 5] = [&[], &["SHARED"], &["PERMITS", "3"], &["SESSION"], &["WAIT", "1000"]];
    for options in kinds {
        for key in ["job", "other"].map(unique_key) {
            let lock = granted(&client.call(&[&["RLOCK", &key, "30000"][..], options].concat()).await);
            assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
        }
    }
    assert_eq!(measured.read("job*", OUTCOMES).await, ["5", "0", "5", "0", "0"]);

    let [one, two, broken, retried, bound] = ["job"; 5].map(unique_key);
    let several = granted(&client.call(&["RMLOCK", "2", &one, &two, "30000"]).await);
    granted(&client.call(&["RLOCK", &broken, "30000"]).await);
    granted(&client.call(&["RLOCK", &bound, "30000", "SESSION"]).await);
    granted(&client.call(&["RLOCK", &retried, "30000", "OWNER", "me", "TAKEOVER"]).await);
    let retry = granted(&client.call(&["RLOCK", &retried, "30000", "OWNER", "me", "TAKEOVER"]).await);
    assert_eq!(measured.read("job*", OUTCOMES).await, ["11", "5", "5", "0", "0"]);
    assert_eq!(client.call(&["RMUNLOCK", "2", &one, &two, &several.token]).await, Value::Integer(2));
    assert_eq!(client.call(&["RUNLOCK", &retried, &retry.token]).await, Value::Integer(1));
    let holder = redlock_proxy::command::fingerprint;
    let record = shared(Kind::any(), 3).await.get(&broken).await.into_iter().flatten().next().expect("a record");
    assert_eq!(client.call(&["RBREAK", &broken, &holder(record.as_bytes())]).await, Value::Integer(1));
    quit(client).await;
    let all_released = async || measured.read("job*", OUTCOMES).await == ["11", "0", "10", "0", "0"];
    eventually(all_released, "QUIT to release the session lock").await;
}

#[tokio::test]
async fn only_locks_that_are_not_renewed_expire() {
    let measured = Measured::start(shared(Kind::any(), 3).await).await;
    let mut client = measured.proxy.connect().await;
    let [extended, bound, dropped] = ["job"; 3].map(unique_key);
    let [renewed, abandoned] = ["lock:"; 2].map(unique_key);
    let lock = granted(&client.call(&["RLOCK", &extended, "3000"]).await);
    assert!(matches!(client.call(&["REXTEND", &extended, &lock.token, "60000"]).await, Value::Integer(_)));
    granted(&client.call(&["RLOCK", &bound, "3000", "SESSION"]).await);
    assert_eq!(client.call(&["SET", &renewed, "v", "NX", "PX", "3000"]).await, Value::simple("OK"));
    assert_eq!(client.call(&["PEXPIRE", &renewed, "50000"]).await, Value::Integer(1));
    // These two end after the first ttl of all the others.
    granted(&client.call(&["RLOCK", &dropped, "3000"]).await);
    assert_eq!(client.call(&["SET", &abandoned, "v", "NX", "PX", "3000"]).await, Value::simple("OK"));
    counted(&measured.proxy, "session_renewals", 1).await;
    measured.expired("job*", 1.0).await;
    measured.expired("lock:*", 1.0).await;
    assert_eq!(measured.read("job*", OUTCOMES).await, ["3", "2", "0", "1", "0"]);

    assert_eq!(client.call(&["RUNLOCK", &extended, &lock.token]).await, Value::Integer(1));
    assert_eq!(client.call(&["DEL", &renewed]).await, Value::Integer(1));
    assert_eq!(measured.read("lock:*", OUTCOMES).await, ["2", "0", "1", "1", "0"]);
    let metrics = get(&measured.admin, "/metrics").await;
    for (pattern, name) in [("job*", "hold_duration_seconds_sum"), ("job*", "longest_hold_seconds")] {
        assert!(of_pattern(&metrics, pattern, name) >= 3.0, "{name}: the lock outlived a ttl of three seconds");
    }
}

#[tokio::test]
async fn a_release_through_another_proxy_offsets_an_expiry() {
    let fleet = shared(Kind::any(), 3).await;
    let (one, other) = tokio::join!(Measured::start(fleet), Measured::start(fleet));
    let key = unique_key("job");
    let lock = granted(&one.proxy.command(&["RLOCK", &key, "3000"]).await);
    assert_eq!(other.proxy.command(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
    one.expired("job*", 1.0).await;
    assert_eq!(one.read("job*", OUTCOMES).await, ["1", "0", "0", "1", "0"]);
    assert_eq!(other.read("job*", OUTCOMES).await, ["0", "0", "0", "0", "1"]);
}

#[tokio::test]
async fn contention_is_counted_by_pattern() {
    let measured = Measured::start(shared(Kind::any(), 3).await).await;
    let mut client = measured.proxy.connect().await;
    let [job, other_job, adopted] = ["job", "job", "lock:"].map(unique_key);
    granted(&client.call(&["RLOCK", &job, "30000"]).await);
    client.call(&["RLOCK", &job, "30000"]).await;
    client.call(&["RLOCK", &job, "30000", "WAIT", "50"]).await;
    client.call(&["RMLOCK", "2", &job, &other_job, "30000", "WAIT", "50"]).await;
    for _ in 0..3 {
        client.call(&["SET", &adopted, "v", "NX", "PX", "30000"]).await;
    }
    let names = ["granted_total", "held", "refused_total", "wait_duration_seconds_count"];
    assert_eq!(measured.read("job*", names).await, ["1", "1", "3", "2"]);
    assert_eq!(measured.read("lock:*", names).await, ["1", "1", "2", "0"]);
    assert!(of_pattern(&get(&measured.admin, "/metrics").await, "job*", "wait_duration_seconds_sum") >= 0.1);
}

#[tokio::test]
async fn rmlock_and_adopted_locks_are_in_the_latency_figures() {
    let fleet = shared(Kind::any(), 3).await;
    let (several, adopted) = tokio::join!(Measured::start(fleet), Measured::start(fleet));
    let [one, two, key] = ["a", "b", "lock:"].map(unique_key);
    let lock = granted(&several.proxy.command(&["RMLOCK", "2", &one, &two, "30000"]).await);
    several.proxy.command(&["RMEXTEND", "2", &one, &two, &lock.token, "30000"]).await;
    several.proxy.command(&["RMUNLOCK", "2", &one, &two, &lock.token]).await;
    let release = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end";
    let commands: [&[&str]; 4] = [
        &["SET", &key, "v", "NX", "PX", "30000"],
        &["GET", &key],
        &["PEXPIRE", &key, "30000"],
        &["EVAL", release, "1", &key, "v"],
    ];
    for command in commands {
        adopted.proxy.command(command).await;
    }
    for measured in [several, adopted] {
        let metrics = get(&measured.admin, "/metrics").await;
        let count = |name| value(&metrics, &format!("redlock_proxy_{name}_duration_seconds_count")).to_string();
        assert_eq!(["rlock", "rextend", "runlock"].map(count), ["1", "1", "1"]);
        assert!(measured.proxy.counter("rlock_usec_p50").await > 0);
    }
}

#[tokio::test]
async fn unusable_lists_of_patterns_are_refused() {
    let many = (0..33).map(|number| format!("p{number}")).collect::<Vec<_>>().join(",");
    let cases =
        [("a,b,a", "twice"), ("*,job:*", "move `*` to the end"), (&"x".repeat(201), "200 bytes"), (&many, "32")];
    for (patterns, advice) in cases {
        let setting = format!("metrics.lock_patterns={patterns}");
        let output = run_program(PROXY, &["check", "--primary", "127.0.0.1:1", "--set", &setting], &[]).await;
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && printed.contains(advice), "{patterns}: {printed}");
    }
}
