//! Follows the master of a Sentinel service, and confirms that it has not been replaced.
//!
//! One partition can cut off several masters together with a proxy, while Sentinel promotes their replicas on the other
//! side. So a master votes only for `SENTINEL_CONFIRMATION` after enough sentinels to block a failover have named it, or
//! after every replica that could have been promoted was still following it. The latter needs a list of replicas that is
//! known to be complete.
//!
//! For that, `SENTINEL REPLICAS` must have as many entries as `num-slaves`. And half of the sentinels must have named
//! the master, or one that named it must know half of them, since a sentinel that starts behind a partition never
//! learns of the replicas beyond it.
//!
//! Each sentinel is queried once a second, in case the announcement of a failover is lost. If they disagree, the newest
//! configuration epoch wins. The proxy moves to a master with an older epoch only if at least half of them reply.

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use super::locator::Locator;
use crate::clock::Clock;
use crate::limits::{SENTINEL_CONFIRMATION, SENTINEL_INTERVAL, SENTINEL_SERVERS};
use crate::lock::Moment;
use crate::net::discovery::Client;
use crate::net::names::NameWatch;
use crate::net::sentinel::{FailureLog, Report};
use crate::net::{Address, Endpoint, SentinelService};
use crate::primary::NoVoteReason;
use crate::primary::link::Settings;
use crate::primary::members::Confirmation;
use crate::primary::reason::sanitized_text;
use crate::primary::status::logged::Logged;
use crate::settings::PrimaryAddress;

const LOG_TARGET: &str = "redlock_proxy::primary::sentinel";

/// A sentinel's report and when it was requested, or the error.
type Reply = Result<(Report, Moment), String>;

/// Follows the primary's failovers forever. Returns immediately if it is not a Sentinel service.
pub(crate) async fn follow(settings: Settings, clock: Clock) {
    let locator = &settings.locator;
    let PrimaryAddress::Service { service, .. } = &locator.address else { return };
    let reports = Mutex::new(Reports::new(service.sentinels.len()));
    let follower = Follower {
        settings: &settings,
        locator,
        service,
        clock,
        reports,
        is_in_doubt: Notify::new(),
        logged: Logged::default(),
        failures: FailureLog::default(),
    };
    // The sentinels are queried independently, so that an unresponsive one does not delay a failover.
    let sentinels: Vec<_> =
        service.sentinels.iter().enumerate().map(|(index, it)| follower.follow(index, it)).collect();
    tokio::join!(join_all(sentinels), follower.ask_replicas());
}

struct Follower<'a> {
    settings: &'a Settings,
    locator: &'a Locator,
    service: &'a SentinelService,
    clock: Clock,
    reports: Mutex<Reports>,
    is_in_doubt: Notify,
    logged: Logged,
    failures: FailureLog,
}

impl Follower<'_> {
    /// Queries one sentinel periodically, and whenever it announces a failover.
    async fn follow(&self, index: usize, sentinel: &Endpoint) {
        let announced = Notify::new();
        let name = NameWatch::default();
        let poll = async {
            let mut connection = None;
            let mut client = self.locator.discovery;
            loop {
                let next = Instant::now() + SENTINEL_INTERVAL;
                let reply = client.poll_master(sentinel, self.service, &mut connection, || self.clock.now()).await;
                self.failures.note(&sentinel.address, &self.service.name, reply.as_ref().err());
                self.settings.counters.sentinel_errors.add(reply.is_err().into());
                self.record(index, reply.map_err(|error| error.to_string()));
                name.check(&mut connection);
                client = self.patient_client();
                let _ = timeout_at(next, announced.notified()).await;
            }
        };
        tokio::join!(
            poll,
            self.locator.discovery.watch(sentinel, &self.service.name, &announced),
            name.run(&sentinel.address)
        );
    }

    /// Only the first query delays the start. Later ones are useful for as long as a confirmation lasts.
    fn patient_client(&self) -> Client {
        let timeout = self.locator.discovery.timeout.max(SENTINEL_CONFIRMATION);
        Client { timeout, connect_timeout: timeout / 2, ..self.locator.discovery }
    }

    fn warn_of_gaps(&self, report: &Report) {
        const REPLICAS: &str = "a sentinel does not list all replicas, so this primary cannot vote while most sentinels \
                                are down: set replica-announced yes, and allow SENTINEL REPLICAS";
        const QUORUM: &str = "a sentinel refuses SENTINEL CKQUORUM, so a partition can give a lock two holders: allow \
                              it, or configure all sentinels";
        for (applies, warning) in [(!report.is_complete, REPLICAS), (report.is_quorum_unknown, QUORUM)] {
            if applies && self.logged.is_new_finding(warning) {
                tracing::warn!(target: LOG_TARGET, primary = %self.locator, "{warning}");
            }
        }
    }

    fn record(&self, index: usize, reply: Reply) {
        if let Ok((report, _)) = &reply {
            self.warn_of_gaps(report);
        }
        let mut reports = self.reports.lock();
        let was_failing = reports.errors().is_some();
        reports.record(index, reply);
        let errors = reports.errors();
        if let Some(errors) = errors.as_ref().filter(|_| !was_failing) {
            tracing::warn!(target: LOG_TARGET, primary = %self.locator, errors, "no sentinel reports this primary's master");
        }
        self.report_confirmation(&reports);
        match (&reports.master, errors) {
            (Some(master), _) => self.locator.set(Ok(self.service.server(master.address.clone()))),
            (None, Some(errors)) => {
                let reason = format!("no sentinel reports its master: {errors}");
                self.locator.set(Err(NoVoteReason::Other(sanitized_text(reason.as_bytes()).into())));
            }
            (None, None) => {}
        }
        if reports.confirmation.0.is_none() {
            self.is_in_doubt.notify_one();
        }
    }

    fn report_confirmation(&self, reports: &Reports) {
        if let Some(members) = &self.settings.members {
            members.change(|known| known.confirm_until(self.settings.node, reports.confirmation.until()));
        }
    }

    /// Asks the replicas for a confirmation whenever the sentinels have missed one.
    async fn ask_replicas(&self) {
        let client = self.patient_client();
        loop {
            tokio::select! {
                biased;
                () = sleep(SENTINEL_INTERVAL / 2) => {}
                () = self.is_in_doubt.notified() => {}
            }
            let asked = self.clock.now();
            let Some((master, replicas)) = self.reports.lock().in_doubt(asked) else { continue };
            let replicas: Vec<Endpoint> = replicas.into_iter().map(|replica| self.service.server(replica)).collect();
            let server = self.service.server(master.clone());
            let follows = join_all(replicas.iter().map(|replica| client.follows(replica, &server))).await;
            let mut reports = self.reports.lock();
            if reports.master.as_ref().is_some_and(|current| current.address == master) {
                reports.confirmation = reports.confirmation.max(Confirmation::by_replicas(&follows, asked));
                self.report_confirmation(&reports);
            }
        }
    }
}

