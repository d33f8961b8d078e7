//! TLS configuration: certificates, keys and trust roots loaded from files, and actionable messages for TLS failures.
//!
//! A [`Tls`] caches the configuration that was last loaded from its files. Certificates are renewed while the proxy
//! runs, so [`crate::files`] polls the files for changes. A reload applies to new connections and leaves open ones
//! alone. If the files do not match each other, the previous configuration stays in use, because a renewal writes them
//! one at a time.
//!
//! With a client certificate, no TLS session is resumed, because Dragonfly aborts such handshakes.
//!
//! The TLS stream is in `encrypted`.
//!
//! A validity is computed when its reply is sent, and encryption cannot be undone. So nothing is encrypted until the
//! socket is writable, and a lock's reply is encrypted separately.

mod expiry;
pub(crate) mod fields;
mod verifiers;

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use encoding_rs::UTF_8;
use parking_lot::Mutex;
use redlock_resp::ReplyError;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{AlertDescription, CertificateError, ClientConfig, Error, InvalidMessage, RootCertStore, ServerConfig};

pub use self::expiry::{Certificate, Period};
pub use self::fields::{FieldValue, TlsFields};
use self::verifiers::{NoVerifier, Pinning};
use crate::Address;
use crate::files::{Reloadable, When, read_bounded};
use crate::limits::PEM_FILE_BYTES;

const LOG_TARGET: &str = "redlock_proxy::tls";

/// TLS configuration for connections from the proxy to a server.
pub type ClientTls = Tls<ClientFiles>;
/// TLS configuration for connections from clients to the proxy.
pub type ServerTls = Tls<ServerFiles>;

/// The files from which a client or server TLS configuration is built.
pub trait Files: fmt::Debug + Send + Sync {
    /// The rustls configuration built from the files.
    type Parts: Send + Sync;

    /// Returns the paths of all configured files.
    fn paths(&self) -> Vec<&Path>;

    /// Returns the path of the proxy's own certificate, if it has one.
    fn certificate(&self) -> Option<&Path>;

    /// Reads the files and builds the configuration.
    fn read(&self) -> Result<Self::Parts, FileError>;
}

/// The error for a certificate or key file that cannot be used. Its message also says what the file should contain.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct FileError {
    /// The configuration key that names the file, such as `ca_file`.
    pub field: &'static str,
    text: String,
}

/// A reloadable TLS configuration: a set of files and the configuration last loaded from them.
pub struct Tls<F: Files> {
    files: F,
    last: Mutex<Loaded<F::Parts>>,
    /// The servers that were reached with this configuration, and the periods of their certificates.
    servers: Mutex<Vec<(Address, Period)>>,
}

/// The most recent configuration that loaded successfully, and the state of the files.
struct Loaded<P> {
    parts: Option<Arc<P>>,
    /// The period of the proxy's own certificate in `parts`.
    period: Option<Period>,
    /// Each file's metadata at the last load attempt, even a failed one, for detecting changes. `None` if it could not
    /// be read.
    stamps: Vec<Option<Stamp>>,
}

/// The metadata used to detect that a file has changed: device, inode, length, and mtime and ctime in seconds and
/// nanoseconds.
type Stamp = (u64, u64, u64, [i64; 4]);

impl<F: Files> Tls<F> {
    /// Creates a configuration that reads `files` on first use.
    pub fn new(files: F) -> Self {
        Self {
            files,
            last: Mutex::new(Loaded { parts: None, period: None, stamps: Vec::new() }),
            servers: Mutex::default(),
        }
    }

    /// Returns the files that the configuration is loaded from.
    pub fn files(&self) -> &F {
        &self.files
    }

    /// Returns the configuration for a new connection, loading it if necessary.
    ///
    /// # Errors
    ///
    /// Fails if the files cannot be loaded and have never been loaded successfully.
    pub fn parts(&self) -> Result<Arc<F::Parts>, FileError> {
        let mut last = self.last.lock();
        match &last.parts {
            Some(parts) => Ok(Arc::clone(parts)),
            None => self.read(&mut last),
        }
    }

