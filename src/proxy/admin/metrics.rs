//! `/metrics`: the counters of INFO and the latency histograms, in the Prometheus text format.
//!
//! A metric's name is `redlock_proxy_` followed by its INFO field name. Label cardinality is bounded whatever clients
//! do: labels name a primary, a state, a reason or a configured pattern, never a key or a client.
//!
//! The latency histograms include multi-key and adopted locks, but neither waits nor commands queued on the same key.
//! `restart_obstacle` omits the causes `unrepaired` and `other_proxy`. It is checked every 30 s, or less often if that
//! would take over 1 % of the proxy's time.

use std::fmt;
use std::sync::Arc;

use hyper::header::HeaderValue;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeLabel, EncodeLabelSet, LabelSetEncoder, MetricEncoder, NoLabelSet,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::{Registry, Unit};
use redlock_locks::coordinator::{HeldNow, PatternStats};
use redlock_locks::primary::{PrimaryState, VOTES};
use redlock_locks::set::health::Cause;
use redlock_locks::set::refill::RefillStatus;
use redlock_metrics::counters::{Counter, Counters, MetricKind};
use redlock_metrics::latency::{Buckets, Histogram};
use redlock_net::tls::{Certificate, Period};

use crate::local::figures::{DESCRIPTOR_LIMIT, PRIMARY_STATS, STATS, Value, mode, upstream};
use crate::local::{ServerView, Snapshot};
use crate::session::Service;

const PREFIX: &str = "redlock_proxy";
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const CLASSIC: &str = "text/plain; version=0.0.4; charset=utf-8";

/// All states that a primary can be in. The metrics have one time series for each primary and state.
const STATES: [PrimaryState; 10] = [
    PrimaryState::Up,
    PrimaryState::Connecting,
    PrimaryState::Down,
    PrimaryState::Replica,
    PrimaryState::Duplicate,
    PrimaryState::Foreign,
    PrimaryState::Superseded,
    PrimaryState::Quarantined,
    PrimaryState::Outside,
    PrimaryState::NotConfigured,
];

/// The metrics of one proxy.
pub(super) struct Metrics(Registry);

impl Metrics {
    pub(super) fn new(service: Arc<Service>) -> Self {
        let mut registry = Registry::with_prefix(PREFIX);
        registry.register_collector(Box::new(ServiceMetrics(service)));
        Self(registry)
    }

    /// Returns the content type and the body: `OpenMetrics` if the `Accept` header lists it, otherwise the classic
    /// Prometheus text format.
    pub(super) fn text(&self, accept: Option<&HeaderValue>) -> (&'static str, String) {
        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = encode(&mut text, &self.0);
        let takes = accept.and_then(|accept| accept.to_str().ok()).unwrap_or_default();
        if takes.contains("application/openmetrics-text") { (OPENMETRICS, text) } else { (CLASSIC, classic(&text)) }
    }
}

/// Converts `OpenMetrics` text to the classic format, in which a counter's metadata uses the name of its samples, and
/// there are no `# UNIT` or `# EOF` lines.
fn classic(text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for line in text.lines().filter(|line| !line.starts_with("# UNIT ") && *line != "# EOF") {
        match line.strip_prefix("# TYPE ").and_then(|described| described.strip_suffix(" counter")) {
            Some(name) => {
                let help = lines.pop().unwrap_or_default();
                lines.push(help.replacen(name, &format!("{name}_total"), 1));
                lines.push(format!("# TYPE {name}_total counter"));
            }
            None => lines.push(line.to_owned()),
        }
    }
    lines.push(String::new());
    lines.join("\n")
}

/// A Prometheus collector that reads the proxy's counters and state on each scrape.
struct ServiceMetrics(Arc<Service>);

impl fmt::Debug for ServiceMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Source")
    }
}

impl Collector for ServiceMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let view = self.0.server_view(self.0.clock.now());
        let snapshot = (view.primaries)();
        encode_proxy(&mut encoder, &view, &snapshot)?;
        for metric in Counters::TABLE {
            let kind = metric.kind;
            let value = metric.value(view.counters);
            number(&mut described(&mut encoder, metric.name, metric.help(), None, kind)?, kind, value)?;
        }
        for (name, help, buckets) in view.counters.durations.all() {
            let mut metric = encoder.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Histogram)?;
            histogram(&mut metric, &buckets)?;
        }
        if let Some(stats) = self.0.coordinator.stats() {
            encode_patterns(&mut encoder, &stats.collect(view.now))?;
        }
        encode_certificates(&mut encoder, &self.0.certificates.all())?;
        encode_refills(&mut encoder, &snapshot)?;
        encode_primaries(&mut encoder, &snapshot)
    }
}

