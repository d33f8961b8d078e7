//! The connections that all locks of a client share. docs/clients.md has the rule for their use.
//!
//! Replies come in order, so each proxy has three *lanes*: renewals queue neither behind new locks, nor behind the
//! retries that wait for late votes. A request with `WAIT` has one of the [`spares`] to itself, and the
//! requests for one key form a [`crowd`].
//!
//! The address may be a balancer's, where a new connection reaches another proxy. So a lane replaces a connection to a
//! proxy that drains. One to a proxy that is cut off is replaced *on trial*: the first outcome on the new connection
//! decides which of the two stays. If the whole set is down, the previous one may be the only one that can be had.

mod crowd;
mod spares;

use std::fmt::Display;
use std::io::{self, Write as _};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Once};
use std::time::Duration;

use parking_lot::Mutex;
use redis::{Cmd, Value};
use tokio::sync::OnceCell;
use tracing::subscriber::NoSubscriber;

use self::crowd::Crowds;
use self::spares::Spares;
use crate::Error;
use crate::connection::{Connection, Endpoint};
use crate::log::Log;
use crate::protocol::{Call, Causes, Command, Moment, RequestError, Rotation, Session, Transport};
use crate::runtime::LazyRuntime;

/// After this time, a proxy counts as silent.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(2);
/// For how long a renewal may delay the others in its lane.
const QUICK_RENEWAL: Duration = Duration::from_millis(500);
/// The minimum time between a lane's trials. If the whole set is down, every connection is refused.
const TRIAL_PAUSE: Duration = Duration::from_secs(1);
/// How often a waiter tries the lock while it has no connection to wait on.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
const RETRIED: &str = "a request has failed, and is retried";
const REFUSED: &str = "a proxy refuses the credentials of its address";

pub(crate) struct Pool {
    /// It is here because every task that must complete refers to the pool.
    pub(crate) runtime: LazyRuntime,
    pub(crate) log: Arc<Log>,
    proxies: Vec<Proxy>,
    health: Mutex<Health>,
    checked: Once,
}

/// What the latest requests have shown.
struct Health {
    /// New sessions start here.
    rotation: Rotation,
    last_error: Option<String>,
    causes: Causes,
}

impl Pool {
    pub(crate) fn new(endpoints: Vec<Endpoint>) -> Result<Self, Error> {
        let Some(rotation) = Rotation::new(endpoints.len()) else {
            return Err(Error::Invalid("a client needs the URL of at least one proxy".to_owned()));
        };
        let log = Arc::default();
        let proxies = endpoints.into_iter().map(|endpoint| Proxy::new(endpoint, Arc::clone(&log))).collect();
        let health = Mutex::new(Health { rotation, last_error: None, causes: Causes::default() });
        Ok(Self { runtime: LazyRuntime::default(), log, proxies, health, checked: Once::new() })
    }

    pub(crate) fn session(self: &Arc<Self>) -> Session<Arc<Self>> {
        Session::new(Arc::clone(self), self.health.lock().rotation)
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.proxies.iter().map(|proxy| proxy.endpoint.address().to_string()).collect()
    }

    pub(crate) fn last_error(&self) -> Option<String> {
        self.health.lock().last_error.clone()
    }

    /// Records a transient error. New sessions avoid the proxy, since a short wait may end before it has tried all.
    pub(crate) fn on_failure(&self, proxy: usize, error: &RequestError) {
        let failed = &self.proxies[proxy];
        failed.log(RETRIED, error);
        self.pass_over(proxy);

        let mut health = self.health.lock();
        health.last_error = Some(health.causes.explain(proxy, &failed.endpoint.address().to_string(), error));

        // While no connection can be opened, the spares are all the more useful.
        if error.is_proxy_failure() && !matches!(error, RequestError::Unsent(_)) {
            failed.spares.purge();
        }
    }

    /// Closes the idle connections after a wait has ended without a reply.
    pub(crate) fn purge(&self) {
        for proxy in &self.proxies {
            proxy.spares.purge();
        }
    }

    /// Reports an address that lacks its password, which otherwise only a failover would reveal.
    fn check_credentials(self: &Arc<Self>) {
        if self.proxies.len() == 1 {
            return;
        }

        for (index, proxy) in self.proxies.iter().enumerate() {
            // A silent address must not keep the client's thread alive.
            let (pool, spares) = (Arc::downgrade(self), Arc::clone(&proxy.spares));
            tokio::spawn(async move {
                if let Err(error) = spares.open().await
                    && error.is_refusal()
                    && let Some(pool) = pool.upgrade()
                {
                    pool.proxies[index].log(REFUSED, &error);
                }
            });
        }
    }

