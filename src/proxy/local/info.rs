//! `INFO [section …]`: the proxy's state and counters, in the format of Redis' INFO. Also `CONFIG GET` and
//! `RPRIMARIES`.
//!
//! The first sections have the fields that Redis monitoring tools expect; `redlock` has the proxy's own. Its fields are
//! never renamed or reordered, and new ones are added next to related ones.

use std::fmt::{Display, Write};

use bytes::Bytes;
use redlock_locks::set::PrimarySnapshot;
use redlock_metrics::counters::Counters;
use redlock_resp::Reply;

use super::Snapshot;
use super::figures::{DESCRIPTOR_LIMIT, PRIMARY_STATS, STATS, Stat, Value};
use super::{PROXY_VERSION, REDIS_VERSION, ServerView, bulk};
use crate::command::glob;

const MAY_BLOCK: &str = "if a replica falls silent, this Dragonfly blocks all locks for its replication_timeout; \
                         remove its replicas, or make sure of --replication_timeout=300";

/// `INFO [section …]`: returns the named sections in a fixed order, or all if none is named. Unknown names are ignored.
pub(super) fn info(names: &[Bytes], view: &ServerView<'_>) -> Reply {
    let is_requested = |name: &str| names.iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
    let every = names.is_empty() || ["default", "all", "everything"].into_iter().any(is_requested);
    let mut text = String::new();
    for (name, write) in SECTIONS {
        if every || is_requested(name) {
            if !text.is_empty() {
                text.push_str("\r\n");
            }
            let mut section = Section::new(&mut text, name);
            write(&mut section, view);
        }
    }
    Reply::Verbatim(text.into())
}

type WriteSection = fn(&mut Section<'_>, &ServerView<'_>);

const SECTIONS: [(&str, WriteSection); 5] =
    [("Server", server), ("Clients", clients), ("Stats", stats), ("Replication", replication), ("Redlock", redlock)];

/// Appends the `name:value` lines of one `INFO` section to a string.
struct Section<'a>(&'a mut String);

impl<'a> Section<'a> {
    fn new(text: &'a mut String, title: &str) -> Self {
        let _ = write!(text, "# {title}\r\n");
        Self(text)
    }

    fn field(&mut self, name: impl Display, value: impl Display) {
        // Writing to a string cannot fail.
        let _ = write!(self.0, "{name}:{value}\r\n");
    }
}

fn server(section: &mut Section<'_>, view: &ServerView<'_>) {
    let uptime = view.now.since(view.started).as_secs();
    section.field("redis_version", REDIS_VERSION);
    section.field("redlock_proxy_version", PROXY_VERSION);
    section.field("redis_mode", "standalone");
    section.field("arch_bits", usize::BITS);
    section.field("process_id", view.process_id);
    section.field("run_id", view.run_id);
    section.field("tcp_port", view.tcp_port);
    section.field("uptime_in_seconds", uptime);
    section.field("uptime_in_days", uptime / 86_400);
}

fn clients(section: &mut Section<'_>, view: &ServerView<'_>) {
    section.field("connected_clients", view.clients.count());
    section.field("maxclients", view.max_clients);
    section.field("blocked_clients", view.counters.waiters.value());
}

fn stats(section: &mut Section<'_>, view: &ServerView<'_>) {
    section.field("total_connections_received", view.counters.total_connections_received.value());
    section.field("rejected_connections", view.counters.rejected_connections.value());
}

fn replication(section: &mut Section<'_>, _view: &ServerView<'_>) {
    section.field("role", "master");
    section.field("connected_slaves", 0);
}

fn redlock(section: &mut Section<'_>, view: &ServerView<'_>) {
    let snapshot = (view.primaries)();
    let stat = |section: &mut Section<'_>, stat: &Stat| match stat.value(view, &snapshot) {
        Value::Number(number) => section.field(stat.name, number),
        Value::Word(word) => section.field(stat.name, word),
    };
    for one in STATS {
        stat(section, one);
    }
    for metric in Counters::TABLE {
        if metric.name == "rlock_granted" {
            stat(section, &DESCRIPTOR_LIMIT);
        }
        section.field(metric.name, metric.value(view.counters));
    }
    let percentiles = view.latency.percentiles(view.now);
    section.field("rlock_usec_p50", percentiles.p50);
    section.field("rlock_usec_p99", percentiles.p99);
    section.field("rlock_usec_p999", percentiles.p999);
    if let Some(wait) = snapshot.wait {
        section.field("set_wait", if wait.follows_loss() { "data_loss" } else { "new_set" });
    }
    for (index, primary) in snapshot.primaries.iter().enumerate() {
        let mut line = format!("address={},state={}", primary.address, primary.state);
        for stat in PRIMARY_STATS {
            // Writing to a string cannot fail.
            let _ = write!(line, ",{}={}", stat.name, (stat.value)(primary));
        }
        section.field(format_args!("primary{index}"), line);
    }
}

