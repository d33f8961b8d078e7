//! Checks that the manual's lists of keys, fields, commands and NOQUORUM reasons are complete.
//!
//! `REDLOCK_WRITE_DOCS=1 cargo test --test suite manual::reference` rewrites the generated tables.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use redlock_core::members::Distrust;
use redlock_locks::primary::{EvictionPolicy, NoVoteReason, QuarantineReason};
use redlock_proxy::config::KEYS;
use support::{Kind, Value};

use super::page::{Page, ROOT};
use crate::common::Rig;

/// Returns whether the page contains `word` in backticks.
fn names(page: &Page, word: &str) -> bool {
    page.text.contains(&format!("`{word}`"))
}

/// The keys in the first table of docs/configuration.md.
const COMMON_KEYS: &[&str] = &[
    "listen",
    "primaries",
    "cluster",
    "upstream",
    "adopt",
    "adopt_pending",
    "set_name",
    "key_prefix",
    "max_ttl_ms",
    "max_wait_ms",
    "node_timeout_ms",
    "trust_disk",
    "worker_threads",
    "users",
    "auth.password",
    "auth.password_file",
    "limits.connections",
    "admin.listen",
    "metrics.lock_patterns",
    "log.level",
    "log.format",
    "log.history",
];

/// The keys in its last table, whose other values are unsafe.
const RISKY_KEYS: &[&str] =
    &["adopt_shadows", "quarantine", "evictions", "new_set", "auth.allow_anonymous", "session.release_on_close"];

/// The keys that only config/redlock-proxy.yaml describes. All remaining keys are listed as rarely needed.
const TUNING_KEYS: &[&str] = &[
    "tcp.keepalive_idle_ms",
    "tcp.keepalive_interval_ms",
    "tcp.keepalive_probes",
    "tcp.user_timeout_ms",
    "limits.request_bytes",
    "limits.request_elements",
    "limits.relayed_bulk_bytes",
    "limits.pipeline_depth",
    "limits.buffer_bytes",
    "limits.output_buffer_bytes",
    "limits.unread_bytes",
    "limits.unread_bytes_per_connection",
    "limits.unauthenticated_elements",
    "limits.unauthenticated_bulk_bytes",
    "limits.reply_nesting",
    "limits.operations_per_primary",
];

fn is_common(path: &str) -> bool {
    COMMON_KEYS.contains(&path)
}

fn is_rare(path: &str) -> bool {
    !is_common(path) && !is_risky(path) && !TUNING_KEYS.contains(&path)
}

fn is_risky(path: &str) -> bool {
    RISKY_KEYS.contains(&path)
}

/// Generates a table of the configuration keys that `is_listed` accepts, from their definitions in the source (`KEYS`).
/// `title` heads the first column, and tells the page's tables apart.
fn keys(title: &str, is_listed: impl Fn(&str) -> bool) -> String {
    let mut table = format!("| {title} | default | values | description |\n|---|---|---|---|\n");
    let cell = |text: &str| text.replace('|', "\\|");
    for key in KEYS.iter().filter(|key| is_listed(key.path)) {
        let default = key.default().map_or("required".to_owned(), |default| format!("`{default}`"));
        // These units are in the key's name.
        let range = key.range();
        let range = range.trim_start_matches("milliseconds, ").trim_start_matches("bytes, ");
        let _ = writeln!(table, "| `{}` | {default} | {} | {} |", key.path, cell(range), cell(key.doc));
    }
    table
}

/// Asserts that the page at `path` contains `table`, which is located by its header row. If `REDLOCK_WRITE_DOCS` is
/// set, overwrites the page's table instead.
fn expect_table(path: &str, table: &str) {
    let page = Page::read(path);
    let head = table.lines().next().expect("a table has a header row");
    let start = page.text.find(head).expect("the table exists");
    let length = page.text[start..].find("\n\n").map_or(page.text.len() - start, |end| end + 1);
    if std::env::var_os("REDLOCK_WRITE_DOCS").is_some() {
        let text = [&page.text[..start], table, &page.text[start + length..]].concat();
        fs::write(Path::new(ROOT).join(path), text).expect("it can be written");
        return;
    }
    let is_current = page.text[start..start + length] == *table;
    assert!(
        is_current,
        "{path}: REDLOCK_WRITE_DOCS=1 cargo test --test suite manual::reference writes it; it should be\n{table}"
    );
}

