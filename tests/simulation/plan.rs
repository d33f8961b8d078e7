//! The parameters of a simulated world, all derived from the seed and the optional canary.

use std::time::Duration;

use redlock_locks::coordinator::{QueueLimits, Rules, SessionRules};
use redlock_locks::limits::MAX_TTL_MS_DEFAULT;
use redlock_locks::lock::{Drift, Quorum, Ttl};
use redlock_locks::primary::ServerKind;
use redlock_locks::primary::members::Persistence;
use support::Random;

use super::canaries::Canary;
use super::client::LONGEST_TTL_MS;
use super::memory_loss::MemoryLoss;
use super::primary::{Micros, Primary};
use super::{permits, quarantine};

/// The default clock drift allowance, in parts per million of the TTL.
const DRIFT_PPM: u32 = 10_000;

const SERVERS: [ServerKind; 4] = [ServerKind::Redis6, ServerKind::Redis7, ServerKind::Valkey9, ServerKind::Dragonfly];

/// Parameters of client behaviour and network timing.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pace {
    /// Percentage of clients that send RLOCK with an `OWNER` name.
    pub(super) owners: u64,
    /// Percentage of acquisitions that request a shared lock.
    pub(super) shared: u64,
    /// Percentage of exclusive acquisitions that request a fencing number.
    pub(super) fenced: u64,
    /// Percentage of granted locks that their client holds for a long time, possibly beyond the lock's validity. The
    /// others are held for at most `hold_us`.
    pub(super) long_holds: u64,
    pub(super) hold_us: Micros,
    /// Percentage of refused clients that retry just as the lock expires. The others retry within `retry_us`.
    pub(super) retries_at_expiry: u64,
    pub(super) retry_us: Micros,
    pub(super) ttls_ms: [u64; 4],
    pub(super) node_timeout_ms: u64,
    /// Percentage of messages that get a small extra delay, even without faults.
    pub(super) late_messages: u64,
}

pub(super) const ORDINARY: Pace = Pace {
    owners: 70,
    shared: 0,
    fenced: 50,
    long_holds: 40,
    hold_us: 40_000,
    retries_at_expiry: 50,
    retry_us: 60_000,
    ttls_ms: [300, 300, 1_000, LONGEST_TTL_MS],
    node_timeout_ms: 40,
    late_messages: 0,
};

impl Pace {
    /// Returns the maximum TTL that clients request.
    pub(super) fn longest_ttl_ms(&self) -> u64 {
        self.ttls_ms.into_iter().max().expect("there are some")
    }
}

/// A workload of many briefly held locks with fencing numbers, so that one client can acquire and release a lock while
/// another's commands are in flight.
const HASTY: Pace = Pace {
    owners: 20,
    shared: 0,
    fenced: 100,
    long_holds: 3,
    hold_us: 100,
    retries_at_expiry: 0,
    retry_us: 1_000,
    ttls_ms: [LONGEST_TTL_MS; 4],
    node_timeout_ms: 110,
    late_messages: 10,
};

/// A workload in which every client names an `OWNER` and network delays sometimes exceed a client's timeout, so clients
/// retry and take over their own locks through two proxies concurrently.
const IMPATIENT: Pace = Pace { owners: 100, node_timeout_ms: 110, late_messages: 10, ..ORDINARY };

/// A workload with short TTLs only, so that the locks lost by a primary expire within one period of fault injection.
const FOR_MEMORY_LOSS: Pace = Pace { ttls_ms: [300, 500, 1_000, 1_000], ..ORDINARY };

