//! What a connection of an application has on a server: a user, a database, a transaction, and a command that blocks.
//!
//! Members need none of that, so only the other servers have it.

use bytes::{Bytes, BytesMut};
use redlock_locks::protocol::Answer;

use super::network::{Connection, Direction, FIRST_PORT, Packet};
use super::{Due, World};
use crate::hosts::{Host, Hosts};
use crate::schedule::Ms;
use crate::server::Product;
use crate::server::resp::{self, Command, bulk, count, error, number, ok};
use crate::server::users::DEFAULT_USER;

const DATABASES: u32 = 16;
const NULL_ARRAY: &[u8] = b"*-1\r\n";

#[derive(Default)]
pub(super) struct Session {
    /// `None` until it has authenticated, if it has to.
    user: Option<Bytes>,
    database: u32,
    /// The commands since `MULTI`.
    queued: Option<Vec<Vec<Bytes>>>,
    has_queued_error: bool,
    /// Each database and key.
    watched: Vec<(u32, Bytes)>,
    has_watched_changed: bool,
    /// The list for which it waits, and until when.
    blocked: Option<(Bytes, Ms)>,
}

impl World {
    /// Opens a connection to a server, which may turn it away.
    pub(super) fn admit(&mut self, mut connection: Connection) -> usize {
        let (host, server) = (connection.server, &self.servers[connection.server]);
        let is_at_limit = server.max_clients.is_some_and(|most| self.clients_of(Hosts::one(host)).len() >= most);
        connection.session.user = server.users.anonymous();

        let id = self.open(connection);
        if is_at_limit || self.now < self.conditions[host].clients_full_until {
            self.reply(id, b"-ERR max number of clients reached\r\n"[..].into());
            self.close(id, self.now);
        }
        id
    }

    pub(super) fn serve_session(&mut self, id: usize, data: &[u8]) {
        let mut input = std::mem::take(&mut self.network.connections[id].input);
        input.extend_from_slice(data);

        let mut output = BytesMut::new();
        while self.session(id).blocked.is_none()
            && let Some((words, length)) = resp::decode_any(&input)
        {
            drop(input.split_to(length));
            self.run_in_session(id, words.clone(), &mut output);
            if words[0] == "QUIT" {
                self.reply(id, output);
                return self.close(id, self.now);
            }
        }
        self.network.connections[id].input = input;
        self.reply(id, output);

        if self.servers[self.network.connections[id].server].store.take_pushed() {
            let waiting = self.clients_of(Hosts::one(self.network.connections[id].server));
            for other in waiting {
                self.try_unblocking(other);
            }
        }
    }

    /// Answers a blocked command if its list has an element, or its time is up.
    pub(super) fn try_unblocking(&mut self, id: usize) {
        let Some((list, until)) = self.session(id).blocked.clone() else { return };
        let mut output = BytesMut::new();
        if self.now >= self.network.connections[id].served_until
            || !self.pop(id, &list, &mut output) && self.now < until
        {
            return;
        }

        self.session(id).blocked = None;
        self.reply(id, if output.is_empty() { NULL_ARRAY.into() } else { output });
        self.serve_session(id, &[]);
    }

    fn run_in_session(&mut self, id: usize, words: Vec<Bytes>, output: &mut BytesMut) {
        let command = Command::of(words.iter().map(|word| &word[..]).collect());
        let is_queuing = self.session(id).queued.is_some();
        if let Some(refusal) = self.refusal(id, &command) {
            self.session(id).has_queued_error |= is_queuing;
            return resp::encode(&refusal, output);
        }

        let answer = match command.words[..] {
            [b"MULTI" | b"WATCH", ..] if is_queuing => {
                let is_valkey = self.servers[self.network.connections[id].server].product == Product::Valkey9;
                self.session(id).has_queued_error |= is_valkey;
                error("ERR this command is not allowed inside MULTI")
            }
            [b"EXEC"] if is_queuing => return self.run_transaction(id, output),
            [b"DISCARD"] if is_queuing => {
                self.end_transaction(id);
                ok()
            }
            _ if is_queuing && !matches!(command.name(), "QUIT" | "RESET") => {
                self.session(id).queued.get_or_insert_default().push(words);
                Answer::Status("QUEUED".into())
            }
            [b"BLPOP", list, seconds] => return self.block(id, list, number(seconds), output),
            [b"SUBSCRIBE", ref channels @ ..] => return self.subscribe(id, channels, output),
            _ => self.answer_in_session(id, &command),
        };
        resp::encode(&answer, output);
    }

