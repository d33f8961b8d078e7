//! A Redis Sentinel client, used for the upstream and for primaries: queries a service's master, and subscribes to its
//! failovers.

use std::io;
use std::str::FromStr;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use redlock_resp::{Answer, info_field};
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::address::mapped;
use crate::discovery::{Client, Error, address, error_reply, pipeline, retain_most_related};
use crate::limits::SENTINEL_INTERVAL;
use crate::tls::ClientTls;
use crate::{Address, Conversation, Endpoint, Secret, naming_command};

const LOG_TARGET: &str = "redlock_proxy::net::sentinel";

/// The address and configuration epoch that one sentinel reports for a master or a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The server's address as the sentinel announces it, before the `address_map` setting translates it to one that
    /// the proxy can reach.
    pub address: Address,
    /// The configuration epoch of the failover that promoted this master.
    pub epoch: u64,
    /// The service's other servers, dead or alive. `None` if it has some, but the user may not list them.
    pub others: Option<Vec<Address>>,
    /// Whether `others` has every replica that the sentinel counts. It does not list one with `replica-announced no`,
    /// but may promote it.
    pub is_complete: bool,
    /// Whether the sentinel sees no reason for a failover.
    pub is_healthy: bool,
    /// Number of sentinels that monitor the service, if it is reported.
    pub sentinels: Option<usize>,
    /// Whether more sentinels may exist than are configured, and this one did not say that it reaches their majority.
    pub is_quorum_unknown: bool,
}

impl Client {
    /// Queries `sentinel` for the master of `service`, over a new connection.
    pub async fn master(&self, sentinel: &Endpoint, service: &str) -> Result<Report, Error> {
        self.with_timeout(sentinel, async { query_master(&mut self.connect(sentinel).await?, service).await }).await
    }

    /// Like [`master`](Self::master), but keeps the `connection`, and also returns when the query was sent. If fewer
    /// sentinels are configured than exist, they may all be cut off, so one that reaches no majority reports ill health.
    pub async fn poll_master<Moment>(
        &self,
        sentinel: &Endpoint,
        service: &SentinelService,
        connection: &mut Option<Conversation>,
        now: impl FnOnce() -> Moment,
    ) -> Result<(Report, Moment), Error> {
        let query = async {
            let mut conversation = match connection.take() {
                Some(open) => open,
                None => self.connect(sentinel).await?,
            };
            let asked = now();
            let mut report = query_master(&mut conversation, &service.name).await?;
            if report.sentinels.is_none_or(|known| known > service.sentinels.len()) {
                match conversation.ask(&[b"SENTINEL", b"CKQUORUM", service.name.as_bytes()]).await? {
                    Answer::Error(error) if error.starts_with(b"NOQUORUM") => report.is_healthy = false,
                    check => report.is_quorum_unknown = matches!(check, Answer::Error(_)),
                }
            }
            *connection = Some(conversation);
            Ok((report, asked))
        };
        self.with_timeout(sentinel, query).await
    }

    /// Returns whether `replica` says that it replicates `master`: by its address or, since a server can have many, by its
    /// replication ID.
    pub async fn follows(&self, replica: &Endpoint, master: &Endpoint) -> bool {
        let Some(info) = self.replication(replica).await else { return false };
        let followed =
            || address(info_field(&info, "master_host")?.as_bytes(), info_field(&info, "master_port")?.as_bytes());
        if followed().as_ref() == Some(&master.address) {
            return true;
        }
        let Some(id) = followed().and(info_field(&info, "master_replid")) else { return false };
        self.replication(master).await.is_some_and(|own| {
            info_field(&own, "role") == Some("master") && info_field(&own, "master_replid") == Some(id)
        })
    }

    async fn replication(&self, server: &Endpoint) -> Option<Bytes> {
        let query = async { self.connect(server).await?.ask(&[b"INFO", b"replication"]).await };
        if let Ok(Answer::Bulk(info)) = self.with_timeout(server, query).await { Some(info) } else { None }
    }

