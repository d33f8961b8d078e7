//! Redlock libraries, each driven by a program in its own language (tests/peers/README.md), on the primaries of a
//! stand.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;
use support::Driver;
use tempfile::NamedTempFile;
use tokio::time::timeout;

use crate::programs::{self, STARTUP_TIMEOUT};
use crate::series::{Processor, Run};
use crate::stand::{Stand, Used};

/// A timeout that only guards against hangs.
const FINISH_TIMEOUT: Duration = Duration::from_secs(60);

/// Which keys the concurrent workers lock when a Redlock library is benchmarked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keys {
    /// Each benchmark worker locks its own key, so there is no contention.
    Distinct,
    /// All benchmark workers compete for the lock on one key.
    Contended,
}

/// A third-party Redlock library to benchmark. It runs in a helper process that takes its instructions on standard
/// input.
pub struct Peer {
    /// The Redlock library's label in the report: the name of its folder in `tests/peers`, and its version.
    pub name: String,
    driver: Driver,
    errors: NamedTempFile,
}

/// Starts the helper program of each Redlock library in `tests/peers` twice: for the proxy, and for the library. Returns
/// the pairs that are ready, and an error message for each of the others.
pub fn start(stand: &Stand) -> (Vec<[Peer; 2]>, Vec<String>) {
    let (pairs, missing) = programs::start_each(&folder(), |name, run| {
        // It cannot send RLOCK, and has a case of its own.
        if name == "redisson" {
            return Ok(None);
        }
        let proxy = Peer::start_for_proxy(stand, name)?;
        Ok(Some([proxy, Peer::start_with(stand, name, run, &[primary_ports(&stand.primary_ports())])?]))
    });
    (pairs.into_iter().flatten().collect(), missing)
}

fn primary_ports(ports: &[u16]) -> (String, String) {
    ("PRIMARY_PORTS".to_owned(), ports.iter().map(u16::to_string).collect::<Vec<_>>().join(" "))
}

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/peers")
}

impl Peer {
    /// Starts the helper program of the Redlock library in the folder `tests/peers/{name}`.
    ///
    /// # Errors
    /// Fails if the program cannot be started or does not become ready.
    pub fn start_one(stand: &Stand, name: &str) -> Result<Self, String> {
        Self::start_on(stand, name, &stand.primary_ports())
    }

    /// Like `start_one`, with the servers at `ports` in place of the primaries.
    ///
    /// # Errors
    /// Fails as `start_one` does.
    pub fn start_on(stand: &Stand, name: &str, ports: &[u16]) -> Result<Self, String> {
        Self::start_with(stand, name, &folder().join(name).join("run"), &[primary_ports(ports)])
            .map_err(|reason| format!("{name}: {reason}"))
    }

    /// Starts the same program as a client of the stand's proxy.
    ///
    /// # Errors
    /// Fails as `start_one` does.
    pub fn start_for_proxy(stand: &Stand, name: &str) -> Result<Self, String> {
        let environment =
            [primary_ports(&stand.primary_ports()), ("DRIVE_PROXY_PORT".to_owned(), stand.proxy.port().to_string())];
        let peer = Self::start_with(stand, name, &folder().join(name).join("run"), &environment)?;
        Ok(Self { name: format!("proxy, from {name}'s program"), ..peer })
    }

    /// Starts the helper program `run` with these environment variables.
    ///
    /// # Errors
    /// Fails if the program cannot be started or does not become ready.
    pub fn start_with(stand: &Stand, name: &str, run: &Path, environment: &[(String, String)]) -> Result<Self, String> {
        let errors = NamedTempFile::new().expect("a temporary file can be made");
        let to_file: File = errors.as_file().try_clone().expect("a descriptor can be duplicated");
        let driver = stand.wait(Driver::start(run, environment, to_file.into(), STARTUP_TIMEOUT));
        let driver = driver.map_err(|reason| with_stderr(&reason, &errors))?;
        let version = driver.title().rsplit(' ').next().unwrap_or_default();
        Ok(Self { name: format!("{name} {version}"), driver, errors })
    }

    /// Benchmarks this Redlock library with `clients` workers that repeatedly lock and unlock, first for `warm_up` and
    /// then for the measured `span`. `name` is the prefix of their keys.
    ///
    /// # Errors
    /// Fails if the library's helper program exits, times out, or reports no locks.
    pub fn drive(
        &mut self,
        stand: &Stand,
        keys: Keys,
        clients: usize,
        spans: [Duration; 2],
        name: &str,
    ) -> Result<Run, String> {
        self.drive_on(stand, keys, clients, spans, name, || Used { proxy: Duration::ZERO, ..stand.used() })
    }

