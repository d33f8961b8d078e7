//! Valid and invalid TLS certificates for tests, issued by a throwaway certificate authority.

use std::fs;
use std::path::Path;
use std::time::Duration;

use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose, date_time_ymd,
};
use tempfile::TempDir;

/// A certificate authority, and the temporary directory that holds the files it has issued.
#[derive(Debug)]
pub struct Authority {
    folder: TempDir,
    issuer: Issuer<'static, KeyPair>,
}

/// The paths of a certificate and its private key.
#[derive(Debug, Clone)]
pub struct Identity {
    /// Path of the PEM certificate.
    pub cert_file: String,
    /// Path of the PEM private key.
    pub key_file: String,
}

impl Authority {
    /// Creates an authority with a fresh key and a self-signed certificate.
    pub fn new() -> Self {
        Self::named("An authority of tests")
    }

    /// Creates an authority with the given common name.
    pub fn named(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
        // redis-py enables OpenSSL's strict verification, which requires this extension.
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate().expect("a key can be made");
        let certificate = params.self_signed(&key).expect("the parameters are right");
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        fs::write(folder.path().join("ca.pem"), certificate.pem()).expect("a file can be written");
        Self { folder, issuer: Issuer::new(params, key) }
    }

    /// Returns the directory that holds the certificates and keys.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Returns the path of the authority's own certificate.
    pub fn ca_file(&self) -> String {
        self.file("ca.pem")
    }

    /// Issues a certificate for the given host names or IP addresses, and writes it to `{file}.pem` and `{file}.key`,
    /// replacing any previous files.
    pub fn issue(&self, file: &str, names: &[&str]) -> Identity {
        self.issue_until(file, names, 2100)
    }

    /// Like `issue`, but the certificate expires on 1 January of `year`.
    pub fn issue_until(&self, file: &str, names: &[&str], year: i32) -> Identity {
        let key = KeyPair::generate().expect("a key can be made");
        let certificate =
            parameters(file, names, year).signed_by(&key, &self.issuer).expect("the parameters are right");
        self.write(file, &certificate, &key)
    }

    /// Like `issue`, but the certificate expires at this Unix time.
    pub fn issue_ending(&self, file: &str, names: &[&str], at: Duration) -> Identity {
        let (mut params, key) = (parameters(file, names, 2100), KeyPair::generate().expect("a key can be made"));
        params.not_after = date_time_ymd(1970, 1, 1) + at;
        self.write(file, &params.signed_by(&key, &self.issuer).expect("the parameters are right"), &key)
    }

    /// Creates a self-signed certificate that expires on 1 January of `year`, in this authority's directory. If `is_ca`,
    /// it is marked as a CA's, as `openssl req -x509` does.
    pub fn self_signed(&self, file: &str, names: &[&str], is_ca: bool, year: i32) -> Identity {
        let mut params = parameters(file, names, year);
        if is_ca {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        }
        let key = KeyPair::generate().expect("a key can be made");
        self.write(file, &params.self_signed(&key).expect("the parameters are right"), &key)
    }

    fn write(&self, file: &str, certificate: &Certificate, key: &KeyPair) -> Identity {
        let (cert_file, key_file) = (self.file(&format!("{file}.pem")), self.file(&format!("{file}.key")));
        fs::write(&cert_file, certificate.pem()).expect("a file can be written");
        fs::write(&key_file, key.serialize_pem()).expect("a file can be written");
        Identity { cert_file, key_file }
    }

    fn file(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }
}

fn parameters(file: &str, names: &[&str], year: i32) -> CertificateParams {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let mut params = CertificateParams::new(names).expect("these are names");
    params.distinguished_name.push(DnType::CommonName, file);
    params.not_before = date_time_ymd(2000, 1, 1);
    params.not_after = date_time_ymd(year, 1, 1);
    params.use_authority_key_identifier_extension = true;
    params
}

impl Default for Authority {
    fn default() -> Self {
        Self::new()
    }
}