/// A special workload or fault profile that makes rare interleavings more likely.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scenario {
    Haste,
    Impatience,
    MemoryLoss(MemoryLoss),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Plan {
    pub(super) seed: u64,
    pub(super) canary: Option<Canary>,
    pub(super) total: usize,
    pub(super) quorum: Quorum,
    pub(super) proxies: usize,
    pub(super) keys: usize,
    /// Number of further locks, whose indexes follow those of the permits.
    pub(super) more_keys: usize,
    pub(super) clients: usize,
    /// Number of clients that use session locks.
    pub(super) sessions: usize,
    /// Number of clients that acquire permits.
    pub(super) permit_clients: usize,
    /// Percentage of lock commands for which the simulated client has a short timeout, after which it may retry through
    /// another proxy.
    pub(super) impatience: u64,
    pub(super) pace: Pace,
    /// Maximum error of a proxy's reading of a primary's clock.
    pub(super) clock_error: Micros,
    /// The mean time between two faults.
    pub(super) fault_every: Micros,
    /// Number of additional clients that wait in the queue for their locks.
    pub(super) waiters: usize,
    /// Percentage of pub/sub release notices that are lost.
    pub(super) notice_loss: u64,
    /// If set, primaries can lose data and proxies check for it. The value selects whether clocks also jump or proxies
    /// also crash.
    pub(super) memory_loss: Option<MemoryLoss>,
    /// The interval at which a proxy probes an idle link for data loss.
    pub(super) probe_interval: Micros,
    /// A proxy drops its connection to a primary when an expected reply takes this long.
    pub(super) silence_timeout: Micros,
    /// The proxy setting `session.release_on_close`: whether closing a connection releases its session locks.
    pub(super) release_on_close: bool,
    /// The server product that the primaries imitate, which decides the commands that the proxies send.
    pub(super) servers: ServerKind,
    /// How long a server takes to run one command. Zero is unlimited throughput.
    pub(super) service_time: Micros,
    /// Percentage of acquire requests to individual primaries that are dropped before they are sent.
    pub(super) lost_acquires: u8,
    /// Whether adopted locks are repaired. That changes their records, which the clients of `values` use as tokens.
    pub(super) repairs_adopted: bool,
    /// How the servers keep their data, if the proxies have `trust_disk`.
    pub(super) disk: Option<Persistence>,
    /// Whether every forward step of a clock is too large to be tolerated.
    pub(super) has_large_steps: bool,
    /// The largest random addition to a message's delay, in percent of its link's distance.
    pub(super) jitter: u8,
    /// By how many positions each proxy's list of primaries is rotated against that of the previous proxy.
    pub(super) rotation: u8,
}

impl Plan {
    pub(super) fn new(seed: u64, canary: Option<Canary>) -> Self {
        let mut random = Random::stream(seed, 2);
        let total = random.pick(&[3, 3, 4, 5, 5]);
        let needed = total / 2 + 1 + usize::from(random.percent(10));
        let sound = Quorum::new(needed, total).expect("a majority, and never more than all");
        let half = Quorum::unsound(
            u8::try_from(total / 2).expect("the value is small"),
            u8::try_from(total).expect("the value is small"),
        );
        let mut plan = Self {
            seed,
            canary,
            total,
            quorum: if canary == Some(Canary::QuorumOfHalf) { half } else { sound },
            proxies: random.pick(&[2, 2, 3]),
            keys: random.pick(&[1, 2, 2]),
            more_keys: 0,
            clients: random.pick(&[3, 4, 5]),
            sessions: Random::stream(seed, 5).pick(&[0, 1, 2]),
            permit_clients: if canary.is_none() { Random::stream(seed, 8).pick(&[0, 0, 4]) } else { 0 },
            impatience: random.pick(&[20, 50, 80]),
            clock_error: random.pick(&[1_000, 20_000, 1_000_000]),
            fault_every: random.pick(&[30_000, 100_000, 300_000]),
            waiters: random.pick(&[0, 0, 3, 8]),
            notice_loss: random.pick(&[0, 0, 20, 100]),
            pace: ORDINARY,
            memory_loss: None,
            probe_interval: 100_000,
            silence_timeout: 120_000,
            release_on_close: canary == Some(Canary::ReleasedAtTheEndOfTheStream),
            servers: Random::stream(seed, 10).pick(&SERVERS),
            service_time: 0,
            lost_acquires: 0,
            repairs_adopted: false,
            disk: None,
            has_large_steps: false,
            jitter: 100,
            rotation: 0,
        };
        match (canary.and_then(Canary::best_caught_in), random.between(0, 99)) {
            (Some(Scenario::Haste), _) | (None, 0..=9) => plan = Self { pace: HASTY, keys: 1, clients: 2, ..plan },
            (Some(Scenario::Impatience), _) | (None, 10..=14) => {
                plan = Self { pace: IMPATIENT, keys: 1, clients: 2, impatience: 80, waiters: 0, sessions: 0, ..plan };
            }
            _ => {}
        }
        let mut random = Random::stream(seed, 6);
        let memory_loss = match canary.map(Canary::best_caught_in) {
            Some(Some(Scenario::MemoryLoss(memory_loss))) => Some(memory_loss),
            None if random.percent(30) => Some(random.pick(&[MemoryLoss::Steps, MemoryLoss::Crashes])),
            _ => None,
        };
        if memory_loss.is_some() {
            let probe_interval = random.pick(&[100_000, 100_000, 400_000]);
            plan = Self { probe_interval, ..plan.with_memory_loss(memory_loss) };
        }
        if canary.is_none_or(|canary| canary == Canary::SharedEndOfTheLast) {
            plan.pace.shared = Random::stream(seed, 7).pick(&[0, 0, 0, 60]);
        }
        plan
    }

