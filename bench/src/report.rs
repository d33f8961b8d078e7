//! The Markdown report. A new measurement replaces the section with the same title, and leaves the others unchanged.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use crate::results::Section;

const HEAD: &str =
    "# Locks and the relay\n\nMedians of the rounds. Each part says when it was measured, and on what.\n";

/// Writes `section` into the Markdown report in `file`. It replaces the section with the same title, or is appended if
/// there is none.
pub fn update(file: &Path, section: &Section) {
    let page = match fs::read_to_string(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => HEAD.to_owned(),
        page => page.unwrap_or_else(|error| panic!("cannot read {}: {error}", file.display())),
    };
    fs::write(file, updated(page, section)).unwrap_or_else(|error| panic!("cannot write {}: {error}", file.display()));
}

fn updated(mut page: String, section: &Section) -> String {
    let begin = page.find(&format!("\n## {}\n", section.title)).unwrap_or(page.len());
    let end = page.match_indices("\n## ").map(|(at, _)| at).find(|at| *at > begin).unwrap_or(page.len());
    page.replace_range(begin..end, &format!("\n{section}"));
    page
}
