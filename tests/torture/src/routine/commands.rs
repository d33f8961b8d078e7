//! A client that sends the commands of each kind of lock itself, and so sees every reply.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use support::{Random, Value};
use tokio::time::{sleep, timeout};

use super::balancer::Balancer;
use super::claim::Claim;
use super::journal::{Call, Cause, Journal, Reply, Step};
use super::verdicts::MAX_DELAY;
use crate::line::Line;

/// After this time a client leaves an isolated proxy, as the packages do.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(2);
/// At any other proxy it waits longer, so that the report can show a late reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) struct Commands {
    pub(super) line: Line,
    /// Idle connections, by proxy.
    pool: BTreeMap<usize, Line>,
    addresses: Arc<[String]>,
    /// If set, this chooses the proxy of each connection.
    balancer: Option<Arc<Balancer>>,
    journal: Arc<Journal>,
}

impl Commands {
    pub(super) fn new(addresses: &Arc<[String]>, proxy: usize, journal: &Arc<Journal>) -> Self {
        let line = Line::new(proxy, &addresses[proxy]);
        Self {
            line,
            pool: BTreeMap::new(),
            addresses: Arc::clone(addresses),
            balancer: None,
            journal: Arc::clone(journal),
        }
    }

    pub(super) fn behind(mut self, balancer: Option<Arc<Balancer>>) -> Self {
        if let Some(balancer) = &balancer {
            self.line = Line::new(self.line.proxy, &balancer.address());
        }
        Self { balancer, ..self }
    }

    /// Moves to that proxy, unless it is failing.
    pub(super) fn prefer(&mut self, proxy: usize) {
        if self.balancer.is_none() && self.journal.failure_of(proxy).is_none() {
            self.move_to(proxy);
        }
    }

    /// Switches to any proxy that is not failing, as a pool behind a balancer does.
    pub(super) fn roam(&mut self, random: &mut Random) {
        let count = self.addresses.len();
        self.switch_to(self.journal.sound_proxy(random.below(count), count));
    }

    /// Keeps the previous connection open.
    pub(super) fn switch_to(&mut self, proxy: usize) {
        if proxy != self.line.proxy {
            let next = self.pool.remove(&proxy).unwrap_or_else(|| Line::new(proxy, &self.addresses[proxy]));
            self.pool.insert(self.line.proxy, std::mem::replace(&mut self.line, next));
        }
    }

    /// After a failure, the next call goes to the next proxy, or over a new connection to the balancer.
    pub(super) async fn call(&mut self, step: Step, claim: &mut Claim) -> Call {
        self.reconnect().await;
        let sent = self.journal.now();
        let proxy = self.line.proxy;
        let reply = match (step, claim.disconnects_after) {
            (Step::Take(_), Some(limit)) => timeout(limit, self.exchange(step, claim)).await.unwrap_or(Reply::GaveUp),
            _ => self.exchange(step, claim).await,
        };

        if reply == Reply::GaveUp {
            self.line.leave();
        } else if reply.is_failure() {
            self.move_to(proxy + 1);
        }
        Call { proxy: Some(proxy), step, during: sent..self.journal.now(), reply }
    }

    /// Sends the commands for all claims in one write.
    pub(super) async fn pipeline(&mut self, step: Step, claims: &mut [&mut Claim]) -> Vec<Call> {
        self.reconnect().await;
        let sent = self.journal.now();
        let proxy = self.line.proxy;
        let commands: Vec<_> = claims.iter().map(|claim| claim.command(step, sent)).collect();
        let mut failure = self.send(&commands).await.err();

        let mut calls = Vec::new();
        for claim in claims {
            let value = if let Some(failure) = failure { Err(failure) } else { self.read().await };
            failure = value.as_ref().err().cloned();
            let reply = value.map_or_else(|failure| failure, |value| claim.interpret(step, &value));
            calls.push(Call { proxy: Some(proxy), step, during: sent..self.journal.now(), reply });
        }
        if calls.iter().any(|call| call.reply.is_failure()) {
            self.move_to(proxy + 1);
        }
        calls
    }

    fn move_to(&mut self, proxy: usize) {
        let proxy = proxy % self.addresses.len();
        if self.balancer.is_some() {
            self.line.leave();
        } else if proxy != self.line.proxy {
            self.line = Line::new(proxy, &self.addresses[proxy]);
        }
    }

    /// As a pool does, it replaces a connection that has been closed since the last command.
    async fn reconnect(&mut self) {
        if self.line.is_open() {
            return;
        }
        self.line.leave();
        let Some(balancer) = &self.balancer else { return };

        let dialed = Instant::now();
        let client = self.line.opened().await.expect("HAProxy runs").local_address();
        if let Some(proxy) = balancer.proxy_of(&client, dialed).await {
            self.line.proxy = proxy;
        } else {
            let during = dialed - self.journal.began..self.journal.now();
            self.journal.entries().refusals.push((during, "the balancer has found no proxy in time".to_owned()));
        }
    }

    async fn exchange(&mut self, step: Step, claim: &mut Claim) -> Reply {
        let is_prompt = claim.kind.renews_promptly() && matches!(step, Step::Renew | Step::Revive);
        let began = Instant::now();
        loop {
            if let Err(failure) = self.send(&[claim.command(step, self.journal.now())]).await {
                return failure;
            }
            let value = match self.read().await {
                Ok(value) => value,
                Err(failure) => return failure,
            };

            let is_isolated = self.journal.failure_of(self.line.proxy) == Some(Cause::Isolation);
            let may_repeat = is_prompt && !is_isolated && began.elapsed() < MAX_DELAY;
            if !(may_repeat && value.is_error_with("NOQUORUM")) {
                return claim.interpret(step, &value);
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn send(&mut self, commands: &[Vec<String>]) -> Result<(), Reply> {
        let timed_out = time_out(&self.journal, self.line.proxy);
        tokio::select! {
            is_sent = self.line.send(commands) => if is_sent { Ok(()) } else { Err(Reply::Unsent) },
            () = timed_out => Err(Reply::Unsent),
        }
    }

    async fn read(&mut self) -> Result<Value, Reply> {
        let timed_out = time_out(&self.journal, self.line.proxy);
        let connection = self.line.opened().await.ok_or(Reply::Missing)?;
        tokio::select! {
            value = connection.try_read_reply() => value.map_err(|_| Reply::Missing),
            () = timed_out => Err(Reply::Missing),
        }
    }
}

async fn time_out(journal: &Journal, proxy: usize) {
    let began = Instant::now();
    loop {
        sleep(FAILOVER_TIMEOUT).await;
        if journal.failure_of(proxy) == Some(Cause::Isolation) || began.elapsed() >= REPLY_TIMEOUT {
            return;
        }
    }
}
