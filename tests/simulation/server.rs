//! Request handling on a simulated server. Requests queue up while it is stalled. Each command runs atomically, and
//! other connections' commands may run between two parts of a batch that arrive separately.

use bytes::{Buf, Bytes, BytesMut};
use redlock_locks::primary::{Marker, MarkerState};
use redlock_locks::protocol::Answer;

use super::canaries::Canary;
use super::history::Actor;
use super::network::{Connection, Direction, Event, Reply, Request, State};
use super::node::{index_of, resource_of};
use super::primary::Micros;
use super::resp::{self, Command, INCARNATIONS_KEY, MARKER_KEY, MEMBERS_KEY, digits, error};
use super::work::{Work, adopted};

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
        let words = match &command {
            Command::Plain(words) => &words[..],
            Command::Script { script, .. } if script.name() == "mark" => return self.write_marks(connection, command),
            Command::Script { .. } => &[],
        };
        if !matches!(
            words,
            [b"ROLE" | b"TIME" | b"PUBLISH", ..] | [b"GET", MARKER_KEY | MEMBERS_KEY | INCARNATIONS_KEY]
        ) {
            return self.run_on_locks(connection, &command);
        }
        let now = self.take_turn(server, 1);
        match *words {
            [b"ROLE"] => {
                // A probe always rereads the marks.
                self.connections[connection].cached_marks = None;
                Answer::Array(vec![Answer::Bulk(
                    if self.primaries[server].is_replica { "slave" } else { "master" }.into(),
                )])
            }
            [b"TIME"] => {
                let at = if self.plan.canary == Some(Canary::QueueHiddenFromTheWindow) { self.now } else { now };
                let micros = self.primaries[server].time(at);
                Answer::Array(vec![digits(micros / 1_000_000), digits(micros % 1_000_000)])
            }
            [b"PUBLISH", _, notice] => {
                self.publish(server, &Bytes::copy_from_slice(notice));
                Answer::Integer(0)
            }
            _ => self.read_mark(connection, words[1]).map_or(Answer::Null, Answer::Bulk),
        }
    }

    fn run_on_locks(&mut self, connection: usize, command: &Command<'_>) -> Answer {
        let (server, (works, is_group)) = (self.connections[connection].server, Work::of(command));
        let now = self.take_turn(server, works.len());
        // The server refuses a grouped script before its first write, or not at all.
        if let Some(refusal) = self.refusal(server, &works[0]) {
            return refusal;
        }
        let answer = self.execute(server, now, command, &works);
        match &answer {
            Answer::Array(answers) if is_group => {
                works.iter().zip(answers).for_each(|(work, answer)| self.report(connection, work, answer));
            }
            answer => works.iter().for_each(|work| self.report(connection, work, answer)),
        }
        answer
    }

    /// Runs a command on locks, with the deliberate bugs that are not in a script.
    fn execute(&mut self, server: usize, now: Micros, command: &Command<'_>, works: &[Work<'_>]) -> Answer {
        let primary = &mut self.primaries[server];
        let mut replacements: Vec<(&[u8], Vec<u8>)> = Vec::new();
        match self.plan.canary {
            Some(Canary::InventedHolder) if works[0].name == "GET" => {
                let answer = primary.execute(now, command);
                let is_unconfirmed =
                    matches!(&answer, Answer::Bulk(it) if adopted(it).is_some_and(|it| it.accepted() == 0));
                return if is_unconfirmed { Answer::Bulk("stranger".into()) } else { answer };
            }
            // The server takes a lock's alias for the same key.
            Some(Canary::ReleaseOvertakesAcquire) => {
                let proper = |key| Some((key, resource_of(index_of(key)?).as_bytes().to_vec()));
                replacements.extend(works.iter().filter_map(|work| proper(work.key)));
            }
            Some(Canary::ConfirmedGrantWithdrawn) => {
                for Work { key, arguments, .. } in works.iter().filter(|work| work.is_release()) {
                    if let Some(withdrawn) = adopted(arguments[0]).filter(|record| record.promised() == 0)
                        && let Answer::Bulk(stored) = primary.call(now, &[b"GET", key])
                        && adopted(&stored).is_some_and(|stored| stored.grant() == withdrawn.grant())
                    {
                        replacements.push((arguments[0], stored.to_vec()));
                    }
                }
            }
            _ => return primary.execute(now, command),
        }
        let mut command = command.clone();
        for word in command.words_mut() {
            *word = replacements.iter().find(|(old, _)| old == word).map_or(word, |(_, new)| new);
        }
        primary.execute(now, &command)
    }

    /// Reserves the server's time for a command on `keys` keys, and returns when the command will have run. The server
    /// is a FIFO queue with limited throughput, so the caller can evaluate the command immediately, as of that time.
    fn take_turn(&mut self, server: usize, keys: usize) -> Micros {
        let busy_until = &mut self.health[server].busy_until;
        *busy_until = (*busy_until).max(self.now) + keys as u64 * self.plan.service_time;
        *busy_until
    }

    fn refusal(&mut self, server: usize, work: &Work<'_>) -> Option<Answer> {
        if self.primaries[server].is_replica && !work.is_read() {
            return Some(error(READ_ONLY));
        }
        let is_full = work.allocates() && self.health[server].full_until > self.now && self.random.percent(50);
        is_full.then(|| error("OOM command not allowed when used memory > 'maxmemory'."))
    }

    /// Reports what has run to the checkers, if they follow this lock.
    fn report(&mut self, connection: usize, work: &Work<'_>, answer: &Answer) {
        let Connection { link, server, is_abandoned, .. } = self.connections[connection];
        let Some(key) = index_of(work.lock()) else { return };
        self.incidents.late_requests += u64::from(is_abandoned);
        let (token, what) = (work.token(), work.describe(answer));
        if let Some(token) = token.as_ref().filter(|_| work.is_grant(answer)) {
            self.fences().recorded(self.links[link].node.index(), token);
            if work.name != "take_over" {
                self.checker.endings.written_unguarded(self.now, token);
            }
        }
        let proxy = self.links[link].proxy as u64;
        self.checker.history.add(self.now, key, Actor::Primary(server), what, token.as_ref(), Some(proxy));
        self.check_invariants(key, what);
    }

    /// Returns the value of one of the proxies' bookkeeping keys. A deliberate bug may make it stale or hide it.
    fn read_mark(&mut self, connection: usize, key: &[u8]) -> Option<Bytes> {
        let Connection { link, server, cached_marks, .. } = &mut self.connections[connection];
        self.primaries[*server].expire_marker(self.now);
        let stored = self.primaries[*server].marks();
        let marks = match self.plan.canary {
            Some(Canary::ExistsInsteadOfGet) if stored.marker.is_none() => stored,
            Some(Canary::ExistsInsteadOfGet | Canary::ProbesOnly) => cached_marks.get_or_insert_with(|| stored.clone()),
            _ => stored,
        };
        match key {
            MARKER_KEY => marks.marker.clone(),
            MEMBERS_KEY => marks.members.clone(),
            _ if self.plan.canary == Some(Canary::IncarnationsHidden) && self.links[*link].proxy > 0 => None,
            _ => marks.incarnations.clone(),
        }
    }

    fn write_marks(&mut self, connection: usize, command: Command<'_>) -> Answer {
        let Connection { link, server, .. } = self.connections[connection];
        let now = self.take_turn(server, 1);
        if self.primaries[server].is_replica {
            return error(READ_ONLY);
        }
        self.connections[connection].cached_marks = None;
        let mut command = command;
        let [.., found, _, _, written, _, _] = command.words_mut() else { panic!("six values") };
        let skips_quarantine = match self.plan.canary {
            Some(Canary::MaxTtlNotWaitedOut) => true,
            Some(Canary::NewSetToldByUptime) => found.is_empty(),
            _ => false,
        };
        let marker = Marker::parse(written).expect("what a proxy writes");
        let (is_sound, is_in_grace) = (skips_quarantine || marker.state == MarkerState::Sound, marker.is_in_grace);
        let sound = Marker { state: MarkerState::Sound, ..marker }.encode();
        if skips_quarantine {
            *written = &sound;
        }
        let is_changed = written != found;
        let answer = self.primaries[server].execute(now, &command);
        let is_written = answer == Answer::Integer(1);
        if is_written && is_changed {
            let what = match (is_sound, is_in_grace) {
                (true, _) => "is marked sound by",
                (false, true) => "is marked grace by",
                (false, false) => "is marked forgot by",
            };
            if !is_sound && !is_in_grace {
                self.primaries[server].marked_at = Some(self.now);
            } else if is_in_grace && self.plan.disk.is_some() {
                self.primaries[server].distrusted_at = Some(self.now);
            }
            self.checker.history.add_event(self.now, Actor::Primary(server), what, self.links[link].proxy as u64);
            self.check_all_invariants(what);
        }
        answer
    }

    fn seen(&self, server: usize) -> super::primary::Seen {
        self.primaries[server].seen(self.now)
    }
}

const READ_ONLY: &str = "READONLY You can't write against a read only replica.";
