//! A hundred clients that ask together for a lock that all of them can hold.

use std::time::Instant;

use futures_util::future::join_all;
use support::{ByteClient, Sites, unique_key};

use super::{PROXIES, Row, connect, take};
use crate::numbers::median;

const CLIENTS: usize = 100;
const ROUNDS: usize = 7;

pub(super) async fn rows(sites: &Sites) -> Vec<Row> {
    let mut rows = Vec::new();
    for (proxies, through) in [(PROXIES, "all proxies"), (1, "one proxy")] {
        let mut clients = join_all((0..CLIENTS).map(|number| connect(sites, number % proxies))).await;
        for kind in ["SHARED", "PERMITS 250"] {
            let (mut plain, mut waiting, mut refused) = (Vec::new(), Vec::new(), 0);
            for _ in 0..ROUNDS {
                plain.push(ask(&mut clients, kind).await.0);
                let (ms, granted) = ask(&mut clients, &format!("{kind} WAIT 1000")).await;
                waiting.push(ms);
                refused += CLIENTS - granted;
            }

            let (plain, waiting) = (median(plain), median(waiting));
            rows.push([
                format!("{CLIENTS} times `{kind} WAIT` at 20 ms, through {through}"),
                format!("{waiting:.0} ms, {:.2} of the time without WAIT; {refused} refused", waiting / plain),
            ]);
        }
    }
    rows
}

/// Returns the milliseconds until the last reply, and the number of grants.
async fn ask(clients: &mut [ByteClient], options: &str) -> (f64, usize) {
    let key = unique_key("crowd");
    let request = async |(number, client)| take(client, &format!("RLOCK {key} 10000 OWNER {number} {options}")).await;

    let began = Instant::now();
    let granted = join_all(clients.iter_mut().enumerate().map(&request)).await.into_iter().flatten().count();
    (began.elapsed().as_secs_f64() * 1e3, granted)
}
