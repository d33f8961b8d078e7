//! Simulates lock code end to end: scripts and watched transactions, competing with RLOCK for the same key.
//!
//! A worker is two clients with the same value, like a library with a watchdog: one extends through any proxy while the
//! other releases. They have no tokens, so the referee judges them by their replies alone.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use redlock_locks::adopt::{Adopt, LockCode, ScriptTexts};
use redlock_locks::coordinator::{AcquireRequest, Acquired, ClientPresence, Coordinator};
use redlock_locks::lock::Ttl;
use redlock_locks::protocol::Reply;
use support::Random;
use tokio::time::sleep;

use super::canaries::Canary;
use super::checker::Claim;
use super::entropy::Command;
use super::network::State;
use super::node::resource_of;
use super::plan::{ORDINARY, Pace, Plan};
use super::primary::Micros;
use super::test_bed::TestBed;
use super::{FAULT_PHASE, SETTLING, begin, every_lock_is_free_in_the_end, from_environment, on_a_paused_clock};

const TTL_MS: u64 = 300;

/// Three Lua scripts that acquire a lock: a plain `SET NX`, one that also overwrites a lock with the same value, and
/// one that reads first and extends a lock with the same value.
const TAKE: [&str; 3] = [
    "return redis.call('set', KEYS[1], ARGV[1], 'nx', 'px', ARGV[2]) and 1 or 0",
    "return (redis.call('get', KEYS[1]) or ARGV[1]) == ARGV[1] and redis.call('psetex', KEYS[1], ARGV[2], ARGV[1]) and 1 or 0",
    "if redis.call('get', KEYS[1]) == ARGV[1] then return 2 * redis.call('pexpire', KEYS[1], ARGV[2]) end \
     return redis.call('set', KEYS[1], ARGV[1], 'nx', 'px', ARGV[2]) and 1 or 0",
];
const EXTEND: &str = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('pexpire', KEYS[1], ARGV[2]) or 0";
pub(super) const RELEASE: &str = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1]) or 0";
const HOLDS: &str = "return redis.call('get', KEYS[1]) == ARGV[1] and 1 or 0";

#[derive(Default)]
struct Referee {
    /// The number of the simulated client that was last granted the lock, and the time until which it relies on the
    /// lock.
    holder: Mutex<(u64, Micros)>,
    commands: AtomicU64,
    /// Number of times that a client released its adopted lock while concurrently sending an extension of the same
    /// lock.
    released: AtomicU64,
}

struct Worker {
    number: u64,
    seed: u64,
    around: Arc<TestBed>,
    referee: Arc<Referee>,
}

impl Worker {
    async fn live(self) {
        let (world, mut random) = (&self.around.world, Random::stream(self.seed, 900 + self.number));
        while world.now() < FAULT_PHASE && !world.is_over() {
            if self.number == 0 {
                self.hold_by_rlock().await;
            } else if self.ask(self.script(random.pick(&TAKE))).await == Some(true) {
                self.hold(&mut random).await;
            }
            sleep(Duration::from_millis(random.between(1, 20))).await;
        }
    }

    async fn hold(&self, random: &mut Random) {
        let until = self.record_grant(TTL_MS);
        // Some workers keep working until the lock has expired.
        sleep(Duration::from_millis(if random.percent(10) { TTL_MS + random.between(30, 80) } else { 5 })).await;
        match self.ask(self.script(EXTEND)).await {
            Some(true) => drop(self.record_grant(TTL_MS)),
            Some(false) if self.around.world.now() < until => {
                self.violate(Claim::ValidityStands, "lost the lock within its validity");
            }
            _ => {}
        }
        self.record_release();
        let (pause, by_watch) = (Duration::from_millis(random.between(0, 6)), random.percent(30));
        let release = async {
            sleep(pause).await;
            if by_watch { self.release_by_watch().await } else { self.ask(self.script(RELEASE)).await }
        };
        if let (Some(_), _) = tokio::join!(biased; release, self.ask(self.script(EXTEND))) {
            self.referee.released.fetch_add(1, Ordering::Relaxed);
            if self.ask(self.script(HOLDS)).await == Some(true) {
                self.violate(Claim::ReleasedIsGone, "still holds the lock after releasing it");
            }
        }
    }

    async fn release_by_watch(&self) -> Option<bool> {
        let mut check_holder = self.script(HOLDS);
        let mut transaction = LockCode::guarded(resource_of(0), Arc::clone(check_holder.watch.get_or_insert_default()));
        transaction.append(self.script("return redis.call('del', KEYS[1])"));
        if self.ask(check_holder).await? { self.ask(transaction).await } else { Some(false) }
    }

    async fn hold_by_rlock(&self) -> Option<()> {
        let (proxy, caller, command) = self.command();
        let request = AcquireRequest::plain(resource_of(0), Ttl::from_millis(TTL_MS)?);
        let Acquired::Granted(grant) = command.run(Arc::clone(&proxy).acquire(request, caller)).await else {
            return None;
        };
        self.record_grant(grant.validity(self.around.world.clock().now())?.as_millis());
        let token = grant.token().clone();
        grant.hand_over();
        sleep(Duration::from_millis(30)).await;
        self.record_release();
        proxy.release(resource_of(0), token).await;
        Some(())
    }

