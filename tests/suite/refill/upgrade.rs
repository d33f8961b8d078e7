//! Contended locks survive an upgrade, a rollback and a second upgrade, with restarts of primaries in between.

use std::path::Path;

use support::{Fleet, Kind, Proxy, Value, eventually};

use super::{HOUR, options};
use crate::common::{PROXY, former, granted, occupy, settled, voters};

/// A set, its only proxy, and the names and tokens of the locks that are held.
struct Deployment {
    fleet: Fleet,
    proxy: Proxy,
    locks: Vec<(String, String)>,
}

impl Deployment {
    /// Takes a lock for each bare majority, while a rival's attempt occupies the third primary.
    async fn take_contended_locks(&mut self) {
        for server in self.fleet.iter() {
            let key = format!("leader-{}", self.locks.len());
            occupy(server, &key, "rival").await;
            let lock = granted(&self.proxy.command(&["RLOCK", &key, HOUR]).await);
            settled(&self.proxy).await;
            server.del(&key).await;
            self.locks.push((key, lock.token));
        }
    }

    /// Restarts a majority of the primaries empty, one at a time.
    async fn restart_primaries(&mut self) {
        for index in [0, 1] {
            let before = self.proxy.counter("quarantines").await;
            self.fleet[index].restart().await;
            eventually(async || self.proxy.counter("quarantines").await > before, "the loss to be seen").await;
            self.assert_locks_are_kept().await;
        }
    }

    async fn switch_to(&mut self, binary: impl AsRef<Path>) {
        self.proxy.upgrade(binary).await;
        voters(&self.proxy, 3).await;
        assert_eq!(self.proxy.counter("quarantines").await, 0, "{}", self.proxy.log());
    }

    async fn assert_locks_are_kept(&self) {
        voters(&self.proxy, 3).await;
        for (key, token) in &self.locks {
            let reply = self.proxy.command(&["REXTEND", key, token, HOUR]).await;
            assert!(matches!(reply, Value::Integer(_)), "{key}: {reply:?}");
            assert!(self.proxy.command(&["RLOCK", key, HOUR]).await.is_null(), "{key} has two holders");
        }
    }
}

#[tokio::test]
async fn contended_locks_survive_an_upgrade_and_a_rollback() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = Proxy::start(former(), options(fleet.addresses())).await;
    voters(&proxy, 3).await;
    let mut set = Deployment { fleet, proxy, locks: Vec::new() };
    set.take_contended_locks().await;

    set.switch_to(PROXY).await;
    set.restart_primaries().await;
    set.take_contended_locks().await;

    set.switch_to(former()).await;
    set.restart_primaries().await;
    set.take_contended_locks().await;

    set.switch_to(PROXY).await;
    set.assert_locks_are_kept().await;
}