    /// Returns these simulation parameters with `memory_loss` as the data loss mode (`None` for no loss), with short
    /// TTLs, and with faults at least 100 ms apart on average.
    pub(super) fn with_memory_loss(self, memory_loss: Option<MemoryLoss>) -> Self {
        Self { pace: FOR_MEMORY_LOSS, memory_loss, fault_every: self.fault_every.max(100_000), ..self }
    }

    /// Returns the indexes of the primaries, in the order of the proxy's configuration.
    pub(super) fn configured(&self, proxy: usize) -> Vec<usize> {
        (0..self.total).map(|position| (position + proxy * usize::from(self.rotation)) % self.total).collect()
    }

    pub(super) fn drift(&self) -> Drift {
        match self.canary {
            Some(Canary::NoDrift) => Drift::unsound_none(),
            _ => Drift::from_parts_per_million(DRIFT_PPM),
        }
    }

    /// Creates the simulated primaries. Their clocks drift by no more than the proxies allow for; with some seeds all
    /// of them run fast.
    pub(super) fn primaries(&self, random: &mut Random) -> Vec<Primary> {
        let slowest = random.pick(&[0, DRIFT_PPM, 2 * DRIFT_PPM]);
        let primaries = (0..self.total).map(|number| {
            let rate = i64::from(DRIFT_PPM)
                - i64::try_from(random.between(0, u64::from(slowest))).expect("the value is small");
            let offset = random.between(0, 1_000_000);
            let mut primary = Primary::new(number, self.all_keys(), offset, rate, self.canary);
            if self.memory_loss.is_some() {
                quarantine::mark_as_sound(self, number, &mut primary);
            }
            primary
        });
        primaries.collect()
    }

    /// Returns the total number of keys: the contended locks, a spare one that is free when faults stop, the semaphore,
    /// one key per permit, and any further locks.
    pub(super) fn all_keys(&self) -> usize {
        debug_assert!(self.keys < permits::LOCK);
        permits::LOCK + 1 + permits::COUNT + self.more_keys
    }

    pub(super) fn rules(&self, proxy: usize) -> Rules {
        Rules {
            quorum: self.quorum,
            drift: self.drift(),
            // Far longer than a run, so a withdrawal stays pending to the end, however late its SET ran.
            max_ttl: Ttl::from_millis(MAX_TTL_MS_DEFAULT).expect("in range"),
            attempts: 3,
            retry_delay: Duration::from_millis(25),
            node_timeout: Duration::from_millis(self.pace.node_timeout_ms),
            queues: QueueLimits { waiters: 100, waiters_per_key: 50 },
            sender: proxy as u64,
            sessions: SessionRules {
                max_lifetime: None,
                client_silence: None,
                release_on_close: self.release_on_close,
                max: 1_000,
                max_per_connection: 100,
            },
            fence_retention: Duration::from_secs(604_800),
        }
    }
}