    /// Reloads the files, and returns whether it did.
    ///
    /// # Errors
    ///
    /// Fails if the files cannot be used. The previous configuration then stays in effect.
    pub fn renew(&self, when: When) -> Result<bool, FileError> {
        // Stat the files before taking the lock, because a file system can be slow.
        let stamps = self.stamps();
        let mut last = self.last.lock();
        if when == When::Changed && last.stamps == stamps {
            return Ok(false);
        }
        self.read(&mut last).map(|_| true)
    }

    fn read(&self, last: &mut Loaded<F::Parts>) -> Result<Arc<F::Parts>, FileError> {
        // Take the stamps first, so that a file that changes during the read is reloaded again.
        last.stamps = self.stamps();
        let parts = Arc::new(self.files.read()?);
        last.parts = Some(Arc::clone(&parts));
        last.period =
            self.files.certificate().and_then(|path| Period::of_chain(&certificates("cert_file", path).ok()?));
        Ok(parts)
    }

    fn stamps(&self) -> Vec<Option<Stamp>> {
        let stamp = |file: Metadata| {
            let times = [file.mtime(), file.mtime_nsec(), file.ctime(), file.ctime_nsec()];
            (file.dev(), file.ino(), file.len(), times)
        };
        self.files.paths().into_iter().map(|path| path.metadata().ok().map(stamp)).collect()
    }
}

/// Two configurations are equal if they name the same files and settings.
impl<F: Files + PartialEq> PartialEq for Tls<F> {
    fn eq(&self, other: &Self) -> bool {
        self.files == other.files
    }
}

impl<F: Files + Eq> Eq for Tls<F> {}

impl<F: Files> fmt::Debug for Tls<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.files.fmt(f)
    }
}

impl<F: Files> Reloadable for Tls<F> {
    fn reload(&self, when: When) {
        match self.renew(when) {
            Ok(false) => {}
            Ok(true) => {
                let files: Vec<_> = self.files.paths().iter().map(|path| path.display().to_string()).collect();
                tracing::info!(target: LOG_TARGET, files = files.join(", "), "certificates reloaded; they apply to new connections");
            }
            Err(error) => {
                tracing::warn!(target: LOG_TARGET, %error, "cannot reload certificates; keeping the previous ones");
            }
        }
    }
}

/// TLS files and settings for connections from the proxy to a server.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientFiles {
    /// `ca_file`: the trusted CA certificates. Defaults to the system's trust store.
    pub ca: Option<PathBuf>,
    /// `cert_file` and `key_file`: the proxy's client certificate, for servers that require one.
    pub identity: Option<IdentityFiles>,
    /// `server_name`: the name to verify the server's certificate against, if it differs from the host in the address.
    pub server_name: Option<String>,
    /// `insecure_skip_verify`: accept any server certificate.
    pub insecure: bool,
}

/// TLS files for connections from clients to the proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerFiles {
    /// `cert_file` and `key_file`: the proxy's server certificate and its key.
    pub identity: IdentityFiles,
    /// `client_ca_file`: if set, clients must present a certificate issued by one of these CAs.
    pub client_ca: Option<PathBuf>,
}

impl Files for ClientFiles {
    type Parts = ClientConfig;

    fn paths(&self) -> Vec<&Path> {
        let identity = self.identity.iter().flat_map(|(certificate, key)| [certificate, key]);
        self.ca.iter().chain(identity).map(PathBuf::as_path).collect()
    }

    fn certificate(&self) -> Option<&Path> {
        self.identity.as_ref().map(|(certificate, _)| certificate.as_path())
    }

