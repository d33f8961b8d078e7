//! Runs a real Redis Cluster, and injects failovers, changes of topology and network partitions.
//!
//! A node is identified by its index, which never changes, and `cluster[index]` is its [`Server`]. Queries about the
//! topology go to the nodes that are running and not isolated, so they also work during a fault.

use std::net::{IpAddr, Ipv4Addr};
use std::ops::{Index, IndexMut};
use std::time::Duration;

use tokio::task::JoinSet;

use super::{Feature, Kind, Server, ServerOptions, expect_no_error};
use crate::history::leaks::Found;
use crate::ports::free_port;
use crate::relay::{Fault, Relay};
use crate::resp::Value;
use crate::waiting::eventually;

mod migration;
mod slots;
pub use migration::Migration;
pub use slots::{SLOTS, slot_of, tag_for};

/// Options for starting a cluster.
#[derive(Debug, Clone)]
pub struct ClusterOptions {
    /// The options of every node. With a TLS port, the nodes announce that port and use TLS among themselves.
    pub server: ServerOptions,
    /// `cluster-node-timeout`: how long a master must be unreachable before its replica takes over.
    pub node_timeout: Duration,
    /// Whether each node announces the addresses of fault-injecting TCP relays instead of its own ports, which
    /// [`Cluster::isolate`] requires. It cannot be combined with TLS.
    pub behind_relays: bool,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        Self { server: ServerOptions::default(), node_timeout: Duration::from_secs(1), behind_relays: false }
    }
}

/// A Redis Cluster for tests, whose nodes listen on loopback ports.
#[derive(Debug)]
pub struct Cluster {
    kind: Kind,
    options: ClusterOptions,
    /// The number of replicas in each shard.
    replicas: usize,
    nodes: Vec<Node>,
    isolated: Option<usize>,
}

impl Cluster {
    /// Starts `shards` masters with `replicas` replicas each, and waits until the cluster is stable. Nodes `0..shards`
    /// are the masters, and own equal, contiguous ranges of slots in that order.
    ///
    /// This takes at least 2 s, during which a new master refuses to serve. Dragonfly cannot form such a cluster, so
    /// Redis is used in its place.
    pub async fn start(kind: Kind, shards: usize, replicas: usize) -> Self {
        Self::start_with(kind, shards, replicas, ClusterOptions::default()).await
    }

    /// Like `start`, with options.
    pub async fn start_with(kind: Kind, shards: usize, replicas: usize, options: ClusterOptions) -> Self {
        let kind = kind.or_redis_for(Feature::ClusterBus);
        let mut cluster = Self { kind, options, replicas, nodes: Vec::new(), isolated: None };
        cluster.start_nodes(shards * (1 + replicas)).await;
        for index in 0..cluster.nodes.len() {
            cluster.expect_ok(index, &["SET-CONFIG-EPOCH", &(index + 1).to_string()]).await;
        }
        for shard in 0..shards {
            let bound = |shard| usize::from(SLOTS) * shard / shards;
            let (first, last) = (bound(shard).to_string(), (bound(shard + 1) - 1).to_string());
            cluster.expect_ok(shard, &["ADDSLOTSRANGE", &first, &last]).await;
        }
        cluster.join(0).await;
        for replica in shards..cluster.nodes.len() {
            cluster.expect_ok(replica, &["REPLICATE", cluster.id(replica % shards)]).await;
        }
        cluster.wait_stable().await;
        cluster
    }

    /// Returns the announced addresses of the reachable nodes, in the format of `--cluster`.
    pub fn seeds(&self) -> Vec<String> {
        self.reachable().map(|node| self.address(node)).collect()
    }

    /// Returns the `127.0.0.1:port` that a node announces to clients.
    pub fn address(&self, node: usize) -> String {
        format!("127.0.0.1:{}", self.nodes[node].announced_port)
    }

    /// Returns a node's `CLUSTER MYID`.
    pub fn id(&self, node: usize) -> &str {
        &self.nodes[node].id
    }