    fn refusal(&mut self, id: usize, command: &Command<'_>) -> Option<Answer> {
        if matches!(command.name(), "AUTH" | "HELLO" | "QUIT" | "RESET") {
            return None;
        }

        let Connection { server, session, .. } = &self.network.connections[id];
        let Some(user) = &session.user else { return Some(error("NOAUTH Authentication required.")) };
        self.servers[*server].users.get(user).denial(&command.words)
    }

    fn answer_in_session(&mut self, id: usize, command: &Command<'_>) -> Answer {
        let host = self.network.connections[id].server;
        self.servers[host].store.count_call(&command.words);
        match command.words[..] {
            [b"PING"] if self.network.connections[id].channels.is_empty() => Answer::Status("PONG".into()),
            [b"PING"] => Answer::Array(vec![bulk("pong"), bulk("")]),
            [b"PING" | b"ECHO", text] => bulk(text),
            [b"QUIT"] | [b"CLIENT", b"SETINFO", ..] => ok(),
            [b"AUTH", password] => self.log_in(id, DEFAULT_USER, password),
            [b"AUTH", user, password] => self.log_in(id, user, password),
            [b"HELLO"] | [b"HELLO", b"2"] => {
                Answer::Array(vec![bulk("server"), bulk("redis"), bulk("proto"), count(2)])
            }
            [b"SELECT", database] if number::<u32>(database) >= DATABASES => error("ERR DB index is out of range"),
            [b"SELECT", database] => self.change_session(id, |it| it.database = number(database)),
            [b"MULTI"] => self.change_session(id, |it| it.queued = Some(Vec::new())),
            [b"EXEC"] => error("ERR EXEC without MULTI"),
            [b"DISCARD"] => error("ERR DISCARD without MULTI"),
            [b"WATCH", ref keys @ ..] => self.change_session(id, |it| {
                it.watched.extend(keys.iter().map(|key| (it.database, Bytes::copy_from_slice(key))));
            }),
            [b"UNWATCH"] => self.change_session(id, |it| (it.watched, it.has_watched_changed) = (Vec::new(), false)),
            [b"RESET"] => {
                *self.session(id) = Session { user: self.servers[host].users.anonymous(), ..Session::default() };
                self.network.connections[id].channels.clear();
                Answer::Status("RESET".into())
            }
            [b"ACL", b"WHOAMI"] => self.session(id).user.as_ref().map_or(Answer::Null, bulk),
            [b"ACL", ref words @ ..] => self.servers[host].users.answer(words),
            [b"CLIENT", b"PAUSE", lasts] => {
                self.conditions[host].frozen_until = self.now + number::<Ms>(lasts);
                ok()
            }
            [b"CLIENT", b"UNBLOCK", other, b"ERROR"] => self.unblock(number(other)),
            [b"CLIENT", b"ID" | b"SETNAME" | b"LIST", ..] | [b"CLIENT", b"KILL", b"ID", _] => {
                self.answer_client(id, &command.words[1..])
            }
            [b"INFO", ref sections @ ..] => self.info_with_clients(host, sections),
            _ => self.execute_in_session(id, command),
        }
    }

    /// Runs a command on the keys of the session's database, as its user.
    fn execute_in_session(&mut self, id: usize, command: &Command<'_>) -> Answer {
        let Connection { server: host, ref session, .. } = self.network.connections[id];
        let (database, user) = (session.database, session.user.clone().expect("it has authenticated"));
        self.note_write(command, database, &user);

        let is_full = self.now < self.conditions[host].memory_full_until;
        let server = self.server(host);
        server.store.is_full = is_full || server.is_over_maxmemory;
        server.store.user = Some(server.users.get(&user).clone());
        server.store.select(database);
        let answer = server.execute(command, FIRST_PORT);
        server.store.select(0);

        self.notify_watchers(host, database);
        let messages = std::mem::take(&mut self.servers[host].store.published);
        let receivers: usize = messages.iter().map(|(channel, message)| self.publish(host, channel, message)).sum();
        if command.name() == "PUBLISH" { count(receivers) } else { answer }
    }

