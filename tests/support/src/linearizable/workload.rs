//! Random programs for the clients of one key, and the history that they produce.

use std::ops::AddAssign;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, sleep_until};

use super::request::{Command, ExpireIf, Expiry, Framing, LockValue, Request, Script, SetIf};
use super::{Dialect, Operation, Spec, Violation, check, model};
use crate::Value;

/// The lock value shared by clients that use a constant instead of a unique token.
const CONSTANT: LockValue = 1;
/// The longest ttl that the generated requests use, even if the proxies allow more.
const LONGEST_TTL_MS: u64 = 2_500;
/// Maximum number of attempts per proxy in the final check that the lock can still be acquired.
const PROGRESS_ATTEMPTS: usize = 3;

/// The mix of commands that the random clients send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Profile {
    /// Clients send all commands, scripts and transactions, with both unique and constant lock values, whether or not
    /// they hold the lock.
    Mixed,
    /// Clients acquire with `SET k <unique> NX` and release with `DEL`, while the first client acts as a watchdog that
    /// keeps renewing the current holder's lock.
    RenewalBesideDelete,
    /// Every client acquires with the same value (`SET k 1 NX EX 1`) and releases with `DEL`.
    EqualValues,
    /// Clients acquire with the transaction `SETNX k 1`, `EXPIRE k 1`, and the one that gets the lock releases it with
    /// `DEL`.
    SetnxThenExpire,
    /// Clients run scripts that acquire or release the lock, and that return the key's current value if they cannot.
    ValueReaders,
    /// Each client enters and leaves a hash lock under its own field, and sometimes deletes or renews it.
    Reentrant,
}

impl Profile {
    /// The command mixes on strings, starting with `Mixed`.
    pub const STRINGS: [Self; 5] =
        [Self::Mixed, Self::RenewalBesideDelete, Self::EqualValues, Self::SetnxThenExpire, Self::ValueReaders];

    /// Returns every command mix.
    pub fn all() -> impl Iterator<Item = Self> {
        Self::STRINGS.into_iter().chain([Self::Reentrant])
    }
}

/// Where a key's locks live, which limits the commands that behave as on one server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement {
    /// On a plain server, or on the primaries alone.
    Single,
    /// On the primaries, with shadows. No client sends `SETNX` without an expiry, whose lock would stay on the upstream and
    /// have only that server's commands.
    Shadowed,
    /// Like `Shadowed`, but the locks of some proxies begin on the upstream. No client shortens a lock, since its shadow
    /// would go on refusing those. Nor does one delete another's: if such a lock ends before its reply, the take may run again.
    Followed,
}

/// The transport over which one test client sends requests to any of the proxies.
pub trait Connection {
    /// Sends a request through the proxy with this index. Any result other than `Response::Reply` also cancels the
    /// client's `WATCH`.
    fn call(&mut self, proxy: usize, request: &Request) -> impl Future<Output = Response> + Send;

    /// Returns the Unix time in milliseconds, if it is known to be within [`Spec::max_delay`] of this proxy's clock.
    /// With `None`, the client sends no absolute expiry times.
    fn unix_ms(&self, proxy: usize) -> Option<u64>;
}

/// How a request ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    /// The command's reply, which may be an `ERR` for a request that the proxy rejects by design. For a transaction,
    /// the reply to `EXEC`.
    Reply(Value),
    /// The request was sent, but may or may not have taken effect.
    Failed,
    /// The request never reached a proxy.
    NotSent,
}

/// Operation counts of a history. They show how meaningful a passed check is: with few grants or many failures it
/// proves little.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Summary {
    /// Number of requests that were sent.
    pub operations: u64,
    /// Number of requests whose outcome is unknown, because of a connection failure or a transient error.
    pub failed: u64,
    /// Number of successful acquisitions of the lock.
    pub grants: u64,
}

impl AddAssign for Summary {
    fn add_assign(&mut self, other: Self) {
        self.operations += other.operations;
        self.failed += other.failed;
        self.grants += other.grants;
    }
}

