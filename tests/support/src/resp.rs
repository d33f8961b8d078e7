//! A RESP parser that preserves the exact wire type of each reply.
//!
//! Client libraries merge types that a proxy must keep distinct: RESP2's `$-1` and `*-1` and RESP3's `_`, or simple and
//! bulk strings. Here each encoding has its own variant, and doubles and big numbers keep their text. The parser is not
//! incremental and restarts on each call, which is fine for the small replies in tests.

use std::fmt;

/// A parsed RESP2 or RESP3 reply.
#[derive(Clone, PartialEq, Eq, Hash)]
pub enum Value {
    /// A RESP simple string, `+text`.
    Simple(String),
    /// A RESP simple error, `-text`.
    Error(String),
    /// A RESP integer, `:n`.
    Integer(i64),
    /// A RESP bulk string, `$n`.
    Bulk(Vec<u8>),
    /// `$-1`, RESP2's null for a value.
    NullBulk,
    /// `*-1`, RESP2's null for an array.
    NullArray,
    /// `_`, RESP3's null.
    Null,
    /// A RESP array, `*n`.
    Array(Vec<Value>),
    /// A RESP3 push message, `>n`.
    Push(Vec<Value>),
    /// A RESP3 set, `~n`.
    Set(Vec<Value>),
    /// A RESP3 map, `%n`, with its entries in the order sent.
    Map(Vec<(Value, Value)>),
    /// `|n`: attributes of the next value, which is parsed separately.
    Attribute(Vec<(Value, Value)>),
    /// A RESP3 boolean, `#t` or `#f`.
    Boolean(bool),
    /// A RESP3 double, `,text`, kept as text.
    Double(String),
    /// A RESP3 big number, `(text`, kept as text.
    BigNumber(String),
    /// A RESP3 bulk error, `!n`.
    BulkError(Vec<u8>),
    /// A RESP3 verbatim string, `=n`, including its three-letter format prefix.
    Verbatim(Vec<u8>),
}

impl Value {
    /// `+OK`.
    pub fn ok() -> Self {
        Self::Simple("OK".into())
    }

    /// A bulk string.
    pub fn bulk(text: impl AsRef<[u8]>) -> Self {
        Self::Bulk(text.as_ref().to_vec())
    }

    /// A simple string.
    pub fn simple(text: impl Into<String>) -> Self {
        Self::Simple(text.into())
    }

    /// An error; `text` excludes the leading `-`.
    pub fn error(text: impl Into<String>) -> Self {
        Self::Error(text.into())
    }

    /// Returns whether this is a RESP2 null bulk string, a RESP2 null array or a RESP3 null.
    pub fn is_null(&self) -> bool {
        matches!(self, Self::NullBulk | Self::NullArray | Self::Null)
    }

    /// Returns whether this is a simple or bulk error.
    pub fn is_error(&self) -> bool {
        matches!(self, Self::Error(_) | Self::BulkError(_))
    }

    /// Whether it is an error whose text begins with `prefix`, such as `NOQUORUM`.
    pub fn is_error_with(&self, prefix: &str) -> bool {
        self.is_error() && self.bytes().starts_with(prefix.as_bytes())
    }

    /// Returns the value of an integer reply; panics on other types.
    #[track_caller]
    pub fn integer(&self) -> i64 {
        match self {
            Self::Integer(number) => *number,
            other => panic!("not an integer: {other:?}"),
        }
    }

    /// Returns the bytes of a string, error, double or big number; panics on other types.
    #[track_caller]
    pub fn bytes(&self) -> &[u8] {
        match self {
            Self::Simple(text) | Self::Error(text) | Self::Double(text) | Self::BigNumber(text) => text.as_bytes(),
            Self::Bulk(bytes) | Self::BulkError(bytes) => bytes,
            Self::Verbatim(bytes) => bytes.get(4..).unwrap_or_default(),
            other => panic!("not a string: {other:?}"),
        }
    }