    fn read(&self) -> Result<ClientConfig, FileError> {
        let provider = provider();
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider));
        let builder = builder
            .with_safe_default_protocol_versions()
            .map_err(|error| FileError { field: "", text: format!("TLS cannot be used here: {error}") })?;
        let builder = if self.insecure {
            builder.dangerous().with_custom_certificate_verifier(Arc::new(NoVerifier(provider)))
        } else {
            let (roots, pinned) = match &self.ca {
                Some(path) => load_roots("ca_file", path)?,
                None => (system_roots()?, Vec::new()),
            };
            let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build();
            let verifier = verifier.map_err(|error| FileError { field: "ca_file", text: error.to_string() })?;
            builder.dangerous().with_custom_certificate_verifier(Arc::new(Pinning { verifier, pinned }))
        };
        let Some((certificate, key)) = &self.identity else { return Ok(builder.with_no_client_auth()) };
        let (chain, secret) = identity(certificate, key)?;
        let mut config =
            builder.with_client_auth_cert(chain, secret).map_err(|error| key_pair_error(certificate, key, &error))?;
        // An OpenSSL server that verifies clients and has no session ID context, such as Dragonfly, issues tickets but
        // aborts every handshake that presents one.
        config.resumption = Resumption::disabled();
        Ok(config)
    }
}

impl Files for ServerFiles {
    type Parts = ServerConfig;

    fn paths(&self) -> Vec<&Path> {
        let (certificate, key) = &self.identity;
        [certificate, key].into_iter().chain(&self.client_ca).map(PathBuf::as_path).collect()
    }

    fn certificate(&self) -> Option<&Path> {
        Some(&self.identity.0)
    }

    fn read(&self) -> Result<ServerConfig, FileError> {
        let builder = ServerConfig::builder_with_provider(provider());
        let builder = builder
            .with_safe_default_protocol_versions()
            .map_err(|error| FileError { field: "", text: format!("TLS cannot be used here: {error}") })?;
        let builder = match &self.client_ca {
            None => builder.with_no_client_auth(),
            Some(path) => {
                let (roots, pinned) = load_roots("client_ca_file", path)?;
                let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider()).build();
                let verifier = verifier.map_err(|error| file_error("client_ca_file", path, error))?;
                builder.with_client_cert_verifier(Arc::new(Pinning { verifier, pinned }))
            }
        };
        let (certificate, key) = &self.identity;
        let (chain, secret) = identity(certificate, key)?;
        let mut config =
            builder.with_single_cert(chain, secret).map_err(|error| key_pair_error(certificate, key, &error))?;
        // Resume TLS sessions only from stateless tickets, with a new ticket key for each reload. Otherwise a client
        // whose CA is no longer trusted could keep connecting by resuming a session.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        if let Ok(ticketer) = rustls::crypto::ring::Ticketer::new() {
            config.ticketer = ticketer;
        }
        Ok(config)
    }
}

/// The advice for a file in which the PEM parser finds nothing.
const NOT_PEM: &str = "Convert DER or PKCS #12 with openssl, and save text as UTF-8";

/// The labels of PEM sections that have certificates in another form, each with the command that converts it.
const OTHER_CERTIFICATE_SECTIONS: [(&str, &str); 3] =
    [("TRUSTED CERTIFICATE", "x509"), ("X509 CERTIFICATE", "x509"), ("PKCS7", "pkcs7 -print_certs")];

/// Reads the certificates in a PEM file.
fn certificates(field: &'static str, path: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    let text = read(field, path)?;

    // The parser skips such sections. Taking their certificates could trust one that OpenSSL's settings there reject.
    for (label, command) in OTHER_CERTIFICATE_SECTIONS {
        let start = format!("-----BEGIN {label}-----");
        if let Some(index) = text.lines().position(|line| line.split('\r').any(|it| it.starts_with(&start))) {
            let reason = format!("has a `{label}` section in line {}; convert it with `openssl {command}`", index + 1);
            return Err(file_error(field, path, reason));
        }
    }

    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let reason = match certificates {
        Ok(certificates) if !certificates.is_empty() => return Ok(certificates),
        Ok(_) => format!("holds no certificate; it must begin with `-----BEGIN CERTIFICATE-----`. {NOT_PEM}"),
        Err(error) => malformed(&error).to_owned(),
    };
    Err(file_error(field, path, reason))
}