/// The parameters and recorded history shared by all random clients of one key. Uses tokio's clock, so it also works
/// with time paused.
#[derive(Debug)]
pub struct Workload {
    spec: Spec,
    profile: Profile,
    seed: u64,
    proxies: usize,
    placement: Placement,
    origin: Instant,
    shared: Mutex<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    history: Vec<Operation>,
    summary: Summary,
    last_timestamp: Duration,
    unique_values: LockValue,
    last_granted: Option<LockValue>,
}

impl Workload {
    /// Creates a workload for a key that does not exist yet. Its clients spread their requests over `proxies` proxies.
    pub fn new(spec: Spec, profile: Profile, seed: u64, proxies: usize) -> Arc<Self> {
        Self::placed(Placement::Single, spec, profile, seed, proxies)
    }

    /// Like `new`, for a key whose locks do not live in one place alone.
    pub fn placed(placement: Placement, spec: Spec, profile: Profile, seed: u64, proxies: usize) -> Arc<Self> {
        let (origin, shared) = (Instant::now(), Mutex::default());
        Arc::new(Self { spec, profile, seed, proxies, placement, origin, shared })
    }

    /// Creates the workload's client with this number, which pauses for up to `max_pause` before each request.
    pub fn client<C: Connection>(self: &Arc<Self>, number: usize, max_pause: Duration, connection: C) -> Client<C> {
        let random = StdRng::seed_from_u64(self.seed.wrapping_mul(64).wrapping_add(number as u64));
        Client { workload: Arc::clone(self), number, max_pause, connection, random, holding: None }
    }

    /// Checks that the recorded operations are linearizable, and returns their counts. No request may be in flight.
    pub fn check(&self) -> Result<Summary, Violation> {
        let shared = self.shared();
        check(&self.spec, &shared.history).map(|()| shared.summary)
    }

    /// Returns the number of operations, failures and grants so far.
    pub fn summary(&self) -> Summary {
        self.shared().summary
    }

    /// Returns the time since the workload was created. Recorded operations are timestamped on the same scale.
    pub fn elapsed(&self) -> Duration {
        self.origin.elapsed()
    }

    /// Waits until any lock that a recorded operation may have set is certain to have expired.
    pub async fn wait_for_expiry(&self) {
        let horizon = self.shared().history.iter().map(|operation| self.spec.horizon(operation)).max();
        sleep_until(self.origin + horizon.unwrap_or_default()).await;
    }

