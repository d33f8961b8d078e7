//! The `users` setting: who may authenticate to the proxy, with which passwords and which rights.
//!
//! As in Redis, `AUTH password` means the user `default`. Without `users`, that is the only user: it has every right,
//! and the passwords of the `auth` section.
//!
//! `RESET` returns a connection to the state of a new one. `AUTH` cannot switch users in a transaction that has queued a
//! command on a lock, and a command that is refused aborts its transaction. `RBREAK`, `RPRIMARIES APPLY` and
//! `RPRIMARIES BEGIN` are logged with the user and the client's address.

use std::hint::black_box;
use std::sync::Arc;

use redlock_net::files::quote;

use super::adopt::pattern_warning;
use super::raw::{PathStep, Raw};
use super::read::{ListEntry, Values, boolean, listed, secret, text};
use super::settings::named;
use super::{Secret, keys};
use crate::limits::{USER_NAME_BYTES, USER_PATTERNS, USERS};
use crate::router::{ProxyPassword, Rights};

/// The name of the user that `AUTH password` authenticates.
pub const DEFAULT_USER: &str = "default";

/// A user of the proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    /// The name that clients send in `AUTH`.
    pub name: Arc<str>,
    /// The accepted passwords. Empty only for a `default` user that needs no authentication.
    pub passwords: Vec<Secret>,
    /// What the user may do.
    pub rights: Rights,
}

/// All users that clients can authenticate as, under one version of the configuration.
#[derive(Debug, PartialEq, Eq)]
pub struct Users {
    all: Vec<Arc<User>>,
    are_configured: bool,
    password: ProxyPassword,
    allows_anonymous: bool,
}

impl Users {
    /// Combines the entries of the `users` setting with the `passwords` of the `auth` section, which belong to a
    /// `default` user with every right. That user also exists if there are no entries.
    pub fn new(configured: &[Arc<User>], passwords: Vec<Secret>) -> Self {
        let are_configured = !configured.is_empty();
        let has_password = !passwords.is_empty();
        let mut all = configured.to_vec();
        if has_password || !are_configured {
            all.push(Arc::new(User { name: DEFAULT_USER.into(), passwords, rights: Rights::all() }));
        }
        let password =
            if are_configured || has_password { ProxyPassword::Required } else { ProxyPassword::NotRequired };
        Self { all, are_configured, password, allows_anonymous: false }
    }

    /// Applies `auth.allow_anonymous`.
    #[must_use]
    pub fn allowing_anonymous(self, allows_anonymous: bool) -> Self {
        Self { allows_anonymous, ..self }
    }

    /// Returns the user `name` if `password` is one of its passwords. A user without passwords may log in with any.
    pub fn authenticate(&self, name: &[u8], password: &[u8]) -> Option<&Arc<User>> {
        let user = self.find(name)?;
        let matches = |one: &Secret| constant_time_eq(password, one.expose().as_bytes());
        user.passwords.iter().fold(user.passwords.is_empty(), |any, one| any | matches(one)).then_some(user)
    }

    /// Returns the user with this name, if there is one.
    pub fn find(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.all.iter().find(|user| user.name.as_bytes() == name)
    }

    /// Returns the user of connections that have not sent `AUTH`, or `None` if they must authenticate first.
    pub fn anonymous(&self) -> Option<&Arc<User>> {
        self.find(DEFAULT_USER.as_bytes()).filter(|user| user.passwords.is_empty())
    }

    /// Returns whether the `users` setting has entries. If it has none, rights need not be checked.
    pub fn are_configured(&self) -> bool {
        self.are_configured
    }

    /// Returns whether the proxy checks the credentials in `AUTH` itself, instead of relaying them to the upstream.
    pub fn proxy_password(&self) -> ProxyPassword {
        self.password
    }

    /// Returns whether `auth.allow_anonymous` is set.
    pub fn allows_anonymous(&self) -> bool {
        self.allows_anonymous
    }

    /// Returns whether the proxy vouches for its clients, because it authenticates them or is told not to. Only then may
    /// they use its own credentials for the upstream.
    pub fn are_trusted(&self) -> bool {
        self.password == ProxyPassword::Required || self.allows_anonymous
    }
}

