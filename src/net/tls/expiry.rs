//! When certificates end: the proxy's own, and those that servers have presented to it.

use std::fmt;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Connection, Error, HandshakeKind};
use tokio::time::timeout;
use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::Decode as _;

use super::{ClientTls, Failure, Files, Tls, span};
use crate::Address;
use crate::connect::{Handshake, encrypt, open};
use crate::limits::CERTIFICATE_WARNING_TIME;

/// A certificate's period of validity, in Unix seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Period {
    pub not_after: u64,
    not_before: u64,
}

impl Period {
    /// Returns the period of the certificate in `chain` that ends first.
    pub(super) fn of_chain(chain: &[CertificateDer<'_>]) -> Option<Self> {
        chain.iter().filter_map(Self::of).min()
    }

    fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        // The default profile rejects overlong serial numbers, which rustls accepts.
        let certificate = CertificateInner::<Raw>::from_der(certificate).ok()?;
        let validity = certificate.tbs_certificate().validity();
        Some(Self {
            not_after: validity.not_after.to_unix_duration().as_secs(),
            not_before: validity.not_before.to_unix_duration().as_secs(),
        })
    }

    /// Whether it is time to renew the certificate. Short-lived ones are usually renewed with a third of their lifetime
    /// left, which must not cause a warning.
    pub fn is_ending(self) -> bool {
        let lifetime = self.not_after.saturating_sub(self.not_before);
        self.not_after.saturating_sub(UnixTime::now().as_secs()) <= CERTIFICATE_WARNING_TIME.as_secs().min(lifetime / 5)
    }

    pub fn has_ended(self) -> bool {
        UnixTime::now().as_secs() > self.not_after
    }
}

/// A certificate that new connections depend on. `Display` says when it ends.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Certificate {
    /// Whether a server has presented it. Otherwise it is the proxy's own.
    pub is_of_server: bool,
    /// The server's address, or the path of the file.
    pub name: String,
    pub period: Period,
}

impl fmt::Display for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the certificate {} {} ", if self.is_of_server { "of" } else { "in" }, self.name)?;
        let distance = span(self.period.not_after.abs_diff(UnixTime::now().as_secs()));
        if self.period.has_ended() {
            write!(f, "expired {distance} ago, so new connections fail: renew it")
        } else {
            write!(f, "expires in {distance}: renew it")
        }
    }
}

impl<F: Files> Tls<F> {
    /// Returns the certificate that is loaded from `cert_file`, and those of the servers that were reached.
    pub fn certificates(&self) -> Vec<Certificate> {
        // This loads the files if no connection has needed them yet.
        let _ = self.parts();
        let own = self.last.lock().period.zip(self.files.certificate());
        let own =
            own.map(|(period, path)| Certificate { is_of_server: false, name: path.display().to_string(), period });
        let of_server =
            |(address, period): (Address, _)| Certificate { is_of_server: true, name: address.to_string(), period };
        own.into_iter().chain(self.servers().into_iter().map(of_server)).collect()
    }

    /// Returns the servers that were reached, and the periods of their certificates.
    pub fn servers(&self) -> Vec<(Address, Period)> {
        self.servers.lock().clone()
    }

    fn set_server(&self, address: &Address, period: Option<Period>) {
        let mut servers = self.servers.lock();
        servers.retain(|(other, _)| other != address);
        servers.extend(period.map(|period| (address.clone(), period)));
    }
}

impl ClientTls {
    /// Records the certificate of the server with which a handshake has just succeeded.
    pub(crate) fn note_server(&self, address: &Address, session: &Connection) {
        // A resumed session has the certificate of its first handshake, which may have been renewed since.
        let is_resumed = session.handshake_kind() == Some(HandshakeKind::Resumed);
        if !is_resumed || self.servers().iter().all(|(known, _)| known != address) {
            // Servers often send an expired cross-signed root, on which no client depends.
            self.set_server(address, session.peer_certificates().and_then(|chain| Period::of(chain.first()?)));
        }
    }

    /// Reads a server's current certificate on a connection of its own. A server that cannot be reached is
    /// forgotten once its certificate has ended, since it may have been retired.
    pub async fn inspect_server(&self, address: &Address, limit: Duration) {
        let handshake = async { encrypt(open(address, limit).await?, address, self, Handshake::Full).await };
        let Err(error) = timeout(limit, handshake).await.unwrap_or_else(|elapsed| Err(elapsed.into())) else { return };
        match Failure::of(&error) {
            Some(Failure::Protocol(
                _,
                Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }),
            )) => {
                self.set_server(address, Some(Period { not_after: not_after.as_secs(), not_before: 0 }));
            }
            _ if self.has_ended(address) => self.set_server(address, None),
            _ => {}
        }
    }

    fn has_ended(&self, address: &Address) -> bool {
        self.servers().iter().any(|(known, period)| known == address && period.has_ended())
    }
}