fn encode_proxy(encoder: &mut DescriptorEncoder<'_>, view: &ServerView<'_>, snapshot: &Snapshot) -> fmt::Result {
    let help = "Always 1; the labels give the version and mode.";
    let labels = [("version", env!("CARGO_PKG_VERSION")), ("mode", mode(view))];
    let mut info = encoder.encode_descriptor("build_info", help, None, MetricType::Gauge)?;
    info.encode_family(&Labels(&labels))?.encode_gauge(&1_u64)?;
    for stat in STATS.iter().chain([&DESCRIPTOR_LIMIT]) {
        if let Value::Number(value) = stat.value(view, snapshot) {
            let mut metric = described(encoder, stat.name, stat.help, None, MetricKind::Gauge)?;
            number(&mut metric, MetricKind::Gauge, value)?;
        }
    }
    let help = "1 while a primary should not be restarted, for this cause.";
    let mut metric = encoder.encode_descriptor("restart_obstacle", help, None, MetricType::Gauge)?;
    for cause in Cause::ALL {
        let applies = snapshot.obstacles.iter().any(|obstacle| obstacle.cause == cause);
        metric.encode_family(&Labels(&[("cause", cause.name())]))?.encode_gauge(&u64::from(applies))?;
    }
    let is = upstream(view);
    let help = "1 for the upstream's current state; replica means reachable but read-only.";
    let mut metric = encoder.encode_descriptor("upstream_state", help, None, MetricType::Gauge)?;
    for state in ["none", "up", "replica", "down"] {
        metric.encode_family(&Labels(&[("state", state)]))?.encode_gauge(&u64::from(state == is))?;
    }
    Ok(())
}

/// A metric with one time series for each lock name pattern: its name, its help text, and a function that reads it.
type PatternMetric<T> = (&'static str, &'static str, fn(&PatternStats) -> &T);

const PATTERN_HISTOGRAMS: [PatternMetric<Histogram>; 2] = [
    ("pattern_hold_duration", "Time from the grant of a lock to its release through this proxy.", |stats| &stats.hold),
    ("pattern_wait_duration", "Time that a command with WAIT waited, with or without success.", |stats| &stats.wait),
];

const PATTERN_COUNTERS: [PatternMetric<Counter>; 5] = [
    ("pattern_granted", "Locks granted.", |stats| &stats.granted),
    ("pattern_refused", "Requests refused because a lock was held.", |stats| &stats.refused),
    ("pattern_expired", "Locks whose ttl ended without a release through this proxy.", |stats| &stats.expired),
    ("pattern_unmatched_releases", "Releases of locks whose grant this proxy had no record of.", |stats| {
        &stats.unmatched_releases
    }),
    ("pattern_untracked", "Grants that were not measured because too many locks were held.", |stats| &stats.untracked),
];

fn encode_patterns(encoder: &mut DescriptorEncoder<'_>, patterns: &[(&PatternStats, HeldNow)]) -> fmt::Result {
    for (name, help, read) in PATTERN_HISTOGRAMS {
        let mut metric = encoder.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Histogram)?;
        for (stats, _) in patterns {
            histogram(&mut metric.encode_family(&Labels(&[("pattern", &stats.pattern)]))?, &read(stats).buckets())?;
        }
    }
    for (name, help, read) in PATTERN_COUNTERS {
        let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (stats, _) in patterns {
            let labels = [("pattern", stats.pattern.as_str())];
            number(&mut metric.encode_family(&Labels(&labels))?, MetricKind::Counter, read(stats).value())?;
        }
    }
    let help = "Locks that this proxy has granted, and has seen neither released nor expire.";
    let mut metric = encoder.encode_descriptor("pattern_held", help, None, MetricType::Gauge)?;
    for (stats, held) in patterns {
        metric.encode_family(&Labels(&[("pattern", &stats.pattern)]))?.encode_gauge(&held.count)?;
    }
    let help =
        "Age of the oldest lock that this proxy has granted or extended, and has seen neither released nor expire.";
    let mut metric =
        encoder.encode_descriptor("pattern_longest_hold", help, Some(&Unit::Seconds), MetricType::Gauge)?;
    for (stats, held) in patterns {
        metric.encode_family(&Labels(&[("pattern", &stats.pattern)]))?.encode_gauge(&held.longest.as_secs_f64())?;
    }
    Ok(())
}

fn encode_certificates(encoder: &mut DescriptorEncoder<'_>, certificates: &[Certificate]) -> fmt::Result {
    let mut gauge = |name, help, unit: Option<&Unit>, read: fn(Period) -> u64| {
        let mut metric = encoder.encode_descriptor(name, help, unit, MetricType::Gauge)?;
        certificates.iter().try_for_each(|Certificate { name, period, .. }| {
            metric.encode_family(&Labels(&[("certificate", name)]))?.encode_gauge(&read(*period))
        })
    };
    let help = "When the certificate in this file, or of this server, expires.";
    gauge("certificate_expiry_timestamp", help, Some(&Unit::Seconds), |period| period.not_after)?;
    gauge("certificate_expiring", "1 if it is time to renew the certificate.", None, |period| period.is_ending().into())
}

