//! The Prometheus and Grafana files in deploy/ use existing metrics, and alerts fire when they should.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value as Json;
use support::programs::Listening;
use support::{Fleet, Kind, Proxy, Server, ServerOptions, TIMEOUT, run_program, shared, unique_key};
use tokio::time::{Duration, sleep};

use crate::common::{admin_address, get, get_until, granted, patient, start};

const ALERTS: &str = "deploy/prometheus/alerts.yaml";
const DASHBOARD: &str = "deploy/grafana/redlock-proxy.json";

/// Runs promtool, and panics with its output if it fails.
async fn promtool(arguments: &[&str]) {
    let output = run_program("promtool", arguments, &[]).await;
    let printed = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&printed));
}

#[tokio::test]
async fn alerts_fire_when_they_should_and_only_then() {
    promtool(&["check", "rules", ALERTS]).await;
    promtool(&["test", "rules", "deploy/prometheus/alerts_test.yaml"]).await;
}

/// Starts a proxy with an upstream and `admin.listen`. Returns the proxy, the upstream and the admin address.
async fn start_with_admin(fleet: &Fleet) -> (Proxy, Server, String) {
    let upstream = Server::start(Kind::any(), ServerOptions::default()).await;
    let options = patient(fleet.addresses()).set("upstream", upstream.address()).set("admin.listen", "127.0.0.1:0");
    let authority = support::Authority::new();
    let support::Identity { cert_file, key_file } = authority.issue("proxy", &["127.0.0.1"]);
    let tls = format!("rediss://127.0.0.1:0/?cert_file={cert_file}&key_file={key_file}");
    let proxy = start(options.set("metrics.lock_patterns", "watched*").argument("--listen").argument(tls)).await;
    let address = admin_address(&proxy).await;
    (proxy, upstream, address)
}

#[tokio::test]
async fn every_referenced_metric_exists() {
    let (_proxy, _upstream, address) = start_with_admin(shared(Kind::any(), 3).await).await;
    let metrics = get(&address, "/metrics").await.body;
    let there: BTreeSet<&str> = metrics.lines().filter_map(|line| line.split(['{', ' ']).next()).collect();
    for file in [ALERTS, DASHBOARD, "docs/monitoring.md"] {
        let text = fs::read_to_string(file).expect("it exists");
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let named: BTreeSet<&str> =
            words.filter(|word| word.strip_prefix("redlock_proxy_").is_some_and(|name| !name.is_empty())).collect();
        assert!(named.len() > 5, "{file}: {named:?}");
        for name in named {
            let is_histogram = there.contains(format!("{name}_bucket").as_str());
            assert!(there.contains(name) || is_histogram, "{file} names {name}, which there is not");
        }
    }
}

/// Takes and releases locks forever, so that the metrics have data.
async fn work(proxy: Arc<Proxy>) {
    let (mut client, key) = (proxy.connect().await, unique_key("watched"));
    loop {
        for wait in ["0", "1000"] {
            let lock = granted(&client.call(&["RLOCK", &key, "30000", "WAIT", wait]).await);
            client.call(&["REXTEND", &key, &lock.token, "30000"]).await;
            client.call(&["RUNLOCK", &key, &lock.token]).await;
        }
        let lock = granted(&client.call(&["RLOCK", &key, "30000"]).await);
        client.call(&["RUNLOCK", &key, &lock.token]).await;
        sleep(Duration::from_millis(20)).await;
    }
}

/// Starts a Prometheus server that scrapes `address` continuously.
async fn prometheus(folder: &Path, address: &str) -> Listening {
    let config = folder.join("prometheus.yaml");
    let text = format!(
        "global: {{scrape_interval: 200ms, scrape_timeout: 200ms}}\nscrape_configs:\n\
         - {{job_name: redlock-proxy, static_configs: [{{targets: ['{address}']}}]}}\n"
    );
    fs::write(&config, text).expect("the write succeeds");
    let program = std::env::split_paths(&std::env::var_os("PATH").expect("a path"))
        .map(|folder| folder.join("prometheus"))
        .find(|file| file.is_file())
        .expect("prometheus is not on PATH: run `make setup-linux`");
    let (config, storage) = (config.display().to_string(), folder.join("data").display().to_string());
    Listening::start(&program, |port| {
        vec![
            format!("--config.file={config}"),
            format!("--storage.tsdb.path={storage}"),
            format!("--web.listen-address=127.0.0.1:{port}"),
            "--log.level=error".to_owned(),
        ]
    })
    .await
}

/// Returns a dashboard's queries, with the variables substituted as Grafana would.
fn queries(dashboard: &Json) -> Vec<String> {
    let panels = dashboard["panels"].as_array().expect("panels").iter();
    let targets = panels.filter_map(|panel| panel["targets"].as_array()).flatten();
    let query = |target: &Json| {
        let query = target["expr"].as_str().expect("a query");
        query.replace("$instance", ".*").replace("$__rate_interval", "15s")
    };
    targets.map(query).collect()
}

#[tokio::test]
async fn every_query_of_the_dashboard_has_an_answer() {
    let (proxy, _upstream, address) = start_with_admin(shared(Kind::any(), 3).await).await;
    let folder = tempfile::tempdir().expect("a folder");
    let prometheus = prometheus(folder.path(), &address).await;
    let server = format!("127.0.0.1:{}", prometheus.port());
    // Prometheus accepts connections before it is ready for queries.
    get_until(&server, "/-/ready", |page| page.status == 200).await;
    let proxy = Arc::new(proxy);
    let worker = tokio::spawn(work(Arc::clone(&proxy)));

    let dashboard: Json = serde_json::from_str(&fs::read_to_string(DASHBOARD).expect("it exists")).expect("JSON");
    let queries = queries(&dashboard);
    assert!(queries.len() > 30, "{queries:?}");
    let started = Instant::now();
    for query in queries {
        let path = format!("/api/v1/query?query={}", utf8_percent_encode(&query, NON_ALPHANUMERIC));
        loop {
            let answer: Json = serde_json::from_str(&get(&server, &path).await.body).expect("JSON");
            assert_eq!(answer["status"], "success", "{query}: {answer}");
            let series = answer["data"]["result"].as_array().expect("a list");
            if !series.is_empty() && series.iter().all(|series| series["value"][1] != "NaN") {
                break;
            }
            assert!(started.elapsed() < TIMEOUT, "{query}: {answer}");
            sleep(Duration::from_millis(100)).await;
        }
    }
    assert!(!worker.is_finished(), "locks were taken all the time");
    worker.abort();
}
