//! `string.format`, as Lua 5.1 implements it on top of C's `sprintf`.

use super::value::{LuaValue, truncated};

/// Implements Lua's `string.format`. Returns `None` where Lua raises an error: a directive is malformed, or its
/// argument is missing or has the wrong type.
pub(super) fn format(mut template: &[u8], arguments: &[LuaValue]) -> Option<Vec<u8>> {
    let mut output = Vec::new();
    let mut arguments = arguments.iter();
    loop {
        template = match template {
            [] => return Some(output),
            [b'%', b'%', rest @ ..] => {
                output.push(b'%');
                rest
            }
            [b'%', rest @ ..] => {
                let (directive, rest) = Directive::parse(rest)?;
                output.extend(directive.apply(arguments.next()?)?);
                rest
            }
            [byte, rest @ ..] => {
                output.push(*byte);
                rest
            }
        };
    }
}

/// Formats a number as `%.{digits}g` does.
pub(super) fn general(number: f64, digits: usize) -> Vec<u8> {
    Directive { flags: b"", width: 0, precision: Some(digits), conversion: b'g' }.float(number)
}

/// A parsed directive of Lua's `string.format`: `%[flags][width][.precision]conversion`.
struct Directive<'a> {
    flags: &'a [u8],
    width: usize,
    precision: Option<usize>,
    conversion: u8,
}

