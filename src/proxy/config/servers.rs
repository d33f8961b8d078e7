//! Reads the keys that contain addresses, with their credentials and TLS settings.
//!
//! The proxy connects to the primaries and to the upstream. Each is a single server or a Sentinel service; the upstream
//! may also be a list of servers of which one is the primary. The proxy listens on the addresses in `listen`, and on
//! `admin.listen` for operators.
//! TLS settings come from a `tls:` field or from the query of a `rediss://` URL.

use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use redlock_core::members::is_member_name;
use redlock_net::files::quote;
use redlock_net::stray_character;
use redlock_net::tls::{ClientFiles, ClientTls, FieldValue, FileError, Files, ServerFiles, ServerTls, Tls, TlsFields};

use super::error::Finding;
use super::raw::{PathStep, Raw};
use super::read::{ListEntry, Values, boolean, integer, listed, mapping, quotable, secret, text};
use super::settings::{Given, Origin, Shown, named};
use super::{Address, Endpoint, Key, Listen, PrimaryAddress, Secret, SentinelService, Upstream, keys};
use crate::limits::{LISTEN_DEFAULT, LISTENERS, PRIMARIES, UPSTREAM_SERVERS};

/// Returns an error message if `one` and `other` are the same server or have the same name. `path` locates
/// `other` in the configuration.
fn conflict(one: &PrimaryAddress, other: &PrimaryAddress, path: &str) -> Option<String> {
    let is_same = match other {
        PrimaryAddress::Server(server) => one.is_server(server),
        PrimaryAddress::Service { service, .. } => one.is_service(service),
        PrimaryAddress::Slot { slot, .. } => one.slot() == Some(*slot),
    };
    let name = |primary: &PrimaryAddress| primary.name().map_or_else(|| primary.to_string(), str::to_owned);
    if is_same {
        Some(format!("is the same server as {path}; it has one vote, name it once"))
    } else if name(one) != name(other) && one.to_string() != other.to_string() {
        None
    } else if one.name().or(other.name()).is_none() {
        Some(format!("has the service name of {path}; give each a `name` of its own, the same on every proxy"))
    } else {
        Some(format!("has the name of {path}; give each one of its own"))
    }
}

/// The fields of a server entry, before they are checked against each other.
#[derive(Default)]
pub(super) struct ServerFields {
    address: Option<Endpoint>,
    user: Option<String>,
    password: Option<Secret>,
    pub(super) password_file: Option<String>,
    /// The `tls:` field, left unparsed until the entry's other fields have been read.
    pub(super) tls: Option<Raw>,
    name: Option<String>,
}

impl ServerFields {
    /// Stores the field `name` of a server entry if it is `user`, `password`, `password_file` or `tls`, and returns
    /// whether its value is valid. Returns `None` for any other field.
    pub(super) fn credential(&mut self, name: &str, raw: &Raw) -> Option<Result<(), String>> {
        Some(match name {
            "user" => text(raw).map(|user| self.user = Some(user.to_owned()).filter(|user| !user.is_empty())),
            "password" => secret(raw).map(|password| self.password = password),
            "password_file" => text(raw).map(|path| self.password_file = Some(path.to_owned())),
            "tls" => {
                self.tls = Some(raw.clone());
                Ok(())
            }
            _ => return None,
        })
    }
}

impl Values {
    /// Returns whether `key` has a value other than null, an empty list or blank text.
    pub(super) fn is_set(&self, key: &Key) -> bool {
        self.settings.given(key).is_some_and(|given| {
            given.value != Raw::Nothing && given.value != Raw::List(Vec::new()) && !is_empty(&given.value)
        })
    }