    /// Returns the nodes that are neither killed, paused nor isolated.
    pub fn reachable(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(|node| self[*node].process.is_running() && self.isolated != Some(*node))
    }

    /// Waits until all reachable nodes agree that one of them owns `slot`, and returns that node. After a master has
    /// been killed, paused or isolated, this waits for the promotion of its replica.
    pub async fn master_of(&self, slot: u16) -> usize {
        let mut owners = Vec::new();
        let agree = async || {
            owners.clear();
            for node in self.reachable() {
                owners.push(self.view(node).await.iter().find(|entry| entry.owns(slot)).and_then(|entry| entry.node));
            }
            owners.dedup();
            self.reachable().any(|node| owners == [Some(node)])
        };
        eventually(agree, format_args!("the nodes to agree on a reachable master of slot {slot}")).await;
        owners[0].expect("the nodes agree on an owner")
    }

    /// Returns a reachable replica of `master`; panics if there is none.
    pub async fn replica_of(&self, master: usize) -> usize {
        *self.replicas_of(master).await.first().unwrap_or_else(|| panic!("node {master} has no reachable replica"))
    }

    /// Sends a command to the master of the slot of its first argument.
    pub async fn command(&self, words: &[&str]) -> Value {
        self[self.master_of(slot_of(words[1])).await].command(words).await
    }

    /// Returns the lock records that proxies have stored in these hash slots, each of which serves as one primary.
    pub async fn locks(&self, slots: &[u16]) -> Vec<Found> {
        let mut locks = Vec::new();
        for (number, &slot) in slots.iter().enumerate() {
            let master = self.master_of(slot).await;
            let keys = self.keys_in(master, slot).await;
            locks.extend(self[master].locks_among(number, &keys, &tag_for("redlock", slot)).await);
        }
        locks
    }