impl<'a> Directive<'a> {
    /// Parses the format directive that follows a `%`, and returns it with the remaining text. Returns `None` if the
    /// text ends first or has more than five flags. As in Lua, the width and the precision have at most two digits
    /// each.
    fn parse(text: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let number = |text: &'a [u8]| {
            let (digits, rest) = text.split_at(text.iter().take(2).take_while(|byte| byte.is_ascii_digit()).count());
            (digits.iter().fold(0, |sum, digit| sum * 10 + usize::from(digit - b'0')), rest)
        };
        let (flags, rest) = text.split_at(text.iter().take_while(|byte| b"-+ #0".contains(byte)).count());
        let (width, rest) = number(rest);
        let (precision, rest) = rest.strip_prefix(b".").map(number).map_or((None, rest), |(it, rest)| (Some(it), rest));
        let (&conversion, rest) = rest.split_first()?;
        (flags.len() <= 5).then_some((Self { flags, width, precision, conversion }, rest))
    }

    fn has(&self, flag: u8) -> bool {
        self.flags.contains(&flag)
    }

    fn apply(&self, value: &LuaValue) -> Option<Vec<u8>> {
        Some(match self.conversion {
            b'd' | b'i' | b'o' | b'u' | b'x' | b'X' => self.integer(value.number()?),
            b'e' | b'E' | b'f' | b'g' | b'G' => self.float(value.number()?),
            b'c' => {
                let code = i32::try_from(truncated(value.number()?)).unwrap_or(0);
                until_nul(&self.padded(&code.to_le_bytes()[..1])).to_vec()
            }
            b'q' => quoted(&value.text()?),
            // Lua 5.1 rejects nil and booleans here. Dragonfly's Lua 5.4 accepts them, so its users' scripts rely on that.
            b's' => match (value.display()?, self.precision) {
                // Lua does not pass long strings through `sprintf`.
                (text, None) if text.len() >= 100 => text.to_vec(),
                (text, precision) => {
                    let text = until_nul(&text);
                    self.padded(precision.and_then(|length| text.get(..length)).unwrap_or(text))
                }
            },
            _ => return None,
        })
    }

    fn integer(&self, number: f64) -> Vec<u8> {
        let signed = truncated(number);
        let half = 2_f64.powi(63);
        // The conversion to `unsigned long` on x86.
        let unsigned = if number >= half { truncated(number - half) ^ i64::MIN } else { signed }.cast_unsigned();
        let is_prefixed = self.has(b'#') && unsigned != 0;
        let (prefix, digits) = match self.conversion {
            b'o' => ("", format!("{unsigned:o}")),
            b'u' => ("", unsigned.to_string()),
            b'x' => (if is_prefixed { "0x" } else { "" }, format!("{unsigned:x}")),
            b'X' => (if is_prefixed { "0X" } else { "" }, format!("{unsigned:X}")),
            _ => (self.sign(signed < 0), signed.unsigned_abs().to_string()),
        };
        let mut digits = format!("{:0>1$}", digits.trim_start_matches('0'), self.precision.unwrap_or(1));
        if self.conversion == b'o' && self.has(b'#') && !digits.starts_with('0') {
            digits.insert(0, '0');
        }
        if self.precision.is_some() {
            return self.padded([prefix, &digits].concat().as_bytes());
        }
        self.zero_padded(prefix, &digits)
    }

    fn float(&self, number: f64) -> Vec<u8> {
        let sign = self.sign(number.is_sign_negative());
        let mut output = if number.is_finite() {
            self.zero_padded(sign, &self.magnitude(number.abs()))
        } else {
            self.padded([sign, if number.is_nan() { "nan" } else { "inf" }].concat().as_bytes())
        };
        if self.conversion.is_ascii_uppercase() {
            output.make_ascii_uppercase();
        }
        output
    }

    /// Formats a finite, non-negative number for this `%e`, `%f` or `%g` directive, without sign or padding.
    fn magnitude(&self, number: f64) -> String {
        let precision = self.precision.unwrap_or(6);
        let fixed = |decimals: usize| (format!("{number:.decimals$}"), None);
        let scientific = |decimals: usize| {
            let text = format!("{number:.decimals$e}");
            let (mantissa, exponent) = text.split_once('e').unwrap_or_default();
            (mantissa.to_owned(), exponent.parse::<isize>().ok())
        };
        let is_general = self.conversion.eq_ignore_ascii_case(&b'g');
        let (mut digits, exponent) = match self.conversion {
            b'f' => fixed(precision),
            _ if !is_general => scientific(precision),
            _ => {
                let decimals = precision.saturating_sub(1);
                let rounded = scientific(decimals);
                let exponent = rounded.1.filter(|exponent| *exponent >= -4);
                exponent.and_then(|exponent| decimals.checked_add_signed(-exponent)).map_or(rounded, fixed)
            }
        };
        match (self.has(b'#'), digits.contains('.')) {
            (true, false) => digits.push('.'),
            (false, true) if is_general => digits.truncate(digits.trim_end_matches('0').trim_end_matches('.').len()),
            _ => {}
        }
        exponent.map_or(digits.clone(), |exponent| format!("{digits}e{exponent:+03}"))
    }

    fn sign(&self, is_negative: bool) -> &'static str {
        match (is_negative, self.has(b'+'), self.has(b' ')) {
            (true, ..) => "-",
            (_, true, _) => "+",
            (.., true) => " ",
            _ => "",
        }
    }

    /// Pads a formatted number to this `string.format` directive's width. With the flag `0`, zeros go between `prefix`
    /// (the sign or `0x`) and `digits`.
    fn zero_padded(&self, prefix: &str, digits: &str) -> Vec<u8> {
        let width = if self.has(b'0') && !self.has(b'-') { self.width.saturating_sub(prefix.len()) } else { 0 };
        self.padded(format!("{prefix}{digits:0>width$}").as_bytes())
    }

    fn padded(&self, text: &[u8]) -> Vec<u8> {
        let blanks = b" ".repeat(self.width.saturating_sub(text.len()));
        if self.has(b'-') { [text, &blanks] } else { [&blanks[..], text] }.concat()
    }
}

/// Returns the bytes before the first NUL, which is where a C string ends.
fn until_nul(text: &[u8]) -> &[u8] {
    text.split(|byte| *byte == 0).next().unwrap_or_default()
}

/// Formats `text` as a quoted Lua string literal, as `string.format` does for `%q`.
fn quoted(text: &[u8]) -> Vec<u8> {
    let mut literal = vec![b'"'];
    for &byte in text {
        match byte {
            b'"' | b'\\' | b'\n' => literal.extend([b'\\', byte]),
            b'\r' => literal.extend(b"\\r"),
            0 => literal.extend(b"\\000"),
            _ => literal.push(byte),
        }
    }
    literal.push(b'"');
    literal
}