    /// Reads the primaries. The result is empty if the list is invalid, or if only an upstream is configured.
    pub(super) fn primaries(&mut self) -> Vec<PrimaryAddress> {
        let key = &keys::PRIMARIES;
        if let Some(slots) = self.cluster() {
            if self.is_set(key) {
                self.report(&keys::CLUSTER, "conflicts with `primaries`; keep one of the two");
            }
            self.show(key, "[]");
            return slots;
        }
        if !self.is_set(key) && self.is_set(&keys::UPSTREAM) {
            self.warn(key, "none is named: commands are relayed, and lock commands are refused");
            self.show(key, "[]");
            return Vec::new();
        }
        if !self.is_given(key) {
            if let Some(place) = self.settings.location_of_missing() {
                let text = "none is named; name them with --primary or --cluster, or try `redlock-proxy dev`";
                self.problems.push(Finding::new(place, key.path, text));
            }
            return Vec::new();
        }
        let mut primaries: Vec<PrimaryAddress> = Vec::new();
        let mut lines = Vec::new();
        for mut entry in self.entries(key, PRIMARIES, "10.0.0.1:6379").unwrap_or_default() {
            let Some((primary, shown)) = self.primary(&mut entry) else { continue };
            let conflict = |(index, other)| conflict(&primary, other, &format!("{}[{index}]", key.path));
            if let Some(text) = primaries.iter().enumerate().find_map(conflict) {
                self.entry_error(&entry, text);
            }
            lines.extend(shown);
            primaries.push(primary);
        }
        self.show_list(key, lines);
        primaries
    }

    /// Reads one entry of `primaries`, and returns it with the lines that the `check` subcommand prints for it. Returns
    /// `None` if it is invalid.
    fn primary(&mut self, entry: &mut ListEntry<'_>) -> Option<(PrimaryAddress, Vec<String>)> {
        entry.value = mapping(std::mem::replace(&mut entry.value, Raw::Nothing));
        if is_malformed_mapping(&entry.value) {
            let text = "is no mapping; write one as `{sentinels: ['host:26379'], service: NAME}`, and several as \
                        `[{…}, {…}]`";
            self.entry_error(entry, text.to_owned());
            return None;
        }
        if !is_service(&entry.value) {
            let (server, file) = self.server(entry)?;
            let lines = Shown::endpoint(&server, file.as_deref());
            return Some((PrimaryAddress::Server(server), lines));
        }
        let ServiceEntry { service, member, mut lines } = self.service(entry)?;
        lines.extend(member.iter().map(|name| format!("name: {}", quote(name))));
        for (index, line) in lines.iter_mut().enumerate() {
            line.insert_str(0, if index == 0 { "- " } else { "  " });
        }
        Some((PrimaryAddress::Service { service, name: member }, lines))
    }

    /// Reads one server entry, and returns it with the path of its password file, if any. Returns `None` if it has no
    /// valid address.
    pub(super) fn server(&mut self, entry: &mut ListEntry<'_>) -> Option<(Endpoint, Option<String>)> {
        let before = self.problems.len();
        let mut fields = self.fields(entry);
        let Some(mut endpoint) = fields.address.take() else {
            if self.problems.len() == before {
                self.entry_error(entry, "has no address; write `address: host:port`".to_owned());
            }
            return None;
        };
        if matches!(endpoint.address, Address::Tcp { port: 0, .. }) {
            self.entry_error(entry, "the port is 0; write 1 to 65535".to_owned());
        }
        if fields.user.is_some() && endpoint.user.is_some() {
            self.entry_error(entry, "has its user in two places; keep one".to_owned());
        }
        if endpoint.password.is_some() && (fields.password.is_some() || fields.password_file.is_some()) {
            self.entry_error(entry, "has its password in two places; keep one".to_owned());
            fields.password = None;
            fields.password_file = None;
        }
        if let Some(warning) = endpoint.password.as_ref().and_then(Secret::warning) {
            self.warn_entry(entry, &format!("its password {warning}"));
        }
        fields.user = endpoint.user.take().or(fields.user);
        fields.password = endpoint.password.take().or(fields.password);
        let file = fields.password_file.clone();
        let tls = fields.tls.take();
        endpoint.name = fields.name.take();
        (endpoint.user, endpoint.password) = self.credentials(entry, fields);
        if tls.is_some() && matches!(endpoint.address, Address::Unix(_)) {
            self.entry_error(entry, "is a Unix socket, on which there is no TLS; leave `tls` out".to_owned());
        } else {
            endpoint.tls = self.client_tls(entry, tls, endpoint.tls.take());
        }
        Some((endpoint, file))
    }

