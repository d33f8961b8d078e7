//! The users of a server, with the rules of `ACL SETUSER` that the tests need.

use std::collections::BTreeMap;

use bytes::Bytes;
use redlock_locks::protocol::{Answer, glob};

use super::resp::{Command, bulk, ok};

pub(crate) const DEFAULT_USER: &[u8] = b"default";
/// The password of the users that a world's upstreams have.
pub(crate) const PASSWORD: &str = "secret";

#[derive(Debug)]
pub(crate) struct Users(BTreeMap<Bytes, User>);

/// Any user may run all commands except the `denied` ones.
#[derive(Debug, Clone, Default)]
pub(crate) struct User {
    /// `None` accepts any.
    password: Option<Bytes>,
    keys: Vec<Bytes>,
    denied: Vec<Bytes>,
}

impl Default for Users {
    fn default() -> Self {
        Self([(DEFAULT_USER.into(), User { keys: vec!["*".into()], ..User::default() })].into())
    }
}

impl Users {
    /// Adds `app`, which may use the locks' keys, and `guest`, which may not.
    pub(crate) fn add_applications(&mut self) {
        for rules in ["app ~data:* ~lock:* ~task:* ~job:* -flushall", "guest ~data:*"] {
            self.answer(&Command::parse(&format!("SETUSER {rules} on +@all >{PASSWORD}")).words);
        }
    }

    pub(crate) fn require_password(&mut self, password: &[u8]) {
        self.0.entry(DEFAULT_USER.into()).or_default().password = Some(Bytes::copy_from_slice(password));
    }

    /// Returns the user of a connection that has not authenticated.
    pub(crate) fn anonymous(&self) -> Option<Bytes> {
        self.get(DEFAULT_USER).password.is_none().then(|| DEFAULT_USER.into())
    }

    pub(crate) fn accepts(&self, user: &[u8], password: &[u8]) -> bool {
        self.0.get(user).is_some_and(|user| user.password.as_ref().is_none_or(|own| own == password))
    }

    pub(crate) fn get(&self, user: &[u8]) -> &User {
        &self.0[user]
    }

    /// Answers `ACL` with these arguments.
    pub(crate) fn answer(&mut self, words: &[&[u8]]) -> Answer {
        match words {
            [b"SETUSER", name, rules @ ..] => {
                let user = self.0.entry(Bytes::copy_from_slice(name)).or_default();
                for rule in rules {
                    user.apply(rule);
                }
                ok()
            }
            [b"GETUSER", name] => self.0.get(*name).map_or(Answer::Null, User::describe),
            _ => panic!("the simulated server does not know ACL {}", words[0].escape_ascii()),
        }
    }
}

impl User {
    /// Returns the error for a command that it may not run.
    pub(crate) fn denial(&self, words: &[&[u8]]) -> Option<Answer> {
        let name = words[0].to_ascii_lowercase();
        let may_use = |key: &&[u8]| self.keys.iter().any(|pattern| glob::matches(pattern, key));
        let reason = if self.denied.iter().any(|denied| *denied == name) {
            format!("run the '{}' command", name.escape_ascii())
        } else if keys_of(&name, &words[1..]).iter().all(may_use) {
            return None;
        } else {
            "access one of the keys used as arguments".to_owned()
        };
        Some(Answer::Error(format!("NOPERM this user has no permissions to {reason}").into()))
    }

    fn apply(&mut self, rule: &[u8]) {
        match rule {
            b"on" | b"+@all" | b"&*" | b"allchannels" => {}
            b"nopass" => self.password = None,
            [b'>', password @ ..] => self.password = Some(Bytes::copy_from_slice(password)),
            [b'~', pattern @ ..] => self.keys.push(Bytes::copy_from_slice(pattern)),
            [b'-', name @ ..] if name.iter().all(u8::is_ascii_lowercase) => {
                self.denied.push(Bytes::copy_from_slice(name));
            }
            _ => panic!("the simulated server does not know the rule {}", rule.escape_ascii()),
        }
    }

    fn describe(&self) -> Answer {
        let rules = |sign: u8, all: &[Bytes]| all.iter().map(|it| [&[sign], &it[..]].concat()).collect::<Vec<_>>();
        let commands = [vec![b"+@all".to_vec()], rules(b'-', &self.denied)].concat().join(&b' ');
        Answer::Array(vec![bulk("commands"), bulk(commands), bulk("keys"), bulk(rules(b'~', &self.keys).join(&b' '))])
    }
}

fn keys_of<'a>(name: &[u8], arguments: &'a [&'a [u8]]) -> &'a [&'a [u8]] {
    const WITHOUT_KEYS: &str = "acl client config discard echo exec flushall info keys multi ping publish role scan \
        script select subscribe time unwatch";
    match name {
        b"eval" | b"evalsha" => &arguments[2..][..super::resp::number(arguments[1])],
        b"del" | b"exists" | b"mget" | b"unlink" | b"watch" => arguments,
        _ if WITHOUT_KEYS.split(' ').any(|other| other.as_bytes() == name) => &[],
        _ => &arguments[..arguments.len().min(1)],
    }
}
