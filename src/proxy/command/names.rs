//! Writes the name of a lock or an owner for people: to read, to paste into a search, and to paste into a shell.

use redlock_net::files::is_invisible;

/// Returns a name such that different names look different. It is quoted and escaped only if it could mislead.
pub fn shown_name(name: &[u8]) -> String {
    let is_plain = |text: &&str| {
        let has_odd_spaces = text.split(' ').any(str::is_empty);
        !has_odd_spaces && !text.starts_with('"') && !text.contains(is_invisible)
    };
    if let Some(text) = str::from_utf8(name).ok().filter(is_plain) {
        return text.to_owned();
    }

    let mut shown = String::from('"');
    for chunk in name.utf8_chunks() {
        for c in chunk.valid().chars() {
            if is_invisible(c) || c == '\\' || c == '"' {
                shown.extend(c.escape_default());
            } else {
                shown.push(c);
            }
        }
        shown.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    shown + "\""
}

/// The inverse of [`shown_name`]. Any other text stands for itself.
pub fn name_of_shown(shown: &[u8]) -> Vec<u8> {
    let quoted = str::from_utf8(shown).ok().and_then(|text| text.strip_prefix('"')?.strip_suffix('"'));
    quoted.and_then(unescaped).unwrap_or_else(|| shown.to_vec())
}

fn unescaped(mut text: &str) -> Option<Vec<u8>> {
    let mut name = Vec::new();
    while let Some((plain, escape)) = text.split_once('\\') {
        name.extend(plain.as_bytes());
        let (kind, rest) = escape.split_at_checked(1)?;
        text = rest;

        match kind {
            "\\" | "\"" => name.extend(kind.as_bytes()),
            "n" => name.push(b'\n'),
            "r" => name.push(b'\r'),
            "t" => name.push(b'\t'),
            "x" => {
                let (digits, rest) = text.split_at_checked(2)?;
                name.push(u8::from_str_radix(digits, 16).ok()?);
                text = rest;
            }
            "u" => {
                let (digits, rest) = text.strip_prefix('{')?.split_once('}')?;
                name.extend(char::from_u32(u32::from_str_radix(digits, 16).ok()?)?.to_string().as_bytes());
                text = rest;
            }
            _ => return None,
        }
    }
    name.extend(text.as_bytes());
    Some(name)
}

/// Returns the end of a shell command whose last argument is `name`, or `None` if no argument can hold it.
pub fn shell_argument(name: &[u8]) -> Option<String> {
    if name.contains(&0) {
        return None;
    }

    let is_bare = |c: char| c.is_ascii_alphanumeric() || "-_.:/@+".contains(c);
    let word = match str::from_utf8(name) {
        Ok(text) if !text.is_empty() && text.chars().all(is_bare) => text.to_owned(),
        Ok(text) if !text.contains(is_invisible) => format!("'{}'", text.replace('\'', r"'\''")),
        // A terminal would drop or interpret such characters when they are pasted.
        _ => format!("$'{}'", name.escape_ascii()),
    };
    Some(if name.starts_with(b"-") { format!("-- {word}") } else { word })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Names made of the characters that need care, and of any bytes.
    fn names() -> impl Strategy<Value = Vec<u8>> {
        let awkward = "[ \"'\\\\$!`\n\tnxu{}a-\u{200b}\u{feff}\u{ad}é]{0,8}|[ \"\\\\nxu{}a1\u{200b}]{0,8}";
        prop_oneof![awkward.prop_map(String::into_bytes), prop::collection::vec(any::<u8>(), 0..8)]
    }

    #[test]
    fn only_a_misleading_name_is_quoted() {
        for plain in [r"App\Jobs\SendMail", "job x", "it's", "größe", r#"say "no""#] {
            assert_eq!(shown_name(plain.as_bytes()), plain);
        }
        for (name, shown) in [
            ("", r#""""#),
            ("job ", r#""job ""#),
            ("a  b", r#""a  b""#),
            ("jo\u{200b}b", r#""jo\u{200b}b""#),
            ("\u{feff}job", r#""\u{feff}job""#),
            ("jo\u{ad}b", r#""jo\u{ad}b""#),
            ("job\u{3164}", r#""job\u{3164}""#),
        ] {
            assert_eq!(shown_name(name.as_bytes()), shown);
        }
    }

    proptest! {
        #[test]
        fn a_shown_name_is_visible_and_leads_back(name in names()) {
            let shown = shown_name(&name);
            prop_assert!(!shown.contains(is_invisible));
            prop_assert_eq!(name_of_shown(shown.as_bytes()), name);
        }

        #[test]
        fn a_shell_passes_the_name_on(name in names()) {
            let Some(argument) = shell_argument(&name) else { return Ok(()) };
            let script = format!(r#"last() {{ printf %s "${{!#}}"; }}; last {argument}"#);
            let output = std::process::Command::new("bash").args(["-c", &script]).output().expect("bash runs");
            prop_assert_eq!(output.stdout, name);
        }
    }
}