    /// Returns the user and password of a server entry, each `None` if it is not set. Reads the password file if there
    /// is one.
    pub(super) fn credentials(
        &mut self,
        entry: &ListEntry<'_>,
        fields: ServerFields,
    ) -> (Option<String>, Option<Secret>) {
        let before = self.problems.len();
        let ServerFields { user, password, password_file, .. } = fields;
        if password.is_some() && password_file.is_some() {
            self.entry_error(entry, "has its password in two places; keep one".to_owned());
        }
        let from_file = password_file.as_deref().and_then(|path| {
            let part = [entry.part.as_slice(), &[PathStep::Key("password_file".to_owned(), 0)]].concat();
            self.password_file(path, &entry.origin.place(&part), &named(entry.key.path, &part))
        });
        let password = password.or(from_file);
        if let Some(warning) = user.as_deref().and_then(stray_character) {
            self.warn_entry(entry, &format!("its user {warning}"));
        }
        if user.is_some() && password.is_none() && self.problems.len() == before {
            self.entry_error(entry, "has a user but no password; give both or none".to_owned());
        }
        (user, password)
    }

    /// Reads the fields of a server entry.
    fn fields(&mut self, entry: &mut ListEntry<'_>) -> ServerFields {
        let mut fields = ServerFields::default();
        let is_primary = is_primary(entry);
        self.each_field(entry, |name, raw| match name {
            "address" => {
                fields.address = Some(Endpoint::from_str(text(raw)?).map_err(|error| error.to_string())?);
                Ok(())
            }
            "name" if is_primary => member_name(raw).map(|name| fields.name = Some(name)),
            _ => fields.credential(name, raw).unwrap_or_else(|| {
                let known = "`address`, `user`, `password`, `password_file`";
                let rest = if is_primary { ", `tls` and `name` are" } else { " and `tls` are" };
                Err(format!("is not known here; {known}{rest}"))
            }),
        });
        fields
    }
}

/// Returns whether `entry` is a primary, as opposed to the upstream or a sentinel.
fn is_primary(entry: &ListEntry<'_>) -> bool {
    entry.key.path == keys::PRIMARIES.path && entry.part.len() == 1
}

fn member_name(raw: &Raw) -> Result<String, String> {
    let name = text(raw)?;
    if !is_member_name(name) {
        let name = quotable(raw).unwrap_or_default();
        return Err(format!("`{name}` is no name; it is one word, without `+` or `=` in front"));
    }
    Ok(name.to_owned())
}

fn is_service(value: &Raw) -> bool {
    matches!(value, Raw::Map(fields) if fields.iter().any(|(name, _)| name == "sentinels" || name == "service"))
}

/// Returns whether the text of a flag or environment variable starts with `{`, like a YAML mapping. Called after
/// parsing it as a mapping has failed.
fn is_malformed_mapping(value: &Raw) -> bool {
    matches!(value, Raw::Loose { text, .. } if text.trim_start().starts_with('{'))
}

/// A Sentinel service as read from the configuration.
struct ServiceEntry {
    service: SentinelService,
    /// The `name` field, by which all proxies identify this primary. `None` if it is not set, or if the service is the
    /// upstream.
    member: Option<String>,
    /// The lines that the `check` subcommand prints for this Sentinel service.
    lines: Vec<String>,
}

