//! Formats results as tables.

use std::fmt;
use std::fmt::Write;

use crate::numbers::grouped;
use crate::series::{Processor, Run, Series};

/// One section of the Markdown benchmark report, with the results of one benchmark case.
#[derive(Debug, Clone, Default)]
pub struct Section {
    /// The heading of this section of the benchmark report.
    pub title: String,
    /// The Markdown body of this section of the benchmark report, usually a table.
    pub text: String,
    /// A Markdown list of the operations that failed during the benchmark; empty if none did.
    pub failures: String,
    /// The measurements of each of the configurations that the benchmark compares.
    pub series: Vec<Series>,
}

impl Section {
    /// Creates a report section with a table of `series`. `base` is the baseline's name in the headings of the ratio
    /// columns, as in `rate/floor`.
    pub fn of(title: String, base: &str, series: Vec<Series>) -> Self {
        let text = table(&series, base);
        Self { text, ..Self::titled(title, series) }
    }

    /// Appends a "not measured" note to this report section for each of the `reasons`.
    #[must_use]
    pub fn without(mut self, reasons: &[String]) -> Self {
        for reason in reasons {
            // Writing to a string cannot fail.
            let _ = writeln!(self.text, "\n- not measured: {reason}");
        }
        self
    }

    /// Creates a report section with an empty `text`, for a caller that formats its own table of `series`.
    pub fn titled(title: String, series: Vec<Series>) -> Self {
        Self { title, failures: failures(&series), series, ..Self::default() }
    }
}

/// Formats the report section as Markdown.
impl fmt::Display for Section {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { title, text, failures, .. } = self;
        write!(f, "## {title}\n\n{text}")?;
        if failures.is_empty() { Ok(()) } else { write!(f, "\n{failures}") }
    }
}

/// Returns a Markdown list item for each benchmark result in which operations failed, or an empty string if none did.
fn failures(all: &[Series]) -> String {
    let mut text = String::new();
    for series in all {
        let failed: u64 = series.runs.iter().map(|run| run.failures).sum();
        if failed > 0 {
            let first = series.runs.iter().find_map(|run| run.first_failure.as_deref()).unwrap_or("not shown");
            // Writing to a string cannot fail.
            let _ = writeln!(text, "- **{failed} operations failed** in {series}; the first: {first}");
        }
    }
    text
}

/// Formats a Markdown table with one text column followed by numeric columns.
pub fn markdown(headings: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut text = format!("| {} |\n|---|{}\n", headings.join(" | "), "---:|".repeat(headings.len() - 1));
    for cells in rows {
        assert_eq!(cells.len(), headings.len(), "a cell for each column");
        // Writing to a string cannot fail.
        let _ = writeln!(text, "| {} |", cells.join(" | "));
    }
    text
}

/// Formats benchmark results as a Markdown table with one row per series. `base` is the baseline's name in the headings
/// of the ratio columns.
fn table(all: &[Series], base: &str) -> String {
    let has_fairness = all.iter().any(|series| series.unfairness().is_some());
    let [rate_to, p50_to, p99_to] = ["rate", "p50", "p99"].map(|figure| format!("{figure}/{base}"));
    let mut headings = vec![
        "by",
        "connections",
        "a second",
        "lowest to highest",
        &rate_to,
        "p50, µs",
        &p50_to,
        "p99, µs",
        &p99_to,
        "p99.9, µs",
        "client, µs",
        "proxy, µs",
        "primaries, µs",
    ];
    headings.extend(has_fairness.then_some("most/least grants"));
    markdown(
        &headings,
        all.iter().map(|series| {
            let mut cells = cells(series, all);
            cells.extend(has_fairness.then(|| series.unfairness().map_or_default(|spread| spread.to_string())));
            cells
        }),
    )
}

fn cells(series: &Series, all: &[Series]) -> Vec<String> {
    let base = series.base(all);
    let ratio = |figure: fn(&Run) -> f64| base.map_or_else(String::new, |base| series.ratios(base, figure).to_string());
    let middle = |figure: fn(&Run) -> f64| grouped(series.spread(figure).median);
    let processor = |used: fn(&Processor) -> f64| format!("{:.1}", series.spread(|run| used(&run.processor)).median);
    let rate = series.spread(|run| run.per_second);
    vec![
        series.by.clone(),
        series.connections.map_or_else(|| series.clients.to_string(), |connections| connections.to_string()),
        grouped(rate.median),
        format!("{} to {}", grouped(rate.lowest), grouped(rate.highest)),
        ratio(|run| run.per_second),
        middle(|run| run.p50_us),
        ratio(|run| run.p50_us),
        middle(|run| run.p99_us),
        ratio(|run| run.p99_us),
        middle(|run| run.p999_us),
        processor(|used| used.client_us),
        processor(|used| used.proxy_us),
        processor(|used| used.primaries_us),
    ]
}

#[cfg(test)]
mod tests;
