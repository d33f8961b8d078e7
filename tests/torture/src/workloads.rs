//! The clients' workloads. Each returns whether it acquired a lock.

use std::time::Duration;

use rand::RngExt;
use support::Value;

use crate::clients::{Client, LONG_KEYS, LONG_TTL};
use crate::line::{Line, words};
use crate::recorder::{AcquireError, AcquireOptions, Concurrency, Extension, Held, Recorder};
use crate::score::Mode;

/// Maximum WAIT timeout, in milliseconds.
const LONGEST_WAIT: u64 = 1_500;

impl Client {
    /// Sends RLOCK, optionally REXTEND, then RUNLOCK, possibly through another proxy. Sometimes the lock is left to
    /// expire instead. Returns whether the lock was acquired.
    pub(crate) async fn run_plain(&mut self) -> bool {
        let (proxy, ttl, keys) = (self.a_proxy(), self.a_ttl(), self.keys(1));
        let acquire_options = AcquireOptions { ttl, ..AcquireOptions::default() };
        let Ok(mut held) = self.recorder.take(&mut self.lines[proxy], &keys, &acquire_options).await else {
            return false;
        };
        self.hold(&mut held, proxy, ttl).await;
        if self.once_in(25) {
            // Let the lock expire. The holder relies on it until then.
            return true;
        }
        let releasing = if self.once_in(4) { self.a_proxy() } else { proxy };
        self.recorder.release(&mut self.lines[releasing], &held).await;
        true
    }

    /// Holds a lock with a long ttl without extending it, so that a primary that loses the record gets it back only by
    /// a refill. Returns whether the lock was acquired.
    pub(crate) async fn hold_for_long(&mut self) -> bool {
        let (proxy, keys) = (self.a_proxy(), [format!("torture:long:{}", self.random.random_range(0..LONG_KEYS))]);
        let concurrency =
            if self.recorder.mode == Mode::Shared { Concurrency::Readers } else { Concurrency::Exclusive };
        let acquire_options = AcquireOptions {
            ttl: LONG_TTL,
            fence: self.recorder.mode == Mode::Fence,
            concurrency,
            ..AcquireOptions::default()
        };
        let Ok(held) = self.recorder.take(&mut self.lines[proxy], &keys, &acquire_options).await else { return false };
        for _ in 0..LONG_TTL / 600 {
            if !self.pool.is_over() {
                self.pause(1_000).await;
            }
        }
        self.recorder.release(&mut self.lines[proxy], &held).await;
        true
    }

    /// Holds the lock for a while, and sometimes extends it.
    async fn hold(&mut self, held: &mut Held, proxy: usize, ttl: u64) {
        self.pause(30).await;
        while self.once_in(3) {
            let extending = if self.once_in(4) { self.a_proxy() } else { proxy };
            if self.recorder.extend(&mut self.lines[extending], held, ttl).await == Extension::Lost {
                return;
            }
            // Occasionally hold it for as long as a quarantine lasts.
            let most = if self.once_in(8) { ttl } else { 30 };
            self.pause(most).await;
        }
    }

    /// Repeats an acquisition with the same OWNER through different proxies, and does not always read the reply.
    /// Returns whether it held the lock at the end, before releasing it.
    pub(crate) async fn take_over(&mut self) -> bool {
        let (keys, ttl, name) = (self.keys(1), self.a_ttl(), self.recorder.name.clone());
        let fence = self.once_in(2);
        let acquire_options = AcquireOptions { ttl, owner: Some(&name), fence, ..AcquireOptions::default() };
        let mut last: Option<(usize, Held)> = None;
        // An earlier request with an unknown outcome means that the previous grant can no longer be relied on.
        let mut is_doubtful = false;
        let turns = self.random_turns();
        for _ in 0..turns {
            if let Some((_, held)) = &last {
                self.recorder.give_up(held);
            }
            if self.once_in(5) {
                // Disconnect without the reply, and retry through any proxy while the request is still in flight.
                let mut gone = self.new_line();
                is_doubtful |= gone.send(&[self.recorder.command(&keys, &acquire_options)]).await;
                self.recorder.note_unconfirmed(&keys, &acquire_options);
                self.pause(1).await;
            }
            let proxy = self.a_proxy();
            last = match (self.recorder.take(&mut self.lines[proxy], &keys, &acquire_options).await, last) {
                (Ok(held), last) => Some((proxy, held.replacing(last.map(|(_, held)| held)))),
                (Err(AcquireError::Refused | AcquireError::NoQuorum), Some((proxy, mut held))) if !is_doubtful => {
                    self.recorder.rely_again(&mut held);
                    Some((proxy, held))
                }
                (Err(missed), _) => {
                    is_doubtful |= missed == AcquireError::Disconnected;
                    None
                }
            };
            self.pause(20).await;
        }
        let Some((proxy, held)) = last else { return false };
        self.recorder.release(&mut self.lines[proxy], &held).await;
        true
    }