    /// Queries `sentinel` for the replicas of `service` that it does not consider down.
    pub async fn replicas(&self, sentinel: &Endpoint, service: &str) -> Result<Vec<Report>, Error> {
        let query = async { self.connect(sentinel).await?.ask(&[b"SENTINEL", b"REPLICAS", service.as_bytes()]).await };
        let Answer::Array(replicas) = self.with_timeout(sentinel, query).await? else { return Ok(Vec::new()) };
        // Sentinels keep listing a replica that is gone.
        let is_down = |field: &Answer| matches!(field, Answer::Bulk(flags) if flags.starts_with(b"s_down"));
        let reports = replicas.iter().filter_map(|replica| match replica {
            Answer::Array(fields) if !fields.iter().any(is_down) => Report::parse(fields),
            _ => None,
        });
        Ok(reports.collect())
    }

    /// Notifies `announced` of each failover of `service` that `sentinel` announces. Never returns.
    ///
    /// Announcements are lost while there is no connection, so callers also query periodically. Those queries report
    /// any errors.
    pub async fn watch(&self, sentinel: &Endpoint, service: &str, announced: &Notify) {
        loop {
            if let Ok(conversation) = self.with_timeout(sentinel, self.connect(sentinel)).await {
                subscribe(conversation, &sentinel.address, service, announced).await;
            }
            sleep(SENTINEL_INTERVAL).await;
        }
    }
}

/// Logs each sentinel that begins or ceases to fail. The others hide its failure, until one more fails.
#[derive(Debug, Default)]
pub struct FailureLog(Mutex<Vec<Address>>);

impl FailureLog {
    /// Takes the outcome of a query.
    pub fn note(&self, sentinel: &Address, service: &str, error: Option<&Error>) {
        let mut failing = self.0.lock();
        match (error, failing.contains(sentinel)) {
            (Some(error), false) => {
                tracing::warn!(target: LOG_TARGET, service, %error, "a sentinel does not report the master");
                failing.push(sentinel.clone());
            }
            (None, true) => {
                tracing::info!(target: LOG_TARGET, service, address = %sentinel, "the sentinel reports the master again");
                failing.retain(|address| address != sentinel);
            }
            _ => {}
        }
    }
}

impl Report {
    /// Returns the report with the highest configuration epoch: each failover starts a new one, and a partitioned sentinel
    /// still reports an old one. Epochs of different services cannot be compared, so reports that share no server with
    /// most others are ignored. Ties go to the server that `is_current`.
    pub fn newest<'a>(
        reports: impl IntoIterator<Item = &'a Self>,
        is_current: impl Fn(&Address) -> bool,
    ) -> Option<&'a Self> {
        let mut reports: Vec<&Self> = reports.into_iter().collect();
        retain_most_related(
            &mut reports,
            |one, other| one.may_be_related(other),
            |report| (report.servers().any(&is_current), report.epoch),
        );
        reports.into_iter().rev().max_by_key(|report| (report.epoch, is_current(&report.address)))
    }

    /// Whether both may describe the same service.
    pub fn may_be_related(&self, other: &Self) -> bool {
        self.others.is_none()
            || other.others.is_none()
            || self.servers().any(|server| other.servers().any(|it| it == server))
    }

    /// Returns the master and the other known servers.
    pub fn servers(&self) -> impl Iterator<Item = &Address> {
        std::iter::once(&self.address).chain(self.others.iter().flatten())
    }

    /// Parses a sentinel's description of a server. Returns `None` if it has no valid address.
    fn parse(fields: &[Answer]) -> Option<Self> {
        let has_no_replicas = number(fields, "num-slaves") == Some(0_usize);
        let is_alarm = |flag: &[u8]| flag.ends_with(b"_down") || flag == b"failover_in_progress";
        Some(Self {
            address: address(field(fields, "ip")?, field(fields, "port")?)?,
            epoch: number(fields, "config-epoch").unwrap_or(0),
            others: has_no_replicas.then(Vec::new),
            is_complete: has_no_replicas,
            is_healthy: field(fields, "flags").is_some_and(|flags| !flags.split(|byte| *byte == b',').any(is_alarm)),
            sentinels: number::<u16>(fields, "num-other-sentinels").map(|peers| 1 + usize::from(peers)),
            is_quorum_unknown: false,
        })
    }
}

/// Looks up a value among alternating names and values. An empty one counts as absent.
fn field<'a>(fields: &'a [Answer], wanted: &str) -> Option<&'a [u8]> {
    fields.as_chunks::<2>().0.iter().find_map(|pair| match pair {
        [Answer::Bulk(name), Answer::Bulk(value)] if name == wanted && !value.is_empty() => Some(&value[..]),
        _ => None,
    })
}

