//! `redlock-proxy inspect`: tells a person or a script whether a lock is held, and when its job last succeeded.

use std::process::ExitCode;

use clap::Args;

use super::client::{Failure, LockClient, current};
use super::last::Last;
use super::options::SourceArgs;
use super::steps::Step;
use super::{done, holder};
use crate::cli::args::shown_time;
use crate::cli::print;
use crate::cli::proxy::{Status, printable};
use crate::limits::RUN_STEP_TIMEOUT;

const AFTER_HELP: &str = "\
Exit status: 0 when the lock is free, 75 when it is held, 69 when no proxy answers or the primaries do not show which, 64 \
when the options are invalid.

Example:
  redlock-proxy inspect deploy || exit    # ends a script during a freeze";

const YOUNG: &str = "the set is new, or may have lost data; see `redlock-proxy primaries`, and end that state with \
`redlock-proxy primaries begin --now`";

const HELD_STATUS: u8 = 75;

/// The arguments of `redlock-proxy inspect`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub struct InspectArgs {
    /// The lock's name
    #[arg(value_name = "KEY")]
    key: String,
    #[command(flatten)]
    source: SourceArgs,
}

/// Runs `redlock-proxy inspect`.
pub(in crate::cli) fn inspect(InspectArgs { key, source }: &InspectArgs) -> ExitCode {
    Step::new("inspect", key, source, false, HELD_STATUS).run(async |client| {
        let held = holder::read(client, key).await?;
        let is_unknown = held.is_none() && is_young(client).await;
        let state = |reply| format!("held by {}", holder::describe(reply).unwrap_or_else(|| "a client".to_owned()));
        if !is_unknown {
            print_line(&held.as_ref().map_or("free".to_owned(), state));
        }

        if let Some((at, label)) = Last::read(client, key).await?.and_then(|last| last.success) {
            print_line(&format!("last success: {}, by {label}", shown_time(at)));
        }
        if let Some(record) = holder::read(client, &done::name(key)).await?.filter(done::is_record) {
            print_line(&done::skipped(key, holder::describe(&record)));
        }

        if is_unknown {
            return Err(Failure::Unavailable(format!("cannot tell whether a long lock is held: {YOUNG}")));
        }
        // The output has said it.
        if held.is_some() { Err(Failure::Refused(String::new())) } else { Ok(String::new()) }
    })
}

async fn is_young(client: &mut LockClient) -> bool {
    let (proxy, connection) = current(client);
    connection.ask(proxy, &["INFO", "redlock"], RUN_STEP_TIMEOUT).await.is_ok_and(|info| Status::of(&info).is_young)
}

fn print_line(line: &str) {
    print(&format!("{}\n", printable(line.as_bytes())));
}
