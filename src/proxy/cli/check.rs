//! `redlock-proxy check`: validates the configuration, and prints the effective settings and where each comes from.

use std::env;

use super::args::SettingsArgs;
use super::{Exit, log, print};
use crate::config::{Effective, Quarantine};

/// Runs `redlock-proxy check`: prints the effective configuration as YAML to stdout, and any warnings and errors to
/// stderr.
pub(super) fn run(settings: SettingsArgs) -> Exit {
    match Effective::load(&settings.sources(env::vars_os())) {
        Ok(effective) => {
            for warning in &effective.warnings {
                log(format_args!("warning: {warning}"));
            }
            // A running proxy warns only if its servers give cause. This command does not connect to them.
            if effective.config.quarantine == Quarantine::Off {
                log("warning: quarantine is off: a restart can give a lock two holders unless every primary has \
                     appendonly yes and appendfsync always; `redlock-proxy primaries` checks that");
            }
            print(&effective.to_yaml());
            Exit::Done
        }
        Err(problems) => {
            log(problems);
            Exit::Configuration
        }
    }
}
