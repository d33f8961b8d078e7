mod config;

use redlock_core::lock::Moment;

use super::*;
use crate::local::tests_support::Fixture;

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
         young_seconds:0\n\
         primaries:2\nprimaries_up:1\nprimaries_voting:1\nquorum:2\nupstream:none\n\
         connected_clients:1\nwaiting_clients:2\n\
         total_connections_received:0\nrejected_connections:0\naccept_errors:0\ntls_failures:0\n\
         descriptor_limit:10032\n\
         rlock_granted:3\nrlock_taken_over:0\nrlock_shared:0\nrlock_permits:0\nrlock_refused:0\nrlock_noquorum:0\nrlock_too_late:0\n\
         rlock_ttl_too_short:0\n\
         rlock_split_retries:0\nrlock_abandoned:0\n\
         runlock_released:0\nrunlock_not_held:0\nrunlock_noquorum:0\nlocks_broken:0\n\
         rextend_extended:0\nrextend_lost:0\nrextend_noquorum:0\nrextend_records_restored:0\nminority_decisions:0\n\
         rmlock_granted:0\nrmlock_refused:0\nrmlock_noquorum:0\n\
         adopted_commands:0\nadopted_noquorum:0\nadopted_refused:0\nadopted_overwritten:0\nadopted_writes_failed:0\n\
         adopted_renewals_undecided:0\nadopted_upstream_commands:0\nunadopted_locks:0\n\
         upstream_cluster_mode:0\n\
         wait_granted:0\nwait_expired:0\nwait_abandoned:0\nlines:0\nwaiters:2\nwaiters_peak:5\n\
         busy_waiting:0\nbusy_refused:0\n\
         notices_sent:0\nnotices_received:0\n\
         session_locks:0\nsession_renewals:0\nsession_renewal_failures:0\nsession_renewals_late:0\nsession_lost:0\nsession_released_on_close:0\n\
         fences_issued:0\nfences_second_round:0\n\
         withdrawals_sent:0\nwithdrawals_pending:0\nlate_grants_undone:0\nquarantines:0\nrefills:0\nincarnation_changes:0\n\
         sentinel_errors:0\nrelay_connections:0\nrelay_connect_failures:0\nrelay_commands:0\nrelay_fences:0\n\
         relay_bytes_in:0\nrelay_bytes_out:0\n\
         errors_syntax:0\nerrors_auth:0\nerrors_limit:0\nerrors_protocol:0\nclients_closed_output_limit:0\nlog_lines_dropped:0\n\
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
        assert!(line.starts_with("# ") || line.split_once(':').is_some_and(|(name, _)| !name.contains(' ')), "{line}");
    }
}
