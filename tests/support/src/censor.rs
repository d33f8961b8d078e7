//! A relay that withholds parts of a real server's replies, as managed services and ACLs do.

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::background::Background;
use crate::resp::{Value, encode_command, parse, parse_command};
use crate::sockets::{Stream, connect};

/// What a [`Censor`] withholds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Omission {
    /// This field of `INFO` or `SENTINEL MASTER` is absent.
    Absent(&'static str),
    /// This field of `INFO` has no value.
    Blank(&'static str),
    /// Commands that begin with these words get this RESP reply. The server still runs them.
    Reply(&'static str, &'static str),
}

impl Omission {
    /// Commands that begin with `words` are refused.
    pub const fn denied(words: &'static str) -> Self {
        Self::Reply(words, "-NOPERM this user has no permissions to run this command\r\n")
    }

    fn apply(self, command: &str, reply: Vec<u8>) -> Vec<u8> {
        match (self, parse(&reply).expect("valid RESP").expect("a whole reply").0) {
            (Self::Reply(words, instead), _) if command.starts_with(words) => instead.into(),
            (Self::Absent(name) | Self::Blank(name), info @ Value::Bulk(_)) if command.contains("INFO") => {
                let prefix = format!("{name}:");
                let instead = if self == Self::Blank(name) { format!("{prefix}\r\n") } else { String::new() };
                let info = info.text();
                let lines = info.split_inclusive('\n');
                let text: String = lines.map(|line| if line.starts_with(&prefix) { &instead } else { line }).collect();
                format!("${}\r\n{text}\r\n", text.len()).into()
            }
            (Self::Absent(name), Value::Array(fields)) if command.starts_with("SENTINEL MASTER") => {
                let kept = fields.chunks(2).filter(|pair| pair[0].text() != name).flatten();
                encode_command(&kept.map(Value::bytes).collect::<Vec<_>>())
            }
            _ => reply,
        }
    }
}

/// A running relay. Dropping it closes its port and all its connections.
#[derive(Debug)]
pub struct Censor {
    address: SocketAddr,
    omissions: Arc<Mutex<Vec<Omission>>>,
    _background: Background,
}

impl Censor {
    /// Starts a relay to `target` (`host:port`) on a free port.
    pub fn start(target: String, omissions: &[Omission]) -> Self {
        let background = Background::start("censor");
        let omissions = Arc::new(Mutex::new(omissions.to_vec()));
        let shared = Arc::clone(&omissions);
        let port = background.serve(move |client| carry(client, target.clone(), Arc::clone(&shared)));
        Self { address: (Ipv4Addr::LOCALHOST, port).into(), omissions, _background: background }
    }

    /// Returns the address to connect to instead of the target.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// Replaces the omissions, on open connections too.
    pub fn set(&self, omissions: &[Omission]) {
        *self.omissions.lock().expect("the mutex is not poisoned") = omissions.to_vec();
    }
}

async fn carry(mut client: Stream, target: String, omissions: Arc<Mutex<Vec<Omission>>>) -> io::Result<()> {
    let mut server = connect(&target).await?;
    let (mut requests, mut replies, mut commands) = (Vec::new(), Vec::new(), VecDeque::new());
    loop {
        let read = tokio::select! {
            biased;
            read = client.read_buf(&mut requests) => read?,
            read = server.read_buf(&mut replies) => read?,
        };
        if read == 0 {
            return Ok(());
        }
        while let Some((words, length)) = parse_command(&requests).map_err(io::Error::other)? {
            commands.push_back(String::from_utf8_lossy(&words.join(&b' ')).into_owned());
            server.write_all(requests.drain(..length).as_slice()).await?;
        }
        while let Some((_, length)) = parse(&replies).map_err(io::Error::other)? {
            // A pub/sub message answers no command.
            let command = commands.pop_front().unwrap_or_default();
            let omissions = omissions.lock().expect("the mutex is not poisoned").clone();
            let reply = replies.drain(..length).collect();
            client.write_all(&omissions.iter().fold(reply, |reply, it| it.apply(&command, reply))).await?;
        }
    }
}