/// The parser's own message has the line as a list of bytes, and that line may be a whole key.
fn malformed(error: &pem::Error) -> &'static str {
    match error {
        pem::Error::IllegalSectionStart { .. } => {
            "has text after the dashes of a `-----BEGIN` line; remove tabs and special spaces, or restore the line breaks"
        }
        pem::Error::MissingSectionEnd { .. } => "has no `-----END` at the start of a line; it is indented or cut off",
        _ => "has a damaged section; export or copy the file again",
    }
}

/// Reads a PEM file. Malformed text is no error, since the comments around the sections may be in any encoding.
fn read(field: &'static str, path: &Path) -> Result<String, FileError> {
    let bytes = read_bounded(path, PEM_FILE_BYTES).map_err(|reason| file_error(field, path, reason))?;
    let (text, ..) = UTF_8.decode(&bytes);

    // The parser would silently skip such sections, and so drop a part of a chain or a bundle.
    if text.contains('\0') {
        return Err(file_error(field, path, format_args!("has NUL bytes, like a binary file or UTF-16. {NOT_PEM}")));
    }
    let is_misplaced = |line: &str| line.find("-----BEGIN ").is_some_and(|at| at > 0) && !line.starts_with('#');
    if let Some(index) = text.lines().position(|line| line.split('\r').any(is_misplaced)) {
        let remedy = "remove the indentation or byte-order mark, or insert a line break";
        return Err(file_error(
            field,
            path,
            format_args!("has text before `-----BEGIN` in line {}; {remedy}", index + 1),
        ));
    }
    Ok(text.into_owned())
}

/// Reads a file of trusted certificates. Returns them as trust anchors, and also unchanged.
fn load_roots(field: &'static str, path: &Path) -> Result<(RootCertStore, Vec<CertificateDer<'static>>), FileError> {
    let certificates = certificates(field, path)?;
    let mut store = RootCertStore::empty();
    for certificate in &certificates {
        let added = store.add(certificate.clone());
        added.map_err(|error| file_error(field, path, format_args!("holds an unusable certificate: {error}")))?;
    }
    Ok((store, certificates))
}

fn system_roots() -> Result<RootCertStore, FileError> {
    let found = rustls_native_certs::load_native_certs();
    let mut store = RootCertStore::empty();
    // Among the hundreds of system roots there is always one that no longer parses, so skip those.
    store.add_parsable_certificates(found.certs);
    if store.is_empty() {
        let text = "this system trusts no certificate authority; set `ca_file`, or install ca-certificates";
        return Err(FileError { field: "", text: text.to_owned() });
    }
    Ok(store)
}

/// Reads a certificate chain and its private key.
fn identity(
    certificate: &Path,
    key: &Path,
) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), FileError> {
    let chain = certificates("cert_file", certificate)?;
    let secret = PrivateKeyDer::from_pem_slice(read("key_file", key)?.as_bytes()).map_err(|error| {
        let reason = match error {
            pem::Error::NoItemsFound => {
                format!("holds no private key; it must be a PEM file with an unencrypted key. {NOT_PEM}")
            }
            error => malformed(&error).to_owned(),
        };
        file_error("key_file", key, reason)
    })?;
    Ok((chain, secret))
}

fn key_pair_error(certificate: &Path, key: &Path, error: &rustls::Error) -> FileError {
    match error {
        Error::InvalidCertificate(error) if is_version_1(error) => file_error("cert_file", certificate, VERSION_1),
        Error::InvalidCertificate(error) => file_error("cert_file", certificate, format_args!("is unusable: {error}")),
        rustls::Error::InconsistentKeys(_) => {
            file_error("key_file", key, format_args!("is not the key of the certificate in {}", quoted(certificate)))
        }
        error => file_error("key_file", key, format_args!("holds an unusable key: {error}")),
    }
}

/// Error text for an X.509 version 1 certificate, which `openssl x509 -req` produces when given no extensions.
const VERSION_1: &str = "is X.509 version 1: sign it again with a subjectAltName (openssl x509 -req -extfile)";

