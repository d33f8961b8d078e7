//! The `COMMAND` family, which describes the command table in the reply formats of Redis.
//!
//! Clients route requests with `COMMAND INFO` and `COMMAND GETKEYS`, and redis-cli builds its hints and help from
//! `COMMAND DOCS`. The replies use RESP3 sets and maps wherever Redis does, down to key specifications. As in Redis, an
//! empty list of subcommands is a set and a non-empty one is an array.
//!
//! With an upstream, a reply covers the commands of both. The upstream is queried first, and its reply is not decoded:
//! its header is rewritten with a larger count, and the proxy's entries are added. The boundaries of the upstream's
//! entries are needed only when `COMMAND INFO` names commands of both.

use bytes::{Bytes, BytesMut};
use redlock_resp::{Reply, ReplyScanner, Version, encode_request, parse_integer};

use super::{Refusal, bulk};
use crate::command::table::{Action, Argument, ArgumentKind, COMMANDS, Entry, Keys, LocalCommand};
use crate::command::{CommandError, glob, integer, table};
use crate::router::LocalRequest;

/// The reply to `COMMAND`: the details of every command that the proxy implements.
pub(super) fn all() -> Reply {
    Reply::Array(COMMANDS.iter().map(|entry| details(entry)).collect())
}

/// The reply to `COMMAND COUNT`: the number of commands that the proxy implements.
pub(super) fn count() -> Reply {
    // The table is small, so the conversion cannot fail.
    Reply::Integer(i64::try_from(COMMANDS.len()).unwrap_or(i64::MAX))
}

/// `COMMAND INFO [command-name …]`. Returns null for each unknown name.
pub(super) fn info(names: &[Bytes]) -> Reply {
    if names.is_empty() {
        return all();
    }
    Reply::Array(names.iter().map(|name| table::find_by_name(name).map_or(Reply::Null, details)).collect())
}

/// `COMMAND DOCS [command-name …]`. Omits unknown names.
pub(super) fn docs(names: &[Bytes]) -> Reply {
    if names.is_empty() {
        Reply::Map(COMMANDS.iter().copied().map(documented).collect())
    } else {
        Reply::Map(names.iter().filter_map(|name| table::find_by_name(name)).map(documented).collect())
    }
}

/// Returns a command's entry in the `COMMAND DOCS` map.
pub(super) fn documented(entry: &'static Entry) -> (Reply, Reply) {
    (bulk(entry.name), documentation(entry))
}

/// `COMMAND LIST [FILTERBY MODULE name | ACLCAT category | PATTERN pattern]`. Includes the names of subcommands.
pub(super) fn list(arguments: &[Bytes]) -> Result<Reply, Refusal> {
    list_of(arguments, table::all())
}

/// Returns the reply to `COMMAND LIST` with these `arguments`, considering only the commands in `entries`.
pub(super) fn list_of(arguments: &[Bytes], entries: impl Iterator<Item = &'static Entry>) -> Result<Reply, Refusal> {
    let names = |wanted: &dyn Fn(&Entry) -> bool| {
        Ok(Reply::Array(entries.filter(|entry| wanted(entry)).map(|entry| bulk(entry.name)).collect()))
    };
    match arguments {
        [] => names(&|_| true),
        [word, filter, value] if word.eq_ignore_ascii_case(b"FILTERBY") => {
            if filter.eq_ignore_ascii_case(b"MODULE") {
                names(&|_| false)
            } else if filter.eq_ignore_ascii_case(b"ACLCAT") {
                // The filter names a category without its leading `@`.
                let is_wanted = |category: &str| {
                    category.strip_prefix('@').is_some_and(|name| value.eq_ignore_ascii_case(name.as_bytes()))
                };
                names(&|entry| entry.categories.iter().any(|category| is_wanted(category)))
            } else if filter.eq_ignore_ascii_case(b"PATTERN") {
                names(&|entry| glob::matches(value, entry.name.as_bytes()))
            } else {
                Err(CommandError::Syntax.into())
            }
        }
        _ => Err(CommandError::Syntax.into()),
    }
}

