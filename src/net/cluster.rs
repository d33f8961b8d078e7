//! A Redis Cluster client that only reads the topology: which master owns which hash slots.
//!
//! It uses `CLUSTER SLOTS`, which every server with a cluster mode supports; `CLUSTER SHARDS` needs Redis 7.

use std::io;
use std::ops::RangeInclusive;

use redlock_resp::{Answer, info_field};

use crate::address::mapped;
use crate::discovery::{Client, Error, MAY_READ_CONFIG, address, error_reply};
use crate::limits::CLUSTER_REPLY_BYTES;
use crate::{Address, Endpoint};

/// What one node of a Redis Cluster knows about the cluster: whether it is up, and which shards own which hash slots.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Topology {
    /// Whether the node serves requests, instead of replying `CLUSTERDOWN`.
    pub is_up: bool,
    /// The highest configuration epoch that the node has seen. Every failover raises it.
    pub epoch: u64,
    /// The shards that own slots, ordered by their lowest slot.
    pub shards: Vec<Shard>,
}

/// A master, its replicas, and the hash slots that it owns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shard {
    /// The node that accepts writes for the shard's slots.
    pub master: Node,
    /// The replicas that are in sync with the master and have not failed.
    pub replicas: Vec<Node>,
    /// The ranges of hash slots that the shard owns, in ascending order.
    pub slots: Vec<RangeInclusive<u16>>,
}

/// One server of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// The node's ID in the cluster, as `CLUSTER MYID` returns it.
    pub id: String,
    /// The address that the cluster announces for the node, before `cluster_address_map` is applied.
    pub address: Address,
    /// With TLS, its host name if that differs: a certificate is rarely issued for an IP address.
    pub alias: Option<Address>,
}

impl Client {
    /// Queries `node` for the topology of its cluster, over a new connection.
    pub async fn topology(&self, node: &Endpoint) -> Result<Topology, Error> {
        let query = async {
            let mut conversation = self.connect(node).await?;
            conversation.limit_answers(CLUSTER_REPLY_BYTES);
            // The epoch is read first, so that the slot map is never older than it.
            let info = conversation.ask(&[b"CLUSTER", b"INFO"]).await?;
            match conversation.ask(&[b"CLUSTER", b"SLOTS"]).await? {
                Answer::Array(ranges) => Ok(Topology::parse(&info, &ranges, node)),
                // The second text is Dragonfly's.
                Answer::Error(error)
                    if error.ends_with(b"cluster support disabled")
                        || error.starts_with(b"ERR Cluster is disabled") =>
                {
                    Err(io::Error::other("not in cluster mode: name such a server with --primary"))
                }
                Answer::Error(error) => Err(error_reply(&error)),
                _ => Err(io::Error::other("CLUSTER SLOTS was not answered by a slot map")),
            }
        };
        self.with_timeout(node, query).await
    }

    /// Whether `master` has no replica, in a cluster that is not known to keep serving without it.
    pub async fn is_indispensable(&self, master: &Endpoint) -> bool {
        let query = async {
            let mut conversation = self.connect(master).await?;
            let Answer::Bulk(info) = conversation.ask(&[b"INFO"]).await? else { return Ok(false) };
            // `CLUSTER SLOTS` omits a replica that has received no write yet. Dragonfly's shards fail independently.
            if info_field(&info, "connected_slaves") != Some("0") || info_field(&info, "dragonfly_version").is_some() {
                return Ok(false);
            }
            if conversation.ask(MAY_READ_CONFIG).await? == Answer::Integer(0) {
                return Ok(true);
            }
            let setting = conversation.ask(&[b"CONFIG", b"GET", b"cluster-require-full-coverage"]).await?;
            Ok(!matches!(setting, Answer::Array(pair) if pair.last() == Some(&Answer::Bulk("no".into()))))
        };
        self.with_timeout(master, query).await.unwrap_or(false)
    }
}

impl Topology {
    /// Returns the shard that owns `slot`, with its index in [`shards`](Self::shards).
    pub fn owner(&self, slot: u16) -> Option<(usize, &Shard)> {
        self.shards.iter().enumerate().find(|(_, shard)| shard.slots.iter().any(|range| range.contains(&slot)))
    }