fn encode_refills(encoder: &mut DescriptorEncoder<'_>, snapshot: &Snapshot) -> fmt::Result {
    let gauges = [
        ("primary_refill_locks", "Locks to copy to the primary; 0 unless it is being refilled."),
        ("primary_refill_copied", "Locks that its refill has copied so far."),
        ("primary_refill_disputed", "Keys that its refill waits for because the other primaries disagree on them."),
    ];
    for (index, (name, help)) in gauges.into_iter().enumerate() {
        let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for primary in &snapshot.primaries {
            let progress = primary.refill.as_ref().and_then(RefillStatus::progress).unwrap_or_default();
            let count = [progress.locks, progress.copied, progress.disputed][index];
            metric.encode_family(&Labels(&[("primary", primary.address.as_str())]))?.encode_gauge(&count)?;
        }
    }
    Ok(())
}

fn encode_primaries(encoder: &mut DescriptorEncoder<'_>, snapshot: &Snapshot) -> fmt::Result {
    let help = "1 for the primary's current state; it votes only while it is up.";
    let mut metric = encoder.encode_descriptor("primary_state", help, None, MetricType::Gauge)?;
    for primary in &snapshot.primaries {
        for state in STATES {
            let labels = [("primary", primary.address.as_str()), ("state", &state.to_string())];
            metric.encode_family(&Labels(&labels))?.encode_gauge(&u64::from(state == primary.state))?;
        }
    }
    let help = "Remaining quarantine of the primary.";
    let mut metric = encoder.encode_descriptor("primary_quarantine", help, Some(&Unit::Seconds), MetricType::Gauge)?;
    for primary in &snapshot.primaries {
        let labels = [("primary", primary.address.as_str())];
        metric.encode_family(&Labels(&labels))?.encode_gauge(&primary.quarantine.as_secs_f64())?;
    }
    let help = "Votes requested from the primary, by result.";
    let mut metric = encoder.encode_descriptor("primary_votes", help, None, MetricType::Counter)?;
    for primary in &snapshot.primaries {
        for (result, votes) in VOTES.iter().zip(primary.votes) {
            let labels = [("primary", primary.address.as_str()), ("result", result)];
            number(&mut metric.encode_family(&Labels(&labels))?, MetricKind::Counter, votes)?;
        }
    }
    for stat in PRIMARY_STATS {
        let micros = stat.name.strip_suffix("_us");
        let name = format!("primary_{}", micros.unwrap_or(stat.name));
        let unit = micros.map(|_| &Unit::Seconds);
        let mut metric = described(encoder, &name, stat.help, unit, stat.kind)?;
        for primary in &snapshot.primaries {
            let labels = [("primary", primary.address.as_str())];
            let labels = Labels(&labels);
            let mut metric = metric.encode_family(&labels)?;
            let value = (stat.value)(primary);
            match micros {
                #[expect(clippy::cast_precision_loss, reason = "exact for round trips below 285 years")]
                Some(_) => metric.encode_gauge(&(value as f64 / 1e6))?,
                None => number(&mut metric, stat.kind, value)?,
            }
        }
    }
    Ok(())
}

fn described<'s>(
    encoder: &'s mut DescriptorEncoder<'_>,
    name: &'s str,
    help: &str,
    unit: Option<&'s Unit>,
    kind: MetricKind,
) -> Result<MetricEncoder<'s>, fmt::Error> {
    let kind = match kind {
        MetricKind::Counter => MetricType::Counter,
        MetricKind::Gauge => MetricType::Gauge,
    };
    encoder.encode_descriptor(name, help, unit, kind)
}

fn number(metric: &mut MetricEncoder<'_>, kind: MetricKind, value: u64) -> fmt::Result {
    match kind {
        MetricKind::Counter => metric.encode_counter::<NoLabelSet, _, u64>(&value, None),
        MetricKind::Gauge => metric.encode_gauge(&value),
    }
}

fn histogram(metric: &mut MetricEncoder<'_>, buckets: &Buckets) -> fmt::Result {
    let count = buckets.counts.iter().map(|(_, count)| count).sum();
    metric.encode_histogram::<NoLabelSet>(buckets.sum, count, &buckets.counts, None)
}

/// The label names and values of one Prometheus time series.
#[derive(Debug)]
struct Labels<'a>(&'a [(&'a str, &'a str)]);

impl EncodeLabelSet for Labels<'_> {
    fn encode(&self, encoder: &mut LabelSetEncoder<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|label| label.encode(encoder.encode_label()))
    }
}

#[cfg(test)]
mod tests;
