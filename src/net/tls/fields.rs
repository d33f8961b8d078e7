//! The TLS settings as they are written, in a `tls:` field or the query of a `rediss://` URL.

use std::path::PathBuf;

use super::{ClientFiles, ServerFiles};
use crate::files::parse_boolean;
use crate::{AddressError, Secret};

/// The value of one setting. An error says what is wrong with it.
pub trait FieldValue {
    fn text(&self) -> Result<&str, String>;

    fn boolean(&self) -> Result<bool, String>;
}

impl FieldValue for String {
    fn text(&self) -> Result<&str, String> {
        Ok(self)
    }

    fn boolean(&self) -> Result<bool, String> {
        let shown = Secret::redact(self).escape_debug();
        parse_boolean(self).ok_or_else(|| format!("`{shown}` is not a boolean; expected: true or false"))
    }
}

/// The TLS settings of a server or listener as written in its `tls:` field or the query of its `rediss://` URL, before
/// they are validated.
#[derive(Debug, Default)]
pub struct TlsFields {
    ca_file: Option<PathBuf>,
    client_ca_file: Option<PathBuf>,
    cert_file: Option<PathBuf>,
    key_file: Option<PathBuf>,
    server_name: Option<String>,
    insecure_skip_verify: bool,
}

/// The TLS fields allowed for a server that the proxy connects to.
const CLIENT_FIELDS: &str = "`ca_file`, `cert_file`, `key_file`, `server_name` and `insecure_skip_verify`";

/// The TLS fields allowed for a listener.
const SERVER_FIELDS: &str = "`cert_file`, `key_file` and `client_ca_file`";

impl TlsFields {
    pub fn set_client(&mut self, name: &str, value: &dyn FieldValue) -> Result<(), String> {
        match name {
            "ca_file" => self.ca_file = path(value)?,
            "server_name" => self.server_name = Some(value.text()?.to_owned()).filter(|name| !name.is_empty()),
            "insecure_skip_verify" => self.insecure_skip_verify = value.boolean()?,
            _ => return self.set_identity(name, value, CLIENT_FIELDS),
        }
        Ok(())
    }

    pub fn set_server(&mut self, name: &str, value: &dyn FieldValue) -> Result<(), String> {
        if name == "client_ca_file" {
            self.client_ca_file = path(value)?;
            return Ok(());
        }
        self.set_identity(name, value, SERVER_FIELDS)
    }

    fn set_identity(&mut self, name: &str, value: &dyn FieldValue, known: &str) -> Result<(), String> {
        match name {
            "cert_file" => self.cert_file = path(value)?,
            "key_file" => self.key_file = path(value)?,
            _ => return Err(format!("is not known here; {known} are")),
        }
        Ok(())
    }

    pub fn client(self) -> Result<ClientFiles, String> {
        let identity = match (self.cert_file, self.key_file) {
            (Some(certificate), Some(key)) => Some((certificate, key)),
            (None, None) => None,
            _ => return Err("has one of `cert_file` and `key_file`; give both or none".to_owned()),
        };
        if self.insecure_skip_verify && self.ca_file.is_some() {
            return Err("has a `ca_file` that `insecure_skip_verify` makes useless; keep one".to_owned());
        }
        let ca = self.ca_file;
        let server_name = self.server_name;
        Ok(ClientFiles { ca, identity, server_name, insecure: self.insecure_skip_verify })
    }

    pub fn server(self) -> Result<ServerFiles, String> {
        let (Some(certificate), Some(key)) = (self.cert_file, self.key_file) else {
            return Err("needs `cert_file` and `key_file`: who the proxy is".to_owned());
        };
        Ok(ServerFiles { identity: (certificate, key), client_ca: self.client_ca_file })
    }
}

fn path(value: &dyn FieldValue) -> Result<Option<PathBuf>, String> {
    let path = value.text()?;
    // Reject PEM content, since later errors quote the path. The second prefix is `-----BEGIN` in Base64, as in a
    // Kubernetes secret.
    if path.contains("-----BEGIN") || path.starts_with("LS0tLS1CRUdJT") {
        return Err("is the content of a PEM file; write the file's path".to_owned());
    }
    Ok(Some(path).filter(|path| !path.is_empty()).map(PathBuf::from))
}

/// Reads the TLS settings from the query of a server's URL.
pub(crate) fn client_options(options: &[(String, String)]) -> Result<ClientFiles, AddressError> {
    read_options(options, TlsFields::set_client)?.client().map_err(AddressError::of)
}

/// Reads the TLS settings from the query of a listener's URL.
pub(crate) fn server_options(options: &[(String, String)]) -> Result<ServerFiles, AddressError> {
    read_options(options, TlsFields::set_server)?.server().map_err(AddressError::of)
}

fn read_options(
    options: &[(String, String)],
    set: impl Fn(&mut TlsFields, &str, &dyn FieldValue) -> Result<(), String>,
) -> Result<TlsFields, AddressError> {
    let mut fields = TlsFields::default();
    for (name, value) in options {
        let set = set(&mut fields, name, value);
        set.map_err(|text| AddressError::of(format!("an option behind the `?`: {text}")))?;
    }
    Ok(fields)
}
