//! Passwords: values that are never printed, and the files from which they are read again when they are rotated.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

use crate::files::{Reloadable, When, describe_invisible, is_invisible, quote, read_text};

const LOG_TARGET: &str = "redlock_proxy::config::password";

/// A password whose `Debug` and `Display` print `<redacted>`. Clones share the value, so an update reaches all of them.
#[derive(Clone)]
pub struct Secret(Arc<RwLock<Source>>);

/// Where the current text of a password comes from.
#[derive(Clone)]
enum Source {
    Text(Arc<str>),
    File(Arc<PasswordFile>),
}

impl Secret {
    /// The placeholder that is printed instead of a secret.
    pub const REDACTED: &'static str = "<redacted>";

    /// Returns rejected input in a form that an error may quote. It is redacted if it has the punctuation of a URL or a
    /// connection string.
    pub fn redact(text: &str) -> &str {
        if text.contains([':', '@', '=', ';', ',', '?', '&']) { Self::REDACTED } else { text }
    }

    /// Wraps a password.
    pub fn new(secret: String) -> Self {
        Self(Arc::new(RwLock::new(Source::Text(secret.into()))))
    }

    /// Creates a password that follows the content of `file`.
    pub fn in_file(file: Arc<PasswordFile>) -> Self {
        Self(Arc::new(RwLock::new(Source::File(file))))
    }

    /// Returns the plain text, for sending or comparing it.
    pub fn expose(&self) -> Arc<str> {
        match self.source() {
            Source::Text(text) => text,
            Source::File(file) => file.password(),
        }
    }

    /// Returns what its file held before the last change.
    pub fn previous(&self) -> Option<Self> {
        let Source::File(file) = self.source() else { return None };
        file.previous.read().as_deref().map(|text| Self::new(text.to_owned()))
    }

    /// Returns a warning if the password has a character that its author cannot see, such as a final newline.
    pub fn warning(&self) -> Option<String> {
        stray_character(&self.expose())
    }

    /// Makes this password, in all clones, take its text from the same place as `other`.
    pub fn renew(&self, other: &Self) {
        let source = other.source();
        *self.0.write() = source;
    }

    fn source(&self) -> Source {
        self.0.read().clone()
    }
}

impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        // Clones are equal even if their file is reloaded between the two reads.
        Arc::ptr_eq(&self.0, &other.0) || self.expose() == other.expose()
    }
}

impl Eq for Secret {}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::REDACTED)
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::REDACTED)
    }
}

/// Returns a warning if a password or a user name has an invisible character, or a space at its start or end. Such a
/// value is not trimmed, because the server or the clients may use it with that character too.
pub fn stray_character(text: &str) -> Option<String> {
    let outer_space = (text.starts_with(' ') || text.ends_with(' ')).then(|| "a space at its start or end".to_owned());
    let found = text.chars().find(|&c| is_invisible(c)).map(describe_invisible).or(outer_space)?;
    Some(format!("contains {found}, which counts as part of it"))
}

/// A file whose first line is a password.
pub struct PasswordFile {
    path: String,
    /// The password that was last read successfully.
    password: RwLock<Arc<str>>,
    previous: RwLock<Option<Arc<str>>>,
    /// The error of the last read, kept so that it is logged only once.
    error: Mutex<Option<String>>,
}

impl PasswordFile {
    /// Reads the file at `path`. The error says what is wrong with the file.
    pub fn open(path: &str) -> Result<Self, String> {
        Ok(Self {
            path: path.to_owned(),
            password: RwLock::new(first_line(path)?),
            previous: None.into(),
            error: Mutex::default(),
        })
    }

    pub fn path(&self) -> &str {
        &self.path
    }

    fn password(&self) -> Arc<str> {
        Arc::clone(&self.password.read())
    }
}

impl Reloadable for PasswordFile {
    fn reload(&self, _: When) {
        // A pipe, as from the shell's `<(…)`, can be read only once, and opening it again may block.
        if Path::new(&self.path).metadata().is_ok_and(|file| !file.is_file()) {
            return;
        }
        let read = first_line(&self.path);
        let error = read.as_ref().err().cloned();
        let previous = std::mem::replace(&mut *self.error.lock(), error);
        match read {
            Ok(password) if password != self.password() => {
                let warning = stray_character(&password);
                *self.previous.write() = Some(self.password());
                *self.password.write() = password;
                tracing::info!(target: LOG_TARGET, file = self.path, "password reloaded; it applies to new connections");
                if let Some(warning) = warning {
                    tracing::warn!(target: LOG_TARGET, file = self.path, "the password {warning}");
                }
            }
            Err(error) if previous.as_ref() != Some(&error) => {
                tracing::warn!(target: LOG_TARGET, %error, "cannot reload a password; keeping the previous one");
            }
            _ => {}
        }
    }
}

impl fmt::Debug for PasswordFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PasswordFile").field(&self.path).finish()
    }
}

fn first_line(path: &str) -> Result<Arc<str>, String> {
    let text = read_text(Path::new(path)).map_err(|(_, reason)| {
        // Redact a value that does not look like a path: it may be the password itself, set on the wrong key.
        let is_path = path.starts_with(['/', '.']) && !path.contains('+');
        let shown = quote(if is_path { Secret::redact(path) } else { Secret::REDACTED });
        format!("{shown} {reason}; it must be a readable file whose first line is the password")
    })?;
    let line = text.lines().next().filter(|line| !line.is_empty());
    line.map(Arc::from).ok_or_else(|| format!("{}: its first line is empty; it must be the password", quote(path)))
}