    /// Runs `CLUSTER FAILOVER` on a replica of the master of `slot`, and returns that replica once all nodes know that
    /// it is the master. The old master becomes its replica.
    pub async fn fail_over(&self, slot: u16) -> usize {
        self.wait_stable().await;
        let replica = self.replica_of(self.master_of(slot).await).await;
        let is_promoted = async || {
            // An election can fail, for example if the voters have just voted for this shard, so retry.
            self[replica].command(&["CLUSTER", "FAILOVER"]).await;
            for _ in 0..300 {
                if self[replica].info("role").await.as_deref() == Some("master") {
                    return true;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            false
        };
        eventually(is_promoted, format_args!("node {replica} to be promoted")).await;
        eventually(async || self.master_of(slot).await == replica, "the nodes to learn of the failover").await;
        replica
    }

    /// Adds a master without slots and its replicas, and returns the master once the cluster is stable.
    pub async fn add_shard(&mut self) -> usize {
        let master = self.nodes.len();
        self.start_nodes(1 + self.replicas).await;
        self.join(master).await;
        for replica in master + 1..self.nodes.len() {
            self.expect_ok(replica, &["REPLICATE", self.id(master)]).await;
        }
        self.wait_stable().await;
        master
    }

    /// Kills `master`, which must own no slots, and its replicas, and makes the other nodes forget them.
    pub async fn remove_shard(&mut self, master: usize) {
        let mut shard = self.replicas_of(master).await;
        shard.push(master);
        for node in &shard {
            self[*node].kill();
            self.nodes[*node].relays = None;
        }
        for node in self.reachable() {
            for removed in &shard {
                // Valkey gossips the removal, so this node may have forgotten the other one already.
                self[node].command(&["CLUSTER", "FORGET", self.id(*removed)]).await;
            }
        }
    }

    /// Drops all traffic between `node` and the other nodes, and between it and clients of its announced address. Its
    /// own address still works. Requires [`ClusterOptions::behind_relays`].
    pub fn isolate(&mut self, node: usize) {
        for relay in self.nodes[node].relays.as_ref().expect("the nodes are behind relays") {
            relay.set_both(Fault::BlackHole);
        }
        self.relays().for_each(|relay| relay.swallow_from(Some(source_address(node))));
        self.isolated = Some(node);
    }

    /// Ends the network partition that `isolate` began, and resets the connections that have lost data in it.
    pub fn heal(&mut self) {
        let Some(isolated) = self.isolated.take() else { return };
        for [clients, bus] in self.nodes.iter().filter_map(|node| node.relays.as_ref()) {
            clients.swallow_from(None);
            bus.swallow_from(None);
            // A node keeps a dead outgoing link for as long as it receives messages on the incoming one.
            bus.reset();
        }
        for relay in self.nodes[isolated].relays.iter().flatten() {
            relay.reset();
            relay.heal();
        }
    }

    /// Waits until every reachable node reports `cluster_state:ok`, all of them agree on each other's roles and slots,
    /// and every replica is synchronized.
    pub async fn wait_stable(&self) {
        eventually(async || self.is_stable().await, "the cluster to be stable").await;
    }

    async fn is_stable(&self) -> bool {
        let mut views = Vec::new();
        for node in self.reachable() {
            let is_ok = self[node].command(&["CLUSTER", "INFO"]).await.text().contains("cluster_state:ok");
            let replication = self[node].command(&["INFO", "replication"]).await.text();
            let mut view = self.view(node).await;
            view.retain(|entry| self.reachable().any(|node| entry.node == Some(node)));
            let knows_all = view.len() == self.reachable().count() && !view.iter().any(|entry| entry.is_failing);
            if !is_ok || !knows_all || replication.contains("master_link_status:down") {
                return false;
            }
            view.sort_by_key(|entry| entry.node);
            views.push(view);
        }
        views.windows(2).all(|pair| pair[0] == pair[1])
    }

    async fn start_nodes(&mut self, count: usize) {
        let mut starting = JoinSet::new();
        for index in self.nodes.len()..self.nodes.len() + count {
            let node = Node::start(self.kind, index, self.options.clone());
            starting.spawn(async move { (index, node.await) });
        }
        let mut started = starting.join_all().await;
        started.sort_by_key(|(index, _)| *index);
        self.nodes.extend(started.into_iter().map(|(_, node)| node));
    }

    /// Makes the nodes from index `first` on join the cluster. They are introduced to all other nodes directly, which
    /// is faster than gossip.
    async fn join(&self, first: usize) {
        for (index, node) in self.nodes.iter().enumerate().skip(first) {
            let (port, bus_port) = (node.announced_port.to_string(), node.announced_bus_port.to_string());
            for other in self.reachable().filter(|other| *other < index) {
                self.expect_ok(other, &["MEET", "127.0.0.1", &port, &bus_port]).await;
            }
        }
        for node in self.reachable() {
            let knows_all = async || {
                let view = self.view(node).await;
                self.reachable().all(|other| view.iter().any(|entry| entry.node == Some(other)))
            };
            eventually(knows_all, format_args!("node {node} to know all others")).await;
        }
    }

    async fn replicas_of(&self, master: usize) -> Vec<usize> {
        let mut replicas = Vec::new();
        for node in self.reachable() {
            if self.view(node).await.iter().any(|entry| entry.node == Some(node) && entry.master == Some(master)) {
                replicas.push(node);
            }
        }
        replicas
    }

    /// Returns a node's `CLUSTER NODES`.
    async fn view(&self, node: usize) -> Vec<Entry> {
        let index_of = |id: &str| self.nodes.iter().position(|node| node.id == id);
        let entry = |line: &str| {
            let fields: Vec<&str> = line.split(' ').collect();
            // Slots in migration are in brackets, and do not parse.
            let range = |text: &&str| {
                let (first, last) = text.split_once('-').unwrap_or((text, text));
                first.parse().ok().zip(last.parse().ok())
            };
            Entry {
                node: index_of(fields[0]),
                master: index_of(fields[3]),
                is_failing: fields[2].contains("fail"),
                slots: fields[8..].iter().filter_map(range).collect(),
            }
        };
        self[node].command(&["CLUSTER", "NODES"]).await.text().lines().map(entry).collect()
    }

    /// Runs a subcommand of `CLUSTER` on a node, and panics if it fails.
    async fn expect_ok(&self, node: usize, words: &[&str]) -> Value {
        let command = [&["CLUSTER"], words].concat();
        expect_no_error(self[node].command(&command).await, &format!("{command:?} on node {node}"))
    }

    fn relays(&self) -> impl Iterator<Item = &Relay> {
        self.nodes.iter().flat_map(|node| node.relays.iter().flatten())
    }
}

impl Index<usize> for Cluster {
    type Output = Server;

    fn index(&self, node: usize) -> &Server {
        &self.nodes[node].server
    }
}

impl IndexMut<usize> for Cluster {
    fn index_mut(&mut self, node: usize) -> &mut Server {
        &mut self.nodes[node].server
    }
}

/// One line of `CLUSTER NODES`, with node IDs replaced by indices.
#[derive(Debug, PartialEq, Eq)]
struct Entry {
    /// The index of the node that this line of `CLUSTER NODES` describes. `None` while that node is joining the
    /// cluster: until then it is listed under a temporary random ID, which matches no known node.
    node: Option<usize>,
    master: Option<usize>,
    is_failing: bool,
    /// The hash slots that the node owns, as inclusive ranges.
    slots: Vec<(u16, u16)>,
}

impl Entry {
    fn owns(&self, slot: u16) -> bool {
        self.slots.iter().any(|(first, last)| (*first..=*last).contains(&slot))
    }
}

#[derive(Debug)]
struct Node {
    server: Server,
    id: String,
    announced_port: u16,
    announced_bus_port: u16,
    /// The fault-injecting TCP relays in front of the node's client port and its cluster bus port. `None` if the
    /// cluster runs without relays.
    relays: Option<[Relay; 2]>,
}

impl Node {
    async fn start(kind: Kind, index: usize, options: ClusterOptions) -> Self {
        let bus_port = free_port();
        let mut settings = vec![
            ("cluster-enabled", "yes".to_owned()),
            ("cluster-port", bus_port.to_string()),
            ("cluster-announce-ip", "127.0.0.1".to_owned()),
            ("cluster-node-timeout", options.node_timeout.as_millis().to_string()),
            // A replica may always take over, and never moves to another shard by itself.
            ("cluster-replica-validity-factor", "0".to_owned()),
            ("cluster-allow-replica-migration", "no".to_owned()),
            // A replica writes no snapshot while it synchronizes, so it restarts empty like any other server.
            ("repl-diskless-load", "swapdb".to_owned()),
        ];
        settings.extend(options.server.password.clone().map(|password| ("masterauth", password)));
        if options.server.tls.is_some() {
            settings.extend([("tls-cluster", "yes".to_owned()), ("tls-replication", "yes".to_owned())]);
        }
        // The first relay is redirected below, when the server's port is known.
        let relays = options.behind_relays.then(|| [(); 2].map(|()| Relay::start(format!("127.0.0.1:{bus_port}"))));
        if let Some([clients, bus]) = &relays {
            settings.push(("cluster-announce-port", clients.port().to_string()));
            settings.push(("cluster-announce-bus-port", bus.port().to_string()));
            settings.push(("bind-source-addr", source_address(index).to_string()));
        }
        let mut server_options = options.server;
        let arguments = settings.into_iter().flat_map(|(name, value)| [format!("--{name}"), value]);
        server_options.arguments.splice(0..0, arguments);
        let server = Server::start(kind, server_options).await;
        let [announced_port, announced_bus_port] = match &relays {
            Some([clients, bus]) => {
                clients.redirect(server.address());
                [clients.port(), bus.port()]
            }
            None => [server.tls_port.unwrap_or(server.port), bus_port],
        };
        let id = server.command(&["CLUSTER", "MYID"]).await.text();
        Self { server, id, announced_port, announced_bus_port, relays }
    }
}

/// Returns the loopback address from which a cluster node connects to the others. The fault-injecting TCP relays in
/// front of them recognize the node by it.
fn source_address(node: usize) -> IpAddr {
    let [high, low] = u16::try_from(node + 1).expect("few nodes").to_be_bytes();
    Ipv4Addr::new(127, 1, high, low).into()
}
