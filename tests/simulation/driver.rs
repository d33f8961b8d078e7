//! Drives the production link over the simulated network, as the proxy's tokio driver does over a socket.
//!
//! Batching, deadlines, the congestion window, votes, pending releases and marker writes are all production code. Only
//! what surrounds it is simulated: the socket, the timer, the reconnect delay and a shortened handshake.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use redlock_locks::limits::{PRIMARY_REPLY_BYTES, RECONNECT_FIRST};
use redlock_locks::lock::NodeId;
use redlock_locks::primary::members::ServerId;
use redlock_locks::primary::{self as production, NoVoteReason, Peer, QuarantineReason, StaleConnections};
use redlock_locks::protocol::AnswerReader;
use redlock_locks::settings::PrimariesConfig;
use tokio::time::Instant;

use super::canaries::Canary;
use super::history::Actor;
use super::network::{Event, Reply, Request, State};
use super::primary::{Micros, Seen};

/// While the simulation suppresses timeouts, the interval at which a connection to a primary is still polled so that it
/// can send its probes.
const POSTPONED_TICK: Micros = 10_000;

/// The simulation's state for one proxy's link to one primary.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) proxy: usize,
    /// The index of the primary whose address this link dials.
    pub(super) primary: usize,
    pub(super) node: NodeId,
    pub(super) production: Arc<production::Link>,
    pub(super) silence_timeout: Micros,
    /// The Redis `run_id` of the server with which this link last completed a handshake; empty if there was none.
    pub(super) run: Arc<str>,
    /// How far the proxy's estimate of the primary's clock lags behind that clock.
    pub(super) clock_lag: Micros,
    /// Until this time the simulated socket's send buffer is full, so the proxy cannot write to the primary.
    pub(super) blocked_until: Micros,
    /// Whether a network partition keeps this link from connecting.
    is_cut: bool,
    phase: Phase,
    stale: StaleConnections,
    is_flush_scheduled: bool,
    /// When the latest ping is answered. That of an earlier suspension was cancelled when it ended.
    ping_at: Micros,
}

#[derive(Debug)]
enum Phase {
    Down,
    /// The link awaits the reply to a handshake request, which it sent on `connection` at the time `asked`.
    Handshake {
        connection: usize,
        asked: Micros,
    },
    Up(Box<Established>),
}

#[derive(Debug)]
struct Established {
    connection: usize,
    machine: production::Connection,
    output: BytesMut,
    input: BytesMut,
    reader: AnswerReader,
    /// When the connection's next timeout is to be handled; `Micros::MAX` if none is scheduled.
    timer: Micros,
}

impl Link {
    /// Creates a disconnected link. An [`Event::Open`] connects it.
    pub(super) fn new(
        proxy: usize,
        primary: usize,
        node: NodeId,
        production: Arc<production::Link>,
        config: &PrimariesConfig,
    ) -> Self {
        Self {
            proxy,
            primary,
            node,
            production,
            silence_timeout: micros(config.silence_timeout),
            run: "".into(),
            clock_lag: 0,
            blocked_until: 0,
            is_cut: false,
            phase: Phase::Down,
            stale: StaleConnections::default(),
            is_flush_scheduled: false,
            ping_at: 0,
        }
    }

    pub(super) fn connection(&self) -> Option<usize> {
        match &self.phase {
            Phase::Down => None,
            Phase::Handshake { connection, .. } => Some(*connection),
            Phase::Up(up) => Some(up.connection),
        }
    }

    /// Returns the index of the link's connection, or `None` unless it has passed the handshake.
    pub(super) fn up(&self) -> Option<usize> {
        if let Phase::Up(up) = &self.phase { Some(up.connection) } else { None }
    }
}

/// Sending and receiving on a connection that has passed the handshake.
impl State {
    /// Schedules a write of the link's queued operations. The short delay before it imitates a proxy that lets other
    /// tasks add to the batch.
    pub(super) fn flush_soon(&mut self, link: usize) {
        let this = &mut self.links[link];
        if this.up().is_some() && !std::mem::replace(&mut this.is_flush_scheduled, true) {
            let at = self.now + self.random.pick(&[0, 50, 500]);
            self.schedule(at, Event::Flush { link });
        }
    }