#[test]
fn table_of_keys_matches_the_code() {
    for path in COMMON_KEYS.iter().chain(RISKY_KEYS).chain(TUNING_KEYS) {
        assert!(KEYS.iter().any(|key| key.path == *path), "{path} is not a key");
    }

    let page = "docs/configuration.md";
    expect_table(page, &keys("key", is_common));
    expect_table(page, &keys("rare key", is_rare));
    expect_table(page, &keys("risky key", is_risky));
}

/// Returns the first sentence of a module's documentation.
fn summary(text: &str) -> String {
    let lines = text.lines().map_while(|line| line.strip_prefix("//!")).map(str::trim);
    let paragraph = lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join(" ");
    paragraph.split_once(". ").map_or(paragraph.as_str(), |(first, _)| first).trim_end_matches('.').replace('|', "\\|")
}

#[test]
fn table_of_tests_matches_the_suite() {
    let suite = Path::new(ROOT).join("tests/suite");
    let main = fs::read_to_string(suite.join("main.rs")).expect("it exists");
    let modules = main.lines().filter_map(|line| line.strip_prefix("mod ")?.strip_suffix(';'));
    let mut table = "| module | shows |\n|---|---|\n".to_owned();
    for module in modules.filter(|module| *module != "common") {
        let file = format!("{module}.rs");
        let text = fs::read_to_string(suite.join(&file)).expect("UTF-8");
        let _ = writeln!(table, "| [{module}](suite/{file}) | {} |", summary(&text));
    }
    expect_table("tests/README.md", &table);
}

