//! Why a lock is held, as `redlock-proxy lock --reason` states it.
//!
//! The reason is the first part of the lock's `OWNER`: `why=<text>@<name>`. So it is stored, copied and deleted with the
//! lock. The owner is part of the token, which people paste into shells and CI variables, so the text has `+` for each
//! space, and other ASCII characters that would need quotes are percent-encoded.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode, utf8_percent_encode};

const PREFIX: &str = "why=";
const SEPARATOR: u8 = b'@';
const ESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b',').remove(b':').remove(b'/').remove(b'=');

/// Returns the owner that states `reason` and `name`.
pub fn owner_with(name: &str, reason: &str) -> String {
    let mut owner = PREFIX.to_owned();
    for character in reason.chars() {
        match character {
            ' ' => owner.push('+'),
            // An owner is short, and escapes would triple the length of other scripts.
            _ if !character.is_ascii() && !character.is_whitespace() => owner.push(character),
            _ => owner.extend(utf8_percent_encode(character.encode_utf8(&mut [0; 4]), ESCAPED)),
        }
    }
    owner.push(char::from(SEPARATOR));
    owner + name
}

/// Splits an owner into its name and the reason that it states, if any.
pub fn split(owner: &[u8]) -> (&[u8], Option<String>) {
    let Some(rest) = owner.strip_prefix(PREFIX.as_bytes()) else { return (owner, None) };
    let Some(end) = memchr::memchr(SEPARATOR, rest) else { return (owner, None) };

    let text: Vec<u8> = rest[..end].iter().map(|&byte| if byte == b'+' { b' ' } else { byte }).collect();
    (&rest[end + 1..], Some(percent_decode(&text).decode_utf8_lossy().into_owned()))
}

#[cfg(test)]
mod tests;
