//! Clients of a lock with permits (a semaphore). The checker treats each permit as a separate lock: if each is held
//! exclusively, there are never more holders than permits.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use redlock_locks::coordinator::{AcquireRequest, Acquired, ClientPresence};
use redlock_locks::lock::{LockKind, Permits, Ttl};
use support::Random;

use super::checker::Claim;
use super::client::{Client, Held, Ownership};
use super::entropy::Command;
use super::node::{key_of, resource_of};
use super::order::{Asked, OrderCheck};
use super::plan::Plan;
use super::primary::Micros;
use super::test_bed::{Guard, TestBed};

/// The index of the semaphore (the lock with `PERMITS`) among the simulation's keys. The ordinary locks have the
/// indexes before it, and its permits those directly after it.
pub(super) const LOCK: usize = 3;
/// The first client number given to the clients that acquire semaphore permits.
pub(super) const FIRST_CLIENT: usize = 700;
/// Number of permits of the simulated semaphore.
pub(super) const COUNT: usize = 2;

/// Maximum number of attempts to acquire all permits after faults have healed.
const TRIES: usize = 20;

/// Returns the clients that acquire semaphore permits during one period of fault injection.
pub(super) fn clients(plan: &Plan, around: &Arc<TestBed>, phase: usize) -> impl Iterator<Item = Client> {
    (0..plan.permit_clients).map(move |number| {
        let number = FIRST_CLIENT + 100 * phase + number;
        Client::new(number, Ownership::Anonymous, Random::stream(plan.seed, number as u64), Arc::clone(around))
    })
}

impl Client {
    /// Acquires and releases permits until `end`.
    pub(super) async fn live_on_permits(mut self, end: Micros) {
        while self.now() < end && !self.around.world.is_over() {
            let proxy = self.random.below(self.around.proxies.count());
            let wait_ms = self.random.pick(&[0, 0, 200, 1_500]);
            // Some clients disconnect while their request is in flight.
            let patience = if self.random.percent(20) { self.random.between(500, 60_000) } else { Micros::MAX };
            let (ttl_ms, late) = (self.ttl(), self.reply_delay());
            let taking = self.take_permit(proxy, wait_ms, ttl_ms, late);
            if let Ok(Some(held)) = tokio::time::timeout(Duration::from_micros(patience), taking).await {
                self.hold(held, end).await;
            }
            self.sleep_between(0, self.around.pace.retry_us, end).await;
        }
    }

    /// Requests one semaphore permit, and returns it if granted. `late` is the delay between the grant and its reply.
    async fn take_permit(&mut self, proxy: usize, wait_ms: u64, ttl_ms: u64, late: Duration) -> Option<Held> {
        self.commands += 1;
        let (world, client) = (Arc::clone(&self.around.world), self.number);
        let ttl = Ttl::from_millis(ttl_ms).expect("a ttl in range");
        let caller = Arc::new(ClientPresence::default());
        let command = Command {
            number: (client as u64) << 32 | self.commands,
            attempt: 0,
            drawn: AtomicU64::new(0),
            tokens: AtomicU64::new(0),
            caller: Arc::clone(&caller),
            world: Arc::clone(&world),
            key: LOCK,
        };
        let (permits, wait) =
            (Permits::new(COUNT.try_into().expect("the count is small")), Duration::from_millis(wait_ms));
        let request = AcquireRequest {
            kind: LockKind::Semaphore(permits.expect("a valid count")),
            wait,
            ..AcquireRequest::plain(resource_of(LOCK), ttl)
        };
        let _guard = Guard::new(&world);
        let asked = Asked::new(&world, proxy, LOCK, wait_ms * 1_000, request.kind, Ownership::Anonymous);
        let acquired = command.run(self.around.proxies.get(proxy).acquire(request, caller)).await;
        asked.answered(match acquired {
            Acquired::Granted(_) => OrderCheck::Required,
            _ => OrderCheck::Exempt,
        });
        let Acquired::Granted(grant) = acquired else { return None };
        tokio::time::sleep(late).await;
        let validity = grant.validity(world.clock().now())?;
        let (key, token) = (key_of(grant.resource()), grant.token().clone());
        grant.hand_over();
        let index = world.with(|state| {
            // The permit's key is known only after the grant.
            let id = state.checker.acquire_asked(state.now, key, client, Ownership::Anonymous, proxy);
            state.checker.acquired(state.now, id, &token, validity);
            state.checker.history.length()
        });
        Some(Held { key, token, proxy, index, validity_ms: validity.as_millis() })
    }
}

/// Checks that no semaphore permit has leaked: a client must get exactly `COUNT` permits through each proxy. Call it
/// one TTL after the other clients of the semaphore have stopped.
pub(super) async fn are_free(plan: &Plan, around: &Arc<TestBed>) {
    if plan.permit_clients == 0 {
        return;
    }
    let mut client = Client::new(3_000, Ownership::Anonymous, Random::stream(plan.seed, 3_000), Arc::clone(around));
    for proxy in 0..plan.proxies {
        let mut given = 0;
        for _ in 0..TRIES {
            let mut held = Vec::new();
            while let Some(permit) = client.take_permit(proxy, 0, plan.pace.longest_ttl_ms(), Duration::ZERO).await {
                held.push(permit);
            }
            given = held.len();
            for permit in held {
                client.release(&permit, proxy).await;
            }
            if given >= COUNT {
                break;
            }
            // A release is answered as soon as the lock is no longer valid, so the slowest primaries may still have the
            // record.
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        if given != COUNT && !around.world.is_over() {
            let what = format!("without faults, proxy {proxy} grants {given} of {COUNT} permits");
            around.world.with(|state| state.checker.violate(Claim::Progress, LOCK, what));
        }
    }
}
