//! Classifies a server's error replies, which always become a [`NoVoteReason`] and never a vote.
//!
//! Error codes differ between servers: Dragonfly replies `-ERR Out of memory`, for example. Some servers also prefix an
//! error raised in a script with its location, which must be stripped before the code can be read.

use std::sync::Arc;

use super::NoVoteReason;
use super::members::OtherKind;
use crate::limits::{REASON_BYTES, TOKEN_HEX_DIGITS};

/// Returns whether the error, from a command or a script, says that the key has the wrong type.
pub(crate) fn is_wrong_type(error: &[u8]) -> bool {
    // The second text is what `DELEX` returns on Redis 8.4.
    has_code(error, b"WRONGTYPE") || contains(error, b"Key should be of string type")
}

/// Whether the error says that the server does not have the script.
pub(crate) fn is_no_script(error: &[u8]) -> bool {
    error.starts_with(b"NOSCRIPT")
}

/// Whether a Dragonfly cluster has refused `PUBLISH` or `SUBSCRIBE`. It has only their sharded forms.
pub(crate) fn needs_shard_channel(error: &[u8]) -> bool {
    contains(error, b"not supported in cluster mode")
}

/// Returns whether the error says that the ACL denied a command inside a script.
pub(crate) fn is_forbidden_in_script(error: &[u8]) -> bool {
    // The second text is Dragonfly's.
    contains(error, b"executing the script can't run this command")
        || (contains(error, b"Error running script") && contains(error, b"has no ACL permissions"))
}

/// Converts a server's error reply to the reason shown in `NOQUORUM` errors.
pub(crate) fn classify(error: &[u8]) -> NoVoteReason {
    if has_code(error, b"NOAUTH") {
        return OtherKind::Password.because("authentication failed: it requires a password, and none is configured");
    }
    if contains(error, b"called without any password configured") {
        return OtherKind::Password.because("authentication failed: it has no password, but one is configured");
    }
    if has_code(error, b"DENIED") && contains(error, b"protected mode") {
        return NoVoteReason::Other("in protected mode: give it a password, or set protected-mode no".into());
    }
    let codes: [(&[u8], NoVoteReason); 10] = [
        (b"OOM", NoVoteReason::OutOfMemory),
        (b"READONLY", NoVoteReason::ReadOnly),
        (b"LOADING", NoVoteReason::Loading),
        (b"BUSY", NoVoteReason::Busy),
        (b"WRONGPASS", NoVoteReason::AuthenticationFailed),
        (b"ERR AUTH", NoVoteReason::AuthenticationFailed),
        (b"MOVED", NoVoteReason::ClusterNode),
        (b"CLUSTERDOWN", NoVoteReason::ClusterDown),
        (b"ASK", NoVoteReason::Migrating),
        (b"TRYAGAIN", NoVoteReason::Migrating),
    ];
    if let Some((_, reason)) = codes.into_iter().find(|(code, _)| has_code(error, code)) {
        return reason;
    }
    if contains(error, b"Out of memory") {
        return NoVoteReason::OutOfMemory;
    }
    if contains(error, b"max number of clients reached") {
        return NoVoteReason::TooManyClients;
    }
    if is_forbidden_in_script(error) {
        // The server does not name the command, but all other commands are tested before a primary may vote.
        return OtherKind::Forbidden.because("NOPERM its user may not run 'pttl' or 'pexpire', which extend locks");
    }
    let said = strip_script_location(error);
    let has_code = said.iter().take_while(|byte| byte.is_ascii_uppercase()).count() > 2;
    kind_of(error).because(sanitized_text(if has_code { said } else { error }))
}

fn kind_of(error: &[u8]) -> OtherKind {
    match error {
        _ if has_code(error, b"NOPERM") => OtherKind::Forbidden,
        _ if has_code(error, b"NOREPLICAS") => OtherKind::TooFewReplicas,
        _ if has_code(error, b"MISCONF") => OtherKind::CannotSave,
        _ if contains(error, b"unknown command") => OtherKind::UnknownCommand,
        _ => OtherKind::Unclassified,
    }
}