/// `CONFIG GET pattern …`: returns each parameter that matches any pattern, once.
///
/// The only parameters are the few that clients and tools query when they connect. They have Redis' names and units,
/// and the proxy's values. The proxy's own configuration is not shown: it uses other names, and `redlock-proxy check`
/// prints it.
pub(super) fn config_get(patterns: &[Bytes], view: &ServerView<'_>) -> Reply {
    let limits = view.limits;
    let parameters: [(&'static str, String); 6] = [
        ("save", String::new()),
        ("appendonly", "no".to_owned()),
        ("databases", "1".to_owned()),
        ("maxclients", view.max_clients.to_string()),
        // In seconds; 0 means disabled. Rounded up, so that a timeout below one second does not read as disabled.
        ("timeout", limits.idle_timeout.map_or(0, |timeout| timeout.as_millis().div_ceil(1_000)).to_string()),
        ("proto-max-bulk-len", limits.request_bytes.to_string()),
    ];
    Reply::Map(
        parameters
            .into_iter()
            .filter_map(|(name, value)| {
                let pattern = patterns.iter().find(|pattern| glob::matches(pattern, name.as_bytes()))?;
                // Clients look up the result under the name that they sent, so preserve its case.
                let is_name = pattern.eq_ignore_ascii_case(name.as_bytes());
                Some((if is_name { Reply::Bulk(pattern.clone()) } else { bulk(name) }, Reply::Bulk(value.into())))
            })
            .collect(),
    )
}

/// `RPRIMARIES`: returns this proxy's view of the primaries, one map for each, in configuration order.
pub fn primaries(view: &ServerView<'_>) -> Reply {
    let snapshot = (view.primaries)();
    Reply::Array(snapshot.primaries.iter().map(|primary| described(primary, &snapshot, view)).collect())
}

fn described(primary: &PrimarySnapshot, snapshot: &Snapshot, view: &ServerView<'_>) -> Reply {
    let text = |text: &str| Reply::Bulk(Bytes::copy_from_slice(text.as_bytes()));
    let integer = |number: u128| Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX));
    let known = |known: &Option<String>| known.as_deref().map_or(Reply::Null, text);
    let mut fields = vec![
        (bulk("address"), text(&primary.address)),
        (bulk("state"), text(&primary.state.to_string())),
        (bulk("since_ms"), integer(view.now.since(primary.since).as_millis())),
        (bulk("server"), known(&primary.server)),
        (bulk("rtt_us"), integer(primary.round_trip.as_micros())),
        (bulk("clock_offset_ms"), primary.clock_offset_ms.map_or(Reply::Null, Reply::Integer)),
        (bulk("quarantine_ms"), integer(primary.quarantine.as_millis())),
        (bulk("last_error"), known(&primary.last_error.as_ref().map(ToString::to_string))),
        (bulk("max_ttl_ms"), primary.max_ttl.map_or(Reply::Null, |max_ttl| integer(max_ttl.as_millis().into()))),
        (
            bulk("refill"),
            known(
                &snapshot
                    .wait
                    .filter(|_| primary.is_in_grace)
                    .map(|wait| wait.to_string())
                    .or_else(|| primary.refill.as_ref().map(ToString::to_string)),
            ),
        ),
        (bulk("current_address"), known(&primary.current_address)),
        (bulk("slot"), primary.slot.map_or(Reply::Null, |slot| integer(slot.into()))),
        (bulk("shard"), primary.slot_owner.as_ref().map_or(Reply::Null, |owner| integer(owner.shard as u128))),
        (bulk("node"), primary.slot_owner.as_ref().map_or(Reply::Null, |owner| text(&owner.node))),
        (bulk("pause_ms"), snapshot.pause.map_or(Reply::Null, |pause| integer(pause.as_millis()))),
    ];
    fields.extend(snapshot.max_ttl_excess.map(|excess| (bulk("max_ttl_note"), text(&excess.to_string()))));
    fields.extend(snapshot.youth.map(|youth| (bulk("youth_note"), text(&youth.to_string()))));
    fields.extend(primary.disk.as_ref().map(|disk| (bulk("disk"), text(&disk.to_string()))));
    fields.extend(primary.may_block.then(|| (bulk("warning"), bulk(MAY_BLOCK))));
    Reply::Map(fields)
}

#[cfg(test)]
mod tests;
