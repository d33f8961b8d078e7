//! Thousands of clients that send mixed plain commands over a few shared upstream connections.

use std::io::{Read, Write};
use std::sync::mpsc::Receiver;
use std::time::Duration;

use super::Plan;
use super::trouble::{LONG_BYTES, LONG_VALUE, NoisyNeighbour, connect, is_stopped};
use crate::front::{Front, Route};
use crate::lines::Lines;
use crate::load::{Pace, run};
use crate::numbers::grouped;
use crate::relayed::{Command, Relayed};
use crate::results::{Section, markdown};
use crate::series::{Run, Series};
use crate::wire::put_command;

/// The number of benchmark clients, which is as many as a limit of 20,000 file descriptors allows.
const CLIENTS: usize = 9_000;

/// Benchmarks `CLIENTS` concurrent clients that share the proxy's upstream connections. The proxy must not have served
/// any client before, since its growth in memory and upstream connections is measured.
pub fn measure(front: &Front, plan: &Plan) -> Section {
    let connected = || {
        let count = front.wait(front.upstream.info("connected_clients"));
        count.and_then(|count| count.parse::<usize>().ok()).expect("INFO counts clients")
    };
    let (before, empty) = (connected(), front.sharing.footprint().resident_bytes);
    let mut lines = Lines::connect(vec![front.address(Route::Sharing); CLIENTS]);
    let measured = run(&mut Relayed::new(CLIENTS, Command::Mixed), &mut lines, &plan.load(Pace::Closed));
    let connections = connected().saturating_sub(before) as f64;
    let bytes = front.sharing.footprint().resident_bytes.saturating_sub(empty) as f64 / CLIENTS as f64;
    let failures = measured.failures as f64;
    let numbers = [CLIENTS as f64, measured.per_second, connections, failures, bytes];
    Section {
        title: "Clients that share connections to the upstream".into(),
        text: markdown(
            &["clients", "commands a second", "connections", "failures", "bytes for each client"],
            [numbers.map(grouped).to_vec()],
        ),
        failures: measured.first_failure.map_or_default(|first| format!("- **the first that failed**: {first}\n")),
        ..Section::default()
    }
}

/// Benchmarks how one client that reads its replies slowly affects a thousand others with which it shares upstream
/// connections.
pub fn beside_a_slow_reader(front: &Front, plan: &Plan) -> Section {
    const OTHERS: usize = 1_000;
    const ALONE: &str = "proxy, sharing";
    front.wait(front.upstream.command(&[&b"SET"[..], LONG_VALUE, &vec![b'x'; LONG_BYTES][..]]));
    let described = |by| Series::new("slow reader", by, OTHERS);
    let entrants = vec![
        (described(ALONE), None),
        (described("proxy, one reads slowly").against(ALONE, OTHERS), Some(front.address(Route::Sharing))),
        // The control: the server stalls while it builds the replies, whoever asks for them.
        (
            described("proxy, one reads slowly from the server").against(ALONE, OTHERS),
            Some(front.address(Route::Server)),
        ),
    ];
    let series = plan.take_turns(entrants, |slow_reader| {
        let (address, load) = (front.address(Route::Sharing), plan.load(Pace::Closed));
        let (mut lines, mut sets) = (Lines::connect(vec![address; OTHERS]), Relayed::new(OTHERS, Command::Set));
        let slow =
            slow_reader.clone().map(|address| NoisyNeighbour::start(move |stopped| read_slowly(&address, stopped)));
        let (measured, processor) = crate::stand::measure(&mut sets, &mut lines, &load, || front.used(Route::Sharing));
        slow.into_iter().for_each(NoisyNeighbour::stop);
        Run::new(&measured, &measured.latencies, processor)
    });
    Section::of("SET over shared connections, beside a slow reader".to_owned(), "none", series)
}

/// Acts as a slow client of `address`: requests 30 MB at once, and reads the replies at 100 kB per second
/// until `stopped` signals.
fn read_slowly(address: &str, stopped: &Receiver<()>) {
    let mut request = Vec::new();
    put_command(&mut request, &[b"GET", LONG_VALUE]);
    let mut client = connect(address);
    // Wait for the warm-up to end.
    std::thread::sleep(Duration::from_millis(600));
    client.write_all(&request.repeat(300)).expect("the proxy accepts the requests");
    while !is_stopped(stopped, Duration::from_millis(10)) {
        client.read_exact(&mut [0; 1_000]).expect("the proxy keeps the connection open");
    }
}