impl Values {
    /// Reads the upstream, if one is configured.
    pub(super) fn upstream(&mut self) -> Option<Upstream> {
        let key = &keys::UPSTREAM;
        let given = self.settings.given(key).cloned();
        let given =
            given.filter(|given| !matches!(given.value, Raw::Nothing | Raw::Refused) && !is_empty(&given.value));
        let Some(Given { value, origin }) = given else {
            self.show(key, "null");
            return None;
        };
        let value = mapping(value);
        if is_malformed_mapping(&value) {
            self.report(key, "is no mapping; write it as `{sentinels: ['host:26379'], service: NAME}`");
            return None;
        }
        let is_list = matches!(value, Raw::List(_))
            || matches!(&value, Raw::Text(text) | Raw::Loose { text, .. } if names_several(text));
        if is_list {
            let entries = self.entries(key, UPSTREAM_SERVERS, "10.0.0.1:6379")?;
            let (servers, lines) = self.distinct_servers(entries);
            self.show_list(key, lines);
            return Some(Upstream::Servers(servers));
        }
        let mut entry = ListEntry { key, value, origin, part: Vec::new() };
        if is_service(&entry.value) {
            let ServiceEntry { service, lines, .. } = self.service(&mut entry)?;
            self.show_list(key, lines);
            return Some(Upstream::Service(service));
        }
        let (server, file) = self.server(&mut entry)?;
        match Shown::endpoint(&server, file.as_deref()).as_slice() {
            [address] => self.show(key, address.trim_start_matches("- ")),
            // Strip the list-item prefix, since a single server is displayed as a plain mapping.
            lines => {
                self.show_list(key, lines.iter().map(|line| line.get(2..).unwrap_or_default().to_owned()).collect());
            }
        }
        Some(Upstream::Server(server))
    }

    /// Reads `{sentinels: […], service: NAME}`, with the connection settings for the servers that the sentinels report.
    fn service(&mut self, entry: &mut ListEntry<'_>) -> Option<ServiceEntry> {
        let mut sentinels = None;
        let mut name = None;
        let mut database = 0;
        let mut address_map = Vec::new();
        let mut fields = ServerFields::default();
        let is_primary = is_primary(entry);
        self.each_field(entry, |field, raw| match field {
            "name" if is_primary => member_name(raw).map(|name| fields.name = Some(name)),
            "sentinels" => {
                sentinels = Some(raw.clone());
                Ok(())
            }
            "service" => text(raw).map(|text| name = Some(text.to_owned()).filter(|name| !name.is_empty())),
            "address_map" => pairs_of_addresses(raw).map(|pairs| address_map = pairs),
            "database" => {
                let range = "the number of a database, such as 0";
                let number = integer(raw, range)?;
                database = u32::try_from(number).map_err(|_| format!("{number} is out of range; expected: {range}"))?;
                Ok(())
            }
            _ => fields.credential(field, raw).unwrap_or_else(|| {
                let known = "`sentinels`, `service`, `user`, `password`, `password_file`, `tls`, `database`";
                let rest = if is_primary { ", `address_map` and `name`" } else { " and `address_map`" };
                Err(format!("is not known here; {known}{rest} are"))
            }),
        });
        let before = self.problems.len();
        let file = fields.password_file.clone();
        let tls = fields.tls.take();
        let member = fields.name.take();
        let (user, password) = self.credentials(entry, fields);
        let tls = self.client_tls(entry, tls, None);
        let sentinels = sentinels.map_or_default(|raw| self.sentinels(entry, raw));
        if self.problems.len() == before && (sentinels.0.is_empty() || name.is_none()) {
            let text = "needs both; write `sentinels: [host:26379, …]` and `service: NAME`, as the sentinels call it";
            self.entry_error(entry, text.to_owned());
        }
        let (sentinels, shown_sentinels) = sentinels;
        let service = SentinelService { sentinels, name: name?, user, password, database, address_map, tls };
        let mut lines = vec!["sentinels:".to_owned()];
        lines.extend(shown_sentinels.iter().map(|line| format!("  {line}")));
        lines.push(format!("service: {}", quote(&service.name)));
        lines.extend(Shown::credentials(service.user.as_deref(), service.password.is_some(), file.as_deref()));
        if let Some(tls) = &service.tls {
            let lines_of_tls = client_lines(tls);
            let is_default = lines_of_tls.is_empty();
            lines.extend(if is_default { vec!["tls: true".to_owned()] } else { lines_of_tls });
        }
        if service.database != 0 {
            lines.push(format!("database: {}", service.database));
        }
        lines.extend(service.address_map.first().map(|_| "address_map:".to_owned()));
        lines.extend(shown_pairs(&service.address_map).map(|pair| format!("  {pair}")));
        Some(ServiceEntry { service, member, lines })
    }

