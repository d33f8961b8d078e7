//! Request handling on a simulated server. Requests queue up while it is stalled. Each command runs atomically, and
//! other connections' commands may run between two parts of a batch that arrive separately.

use bytes::{Buf, Bytes, BytesMut};
use redlock_locks::primary::members::Marks;
use redlock_locks::primary::{Marker, MarkerState};
use redlock_locks::protocol::Answer;

use super::canaries::Canary;
use super::history::Actor;
use super::network::{Connection, Direction, Event, Reply, Request, State};
use super::node::index_of;
use super::primary::{Micros, Work};
use super::resp::{self, Command, Mark, digits, error};

impl State {
    pub(super) fn arrive(&mut self, connection: usize, request: Request) {
        let health = &mut self.health[self.connections[connection].server];
        if health.stalled_until > self.now || !health.backlog.is_empty() {
            health.backlog.push((connection, request));
        } else {
            self.serve(connection, &request);
        }
    }

    pub(super) fn wake(&mut self, primary: usize) {
        if self.health[primary].stalled_until > self.now {
            return;
        }
        let mut backlog = std::mem::take(&mut self.health[primary].backlog);
        while !backlog.is_empty() {
            let connection = backlog[self.random.below(backlog.len())].0;
            let (its, others) = backlog.into_iter().partition(|(other, _)| *other == connection);
            backlog = others;
            let its: Vec<(usize, Request)> = its;
            for (connection, request) in &its {
                self.serve(*connection, request);
            }
        }
    }

    fn serve(&mut self, connection: usize, request: &Request) {
        let Connection { link, server, killed_at, severed, .. } = self.connections[connection];
        if severed {
            return;
        }
        if killed_at.is_some_and(|killed_at| killed_at <= self.now) {
            self.incidents.discarded_requests += 1;
            return;
        }
        let reply = match request {
            Request::Hello => Reply::Handshake { killed: None, seen: self.seen(server).into() },
            Request::Kill(id) => {
                Reply::Handshake { killed: Some((*id, self.kill(*id))), seen: self.seen(server).into() }
            }
            Request::Bytes(bytes) => match self.run_commands(connection, bytes) {
                output if output.is_empty() => return,
                output => Reply::Bytes(output.freeze()),
            },
        };
        let at = self.arrival(connection, Direction::ToProxy).max(self.health[server].busy_until + self.distance[link]);
        self.schedule(at, Event::Reply { connection, reply });
    }

    /// Runs `CLIENT KILL ID`, and returns the number of connections killed. For a short time the server still runs
    /// requests that it has already read from the connection, and a repeated kill still finds it.
    fn kill(&mut self, id: i64) -> i64 {
        let connection = &mut self.connections[usize::try_from(id).expect("an id that was handed out")];
        let lingers = self.random.between(0, 3_000);
        let killed_at = *connection.killed_at.get_or_insert_with(|| {
            self.incidents.kills += 1;
            self.now + lingers
        });
        i64::from(killed_at > self.now)
    }

    /// Appends `bytes` to the connection's input buffer, runs every command that is now complete, and returns the
    /// encoded replies.
    fn run_commands(&mut self, connection: usize, bytes: &[u8]) -> BytesMut {
        let (mut input, mut output) = (std::mem::take(&mut self.connections[connection].input), BytesMut::new());
        input.extend_from_slice(bytes);
        while let Some((command, length)) = resp::decode(&input) {
            resp::encode(&self.run(connection, command), &mut output);
            input.advance(length);
        }
        self.connections[connection].input = input;
        output
    }

    fn run(&mut self, connection: usize, command: Command<'_>) -> Answer {
        let server = self.connections[connection].server;
        let now = self.take_turn(server, if let Command::Many(works) = &command { works.len() } else { 1 });
        match command {
            Command::Role => {
                // A probe always rereads the marks.
                self.connections[connection].cached_marks = None;
                Answer::Array(vec![Answer::Bulk(
                    if self.primaries[server].is_replica { "slave" } else { "master" }.into(),
                )])
            }
            Command::Time => {
                let at = if self.plan.canary == Some(Canary::QueueHiddenFromTheWindow) { self.now } else { now };
                let micros = self.primaries[server].time(at);
                Answer::Array(vec![digits(micros / 1_000_000), digits(micros % 1_000_000)])
            }
            Command::Publish(notice) => {
                self.publish(server, &notice);
                Answer::Integer(0)
            }
            Command::GetMark(mark) => self.read_mark(connection, mark).map_or(Answer::Null, Answer::Bulk),
            Command::SetMarks { .. } if self.primaries[server].is_replica => error(READ_ONLY),
            Command::SetMarks { found, written } => {
                Answer::Integer(self.write_marks(connection, &found, written).into())
            }
            Command::One(name, work) => {
                self.refusal(server, &work).unwrap_or_else(|| self.work(connection, now, name, &work))
            }
            // A grouped script fails before its first write, or not at all.
            Command::Many(works) => self.refusal(server, &works[0].1).unwrap_or_else(|| {
                Answer::Array(works.iter().map(|(name, work)| self.work(connection, now, name, work)).collect())
            }),
        }
    }

