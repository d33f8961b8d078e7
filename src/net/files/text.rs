//! Text that operators provide: reading it as editors save it, and showing it in messages.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use encoding_rs::UTF_8;
use icu_properties::props::{BinaryProperty as _, DefaultIgnorableCodePoint};

use crate::limits::CONFIG_FILE_BYTES;

/// Reads a text file of at most `CONFIG_FILE_BYTES`. The error has the offending line, if any, and the reason.
pub fn read_text(path: &Path) -> Result<String, (Option<usize>, String)> {
    decode(&read_bounded(path, CONFIG_FILE_BYTES).map_err(|reason| (None, reason))?)
}

/// Reads a file of at most `max_bytes`. The error is the reason.
pub(crate) fn read_bounded(path: &Path, max_bytes: usize) -> Result<Vec<u8>, String> {
    let unreadable = |error| format!("cannot be read: {error}");
    let mut bytes = Vec::new();
    File::open(path).map_err(unreadable)?.take(max_bytes as u64 + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() > max_bytes {
        return Err(format!("is larger than {max_bytes} bytes"));
    }
    Ok(bytes)
}

/// Decodes UTF-8, or the encoding that a byte-order mark names. The error has the offending line, and the remedy.
pub(super) fn decode(bytes: &[u8]) -> Result<String, (Option<usize>, String)> {
    let (text, encoding, is_malformed) = UTF_8.decode(bytes);
    let line_of = |c: char| text.lines().position(|line| line.contains(c)).map(|index| index + 1);

    // NUL is valid UTF-8, so such a file would yield a wrong password instead of an error.
    if let Some(line) = line_of('\0') {
        let reason = "has NUL bytes, like UTF-32 or UTF-16 without a byte-order mark; save it as UTF-8";
        return Err((Some(line), reason.to_owned()));
    }
    if is_malformed {
        let reason = format!("is not {}, but damaged or in another encoding; save it as UTF-8", encoding.name());
        return Err((line_of(char::REPLACEMENT_CHARACTER), reason));
    }
    Ok(text.into_owned())
}

/// Quotes `text` for the configuration file: in double quotes, with escapes, and with each `$` doubled.
pub fn quote(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            '$' => quoted.push_str("$$"),
            '\n' => quoted.push_str("\\n"),
            '\t' => quoted.push_str("\\t"),
            c if is_invisible(c) => {
                let _ = write!(quoted, "\\U{:08X}", u32::from(c));
            }
            c => quoted.push(c),
        }
    }
    quoted.push('"');
    quoted
}

/// Returns whether `c` is a control character, any whitespace except the ASCII space, or one that fonts do not draw.
pub fn is_invisible(c: char) -> bool {
    c.is_control() || (c.is_whitespace() && c != ' ') || DefaultIgnorableCodePoint::for_char(c)
}

/// Returns whether `c` can change how the rest of a line is displayed, although JSON allows it unescaped: a
/// bidirectional control, a line or paragraph separator, or a C1 control.
pub fn affects_layout(c: char) -> bool {
    matches!(c, '\u{80}'..='\u{9f}' | '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Writes the characters that [affect the layout](affects_layout) as `\u202e`, so that JSON keeps its value.
pub fn escape_layout(text: &str) -> Cow<'_, str> {
    if text.is_ascii() {
        return text.into();
    }
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if affects_layout(c) {
            let _ = write!(escaped, "\\u{:04x}", u32::from(c));
        } else {
            escaped.push(c);
        }
    }
    escaped.into()
}

/// Names an invisible character for a message.
pub fn describe_invisible(invisible: char) -> String {
    match invisible {
        '\r' => "a carriage return (a line end from Windows?)".to_owned(),
        '\n' => "a line end".to_owned(),
        other => format!("an invisible character (U+{:04X})", u32::from(other)),
    }
}

/// Parses a boolean. Many tools that write YAML treat `yes` and `on` as booleans.
pub fn parse_boolean(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" => Some(true),
        "false" | "no" | "off" => Some(false),
        _ => None,
    }
}