    fn sentinels(&mut self, entry: &ListEntry<'_>, raw: Raw) -> (Vec<Endpoint>, Vec<String>) {
        let part = [entry.part.as_slice(), &[PathStep::Key("sentinels".to_owned(), 0)]].concat();
        let within = |value, part| ListEntry { key: entry.key, value, origin: entry.origin.clone(), part };
        let values = match listed(raw) {
            Ok(values) => split_addresses(values, &entry.origin),
            Err(other) => {
                let text = format!("is {}; it must be a list, as in `[\"10.0.0.1:26379\"]`", other.describe());
                self.entry_error(&within(Raw::Nothing, part), text);
                return Default::default();
            }
        };
        if values.is_empty() || values.len() > UPSTREAM_SERVERS {
            let text = format!("has {} entries; expected: 1 to {UPSTREAM_SERVERS} of them", values.len());
            self.entry_error(&within(Raw::Nothing, part), text);
            return Default::default();
        }
        let place = |index| [part.as_slice(), &[PathStep::Item(index)]].concat();
        let entries = values.into_iter().map(|(index, value)| within(value, place(index))).collect();
        self.distinct_servers(entries)
    }

    /// Reads a list of servers and reports duplicates. Also returns the lines that `check` displays.
    pub(super) fn distinct_servers(&mut self, entries: Vec<ListEntry<'_>>) -> (Vec<Endpoint>, Vec<String>) {
        let (mut servers, mut lines): (Vec<Endpoint>, Vec<String>) = Default::default();
        for mut entry in entries {
            let Some((server, file)) = self.server(&mut entry) else { continue };
            if servers.iter().any(|other| other.address == server.address) {
                self.entry_error(&entry, format!("{} is listed twice; keep one", server.address));
            }
            lines.extend(Shown::endpoint(&server, file.as_deref()));
            servers.push(server);
        }
        (servers, lines)
    }
}

/// Returns the lines that the `check` subcommand prints for a map of announced to reachable addresses.
pub(super) fn shown_pairs(address_map: &[(Address, Address)]) -> impl Iterator<Item = String> {
    address_map.iter().map(|(from, to)| format!("{}: {}", quote(&from.to_string()), quote(&to.to_string())))
}

pub(super) fn pairs_of_addresses(raw: &Raw) -> Result<Vec<(Address, Address)>, String> {
    let Raw::Map(pairs) = raw else {
        return Err(format!("is {}; write `{{'announced:6379': 'reachable:6379'}}`", raw.describe()));
    };
    let address = |text: &str| Address::from_str(text).map_err(|error| error.to_string());
    pairs.iter().map(|(from, to)| Ok((address(from)?, address(text(to)?)?))).collect()
}

/// Returns whether `text` is a comma-separated list of server addresses. A password or a path may also contain a comma,
/// so if the text can have one of those, every part must be a valid address.
fn names_several(text: &str) -> bool {
    let is_plain = !text.contains(['/', '@', '=', '{']);
    text.contains(',') && (is_plain || text.split(',').all(|part| Endpoint::from_str(part).is_ok()))
}