    fn random_turns(&mut self) -> usize {
        (1..4).find(|_| self.once_in(2)).unwrap_or(4)
    }

    /// Acquires a lock with WAIT, extends it and releases it, or sometimes disconnects while waiting. Returns whether
    /// the lock was acquired.
    pub(crate) async fn run_waiter(&mut self) -> bool {
        let (proxy, ttl, keys, name) = (self.a_proxy(), self.a_ttl(), self.keys(1), self.recorder.name.clone());
        let wait = 1 + self.a_ttl() * LONGEST_WAIT / crate::clients::LONGEST_TTL;
        let owner = self.once_in(4).then_some(name.as_str());
        let acquire_options = AcquireOptions { ttl, wait, owner, fence: self.once_in(3), ..AcquireOptions::default() };
        if self.once_in(10) {
            // Leave the queue by disconnecting.
            let mut gone = self.new_line();
            gone.send(&[self.recorder.command(&keys, &acquire_options)]).await;
            self.recorder.note_unconfirmed(&keys, &acquire_options);
            self.pause(100).await;
            return false;
        }
        let Ok(mut held) = self.recorder.take(&mut self.lines[proxy], &keys, &acquire_options).await else {
            return false;
        };
        // After waiting, a client counts its validity from an extension.
        self.recorder.extend(&mut self.lines[proxy], &mut held, ttl).await;
        self.pause(30).await;
        self.recorder.release(&mut self.lines[proxy], &held).await;
        true
    }

    /// Takes locks with FENCE as fast as possible: several locks in one pipeline, or one lock repeatedly through
    /// different proxies. Returns whether any lock was acquired.
    pub(crate) async fn take_numbers(&mut self) -> bool {
        let ttl = self.a_ttl();
        let acquire_options = AcquireOptions { ttl, fence: true, ..AcquireOptions::default() };
        let mut succeeded = false;
        if self.once_in(2) {
            let keys = self.keys(1);
            for _ in 0..4 {
                let proxy = self.a_proxy();
                if let Ok(held) = self.recorder.take(&mut self.lines[proxy], &keys, &acquire_options).await {
                    self.recorder.release(&mut self.lines[proxy], &held).await;
                    succeeded = true;
                }
            }
            return succeeded;
        }
        let (proxy, keys) = (self.a_proxy(), self.keys(3));
        let recorder = self.recorder.clone();
        let line = &mut self.lines[proxy];
        let commands: Vec<Vec<String>> =
            keys.iter().map(|key| recorder.command(std::slice::from_ref(key), &acquire_options)).collect();
        let sent = recorder.record.now();
        let is_sent = line.send(&commands).await;
        let mut held = Vec::new();
        for key in &keys {
            let reply = if is_sent { line.read(&recorder.record, Duration::ZERO).await } else { None };
            held.extend(recorder.note(proxy, std::slice::from_ref(key), &acquire_options, sent, reply.as_ref()));
        }
        self.pause(20).await;
        for held in &held {
            recorder.give_up(held);
        }
        let releases: Vec<Vec<String>> = held.iter().map(Recorder::runlock).collect();
        let line = &mut self.lines[proxy];
        let sent = recorder.record.now();
        if line.send(&releases).await {
            for held in &held {
                let reply = line.read(&recorder.record, Duration::ZERO).await;
                recorder.released(held, proxy, sent, reply);
            }
        }
        !held.is_empty()
    }

    /// Acquires up to four locks with RMLOCK, sometimes with WAIT, then releases them. Returns whether they were
    /// acquired.
    pub(crate) async fn take_several(&mut self) -> bool {
        let count = self.random_turns();
        let (proxy, ttl, keys) = (self.a_proxy(), self.a_ttl(), self.keys(count));
        let wait = if self.once_in(3) { LONGEST_WAIT / 2 } else { 0 };
        let acquire_options = AcquireOptions { ttl, wait, ..AcquireOptions::default() };
        let Ok(mut held) = self.recorder.take(&mut self.lines[proxy], &keys, &acquire_options).await else {
            return false;
        };
        self.hold(&mut held, proxy, ttl).await;
        self.recorder.release(&mut self.lines[proxy], &held).await;
        true
    }

