//! What this crate's log lines share.
//!
//! Each event names its target. Operators' `log.level` filters select by it, so it does not follow a module that moves.

use crate::limits::LOGGED_TEXT_BYTES;

/// The target of events that the user of an in-process proxy must see, although that proxy keeps no log.
pub const NOTICE: &str = "redlock_proxy::notice";

/// Converts client-supplied bytes, such as a key or an owner, to text for a log line. Truncates long input and escapes
/// invalid UTF-8. Newlines and terminal control characters are escaped later by the formatter, in both formats.
pub fn text(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.get(..LOGGED_TEXT_BYTES).unwrap_or(bytes).utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    if bytes.len() > LOGGED_TEXT_BYTES {
        text.push('\u{2026}');
    }
    text
}