    /// Returns the elapsed time, made strictly increasing so that timestamps order events on a paused clock too.
    fn timestamp(&self) -> Duration {
        let mut shared = self.shared();
        shared.last_timestamp = self.elapsed().max(shared.last_timestamp + Duration::from_nanos(1));
        shared.last_timestamp
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A test client that sends random lock requests for one key and records them.
#[derive(Debug)]
pub struct Client<C> {
    workload: Arc<Workload>,
    number: usize,
    max_pause: Duration,
    connection: C,
    random: StdRng,
    /// The value with which this client last acquired the lock, or `None` if it does not believe that it holds the
    /// lock.
    holding: Option<LockValue>,
}

impl<C: Connection> Client<C> {
    /// Sends one random request, or one sequence of `WATCH`, `GET` and a transaction, through a random proxy.
    pub async fn step(&mut self) {
        self.pause().await;
        let proxy = self.random.random_range(0..self.workload.proxies);
        let reply = if self.workload.profile == Profile::Mixed && self.percent(12) {
            self.watch_and_change(proxy).await
        } else {
            let request = self.next_request();
            self.call(proxy, request).await
        };
        if reply.is_none() {
            // Back off: an outage would otherwise fill the history with failures, which can explain almost anything.
            sleep(Duration::from_millis(self.random.random_range(0..40)) + 4 * self.max_pause).await;
        }
    }

    /// Checks liveness: the lock must be acquired and released through each proxy in turn. Call it when no other client
    /// is active and every lock has expired.
    pub async fn take_through_every_proxy(&mut self) -> Result<(), String> {
        'proxies: for proxy in 0..self.workload.proxies {
            for _ in 0..PROGRESS_ATTEMPTS {
                let take = set_nx(self.unique_value(), self.longest_ttl_ms());
                let reply = self.call(proxy, Request::single(take)).await;
                if let Some(refusal) = reply.as_ref().filter(|reply| **reply != Value::ok()) {
                    return Err(format!("every lock has expired, but proxy {proxy} answers a take with {refusal:?}"));
                }
                if reply.is_some() && self.call(proxy, Request::single(Command::Del)).await.is_some() {
                    continue 'proxies;
                }
                self.workload.wait_for_expiry().await;
            }
            return Err(format!("every lock has expired, but takes or releases through proxy {proxy} keep failing"));
        }
        Ok(())
    }

    /// Sends a request and adds it to the history. Returns the reply, or `None` if the request failed or was never
    /// sent.
    async fn call(&mut self, proxy: usize, mut request: Request) -> Option<Value> {
        request.spelling = self.random.random_range(0..60);
        let start = self.workload.timestamp();
        if self.workload.profile == Profile::Mixed
            && self.percent(30)
            && let Some(unix_ms) = self.connection.unix_ms(proxy)
        {
            request.make_absolute(unix_ms);
        }
        let reply = match self.connection.call(proxy, &request).await {
            Response::Reply(reply) => Some(self.without_placeholder(reply)),
            Response::Failed => None,
            Response::NotSent => return None,
        };
        let end = self.workload.timestamp();
        let on_free = model::run(&self.workload.spec, &request, None);
        let granted = on_free.key.entry.filter(|_| reply.as_ref().is_some_and(|reply| on_free.matches(reply)));
        let granted = granted.map(|entry| entry.value);
        self.holding = granted.or(self.holding);

        let mut shared = self.workload.shared();
        shared.last_granted = granted.or(shared.last_granted);
        shared.summary += Summary { operations: 1, failed: reply.is_none().into(), grants: granted.is_some().into() };
        shared.history.push(Operation { client: self.number, proxy, request, start, end, reply: reply.clone() });
        reply
    }

    /// A take that only a shadow has refused is told of a placeholder. The checker calls that unknown holder `LockValue::MAX`.
    fn without_placeholder(&self, reply: Value) -> Value {
        let is_placeholder = matches!(&reply, Value::Bulk(value) if value.starts_with(b"\x01"));
        if is_placeholder && self.is_followed() { Value::bulk(LockValue::MAX.to_string()) } else { reply }
    }

    /// Runs `WATCH`, `GET` and a transaction that usually acquires the lock if it was free, and otherwise renews or
    /// releases it. Returns the reply to `EXEC`, or `None` if a request failed.
    async fn watch_and_change(&mut self, proxy: usize) -> Option<Value> {
        self.call(proxy, Request::new(Framing::Watch, [])).await?;
        let saw = self.call(proxy, Request::single(Command::Get)).await?;
        self.pause().await;
        let ttl_ms = self.ttl_ms();
        let commands = match (saw.is_null(), self.random.random_range(0..4)) {
            (_, 0) => self.any_commands(),
            (true, _) => vec![set(self.new_value(), SetIf::Always, ttl_ms)],
            (false, 1) => vec![Command::Expire(ttl_ms, ExpireIf::Always)],
            (false, _) => vec![Command::Del],
        };
        self.call(proxy, Request::new(Framing::Watched, commands)).await
    }
}

/// Generation of random requests.
impl<C> Client<C> {
    fn next_request(&mut self) -> Request {
        let longest_ms = self.longest_ttl_ms();
        let command = match (self.workload.profile, self.holding.take()) {
            (Profile::Mixed, holding) => return self.mixed_request(holding),
            (Profile::Reentrant, _) => self.hash_command(),
            (Profile::RenewalBesideDelete, _) if self.number == 0 => {
                Command::Script(Script::Renew, self.last_granted(), longest_ms)
            }
            (Profile::RenewalBesideDelete, None) => set_nx(self.unique_value(), longest_ms),
            (Profile::EqualValues, None) => set_nx(CONSTANT, 1_000),
            (Profile::SetnxThenExpire, None) => return setnx_then_expire(CONSTANT, 1_000),
            (Profile::ValueReaders, None) => Command::Script(Script::TakeOrGet, self.unique_value(), longest_ms),
            (Profile::ValueReaders, Some(value)) => Command::Script(Script::ReleaseOrGet, value, longest_ms),
            (_, Some(_)) => Command::Del,
        };
        Request::single(command)
    }

