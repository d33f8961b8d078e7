//! Replaces the module `tls` in a build without that feature.

use std::collections::HashMap;
use std::future::Ready;
use std::io;

use tokio::net::TcpStream;

use crate::Error;

#[derive(Default)]
pub(crate) struct TlsSource {}

impl TlsSource {
    #[expect(clippy::unused_self, reason = "it has the signature of the real one")]
    pub(crate) fn tls_for(&mut self, _: &HashMap<String, String>) -> Result<Tls, Error> {
        let advice = "rediss:// needs the feature `tls` or `ring`: run `cargo add redlock-proxy-client --features ring`, \
                      or choose `tls` if the program uses rustls already";
        Err(Error::Invalid(advice.to_owned()))
    }
}

pub(crate) enum Tls {}

impl Tls {
    pub(crate) fn connect(&self, _: &str, _: TcpStream) -> Ready<io::Result<TcpStream>> {
        match *self {}
    }
}