/// `COMMAND GETKEYS command [argument …]` or `COMMAND GETKEYSANDFLAGS`, whichever `command` is.
pub(super) fn keys(command: LocalCommand, words: &[Bytes]) -> Result<Reply, Refusal> {
    let with_flags = command == LocalCommand::CommandGetKeysAndFlags;
    let entry = table::find(words).map_err(|_| Refusal::syntax("ERR Invalid command specified"))?;
    let (flags, first, count) = match entry.keys {
        Keys::None => return Err(Refusal::syntax("ERR The command has no key arguments")),
        Keys::First(flags) => (flags, 1_usize, Some(1)),
        Keys::Counted(flags) => (flags, 2, words.get(1).and_then(|word| integer(word))),
    };
    let count = count.and_then(|count| usize::try_from(count).ok()).filter(|&count| count > 0);
    let keys = count.and_then(|count| words.get(first..first.checked_add(count)?)).filter(|_| entry.takes(words.len()));
    let keys = keys.ok_or_else(|| Refusal::syntax("ERR Invalid number of arguments specified for command"))?;
    let shown = |key: &Bytes| {
        let key = Reply::Bulk(key.clone());
        if with_flags { Reply::Array(vec![key, words_of(flags)]) } else { key }
    };
    Ok(Reply::Array(keys.iter().map(shown).collect()))
}

/// The `HELP` subcommand of a container command such as `CLIENT`: the syntax and summary of each subcommand.
pub(super) fn help(container: &'static str) -> Reply {
    let mut lines =
        vec![format!("{} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:", container.to_uppercase())];
    for entry in COMMANDS.iter().filter(|entry| entry.name == container).flat_map(|entry| entry.subcommands) {
        lines.push(format!("{}{}", entry.last_word().to_uppercase(), syntax_of(entry.arguments)));
        lines.push(format!("    {}.", entry.summary));
    }
    Reply::Array(lines.into_iter().map(|line| Reply::Status(line.into())).collect())
}

/// Returns the ten-element array that describes a command in `COMMAND INFO`.
pub(super) fn details(entry: &Entry) -> Reply {
    let (first, last, step) = entry.keys.positions();
    let subcommands = if entry.subcommands.is_empty() {
        Reply::Set(Vec::new())
    } else {
        Reply::Array(entry.subcommands.iter().map(details).collect())
    };
    Reply::Array(vec![
        bulk(entry.name),
        Reply::Integer(i64::from(entry.arity)),
        words_of(entry.flags),
        Reply::Integer(first),
        Reply::Integer(last),
        Reply::Integer(step),
        words_of(entry.categories),
        Reply::Set(entry.tips.iter().map(|&tip| bulk(tip)).collect()),
        Reply::Set(key_specification(entry.keys).into_iter().collect()),
        subcommands,
    ])
}

/// Returns the Redis 7 key specification: either one key after the command name, or a count followed by that many keys.
fn key_specification(keys: Keys) -> Option<Reply> {
    let (flags, find, slots) = match keys {
        Keys::None => return None,
        Keys::First(flags) => (flags, "range", [("lastkey", 0), ("keystep", 1), ("limit", 0)]),
        Keys::Counted(flags) => (flags, "keynum", [("keynumidx", 0), ("firstkey", 1), ("keystep", 1)]),
    };
    let typed =
        |kind, specification| Reply::Map(vec![(bulk("type"), bulk(kind)), (bulk("spec"), Reply::Map(specification))]);
    Some(Reply::Map(vec![
        (bulk("flags"), words_of(flags)),
        (bulk("begin_search"), typed("index", vec![(bulk("index"), Reply::Integer(1))])),
        (bulk("find_keys"), typed(find, slots.map(|(name, slot)| (bulk(name), Reply::Integer(slot))).into())),
    ]))
}