    /// Returns a random request. Most acquire, renew or release as a correct client would, so that the lock changes
    /// hands often; the rest are arbitrary. `holding` is the value with which this client holds the lock, if any.
    fn mixed_request(&mut self, holding: Option<LockValue>) -> Request {
        self.holding = holding;
        let command = match (self.random.random_range(0..100), holding) {
            (0..8, _) => return Request::new(Framing::Transaction, self.any_commands()),
            (8..40, _) => self.any_command(),
            (40..46, None) => return setnx_then_expire(self.new_value(), self.ttl_ms()),
            (_, None) => self.take(),
            (40..65, Some(value)) => self.renewal(value),
            (_, Some(value)) => {
                self.holding = None;
                self.release(value)
            }
        };
        Request::single(command)
    }

    fn hash_command(&mut self) -> Command {
        let (field, ttl_ms) = (LockValue::try_from(self.number + 1).expect("few clients"), self.ttl_ms());
        match self.random.random_range(0..100) {
            0..40 => Command::Script(Script::Enter, field, ttl_ms),
            40..80 => Command::Script(Script::Leave, field, self.pick(&[0, ttl_ms])),
            80..90 => Command::Script(Script::Count, field, 0),
            _ if self.is_followed() => self.pick(&[Command::Exists, Command::Pttl]),
            _ => self.pick(&[Command::Del, Command::Exists, Command::Pttl, Command::Expire(ttl_ms, ExpireIf::Always)]),
        }
    }

    /// Returns one to three random commands for a transaction.
    fn any_commands(&mut self) -> Vec<Command> {
        let mut commands: Vec<_> = (0..self.random.random_range(1..=3)).map(|_| self.any_command()).collect();
        // A ttl that is read after it was written depends on how long a server takes between two commands.
        let later: Vec<_> = commands.drain(1..).filter(|command| !command.reads_ttl()).collect();
        [commands, later].concat()
    }

    fn any_command(&mut self) -> Command {
        use Command::{Exists, Get, LastDigit, Mget, Persist, Pttl, Strlen, Ttl, Type};
        let value = if self.percent(75) { self.last_granted() } else { self.new_value() };
        match self.random.random_range(0..10) {
            0..3 => self.pick(&[Get, Get, Mget, Exists, Strlen, LastDigit, Type, Pttl, Pttl, Ttl, Persist]),
            3 => {
                let read_only = self.if_adopted(Script::HoldsReadOnly, Script::Holds);
                Command::Script(self.pick(&[Script::Holds, read_only, Script::Probe]), value, 0)
            }
            4 => self.take(),
            5 | 6 => self.renewal(value),
            7 => self.release(value),
            _ => {
                let if_equal = self.if_adopted(SetIf::Equal(self.last_granted()), SetIf::Xx);
                let condition = self.pick(&[SetIf::Always, SetIf::Nx, SetIf::Xx, if_equal]);
                let value = if self.percent(50) { value } else { self.new_value() };
                let after = Expiry::After(self.ttl_ms());
                let expiry = self.pick(&[after, after, after, Expiry::Keep, Expiry::Never]);
                Command::Set { value, condition, expiry, get: self.percent(40) }
            }
        }
    }

