//! The README and docs are checked against the product, and their commands are run.
//!
//! * `page` parses a Markdown file: headings, links, code blocks and their run directives.
//! * `shell` provides a shell in its own network namespace, and `transcript` compares its output with the page.
//! * `links` finds broken links and anchors, and `reference` checks that the manual's lists are complete.
//! * `upgrade` follows the previous release's manual.
//!
//! A `console` block is run as written, unless an HTML comment above it gives a directive:
//!
//! | directive | meaning |
//! |---|---|
//! | `<!-- run: goes on -->` | the block's last command keeps running in the background until the next background command interrupts it |
//! | `<!-- run: before, COMMAND -->` | needs no block: starts a hidden background command before the page is run |
//! | `<!-- run: then, COMMAND -->` | the same, but at this point of the page |
//! | `<!-- run: part of PATH -->` | the block is source code that must also appear in PATH, which `make interop` runs |
//! | `<!-- run: no, REASON -->` | the block is not run |

mod commands;
mod links;
mod page;
mod reference;
mod shell;
mod transcript;
mod upgrade;