    /// Sends the link's queued operations to its primary over the simulated network, and schedules the link's next
    /// timeout.
    pub(super) fn flush(&mut self, link: usize) {
        let (now, this) = (self.instant(), &mut self.links[link]);
        this.is_flush_scheduled = false;
        let Phase::Up(up) = &mut this.phase else { return };
        let mut more = true;
        if up.output.is_empty() {
            more = up.machine.poll_transmit(now, &mut up.output);
            if !up.output.is_empty() && self.has_faults && self.random.percent(2) {
                this.blocked_until = this.blocked_until.max(self.now + self.random.between(1_000, 30_000));
            }
        }
        let is_blocked = !up.output.is_empty() && this.blocked_until > self.now;
        let (connection, batch) = (up.connection, if is_blocked { BytesMut::new() } else { up.output.split() });
        let mut wake = if is_blocked {
            up.machine.handle_blocked();
            this.blocked_until
        } else {
            Micros::MAX
        };
        let timeout = up.machine.poll_timeout().saturating_duration_since(now);
        let earliest = if self.now < self.timeouts_from { POSTPONED_TICK } else { 1 };
        wake = wake.min(self.now + micros(timeout).max(earliest));
        if wake < up.timer {
            up.timer = wake;
            self.schedule(wake, Event::Timer { link });
        }
        if !batch.is_empty() {
            self.send_batch(connection, batch.freeze());
        }
        if more && !is_blocked {
            self.flush_soon(link);
        }
    }

    pub(super) fn on_timer(&mut self, link: usize) {
        let now = self.instant();
        let Phase::Up(up) = &mut self.links[link].phase else { return };
        if up.timer > self.now {
            // The timer was moved after this event was scheduled.
            return;
        }
        up.timer = Micros::MAX;
        let was_suspended = up.machine.is_suspended();
        if self.now >= self.timeouts_from {
            up.machine.handle_timeout(now);
        }
        if up.machine.is_suspended() && !was_suspended {
            self.ping(link);
        }
        self.flush(link);
    }

    /// Tries a new connection beside a suspended one.
    fn ping(&mut self, link: usize) {
        let slowness = self.slow[link].filter(|(until, _)| *until > self.now).map_or(0, |(_, by)| by);
        let delay = 4 * (self.distance[link] + slowness) + self.random.between(0, self.links[link].silence_timeout / 4);
        self.links[link].ping_at = self.now + delay;
        self.schedule(self.now + delay, Event::Ping { link });
    }

    pub(super) fn on_ping(&mut self, link: usize) {
        let this = &self.links[link];
        if self.now < this.ping_at || !matches!(&this.phase, Phase::Up(up) if up.machine.is_suspended()) {
            return;
        }
        if self.health[this.primary].stalled_until + micros(RECONNECT_FIRST) > self.now {
            return self.ping(link);
        }
        self.close(link, &NoVoteReason::TimedOut(Duration::from_micros(self.links[link].silence_timeout)));
    }

    /// Handles a message from a server.
    pub(super) fn on_reply(&mut self, connection: usize, reply: Reply) {
        if self.connections[connection].is_abandoned {
            return;
        }
        let (now, link) = (self.instant(), self.connections[connection].link);
        let this = &mut self.links[link];
        match (&mut this.phase, reply) {
            (Phase::Up(up), Reply::Bytes(bytes)) => {
                let Established { machine, input, reader, .. } = &mut **up;
                input.extend_from_slice(&bytes);
                match machine.handle_replies(now, || Ok(reader.decode(input).expect("the server speaks RESP"))) {
                    Ok(()) => self.flush(link),
                    Err(reason) => self.close(link, &reason),
                }
            }
            (&mut Phase::Handshake { asked, .. }, Reply::Handshake { killed, seen }) => {
                if let Some((id, ended)) = killed {
                    this.stale.killed(id, Some(ended));
                }
                self.continue_handshake(link, connection, asked, &seen);
            }
            (phase, reply) => unreachable!("{reply:?} in {phase:?}"),
        }
    }

    fn instant(&self) -> Instant {
        self.began + Duration::from_micros(self.now)
    }
}

