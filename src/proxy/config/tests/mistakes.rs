//! Tests of addresses as new users write them: several in one flag, too few, and the proxy's own.

use super::*;

fn primary_flag(value: &str) -> Given {
    nothing().entry("--primary", "primaries", value)
}

#[test]
fn one_entry_may_hold_several_addresses() {
    for given in [
        primary_flag("a:1,b:2,c:3"),
        primary_flag("a:1, b:2").entry("--primary", "primaries", "c:3"),
        primary_flag("[a:1, b:2, c:3]"),
        primary_flag("redis://:x@a:1,redis://:x@b:2,redis://:x@c:3"),
        nothing().flag("primaries", "a:1,b:2,c:3"),
        nothing().variable("REDLOCK_PROXY_PRIMARIES", "a:1,b:2,c:3"),
        nothing().file("primaries: a:1,b:2,c:3\n"),
        nothing().file("primaries:\n  - a:1,b:2\n  - c:3\n"),
    ] {
        let primaries: Vec<String> = given.config().primaries.iter().map(ToString::to_string).collect();
        assert_eq!(primaries, ["a:1", "b:2", "c:3"], "{:?}", given.sources);
    }
    assert_eq!(three_primaries().entry("--listen", "listen", "127.0.0.1:7,[::1]:7").config().listen.len(), 2);
    let config = nothing().entry("--cluster", "cluster", "a:1,b:2").config();
    assert!(matches!(&config.primaries[0], PrimaryAddress::Slot { cluster, .. } if cluster.seeds.len() == 2));
    let config = three_primaries().flag("upstream", "{sentinels: ['s:1,t:2'], service: main}").config();
    assert_eq!(config.upstream.expect("it is set").endpoints().len(), 2);
}

#[test]
fn a_comma_in_a_password_does_not_split_the_entry() {
    let config = primary_flag("redis://:x,y:1@a:1").config();
    assert_eq!(fixed(&config.primaries[0]).password, Some(Secret::new("x,y:1".to_owned())));
}

#[test]
fn a_mistake_in_a_list_gets_no_hint_about_ipv6() {
    for (given, expected) in [
        (primary_flag("a:1,b,c:3"), "--primary: primaries[1]: the address has no port"),
        (
            nothing().file("primaries:\n  - a:1,b:2\n  - c:3,d\n"),
            "redlock.yaml:3: primaries[1]: the address has no port",
        ),
        (three_primaries().flag("upstream", "u:1,v,w:1"), "upstream[1]: the address has no port"),
        (primary_flag("a:1 b:2 c:3"), "with commas"),
        (nothing().variable("REDLOCK_PROXY_PRIMARIES", "a:1;b:2;c:3"), "with commas"),
        (nothing().file("primaries: a:1 b:2 c:3\n"), "with commas"),
    ] {
        let refusal = given.refusal();
        assert!(refusal.contains(expected), "{refusal}");
    }
}

#[test]
fn two_primaries_are_said_to_give_no_redundancy() {
    for source in SOURCES {
        let text = "two primaries give no redundancy: when either is down, no lock can be taken; configure three";
        assert_eq!(
            nothing().key(source, &keys::PRIMARIES, "a:1,b:1").warnings(),
            [source.place(&keys::PRIMARIES) + text]
        );
    }
}

#[test]
fn an_upstream_that_is_the_proxy_is_refused() {
    for source in SOURCES {
        let given = |listen, upstream| three_primaries().flag("listen", listen).key(source, &keys::UPSTREAM, upstream);
        for (listen, upstream) in [
            ("127.0.0.1:7", "127.0.0.1:7"),
            ("127.0.0.1:7", "redis://:x@LOCALHOST:7/1"),
            ("0.0.0.0:7", "localhost:7"),
            ("[::]:7", "127.0.0.1:7"),
            ("10.0.0.5:7", "u:7,10.0.0.5:7"),
            ("unix:/run/p.sock", "unix:///run/p.sock"),
            ("0.0.0.0:7", "{sentinels: ['localhost:7'], service: main}"),
        ] {
            let refusal = given(listen, upstream).refusal();
            let is_explained = refusal.contains("is this proxy's own address");
            assert!(refusal.starts_with(&source.place(&keys::UPSTREAM)) && is_explained, "{refusal}");
        }
        for (listen, upstream) in [
            ("127.0.0.1:7", "127.0.0.1:8"),
            ("127.0.0.2:7", "localhost:7"),
            ("10.0.0.5:7", "127.0.0.1:7"),
            ("0.0.0.0:7", "u:7"),
        ] {
            given(listen, upstream).config();
        }
    }
}

/// A socket from systemd replaces the default address, and `run --primary` listens on no port.
#[test]
fn an_address_that_may_be_the_proxys_gets_a_warning() {
    let upstream = three_primaries().flag("upstream", "localhost:6379").warnings();
    assert!(upstream.concat().contains("localhost:6379 is this proxy's own address"), "{upstream:?}");
    let primary = primary_flag("localhost:6379,b:1,c:1").warnings();
    assert!(primary.concat().contains("localhost:6379 is also where this proxy listens"), "{primary:?}");
}