/// Splits each of the `entries` of an address list that is a list itself, as in `--primary a:1,b:2`. Returns each
/// address with the index to report in errors: in a file that of its entry, by which its line is found.
pub(super) fn split_addresses(entries: Vec<Raw>, origin: &Origin) -> Vec<(usize, Raw)> {
    let mut addresses = Vec::new();
    for (written_at, entry) in entries.into_iter().enumerate() {
        let is_list = matches!(&entry, Raw::Text(text) | Raw::Loose { text, .. } if names_several(text));
        let parts = if is_list { listed(entry).unwrap_or_else(|single| vec![single]) } else { vec![entry] };
        for part in parts {
            addresses.push((if origin.source().is_some() { written_at } else { addresses.len() }, part));
        }
    }
    addresses
}

/// Returns whether a variable or flag is blank, as in `REDLOCK_PROXY_UPSTREAM=`.
fn is_empty(value: &Raw) -> bool {
    matches!(value, Raw::Loose { text, .. } if text.trim().is_empty())
}

impl Values {
    /// Reads the listen addresses, and what is served on each.
    pub(super) fn listen(&mut self) -> Vec<Listen> {
        let key = &keys::LISTEN;
        let entries = self.entries(key, LISTENERS, LISTEN_DEFAULT);
        let mut listen: Vec<Listen> = Vec::new();
        if entries.is_none() {
            listen.extend(Address::from_str(LISTEN_DEFAULT).ok().map(Listen::from));
        }
        for mut entry in entries.unwrap_or_default() {
            let Some(one) = self.listen_entry(&mut entry) else { continue };
            let any_port = matches!(one.address, Address::Tcp { port: 0, .. });
            if !any_port && listen.iter().any(|other| other.address == one.address) {
                self.entry_error(&entry, format!("{} is listed twice; keep one", one.address));
            } else {
                listen.push(one);
            }
        }
        self.show_list(key, listen.iter().flat_map(shown).collect());
        listen
    }

    fn listen_entry(&mut self, entry: &mut ListEntry<'_>) -> Option<Listen> {
        entry.value = mapping(std::mem::replace(&mut entry.value, Raw::Nothing));
        let before = self.problems.len();
        let mut address = None;
        let mut locks_only = false;
        let mut tls = None;
        let mut replicas = false;
        let mut mode = None;
        let mut group = None;
        self.each_field(entry, |name, raw| match name {
            "address" => {
                address = Some(Address::with_tls(text(raw)?).map_err(|error| error.to_string())?);
                Ok(())
            }
            "tls" => {
                tls = Some(raw.clone());
                Ok(())
            }
            "locks_only" => {
                locks_only = boolean(raw, "true or false")?;
                Ok(())
            }
            "replicas" => boolean(raw, "true or false").map(|value| replicas = value),
            "mode" => file_mode(raw).map(|bits| mode = Some(bits)),
            "group" => group_number(raw).map(|number| group = Some(number)),
            _ => {
                Err("is not known here; `address`, `locks_only`, `replicas`, `mode`, `group` and `tls` are".to_owned())
            }
        });
        if address.is_none() && self.problems.len() == before {
            self.entry_error(entry, "has no address; write `address: host:port`".to_owned());
        }
        let (address, in_address) = address?;
        let tls = match (tls, in_address) {
            (Some(_), _) if matches!(address, Address::Unix(_)) => {
                self.entry_error(entry, "is a Unix socket, on which there is no TLS; leave `tls` out".to_owned());
                None
            }
            (Some(_), Some(_)) => {
                self.entry_error(entry, "has its TLS settings in two places; keep one".to_owned());
                None
            }
            (Some(written), None) => self.server_tls(entry, written),
            (None, tls) => tls.filter(|tls| self.check_files(entry, &**tls)),
        };
        if locks_only && replicas {
            self.entry_error(entry, "has `locks_only` and `replicas`; keep one".to_owned());
        }
        if mode.or(group).is_some() && !matches!(address, Address::Unix(_)) {
            self.entry_error(entry, "is no Unix socket; leave `mode` and `group` out".to_owned());
        }
        Some(Listen { address, locks_only, replicas, mode, group, tls })
    }
}

