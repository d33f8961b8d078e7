//! Runs a holder against generated durations, latencies and outages. The oracle uses only the schedule of outages and
//! the replies, and none of the holder's state. Times are microseconds.

use std::ops::Range;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

/// What a proxy does with a request that is sent during an outage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outage {
    Refuses,
    Drops,
    /// Serves it when the outage ends.
    Stalls,
    /// Confirms its receipt, and serves it when the outage ends, as if the primaries were slow.
    Waits,
}

#[derive(Debug, Clone)]
struct Proxy {
    /// One way.
    latency: u64,
    outages: Vec<(Range<u64>, Outage)>,
}

#[derive(Debug, Clone)]
struct Scenario {
    ttl: u64,
    grace: u64,
    wait: u64,
    job: u64,
    proxies: Vec<Proxy>,
    seed: u64,
}

/// Generates scenarios whose one-way latency is at most `max_latency` thousandths of the ttl.
fn scenarios(max_latency: u64, max_outages: usize) -> impl Strategy<Value = Scenario> {
    prop_oneof![Just(30_000_u64), 1_000..5_000_u64, 5_000..180_000_u64].prop_flat_map(move |ttl_ms| {
        let ttl = ttl_ms * 1_000;
        let kind = prop_oneof![Just(Outage::Refuses), Just(Outage::Drops), Just(Outage::Stalls), Just(Outage::Waits)];
        let outage = (0..4 * ttl, 0..ttl, kind).prop_map(|(start, length, kind)| (start..start + length, kind));
        let proxy = (prop_oneof![1..1_000_u64, 1..ttl_ms * max_latency], vec(outage, 0..=max_outages))
            .prop_map(|(latency, outages)| Proxy { latency, outages });
        let grace = prop_oneof![Just(0), Just(ttl / 3), Just(ttl / 2), 0..ttl / 2];
        (grace, 0..3 * ttl / 2, 0..3 * ttl, vec(proxy, 1..4), any::<u64>())
            .prop_map(move |(grace, wait, job, proxies, seed)| Scenario { ttl, grace, wait, job, proxies, seed })
    })
}

impl Scenario {
    fn times(&self) -> JobTimes {
        JobTimes { ttl: Duration::from_micros(self.ttl), grace: Duration::from_micros(self.grace), limit: None }
    }

    /// Returns whether some proxy was up for one retry delay, in the second half of the time from `confirmed_at` to
    /// `deadline`, and early enough for its reply to arrive.
    fn had_a_chance(&self, confirmed_at: u64, deadline: u64) -> bool {
        let due = confirmed_at.midpoint(deadline);
        self.proxies.iter().any(|proxy| {
            let starts = proxy.outages.iter().map(|(outage, _)| outage.end).filter(|end| *end > due).chain([due]);
            starts.map(|start| start..start + self.ttl.min(60_000_000) / 24).any(|up| {
                up.end + 2 * proxy.latency < deadline
                    && proxy.outages.iter().all(|(outage, _)| outage.end <= up.start || up.end < outage.start)
            })
        })
    }
}

#[derive(Debug, Clone, Copy)]
enum Message {
    Request,
    Receipt,
    Extended { validity: u64 },
    Gone,
    Error,
}

#[derive(Debug, Clone, Copy)]
struct InFlight {
    arrives_at: u64,
    sent_at: u64,
    proxy: usize,
    message: Message,
}

struct World<'a> {
    scenario: &'a Scenario,
    holding: Holding,
    now: u64,
    in_flight: Vec<InFlight>,
    /// When the lock really expires.
    expires_at: u64,
    /// When the last confirmed request was sent, when its reply arrived, and the end of the validity.
    confirmed_at: u64,
    replied_at: u64,
    until: u64,
    /// When the job ends by itself, if it is running. It ignores SIGTERM.
    job_end: Option<u64>,
    has_ended: bool,
    terminated_at: Option<u64>,
    has_failed: bool,
}

fn validity_of(ttl: u64) -> u64 {
    ttl - ttl / 100 - 2_000
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).expect("minutes at most")
}

impl<'a> World<'a> {
    /// Plays the scenario. Returns whether the job was completed.
    fn play(scenario: &'a Scenario) -> bool {
        let granted_at = scenario.wait + scenario.proxies[0].latency;
        let now = granted_at + scenario.proxies[0].latency;
        let until = validity_of(scenario.ttl);
        let proxies = Rotation::new(scenario.proxies.len()).expect("not empty");
        let validity = Duration::from_micros(until);
        let mut world = Self {
            scenario,
            holding: Holding::new(scenario.times(), proxies, at(0), validity, Moment::from_micros(now)),
            now,
            in_flight: Vec::new(),
            expires_at: granted_at + until,
            confirmed_at: 0,
            replied_at: now,
            until,
            job_end: None,
            has_ended: false,
            terminated_at: None,
            has_failed: false,
        };
        while !world.has_failed && !world.has_ended {
            world.step();
        }
        !world.has_failed && world.terminated_at.is_none()
    }

