//! `--config` for the subcommands that query a proxy: finds that proxy's address and a password in its configuration file.

use std::env;
use std::net::IpAddr;
use std::path::Path;

use super::args::SettingsArgs;
use crate::config::{Address, Config, DEFAULT_USER, Endpoint, Secret, Upstream};

/// Returns how to reach the proxy that runs on this host with the configuration in `file`.
pub(super) fn endpoint(file: &Path) -> Result<Endpoint, String> {
    let settings = SettingsArgs { config: Some(file.to_owned()), ..SettingsArgs::default() };
    let (config, _) = Config::load(&settings.sources(env::vars_os())).map_err(|problems| problems.to_string())?;

    // The file does not say which name and authority a client should expect in the certificate.
    let no_address = || format!("{}: every address in `listen` has TLS; use --via rediss://HOST:PORT", file.display());
    let listen = config.listen.iter().find(|listen| listen.tls.is_none()).ok_or_else(no_address)?;

    let (user, password) = credentials(&config);
    Ok(Endpoint { address: local(&listen.address), user, password, database: 0, tls: None, name: None })
}

/// Replaces a wildcard address with that of the loopback interface.
fn local(address: &Address) -> Address {
    match address {
        Address::Tcp { host, port } if host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified()) => {
            Address::Tcp { host: if host.contains(':') { "::1" } else { "127.0.0.1" }.to_owned(), port: *port }
        }
        other => other.clone(),
    }
}

/// Returns the user that suits an operator best, and its password.
fn credentials(config: &Config) -> (Option<String>, Option<Secret>) {
    if config.password.is_some() {
        return (None, config.password.clone());
    }

    let operator = config.users.iter().rev().max_by_key(|user| (user.rights.admin, !user.rights.inspect.is_empty()));
    if let Some(user) = operator {
        return (Some(user.name.to_string()).filter(|name| name != DEFAULT_USER), user.passwords.first().cloned());
    }

    // Without passwords of its own, the proxy relays `AUTH`.
    match &config.upstream {
        Some(Upstream::Service(service)) => (service.user.clone(), service.password.clone()),
        Some(upstream) => upstream.endpoints().first().map_or_default(|it| (it.user.clone(), it.password.clone())),
        None => (None, None),
    }
}
