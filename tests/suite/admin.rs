//! `admin.listen`: Prometheus metrics, health checks and the read-only status page.

mod page;
mod patterns;

use std::fs;

use redlock_metrics::counters::{Counters, MetricKind};
use redlock_proxy::limits::ADMIN_CONNECTIONS;
use support::{ByteClient, Fleet, Kind, Proxy, Value, run_program, shared, unique_key};

use crate::common::{
    Page, Rig, SESSION_TTL, admin_address, bind, get, get_until, patient, request, searched, settled, start, take,
};

/// Starts a proxy with `admin.listen`, and returns it with its admin address.
async fn start_with_admin(fleet: &Fleet) -> (Proxy, String) {
    let proxy = start(patient(fleet.addresses()).set("admin.listen", "127.0.0.1:0")).await;
    let address = admin_address(&proxy).await;
    (proxy, address)
}

/// Returns the value of one metric series.
fn value(page: &Page, series: &str) -> f64 {
    let line = page.body.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    let line = line.unwrap_or_else(|| panic!("no {series} in {}", page.body));
    line.parse().expect("a number")
}

#[tokio::test]
async fn every_number_of_info_is_a_metric() {
    let fleet = shared(Kind::any(), 3).await;
    let (proxy, address) = start_with_admin(fleet).await;
    let mut client = proxy.connect().await;
    let key = unique_key("secret-name");
    client.call(&["CLIENT", "SETNAME", "secret-client"]).await;
    let lock = take(&mut client, fleet, &key, "30000").await;
    client.call(&["RLOCK", &key, "30000"]).await;
    client.call(&["RLOCK", &key, "30000", "WAIT", "1"]).await;
    client.call(&["REXTEND", &key, &lock.token, "30000"]).await;
    client.call(&["RUNLOCK", &key, &lock.token]).await;
    // The replies needed only a quorum, so the first primary may not have voted yet.
    settled(&proxy).await;

    let metrics = get(&address, "/metrics").await;
    assert_eq!(metrics.status, 200);
    let info = client.call(&["INFO", "redlock"]).await.text();
    let mut seen = 0;
    for (name, number) in info.lines().filter_map(|line| line.split_once(':')) {
        if number.parse::<u64>().is_err() || name.starts_with("rlock_usec") || name == "run_id" {
            continue;
        }
        let total = if Counters::TABLE.iter().any(|metric| metric.name == name && metric.kind == MetricKind::Counter) {
            "_total"
        } else {
            ""
        };
        let shown = value(&metrics, &format!("redlock_proxy_{name}{total}"));
        if name.starts_with("rlock_") || name.starts_with("rextend_") || name.starts_with("runlock_") {
            assert_eq!(shown.to_string(), number, "{name}");
        }
        seen += 1;
    }
    assert!(seen > 50, "{info}");
    for (histogram, least) in [("rlock", 2.0), ("rextend", 1.0), ("runlock", 1.0), ("wait", 1.0)] {
        let count = value(&metrics, &format!("redlock_proxy_{histogram}_duration_seconds_count"));
        assert!(count >= least, "{histogram}: {count}");
    }
    let first = &fleet[0].address();
    let votes =
        value(&metrics, &format!("redlock_proxy_primary_votes_total{{primary=\"{first}\",result=\"counted\"}}"));
    assert!(votes >= 3.0, "{votes}");
    for (state, is) in [("up", 1), ("outside", 0), ("not_configured", 0)] {
        assert!(
            metrics
                .body
                .contains(&format!("redlock_proxy_primary_state{{primary=\"{first}\",state=\"{state}\"}} {is}\n"))
        );
    }
    assert!(!metrics.body.contains("secret-"), "names of locks and clients are no labels");
}

