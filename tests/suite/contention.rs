//! Contention between proxies at different sites. The settings are the defaults, except for the timeouts, which a busy
//! machine would exceed.

mod conflicts;
mod order;
mod progress;
mod races;

use std::process::Stdio;

use support::sites::{RoundTrips, Sites};
use support::{ByteClient, Fleet, Kind, Proxy, ProxyOptions, TIMEOUT, Value, eventually};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::common::{LONGEST_TTL, PATIENT_TIMEOUTS, PROXY};

const ROUND_TRIP_MS: u64 = 60;

// The forms of a request. `KEY` stands for the lock's name.
const PLAIN: &str = "RLOCK KEY 60000";
const SHARED: &str = "RLOCK KEY 60000 SHARED";
const PERMIT: &str = "RLOCK KEY 60000 PERMITS 1";
const FENCED: &str = "RLOCK KEY 60000 FENCE";
const SEVERAL: &str = "RMLOCK 2 KEY KEY:2 60000";

/// Starts three sites with a primary each, and `proxies` proxies.
async fn sites(proxies: usize) -> Sites {
    let mut sites = Sites::new(Fleet::start(Kind::any(), 3).await, &RoundTrips::uniform(ROUND_TRIP_MS));
    sites.add_proxies(PROXY, proxies, patiently).await;
    sites
}

fn patiently(options: ProxyOptions) -> ProxyOptions {
    options.set_all(&PATIENT_TIMEOUTS)
}

/// Starts three primaries without delays, and no proxy.
async fn one_site() -> Sites {
    Sites::new(Fleet::start(Kind::any(), 3).await, &RoundTrips::uniform(0))
}

fn words(form: &str, key: &str) -> Vec<String> {
    form.split(' ').map(|word| word.replace("KEY", key)).collect()
}

/// Returns `waiters` or `all_waiters` from RINSPECT.
async fn count(proxy: &Proxy, key: &str, field: &str) -> usize {
    let count = proxy.command(&["RINSPECT", key]).await.field(field).map_or(0, Value::integer);
    count.try_into().expect("it is not negative")
}

async fn counted(proxy: &Proxy, key: &str, field: &str, expected: usize) {
    let is_reached = async || count(proxy, key, field).await == expected;
    eventually(is_reached, format_args!("{field} of {key} to be {expected}")).await;
}

/// A client or a `run` job that has asked for a lock.
enum Contender {
    /// `unlock` gets its token with the grant.
    Client { client: ByteClient, unlock: Vec<String> },
    /// Its command prints a line, and ends with its input.
    Job(Child),
}

impl Contender {
    async fn waiter(proxy: &Proxy, form: &str, key: &str) -> Self {
        let mut client = proxy.connect().await;
        client.send(&words(&format!("{form} WAIT {LONGEST_TTL}"), key)).await;
        let unlock = if form == SEVERAL { "RMUNLOCK 2 KEY KEY:2" } else { "RUNLOCK KEY" };
        Self::Client { client, unlock: words(unlock, key) }
    }

    async fn holder(proxy: &Proxy, form: &str, key: &str) -> Self {
        let mut holder = Self::waiter(proxy, form, key).await;
        assert!(holder.is_granted().await, "{form} for {key}");
        holder
    }

    fn job(options: &[&str], key: &str) -> Self {
        let mut command = Command::new(PROXY);
        command.arg("run").args(options).args([key, "--", "sh", "-c", "echo held; cat"]).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Self::Job(command.spawn().expect("it starts"))
    }

    /// Starts `run --primary` at `site`.
    fn direct_job(sites: &Sites, site: usize, options: &[&str], key: &str) -> Self {
        let primaries = sites.primaries(site);
        let primaries = primaries.iter().flat_map(|primary| ["--primary", primary]);
        let timeouts = PATIENT_TIMEOUTS.map(|(key, ms)| format!("--set={key}={ms}"));
        let settings = primaries.chain(timeouts.iter().map(String::as_str));
        Self::job(&settings.chain(options.iter().copied()).collect::<Vec<_>>(), key)
    }

    /// Waits for the grant or the refusal. Panics on an error.
    async fn is_granted(&mut self) -> bool {
        match self {
            Self::Client { client, unlock } => {
                let reply = client.read_reply().await;
                unlock.extend((!reply.is_null()).then(|| reply.items()[0].text()));
                !reply.is_null()
            }
            Self::Job(job) => {
                let mut lines = BufReader::new(job.stdout.as_mut().expect("a pipe")).lines();
                let line = timeout(TIMEOUT, lines.next_line()).await.expect("the job is answered").expect("text");
                if line.is_none() {
                    let mut log = Vec::new();
                    tokio::io::copy(job.stderr.as_mut().expect("a pipe"), &mut log).await.expect("it is readable");
                    support::assert_no_panic(&log);
                    assert_eq!(job.wait().await.expect("it exits").code(), Some(75), "{}", log.escape_ascii());
                }
                line.is_some()
            }
        }
    }

    async fn release(self) {
        match self {
            Self::Client { mut client, unlock } => {
                // A release that is answered late still takes effect, which the next grant shows.
                let reply = client.call(&unlock).await;
                assert!(reply.is_error_with("NOQUORUM") || reply.integer() > 0, "{reply:?}");
            }
            Self::Job(job) => {
                let output = job.wait_with_output().await.expect("it exits");
                support::assert_no_panic(&output.stderr);
                assert!(output.status.success(), "{output:?}");
            }
        }
    }
}
