//! How every subcommand chooses among several proxies: it stays with one that works, and otherwise tries the next.

use std::io;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use redlock_net::resolve_ahead;
use redlock_proxy_client::protocol::{NO_DATABASE, RequestError, Rotation};
use tokio::time::timeout;

use super::args::ProxiesArgs;
use super::own_proxy;
use super::proxy::{Proxy, Status};
use crate::config::Endpoint;
use crate::limits::PING_TIMEOUT;

/// The proxies that the user has named, at least one.
pub(super) struct Proxies {
    endpoints: Vec<Endpoint>,
    rotation: Rotation,
}

impl Proxies {
    /// Returns the proxies that the options of an operator's subcommand select.
    pub(super) fn of(args: &ProxiesArgs) -> Result<Self, String> {
        let Some(file) = &args.config else { return Self::parse(&args.named()) };
        Ok(Self { endpoints: vec![own_proxy::endpoint(file)?], rotation: Rotation::new(1).ok_or("no proxy")? })
    }

    /// Parses the addresses. The error names the invalid one.
    pub(super) fn parse(addresses: &[String]) -> Result<Self, String> {
        let endpoints = addresses.iter().map(|text| text.parse().map_err(|error| format!("{error}")));
        let endpoints: Vec<Endpoint> = endpoints.collect::<Result<_, _>>()?;
        if let Some(proxy) = endpoints.iter().find(|proxy| proxy.database != 0) {
            return Err(format!("{}: {NO_DATABASE}", proxy.address));
        }
        Ok(Self { endpoints, rotation: Rotation::new(addresses.len()).ok_or("no proxy address was given")? })
    }

    pub(super) fn all(&self) -> &[Endpoint] {
        &self.endpoints
    }

    pub(super) fn current(&self) -> &Endpoint {
        &self.endpoints[self.rotation.current()]
    }

    /// Waits for a slow name server, so that it does not count against the timeouts of the first request.
    pub(super) async fn resolve_ahead(&self) {
        resolve_ahead(self.endpoints.iter().map(|proxy| &proxy.address), 1).await;
    }

    pub(super) fn rotation(&self) -> Rotation {
        self.rotation
    }

    /// Passes a warning to `report` for each of several addresses that refuses its credentials. Otherwise only a failover
    /// would reveal that.
    pub(super) async fn check_credentials(&self, report: impl Fn(String)) {
        if self.endpoints.len() == 1 {
            return;
        }

        let check = async |proxy: &Endpoint| {
            let error = status(proxy).await.err()?.to_string();
            let warning =
                format!("{} refuses the credentials, and each address of a list needs its own", proxy.address);
            RequestError::Reply(error.clone()).is_refusal().then(|| format!("{warning}: {error}"))
        };

        // The request itself reports a refusal by all.
        let mut has_other_outcome = false;
        let mut warnings = Vec::new();
        let mut checks: FuturesUnordered<_> = self.endpoints.iter().map(check).collect();
        while let Some(warning) = checks.next().await {
            has_other_outcome |= warning.is_none();
            warnings.extend(warning);
            if has_other_outcome {
                warnings.drain(..).for_each(&report);
            }
        }
    }

    /// Tries each proxy once. Returns the first success, or all errors.
    pub(super) async fn try_each<T, E>(
        &mut self,
        attempt: impl AsyncFn(&Endpoint) -> Result<T, E>,
    ) -> Result<T, Vec<E>> {
        self.rotation.stay();
        let mut errors = Vec::new();
        loop {
            match attempt(self.current()).await {
                Ok(value) => return Ok(value),
                Err(error) => errors.push(error),
            }
            if !self.rotation.fail_over(Duration::ZERO).await {
                return Err(errors);
            }
        }
    }

    /// Chooses the proxy for an operator's command, which is not safe to repeat on another: one that has a quorum or,
    /// failing that, one that responds.
    pub(super) async fn choose(&mut self) -> &Endpoint {
        self.resolve_ahead().await;
        let has_quorum = async |proxy: &Endpoint| status(proxy).await.ok().filter(|it| it.has_quorum).ok_or(());
        let responds = async |proxy: &Endpoint| match status(proxy).await {
            // An error reply counts as a response.
            Err(error) if error.kind() != io::ErrorKind::Other => Err(()),
            _ => Ok(()),
        };
        if self.endpoints.len() > 1 && self.try_each(has_quorum).await.is_err() {
            // If none responds, the command itself reports the error.
            let _ = self.try_each(responds).await;
        }
        self.current()
    }
}

async fn status(proxy: &Endpoint) -> io::Result<Status> {
    let info = async { Proxy::connect(proxy).await?.ask(&Status::REQUEST, PING_TIMEOUT).await };
    Ok(Status::of(&timeout(PING_TIMEOUT, info).await??))
}