    fn script(&self, text: &str) -> LockCode {
        let words = ["EVAL", text, "1", "lock-0", &self.number.to_string(), &TTL_MS.to_string()]
            .map(|word| Bytes::from(word.to_owned()));
        let adopt = Adopt::new(vec!["lock-*".to_owned()], HashMap::new()).expect("a pattern");
        adopt.read(&words, 64, &ScriptTexts::default()).expect("lock code")
    }

    fn command(&self) -> (Arc<Coordinator>, Arc<ClientPresence>, Command) {
        let (number, caller) = (self.referee.commands.fetch_add(1, Ordering::Relaxed), Arc::default());
        let proxy = self.around.proxies.get(Random::stream(self.seed, number).below(self.around.proxies.count()));
        let (drawn, tokens, world) = (AtomicU64::new(0), AtomicU64::new(0), Arc::clone(&self.around.world));
        (proxy, Arc::clone(&caller), Command { number, attempt: 0, drawn, tokens, caller, world, key: 0 })
    }

    /// Runs an application's lock script or transaction through a proxy. Returns whether the reply is anything but 0,
    /// or `None` on an error.
    async fn ask(&self, code: LockCode) -> Option<bool> {
        let (proxy, caller, command) = self.command();
        let served = command.run(proxy.serve(&code, Ttl::from_millis(1_000)?, &caller)).await.ok()?;
        if let Some(lock) = served.lock {
            lock.into_grant().hand_over();
        }
        Some(served.evaluated.replies != [Reply::Integer(0)])
    }

    /// Records that this worker has just been granted the lock for `millis`, and returns when the grant ends. Reports a
    /// violation if another worker still holds the lock.
    fn record_grant(&self, millis: u64) -> Micros {
        let now = self.around.world.now();
        let (other, until) = std::mem::replace(
            &mut *self.referee.holder.lock().expect("the mutex is not poisoned"),
            (self.number, now + millis * 1_000),
        );
        if other != self.number && now < until {
            self.violate(Claim::Exclusion, &format!("holds the lock concurrently with worker {other}"));
        }
        now + millis * 1_000
    }

    fn record_release(&self) {
        let mut holder = self.referee.holder.lock().expect("the mutex is not poisoned");
        if holder.0 == self.number {
            holder.1 = 0;
        }
    }

    fn violate(&self, claim: Claim, what: &str) {
        self.around.world.with(|state| {
            state.checker.violate(claim, 0, format!("at {} µs worker {} {what}", state.now, self.number));
        });
    }
}

/// Simulates scripts on adopted locks with this seed. Returns the number of releases, or the violated guarantee with a
/// description.
async fn world(seed: u64, canary: Option<Canary>) -> Result<u64, (Claim, String)> {
    let pace = Pace { late_messages: 10 * (seed % 2), ..ORDINARY };
    let plan =
        Plan { keys: 1, permit_clients: 0, memory_loss: None, pace, repairs_adopted: true, ..Plan::new(seed, canary) };
    let (mut random, referee) = (Random::stream(seed, 3), Arc::<Referee>::default());
    let (around, _driver) = begin(&plan, &mut random, &Arc::default());
    let worker = |number| Worker { number, seed, around: Arc::clone(&around), referee: Arc::clone(&referee) }.live();
    let workers: tokio::task::JoinSet<()> = (0..4).map(worker).collect();
    while around.world.now() < FAULT_PHASE && !around.world.is_over() {
        sleep(Duration::from_micros(random.between(1_000, 2 * plan.fault_every))).await;
        around.world.with(State::inject_fault);
    }
    if !around.world.is_over() {
        around.world.with(State::heal);
        workers.join_all().await;
        sleep(Duration::from_micros(SETTLING)).await;
        every_lock_is_free_in_the_end(&plan, &around).await;
    }
    around.world.with(|state| match state.checker.violation.take() {
        Some(broken) => {
            Err((broken.claim, format!("{}\n{}\n{plan:?}", broken.what, state.checker.history.of_key(0, 120))))
        }
        None => Ok(referee.released.load(Ordering::Relaxed)),
    })
}

#[test]
fn lock_code_holds_no_lock_twice_and_none_stays() {
    let (first, seeds) =
        (from_environment("REDLOCK_SEED").unwrap_or(0), from_environment("REDLOCK_SEEDS").unwrap_or(100));
    let run = |seed| on_a_paused_clock(world(seed, None)).unwrap_or_else(|(claim, what)| panic!("{claim:?}: {what}"));
    // In world 260 an extension overtakes a release, whose proxy is cut off before it can read the lock again.
    let released: u64 = (first..first + seeds).chain([260]).map(run).sum();
    println!("{seeds} seeds: {released} releases beside an extension");
    assert!(released > 3 * seeds, "a world in which little happens proves little");
}

#[test]
fn a_commit_without_comparing_lets_two_hold_one_lock() {
    let breaks = |seed| {
        matches!(on_a_paused_clock(world(seed, Some(Canary::CommitWithoutComparing))), Err((Claim::Exclusion, _)))
    };
    println!("caught at seed {}", (0..2_000).find(|seed| breaks(*seed)).expect("a world in which it is caught"));
}