    /// Returns all masters and replicas.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.shards.iter().flat_map(|shard| shard.replicas.iter().chain([&shard.master]))
    }

    /// Whether both describe the same cluster. A node belongs to only one, and its ID is random.
    pub fn shares_a_node_with(&self, other: &Self) -> bool {
        self.nodes().any(|node| other.nodes().any(|it| it.id == node.id))
    }

    /// Parses the replies that a cluster node gave to `CLUSTER INFO` and `CLUSTER SLOTS`. `asked` is the node that was
    /// queried. Skips malformed slot ranges.
    pub fn parse(info: &Answer, ranges: &[Answer], asked: &Endpoint) -> Self {
        let field = |name: &str| if let Answer::Bulk(info) = info { info_field(info, name) } else { None };
        let mut ranges: Vec<Shard> = ranges.iter().filter_map(|range| Shard::parse(range, asked)).collect();
        ranges.sort_by_key(|range| range.slots.first().map(|slots| *slots.start()));
        let mut shards: Vec<Shard> = Vec::new();
        for range in ranges {
            match shards.iter_mut().find(|shard| shard.master == range.master) {
                Some(shard) => shard.slots.extend(range.slots),
                None => shards.push(range),
            }
        }
        Self {
            is_up: field("cluster_state").is_none_or(|state| state == "ok"),
            epoch: field("cluster_current_epoch").and_then(|epoch| epoch.parse().ok()).unwrap_or(0),
            shards,
        }
    }
}

impl Shard {
    /// Parses one element of the reply to `CLUSTER SLOTS` as a shard with a single range of slots.
    fn parse(range: &Answer, asked: &Endpoint) -> Option<Self> {
        let Answer::Array(range) = range else { return None };
        let [Answer::Integer(first), Answer::Integer(last), master, replicas @ ..] = range.as_slice() else {
            return None;
        };
        Some(Self {
            master: Node::parse(master, asked)?,
            replicas: replicas.iter().filter_map(|replica| Node::parse(replica, asked)).collect(),
            slots: vec![RangeInclusive::new(u16::try_from(*first).ok()?, u16::try_from(*last).ok()?)],
        })
    }
}

impl Node {
    /// Parses a node in the reply to `CLUSTER SLOTS`: its preferred endpoint, port and ID, and since Redis 7 a map with
    /// its other endpoints.
    fn parse(node: &Answer, asked: &Endpoint) -> Option<Self> {
        let Answer::Array(node) = node else { return None };
        let [preferred, Answer::Integer(port), Answer::Bulk(id), rest @ ..] = node.as_slice() else { return None };
        let others = if let Some(Answer::Array(others)) = rest.first() { &others[..] } else { &[] };
        let other = |wanted: &str| {
            others.as_chunks::<2>().0.iter().find_map(|pair| match pair {
                [Answer::Bulk(name), Answer::Bulk(host)] if name == wanted && !host.is_empty() => Some(&host[..]),
                _ => None,
            })
        };
        let host = match (preferred, &asked.address) {
            // The cluster prefers host names, but this node has none.
            (Answer::Bulk(host), _) if host == "?" => other("ip")?,
            (Answer::Bulk(host), _) if !host.is_empty() => host,
            // The node does not know how clients reach it, so the host of this connection applies.
            (_, Address::Tcp { host, .. }) => host.as_bytes(),
            (_, Address::Unix(_)) => return None,
        };
        let id = str::from_utf8(id).ok().filter(|id| id.bytes().all(|byte| byte.is_ascii_graphic()))?;
        let at = |host| address(host, port.to_string().as_bytes());
        let alias = asked.tls.as_ref().and(other("hostname")).filter(|name| *name != host).and_then(at);
        Some(Self { id: id.to_owned(), address: at(host)?, alias })
    }
}

/// How to reach the nodes of a Redis Cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    /// The nodes from which the others are discovered; at least one. All have the same credentials and TLS settings.
    pub seeds: Vec<Endpoint>,
    /// Maps addresses that the cluster announces to those at which the proxy reaches the nodes.
    pub address_map: Vec<(Address, Address)>,
}

impl Cluster {
    /// Returns the endpoint for an address that the cluster announces: the mapped address, with the seeds' credentials
    /// and TLS settings.
    pub fn node(&self, announced: Address) -> Endpoint {
        Endpoint { address: mapped(&self.address_map, announced), ..self.seeds[0].clone() }
    }
}

#[cfg(test)]
mod tests;
