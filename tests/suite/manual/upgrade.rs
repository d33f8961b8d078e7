//! The previous release's manual can be followed with this build, after the steps of docs/upgrading.md.

use std::env;
use std::path::PathBuf;

use super::commands::{fresh_copy, run_page};
use super::page::{Page, ROOT};

/// The previous release's files. `make upgrade` sets it. If it is unset, the current files are used instead.
const SOURCE: &str = "REDLOCK_FORMER_SOURCE";

/// Each upgrade step that the manual's own commands need, as a text and its replacement. Empty them after a release.
const STEPS: &[(&str, &str)] = &[("host-3:4711\n1) \"host-3:4711:1b4f", "host-3:4711 TAKEOVER\n1) \"host-3:4711:1b4f")];

fn follow(pages: &[&str]) {
    let root = env::var_os(SOURCE).map_or_else(|| ROOT.into(), PathBuf::from);
    for name in pages {
        let mut page = Page::read_in(&root, &format!("docs/{name}.md"));
        page.text = STEPS.iter().fold(page.text, |text, (old, new)| text.replace(old, new));
        let wrong = run_page(&page, fresh_copy(&root).path());
        assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
    }
}

#[test]
fn the_previous_pages_for_programs_can_be_followed() {
    follow(&["commands", "run", "clients", "recipes", "relaying", "adopting"]);
}

#[test]
fn the_previous_pages_for_operators_can_be_followed() {
    follow(&["configuration", "deploying", "monitoring", "troubleshooting", "operating"]);
}
