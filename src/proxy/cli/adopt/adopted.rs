//! The part of `redlock-proxy adopt list` that says whether a pattern can do without shadows.

use std::io;

use crate::cli::print;
use crate::cli::proxy::{Fields, duration};

pub(super) fn print_pattern(pattern: Fields<'_>) -> io::Result<()> {
    let has_shadows = pattern.number("shadows") == Some(1);
    let mode = if has_shadows { "with" } else { "without" };
    print(&format!("\n{} is adopted {mode} shadows.\n", pattern.text("pattern")));

    let count = pattern.number("count");
    print(&format!("  Its locks on the upstream now: {}\n", count.map_or("unknown".to_owned(), |it| it.to_string())));
    for lock in pattern.list("locks") {
        let lock = Fields::of(lock)?;
        print(&format!("    {}, in database {}\n", lock.text("key"), lock.number("database").unwrap_or(0)));
    }

    let met = match pattern.number("met") {
        Some(ago_ms) => format!("{} ago", duration(ago_ms)),
        None if pattern.is_null("met") => "not in the last week".to_owned(),
        None => "unknown, since no quorum has answered".to_owned(),
    };
    print(&format!("  A proxy last met one there: {met}\n"));

    print(match (count, has_shadows) {
        (None, _) => {
            "  The upstream could not be scanned. It must be reachable, and your user needs INFO, SCAN and scripts.\n"
        }
        (Some(0), true) if !pattern.is_null("met") => {
            "  `adopt_shadows: false` is safe only if the cause of that is gone: a program or a proxy that does not adopt the\n  \
             pattern, SETNX without an expiry, or a second database.\n"
        }
        (Some(0), true) => {
            "  `adopt_shadows: false` is safe if every program that uses them, also a rare one, now goes through a proxy.\n"
        }
        (Some(0), false) => "",
        (Some(_), true) => "  `adopt_shadows: false` is NOT safe yet.\n",
        (Some(_), false) => {
            "  These locks can have TWO HOLDERS. Move their programs to the proxies, or turn shadows on.\n"
        }
    });
    Ok(())
}