    fn pass_over(&self, proxy: usize) {
        let mut health = self.health.lock();
        if health.rotation.current() == proxy {
            health.rotation.advance();
            health.rotation.stay();
        }
    }

    fn on_success(&self, proxy: usize) {
        let mut health = self.health.lock();
        health.last_error = None;
        health.causes.clear();
        health.rotation.settle(proxy);
    }
}

impl Transport for Arc<Pool> {
    fn fork(&self) -> Self {
        Arc::clone(self)
    }

    fn address(&self, proxy: usize) -> String {
        self.proxies[proxy].endpoint.address().to_string()
    }

    async fn send(&mut self, call: Call<'_>) -> Result<Value, RequestError> {
        self.checked.call_once(|| self.check_credentials());

        let reply = self.proxies[call.proxy].send(call).await;
        match &reply {
            Err(error) if error.is_transient() => self.on_failure(call.proxy, error),
            Err(error) if error.is_refusal() => self.proxies[call.proxy].log(REFUSED, error),
            Ok(reply) if is_unknown(reply) => self.pass_over(call.proxy),
            _ => self.on_success(call.proxy),
        }
        reply
    }
}

struct Proxy {
    endpoint: Arc<Endpoint>,
    taking: Lane,
    keeping: Lane,
    retrying: Lane,
    spares: Arc<Spares>,
    log: Arc<Log>,
    next_log: Mutex<Moment>,
}

impl Proxy {
    fn new(endpoint: Endpoint, log: Arc<Log>) -> Self {
        let endpoint = Arc::new(endpoint);
        Self {
            spares: Arc::new(Spares::new(Arc::clone(&endpoint))),
            endpoint,
            taking: Lane::default(),
            keeping: Lane::default(),
            retrying: Lane::default(),
            log,
            next_log: Mutex::new(Moment::now()),
        }
    }

    async fn send(&self, call: Call<'_>) -> Result<Value, RequestError> {
        let Call { command, timeout, .. } = call;
        let encode = || command.encode();
        match command {
            Command::Lock { wait: Duration::ZERO, .. } => self.send_in(&self.taking, command, encode, timeout).await,
            // Boxing the rare path keeps the task of every lock small.
            Command::Lock { lock, owner, is_new, wait } => {
                let command = move |wait| Command::Lock { lock, owner, is_new, wait };
                Box::pin(self.wait_for(command, wait, timeout)).await
            }
            Command::Extend { .. } if call.awaits_late_votes => {
                self.send_in(&self.retrying, command, encode, timeout).await
            }
            Command::Extend { lock, token, ttl, within } => {
                // Further hedges would only queue behind this one, which fails soon enough.
                if let Some(receipt) = call.receipt {
                    receipt.store(true, Ordering::Relaxed);
                }
                let shortened = || {
                    let within = within.map(|end| end.min(Moment::now().after(QUICK_RENEWAL)));
                    Command::Extend { lock, token, ttl, within }.encode()
                };
                self.send_in(&self.keeping, command, shortened, timeout.min(TIMEOUT)).await
            }
            Command::Unlock { .. } | Command::Inspect { .. } => {
                self.send_in(&self.keeping, command, encode, timeout).await
            }
        }
    }

    async fn send_in(
        &self,
        lane: &Lane,
        command: Command<'_>,
        encode: impl FnOnce() -> Cmd,
        timeout: Duration,
    ) -> Result<Value, RequestError> {
        let mut member = lane.crowds.join(command);
        if let Some(spare) = member.turn(&self.spares).await? {
            drop(member);
            return Box::pin(spare.send(encode, timeout)).await;
        }

        let reply = lane.send(&self.endpoint, encode, timeout).await;
        match &reply {
            Ok(_) | Err(RequestError::Reply(_)) => {}
            Err(error) => member.fail_others(error),
        }
        reply
    }

