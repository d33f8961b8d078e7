//! Test fixtures: real primaries with the proxy binary in front of them.

use std::borrow::Borrow;
use std::collections::HashMap;
use std::sync::{Mutex, OnceLock, PoisonError};

use support::{Fleet, Kind, Proxy, Relay, eventually, shared, simulated};
use tokio::sync::OnceCell;

use super::{patient, settled, start, voters};

/// A test fixture: primaries and a proxy with long timeouts, optionally with a fault-injecting TCP relay in front of
/// each primary.
///
/// The `settings` argument of the constructors overrides numeric keys of the proxy's configuration.
pub(crate) struct Rig<F = Fleet> {
    pub(crate) fleet: F,
    /// The fault-injecting TCP relay in front of each primary, in the order of the primaries. Empty if the proxy
    /// connects directly.
    pub(crate) relays: Vec<Relay>,
    pub(crate) proxy: Proxy,
}

/// A test fixture (primaries and a proxy) whose primaries are shared by all tests. A test must not kill them or read
/// keys other than its own.
pub(crate) type SharedRig = Rig<&'static Fleet>;

impl Rig {
    /// Starts `count` dedicated primaries, and a proxy that connects to them directly. Use this in tests that kill
    /// servers: behind a TCP relay, a dead server's port would still appear open.
    pub(crate) async fn direct(kind: Kind, count: usize, settings: &[(&str, u64)]) -> Self {
        let fleet = Fleet::start(kind, count).await;
        let proxy = start(patient(fleet.addresses()).set_all(settings)).await;
        Self { fleet, relays: Vec::new(), proxy }
    }

    /// Starts `count` dedicated primaries and a proxy with quarantine off, so that a server that restarts empty votes
    /// immediately. For tests in which no client relies on a lock that the server may have lost.
    pub(crate) async fn restarting(kind: Kind, count: usize, settings: &[(&str, u64)]) -> Self {
        let fleet = Fleet::start(kind, count).await;
        let proxy = start(patient(fleet.addresses()).set_all(settings).set("quarantine", "off")).await;
        Self { fleet, relays: Vec::new(), proxy }
    }

    /// Starts `count` dedicated primaries, and a proxy that reaches each through a fault-injecting TCP relay.
    pub(crate) async fn relayed(kind: Kind, count: usize, settings: &[(&str, u64)]) -> Self {
        Self::behind_relays(Fleet::start(kind, count).await, settings).await
    }
}

impl SharedRig {
    /// Returns the rig that all tests of this process share. There is one for each server kind and number of primaries.
    pub(crate) async fn shared(kind: Kind, count: usize) -> &'static Self {
        type Rigs = Mutex<HashMap<(Kind, usize, Option<u64>), &'static OnceCell<SharedRig>>>;
        static RIGS: OnceLock<Rigs> = OnceLock::new();
        let rig = {
            let mut rigs = RIGS.get_or_init(Mutex::default).lock().unwrap_or_else(PoisonError::into_inner);
            *rigs.entry((kind, count, simulated::world())).or_insert_with(|| Box::leak(Box::default()))
        };
        let first = async || {
            let fleet = shared(kind, count).await;
            Self { fleet, relays: Vec::new(), proxy: start(patient(fleet.addresses())).await }
        };
        rig.get_or_init(first).await
    }

    /// Puts relays in front of the shared servers, and starts a dedicated proxy that connects through them.
    pub(crate) async fn shared_relayed(kind: Kind, count: usize, settings: &[(&str, u64)]) -> Self {
        Self::behind_relays(shared(kind, count).await, settings).await
    }
}

impl<F: Borrow<Fleet>> Rig<F> {
    async fn behind_relays(fleet: F, settings: &[(&str, u64)]) -> Self {
        let relays = relays(fleet.borrow());
        let proxy = start(patient(relays.iter().map(Relay::address)).set_all(settings)).await;
        Self { fleet, relays, proxy }
    }

    /// Returns the address that the proxy uses for the primary at `index`.
    pub(crate) fn address(&self, index: usize) -> String {
        self.relays.get(index).map_or_else(|| self.fleet.borrow()[index].address(), Relay::address)
    }

    /// Waits until the proxy is connected to every primary, counts each one's votes, and has no operations pending.
    pub(crate) async fn settled(&self) {
        for relay in &self.relays {
            // A link whose connection was closed still counts as up until the proxy notices.
            eventually(async || relay.open() > 0, "every primary to be connected").await;
        }
        voters(&self.proxy, self.fleet.borrow().len()).await;
        settled(&self.proxy).await;
    }
}

/// Starts a fault-injecting TCP relay in front of each server of `fleet`, and returns them in the same order.
pub(crate) fn relays(fleet: &Fleet) -> Vec<Relay> {
    fleet.iter().map(|server| Relay::start(server.address())).collect()
}

/// Returns the shared rigs for every server kind, with three and with five primaries.
pub(crate) async fn every_rig() -> Vec<&'static SharedRig> {
    let mut rigs = Vec::new();
    for &kind in Kind::all() {
        for count in [3, 5] {
            rigs.push(Rig::shared(kind, count).await);
        }
    }
    rigs
}

/// Yields two test cases as (server kind, number of primaries): one with three primaries and one with five, alternating
/// the server kind. For tests too slow to run every combination.
pub(crate) fn three_and_five() -> impl Iterator<Item = (Kind, usize)> {
    Kind::all().iter().copied().cycle().zip([3, 5])
}