    fn notify_watchers(&mut self, host: Host, database: u32) {
        let changed = std::mem::take(&mut self.servers[host].store.changed);
        if changed.is_empty() {
            return;
        }

        for id in self.clients_of(Hosts::one(host)) {
            let session = self.session(id);
            session.has_watched_changed |= session.watched.iter().any(|it| it.0 == database && changed.contains(&it.1));
        }
    }

    fn run_transaction(&mut self, id: usize, output: &mut BytesMut) {
        // A key that has expired has changed.
        for (_, key) in self.session(id).watched.clone() {
            self.execute_in_session(id, &Command::of(vec![b"EXISTS", &key]));
        }

        let ended = self.end_transaction(id);
        if ended.has_queued_error {
            return resp::encode(&error("EXECABORT Transaction discarded because of previous errors."), output);
        }
        if ended.has_watched_changed {
            return output.extend_from_slice(NULL_ARRAY);
        }

        let run = |words: Vec<Bytes>| {
            let command = Command::of(words.iter().map(|word| &word[..]).collect());
            self.refusal(id, &command).unwrap_or_else(|| self.answer_in_session(id, &command))
        };
        resp::encode(&Answer::Array(ended.queued.into_iter().flatten().map(run).collect()), output);
    }

    /// Returns the session as it was.
    fn end_transaction(&mut self, id: usize) -> Session {
        let session = self.session(id);
        std::mem::replace(
            session,
            Session { user: session.user.clone(), database: session.database, ..Session::default() },
        )
    }

    fn block(&mut self, id: usize, list: &[u8], seconds: Ms, output: &mut BytesMut) {
        if self.pop(id, list, output) {
            return;
        }

        let until = if seconds == 0 { Ms::MAX } else { self.now + 1_000 * seconds };
        self.session(id).blocked = Some((Bytes::copy_from_slice(list), until));
        self.plan(until, Due::Unblock(id));
    }

    /// Writes the reply to `BLPOP`, and returns `true`, if the list has an element.
    fn pop(&mut self, id: usize, list: &[u8], output: &mut BytesMut) -> bool {
        let element = self.execute_in_session(id, &Command::of(vec![b"LPOP", list]));
        let is_found = element != Answer::Null;
        if is_found {
            resp::encode(&Answer::Array(vec![bulk(list), element]), output);
        }
        is_found
    }

    fn unblock(&mut self, id: usize) -> Answer {
        if self.session(id).blocked.take().is_none() {
            return count(0);
        }

        self.reply(id, b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n"[..].into());
        self.serve_session(id, &[]);
        count(1)
    }

    fn subscribe(&mut self, id: usize, added: &[&[u8]], output: &mut BytesMut) {
        let channels = &mut self.network.connections[id].channels;
        for channel in added {
            channels.push(Bytes::copy_from_slice(channel));
            resp::encode(&Answer::Array(vec![bulk("subscribe"), bulk(channel), count(channels.len())]), output);
        }
    }

    fn log_in(&mut self, id: usize, user: &[u8], password: &[u8]) -> Answer {
        if !self.servers[self.network.connections[id].server].users.accepts(user, password) {
            return error("WRONGPASS invalid username-password pair or user is disabled.");
        }
        self.change_session(id, |it| it.user = Some(Bytes::copy_from_slice(user)))
    }

    fn info_with_clients(&mut self, host: Host, sections: &[&[u8]]) -> Answer {
        let clients = self.clients_of(Hosts::one(host));
        let blocked = clients.iter().filter(|id| self.network.connections[**id].session.blocked.is_some()).count();
        let section = sections.first().map(|name| name.to_ascii_lowercase());

        let shows_clients = matches!(section.as_deref(), None | Some(b"all" | b"clients"));
        let own =
            shows_clients.then(|| format!("connected_clients:{}\r\nblocked_clients:{blocked}\r\n", clients.len()));

        let server = self.server(host);
        bulk(
            [server.info(section.as_deref(), FIRST_PORT), server.usage(section.as_deref()), own.unwrap_or_default()]
                .concat(),
        )
    }

    fn change_session(&mut self, id: usize, change: impl FnOnce(&mut Session)) -> Answer {
        change(self.session(id));
        ok()
    }

    fn session(&mut self, id: usize) -> &mut Session {
        &mut self.network.connections[id].session
    }

    fn reply(&mut self, id: usize, replies: BytesMut) {
        if !replies.is_empty() {
            self.send(id, Direction::Replies, self.now, Packet::Data(replies.freeze()));
        }
    }
}