/// Parses a file mode. Only text is accepted, since a number may have been meant as octal or as decimal.
fn file_mode(raw: &Raw) -> Result<u32, String> {
    let mode = text(raw).ok().and_then(|digits| u32::from_str_radix(digits.trim(), 8).ok());
    mode.filter(|mode| *mode <= 0o777).ok_or_else(|| "is no mode; write octal digits in quotes: \"0660\"".to_owned())
}

fn group_number(raw: &Raw) -> Result<u32, String> {
    if let Ok(number) = integer(raw, "") {
        return u32::try_from(number).map_err(|_| format!("{number} is no group; write its name or number"));
    }
    let name = text(raw)?.trim();
    let groups = std::fs::read_to_string("/etc/group").unwrap_or_default();
    let number =
        groups.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.split(':').nth(1)?.parse().ok());
    number.ok_or_else(|| {
        format!("{} is not in /etc/group; write a name from there, or a number", quote(Secret::redact(name)))
    })
}

/// Returns the lines that `check` displays for a listener: only the address if it has no options.
fn shown(listen: &Listen) -> Vec<String> {
    let address = quote(&listen.address.to_string());
    let mut lines = if listen.locks_only { vec!["  locks_only: true".to_owned()] } else { Vec::new() };
    lines.extend(listen.replicas.then(|| "  replicas: true".to_owned()));
    lines.extend(listen.mode.map(|mode| format!("  mode: \"{mode:04o}\"")));
    lines.extend(listen.group.map(|group| format!("  group: {group}")));
    lines.extend(listen.tls.iter().flat_map(|tls| server_lines(tls)).map(|line| format!("  {line}")));
    if lines.is_empty() {
        return vec![format!("- {address}")];
    }
    lines.insert(0, format!("- address: {address}"));
    lines
}

impl Values {
    /// Reads `admin.listen`. A bare port binds to loopback, since the admin endpoint has no authentication.
    pub(super) fn admin(&mut self) -> Option<Address> {
        let key = &keys::ADMIN_LISTEN;
        let address = self.value(key, |raw| match raw {
            Raw::Nothing => Ok(None),
            Raw::Integer(port) => loopback(&port.to_string()).map(Some),
            raw => match text(raw)?.trim() {
                "" => Ok(None),
                port if port.bytes().all(|byte| byte.is_ascii_digit()) => loopback(port).map(Some),
                address => Address::from_str(address).map(Some).map_err(|error| error.to_string()),
            },
        });
        let address = address.flatten();
        self.show(key, address.as_ref().map_or("null".to_owned(), |address| quote(&address.to_string())));
        address
    }
}

fn loopback(port: &str) -> Result<Address, String> {
    let port = port.parse().map_err(|_| format!("{port} is no port; expected: 0 to {}", u16::MAX))?;
    Ok(Address::Tcp { host: "127.0.0.1".to_owned(), port })
}

impl FieldValue for Raw {
    fn text(&self) -> Result<&str, String> {
        text(self)
    }

    fn boolean(&self) -> Result<bool, String> {
        boolean(self, "true or false")
    }
}

impl Values {
    /// Reads a server's TLS settings from its `tls:` field or its URL. Reports files that cannot be used.
    pub(super) fn client_tls(
        &mut self,
        entry: &ListEntry<'_>,
        written: Option<Raw>,
        in_address: Option<Arc<ClientTls>>,
    ) -> Option<Arc<ClientTls>> {
        let has_defaults = |tls: &ClientTls| *tls.files() == ClientFiles::default();
        let tls = match written {
            Some(_) if in_address.as_deref().is_some_and(|tls| !has_defaults(tls)) => {
                self.entry_error(entry, "has its TLS settings in two places; keep one".to_owned());
                return None;
            }
            Some(raw) => {
                let fields = self.tls_fields(entry, raw, TlsFields::set_client)?;
                let files = fields.client().map_err(|text| self.entry_error(&tls_of(entry), text)).ok()?;
                Arc::new(ClientTls::new(files))
            }
            None => in_address?,
        };
        if tls.files().insecure {
            let text = "anybody can pose as this server: insecure_skip_verify";
            self.warn_entry(&tls_of(entry), text);
        }
        self.check_files(entry, &*tls).then_some(tls)
    }

