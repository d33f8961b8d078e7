//! Encloses a request that adoption refuses in a script, which runs it only while its switches are unset.
//!
//! That is for a connection that cannot wrap it in a transaction. One request replaces one, so the client's `WATCH` and
//! `CLIENT REPLY SKIP` keep their meaning.

use bytes::Bytes;
use redlock_resp::{CommandError, parse_integer};

use crate::pending::{DRAGONFLY_FLAGS, SwitchKeys, flags_line, function_of};
use crate::{ScriptDigest, ScriptTexts};

/// Lua passes no more to a function.
const WORDS: usize = 7_000;

/// Returns the request that runs `words`, whose keys are `keys`, or fails with `refusal` if one of `switches` is set. Returns
/// `None` if no script can run it.
pub fn enclose(
    words: &[Bytes],
    keys: &[Bytes],
    switches: &[Bytes],
    refusal: &CommandError,
    texts: &ScriptTexts,
) -> Option<Vec<Bytes>> {
    let name = words.first().filter(|_| words.len() <= WORDS)?.to_ascii_lowercase();
    let text = match &name[..] {
        b"eval" | b"evalsha" | b"evalsha_ro" => Some(text_of(words, texts)?),
        b"fcall" => return None,
        _ => None,
    };

    let count = keys.len();
    let mut script = flags_line(text.iter(), true, SwitchKeys::Declared).into_bytes();
    script.extend(format!("for at = {count} + 1, #KEYS do ").bytes());
    script.extend(b"if redis.call('exists', KEYS[at]) == 1 then return {err = ARGV[#ARGV]} end end return ");

    let arguments = if let Some(text) = &text {
        script.extend(function_of(text));
        script.extend(format!("({{unpack(KEYS, 1, {count})}}, {{unpack(ARGV, 1, #ARGV - 1)}})").bytes());
        let has_valid_count = parse_integer(words.get(2)?) == i64::try_from(count).ok();
        words.get(3 + count..).filter(|_| has_valid_count)?
    } else {
        script.extend(b"redis.pcall(unpack(ARGV, 1, #ARGV - 1))");
        words
    };

    let name = if name == b"evalsha_ro" { "EVAL_RO" } else { "EVAL" };
    let head = [name.into(), script.into(), (count + switches.len()).to_string().into()];
    Some([&head, keys, switches, arguments, &[refusal.to_string().into()]].concat())
}

/// Whether `words` call a script with Dragonfly's flags, which that server may refuse in a transaction.
pub fn has_dragonfly_flags(words: &[Bytes], texts: &ScriptTexts) -> bool {
    text_of(words, texts).is_some_and(|text| text.trim_ascii_start().starts_with(DRAGONFLY_FLAGS.as_bytes()))
}

fn text_of(words: &[Bytes], texts: &ScriptTexts) -> Option<Bytes> {
    let [name, script, ..] = words else { return None };
    if name.eq_ignore_ascii_case(b"eval") {
        return Some(script.clone());
    }
    texts.text(ScriptDigest::parse(script)?)?.ok()
}
