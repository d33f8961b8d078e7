//! The CPU time of keeping a lock, with REXTEND and with SESSION.

use std::time::{Duration, Instant};

use support::resp::encode_command;
use support::{ByteClient, Value};

use super::Plan;
use super::primaries;
use crate::numbers::grouped;
use crate::results::{Section, markdown};
use crate::stand::Stand;

/// The locks of one connection, whose commands are pipelined.
const LOCKS: usize = 200;
/// Session locks with this ttl are renewed once a second.
const SESSION_TTL: &str = "3000";
/// Few enough for any build to reach, since the number of keys affects the cost.
const MAX_CONNECTIONS: usize = 40;

/// Extends locks at full speed, and then lets the proxy renew session locks at up to a quarter of that rate.
pub fn measure(stand: &Stand, plan: &Plan) -> Section {
    let span = (plan.span * u32::try_from(plan.rounds).expect("a few")).max(Duration::from_secs(2));
    let (mut client, locks) = stand.wait(take(stand, 0, &["60000"]));
    let extensions: Vec<u8> =
        locks.iter().flat_map(|[key, token]| encode_command(&["REXTEND", key, token, "60000"])).collect();
    let (rate, extended) = row(stand, "REXTEND", "rextend_extended", span, || {
        stand.wait(async {
            client.send_raw(&extensions).await;
            client.read_replies(LOCKS).await;
        });
    });

    let connections = (1..=MAX_CONNECTIONS).take_while(|count| ((count - 1) * LOCKS) as f64 <= rate / 4.0);
    let holders: Vec<_> =
        connections.map(|number| stand.wait(take(stand, number, &[SESSION_TTL, "SESSION"]))).collect();
    let (_, renewed) = row(stand, "SESSION", "session_renewals", span, || std::thread::sleep(span));
    assert_eq!(stand.wait(stand.proxy.counter("session_lost")), 0);
    drop(holders);
    Section {
        title: format!("CPU time of a renewal, {}", primaries(stand)),
        text: markdown(&["renewed by", "per second", "proxy, µs", "each primary, µs"], [extended, renewed]),
        ..Section::default()
    }
}

/// Returns a new connection, and the keys and tokens of the locks that it has taken with these arguments.
async fn take(stand: &Stand, number: usize, arguments: &[&str]) -> (ByteClient, Vec<[String; 2]>) {
    let mut client = stand.proxy.connect().await;
    let keys: Vec<String> = (0..LOCKS).map(|lock| format!("renewed:{number}:{lock}")).collect();
    let requests = keys.iter().flat_map(|key| encode_command(&[&["RLOCK", key], arguments].concat()));
    client.send_raw(requests.collect::<Vec<u8>>()).await;
    let replies = client.read_replies(LOCKS).await;
    let granted = keys.into_iter().zip(replies).filter(|(_, reply)| matches!(reply, Value::Array(_)));
    (client, granted.map(|(key, reply)| [key, reply.items()[0].text()]).collect())
}

/// Repeats `work` for `span`. Returns the rate of the proxy's `counter`, and the table's row.
fn row(stand: &Stand, name: &str, counter: &str, span: Duration, mut work: impl FnMut()) -> (f64, Vec<String>) {
    let read = || (stand.wait(stand.proxy.counter(counter)), stand.used());
    let (count_before, before) = read();
    let began = Instant::now();
    while began.elapsed() < span {
        work();
    }
    let (count_after, after) = read();
    let renewals = (count_after - count_before) as f64;
    let rate = renewals / began.elapsed().as_secs_f64();
    let each =
        |time: Duration, processes: usize| format!("{:.1}", time.as_secs_f64() * 1e6 / renewals / processes as f64);
    let proxy = each(after.proxy.saturating_sub(before.proxy), 1);
    (
        rate,
        vec![
            name.to_owned(),
            grouped(rate),
            proxy,
            each(after.primaries.saturating_sub(before.primaries), stand.fleet.len()),
        ],
    )
}
