//! Clients that repeat a list of commands, which is given as text.

use crate::lines::{Lines, RequestTag};
use crate::load::{Progress, Work};
use crate::wire::Reply;

/// A workload with one client on each connection.
///
/// Commands are separated by `;`. A `%` stands for the client's number, and the word `TOKEN` for the token of its last grant.
/// An error, a null, a zero or an empty list fails the operation.
#[derive(Debug)]
pub struct Steps(Vec<Client>);

#[derive(Debug)]
struct Client {
    commands: Vec<Vec<String>>,
    token: Vec<u8>,
}

impl Steps {
    /// Creates this many clients.
    pub fn new(clients: usize, commands: &str) -> Self {
        let client = |number: usize| {
            let text = commands.replace('%', &number.to_string());
            let words = |command: &str| command.split_whitespace().map(str::to_owned).collect();
            Client { commands: text.split(';').map(words).collect(), token: Vec::new() }
        };
        Self((0..clients).map(client).collect())
    }

    fn send(&self, tag: RequestTag, lines: &mut Lines) -> Progress {
        let client = &self.0[tag.client];
        let Some(command) = client.commands.get(tag.step as usize) else { return Progress::Done };

        let words = command.iter().map(|word| if word == "TOKEN" { &client.token } else { word.as_bytes() });
        lines.send(tag.client, tag, &words.collect::<Vec<_>>());
        Progress::Pending
    }
}

impl Work for Steps {
    fn clients(&self) -> usize {
        self.0.len()
    }

    fn begin(&mut self, client: usize, lines: &mut Lines) {
        self.send(RequestTag { client, step: 0 }, lines);
    }

    fn answered(&mut self, tag: RequestTag, reply: Reply<'_>, lines: &mut Lines) -> Progress {
        let client = &mut self.0[tag.client];
        if matches!(reply, Reply::Error(_) | Reply::Null | Reply::Integer(0) | Reply::Array([])) {
            return Progress::Failed(format!("{} is answered {reply:?}", client.commands[tag.step as usize][0]));
        }

        if let Some(grant) = reply.grant() {
            grant.token.clone_into(&mut client.token);
        }
        self.send(RequestTag { step: tag.step + 1, ..tag }, lines)
    }
}
