//! Finds the keys that a script uses without declaring them in `KEYS`: names that it builds, takes from `ARGV` or
//! spells out.
//!
//! Such a script is relayed, so an adopted key that it names is locked on the upstream. These scripts are mostly
//! outside the supported subset of Lua, so this is a heuristic over lexemes, and its only use is a warning. It looks
//! for a string that names a command, takes the expression after it as the key, and replaces each variable by the
//! expression last assigned to it.

use std::collections::HashMap;

use bytes::Bytes;

use super::lexer::{Lexeme, lexemes};
use super::value::LuaValue;
use crate::deferred::is_deferrable;
use crate::one_key::known;

/// Maximum number of key name expressions that are collected from one script, when it is scanned for keys that it does
/// not declare in `KEYS`.
const KEY_TEMPLATES: usize = 32;
/// Maximum number of concatenated parts in a key name expression. Without a limit, each assignment such as `k = k .. k`
/// could double the number.
const TEMPLATE_PARTS: usize = 8;
/// Maximum number of Lua tokens that are read for one key name expression, which keeps the search for a script's key
/// names linear in its length.
const TEMPLATE_LEXEMES: usize = 48;
/// Maximum length, in bytes, of a string literal or script argument that is used to reconstruct a key name. A longer
/// one is treated as unknown.
pub(crate) const NAME_PART_BYTES: usize = 256;

/// How a Lua script builds the name of a key: a concatenation of literals, elements of `KEYS` or `ARGV`, and unknown
/// parts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeyTemplate(Vec<NamePart>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum NamePart {
    Text(Bytes),
    /// This part of a key name is the element of `KEYS` with this zero-based index, or with an unknown index if `None`.
    Key(Option<usize>),
    /// This part of a key name is the element of `ARGV` with this zero-based index.
    Argument(usize),
    Unknown,
}

impl KeyTemplate {
    /// Whether the script appears to write or read any key that is not in `KEYS`.
    pub(crate) fn is_any_in(text: &Bytes) -> bool {
        !Self::find(text, |command| known(command).is_some() || is_deferrable(command)).is_empty()
    }

    /// Scans the Lua script `text` for Redis commands whose key is not simply an element of `KEYS`, and returns how
    /// each such key name is built. This is a heuristic, used only to warn about scripts that access a lock without
    /// declaring it.
    pub(crate) fn find_all(text: &Bytes) -> Vec<Self> {
        Self::find(text, |command| known(command).is_some() || command.eq_ignore_ascii_case(b"keys"))
    }

    fn find(text: &Bytes, is_meant: impl Fn(&[u8]) -> bool) -> Vec<Self> {
        use Lexeme::{Constant, Fixed, Name};
        let lexemes: Vec<Lexeme> = lexemes(text).into_iter().flatten().map(|(lexeme, _)| lexeme).collect();
        let mut variables = HashMap::new();
        // The variables of the open loops over `KEYS`, each with the depth of its loop's body.
        let mut loops_over_keys = HashMap::new();
        let mut depth = 0_usize;
        let mut templates = Vec::new();
        for start in 0..lexemes.len() {
            match lexemes[start] {
                Fixed("do" | "function" | "if" | "repeat") => depth += 1,
                Fixed("end" | "until") => {
                    depth = depth.saturating_sub(1);
                    loops_over_keys.retain(|_, body| *body <= depth);
                }
                _ => {}
            }

            match &lexemes[start..lexemes.len().min(start + TEMPLATE_LEXEMES)] {
                [Fixed(","), Name(name), Fixed("in"), Name(iterator), Fixed("("), Name(table), Fixed(")"), ..]
                    if table == "KEYS" && (iterator == "ipairs" || iterator == "pairs") =>
                {
                    loops_over_keys.insert(name, depth + 1);
                }
                // A declaration may shadow a loop's variable.
                [Fixed("for" | "function" | "local"), rest @ ..] => {
                    for lexeme in rest.iter().take_while(|it| !matches!(it, Fixed("in" | "=" | ")"))) {
                        if let Name(name) = lexeme {
                            loops_over_keys.remove(name);
                        }
                    }
                }
                [Name(name), Fixed("="), value @ ..] => {
                    loops_over_keys.remove(name);
                    let is_one_of_several = matches!(lexemes[..start], [.., Fixed("," | ".")]);
                    let parts =
                        if is_one_of_several { vec![NamePart::Unknown] } else { concatenation(value, &variables) };
                    variables.insert(name, parts);
                }
                [Fixed("(" | "," | "{"), Constant(LuaValue::Text(command)), Fixed(","), key @ ..]
                    if is_meant(command) =>
                {
                    let template = Self(concatenation(key, &variables));
                    let is_declared = matches!(template.0[..], [NamePart::Key(_)])
                        || matches!(key, [Name(name), Fixed("," | ")"), ..] if loops_over_keys.contains_key(name));
                    if !is_declared && templates.len() < KEY_TEMPLATES && !templates.contains(&template) {
                        templates.push(template);
                    }
                }
                _ => {}
            }
        }
        templates
    }