/// Opening and closing the simulated connections from proxies to primaries.
impl State {
    pub(super) fn open(&mut self, link: usize) {
        if self.links[link].connection().is_some() {
            return;
        }
        if self.links[link].is_cut {
            return self.links[link].production.disconnect(&NoVoteReason::ConnectionRefused);
        }
        let Some(connection) = self.connect(link) else {
            self.links[link].production.disconnect(&NoVoteReason::ConnectionRefused);
            let at = self.now + self.random.between(5_000, 30_000);
            return self.schedule(at, Event::Open { link });
        };
        self.ask(link, connection, Request::Hello);
    }

    fn ask(&mut self, link: usize, connection: usize, request: Request) {
        self.links[link].phase = Phase::Handshake { connection, asked: self.now };
        self.send(connection, request);
        self.schedule(self.now + self.links[link].silence_timeout, Event::HandshakeTimeout { link });
    }

    pub(super) fn on_handshake_timeout(&mut self, link: usize) {
        let limit = self.links[link].silence_timeout;
        if matches!(self.links[link].phase, Phase::Handshake { asked, .. } if asked + limit <= self.now) {
            self.close(link, &NoVoteReason::TimedOut(Duration::from_micros(limit)));
        }
    }

    /// Continues a handshake by killing the next of the proxy's earlier connections to this server. If none is left,
    /// hands the new connection to the production state machine.
    fn continue_handshake(&mut self, link: usize, connection: usize, asked: Micros, seen: &Seen) {
        if seen.is_replica {
            let Link { production, node, .. } = &self.links[link];
            production.with_members(|known| {
                known.record_loss(*node, ServerId::Run(Arc::clone(&seen.run)), QuarantineReason::RoleChanged);
            });
            return self.close(link, &NoVoteReason::Replica);
        }
        if let Some(id) = self.links[link].stale.next_to_kill(&seen.run) {
            return self.ask(link, connection, Request::Kill(id));
        }
        if let Err(reason) = self.admit(link, asked, seen) {
            return self.close(link, &reason);
        }
        let (now, this) = (self.instant(), &mut self.links[link]);
        let client_id = i64::try_from(connection).expect("few connections");
        let peer = Peer::new(self.plan.servers, client_id, &seen.run, seen.micros);
        this.run.clone_from(&seen.run);
        this.clock_lag = self.random.between(0, self.plan.clock_error);
        this.phase = Phase::Up(Box::new(Established {
            connection,
            machine: production::Connection::new(Arc::clone(&this.production), peer, now),
            output: BytesMut::new(),
            input: BytesMut::new(),
            reader: AnswerReader::new(PRIMARY_REPLY_BYTES, 8),
            timer: Micros::MAX,
        }));
        self.flush(link);
    }

    /// Breaks the link's connection. It reconnects after a short delay.
    pub(super) fn lose(&mut self, link: usize) {
        self.close(link, &NoVoteReason::ConnectionLost);
    }

    /// Starts or ends a partition between the link's proxy and its primary.
    pub(super) fn set_cut(&mut self, link: usize, is_cut: bool) {
        self.links[link].is_cut = is_cut;
        if is_cut { self.lose(link) } else { self.schedule(self.now, Event::Open { link }) }
    }

    fn close(&mut self, link: usize, reason: &NoVoteReason) {
        let Some(connection) = self.links[link].connection() else { return };
        self.connections[connection].is_abandoned = true;
        self.incidents.links_lost += 1;
        let (canary, this) = (self.plan.canary, &mut self.links[link]);
        let (proxy, primary) = (Actor::Proxy(this.proxy), this.primary as u64);
        self.checker.history.add_event(self.now, proxy, "loses its link to primary", primary);
        let phase = std::mem::replace(&mut this.phase, Phase::Down);
        if canary == Some(Canary::OnlyTheLastKilled) {
            // Stop tracking the previous connections, even if this one failed to kill them.
            this.stale = StaleConnections::default();
        }
        if let Phase::Up(up) = phase {
            let mut leftovers = up.machine.close(reason, &mut this.stale);
            while leftovers.settle_chunk() {}
        } else {
            this.production.disconnect(reason);
        }
        if canary == Some(Canary::NoKill) {
            this.stale = StaleConnections::default();
        } else if canary == Some(Canary::StepMissedAcrossReconnect) {
            self.forget_primary_of(link);
        }
        let at = self.now + self.random.between(2_000, 40_000);
        self.schedule(at, Event::Open { link });
    }
}

fn micros(duration: Duration) -> Micros {
    u64::try_from(duration.as_nanos().div_ceil(1_000)).expect("a short time")
}