fn documentation(entry: &Entry) -> Reply {
    let mut fields = vec![
        (bulk("summary"), bulk(entry.summary)),
        (bulk("since"), bulk(entry.since)),
        (bulk("group"), bulk(entry.group)),
        (bulk("complexity"), bulk(entry.complexity)),
    ];
    if !entry.arguments.is_empty() {
        fields.push((bulk("arguments"), arguments(entry.arguments)));
    }
    if !entry.subcommands.is_empty() {
        let subcommands = entry.subcommands.iter().map(|entry| (bulk(entry.name), documentation(entry)));
        fields.push((bulk("subcommands"), Reply::Map(subcommands.collect())));
    }
    Reply::Map(fields)
}

fn arguments(arguments: &[Argument]) -> Reply {
    Reply::Array(arguments.iter().map(argument).collect())
}

fn argument(argument: &Argument) -> Reply {
    let mut fields = vec![(bulk("name"), bulk(argument.name)), (bulk("type"), bulk(argument.kind.name()))];
    if argument.kind == ArgumentKind::Key {
        fields.push((bulk("key_spec_index"), Reply::Integer(0)));
    }
    if let Some(token) = argument.token {
        fields.push((bulk("token"), bulk(token)));
    }
    if !argument.flags.is_empty() {
        fields.push((bulk("flags"), words_of(argument.flags)));
    }
    if !argument.arguments.is_empty() {
        fields.push((bulk("arguments"), self::arguments(argument.arguments)));
    }
    Reply::Map(fields)
}

/// Encodes flags or categories as a set of simple strings.
fn words_of(words: &[&'static str]) -> Reply {
    Reply::Set(words.iter().map(|&word| Reply::Status(word.into())).collect())
}

/// Formats the usage syntax of `arguments`, each preceded by a space.
fn syntax_of(arguments: &[Argument]) -> String {
    arguments.iter().flat_map(|argument| [" ".to_owned(), syntax(argument)]).collect()
}

fn syntax(argument: &Argument) -> String {
    let value = match argument.kind {
        ArgumentKind::PureToken => String::new(),
        ArgumentKind::OneOf => {
            format!("<{}>", argument.arguments.iter().map(syntax).collect::<Vec<_>>().join(" | "))
        }
        ArgumentKind::Block => syntax_of(argument.arguments).trim_start().to_owned(),
        _ => format!("<{}>", argument.name),
    };
    let value = if argument.flags.contains(&"multiple") { format!("{value} [{value} ...]") } else { value };
    let written = match (argument.token, value.as_str()) {
        (Some(token), "") => token.to_owned(),
        (Some(token), value) => format!("{token} {value}"),
        (None, _) => value,
    };
    if argument.flags.contains(&"optional") { format!("[{written}]") } else { written }
}

/// Maximum nesting depth accepted in the upstream's description of one command in a `COMMAND` reply. Real descriptions
/// are far shallower.
const ENTRY_NESTING: usize = 64;

/// How to answer a request of the `COMMAND` family when there is an upstream.
#[derive(Debug)]
pub enum CommandQuery {
    /// The proxy can answer the `COMMAND` query with this reply, without asking the upstream.
    Known(Reply),
    /// The `COMMAND` query must be sent to the upstream, and the proxy's lock commands merged into its reply.
    Ask(Merge),
}

/// A `COMMAND` query to send to the upstream, and the descriptions of the proxy's lock commands to merge into its
/// reply.
#[derive(Debug)]
pub struct Merge {
    words: Vec<Bytes>,
    part: OwnPart,
    /// Whether the client's `COMMAND` query named a lock command. If so, the proxy's entries can form a valid reply
    /// without the upstream's.
    is_named: bool,
}

/// What the proxy adds about its lock commands to the upstream's reply to a `COMMAND` query.
#[derive(Debug)]
enum OwnPart {
    /// The upstream's reply is passed on unchanged.
    Nothing,
    /// The number of lock commands is added to the upstream's count.
    Count,
    /// These array elements, which describe the proxy's lock commands, are inserted before those in the upstream's
    /// reply.
    Elements(Vec<Reply>),
    /// These map entries, which document the proxy's lock commands, are appended to those in the upstream's reply.
    Pairs(Vec<(Reply, Reply)>),
    /// One slot per command name that the client asked about: the proxy's entry for a lock command, or `None`. The
    /// elements of the upstream's reply fill the `None` slots in order.
    Slots(Vec<Option<Reply>>),
}

/// Returns the command table's entry for `name` if it is one of the proxy's lock commands. Returns `None` for all other
/// commands, which the upstream describes.
fn own(name: &[u8]) -> Option<&'static Entry> {
    table::find_by_name(name).filter(|entry| matches!(entry.action, Action::Lock(_)))
}