fn is_version_1(error: &CertificateError) -> bool {
    matches!(error, CertificateError::Other(other) if other.to_string().contains("UnsupportedCertVersion"))
}

/// Returns whether the peer's own certificate is marked as a CA's, as `openssl req -x509` marks a self-signed one.
fn is_ca_certificate(error: &CertificateError) -> bool {
    matches!(error, CertificateError::Other(other) if other.to_string().contains("CaUsedAsEndEntity"))
}

/// The advice after a plaintext connection has failed as it does at a server that expects TLS.
pub const PLAIN_HINT: &str = "if it speaks TLS, write rediss://";

/// Returns [`PLAIN_HINT`] if `error` is such a failure: the server closed the connection, or sent an alert.
pub fn plain_hint(error: &io::Error) -> Option<&'static str> {
    let is_closed = matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset);
    let is_alert = matches!(error.get_ref().and_then(|inner| inner.downcast_ref()), Some(ReplyError::Type(_)));
    (is_closed || is_alert).then_some(PLAIN_HINT)
}

/// Adds the causes to the error of a handshake that the server has ended without an alert, as Redis does at
/// its limit of clients, and Dragonfly without TLS.
pub(crate) fn explain_close(error: io::Error) -> io::Error {
    match error.kind() {
        kind @ (io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) => {
            io::Error::new(kind, "it closed the connection in the handshake: it is at maxclients, or does not use TLS")
        }
        _ => error,
    }
}

/// Returns the crypto provider used for all connections.
#[expect(deprecated, reason = "it has no post-quantum key exchange; what does takes longer to build than all the rest")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Quotes a path for an error message.
fn quoted(path: &Path) -> String {
    format!("`{}`", path.display())
}

fn file_error(field: &'static str, path: &Path, text: impl fmt::Display) -> FileError {
    FileError { field, text: format!("{} {text}", quoted(path)) }
}

/// The paths of a certificate and its private key.
type IdentityFiles = (PathBuf, PathBuf);

/// The role of the peer in a TLS connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// A server that the proxy connects to.
    Server,
    /// A client that connects to the proxy.
    Client,
}

/// The reason why a TLS handshake or connection failed. `Display` gives one line that tells an operator what to do. It
/// never contains `; `, which separates the reasons when those of several primaries are listed.
#[derive(Debug, Clone, PartialEq)]
pub enum Failure {
    /// rustls reported this error on a connection whose peer is a server or a client, as `Side` says.
    Protocol(Side, Error),
    /// The server did not complete the handshake in time.
    TimedOut,
}

impl Failure {
    /// Returns the TLS failure wrapped in `error`, if there is one.
    pub fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    /// Whether the peer sent data that is not TLS.
    pub fn is_plain(&self) -> bool {
        matches!(self, Self::Protocol(_, Error::InvalidMessage(what)) if !matches!(what, InvalidMessage::MessageTooLarge))
    }
}

impl std::error::Error for Failure {}

impl From<Failure> for io::Error {
    fn from(failure: Failure) -> Self {
        let kind = if failure == Failure::TimedOut { io::ErrorKind::TimedOut } else { io::ErrorKind::InvalidData };
        Self::new(kind, failure)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TimedOut => f.write_str("TLS handshake timed out: if the server does not use TLS, write redis://"),
            Self::Protocol(Side::Server, _) if self.is_plain() => f.write_str("speaks no TLS: write redis://"),
            Self::Protocol(Side::Client, _) if self.is_plain() => f.write_str("speaks no TLS"),
            Self::Protocol(Side::Client, Error::NoCertificatesPresented) => {
                f.write_str("presented no certificate, which client_ca_file requires")
            }
            Self::Protocol(
                Side::Client,
                Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature),
            ) => f.write_str("its certificate was not issued by a CA in client_ca_file"),
            Self::Protocol(Side::Client, Error::InvalidCertificate(error)) if is_ca_certificate(error) => {
                f.write_str("its certificate is self-signed or a CA's own, and is not in client_ca_file")
            }
            Self::Protocol(_, Error::InvalidCertificate(error)) => certificate(f, error),
            Self::Protocol(side, Error::AlertReceived(alert)) => refused(f, *side, *alert),
            Self::Protocol(_, Error::PeerIncompatible(what)) => {
                write!(f, "no common TLS version or cipher: {what:?}")
            }
            Self::Protocol(_, error) => write!(f, "TLS: {error}"),
        }
    }
}