#[tokio::test]
async fn every_field_and_command_is_on_the_page() {
    let page = Page::read("docs/commands.md");
    let proxy = &Rig::shared(Kind::any(), 3).await.proxy;
    let info = proxy.command(&["INFO", "redlock"]).await.text();
    let fields = info.lines().filter_map(|line| line.split_once(':')).map(|(name, _)| name);
    // Each primary has a numbered field, such as `primary0`.
    let is_known = |name: &str| name.starts_with("primary") && name.ends_with(char::is_numeric) || names(&page, name);
    let missing: Vec<&str> = fields.filter(|name| !is_known(name)).collect();
    assert!(missing.is_empty(), "{missing:?}");

    let Value::Array(commands) = proxy.command(&["COMMAND", "LIST"]).await else { panic!("no list") };
    let commands: Vec<String> = commands.iter().map(|name| name.text().to_uppercase()).collect();
    assert!(commands.len() > 10, "{commands:?}");
    let missing: Vec<&String> =
        commands.iter().filter(|name| !page.text.contains(name.split('|').next().unwrap_or(name))).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

/// Returns the `NoVoteReason` that follows `reason`, or `None` after the last, so that a test can enumerate them all.
/// The exhaustive match fails to compile when a variant is added.
fn next_reason(reason: &NoVoteReason) -> Option<NoVoteReason> {
    let (long, policy) = (Duration::from_millis(100), EvictionPolicy::named(b"volatile-lru"));
    Some(match reason {
        NoVoteReason::TimedOut(_) => NoVoteReason::ConnectionRefused,
        NoVoteReason::ConnectionRefused => NoVoteReason::NotConnected,
        NoVoteReason::NotConnected => NoVoteReason::ConnectionLost,
        NoVoteReason::ConnectionLost => NoVoteReason::Replica,
        NoVoteReason::Replica => NoVoteReason::Sentinel,
        NoVoteReason::Sentinel => NoVoteReason::ClusterNode,
        NoVoteReason::ClusterNode => NoVoteReason::ClusterDown,
        NoVoteReason::ClusterDown => NoVoteReason::Migrating,
        NoVoteReason::Migrating => NoVoteReason::Evicting(policy),
        NoVoteReason::Evicting(_) => NoVoteReason::Unconfirmed,
        NoVoteReason::Unconfirmed => NoVoteReason::DuplicateOf(Arc::from("ADDRESS")),
        NoVoteReason::DuplicateOf(_) => NoVoteReason::OfAnotherSet(Arc::from("NAME/N")),
        NoVoteReason::OfAnotherSet(_) => NoVoteReason::NoMember(Arc::from("MEMBERS")),
        NoVoteReason::NoMember(_) => NoVoteReason::MembersUnknown,
        NoVoteReason::MembersUnknown => NoVoteReason::MembersChanged,
        NoVoteReason::MembersChanged => NoVoteReason::Replaced,
        NoVoteReason::Replaced => NoVoteReason::Superseded,
        NoVoteReason::Superseded => NoVoteReason::Unbegun(Arc::from("ADDRESS")),
        NoVoteReason::Unbegun(_) => NoVoteReason::Unmarked,
        NoVoteReason::Unmarked => NoVoteReason::Unwitnessed,
        NoVoteReason::Unwitnessed => NoVoteReason::Disputed(Arc::from("MEMBERS / MEMBERS")),
        NoVoteReason::Disputed(_) => NoVoteReason::Quarantined(QuarantineReason::Restarted, long),
        NoVoteReason::Quarantined(reason, _) => match next_quarantine_reason(*reason, policy) {
            Some(next) => NoVoteReason::Quarantined(next, long),
            None => NoVoteReason::InGrace(QuarantineReason::Restarted, long),
        },
        NoVoteReason::InGrace(..) => NoVoteReason::Young(1_000 * long),
        NoVoteReason::Young(_) => NoVoteReason::OutOfMemory,
        NoVoteReason::OutOfMemory => NoVoteReason::ReadOnly,
        NoVoteReason::ReadOnly => NoVoteReason::Loading,
        NoVoteReason::Loading => NoVoteReason::Busy,
        NoVoteReason::Busy => NoVoteReason::TooManyClients,
        NoVoteReason::TooManyClients => NoVoteReason::AuthenticationFailed,
        NoVoteReason::AuthenticationFailed => NoVoteReason::AnsweredTooLate,
        NoVoteReason::AnsweredTooLate => NoVoteReason::Overloaded,
        // `Other` carries the server's own message, which cannot be listed.
        NoVoteReason::Overloaded | NoVoteReason::Other(_) => return None,
    })
}

fn next_quarantine_reason(reason: QuarantineReason, policy: EvictionPolicy) -> Option<QuarantineReason> {
    use QuarantineReason as Why;
    Some(match reason {
        Why::Restarted => Why::Intact,
        Why::Intact => Why::Untrusted(Distrust::Unsealed),
        Why::Untrusted(Distrust::Unsealed) => Why::Untrusted(Distrust::Empty),
        Why::Untrusted(Distrust::Empty) => Why::Untrusted(Distrust::Misloaded),
        Why::Untrusted(Distrust::Misloaded) => Why::Untrusted(Distrust::Outdated),
        Why::Untrusted(Distrust::Outdated) => Why::Untrusted(Distrust::ClockGained),
        Why::Untrusted(Distrust::ClockGained) => Why::Untrusted(Distrust::Replaced),
        Why::Untrusted(Distrust::Replaced) => Why::Untrusted(Distrust::Unsaved),
        Why::Untrusted(Distrust::Unsaved) => Why::FailedOver,
        Why::FailedOver => Why::Flushed,
        Why::Flushed => Why::ClockStepped,
        Why::ClockStepped => Why::RoleChanged,
        Why::RoleChanged => Why::SlotMigrated,
        Why::SlotMigrated => Why::Evicted(policy),
        Why::Evicted(_) => Why::FailedBack,
        Why::FailedBack => Why::NewSet,
        Why::NewSet => Why::NewMember,
        Why::NewMember => return None,
    })
}

#[test]
fn every_reason_of_noquorum_has_its_row() {
    let page = Page::read("docs/troubleshooting.md");
    let first = NoVoteReason::TimedOut(Duration::from_millis(100));
    for reason in std::iter::successors(Some(first), next_reason) {
        let text = reason.to_string().replace("100", "N");
        let quoted = format!("`{}`", text.trim_start_matches("quarantined for N ms: "));
        let mut first_cells = page.text.lines().filter_map(|row| row.strip_prefix("| ")?.split(" | ").next());
        assert!(first_cells.any(|cell| cell.contains(&quoted)), "{text}");
    }
}