fn all_own() -> impl Iterator<Item = &'static Entry> {
    table::all().filter(|entry| matches!(entry.action, Action::Lock(_)))
}

impl CommandQuery {
    /// Decides whether the proxy can answer a `COMMAND` request itself, or must merge its lock commands into the
    /// upstream's reply. Fails if `request` is neither `COMMAND` nor one of its subcommands.
    pub fn of(request: &LocalRequest) -> Result<Self, CommandError> {
        use LocalCommand as C;
        let names = &request.arguments;
        let is_named = names.iter().any(|name| own(name).is_some());
        let ask = |subcommand: Option<&'static str>, names: &mut dyn Iterator<Item = &Bytes>, part| {
            let words =
                [Some("COMMAND"), subcommand].into_iter().flatten().map(|word| Bytes::from_static(word.as_bytes()));
            Self::Ask(Merge { words: words.chain(names.cloned()).collect(), part, is_named })
        };
        let details =
            |entries: &mut dyn Iterator<Item = &'static Entry>| OwnPart::Elements(entries.map(details).collect());
        let documented =
            |entries: &mut dyn Iterator<Item = &'static Entry>| OwnPart::Pairs(entries.map(documented).collect());
        Ok(match request.command {
            C::Command => ask(None, &mut [].iter(), details(&mut all_own())),
            C::CommandCount => ask(Some("COUNT"), &mut [].iter(), OwnPart::Count),
            C::CommandList => {
                let Ok(Reply::Array(listed)) = list_of(names, all_own()) else {
                    // Let the upstream report the syntax error.
                    return Ok(ask(Some("LIST"), &mut names.iter(), OwnPart::Nothing));
                };
                ask(Some("LIST"), &mut names.iter(), OwnPart::Elements(listed))
            }
            C::CommandInfo if names.is_empty() => ask(Some("INFO"), &mut [].iter(), details(&mut all_own())),
            C::CommandInfo => {
                let slots: Vec<_> = names.iter().map(|name| own(name).map(self::details)).collect();
                if slots.iter().all(Option::is_some) {
                    return Ok(Self::Known(Reply::Array(slots.into_iter().flatten().collect())));
                }
                let others: Vec<_> = names.iter().filter(|name| own(name).is_none()).collect();
                let part = if others.len() == names.len() { OwnPart::Nothing } else { OwnPart::Slots(slots) };
                ask(Some("INFO"), &mut others.into_iter(), part)
            }
            C::CommandDocs if names.is_empty() => ask(Some("DOCS"), &mut [].iter(), documented(&mut all_own())),
            C::CommandDocs => {
                let part = documented(&mut names.iter().filter_map(|name| own(name)));
                let others: Vec<_> = names.iter().filter(|name| own(name).is_none()).collect();
                match part {
                    OwnPart::Pairs(pairs) if others.is_empty() => Self::Known(Reply::Map(pairs)),
                    part => ask(Some("DOCS"), &mut others.into_iter(), part),
                }
            }
            C::CommandGetKeys | C::CommandGetKeysAndFlags => {
                let with_flags = request.command == C::CommandGetKeysAndFlags;
                if names.first().is_some_and(|name| own(name).is_some()) {
                    let keys = keys(request.command, names);
                    return Ok(Self::Known(keys.unwrap_or_else(Reply::from)));
                }
                let subcommand = if with_flags { "GETKEYSANDFLAGS" } else { "GETKEYS" };
                ask(Some(subcommand), &mut names.iter(), OwnPart::Nothing)
            }
            _ => return Err(CommandError::Syntax),
        })
    }
}