/// Constant-time comparison. The running time depends only on the client's input, so it reveals neither where the two
/// differ nor the password's length.
pub(crate) fn constant_time_eq(given: &[u8], password: &[u8]) -> bool {
    let mut difference = u8::from(given.len() != password.len());
    for (given, right) in given.iter().zip(password.iter().cycle()) {
        difference |= black_box(given ^ right);
    }
    black_box(difference) == 0
}

/// The fields of one entry of `users`, each valid by itself.
#[derive(Default)]
struct UserFields {
    name: Option<String>,
    password: PasswordFields,
    second_password: PasswordFields,
    nopass: bool,
    lock: Vec<String>,
    inspect: Vec<String>,
    break_: Vec<String>,
    relay: bool,
    admin: bool,
}

/// One password of a user, given either directly or as the path of a file.
#[derive(Default)]
struct PasswordFields {
    inline: Option<Secret>,
    file: Option<String>,
}

const EXAMPLE: &str = "`- {name: billing, password_file: /run/secrets/billing, lock: [\"billing:*\"]}`";

impl Values {
    /// Reads `users`. `has_password` says whether `auth.password` is set, which defines the user `default`.
    pub(super) fn users(&mut self, has_password: bool) -> Vec<Arc<User>> {
        let key = &keys::USERS;
        let is_list = |raw: &Raw| match listed(raw.clone()) {
            Ok(_) => Ok(()),
            Err(other) => Err(format!("is {}; it must be a list of users, as in {EXAMPLE}", other.describe())),
        };
        let has_entries = self.is_set(key) && self.value(key, is_list).is_some();
        let entries = if has_entries { self.entries(key, USERS, "") } else { None };
        let mut users: Vec<Arc<User>> = Vec::new();
        let mut lines = Vec::new();
        for mut entry in entries.unwrap_or_default() {
            let Some(fields) = self.user_fields(&mut entry) else { continue };
            for text in [&fields.lock, &fields.inspect, &fields.break_]
                .into_iter()
                .flatten()
                .filter_map(|it| pattern_warning(it))
            {
                self.warn_entry(&entry, &text);
            }
            let Some(user) = self.user(&entry, &fields) else { continue };
            if users.iter().any(|other| other.name == user.name) {
                self.entry_error(&entry, "has the same name as an earlier user; keep one of the two".to_owned());
            } else if has_password && &*user.name == DEFAULT_USER {
                let text = "is the user `default`, which `auth.password` defines too; move that password here";
                self.entry_error(&entry, text.to_owned());
            }
            lines.extend(fields.lines(&user.name));
            users.push(Arc::new(user));
        }
        if users.is_empty() {
            self.show(key, "[]");
            return users;
        }
        if has_password {
            let text = "does not restrict clients that know `auth.password`; move it to a user named `default`";
            self.warn(key, text);
        }
        self.show_list(key, lines);
        users
    }

    /// Reads the fields of one entry of `users`. Returns `None` after recording an error.
    fn user_fields(&mut self, entry: &mut ListEntry<'_>) -> Option<UserFields> {
        if !matches!(entry.value, Raw::Map(_)) {
            self.entry_error(entry, format!("is {}; a user is a mapping, as in {EXAMPLE}", entry.value.describe()));
            return None;
        }
        let before = self.problems.len();
        let mut fields = UserFields::default();
        let path =
            |raw: &Raw| if *raw == Raw::Nothing { Ok(None) } else { text(raw).map(|path| Some(path.to_owned())) };
        self.each_field(entry, |name, raw| {
            match name {
                "name" => fields.name = Some(user_name(raw)?),
                "password" => fields.password.inline = secret(raw)?,
                "password_file" => fields.password.file = path(raw)?,
                "second_password" => fields.second_password.inline = secret(raw)?,
                "second_password_file" => fields.second_password.file = path(raw)?,
                "nopass" => fields.nopass = boolean(raw, "true or false")?,
                "lock" => fields.lock = patterns(raw)?,
                "inspect" => fields.inspect = patterns(raw)?,
                "break" => fields.break_ = patterns(raw)?,
                "relay" => fields.relay = boolean(raw, "true or false")?,
                "admin" => fields.admin = boolean(raw, "true or false")?,
                _ => {
                    return Err("is not a field of a user; expected: `name`, `password`, `password_file`, \
                                `second_password`, `second_password_file`, `nopass`, `lock`, `inspect`, `break`, `relay`, \
                                `admin`"
                        .to_owned());
                }
            }
            Ok(())
        });
        (self.problems.len() == before).then_some(fields)
    }

