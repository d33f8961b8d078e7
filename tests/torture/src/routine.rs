//! One failure at a time must harm no client.
//!
//! Each round of the [`plan`] has a [`deployment`] of its own, in which [`events`] follow each other as soon as
//! `primaries --wait` allows. Meanwhile each [`worker`] of the [`load`] competes for a lock, with raw [`commands`] or
//! through real [`programs`], beside [`crowds`], [`pipelines`] and [`scenes`]. Half go through the [`balancer`], and a few
//! [`bypass`] the proxies.
//! All write their replies to the [`journal`]. The [`verdicts`] rest on that alone, and [`findings`] reports them.

mod balancer;
mod bypass;
mod claim;
mod commands;
mod crowds;
mod deployment;
mod events;
mod findings;
mod journal;
mod load;
#[cfg(target_os = "linux")]
mod packet_loss;
mod periods;
mod pipelines;
mod plan;
mod probes;
mod programs;
mod scenes;
mod tap;
mod timing;
mod verdicts;
mod worker;

use std::sync::Arc;
use std::time::{Duration, Instant};

use support::Random;
use tokio::time::sleep;

use self::deployment::Deployment;
use self::findings::Findings;
use self::journal::{Entries, Journal};
use self::load::Load;
use self::plan::Round;
pub(crate) use self::plan::Selection;
use crate::report::Outcome;
use crate::run::RunOptions;

pub(crate) const TITLE: &str = "One failure at a time";
/// The load runs for this long before the first event and after the last.
const CALM: Duration = Duration::from_secs(2);

/// Returns the report, and the outcome.
pub(crate) async fn run(options: &RunOptions, span: Duration) -> (String, Outcome) {
    if options.events.is_none() {
        programs::build().await;
    }
    let mut left = span;
    let mut findings = Findings::default();
    for mut round in plan::rounds(options.seed).skip(options.first_round) {
        if let Some(selection) = &options.events {
            round.select(selection);
        }
        println!("{round}");
        let entries = play(options, &round, &mut left).await;
        findings.add(&round, &entries);
        if left.is_zero() || options.events.is_some() {
            break;
        }
    }
    findings.report()
}

/// Deducts its time under load from `left`, and ends early when that is used up.
async fn play(options: &RunOptions, round: &Round, left: &mut Duration) -> Entries {
    let mut random = Random::new(round.seed);
    let journal = Arc::new(Journal::new());
    journal.entries().timing.distance = round.distance;
    let mut deployment = Deployment::start(options, round, &journal).await;
    let load = Load::start(&deployment).await;
    let end = Instant::now() + *left;
    sleep(CALM).await;

    for &event in &round.events {
        let start = journal.now();
        // After a refusal, a further event would be a second failure.
        if let Err(refusal) = deployment.undergo(event, &mut random).await {
            journal.entries().refusals.push((start..journal.now(), refusal));
            break;
        }
        if Instant::now() >= end {
            break;
        }
        if random.percent(50) {
            random.pause(2_000).await;
        }
    }

    sleep(CALM).await;
    *left = end.saturating_duration_since(Instant::now());
    load.finish(&deployment).await;
    deployment.check_proxies();
    std::mem::take(&mut journal.entries())
}
