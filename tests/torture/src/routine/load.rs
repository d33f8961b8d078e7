//! Which clients compete for which locks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use support::Random;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::sleep;

use super::claim::Kind;
use super::commands::Commands;
use super::crowds::Crowds;
use super::deployment::Deployment;
use super::plan::{BRIEF_TTL, Event, LONG_TTL, Operator, SHORT_TTL};
use super::probes::Probes;
use super::programs::{LIBRARIES, Language, Library, Package, Run};
use super::worker::{Client, Role, Worker};
use super::{bypass, pipelines};

/// Fewer than there are proxies, so that some locks stay covered when a proxy fails.
const RIVALS: usize = 3;
/// Every member sends every notice to every proxy, so a round with more such routes has fewer locks in proportion.
const ROUTES_AT_FULL_LOAD: u64 = 12;

pub(super) struct Load {
    workers: JoinSet<()>,
    /// For each lock of the workers, the kind of command that can take it.
    locks: BTreeMap<String, Kind>,
    crowds: JoinHandle<Vec<(String, Kind)>>,
    probes: Probes,
}

impl Load {
    pub(super) async fn start(deployment: &Deployment<'_>) -> Self {
        let mut crew = Crew { deployment, workers: Vec::new(), locks: BTreeMap::new() };
        crew.add_commands();
        crew.add_roamers();
        let is_full = deployment.run.events.is_none();
        if is_full {
            crew.add_programs().await;
        }

        let probes = Probes::start(deployment);
        let mut workers = if is_full { pipelines::start(deployment).await } else { JoinSet::new() };
        bypass::start(deployment, &mut workers).await;
        for worker in crew.workers {
            workers.spawn(worker.work());
        }
        let crowds = tokio::spawn(Crowds::new(deployment).run(deployment.round.crowds.clone()));
        Self { workers, locks: crew.locks, crowds, probes }
    }

    /// Stops the clients, and then takes every lock of the workers and crowds once more.
    pub(super) async fn finish(mut self, deployment: &Deployment<'_>) {
        deployment.journal.entries().is_stopping = true;
        self.workers.join_all().await;
        self.locks.extend(self.crowds.await.expect("no client panics"));
        // The last release is answered before it has reached every site.
        sleep(BRIEF_TTL + Duration::from_secs(1)).await;

        let mut crew = Crew { deployment, workers: Vec::new(), locks: BTreeMap::new() };
        for (lock, kind) in self.locks {
            crew.add_raw(lock, kind, Role::Racer);
        }
        crew.workers.into_iter().map(Worker::take_free).collect::<JoinSet<_>>().join_all().await;
        self.probes.finish(deployment).await;
    }
}

struct Crew<'a> {
    deployment: &'a Deployment<'a>,
    workers: Vec<Worker>,
    locks: BTreeMap<String, Kind>,
}

impl Crew<'_> {
    fn add_commands(&mut self) {
        let Deployment { round, run, .. } = self.deployment;
        let load = (run.load * ROUTES_AT_FULL_LOAD).div_ceil((round.proxies * round.members) as u64);
        // Spreads a partial load evenly over the locks, from another start in each round.
        let mut position = round.seed % 100;
        let mut is_chosen = || {
            position = (position + load) % 100;
            position < load
        };

        for kind in Kind::STEADY {
            // A take-over that a failing proxy delays may take the lock from its own retry, as documented.
            if kind == Kind::Owner && round.ttl != LONG_TTL {
                continue;
            }
            // A lock that stays held would never move.
            let keepers = usize::from(kind != Kind::Moving);
            let expirers =
                if matches!(kind, Kind::Moving | Kind::Session | Kind::Owner | Kind::Deleted) { 0 } else { 2 };

            for (role, count) in
                [(Role::Racer, RIVALS), (Role::Waiter, RIVALS), (Role::Keeper, keepers), (Role::Expirer, expirers)]
            {
                let is_needed = kind == Kind::Moving && round.events.contains(&Event::Operator(Operator::Adopts));
                if !is_chosen() && !is_needed {
                    continue;
                }
                for _ in 0..count {
                    self.add_raw(format!("{}/{role:?}", kind.prefix()), kind, role);
                }
            }
        }
    }

    fn add_roamers(&mut self) {
        for kind in [Kind::Adopted, Kind::Reentrant, Kind::TakeOrKeep] {
            for role in [Role::Roamer, Role::Roamer, Role::Bystander] {
                self.add_raw(format!("{}:roaming/all", kind.prefix()), kind, role);
            }
        }
    }

    async fn add_programs(&mut self) {
        let deployment = self.deployment;
        let languages = [Language::Python, Language::Node, Language::Go, Language::Java, Language::Rust];
        for (index, language) in languages.into_iter().enumerate() {
            // At most three share a lock, so that each is served within its wait.
            for (role, lock) in
                [(Role::Waiter, format!("packages/{}", index / 3)), (Role::Keeper, format!("packages/{language:?}"))]
            {
                let home = self.next_home();
                let package = Package::start(language, &self.next_addresses()).await;
                self.add(lock, Kind::Plain, role, home, Client::Package(package));
            }
        }

        for library @ [name, ..] in LIBRARIES {
            for _ in 0..RIVALS {
                let home = self.next_home();
                let client = Client::Library(Library::start(library, deployment.tapped_balancer().port()).await);
                self.add(format!("adopted:{name}/all"), Kind::Adopted, Role::Racer, home, client);
            }
        }

        for via in ["proxy", "primary"] {
            for (role, lock) in [(Role::Waiter, "run/all".to_owned()), (Role::Keeper, format!("run/{via}"))] {
                let run = Run::new(deployment, (via == "proxy").then(|| self.next_addresses()));
                self.add(lock, Kind::Plain, role, self.next_home(), Client::Run(run));
            }
        }
    }

    /// Returns the addresses for the next program.
    fn next_addresses(&self) -> Vec<String> {
        if self.is_next_balanced() {
            vec![self.deployment.tapped_balancer().to_string()]
        } else {
            self.deployment.tapped_addresses(self.next_home())
        }
    }

    fn is_next_balanced(&self) -> bool {
        self.deployment.round.is_balanced(self.workers.len())
    }

    fn next_home(&self) -> usize {
        self.workers.len() % self.deployment.round.proxies
    }

    fn add_raw(&mut self, lock: String, kind: Kind, role: Role) {
        let home = self.next_home();
        let balancer = (self.is_next_balanced() && !role.has_pool()).then(|| self.deployment.balancer());
        let commands = Commands::new(&self.deployment.addresses(), home, self.deployment.journal).behind(balancer);
        self.add(lock, kind, role, home, Client::Commands(commands));
    }

    fn add(&mut self, lock: String, kind: Kind, role: Role, home: usize, client: Client) {
        self.locks.insert(lock.clone(), kind);

        let Deployment { round, journal, .. } = self.deployment;
        let ttl = match role {
            Role::Keeper => SHORT_TTL,
            Role::Expirer => BRIEF_TTL,
            Role::Racer | Role::Waiter | Role::Roamer | Role::Bystander | Role::Actor => round.ttl,
        };
        let random = Random::stream(round.seed, self.workers.len() as u64);
        self.workers.push(Worker { lock, kind, ttl, client, role, home, random, journal: Arc::clone(journal) });
    }
}