    /// Returns the key names that this template may produce in a script call with these `keys` and `arguments`, with
    /// `*` for unknown parts. Each argument and key is also tried in place of the first unknown part, since that is
    /// usually a loop variable or a prefix that was passed to a function.
    pub(crate) fn names<'a>(
        &'a self,
        keys: &'a [Vec<u8>],
        arguments: &'a [Vec<u8>],
    ) -> impl Iterator<Item = Vec<u8>> + 'a {
        let guesses = if self.0.contains(&NamePart::Unknown) { usize::MAX } else { 0 };
        let guesses = arguments.iter().chain(keys).take(guesses).map(Some);
        [None].into_iter().chain(guesses).map(move |mut guess| {
            let parts = self.0.iter().map(|part| match part {
                NamePart::Text(text) => Some(&text[..]),
                NamePart::Key(index) => keys.get(index.unwrap_or(0)).map(Vec::as_slice),
                NamePart::Argument(index) => arguments.get(*index).map(Vec::as_slice),
                NamePart::Unknown => guess.take().map(Vec::as_slice),
            });
            parts.flat_map(|part| part.unwrap_or(b"*")).copied().collect()
        })
    }
}

/// Parses the concatenation `a .. b .. c` at the start of `lexemes` into the parts of a key name. Each variable is
/// replaced by its parts in `variables`.
fn concatenation(mut lexemes: &[Lexeme], variables: &HashMap<&Bytes, Vec<NamePart>>) -> Vec<NamePart> {
    use Lexeme::{Constant, Fixed, Name};
    let mut parts = Vec::new();
    loop {
        let (operand, rest) = lexemes.split_at(operand_length(lexemes));
        match operand {
            [Constant(LuaValue::Text(text))] if text.len() <= NAME_PART_BYTES => {
                parts.push(NamePart::Text(text.clone()));
            }
            [Name(table), Fixed("["), index @ .., Fixed("]")] if table == "KEYS" || table == "ARGV" => {
                let index = if let [Constant(index)] = index { index.position() } else { None };
                parts.push(if table == "KEYS" {
                    NamePart::Key(index)
                } else {
                    index.map_or(NamePart::Unknown, NamePart::Argument)
                });
            }
            [Name(_), Fixed("."), Name(function), Fixed("("), Constant(LuaValue::Text(template)), ..]
                if function == "format" && template.len() <= NAME_PART_BYTES =>
            {
                for (index, piece) in template.split(|byte| *byte == b'%').enumerate() {
                    // The first byte after a `%` is the conversion.
                    let text = piece.get(usize::from(index > 0)..).unwrap_or_default();
                    parts.extend((index > 0).then_some(NamePart::Unknown));
                    parts.push(NamePart::Text(template.slice_ref(text)));
                }
            }
            [Name(name)] => parts.extend(variables.get(name).cloned().unwrap_or_else(|| vec![NamePart::Unknown])),
            _ => parts.push(NamePart::Unknown),
        }
        let [Fixed(".."), next @ ..] = rest else {
            return if parts.len() <= TEMPLATE_PARTS { parts } else { vec![NamePart::Unknown] };
        };
        lexemes = next;
    }
}

/// Returns how many of the Lua tokens at the start of `lexemes` make up one operand, including its field accesses,
/// indexes and call arguments.
fn operand_length(lexemes: &[Lexeme]) -> usize {
    let mut depth = 0_usize;
    let mut expects_name = true;
    let ends_operand = |lexeme: &Lexeme| {
        match lexeme {
            Lexeme::Fixed("(" | "[" | "{") => depth += 1,
            Lexeme::Fixed(")" | "]" | "}") if depth > 0 => depth -= 1,
            Lexeme::Fixed("." | ":") => {}
            _ if depth > 0 || expects_name => {}
            _ => return true,
        }
        expects_name = matches!(lexeme, Lexeme::Fixed("." | ":"));
        false
    };
    lexemes.iter().position(ends_operand).unwrap_or(lexemes.len())
}