/// A run of at least this many hex digits in a server's error text is redacted, because it may be a lock token or part
/// of one.
const TOKEN_LIKE_DIGITS: usize = TOKEN_HEX_DIGITS / 2;

/// Sanitizes a server's error text: one line of at most 200 bytes, with control characters replaced.
///
/// Some errors quote the command's arguments, which include the token. So an argument list is cut off, and anything
/// that looks like a token is redacted wherever it appears, because each server quotes differently.
pub(crate) fn sanitized_text(error: &[u8]) -> Arc<str> {
    let quoted = find(error, b", with args beginning with").unwrap_or(error.len());
    let words: String = String::from_utf8_lossy(&error[..quoted])
        .chars()
        .map(|c| if c.is_control() || c == char::REPLACEMENT_CHARACTER { '?' } else { c })
        .collect();
    let mut words = without_tokens(&words);
    let end = (0..=REASON_BYTES.min(words.len())).rev().find(|&end| words.is_char_boundary(end)).unwrap_or(0);
    words.truncate(end);
    words.into()
}

fn without_tokens(words: &str) -> String {
    let is_digit = |c: char| matches!(c, '0'..='9' | 'a'..='f');
    let mut cleared = String::with_capacity(words.len());
    let mut rest = words;
    while let Some(start) = rest.find(is_digit) {
        let (before, digits_and_rest) = rest.split_at(start);
        let length = digits_and_rest.find(|c| !is_digit(c)).unwrap_or(digits_and_rest.len());
        let (digits, after) = digits_and_rest.split_at(length);
        cleared.push_str(before);
        cleared.push_str(if length >= TOKEN_LIKE_DIGITS { "<redacted>" } else { digits });
        rest = after;
    }
    cleared.push_str(rest);
    cleared
}

fn has_code(error: &[u8], code: &[u8]) -> bool {
    let after = strip_script_location(error).strip_prefix(code);
    after.is_some_and(|rest| rest.first().is_none_or(|next| !next.is_ascii_alphanumeric()))
}

/// Strips the script location from an error, leaving the error of the command that the script ran.
///
/// | server | says |
/// |---|---|
/// | Redis 7.0 and Valkey | `OOM … script: SHA, on @user_script:2.` |
/// | Dragonfly | `ERR Error running script (call to SHA): @user_script:2: -OOM …` |
/// | Redis 6.2, where the command was not run | `ERR Error running script (call to f_SHA): @user_script:2: @user_script: 2: -OOM …` |
/// | Redis 6.2, where it failed | `ERR Error running script (call to f_SHA): @user_script:2: WRONGTYPE …` |
fn strip_script_location(error: &[u8]) -> &[u8] {
    let call = after_first(error, b"Error running script (call to ").and_then(|call| after_first(call, b"): "));
    let mut said = call.unwrap_or(error);
    while let Some(line) = said.strip_prefix(b"@user_script:") {
        let Some(command) = after_first(line, b": ") else { break };
        said = command;
    }
    said.strip_prefix(b"-").unwrap_or(said)
}

/// Returns the text after the first occurrence of `part`.
fn after_first<'a>(text: &'a [u8], part: &[u8]) -> Option<&'a [u8]> {
    text.get(find(text, part)? + part.len()..)
}

fn contains(text: &[u8], part: &[u8]) -> bool {
    find(text, part).is_some()
}

fn find(text: &[u8], part: &[u8]) -> Option<usize> {
    text.windows(part.len()).position(|window| window == part)
}

/// Returns the reason to report for a primary's missing vote when its reply had an unexpected RESP type.
pub(crate) fn unexpected() -> NoVoteReason {
    NoVoteReason::Other("an answer of an unexpected type".into())
}

#[cfg(test)]
mod tests;