impl Merge {
    /// Appends the request for the upstream to `out`.
    pub fn encode(&self, out: &mut BytesMut) {
        let words: Vec<&[u8]> = self.words.iter().map(AsRef::as_ref).collect();
        encode_request(&words, out);
    }

    /// Returns a reply to the `COMMAND` query that describes only the proxy's lock commands, for use without the
    /// upstream's reply. Returns `None` if that would not be a valid answer to the query.
    pub fn alone(self) -> Option<Reply> {
        match self.part {
            // `COMMAND DOCS` omits unknown names anyway, so a partial map is valid.
            OwnPart::Pairs(pairs) if self.is_named => Some(Reply::Map(pairs)),
            // A full listing with only the proxy's commands would imply that no others exist.
            _ => None,
        }
    }

    /// Merges the proxy's entries into the upstream's reply. Returns the reply unchanged if it has an unexpected shape.
    ///
    /// Dragonfly supports few of these subcommands. Its error for a query about all commands is passed on: redis-cli
    /// then falls back to its built-in hints and help, and gets the commands missing there, including the lock
    /// commands, from `COMMAND`.
    pub fn merge(self, answer: &[u8], version: Version) -> BytesMut {
        let is_unsupported = answer.first() == Some(&b'-')
            && ![&b"-NOAUTH"[..], b"-NOPERM"].iter().any(|prefix| answer.starts_with(prefix));
        if is_unsupported {
            let mut out = BytesMut::new();
            match self.alone() {
                Some(reply) => reply.encode(version, &mut out),
                None => out.extend_from_slice(answer),
            }
            return out;
        }
        merged(self.part, answer, version).unwrap_or_else(|| BytesMut::from(answer))
    }
}

fn merged(part: OwnPart, answer: &[u8], version: Version) -> Option<BytesMut> {
    let end = answer.windows(2).position(|pair| pair == b"\r\n")?;
    let header = answer.get(..end)?;
    let body = answer.get(end + 2..)?;
    let (kind, digits) = header.split_first()?;
    let count = parse_integer(digits)?;
    let mut out = BytesMut::with_capacity(answer.len() + 4_096);
    let line = |count: i64| format!("{}{count}\r\n", char::from(*kind));
    match (part, kind) {
        (OwnPart::Count, b':') => {
            out.extend_from_slice(line(count.checked_add(i64::try_from(all_own().count()).ok()?)?).as_bytes());
        }
        (OwnPart::Elements(elements), b'*' | b'~') => {
            out.extend_from_slice(line(count.checked_add(i64::try_from(elements.len()).ok()?)?).as_bytes());
            // The proxy's entries go first: redis-cli stops reading the `COMMAND` list at the first entry with an
            // unexpected format, and all of Dragonfly's have one.
            for element in elements {
                element.encode(version, &mut out);
            }
            out.extend_from_slice(body);
        }
        (OwnPart::Pairs(pairs), b'*' | b'%') => {
            let each = if *kind == b'%' { 1 } else { 2 };
            out.extend_from_slice(line(count.checked_add(i64::try_from(pairs.len()).ok()? * each)?).as_bytes());
            out.extend_from_slice(body);
            for (name, value) in pairs {
                name.encode(version, &mut out);
                value.encode(version, &mut out);
            }
        }
        (OwnPart::Slots(slots), b'*') => {
            out.extend_from_slice(line(i64::try_from(slots.len()).ok()?).as_bytes());
            let mut rest = body;
            for slot in slots {
                if let Some(reply) = slot {
                    reply.encode(version, &mut out);
                    continue;
                }
                let scan = ReplyScanner::new(ENTRY_NESTING).scan(rest).ok()?;
                scan.ended?;
                let (element, after) = rest.split_at_checked(scan.consumed)?;
                out.extend_from_slice(element);
                rest = after;
            }
        }
        _ => return None,
    }
    Some(out)
}

#[cfg(test)]
mod tests;