/// The sentinels' latest replies, and the master that follows from them. No I/O.
#[derive(Debug)]
struct Reports {
    /// `None` until the first query to that sentinel has finished.
    replies: Vec<Option<Reply>>,
    /// It is kept while no sentinel replies.
    master: Option<Report>,
    confirmation: Confirmation,
    /// Whether half of the sentinels have named the master, or one has met that many. A sentinel that was started behind
    /// a partition knows neither the sentinels nor the replicas beyond it.
    is_informed: bool,
}

impl Reports {
    fn new(sentinels: usize) -> Self {
        Self { replies: vec![None; sentinels], master: None, confirmation: Confirmation(None), is_informed: false }
    }

    /// Records the reply of the sentinel at `index`, and selects the master.
    ///
    /// A minority of the sentinels may be partitioned, or belong to another deployment. So an older epoch or an unrelated
    /// server needs the reports of half of them. So does the first selection, unless all the others have failed.
    fn record(&mut self, index: usize, reply: Reply) {
        self.replies[index] = Some(reply);
        let half = self.replies.len().div_ceil(2);
        let replies = || self.replies.iter().flatten().flatten();
        let is_current = |address: &Address| self.master.as_ref().is_some_and(|master| master.address == *address);
        let Some(newest) = Report::newest(replies().map(|(report, _)| report), is_current) else { return };
        let related: Vec<&Report> =
            replies().map(|(report, _)| report).filter(|it| it.may_be_related(newest)).collect();
        let is_credible = match &self.master {
            _ if related.len() >= half => true,
            Some(master) => newest.epoch >= master.epoch && newest.may_be_related(master),
            None => self.replies.iter().all(Option::is_some),
        };
        if !is_credible {
            return;
        }
        let confirming = replies().filter(|(report, _)| report.is_healthy && report.address == newest.address);
        let confirmation =
            Confirmation::by_sentinels(confirming.map(|(_, asked)| *asked).collect(), self.replies.len());
        // A restarted sentinel does not know the replicas yet, so only a confirmation may drop one.
        let earlier = self.master.as_ref().filter(|_| confirmation <= self.confirmation);
        let is_complete = related.iter().copied().chain(earlier).all(|report| report.is_complete);
        self.is_informed |= confirmation.0.is_some() || related.iter().any(|report| report.sentinels >= Some(half));
        let others = other_servers(related.into_iter().chain(earlier), &newest.address);
        self.confirmation =
            if is_current(&newest.address) { confirmation.max(self.confirmation) } else { confirmation };
        self.master = Some(Report { others, is_complete, ..newest.clone() });
    }

    /// Returns the master and its replicas, if the last confirmation is overdue and all replicas are known.
    fn in_doubt(&self, now: Moment) -> Option<(Address, Vec<Address>)> {
        let is_overdue = self.confirmation.0.is_none_or(|at| now.since(at) > SENTINEL_INTERVAL * 3 / 2);
        let master = self.master.as_ref().filter(|master| is_overdue && master.is_complete && self.is_informed)?;
        Some((master.address.clone(), master.others.clone()?))
    }

    /// Returns the sentinels' errors as one message, if the latest query to each of them has failed.
    fn errors(&self) -> Option<String> {
        let errors = self.replies.iter().map(|reply| reply.as_ref()?.as_ref().err().map(String::as_str));
        Some(errors.collect::<Option<Vec<_>>>()?.join(", "))
    }
}

/// Returns all servers in `reports` except `master`, or `None` if they are not all known.
fn other_servers<'a>(reports: impl Iterator<Item = &'a Report>, master: &Address) -> Option<Vec<Address>> {
    let mut others = Vec::new();
    for report in reports {
        report.others.as_ref()?;
        for server in report.servers() {
            if server != master && !others.contains(server) {
                others.push(server.clone());
            }
        }
    }
    (others.len() <= SENTINEL_SERVERS).then_some(others)
}

#[cfg(test)]
mod tests;