    /// Acquires a shared lock, or occasionally an exclusive one, on a key that other clients lock exclusively. Returns
    /// whether the lock was acquired.
    pub(crate) async fn share(&mut self) -> bool {
        let (proxy, ttl, keys) = (self.a_proxy(), self.a_ttl(), self.keys(1));
        let wait = if self.once_in(2) { LONGEST_WAIT } else { 0 };
        let concurrency = if self.once_in(6) { Concurrency::Exclusive } else { Concurrency::Readers };
        let acquire_options = AcquireOptions { ttl, wait, concurrency, ..AcquireOptions::default() };
        let Ok(mut held) = self.recorder.take(&mut self.lines[proxy], &keys, &acquire_options).await else {
            return false;
        };
        self.hold(&mut held, proxy, ttl).await;
        if self.once_in(10) {
            return true;
        }
        let releasing = if self.once_in(4) { self.a_proxy() } else { proxy };
        self.recorder.release(&mut self.lines[releasing], &held).await;
        true
    }

    /// Acquires and releases a permit of a semaphore that has more clients than permits. Returns whether it got one.
    pub(crate) async fn take_a_permit(&mut self) -> bool {
        let (proxy, ttl) = (self.a_proxy(), self.a_ttl());
        let keys = [format!("torture:permits:{}", u8::from(self.once_in(2)))];
        let wait = if self.once_in(2) { LONGEST_WAIT } else { 0 };
        let acquire_options =
            AcquireOptions { ttl, wait, concurrency: Concurrency::Permits, ..AcquireOptions::default() };
        let Ok(mut held) = self.recorder.take(&mut self.lines[proxy], &keys, &acquire_options).await else {
            return false;
        };
        self.hold(&mut held, proxy, ttl).await;
        self.pause(200).await;
        let releasing = if self.once_in(4) { self.a_proxy() } else { proxy };
        self.recorder.release(&mut self.lines[releasing], &held).await;
        true
    }

    /// Holds a session lock, then ends it with RUNLOCK, QUIT, RESET or a disconnect. Returns whether the lock was
    /// acquired.
    pub(crate) async fn run_session(&mut self) -> bool {
        let (ttl, keys, name) = (self.a_ttl(), self.keys(1), self.recorder.name.clone());
        let mut line = self.new_line();
        let hello = if self.once_in(2) {
            line.ask(&self.recorder.record, words(&["HELLO", "3"]), Duration::ZERO).await
        } else {
            None
        };
        let notify = matches!(hello, Some(Value::Map(_)));
        let owner = self.once_in(2).then_some(name.as_str());
        let wait = if self.once_in(3) { LONGEST_WAIT / 2 } else { 0 };
        let acquire_options = AcquireOptions {
            ttl,
            wait,
            owner,
            fence: self.once_in(4),
            session: true,
            notify,
            ..AcquireOptions::default()
        };
        let Ok(mut held) = self.recorder.take(&mut line, &keys, &acquire_options).await else { return false };
        for _ in 0..self.random_turns() {
            self.pause(ttl).await;
            let extension = self.recorder.extend(&mut line, &mut held, ttl).await;
            let is_lost = extension == Extension::Lost || line.lost.contains(&held.token);
            if is_lost {
                self.stay_lost(&mut line, &mut held, extension, ttl).await;
                return true;
            }
        }
        self.end_session(line, held, &acquire_options).await;
        true
    }

    /// Checks that a session lock that the proxy has reported as lost cannot be extended on the same connection.
    /// `extension` is the result of the latest REXTEND.
    async fn stay_lost(&mut self, line: &mut Line, held: &mut Held, extension: Extension, ttl: u64) {
        self.recorder.give_up(held);
        let mut is_held_again = extension == Extension::Extended;
        self.pause(50).await;
        is_held_again |= self.recorder.extend(line, held, ttl).await == Extension::Extended;
        if is_held_again {
            self.recorder
                .record
                .report_violation_of(&format!("{:?} was lost and is held again", held.keys), &held.keys);
        }
    }

    async fn end_session(&mut self, mut line: Line, held: Held, acquire_options: &AcquireOptions<'_>) {
        match self.random_turns() {
            1 => {
                // However the connection ended, the holder is still alive and relies on its validity. If it has an
                // owner name, it reconnects immediately.
                if self.once_in(2) {
                    line.leave();
                } else {
                    line.reset();
                }
                if acquire_options.owner.is_some() {
                    self.recorder.give_up(&held);
                    let proxy = self.a_proxy();
                    let acquire_options = AcquireOptions { session: false, notify: false, ..*acquire_options };
                    if let Ok(held) = self.recorder.take(&mut self.lines[proxy], &held.keys, &acquire_options).await {
                        self.recorder.release(&mut self.lines[proxy], &held).await;
                    }
                }
            }
            2 | 3 => {
                self.recorder.give_up(&held);
                let last_command = if self.once_in(2) { "RESET" } else { "QUIT" };
                line.ask(&self.recorder.record, words(&[last_command]), Duration::ZERO).await;
            }
            _ => self.recorder.release(&mut line, &held).await,
        }
    }
}
