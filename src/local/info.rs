//! `INFO [section …]`: the proxy's state and counters, in the format of Redis' INFO. Also `CONFIG GET` and
//! `RPRIMARIES`.
//!
//! The first sections have the fields that Redis monitoring tools expect; `redlock` has the proxy's own. Its fields are
//! never renamed or reordered, and new ones are added next to related ones.

use std::fmt::{Display, Write};

use bytes::Bytes;

use super::figures::{DESCRIPTOR_LIMIT, FIGURES, Figure, PRIMARY_FIGURES, Value};
use super::{PROXY_VERSION, REDIS_VERSION, ServerView, bulk};
use crate::command::glob;
use crate::counters::Counters;
use crate::primary::PrimarySnapshot;
use crate::protocol::Reply;

/// `INFO [section …]`: returns the named sections in a fixed order, or all if none is named. Unknown names are ignored.
pub(super) fn info(names: &[Bytes], view: &ServerView<'_>) -> Reply {
    let is_asked = |name: &str| names.iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
    let every = names.is_empty() || ["default", "all", "everything"].into_iter().any(is_asked);
    let mut text = String::new();
    for (name, write) in SECTIONS {
        if every || is_asked(name) {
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

/// Writes the fields of one section.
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
    let figure = |section: &mut Section<'_>, figure: &Figure| match figure.value(view, &snapshot) {
        Value::Number(number) => section.field(figure.name, number),
        Value::Word(word) => section.field(figure.name, word),
    };
    for one in FIGURES {
        figure(section, one);
    }
    for metric in Counters::TABLE {
        if metric.name == "rlock_granted" {
            figure(section, &DESCRIPTOR_LIMIT);
        }
        section.field(metric.name, metric.value(view.counters));
    }
    let percentiles = view.latency.percentiles(view.now);
    section.field("rlock_usec_p50", percentiles.p50);
    section.field("rlock_usec_p99", percentiles.p99);
    section.field("rlock_usec_p999", percentiles.p999);
    for (place, primary) in snapshot.primaries.iter().enumerate() {
        let mut line = format!("address={},state={}", primary.address, primary.state);
        for figure in PRIMARY_FIGURES {
            // Writing to a string cannot fail.
            let _ = write!(line, ",{}={}", figure.name, (figure.value)(primary));
        }
        section.field(format_args!("primary{place}"), line);
    }
}

/// `CONFIG GET pattern …`: returns each parameter that matches any pattern, once.
///
/// Only the few parameters that clients and tools query on connecting exist, with Redis' names and units and the
/// proxy's values. The proxy's own configuration is not shown: it uses other names, and `redlock-proxy check` prints
/// it.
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
    Reply::Array(snapshot.primaries.iter().map(|primary| described(primary, view)).collect())
}

