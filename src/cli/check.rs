//! `redlock-proxy check`: validates the configuration, and prints the effective settings and where each comes from.

use std::env;

use super::args::SettingsArgs;
use super::{Exit, log, print};
use crate::config::Effective;

/// Runs `redlock-proxy check`: prints the effective configuration as YAML to stdout, and any warnings and errors to
/// stderr.
pub(super) fn run(settings: SettingsArgs) -> Exit {
    match Effective::load(&settings.sources(env::vars_os())) {
        Ok(effective) => {
            for warning in &effective.warnings {
                log(format_args!("warning: {warning}"));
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
