//! Collects from the proxies' logs how the standings of the members have changed.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt::Debug;

use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;

/// The previous standing, and the next.
pub(crate) type Transitions = BTreeSet<[String; 2]>;

thread_local! {
    static SEEN: RefCell<Transitions> = RefCell::default();
}

struct Collector;

impl<S: Subscriber> Layer<S> for Collector {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut transition = [String::new(), String::new()];
        event.record(&mut |field: &Field, value: &dyn Debug| {
            if let Some(index) = ["from", "to"].iter().position(|name| *name == field.name()) {
                transition[index] = format!("{value:?}").replace('"', "");
            }
        });
        SEEN.with_borrow_mut(|seen| seen.insert(transition));
    }
}

pub(crate) fn collector<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    Collector.with_filter(Targets::new().with_target("redlock_proxy::primary::standing", Level::DEBUG))
}

/// Returns those of this thread since the last call.
pub(crate) fn take() -> Transitions {
    SEEN.take()
}

/// Returns those in the manual's table.
pub(crate) fn documented() -> Transitions {
    let lines = include_str!("../../docs/design.md").lines().skip_while(|line| !line.starts_with("| standing |"));
    let rows =
        lines.skip(2).take_while(|line| !line.is_empty()).map(|row| row.split('|').map(str::trim).collect::<Vec<_>>());
    rows.flat_map(|cells| cells[3].split(", ").map(move |to| [cells[1], to].map(str::to_owned))).collect()
}