#[tokio::test]
async fn promtool_accepts_the_metrics() {
    // The second pattern needs escaping as a label value.
    let options = patient(shared(Kind::any(), 3).await.addresses()).set("metrics.lock_patterns", r#"job:*,a"b\*c"#);
    let proxy = start(options.set("admin.listen", "127.0.0.1:0")).await;
    let address = admin_address(&proxy).await;
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("metrics");
    fs::write(&file, get(&address, "/metrics").await.body).expect("the write succeeds");
    let check = format!("promtool check metrics <'{}'", file.display());
    let output = run_program("sh", &["-c", &check], &[]).await;
    let printed = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&printed));

    let open = request(&address, "GET", "/metrics", "Accept: application/openmetrics-text;version=1.0.0\r\n").await;
    assert!(open.headers.contains("content-type: application/openmetrics-text; version=1.0.0"), "{}", open.headers);
    assert!(open.body.contains(r#"_held{pattern="a\"b\\*c"} 0"#), "{}", open.body);
    assert!(open.body.ends_with("# EOF\n"), "{}", open.body);
}

#[tokio::test]
async fn proxy_without_quorum_is_live_but_not_ready() {
    let mut rig = Rig::direct(Kind::any(), 3, &[]).await;
    let (proxy, address) = start_with_admin(&rig.fleet).await;
    assert_eq!(get(&address, "/ready").await.status, 200);
    rig.fleet[1].kill();
    rig.fleet[2].kill();
    let ready_page = get_until(&address, "/ready", |page| page.body.contains("1 of 3")).await;
    assert_eq!(ready_page.status, 503);
    assert!(ready_page.body.contains(&format!("{} is down", rig.fleet[1].address())), "{}", ready_page.body);
    assert_eq!(get(&address, "/live").await.status, 200);

    // An incomplete request keeps the proxy in its drain phase.
    let mut client = proxy.connect().await;
    assert_eq!(client.call(&["PING"]).await, Value::simple("PONG"));
    client.send_raw("PI").await;
    proxy.terminate();
    let ready_page = get_until(&address, "/ready", |page| page.body.contains("shutting down")).await;
    assert_eq!((ready_page.status, get(&address, "/live").await.status), (503, 200));
}

#[tokio::test]
async fn open_status_pages_occupy_no_connection() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let (_proxy, address) = start_with_admin(&fleet).await;

    let mut viewers = Vec::new();
    for _ in 0..=ADMIN_CONNECTIONS {
        let mut viewer = ByteClient::connect(&address).await;
        viewer.send_raw("GET /state HTTP/1.1\r\nHost: localhost\r\n\r\n").await;
        let response = String::from_utf8_lossy(&viewer.read_to_end().await).into_owned();
        assert!(response.starts_with("HTTP/1.1 200") && response.contains("connection: close"), "{response}");
        viewers.push(viewer);
    }
}

#[tokio::test]
async fn status_page_is_self_contained_and_read_only() {
    let (_proxy, address) = start_with_admin(shared(Kind::any(), 3).await).await;
    let page = get(&address, "/").await;
    assert_eq!(page.status, 200);
    assert!(page.headers.contains("content-security-policy: default-src 'none'; script-src 'self'; style-src 'self'"));
    for needed in ["page.js", "page.css", "icon.svg"] {
        assert!(page.body.contains(&format!("\"{needed}\"")), "{needed}");
        let part = get(&address, &format!("/{needed}")).await;
        assert_eq!(part.status, 200, "{needed}");
        assert!(
            !part.body.replace("http://www.w3.org/2000/svg", "").contains("://"),
            "{needed} refers to an external URL"
        );
    }
    assert!(!page.body.contains("://") && !page.body.contains(" style=") && !page.body.contains("<script>"));
    for method in ["POST", "DELETE", "PUT"] {
        assert_eq!(request(&address, method, "/", "").await.status, 405, "{method}");
    }
    assert_eq!(get(&address, "/nothing").await.status, 404);
}

#[tokio::test]
async fn the_list_of_locks_has_a_bounded_cost_and_no_token() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let (proxy, address) = start_with_admin(&fleet).await;
    searched(&fleet, 1).await;
    let fill = "for i = 1, #KEYS do redis.call('SET', KEYS[i], 'someone', 'PX', 600000) end";
    for server in fleet.iter() {
        for thousand in 0..20 {
            let keys: Vec<String> = (0..1_000).map(|number| format!("crowd:{thousand}:{number}")).collect();
            let words = ["EVAL", fill, "1000"].into_iter().chain(keys.iter().map(String::as_str));
            assert!(!server.command(&words.collect::<Vec<_>>()).await.is_error());
        }
    }
    let (mut holder, mut waiter) = (proxy.connect().await, proxy.connect().await);
    let lock = bind(&mut holder, &fleet, "awaited", SESSION_TTL, &["OWNER", "me"]).await;
    waiter.send(&["RLOCK", "awaited", SESSION_TTL, "WAIT", "60000", "OWNER", "you"]).await;
    get_until(&address, "/locks", |page| page.body.contains(r#""first_waiters":["you"]"#)).await;

    let commands = async || fleet[0].info("total_commands_processed").await.and_then(|it| it.parse::<u64>().ok());
    let before = commands().await.expect("a number");
    let page = get(&address, "/locks").await;
    let cost = commands().await.expect("a number") - before;
    assert!(cost < 5_000, "{cost} commands");

    assert!(page.headers.contains("content-type: application/json") && page.headers.contains("nosniff"));
    assert!(page.body.contains(r#""is_partial":true"#) && !page.body.contains(&lock.token[3..]), "{}", page.body);
    assert!(get(&address, "/locks?crowd%3A19%3A999").await.body.contains(r#""key":"crowd:19:999""#));
}