    fn take(&mut self) -> Command {
        let (value, ttl_ms) = (self.new_value(), self.ttl_ms());
        let script = self.pick(&[Script::Take, Script::TakeOrRenew, Script::TakeOrGet, Script::TakeOrPttl]);
        match self.random.random_range(0..10) {
            0 if self.workload.placement == Placement::Single => Command::SetNx(value),
            1 => Command::Set { value, condition: SetIf::Nx, expiry: Expiry::After(ttl_ms), get: true },
            2..6 => set_nx(value, ttl_ms),
            _ => Command::Script(script, value, ttl_ms),
        }
    }

    fn renewal(&mut self, value: LockValue) -> Command {
        let ttl_ms = self.ttl_ms();
        let condition = self.pick(&[ExpireIf::Nx, ExpireIf::Xx, ExpireIf::Gt, ExpireIf::Lt]);
        self.pick(&[
            Command::Script(Script::Renew, value, ttl_ms),
            Command::Script(Script::Renew, value, ttl_ms),
            Command::Script(Script::TakeOrRenew, value, ttl_ms),
            Command::Script(Script::AddTtl, value, ttl_ms),
            Command::Expire(ttl_ms, ExpireIf::Always),
            Command::Expire(ttl_ms, condition),
            Command::GetEx(ttl_ms),
            set(value, SetIf::Xx, ttl_ms),
            set(value, self.if_adopted(SetIf::Equal(value), SetIf::Xx), ttl_ms),
        ])
    }

    fn release(&mut self, value: LockValue) -> Command {
        let by_script = Command::Script(Script::Release, value, 0);
        self.pick(&[
            Command::Del,
            Command::Del,
            Command::GetDel,
            Command::Expire(0, ExpireIf::Always),
            by_script,
            Command::Script(Script::ReleaseOrGet, value, 0),
            self.if_adopted(Command::DelIfEq(value), by_script),
            self.if_adopted(Command::Delex, Command::Del),
        ])
    }

    /// Returns `newer` when testing proxies, and `substitute` when testing a plain server, which may lack the newer
    /// command.
    fn if_adopted<T>(&self, newer: T, substitute: T) -> T {
        if self.workload.spec.dialect == Dialect::Adopted { newer } else { substitute }
    }

    /// Picks a random ttl. Some are so short that the lock expires while clients use it.
    fn ttl_ms(&mut self) -> u64 {
        if self.is_followed() {
            return self.longest_ttl_ms();
        }
        self.pick(&[10, 30, 100, 300, 1_000, self.longest_ttl_ms()])
    }

    fn is_followed(&self) -> bool {
        self.workload.placement == Placement::Followed
    }

    fn longest_ttl_ms(&self) -> u64 {
        self.workload.spec.max_ttl_ms.min(LONGEST_TTL_MS)
    }

    fn new_value(&mut self) -> LockValue {
        if self.percent(40) { CONSTANT } else { self.unique_value() }
    }

    fn unique_value(&self) -> LockValue {
        let mut shared = self.workload.shared();
        shared.unique_values += 1;
        CONSTANT + shared.unique_values
    }

    fn last_granted(&self) -> LockValue {
        self.workload.shared().last_granted.unwrap_or(CONSTANT)
    }

    /// Sleeps for a random time of up to `max_pause`. Skips the sleep 30% of the time, because races need requests that
    /// follow each other closely.
    async fn pause(&mut self) {
        if self.percent(70) {
            sleep(self.random.random_range(Duration::ZERO..=self.max_pause)).await;
        }
    }

    fn percent(&mut self, chance: u32) -> bool {
        self.random.random_ratio(chance, 100)
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.random_range(0..choices.len())]
    }
}

pub(super) fn set(value: LockValue, condition: SetIf, ttl_ms: u64) -> Command {
    Command::Set { value, condition, expiry: Expiry::After(ttl_ms), get: false }
}

pub(super) fn set_nx(value: LockValue, ttl_ms: u64) -> Command {
    set(value, SetIf::Nx, ttl_ms)
}

pub(super) fn setnx_then_expire(value: LockValue, ttl_ms: u64) -> Request {
    Request::new(Framing::Transaction, [Command::SetNx(value), Command::Expire(ttl_ms, ExpireIf::Always)])
}