fn described(primary: &PrimarySnapshot, view: &ServerView<'_>) -> Reply {
    let text = |text: &str| Reply::Bulk(Bytes::copy_from_slice(text.as_bytes()));
    let integer = |number: u128| Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX));
    let known = |known: &Option<String>| known.as_deref().map_or(Reply::Null, text);
    Reply::Map(vec![
        (bulk("address"), text(&primary.address)),
        (bulk("state"), text(&primary.state.to_string())),
        (bulk("since_ms"), integer(view.now.since(primary.since).as_millis())),
        (bulk("server"), known(&primary.server)),
        (bulk("rtt_us"), integer(primary.round_trip.as_micros())),
        (bulk("clock_offset_ms"), primary.clock_offset_ms.map_or(Reply::Null, Reply::Integer)),
        (bulk("quarantine_ms"), integer(primary.quarantine.as_millis())),
        (bulk("last_error"), known(&primary.last_error)),
        (bulk("max_ttl_ms"), primary.max_ttl.map_or(Reply::Null, |max_ttl| integer(max_ttl.as_millis().into()))),
        (bulk("refill"), known(&primary.refill.as_ref().map(ToString::to_string))),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::tests_support::Fixture;
    use crate::lock::Moment;

    fn text(fixture: &mut Fixture, line: &str) -> String {
        match fixture.reply(line) {
            Reply::Verbatim(text) => String::from_utf8(text.to_vec()).expect("text"),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn info_redlock_has_its_fields_in_their_order() {
        let mut fixture = Fixture::new();
        fixture.now = Moment::from_micros(90_500_000);
        fixture.counters.rlock_granted.add(3);
        fixture.counters.waiters.set(2);
        fixture.counters.waiters_peak.raise(5);
        fixture.counters.waiters_peak.raise(4);
        fixture.latency.record(40, fixture.now);
        let expected = format!(
            "# Redlock\nversion:{PROXY_VERSION}\nrun_id:0123456789abcdef\nuptime_in_seconds:90\nmode:lock_only\nready:1\n\
             primaries:2\nprimaries_up:1\nprimaries_voting:1\nquorum:2\nupstream:none\n\
             connected_clients:1\nwaiting_clients:2\n\
             total_connections_received:0\nrejected_connections:0\naccept_errors:0\ntls_failures:0\n\
             descriptor_limit:10032\n\
             rlock_granted:3\nrlock_taken_over:0\nrlock_shared:0\nrlock_permits:0\nrlock_refused:0\nrlock_noquorum:0\nrlock_too_late:0\n\
             rlock_split_retries:0\nrlock_abandoned:0\n\
             runlock_released:0\nrunlock_not_held:0\nrunlock_noquorum:0\nlocks_broken:0\n\
             rextend_extended:0\nrextend_lost:0\nrextend_noquorum:0\nrextend_records_restored:0\n\
             rmlock_granted:0\nrmlock_refused:0\nrmlock_noquorum:0\n\
             adopted_commands:0\nadopted_noquorum:0\nadopted_refused:0\nadopted_writes_failed:0\n\
             adopted_without_expiry:0\nadopted_ended_unreleased:0\nunadopted_locks:0\nunadopted_scripts:0\n\
             upstream_cluster_mode:0\n\
             wait_granted:0\nwait_expired:0\nwait_abandoned:0\nlines:0\nwaiters:2\nwaiters_peak:5\n\
             busy_waiting:0\nbusy_refused:0\n\
             notices_sent:0\nnotices_received:0\n\
             session_locks:0\nsession_renewals:0\nsession_renewal_failures:0\nsession_lost:0\nsession_released_on_close:0\n\
             fences_issued:0\nfences_second_round:0\n\
             withdrawals_sent:0\nwithdrawals_pending:0\nlate_grants_undone:0\nquarantines:0\nrefills:0\nincarnation_changes:0\n\
             relay_connections:0\nrelay_connect_failures:0\nrelay_commands:0\nrelay_fences:0\n\
             relay_bytes_in:0\nrelay_bytes_out:0\n\
             errors_syntax:0\nerrors_auth:0\nerrors_limit:0\nerrors_protocol:0\nclients_closed_output_limit:0\n\
             rlock_usec_p50:40\nrlock_usec_p99:40\nrlock_usec_p999:40\n\
             primary0:address=127.0.0.1:7001,state=up,rtt_us=85,operations=12345,unknown=0,unsent=0,reconnects=1,queue=0\n\
             primary1:address=[::1]:7002,state=duplicate,rtt_us=0,operations=0,unknown=0,unsent=0,reconnects=0,queue=0\n"
        );
        assert_eq!(text(&mut fixture, "INFO redlock"), expected.replace('\n', "\r\n"));
    }

    #[test]
    fn info_sections_come_once_in_fixed_order() {
        let mut fixture = Fixture::new();
        assert_eq!(
            text(&mut fixture, "INFO Replication CLIENTS nope replication"),
            "# Clients\r\nconnected_clients:1\r\nmaxclients:9000\r\nblocked_clients:0\r\n\r\n\
             # Replication\r\nrole:master\r\nconnected_slaves:0\r\n"
        );
        assert_eq!(text(&mut fixture, "INFO nope"), "");
    }

    #[test]
    fn info_without_a_name_has_all_sections() {
        let mut fixture = Fixture::new();
        let all = text(&mut fixture, "INFO");
        let titles: Vec<&str> = all.lines().filter(|line| line.starts_with('#')).collect();
        assert_eq!(titles, ["# Server", "# Clients", "# Stats", "# Replication", "# Redlock"]);
        for name in ["all", "default", "EVERYTHING"] {
            assert_eq!(text(&mut fixture, &format!("INFO {name}")), all, "{name}");
        }
    }

    #[test]
    fn every_info_line_is_a_title_or_a_field() {
        for line in text(&mut Fixture::new(), "INFO").split_terminator("\r\n").filter(|line| !line.is_empty()) {
            assert!(
                line.starts_with("# ") || line.split_once(':').is_some_and(|(name, _)| !name.contains(' ')),
                "{line}"
            );
        }
    }
}

#[cfg(test)]
mod config_tests {
    use std::time::Duration;

    use super::*;
    use crate::local::tests_support::{Fixture, error};

    fn pairs(fixture: &mut Fixture, line: &str) -> Vec<(String, String)> {
        let text = |reply| match reply {
            Reply::Bulk(bytes) => String::from_utf8(bytes.to_vec()).expect("text"),
            other => panic!("{other:?}"),
        };
        match fixture.reply(line) {
            Reply::Map(pairs) => pairs.into_iter().map(|(name, value)| (text(name), text(value))).collect(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_parameters_that_tools_look_for_have_values() {
        let mut fixture = Fixture::new();
        fixture.limits.idle_timeout = Some(Duration::from_millis(1_500));
        let all = [
            ("save", ""),
            ("appendonly", "no"),
            ("databases", "1"),
            ("maxclients", "9000"),
            ("timeout", "2"),
            ("proto-max-bulk-len", "1048576"),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(pairs(&mut fixture, "CONFIG GET *"), all);
        assert_eq!(
            pairs(&mut fixture, "config get SAVE s* nope maxclients"),
            [("SAVE".to_owned(), String::new()), all[3].clone()]
        );
        assert!(pairs(&mut fixture, "CONFIG GET nope").is_empty());
        fixture.limits.idle_timeout = None;
        assert_eq!(pairs(&mut fixture, "CONFIG GET timeout"), [("timeout".to_owned(), "0".to_owned())]);
    }

    #[test]
    fn other_config_subcommands_are_unknown() {
        let mut fixture = Fixture::new();
        assert_eq!(fixture.reply("CONFIG GET"), error("ERR wrong number of arguments for 'config|get' command"));
        assert_eq!(fixture.reply("CONFIG SET save x"), error("ERR unknown subcommand 'SET'. Try CONFIG HELP."));
    }
}
