//! Three primaries, two proxies for the holders and one for the rival, with default settings.

use std::path::{Path, PathBuf};

use support::{Fleet, Kind, Proxy, ProxyOptions, Relay, eventually};

use crate::dawdler::Dawdler;

pub(crate) struct Site {
    pub(crate) primaries: Fleet,
    /// Between the holders' first proxy and the primaries.
    pub(crate) links: Vec<Relay>,
    pub(crate) proxies: Vec<Proxy>,
    /// Between the holders and their first proxy.
    pub(crate) front: Relay,
    /// One address for both proxies. It leads to the first, until it is redirected.
    pub(crate) balancer: Relay,
    /// What `front` may lead to instead.
    pub(crate) dawdler: Dawdler,
    pub(crate) rival: Proxy,
    pub(crate) program: PathBuf,
}

impl Site {
    pub(crate) async fn start(program: PathBuf) -> Self {
        let primaries = Fleet::start(Kind::any(), 3).await;
        let links: Vec<Relay> = primaries.addresses().into_iter().map(Relay::start).collect();
        let start = async |addresses: Vec<String>| {
            let named = addresses
                .iter()
                .zip(["a", "b", "c"])
                .map(|(address, name)| format!("{{address: '{address}', name: {name}}}"));
            Proxy::start(&program, ProxyOptions::new(named).await_ready()).await
        };
        let rival = start(primaries.addresses()).await;
        let proxies = vec![start(links.iter().map(Relay::address).collect()).await, start(primaries.addresses()).await];
        let dawdler = Dawdler::start(proxies[0].address()).await;
        let [front, balancer] = [proxies[0].address(), proxies[0].address()].map(Relay::start);
        Self { primaries, links, proxies, front, balancer, dawdler, rival, program }
    }
}

/// Restarts one of two proxies gracefully. The balancer sends new connections to the other, and keeps the open ones.
pub(crate) async fn restart_behind(balancer: &Relay, proxies: &mut [Proxy], index: usize, program: &Path) {
    balancer.redirect(proxies[1 - index].address());
    proxies[index].upgrade(program).await;
}

/// Restarts each primary, empty, once the one before votes again.
pub(crate) async fn restart_in_turn(primaries: &mut Fleet, proxy: &Proxy) {
    for primary in primaries.iter_mut() {
        let before = proxy.counter("incarnation_changes").await;
        primary.restart().await;
        let votes = async || {
            proxy.counter("incarnation_changes").await > before && proxy.counter("primaries_voting").await == 3
        };
        eventually(votes, "the primary to vote again").await;
    }
}