fn number<N: FromStr>(fields: &[Answer], name: &str) -> Option<N> {
    str::from_utf8(field(fields, name)?).ok()?.parse().ok()
}

async fn query_master(conversation: &mut Conversation, service: &str) -> io::Result<Report> {
    // Until the last replica is reconfigured, the failover's leader reports the old address with the new epoch in
    // SENTINEL MASTER. So query the address separately, and second, so that it is never older than the epoch.
    let commands =
        ["MASTER", "GET-MASTER-ADDR-BY-NAME", "REPLICAS"].map(|name| ["SENTINEL", name, service].map(str::as_bytes));
    let mut answers = pipeline(conversation, commands.into_iter()).await?.into_iter();
    let fields = match answers.next() {
        Some(Answer::Array(fields)) => fields,
        Some(Answer::Error(error)) => return Err(error_reply(&naming_command(&error, &commands[0]))),
        _ => return Err(io::Error::other("not a sentinel's reply")),
    };
    let mut report = Report::parse(&fields).ok_or_else(|| io::Error::other("a reply without an address"))?;
    let first = report.address.clone();
    // The user may lack permission for the other two commands.
    if let Some(Answer::Array(parts)) = answers.next()
        && let [Answer::Bulk(host), Answer::Bulk(port)] = parts.as_slice()
        && let Some(address) = address(host, port)
    {
        report.address = address;
    }
    if let Some(Answer::Array(replicas)) = answers.next() {
        let replicas = replicas.iter().filter_map(|replica| match replica {
            Answer::Array(fields) => Some(Report::parse(fields)?.address),
            _ => None,
        });
        report.is_complete = number(&fields, "num-slaves").is_some_and(|count| replicas.clone().count() >= count);
        report.others = Some(replicas.chain([first]).filter(|server| *server != report.address).collect());
    }
    Ok(report)
}

/// Receives one sentinel's failover events until the connection ends.
async fn subscribe(mut conversation: Conversation, sentinel: &Address, service: &str, announced: &Notify) {
    // The failover's leader publishes `+promoted-slave` as soon as it reports the new master. The other sentinels
    // publish only `+switch-master`.
    let mut next = conversation.ask(&[b"SUBSCRIBE", b"+promoted-slave", b"+switch-master"]).await;
    while let Ok(answer) = next {
        match answer {
            Answer::Array(parts) => {
                if let Some(Answer::Bulk(text)) = parts.last()
                    && text.split(|byte| *byte == b' ').any(|word| word == service.as_bytes())
                {
                    announced.notify_one();
                }
            }
            Answer::Error(error) if error.starts_with(b"NOPERM") => {
                let error = error_reply(&error).to_string();
                tracing::warn!(target: LOG_TARGET, address = %sentinel, error, "a sentinel refuses SUBSCRIBE: failovers are noticed later");
            }
            _ => return,
        }
        next = conversation.next_answer().await;
    }
}

/// A service whose servers are monitored by Sentinel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SentinelService {
    /// The sentinels to ask for the service's current master, with their credentials; at least one.
    pub sentinels: Vec<Endpoint>,
    /// The service's name in Sentinel.
    pub name: String,
    /// The user name for authenticating to the service's servers.
    pub user: Option<String>,
    /// The password for authenticating to the service's servers.
    pub password: Option<Secret>,
    /// The database to SELECT.
    pub database: u32,
    /// Maps addresses that the sentinels announce to those at which the proxy reaches the servers.
    pub address_map: Vec<(Address, Address)>,
    /// The TLS settings for the service's servers; `None`: plain text.
    pub tls: Option<Arc<ClientTls>>,
}

impl SentinelService {
    /// Returns the endpoint for an address that the sentinels announce, after applying `address_map`.
    pub fn server(&self, announced: Address) -> Endpoint {
        let address = mapped(&self.address_map, announced);
        let user = self.user.clone();
        let password = self.password.clone();
        let tls = self.tls.clone();
        Endpoint { address, user, password, database: self.database, tls, name: None }
    }

    /// Returns the TLS settings for each sentinel, followed by those for the service's Redis servers. `None` is an
    /// unencrypted connection.
    pub fn all_tls(&self) -> impl Iterator<Item = Option<&Arc<ClientTls>>> {
        self.sentinels.iter().map(|sentinel| sentinel.tls.as_ref()).chain([self.tls.as_ref()])
    }
}

#[cfg(test)]
mod tests;
