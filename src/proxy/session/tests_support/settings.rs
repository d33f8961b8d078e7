//! The configuration of the proxies in unit tests, with defaults wherever possible.

use crate::config::{Config, Flag, Sources};

pub(super) fn config() -> Config {
    let given = [
        ("listen", "127.0.0.1:0"),
        // Only sets the quorum size: the tests supply their own primaries.
        ("primaries", "a:1,b:1,c:1"),
        ("quarantine", "off"),
        ("new_set", "at_once"),
    ];
    let flag = |(key, value): (&str, &str)| Flag {
        name: format!("--set {key}"),
        key: key.to_owned(),
        value: value.to_owned(),
        entry: false,
    };
    let sources = Sources { flags: given.into_iter().map(flag).collect(), ..Sources::default() };
    let (config, _) = Config::load(&sources).expect("a valid configuration");
    Config { primaries: Vec::new(), ..config }
}