    /// Like `drive`, for a program that uses other servers than the primaries. `servers` returns their CPU time so far.
    ///
    /// # Errors
    /// Fails as `drive` does.
    pub fn drive_on(
        &mut self,
        stand: &Stand,
        keys: Keys,
        clients: usize,
        [warm_up, span]: [Duration; 2],
        name: &str,
        servers: impl Fn() -> Used,
    ) -> Result<Run, String> {
        let order = if keys == Keys::Distinct { "distinct" } else { "contended" };
        let order = |span: Duration| format!("drive {order} {clients} {} {name}", span.as_millis());
        // An invalid result is ignored here; the measured run would repeat it.
        self.ask(stand, &order(warm_up), warm_up)?;
        let used = |driver: &Driver| {
            let Used { proxy, primaries } = servers();
            [driver.footprint().map_or_default(|used| used.processor), proxy, primaries]
        };
        let before = used(&self.driver);
        let answer = self.ask(stand, &order(span), span)?;
        let after = used(&self.driver);
        let spent = std::array::from_fn(|process| after[process].saturating_sub(before[process]));
        run(&answer, keys, spent).map_err(|reason| with_stderr(&reason, &self.errors))
    }

    /// Has this Redlock library run `clients` workers that each request a lock once per second, on keys with the prefix
    /// `name`. Returns the number of locks granted in each of the `seconds`.
    ///
    /// # Errors
    /// Fails if the library's helper program exits, times out, or gives an invalid result.
    pub fn offer(&mut self, stand: &Stand, clients: usize, seconds: usize, name: &str) -> Result<Vec<f64>, String> {
        let order = format!("offer {clients} {} {name}", seconds * 1000);
        let answer = self.ask(stand, &order, Duration::from_secs(seconds as u64))?;
        granted(&answer, seconds).map_err(|reason| with_stderr(&reason, &self.errors))
    }

    /// Sends the instruction `order` to the Redlock library's helper program, and returns its reply. The instruction is
    /// expected to run for `span`; the timeout is `FINISH_TIMEOUT` longer.
    ///
    /// # Errors
    /// Fails if the helper program exits or times out.
    pub fn ask(&mut self, stand: &Stand, order: &str, span: Duration) -> Result<String, String> {
        let answer = stand.wait(async { timeout(span + FINISH_TIMEOUT, self.driver.order(order)).await });
        let answer =
            answer.unwrap_or_else(|_| Err(format!("has not answered {FINISH_TIMEOUT:?} after its time was up")));
        answer.map_err(|reason| with_stderr(&reason, &self.errors))
    }
}

/// Appends the last line of the file `errors`, which holds a helper program's stderr, to the error message `reason`.
fn with_stderr(reason: &str, errors: &NamedTempFile) -> String {
    programs::with_stderr(reason, errors, 1)
}

/// Parses the JSON with which a Redlock library's helper program reports the locks granted in each second. Fails unless
/// it covers exactly `seconds`.
fn granted(answer: &str, seconds: usize) -> Result<Vec<f64>, String> {
    let answered: Value = serde_json::from_str(answer).map_err(|_| answer.to_owned())?;
    let granted: Vec<f64> = answered["granted"].as_array().into_iter().flatten().filter_map(Value::as_f64).collect();
    if granted.len() == seconds { Ok(granted) } else { Err(format!("has not counted {seconds} seconds: {answer}")) }
}

/// Parses the JSON result of a Redlock library's benchmark run. `client`, `proxy` and `primaries` are the CPU
/// times of those processes. The rate counts handovers to another client if the key is contended, and otherwise
/// lock-and-release pairs.
fn run(answer: &str, keys: Keys, [client, proxy, primaries]: [Duration; 3]) -> Result<Run, String> {
    let answered: Value = serde_json::from_str(answer).map_err(|_| answer.to_owned())?;
    let number = |field: &str| answered[field].as_f64().ok_or_else(|| format!("has no {field}: {answer}"));
    let pairs = number("pairs")?;
    if pairs == 0.0 {
        return Err(format!("no lock in {} ms, {} errors", number("elapsed_us")? / 1000.0, number("errors")?));
    }
    let counted = if keys == Keys::Contended { number("hand_overs")? } else { pairs };
    let grants: Vec<u64> = answered["clients"].as_array().into_iter().flatten().filter_map(Value::as_u64).collect();
    let (most, least) = grants.iter().max().zip(grants.iter().min()).ok_or("has no clients")?;
    let each = |time: Duration| time.as_secs_f64() * 1e6 / pairs;
    Ok(Run {
        per_second: counted * 1e6 / number("elapsed_us")?,
        p50_us: number("p50_us")?,
        p99_us: number("p99_us")?,
        p999_us: number("p999_us")?,
        failures: answered["errors"].as_u64().unwrap_or_default(),
        first_failure: None,
        unfairness: Some(*most as f64 / *least as f64),
        processor: Processor { client_us: each(client), proxy_us: each(proxy), primaries_us: each(primaries) },
    })
}