    /// Like `bytes`, but as a string with invalid UTF-8 replaced.
    #[track_caller]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(self.bytes()).into_owned()
    }

    /// Returns the elements of an array, set or push; panics on other types.
    #[track_caller]
    pub fn items(&self) -> &[Value] {
        match self {
            Self::Array(items) | Self::Set(items) | Self::Push(items) => items,
            other => panic!("not an array: {other:?}"),
        }
    }

    /// The value of `field` in a map, or in a flat array of names and values as RESP2 writes one.
    pub fn field(&self, field: &str) -> Option<&Value> {
        let named = |name: &Value| matches!(name, Self::Bulk(_) | Self::Simple(_)) && name.bytes() == field.as_bytes();
        match self {
            Self::Map(pairs) => pairs.iter().find(|(name, _)| named(name)).map(|(_, value)| value),
            Self::Array(items) => items.as_chunks::<2>().0.iter().find(|pair| named(&pair[0])).map(|pair| &pair[1]),
            other => panic!("neither a map nor an array: {other:?}"),
        }
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Simple(text) => write!(f, "+{}", text.escape_debug()),
            Self::Error(text) => write!(f, "-{}", text.escape_debug()),
            Self::Integer(number) => write!(f, ":{number}"),
            Self::Bulk(bytes) => write!(f, "$\"{}\"", bytes.escape_ascii()),
            Self::NullBulk => f.write_str("$-1"),
            Self::NullArray => f.write_str("*-1"),
            Self::Null => f.write_str("_"),
            Self::Array(items) => f.debug_list().entries(items).finish(),
            Self::Push(items) => f.write_str(">").and_then(|()| f.debug_list().entries(items).finish()),
            Self::Set(items) => f.debug_set().entries(items).finish(),
            Self::Map(pairs) => f.debug_map().entries(pairs.iter().map(|(name, value)| (name, value))).finish(),
            Self::Attribute(pairs) => f
                .write_str("|")
                .and_then(|()| f.debug_map().entries(pairs.iter().map(|(name, value)| (name, value))).finish()),
            Self::Boolean(truth) => write!(f, "#{truth}"),
            Self::Double(text) => write!(f, ",{text}"),
            Self::BigNumber(text) => write!(f, "({text}"),
            Self::BulkError(bytes) => write!(f, "!\"{}\"", bytes.escape_ascii()),
            Self::Verbatim(bytes) => write!(f, "=\"{}\"", bytes.escape_ascii()),
        }
    }
}