    /// Waits on a connection of its own. Cancelling the request closes that, and so leaves the queue.
    async fn wait_for<'a>(
        &self,
        command: impl Fn(Duration) -> Command<'a>,
        wait: Duration,
        timeout: Duration,
    ) -> Result<Value, RequestError> {
        if let Some(connection) = self.spares.for_wait(timeout).await? {
            return self.spares.send_on(connection, || command(wait).encode(), timeout).await;
        }

        self.log(RETRIED, &"too few file descriptors are left to wait in the queue: raise `ulimit -n`");
        tokio::time::sleep(wait.min(POLL_INTERVAL)).await;
        let poll = command(Duration::ZERO);
        self.send_in(&self.taking, poll, || poll.encode(), timeout).await
    }

    fn log(&self, message: &'static str, error: &dyn Display) {
        if !is_due(&self.next_log, LOG_INTERVAL) {
            return;
        }

        let proxy = self.endpoint.address().to_string();
        let error = error.to_string();
        self.log.push(move || {
            tracing::warn!(%proxy, %error, "{message}");

            // A wait without a limit would otherwise hang silently, as on a wrong address or certificate.
            if tracing::dispatcher::get_default(tracing::Dispatch::is::<NoSubscriber>) {
                let address = if error.starts_with(&proxy) { String::new() } else { format!("{proxy}: ") };
                let _ = writeln!(io::stderr(), "redlock-proxy-client: {message}: {address}{error}");
            }
        });
    }
}

/// Whether `RINSPECT` has found no quorum, which it reports without an error.
fn is_unknown(reply: &Value) -> bool {
    let Some([Value::BulkString(name), Value::BulkString(state), ..]) = reply.as_sequence() else { return false };
    name == b"state" && state == b"unknown"
}

/// Returns true at most once in each `interval`.
fn is_due(next: &Mutex<Moment>, interval: Duration) -> bool {
    let mut next = next.lock();
    let is_due = next.has_passed();
    if is_due {
        *next = Moment::now().after(interval);
    }
    is_due
}

/// A shared connection, which is replaced when it fails or is refused.
#[derive(Default)]
struct Lane {
    dials: Mutex<Dials>,
    crowds: Crowds,
}

/// One attempt to connect. All requests that wait for it share its outcome, and none queues for a dial of its own.
type Dial = OnceCell<Result<Connection, RequestError>>;

impl Lane {
    async fn send(
        &self,
        endpoint: &Endpoint,
        encode: impl FnOnce() -> Cmd,
        timeout: Duration,
    ) -> Result<Value, RequestError> {
        let (dial, connect_timeout) = {
            let mut dials = self.dials.lock();
            dials.replace_failed();
            (Arc::clone(&dials.current), if dials.is_on_trial() { timeout.min(TIMEOUT) } else { timeout })
        };
        let reply = match dial.get_or_init(|| Box::pin(endpoint.connect(connect_timeout, None))).await {
            Ok(connection) => connection.send(encode, timeout).await,
            Err(error) => Err(error.clone()),
        };

        let mut dials = self.dials.lock();
        if Arc::ptr_eq(&dial, &dials.current) {
            match &reply {
                Ok(reply) if is_unknown(reply) => dials.on_cut_off(),
                Ok(_) => dials.on_success(),
                Err(error) if error.is_cut_off() => dials.on_cut_off(),
                Err(error) => dials.on_failure(error),
            }
        }
        reply
    }
}

/// A lane's connections. One that is replaced closes when its last request has ended.
#[derive(Default)]
struct Dials {
    current: Arc<Dial>,
    /// The connection to return to, during a trial.
    previous: Option<Arc<Dial>>,
    next_trial: Option<Moment>,
}

impl Dials {
    fn is_on_trial(&self) -> bool {
        self.previous.is_some()
    }

    fn on_success(&mut self) {
        self.end_trial();
    }

    fn on_cut_off(&mut self) {
        if let Some(previous) = self.end_trial() {
            self.current = previous;
        } else if self.next_trial.is_none_or(Moment::has_passed) {
            self.previous = Some(std::mem::take(&mut self.current));
        }
    }

    fn on_failure(&mut self, error: &RequestError) {
        if let Some(previous) = self.end_trial() {
            self.current = previous;
        } else if error.is_draining() {
            self.current = Arc::default();
        }
        // Replacing a silent connection closes it, and the proxy then withdraws its late grants.
        self.replace_failed();
    }

    fn replace_failed(&mut self) {
        while self.current.get().is_some_and(|outcome| !outcome.as_ref().is_ok_and(Connection::is_usable)) {
            self.current = self.end_trial().unwrap_or_default();
        }
    }

    /// Returns the previous connection, if there was a trial.
    fn end_trial(&mut self) -> Option<Arc<Dial>> {
        let previous = self.previous.take()?;
        self.next_trial = Some(Moment::now().after(TRIAL_PAUSE));
        Some(previous)
    }
}