    /// Reads a listener's `tls:` field.
    pub(super) fn server_tls(&mut self, entry: &ListEntry<'_>, written: Raw) -> Option<Arc<ServerTls>> {
        let fields = self.tls_fields(entry, written, TlsFields::set_server)?;
        let files = fields.server().map_err(|text| self.entry_error(&tls_of(entry), text)).ok()?;
        let tls = Arc::new(ServerTls::new(files));
        self.check_files(entry, &*tls).then_some(tls)
    }

    fn tls_fields(
        &mut self,
        entry: &ListEntry<'_>,
        written: Raw,
        set: impl Fn(&mut TlsFields, &str, &dyn FieldValue) -> Result<(), String>,
    ) -> Option<TlsFields> {
        let mut fields = TlsFields::default();
        let mut within = tls_of(entry);
        match written {
            Raw::Boolean(true) => return Some(fields),
            Raw::Map(_) => within.value = written,
            _ => {
                let text = "must be a mapping, such as `{ca_file: /etc/ssl/redis-ca.pem}`, or `true`".to_owned();
                self.entry_error(&within, text);
                return None;
            }
        }
        let before = self.problems.len();
        self.each_field(&mut within, |name, raw| set(&mut fields, name, raw));
        (self.problems.len() == before).then_some(fields)
    }

    /// Loads the TLS files once, so that the proxy does not start with unusable certificates. Returns whether they are
    /// usable.
    pub(super) fn check_files<F: Files>(&mut self, entry: &ListEntry<'_>, tls: &Tls<F>) -> bool {
        let Err(error) = tls.parts() else { return true };
        let FileError { field, .. } = &error;
        let mut within = tls_of(entry);
        if !field.is_empty() {
            within.part.push(PathStep::Key((*field).to_owned(), 0));
        }
        self.entry_error(&within, error.to_string());
        false
    }
}

/// Returns a list entry whose path points to the `tls:` field of `entry`, so that errors are reported at that field.
fn tls_of<'a>(entry: &ListEntry<'a>) -> ListEntry<'a> {
    let part = [entry.part.as_slice(), &[PathStep::Key("tls".to_owned(), 0)]].concat();
    ListEntry { key: entry.key, value: Raw::Nothing, origin: entry.origin.clone(), part }
}

/// Returns the lines that `check` displays for a server's `tls:`. There are none if all settings are defaults, since
/// `rediss://` implies them.
pub(super) fn client_lines(tls: &ClientTls) -> Vec<String> {
    let ClientFiles { ca, identity, server_name, insecure } = tls.files();
    let mut lines = Vec::new();
    lines.extend(ca.as_deref().map(|path| format!("  ca_file: {}", quote(&path.to_string_lossy()))));
    lines.extend(identity.iter().flat_map(identity_lines));
    lines.extend(server_name.as_deref().map(|name| format!("  server_name: {}", quote(name))));
    lines.extend(insecure.then(|| "  insecure_skip_verify: true".to_owned()));
    if !lines.is_empty() {
        lines.insert(0, "tls:".to_owned());
    }
    lines
}

/// Returns the lines that `check` displays for a listener's `tls:`.
pub(super) fn server_lines(tls: &ServerTls) -> Vec<String> {
    let ServerFiles { identity, client_ca } = tls.files();
    let client_ca = client_ca.as_deref().map(|path| format!("  client_ca_file: {}", quote(&path.to_string_lossy())));
    std::iter::once("tls:".to_owned()).chain(identity_lines(identity)).chain(client_ca).collect()
}

fn identity_lines((certificate, key): &(PathBuf, PathBuf)) -> [String; 2] {
    [("cert_file", certificate), ("key_file", key)]
        .map(|(name, path)| format!("  {name}: {}", quote(&path.to_string_lossy())))
}
