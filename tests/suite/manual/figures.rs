//! Compares each figure of the README and docs/benchmarks.md with its own cell of bench/REPORT.md.
//!
//! The files in `figures/` list a page's passages with figures, in the page's order:
//!
//! | line | meaning |
//! |---|---|
//! | `@name Heading` | names a section of the report |
//! | `@name Heading > Caption` | names only its table after the paragraph that begins so |
//! | `takes {name; proxy; 64; p50, µs} µs` | a passage, with a cell: its section, its row's first cells, and its column |
//! | `takes {… > form} µs` | the same with a part of the cell: see [`in_form`] |
//!
//! After a new report, `REDLOCK_WRITE_DOCS=1 cargo test --test suite manual::figures` rewrites the figures. It cannot
//! tell whether the words around them, such as "faster", are still true.

use std::collections::HashMap;
use std::fs;
use std::path::Path;

use super::page::{Page, ROOT};

const PAGES: [(&str, &str); 2] =
    [("README.md", include_str!("figures/readme.txt")), ("docs/benchmarks.md", include_str!("figures/benchmarks.txt"))];

#[test]
fn figures_are_those_of_the_newest_report() {
    let report = Page::read("bench/REPORT.md").text;
    for (path, passages) in PAGES {
        let page = Page::read(path).text;
        let expected = refreshed(&page, passages, &report).unwrap_or_else(|error| panic!("{path}: {error}"));
        if std::env::var_os("REDLOCK_WRITE_DOCS").is_some() {
            fs::write(Path::new(ROOT).join(path), expected).expect("it can be written");
            continue;
        }

        for (line, expected) in page.lines().zip(expected.lines()) {
            assert_eq!(
                line, expected,
                "{path}: REDLOCK_WRITE_DOCS=1 cargo test --test suite manual::figures writes it"
            );
        }
    }
}

/// Returns `page` with the report's figures in its passages.
fn refreshed(page: &str, passages: &str, report: &str) -> Result<String, String> {
    let headings = passages.lines().filter_map(|line| line.strip_prefix('@')?.split_once(' ')).collect();
    let report = Report { text: report, headings };
    let mut output = String::new();
    let mut rest = page;

    for passage in passages.lines().filter(|line| !line.is_empty() && !line.starts_with('@')) {
        let missing = || format!("this passage is missing, or out of order: {passage}");
        let mut parts = passage.split(['{', '}']);

        let (skipped, opening) = take_through(&mut rest, parts.next().unwrap_or_default()).ok_or_else(missing)?;
        refuse_figures(skipped)?;
        output.extend([skipped, opening]);

        while let (Some(reference), Some(words)) = (parts.next(), parts.next()) {
            let (previous, words) = take_through(&mut rest, words).ok_or_else(missing)?;
            // Otherwise a reworded passage would swallow the text up to the next match.
            if !is_figure(previous) {
                return Err(missing());
            }
            output.extend([report.figure(reference)?.as_str(), words]);
        }
    }

    refuse_figures(rest)?;
    Ok(output + rest)
}

/// Advances `text` past `words`, however they are wrapped. Returns the text before them, and the words as written.
fn take_through<'a>(text: &mut &'a str, words: &str) -> Option<(&'a str, &'a str)> {
    let (before, rest) = text.split_at(text.replace('\n', " ").find(words)?);
    let (words, rest) = rest.split_at(words.len());
    *text = rest;
    Some((before, words))
}

fn is_figure(text: &str) -> bool {
    let is_number = |word: &str| word.chars().all(|c| c.is_ascii_digit() || ".,;[]()∞".contains(c));
    text.split(' ').all(|word| is_number(word) || ["over", "to", "s"].contains(&word))
}

/// Fails if text outside the passages has a ratio, or a cell of figures.
fn refuse_figures(text: &str) -> Result<(), String> {
    let is_ratio = |word: &str| {
        let word = word.trim_matches(|c: char| c.is_ascii_punctuation());
        word.parse::<f64>().is_ok() && word.split_once('.').is_some_and(|(_, decimals)| decimals.len() == 2)
    };

    // A version such as "Rust 1.88" is no ratio.
    let text = text.replace("Rust ", "Rust");
    for line in text.lines() {
        let has_figures = line.starts_with('|') && cells(line).iter().any(|cell| !cell.is_empty() && is_figure(cell));
        if has_figures || line.split(' ').any(is_ratio) {
            return Err(format!("add this passage to tests/suite/manual/figures: {line}"));
        }
    }
    Ok(())
}

