//! The entry point: it starts a task for each request, and waits for its grant.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::connection::Endpoint;
use crate::pool::{Pool, TIMEOUT};
use crate::protocol::MIN_TTL;
use crate::task::Origin;
use crate::tls::TlsSource;
use crate::{Error, Lock, Term, task};

/// The last replies may take this long after the end of a wait.
pub(crate) const OVERTIME: Duration = Duration::from_millis(1_800);
/// Separates an owner's label from its random suffix.
pub(crate) const LABEL_END: char = '#';

/// A client of the proxies of one set.
///
/// Clones are cheap, and share one thread and the connections. Those start on demand, and end when the last clone and
/// the last lock are gone. Any number of runtimes may use a client.
#[derive(Clone)]
pub struct Client {
    pub(crate) pool: Arc<Pool>,
    /// `host:pid#`
    owner_prefix: Arc<str>,
    /// It has a receiver for each [`Cleanup`].
    cleanups: watch::Sender<()>,
}

/// Keeps [`Client::flush`] waiting for as long as it exists.
pub(crate) type Cleanup = watch::Receiver<()>;

impl Client {
    /// Creates a client for the proxies with these addresses: `host:port`, `redis://[[user]:password@]host:port`, the
    /// same with `rediss://`, or `unix:/path`.
    ///
    /// TLS trusts the system's certificates, or those in the file that `SSL_CERT_FILE` names. A `rediss://` URL may have
    /// the parameters `ca_file`, `server_name`, `cert_file` and `key_file`. The files are read once, here.
    pub fn new(urls: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self, Error> {
        Self::build(urls, TlsSource::default())
    }

    /// Like [`new`](Self::new), with a configuration for the `rediss://` URLs, which overrides their parameters.
    #[cfg(feature = "tls")]
    pub fn with_tls(
        urls: impl IntoIterator<Item = impl AsRef<str>>,
        tls: Arc<rustls::ClientConfig>,
    ) -> Result<Self, Error> {
        Self::build(urls, TlsSource::with_config(tls))
    }

    fn build(urls: impl IntoIterator<Item = impl AsRef<str>>, mut tls: TlsSource) -> Result<Self, Error> {
        let endpoints = urls.into_iter().map(|url| Endpoint::parse(url.as_ref().trim(), &mut tls));
        Ok(Self {
            pool: Arc::new(Pool::new(endpoints.collect::<Result<_, _>>()?)?),
            owner_prefix: format!("{}:{}{LABEL_END}", host_name(), std::process::id()).into(),
            cleanups: watch::Sender::new(()),
        })
    }

    /// Takes the lock, and renews it until the term is released or dropped.
    ///
    /// Like [`tokio::sync::Mutex`], it is not re-entrant: pass the term on instead.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the queue, and releases a grant that was on its way.
    pub async fn acquire(&self, lock: Lock) -> Result<Term, Error> {
        self.acquire_as(lock, Arc::clone(&self.owner_prefix)).await
    }

    /// Takes up a lock with a token from [`Term::detach`] or `redlock-proxy lock`, and renews it like
    /// [`acquire`](Self::acquire). Fails with [`Error::Lost`] unless the token holds all keys of `lock`.
    ///
    /// Only the keys, the ttl and the limit of `lock` apply: the token decides the mode. An outage is retried for 5 s. A
    /// failure releases nothing.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the lock held.
    pub async fn resume(&self, lock: Lock, token: &str) -> Result<Term, Error> {
        self.begin(lock.wait(Duration::ZERO), Origin::Token(token.to_owned())).await
    }

    pub(crate) async fn acquire_as(&self, lock: Lock, owner_prefix: Arc<str>) -> Result<Term, Error> {
        self.begin(lock, Origin::Request { owner_prefix }).await
    }

    async fn begin(&self, lock: Lock, origin: Origin) -> Result<Term, Error> {
        if lock.ttl < MIN_TTL {
            return Err(Error::Invalid(format!("the ttl is {:?}, and must be at least {MIN_TTL:?}", lock.ttl)));
        }

        // One try ends with its attempts, which have timeouts of their own.
        let limit = if lock.wait.is_zero() { Duration::MAX } else { lock.wait.saturating_add(OVERTIME) };
        let runtime = self.pool.runtime.get_or_start()?;
        let (task, outcome) = task::spawn(runtime, self, lock, origin);
        match runtime.timeout(limit, outcome).await {
            Ok(Ok(outcome)) => Ok(Term::new(task, outcome?)),
            Ok(Err(_)) => Err(Error::Unavailable(task::STOPPED.to_owned())),
            Err(_) => {
                self.pool.purge();
                Err(self.last_error().unwrap_or_else(|| Error::Unavailable(task::SILENCE.to_owned())))
            }
        }
    }

    /// Returns the latest error that has caused a retry, unless a proxy has answered since.
    ///
    /// After a cancelled [`acquire`](Self::acquire), it tells an outage from a lock that stayed held.
    pub fn last_error(&self) -> Option<Error> {
        self.pool.last_error().map(Error::Unavailable)
    }

    /// Waits for up to 2 s until dropped or lost terms, and cancelled requests, have released their locks, and
    /// the client's warnings are logged.
    ///
    /// Call it before the program exits, or those locks stay blocked until they expire.
    pub async fn flush(&self) {
        if let Some(runtime) = self.pool.runtime.get() {
            let flushed = async {
                self.cleanups.closed().await;
                self.pool.log.flush().await;
            };
            let _ = runtime.timeout(TIMEOUT, flushed).await;
        }
    }

    /// Returns the number of tasks on the client's thread, for tests that look for leaks.
    #[doc(hidden)]
    pub fn task_count(&self) -> usize {
        self.pool.runtime.get().map_or(0, |runtime| runtime.handle.metrics().num_alive_tasks())
    }

    pub(crate) fn begin_cleanup(&self) -> Cleanup {
        self.cleanups.subscribe()
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("proxies", &self.pool.addresses()).finish_non_exhaustive()
    }
}

#[cfg(unix)]
fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

#[cfg(not(unix))]
fn host_name() -> String {
    std::env::var("COMPUTERNAME").unwrap_or_default()
}