/// Encodes a command as clients send it: an array of bulk strings.
pub fn encode_command<A: AsRef<[u8]>>(arguments: &[A]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", arguments.len()).into_bytes();
    for argument in arguments {
        let argument = argument.as_ref();
        bytes.extend_from_slice(format!("${}\r\n", argument.len()).as_bytes());
        bytes.extend_from_slice(argument);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

/// Parses the first reply in `bytes` and returns it with its length, or `None` if it is incomplete.
///
/// For invalid RESP, the error shows the offending bytes.
pub fn parse(bytes: &[u8]) -> Result<Option<(Value, usize)>, String> {
    let mut cursor = Cursor { bytes, position: 0 };
    match cursor.value(0) {
        Ok(value) => Ok(Some((value, cursor.position))),
        Err(Stop::Incomplete) => Ok(None),
        Err(Stop::Invalid(reason)) => Err(reason),
    }
}

/// The arguments of a command, its name first.
pub type Arguments = Vec<Vec<u8>>;

/// Parses the first command in `bytes`, an array of bulk strings, and returns it with its length, or `None` if it is
/// incomplete.
pub fn parse_command(bytes: &[u8]) -> Result<Option<(Arguments, usize)>, String> {
    let Some((value, length)) = parse(bytes)? else { return Ok(None) };
    let Value::Array(items) = value else { return Err(format!("not a command: {value:?}")) };
    let arguments = items.into_iter().map(|item| match item {
        Value::Bulk(argument) => Ok(argument),
        other => Err(format!("not an argument: {other:?}")),
    });
    Ok(Some((arguments.collect::<Result<_, _>>()?, length)))
}

/// Maximum nesting depth: enough for every reply that tests produce, and small enough for a test thread's stack.
const MAX_DEPTH: usize = 512;

enum Stop {
    Incomplete,
    Invalid(String),
}

struct Cursor<'a> {
    bytes: &'a [u8],
    position: usize,
}

impl<'a> Cursor<'a> {
    fn value(&mut self, depth: usize) -> Result<Value, Stop> {
        if depth > MAX_DEPTH {
            return Err(Stop::Invalid(format!("a reply nested more than {MAX_DEPTH} deep")));
        }
        let line = self.line()?;
        let Some((&kind, rest)) = line.split_first() else { return Err(Stop::Invalid("an empty line".into())) };
        let text = || String::from_utf8_lossy(rest).into_owned();
        Ok(match kind {
            b'+' => Value::Simple(text()),
            b'-' => Value::Error(text()),
            b':' => Value::Integer(number(rest)?),
            b',' => Value::Double(text()),
            b'(' => Value::BigNumber(text()),
            b'_' if rest.is_empty() => Value::Null,
            b'#' if rest == b"t" || rest == b"f" => Value::Boolean(rest == b"t"),
            b'$' if rest == b"-1" => Value::NullBulk,
            b'*' if rest == b"-1" => Value::NullArray,
            b'$' => Value::Bulk(self.body(rest)?),
            b'!' => Value::BulkError(self.body(rest)?),
            b'=' => Value::Verbatim(self.body(rest)?),
            b'*' => Value::Array(self.values(rest, depth)?),
            b'>' => Value::Push(self.values(rest, depth)?),
            b'~' => Value::Set(self.values(rest, depth)?),
            b'%' => Value::Map(self.pairs(rest, depth)?),
            b'|' => Value::Attribute(self.pairs(rest, depth)?),
            _ => return Err(Stop::Invalid(format!("no reply begins like this: \"{}\"", line.escape_ascii()))),
        })
    }

    /// Reads a line up to CRLF. Rejects a bare LF or CR, because a lenient test client would hide such a bug.
    fn line(&mut self) -> Result<&'a [u8], Stop> {
        let rest = &self.bytes[self.position..];
        let Some(end) = rest.iter().position(|&byte| byte == b'\n') else { return Err(Stop::Incomplete) };
        let line = &rest[..end];
        self.position += end + 1;
        match line.strip_suffix(b"\r") {
            Some(line) if !line.contains(&b'\r') => Ok(line),
            _ => Err(Stop::Invalid(format!("a line that does not end in CRLF: \"{}\"", line.escape_ascii()))),
        }
    }

    fn body(&mut self, length: &[u8]) -> Result<Vec<u8>, Stop> {
        let length = count(length)?;
        let rest = &self.bytes[self.position..];
        if rest.len() < length + 2 {
            return Err(Stop::Incomplete);
        }
        if &rest[length..length + 2] != b"\r\n" {
            return Err(Stop::Invalid(format!("no CRLF after a string of {length} bytes")));
        }
        self.position += length + 2;
        Ok(rest[..length].to_vec())
    }

    fn values(&mut self, length: &[u8], depth: usize) -> Result<Vec<Value>, Stop> {
        (0..count(length)?).map(|_| self.value(depth + 1)).collect()
    }

    fn pairs(&mut self, length: &[u8], depth: usize) -> Result<Vec<(Value, Value)>, Stop> {
        (0..count(length)?).map(|_| Ok((self.value(depth + 1)?, self.value(depth + 1)?))).collect()
    }
}

fn number<N: std::str::FromStr>(text: &[u8]) -> Result<N, Stop> {
    let parsed = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    parsed.ok_or_else(|| Stop::Invalid(format!("not a number: \"{}\"", text.escape_ascii())))
}

fn count(text: &[u8]) -> Result<usize, Stop> {
    number(text)
}