fn cells(row: &str) -> Vec<&str> {
    row.trim_matches('|').split('|').map(str::trim).collect()
}

struct Report<'a> {
    text: &'a str,
    /// The sections' headings, by their names in the passages.
    headings: HashMap<&'a str, &'a str>,
}

impl Report<'_> {
    fn figure(&self, reference: &str) -> Result<String, String> {
        let (address, form) = reference.split_once(" > ").unwrap_or((reference, "whole"));
        let cell = self.cell(address).ok_or_else(|| format!("the report has no single cell at `{address}`"))?;
        in_form(cell, form).ok_or_else(|| format!("`{cell}` does not fit `{reference}`"))
    }

    fn cell(&self, address: &str) -> Option<&str> {
        let address: Vec<&str> = address.split("; ").collect();
        let [name, first_cells @ .., column] = address.as_slice() else { return None };
        let heading = *self.headings.get(name)?;
        let (heading, caption) = heading.split_once(" > ").unwrap_or((heading, ""));
        let sections = self.text.split("\n## ").filter(|section| section.lines().next() == Some(heading));
        let paragraphs: Vec<&str> = sections.flat_map(|section| section.split("\n\n")).collect();
        let tables = paragraphs.windows(2).filter(|pair| pair[0].starts_with(caption)).map(|pair| pair[1]);

        let mut found = Vec::new();
        for table in tables {
            let mut rows = table.lines().map(cells);
            let header = rows.next().unwrap_or_default();
            if let Some(index) = header.iter().position(|title| title == column) {
                found.extend(rows.filter(|row| row.starts_with(first_cells)).map(|row| row[index]));
            }
        }
        (found.len() == 1).then(|| found[0])
    }
}

/// Returns the `whole` cell, its `first`, `second` or `third` number, or the first in `percent`, `tenths`, or `rounded`
/// to two digits.
fn in_form(cell: &str, form: &str) -> Option<String> {
    // `22 328` is one number.
    let parts = cell.split(|c: char| !c.is_ascii_digit() && c != ' ' && c != '.');
    let numbers: Vec<&str> = parts.map(str::trim).filter(|part| !part.is_empty()).collect();
    let nth = |index: usize| numbers.get(index).copied().map(str::to_owned);
    let value: f64 = nth(0)?.replace(' ', "").parse().ok()?;

    match form {
        "whole" => Some(cell.to_owned()),
        "first" => nth(0),
        // A lower bound must not pass for a measurement.
        "second" if !cell.contains("over") => nth(1),
        "third" => nth(2),
        "percent" => Some(format!("{:.0}", value * 100.0)),
        "tenths" => Some(format!("{value:.1}")),
        "rounded" => {
            let rounded: f64 = format!("{value:.1e}").parse().ok()?;
            let mut digits = rounded.to_string();
            if rounded >= 1000.0 {
                digits.insert(digits.len() - 3, ',');
            }
            Some(digits)
        }
        _ => None,
    }
}

const REPORT: &str = "\n## Rates\n\n| by | clients | ratio |\n| a | 1 | 0.78 [0.64, 0.93] |\n| a | 64 | 0.95 |\n";
const PASSAGES: &str = "@rates Rates\nOne gets {rates; a; 1; ratio > first} of it";

#[test]
fn a_figure_from_elsewhere_in_the_report_is_corrected() {
    for figure in ["0.78", "0.64", "0.95"] {
        let page = format!("One\ngets {figure} of it.");
        assert_eq!(refreshed(&page, PASSAGES, REPORT).as_deref(), Ok("One\ngets 0.78 of it."));
    }
}

#[test]
fn a_figure_without_a_cell_of_its_own_is_refused() {
    for (page, passages, error) in [
        ("One gets 0.78 of it, and two 0.95.", PASSAGES, "add this passage"),
        ("| two | 12 |\nOne gets 0.78 of it.", PASSAGES, "add this passage"),
        ("One gets 0.78 of that, or most of it.", PASSAGES, "is missing"),
        ("One gets 0.78 of it.", &PASSAGES.replace("; 1;", ";"), "no single cell"),
        ("One gets 0.78 of it.", &PASSAGES.replace("; 1;", "; 6;"), "no single cell"),
    ] {
        let found = refreshed(page, passages, REPORT).expect_err(page);
        assert!(found.contains(error), "{page}: {found}");
    }
}