fn certificate(f: &mut fmt::Formatter<'_>, error: &CertificateError) -> fmt::Result {
    match error {
        CertificateError::Expired => f.write_str("its certificate has expired"),
        CertificateError::ExpiredContext { time, not_after } => {
            let since = time.as_secs().saturating_sub(not_after.as_secs());
            write!(f, "its certificate expired {} ago", span(since))
        }
        CertificateError::NotValidYet => {
            f.write_str("its certificate is not valid yet: is this machine's clock right?")
        }
        CertificateError::NotValidYetContext { time, not_before } => {
            let left = not_before.as_secs().saturating_sub(time.as_secs());
            write!(f, "its certificate is valid only in {}: is this machine's clock right?", span(left))
        }
        CertificateError::UnknownIssuer => {
            f.write_str("its certificate was issued by an unknown authority: set ca_file to that CA's certificate")
        }
        CertificateError::BadSignature => f.write_str(
            "its certificate was issued by another authority with the same name: is ca_file the current one?",
        ),
        CertificateError::NotValidForName => f.write_str("its certificate is for another name: see server_name"),
        error if is_version_1(error) => write!(f, "its certificate {VERSION_1}"),
        CertificateError::NotValidForNameContext { expected, presented } if presented.is_empty() => {
            write!(f, "its certificate has no subjectAltName: sign it again with one for {}", expected.to_str())
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            // `DnsName("a.example")`
            let names: Vec<&str> =
                presented.iter().map(|name| name.split('"').nth(1).unwrap_or(name.as_str())).take(3).collect();
            let names = names.join(", ");
            write!(f, "its certificate is for {names}, not for {}: see server_name", expected.to_str())
        }
        error if is_ca_certificate(error) => {
            f.write_str("its certificate is self-signed or a CA's own: set ca_file to that very certificate")
        }
        error => write!(f, "its certificate is unusable: {error}"),
    }
}

/// Describes a fatal alert received from the peer.
fn refused(f: &mut fmt::Formatter<'_>, side: Side, alert: AlertDescription) -> fmt::Result {
    match (side, alert) {
        (Side::Server, AlertDescription::CertificateRequired) => {
            f.write_str("requires a client certificate: set cert_file and key_file")
        }
        // TLS 1.2 servers report a missing client certificate this way.
        (Side::Server, AlertDescription::HandshakeFailure) => f.write_str(
            "refuses the TLS connection, perhaps because it requires a client certificate: see cert_file and key_file",
        ),
        (Side::Server, AlertDescription::UnknownCA) => {
            f.write_str("refuses the proxy's certificate: it does not trust its authority")
        }
        (Side::Server, AlertDescription::CertificateExpired) => {
            f.write_str("says that the proxy's certificate has expired")
        }
        (Side::Client, AlertDescription::UnknownCA) => {
            f.write_str("does not trust the authority of the proxy's certificate")
        }
        (Side::Client, AlertDescription::CertificateExpired) => f.write_str("finds the proxy's certificate expired"),
        (_, alert) => write!(f, "ends the TLS connection: {alert:?}"),
    }
}

/// Formats a duration in the largest unit that fits, from seconds to days.
fn span(seconds: u64) -> String {
    let (number, unit) = match seconds {
        86_400.. => (seconds / 86_400, "day"),
        3_600.. => (seconds / 3_600, "hour"),
        60.. => (seconds / 60, "minute"),
        _ => (seconds, "second"),
    };
    format!("{number} {unit}{}", if number == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests;
