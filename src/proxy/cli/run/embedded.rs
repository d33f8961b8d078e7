//! The in-process proxy of `run --primary`: an ordinary proxy on a Unix socket that only the current user can access.

use std::env;
use std::path::PathBuf;

use redlock_net::{Inherited, resolve_ahead};
use tempfile::TempDir;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::options::{Source, SourceArgs};
use crate::cli::args::SettingsArgs;
use crate::config::{Address, Config, Problems};
use crate::server::{Machine, Server};

/// A running in-process proxy.
pub(super) struct Embedded {
    /// The folder that holds the socket. It is removed on drop.
    _folder: TempDir,
    socket: PathBuf,
    stop: oneshot::Sender<()>,
    server: JoinHandle<()>,
}

/// Checks the configuration of the in-process proxy, if `source` needs one.
pub(super) fn check_config(source: &SourceArgs) -> Result<(), Problems> {
    match source.resolve(None) {
        Source::Primaries(settings) => config(*settings).map(drop),
        Source::Proxies(_) => Ok(()),
    }
}

/// Loads the configuration of the in-process proxy that `redlock-proxy run` starts for `--primary` or `--config`, from
/// `settings` and the environment.
fn config(settings: SettingsArgs) -> Result<Config, Problems> {
    Config::load(&settings.sources(env::vars_os())).map(|(config, _)| config)
}

impl Embedded {
    pub(super) async fn start(settings: SettingsArgs) -> Result<Self, String> {
        let mut config = config(settings).map_err(|problems| problems.to_string())?;
        let folder = tempfile::Builder::new().prefix("redlock-run-").tempdir().map_err(|error| error.to_string())?;
        let socket = folder.path().join("proxy.sock");
        config.listen = vec![Address::Unix(socket.clone()).into()];
        // It serves only lock commands, and needs no password because the socket's folder is private to this user.
        (config.upstream, config.password, config.second_password) = (None, None, None);
        config.users.clear();
        config.allow_anonymous = true;
        // A proxy on this host may use the same configuration file, and already listen on that address.
        config.admin = None;
        config.is_embedded = true;
        let servers: Vec<_> = config.primary_endpoints().map(|server| &server.address).collect();
        resolve_ahead(servers.iter().copied(), servers.len() / 2 + 1).await;
        let server = Server::bind(config, Inherited::default()).await.map_err(|error| error.to_string())?;
        let (stop, stopped) = oneshot::channel();
        let server = tokio::spawn(async { _ = server.start(Machine::real()).serve(async { _ = stopped.await }).await });
        Ok(Self { _folder: folder, socket, stop, server })
    }

    pub(super) fn address(&self) -> String {
        format!("unix:{}", self.socket.display())
    }

    /// Shuts the in-process proxy down. Returns once every primary has answered any pending lock release, or
    /// `shutdown_grace_ms` has elapsed.
    pub(super) async fn stop(self) {
        // The server may already have stopped.
        let _ = self.stop.send(());
        let _ = self.server.await;
    }
}