    /// Reserves the server's time for a command on `keys` keys, and returns when the command will have run. The server
    /// is a FIFO queue with limited throughput, so the caller can evaluate the command immediately, as of that time.
    fn take_turn(&mut self, server: usize, keys: usize) -> Micros {
        let busy_until = &mut self.health[server].busy_until;
        *busy_until = (*busy_until).max(self.now) + keys as u64 * self.plan.service_time;
        *busy_until
    }

    fn refusal(&mut self, server: usize, work: &Work) -> Option<Answer> {
        if self.primaries[server].is_replica && !matches!(work, Work::Get | Work::Ttl | Work::GetCounter) {
            return Some(error(READ_ONLY));
        }
        let is_full = work.allocates() && self.health[server].full_until > self.now && self.random.percent(50);
        is_full.then(|| error("OOM command not allowed when used memory > 'maxmemory'."))
    }

    fn work(&mut self, connection: usize, now: Micros, name: &[u8], work: &Work) -> Answer {
        let Connection { link, server, is_abandoned, .. } = self.connections[connection];
        let Some(key) = index_of(name) else {
            // The checker does not follow this lock.
            let next = self.plan.all_keys() + self.other_keys.len();
            let key = *self.other_keys.entry(name.to_vec()).or_insert(next);
            return self.primaries[server].execute(now, key, work).answer;
        };
        self.incidents.late_requests += u64::from(is_abandoned);
        let done = self.primaries[server].execute(now, key, work);
        if let Some(token) = work.token().filter(|_| done.is_grant) {
            self.fences().recorded(self.links[link].node.index(), token);
            if !matches!(work, Work::TakeOver { .. }) {
                self.checker.endings.written_unguarded(self.now, token);
            }
        }
        let proxy = self.links[link].proxy as u64;
        self.checker.history.add(self.now, key, Actor::Primary(server), done.what, work.token(), Some(proxy));
        self.check_invariants(key, done.what);
        done.answer
    }

    /// Returns the value of one of the proxies' bookkeeping keys. A deliberate bug may make it stale or hide it.
    fn read_mark(&mut self, connection: usize, mark: Mark) -> Option<Bytes> {
        let Connection { link, server, cached_marks, .. } = &mut self.connections[connection];
        let stored = self.primaries[*server].marks();
        let marks = match self.plan.canary {
            Some(Canary::ExistsInsteadOfGet) if stored.marker.is_none() => stored,
            Some(Canary::ExistsInsteadOfGet | Canary::ProbesOnly) => cached_marks.get_or_insert_with(|| stored.clone()),
            _ => stored,
        };
        match mark {
            Mark::Marker => marks.marker.clone(),
            Mark::Members => marks.members.clone(),
            Mark::Incarnations
                if self.plan.canary == Some(Canary::IncarnationsHidden) && self.links[*link].proxy > 0 =>
            {
                None
            }
            Mark::Incarnations => marks.incarnations.clone(),
        }
    }

    fn write_marks(&mut self, connection: usize, found: &Marks, mut written: Marks) -> bool {
        let Connection { link, server, .. } = self.connections[connection];
        self.connections[connection].cached_marks = None;
        let skips_quarantine = match self.plan.canary {
            Some(Canary::MaxTtlNotWaitedOut) => true,
            Some(Canary::NewSetToldByUptime) => found.marker.is_none(),
            _ => false,
        };
        let marker = written.marker.as_deref().and_then(Marker::parse).expect("what a proxy writes");
        let is_sound = skips_quarantine || marker.state == MarkerState::Sound;
        let is_in_grace = marker.is_in_grace;
        if skips_quarantine {
            written.marker = Some(Marker { state: MarkerState::Sound, ..marker }.encode());
        }
        let is_changed = written.marker != found.marker;
        let is_written = self.primaries[server].set_marks(found, written);
        if is_written && is_changed {
            let what = match (is_sound, is_in_grace) {
                (true, _) => "is marked sound by",
                (false, true) => "is marked grace by",
                (false, false) => "is marked forgot by",
            };
            if !is_sound && !is_in_grace {
                self.primaries[server].marked_at = Some(self.now);
            }
            self.checker.history.add_event(self.now, Actor::Primary(server), what, self.links[link].proxy as u64);
            self.check_all_invariants(what);
        }
        is_written
    }

    fn seen(&self, server: usize) -> super::primary::Seen {
        self.primaries[server].seen(self.now)
    }
}

const READ_ONLY: &str = "READONLY You can't write against a read only replica.";