    /// Builds a user from its fields, and reads its password files. Returns `None` after recording an error.
    fn user(&mut self, entry: &ListEntry<'_>, fields: &UserFields) -> Option<User> {
        let before = self.problems.len();
        let first = self.user_password(entry, "password", &fields.password);
        let second = self.user_password(entry, "second_password", &fields.second_password);
        let error = match fields.name.as_deref() {
            _ if self.problems.len() > before => return None,
            None => "has no `name`",
            Some(name) if fields.nopass && name != DEFAULT_USER => {
                "has `nopass`, which only the user `default` may have; give this user a password"
            }
            Some(_) if fields.nopass && (first.is_some() || second.is_some()) => {
                "has both `nopass` and a password; keep one of the two"
            }
            Some(_) if !fields.nopass && first.is_none() => "has no password; set `password` or `password_file`",
            Some(name) => {
                let [lock, inspect, break_] =
                    [&fields.lock, &fields.inspect, &fields.break_].map(|patterns| patterns.iter().collect());
                let rights = Rights { lock, inspect, break_, relay: fields.relay, admin: fields.admin };
                return Some(User { name: name.into(), passwords: first.into_iter().chain(second).collect(), rights });
            }
        };
        self.entry_error(entry, error.to_owned());
        None
    }

    /// Returns the password that a user's entry gives in the field `name`, or in the file that `{name}_file` names.
    fn user_password(&mut self, entry: &ListEntry<'_>, name: &str, fields: &PasswordFields) -> Option<Secret> {
        let Some(path) = &fields.file else { return fields.inline.clone() };
        if fields.inline.is_some() {
            self.entry_error(entry, format!("has both `{name}` and `{name}_file`; keep one of the two"));
            return None;
        }
        let part = [entry.part.as_slice(), &[PathStep::Key(format!("{name}_file"), 0)]].concat();
        self.password_file(path, &entry.origin.place(&part), &named(entry.key.path, &part))
    }
}

impl UserFields {
    /// Formats the user `name` as a list item for the `check` subcommand. Passwords are redacted.
    fn lines(&self, name: &str) -> Vec<String> {
        let mut lines = vec![format!("- name: {}", quote(name))];
        for (field, password) in [("password", &self.password), ("second_password", &self.second_password)] {
            lines.extend(password.inline.iter().map(|_| format!("  {field}: {}", quote(Secret::REDACTED))));
            lines.extend(password.file.iter().map(|path| format!("  {field}_file: {}", quote(path))));
        }
        lines.extend(self.nopass.then(|| "  nopass: true".to_owned()));
        for (field, patterns) in [("lock", &self.lock), ("inspect", &self.inspect), ("break", &self.break_)] {
            let patterns: Vec<String> = patterns.iter().map(|pattern| quote(pattern)).collect();
            lines.push(format!("  {field}: [{}]", patterns.join(", ")));
        }
        lines.push(format!("  relay: {}", self.relay));
        lines.push(format!("  admin: {}", self.admin));
        lines
    }
}

/// Reads a user's name. It must be one printable word, since it appears in errors and in `CLIENT LIST`.
fn user_name(raw: &Raw) -> Result<String, String> {
    let name = text(raw)?;
    if (1..=USER_NAME_BYTES).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_graphic()) {
        Ok(name.to_owned())
    } else {
        Err(format!("is not a valid name; expected: 1 to {USER_NAME_BYTES} ASCII characters without spaces"))
    }
}

/// Reads the lock names on which a user has one right: a list of patterns, or a single one.
fn patterns(raw: &Raw) -> Result<Vec<String>, String> {
    let expected = "expected: key patterns, such as `[\"billing:*\"]`, or `[\"*\"]` for all locks";
    let entries = match listed(raw.clone()) {
        Ok(entries) => entries,
        Err(Raw::Nothing) => Vec::new(),
        Err(other) => return Err(format!("is {}; {expected}", other.describe())),
    };
    if entries.len() > USER_PATTERNS {
        return Err(format!("has {} patterns; expected: at most {USER_PATTERNS}", entries.len()));
    }
    let pattern = |entry: &Raw| match text(entry) {
        Ok("") => Err(format!("has an empty pattern; {expected}")),
        Ok(pattern) => Ok(pattern.to_owned()),
        Err(_) => Err(format!("has an entry that is {}; {expected}", entry.describe())),
    };
    entries.iter().map(pattern).collect()
}
