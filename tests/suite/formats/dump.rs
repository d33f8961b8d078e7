//! Reads the dumps in `tests/formats`, and loads them into servers.

use std::fs;

use support::{Server, Value};

use super::HOUR;

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/formats");

/// The keys that one release has left in one situation, and what its clients were told.
#[derive(Default)]
pub(super) struct Scene {
    pub(super) holders: Vec<Holder>,
    /// Each lock with a fencing counter, and its last fencing token.
    pub(super) fences: Vec<(String, i64)>,
    /// The numbers of some servers, and a command that creates a key on them.
    commands: Vec<(String, String)>,
}

/// A client that was granted a lock.
#[derive(Debug)]
pub(super) struct Holder {
    pub(super) kind: String,
    pub(super) key: String,
    /// For an adopted lock, its value or field.
    pub(super) token: String,
}

impl Scene {
    /// Yields the scene `name` of each release that has it. A failed test's output ends with the dump's path.
    pub(super) fn all(name: &str) -> impl Iterator<Item = Self> {
        let heading = format!("scene {name}\n");
        let mut scenes = Vec::new();
        for entry in fs::read_dir(FOLDER).expect("the folder exists") {
            let path = entry.expect("it is readable").path();
            if path.extension().is_some_and(|extension| extension == "txt") {
                let dump = fs::read_to_string(&path).expect("it is text");
                let lines = dump.split("\n\n").find_map(|scene| scene.strip_prefix(&heading));
                scenes.extend(lines.map(|lines| (path, Self::parse(lines))));
            }
        }
        assert!(!scenes.is_empty(), "no dump has the scene {name}");

        scenes.sort_by(|one, other| one.0.cmp(&other.0));
        scenes.into_iter().map(|(path, scene)| {
            println!("{}", path.display());
            scene
        })
    }

    fn parse(lines: &str) -> Self {
        let mut scene = Self::default();
        for line in lines.lines() {
            let (first, rest) = line.split_once(' ').expect("a line has several words");
            if first.bytes().all(|byte| byte.is_ascii_digit()) {
                scene.commands.push((first.into(), rest.into()));
                continue;
            }

            let (key, value) = rest.split_once(' ').expect("a key and a value");
            if first == "fence" {
                scene.fences.push((key.into(), value.parse().expect("a fencing token")));
            } else {
                scene.holders.push(Holder { kind: first.into(), key: key.into(), token: value.into() });
            }
        }
        scene
    }

    /// Replaces the keys of the `servers` with those of the scene.
    pub(super) async fn load(&self, servers: &[&Server]) {
        let mut names = Vec::new();
        for (number, server) in (1..).zip(servers) {
            names.push((format!("<run{number}>"), server.run_id().await));
            names.push((format!("<address{number}>"), server.address()));
        }

        for (number, server) in ('1'..).zip(servers) {
            let mut client = server.connect().await;
            client.call(&["FLUSHALL"]).await;
            let now_ms = time_ms(&client.call(&["TIME"]).await);
            let evicted = server.info("evicted_keys").await.unwrap_or_default();
            for (_, command) in self.commands.iter().filter(|(numbers, _)| numbers.contains(number)) {
                let command = at_time(command, now_ms).replace("<evicted>", &evicted);
                let command = names.iter().fold(command, |text, (name, it)| text.replace(name, it));
                let reply = client.call(&words(&command)).await;
                assert!(!reply.is_error(), "{command}: {reply:?}");
            }
        }
    }
}

impl Holder {
    /// Returns the command with which another client asks for this lock.
    pub(super) fn rival(&self) -> String {
        let key = &self.key;
        match self.kind.as_str() {
            "several" => format!("RMLOCK 2 {} {HOUR}", self.keys()),
            "permit" => format!("RLOCK {key} {HOUR} PERMITS 2"),
            "string" | "hash" => format!("SET {key} you NX PX {HOUR}"),
            _ => format!("RLOCK {key} {HOUR}"),
        }
    }

    pub(super) fn extension(&self) -> String {
        let Self { key, token, .. } = self;
        match self.kind.as_str() {
            "several" => format!("RMEXTEND 2 {} {token} {HOUR}", self.keys()),
            "string" | "hash" => format!("PEXPIRE {key} {HOUR}"),
            _ => format!("REXTEND {key} {token} {HOUR}"),
        }
    }

    pub(super) fn release(&self) -> String {
        let Self { key, token, .. } = self;
        match self.kind.as_str() {
            "several" => format!("RMUNLOCK 2 {} {token}", self.keys()),
            "string" => format!("DEL {key}"),
            "hash" => format!("HDEL {key} {token}"),
            _ => format!("RUNLOCK {key} {token}"),
        }
    }

    fn keys(&self) -> String {
        self.key.replace(',', " ")
    }
}

/// Parses the reply to `TIME`, in which Dragonfly has integers, and the others have strings.
fn time_ms(reply: &Value) -> i64 {
    match &reply.items()[0] {
        Value::Integer(seconds) => seconds * 1_000,
        seconds => seconds.text().parse::<i64>().expect("a number") * 1_000,
    }
}

/// Replaces each `<now+N>` and `<now-N>` with a Unix time in milliseconds.
fn at_time(command: &str, now_ms: i64) -> String {
    let mut parts = command.split("<now");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| {
        let (offset_ms, rest) = part.split_once('>').expect("the placeholder ends");
        format!("{text}{}{rest}", now_ms + offset_ms.parse::<i64>().expect("an offset"))
    })
}

/// Splits a command at spaces, except between double quotes.
fn words(command: &str) -> Vec<Vec<u8>> {
    let mut words = Vec::new();
    for (index, part) in command.split('"').enumerate() {
        if index % 2 == 1 {
            words.push(unescaped(part));
        } else {
            words.extend(part.split_whitespace().map(unescaped));
        }
    }
    words
}

fn unescaped(word: &str) -> Vec<u8> {
    let mut parts = word.split("\\x");
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at(2);
        bytes.push(u8::from_str_radix(digits, 16).expect("two hex digits"));
        bytes.extend(rest.bytes());
    }
    bytes
}
