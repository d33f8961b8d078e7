//! Rivals for one adopted lock, some of which bypass the proxies: directly on the upstream, or through a proxy without the pattern.
//!
//! Only exclusion is judged, since a shadow promises such clients nothing else.

use std::sync::Arc;
use std::time::Duration;

use support::{Proxy, ProxyOptions, Random, Value};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::deployment::Deployment;
use super::journal::{Entries, Journal};
use super::periods::Period;
use super::plan::BRIEF_TTL;
use super::verdicts::{Harm, MAX_DELAY, Violation};
use crate::line::Line;

pub(super) const BYPASSED: &str = "bypassed:*";
const LOCK: &str = "bypassed:all";

const RELEASE: &str = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1]) or 0";
const HOLD_TIME: Duration = Duration::from_millis(50);

/// A time in which a client has relied on the lock.
pub(super) struct Reliance {
    is_bypassing: bool,
    during: Period,
}

pub(super) async fn start(deployment: &Deployment<'_>, clients: &mut JoinSet<()>) {
    // Without primaries it does not hear of the pattern, and so relays every command.
    let options = ProxyOptions::default().set("upstream", deployment.upstream.address());
    let lacking = Proxy::start(&deployment.run.proxy, options).await;

    let proxies = deployment.addresses();
    let bypasses = [deployment.upstream.address(), lacking.address()];
    let rivals = proxies.iter().take(2).map(|address| (address, false)).chain(bypasses.iter().map(|it| (it, true)));
    let lacking = Arc::new(lacking);
    for (number, (address, is_bypassing)) in rivals.enumerate() {
        let random = Random::stream(deployment.round.seed, u64::MAX - number as u64);
        let (line, journal, lacking) =
            (Line::new(number, address), Arc::clone(deployment.journal), Arc::clone(&lacking));
        clients.spawn(async move {
            compete(line, is_bypassing, random, &journal).await;
            drop(lacking);
        });
    }
}

async fn compete(mut line: Line, is_bypassing: bool, mut random: Random, journal: &Journal) {
    let ttl_ms = BRIEF_TTL.as_millis().to_string();
    for attempt in 0_u64.. {
        if journal.entries().is_stopping {
            return;
        }

        let value = format!("{}:{attempt}", line.proxy);
        let sent = journal.now();
        if call(&mut line, &["SET", LOCK, &value, "NX", "PX", &ttl_ms]).await == Some(Value::ok()) {
            let granted = journal.now();
            sleep(HOLD_TIME).await;
            let during = granted..journal.now().min(sent + BRIEF_TTL);
            journal.entries().reliances.extend((!during.is_empty()).then_some(Reliance { is_bypassing, during }));
            call(&mut line, &["EVAL", RELEASE, "1", LOCK, &value]).await;
        }
        random.pause(300).await;
    }
}

async fn call(line: &mut Line, command: &[&str]) -> Option<Value> {
    let reply = timeout(MAX_DELAY, line.call(command)).await.ok();
    if reply.is_none() {
        line.leave();
    }
    reply
}

/// Returns the first overlap of two holders.
pub(super) fn judge(entries: &Entries) -> Option<Violation> {
    let mut reliances: Vec<&Reliance> = entries.reliances.iter().collect();
    reliances.sort_by_key(|reliance| reliance.during.start);

    let [first, second] = reliances.array_windows().find(|[one, next]| next.during.start < one.during.end)?;
    let evidence = format!("{LOCK} was held during {:.3?} and {:.3?}", first.during, second.during);
    Some(Violation { harm: Harm::TwoHolders, at: second.during.start, evidence })
}

/// Returns how often the lock was held through the proxies, and past them.
pub(super) fn count(entries: &Entries) -> [usize; 2] {
    [false, true].map(|is_bypassing| entries.reliances.iter().filter(|it| it.is_bypassing == is_bypassing).count())
}