    fn step(&mut self) {
        let now = Moment::from_micros(self.now);
        let random = (self.scenario.seed ^ self.now).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        match self.holding.poll(now, random) {
            HoldingStep::Renew { proxy } => self.send(proxy),
            HoldingStep::Warn => {}
            HoldingStep::Sleep(at) => self.advance(at.as_micros()),
            HoldingStep::Job(JobStep::Ready) => {
                assert!(self.holding.start_job(now));
                self.job_end = Some(self.now + self.scenario.job);
            }
            HoldingStep::Job(JobStep::GiveUp) => self.has_failed = true,
            HoldingStep::Job(JobStep::Terminate(_)) => {
                let deadline = self.until - self.scenario.grace - micros(self.scenario.times().margin());
                assert_eq!(self.now, deadline, "SIGTERM is sent at the last moment");
                self.assert_no_chance(deadline);
                self.terminated_at = Some(self.now);
            }
            HoldingStep::Job(JobStep::Kill) => {
                assert_eq!(self.terminated_at, Some(self.now - self.scenario.grace), "the job gets its whole grace");
                self.has_failed = true;
            }
        }
    }

    fn assert_no_chance(&self, deadline: u64) {
        // A reply that took more than half of the time leaves only the rest.
        let from = self.confirmed_at.max((2 * self.replied_at).saturating_sub(deadline));
        assert!(!self.scenario.had_a_chance(from, deadline), "a renewal could have succeeded before {deadline}");
    }

    fn send(&mut self, proxy: usize) {
        let Proxy { latency, outages } = &self.scenario.proxies[proxy];
        let outage = outages.iter().find(|(outage, _)| outage.contains(&self.now));
        if matches!(outage, None | Some((_, Outage::Waits))) {
            let arrives_at = self.now + 2 * latency;
            self.in_flight.push(InFlight { arrives_at, sent_at: self.now, proxy, message: Message::Receipt });
        }
        let (arrives_at, message) = match outage {
            None => (self.now + latency, Message::Request),
            Some((outage, Outage::Stalls | Outage::Waits)) => (outage.end + latency, Message::Request),
            Some((_, Outage::Refuses)) => (self.now + 2 * latency, Message::Error),
            Some((_, Outage::Drops)) => return,
        };
        self.in_flight.push(InFlight { arrives_at, sent_at: self.now, proxy, message });
    }

    /// Advances the time to the next event, which is at `timer` at the latest.
    fn advance(&mut self, timer: u64) {
        assert!(timer > self.now);
        let arrivals = self.in_flight.iter().map(|message| message.arrives_at);
        self.now = arrivals.chain(self.job_end).fold(timer, u64::min);
        if self.job_end.is_some() {
            assert!(self.now < self.until && self.now < self.expires_at, "the job outlives its lock");
        }
        if let Some(now) = self.job_end.take_if(|end| *end == self.now) {
            self.has_ended = true;
            let cause = self.holding.end_job(Moment::from_micros(now));
            assert_eq!(cause.is_some(), self.terminated_at.is_some());
        }
        while let Some(index) = self.in_flight.iter().position(|message| message.arrives_at == self.now) {
            let message = self.in_flight.remove(index);
            self.deliver(message);
        }
    }

    fn deliver(&mut self, arrived: InFlight) {
        let InFlight { sent_at, proxy, message, .. } = arrived;
        let arrives_at = self.now + self.scenario.proxies[proxy].latency;
        match message {
            Message::Request if self.expires_at <= self.now => {
                self.in_flight.push(InFlight { arrives_at, message: Message::Gone, ..arrived });
            }
            Message::Request => {
                let validity = validity_of(self.scenario.ttl);
                self.expires_at = self.expires_at.max(self.now + validity);
                self.in_flight.push(InFlight { arrives_at, message: Message::Extended { validity }, ..arrived });
            }
            Message::Extended { validity } => {
                self.confirmed_at = sent_at;
                self.replied_at = self.now;
                self.until = self.until.max(sent_at + validity);
                self.in_flight.clear();
                self.holding.handle_renewed(proxy, Moment::from_micros(sent_at), Duration::from_micros(validity));
            }
            Message::Gone => self.holding.handle_lost(Moment::from_micros(self.now)),
            Message::Receipt => self.holding.handle_receipt(proxy, Moment::from_micros(self.now)),
            Message::Error => self.holding.handle_failure(proxy, Moment::from_micros(self.now)),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20_000))]

    #[test]
    fn a_job_is_signalled_only_as_a_last_resort_but_in_time(scenario in scenarios(300, 8)) {
        World::play(&scenario);
    }

    #[test]
    fn without_outages_every_job_is_completed(scenario in scenarios(90, 0)) {
        prop_assert!(World::play(&scenario));
    }
}
