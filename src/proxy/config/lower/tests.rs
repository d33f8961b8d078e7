use super::*;
use crate::config::{Flag, Sources};

/// The simulation starts from the former, and must meet what users get.
#[test]
fn defaults_of_the_locks_crate_are_those_of_the_configuration() {
    let (key, value) = ("primaries".to_owned(), "a:1,b:1,c:1".to_owned());
    let flags = vec![Flag { name: "--primary".to_owned(), key, value, entry: false }];
    let (config, _) = Config::load(&Sources { flags, ..Sources::default() }).expect("a valid configuration");
    assert_eq!(PrimariesConfig::new(config.primaries.clone()), Some((&config).into()));
}
