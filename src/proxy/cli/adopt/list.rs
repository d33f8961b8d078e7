//! `redlock-proxy adopt list`: the locks that a proxy has relayed, and the settings that would adopt them.
//!
//! `ADOPTABLE` is `yes` for keys that look like locks, by their names or by how they are released and renewed. It is
//! `no` for keys that get unsupported code or data commands, and `unknown` for those that may be either, whose pattern
//! is commented out. The operator must check that each pattern matches only locks, and all of their names.

use std::io;

use redlock_net::files::quote;
use redlock_resp::Answer;

use super::entries;
use crate::cli::print;
use crate::cli::proxy::{Fields, duration, printable, table};
use crate::limits::MAX_LONG_TTL_MS;

pub(super) fn print_relayed(report: &Answer) -> io::Result<()> {
    let relayed = entries(report, "relayed")?;
    if relayed.is_empty() {
        print("This proxy has relayed no lock since it started.\n");
        return Ok(());
    }
    let lines: Vec<_> = relayed.iter().copied().map(line).collect();
    print(&table(["PATTERN", "COUNT", "LONGEST TTL", "DATABASES", "LIBRARY", "ADOPTABLE"], &lines));
    if Fields::of(report)?.number("incomplete") == Some(1) {
        print("The list is full: it lacks further patterns.\n");
    }
    if relayed.iter().any(|found| found.number("unseen") == Some(1)) {
        print(
            "An unseen script is one that the clients only call by its digest. Once its lock is adopted, one call gets\n\
             NOSCRIPT, after which most clients send the text. To see a verdict now, send SCRIPT LOAD through this proxy.\n",
        );
    }

    print_settings(&relayed);
    Ok(())
}

fn print_settings(relayed: &[Fields<'_>]) {
    let having = |wanted: &str| relayed.iter().filter(|found| verdict(**found).0 == wanted).collect::<Vec<_>>();
    let locks = having("yes");
    print("\n# Keep only the patterns that match locks and no data.\nadopt_pending:\n");
    for found in &locks {
        print(&format!("  - {}\n", quote(&found.text("pattern"))));
    }

    let doubtful = having("unknown");
    if !doubtful.is_empty() {
        print("  # Doubtful, for the reasons above.\n");
    }
    for found in doubtful {
        print(&format!("  # - {}\n", quote(&found.text("pattern"))));
    }
}

/// Returns the proxy's verdict and its reason, unless no configuration could cover the locks.
fn verdict(found: Fields<'_>) -> (String, String) {
    let pattern = found.text("pattern");
    if found.bytes("pattern").is_some_and(|bytes| *bytes != pattern)
        || pattern.contains("${")
        || pattern.trim() != pattern
    {
        ("unknown".into(), "replace the special characters by *".into())
    } else if found.number("ttl").is_some_and(|ttl_ms| ttl_ms > *MAX_LONG_TTL_MS.end()) {
        ("no".into(), "the ttl exceeds 31 days".into())
    } else {
        (found.text("adoptable"), found.text("reason"))
    }
}

fn line(found: Fields<'_>) -> [String; 6] {
    let number = |answer: &Answer| if let Answer::Integer(number) = answer { Some(number.to_string()) } else { None };
    let (verdict, reason) = verdict(found);
    [
        found.text("pattern"),
        found.number("count").unwrap_or(0).to_string(),
        found.number("ttl").map_or("-".to_owned(), duration),
        found.list("databases").iter().filter_map(number).collect::<Vec<_>>().join(","),
        found.bytes("library").map_or("-".to_owned(), |name| printable(name)),
        if reason.is_empty() { verdict } else { format!("{verdict}: {reason}") },
    ]
}
