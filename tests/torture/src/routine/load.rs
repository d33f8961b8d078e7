//! Which workers compete for which locks, and the probes that measure R meanwhile.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use support::Random;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::commands::{Commands, Kind};
use super::deployment::{Deployment, PROXIES};
use super::journal::{Entries, Period, length, overlap};
use super::plan::{Event, LONG_TTL, Operator, SHORT_TTL};
use super::programs::{LIBRARIES, Language, Library, Package, Run};
use super::worker::{Client, Role, Worker};
use crate::sites::ping;

/// Each lock leaves one proxy out, so that some locks stay covered when that proxy fails.
const RIVALS: usize = PROXIES - 1;
/// Faster pings are dropped, since the oracles search all probes for each request.
const NEGLIGIBLE: Duration = Duration::from_millis(10);

pub(super) struct Load {
    workers: JoinSet<()>,
    /// For each lock, the kind of command that can take it.
    locks: BTreeMap<String, Kind>,
    probes: JoinSet<(Target, Vec<Period>)>,
    /// The probes end when this is dropped.
    probing: watch::Sender<()>,
}

#[derive(Clone, Copy)]
enum Target {
    Reference,
    Proxy(usize),
    Member(usize),
}

impl Load {
    pub(super) async fn start(deployment: &Deployment<'_>) -> Self {
        let mut crew = Crew { deployment, workers: Vec::new(), locks: BTreeMap::new() };
        crew.add_commands();
        crew.add_programs().await;

        let probing = watch::Sender::new(());
        let mut probes = JoinSet::new();
        for (target, address) in targets(deployment) {
            let stop = probing.subscribe();
            let pings = ping(vec![address], deployment.journal.began, move || stop.has_changed().is_err());
            probes.spawn(async move { (target, pings.await) });
        }
        // The probes must cover every request.
        sleep(Duration::from_millis(500)).await;

        Self { workers: crew.workers.into_iter().map(Worker::work).collect(), locks: crew.locks, probes, probing }
    }

    /// Stops the workers, and then takes every lock once more.
    pub(super) async fn finish(self, deployment: &Deployment<'_>) {
        deployment.journal.entries().is_stopping = true;
        self.workers.join_all().await;
        // The last release is answered before it has reached every site.
        sleep(Duration::from_secs(1)).await;

        let mut crew = Crew { deployment, workers: Vec::new(), locks: BTreeMap::new() };
        for (lock, kind) in self.locks {
            let home = crew.next_home();
            crew.add(lock, Role::Racer, home, Client::Commands(Commands::new(deployment, kind, home)));
        }
        crew.workers.into_iter().map(Worker::take_free).collect::<JoinSet<_>>().join_all().await;

        drop(self.probing);
        for (target, pings) in self.probes.join_all().await {
            add_probes(&mut deployment.journal.entries(), target, pings, deployment.round.distance);
        }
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
        // Spreads a partial load evenly over the locks, from another start in each round.
        let mut position = round.seed % 100;
        let mut is_chosen = || {
            position = (position + run.load) % 100;
            position < run.load
        };

        for kind in Kind::ALL {
            // A take-over that a failing proxy delays may take the lock from its own retry, as documented.
            if kind == Kind::Owner && round.ttl != LONG_TTL {
                continue;
            }
            let prefix = match kind {
                Kind::Moving => "moving",
                _ if kind.is_adopted() => "adopted",
                _ => "native",
            };
            // A lock that stays held would never move.
            let keepers = usize::from(kind != Kind::Moving);

            for (role, count) in [(Role::Racer, RIVALS), (Role::Waiter, RIVALS), (Role::Keeper, keepers)] {
                let is_needed = kind == Kind::Moving && round.events.contains(&Event::Operator(Operator::Adopts));
                if !is_chosen() && !is_needed {
                    continue;
                }
                for _ in 0..count {
                    let home = self.next_home();
                    let client = Client::Commands(Commands::new(self.deployment, kind, home));
                    self.add(format!("{prefix}:{kind:?}/{role:?}"), role, home, client);
                }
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
                self.add(
                    lock,
                    role,
                    home,
                    Client::Package(Package::start(language, &deployment.addresses(home)).await),
                );
            }
        }

        for library @ [name, ..] in LIBRARIES {
            for _ in 0..RIVALS {
                let home = self.next_home();
                let client = Client::Library(Library::start(library, deployment.balancers[home].port()).await);
                self.add(format!("adopted:{name}/all"), Role::Racer, home, client);
            }
        }

        let home = self.next_home();
        for (name, via) in [("proxy", Some(home)), ("primary", None)] {
            self.add("run/all".to_owned(), Role::Waiter, home, Client::Run(Run::new(deployment, via)));
            self.add(format!("run/{name}"), Role::Keeper, home, Client::Run(Run::new(deployment, via)));
        }
    }

    fn next_home(&self) -> usize {
        self.workers.len() % PROXIES
    }

    fn add(&mut self, lock: String, role: Role, home: usize, client: Client) {
        let kind = match &client {
            Client::Commands(commands) => commands.kind,
            Client::Library(_) => Kind::Adopted,
            Client::Package(_) | Client::Run(_) => Kind::Plain,
        };
        self.locks.insert(lock.clone(), kind);

        let Deployment { round, journal, .. } = self.deployment;
        let ttl = if role == Role::Keeper { SHORT_TTL } else { round.ttl };
        let random = Random::stream(round.seed, self.workers.len() as u64);
        self.workers.push(Worker { lock, ttl, client, role, home, random, journal: Arc::clone(journal) });
    }
}

fn targets(deployment: &Deployment<'_>) -> Vec<(Target, String)> {
    let mut targets = vec![(Target::Reference, deployment.reference.address())];
    for (index, proxy) in deployment.proxies.iter().enumerate() {
        targets.push((Target::Proxy(index), proxy.address()));
    }
    for (index, member) in deployment.members.iter().enumerate() {
        // The route from its own site has no delay, and follows a failover.
        targets.push((Target::Member(index), member.routes[index].address()));
    }
    targets
}

/// A busy process adds to R. A failed one does not, or its failure would excuse the delays that it causes.
fn add_probes(entries: &mut Entries, target: Target, pings: Vec<Period>, round_trip: Duration) {
    for ping in pings {
        let has_failed = match target {
            Target::Reference => {
                entries.probes.push(ping);
                continue;
            }
            Target::Proxy(index) => entries.outages_at(Some(index), ping.clone()).next().is_some(),
            Target::Member(index) => {
                entries.events.iter().any(|event| event.member == Some(index) && overlap(&event.during, &ping))
            }
        };
        if !has_failed && length(&ping) > NEGLIGIBLE {
            entries.probes.push(ping.start..ping.end + round_trip);
        }
    }
}
