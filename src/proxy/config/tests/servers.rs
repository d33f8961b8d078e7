//! Tests of server lists and the quorum.

use std::assert_matches;
use std::str::FromStr as _;

use super::*;

#[test]
fn listen_accepts_addresses_but_no_primary_settings() {
    let key = &keys::LISTEN;
    let shown =
        |given: Given| given.config().listen.iter().map(|listen| listen.address.to_string()).collect::<Vec<_>>();
    assert_eq!(shown(three_primaries()), ["127.0.0.1:6379"]);
    assert_eq!(shown(three_primaries().key(Source::File, key, "[127.0.0.1:1, 'unix:/s']")), ["127.0.0.1:1", "unix:/s"]);
    assert_eq!(
        shown(three_primaries().key(Source::Variable, key, "[::1]:1 , localhost:2")),
        ["[::1]:1", "localhost:2"]
    );
    assert_eq!(
        shown(three_primaries().key(Source::Flag, key, "localhost:0,localhost:0")),
        ["localhost:0", "localhost:0"]
    );
    let repeated = three_primaries().entry("--listen", "listen", "a:1").entry("--listen", "listen", "b:2");
    assert_eq!(shown(repeated), ["a:1", "b:2"]);

    let sixteen: Vec<String> = (1..=16).map(|port| format!("h:{port}")).collect();
    assert_eq!(shown(three_primaries().key(Source::Variable, key, &sixteen.join(","))), sixteen);
    for (text, expected) in [
        ("listen: [a:1,\n  redis://u:hidden@b:2]\n", "redlock.yaml:2: listen[1]: an address to listen on has no user"),
        ("listen: ['redis://a:1/3']\n", "redlock.yaml:1: listen[0]: an address to listen on has no database"),
        ("listen:\n  - A:1\n  - a:1\n", "redlock.yaml:3: listen[1]: a:1 is listed twice; keep one"),
        (
            "listen:\n  - host\n",
            "redlock.yaml:2: listen[0]: the address has no port; write `host:port`, as in `127.0.0.1:6379`",
        ),
        ("listen:\n  - 6379\n", "redlock.yaml:2: listen[0]: is an integer, not text; put it in quotes"),
        ("listen: []\n", "redlock.yaml:1: listen: has 0 entries; expected: addresses, 1 to 16 of them"),
        ("listen:\n", "redlock.yaml:1: listen: is nothing; it must be a list"),
    ] {
        let refusal = three_primaries().file(text).refusal();
        assert!(refusal.starts_with(expected), "{text}: {refusal}");
        assert!(!refusal.contains("hidden"), "{refusal}");
    }
    // A single entry is accepted in place of a list.
    for text in ["listen: a:1\n", "listen: {address: 'a:1'}\n"] {
        assert_eq!(shown(three_primaries().file(text)), ["a:1"], "{text}");
    }
    assert_eq!(shown(three_primaries().file("listen: 'a:1, b:2'\n")), ["a:1", "b:2"]);
    let refusal = three_primaries().key(Source::Variable, key, &format!("{},h:17", sixteen.join(","))).refusal();
    assert_eq!(refusal, "REDLOCK_PROXY_LISTEN: listen: has 17 entries; expected: addresses, 1 to 16 of them");
}

#[test]
fn an_address_may_serve_locks_only() {
    let text = "listen:\n  - a:1\n  - {address: 'b:2', locks_only: true}\n  - {address: 'c:3', locks_only: false}\n";
    let given = three_primaries().file(text);
    let served = |given: &Given| {
        let listen = given.config().listen;
        listen.iter().map(|one| (one.address.to_string(), one.locks_only)).collect::<Vec<_>>()
    };
    let expected = [("a:1".to_owned(), false), ("b:2".to_owned(), true), ("c:3".to_owned(), false)];
    assert_eq!(served(&given), expected);
    assert_eq!(served(&nothing().file(given.load().expect("valid").to_yaml())), expected);
    for (text, expected) in [
        ("- {locks_only: true}\n", "2: listen[0]: has no address; write `address: host:port`"),
        ("- address: a:1\n  locks_only: 1\n", "3: listen[0].locks_only: is an integer, not a boolean"),
        ("- address: a\n", "2: listen[0].address: the address has no port; write `host:port`, as in `127.0.0.1:6379`"),
        (
            "- address: a:1\n  upstream: b:1\n",
            "3: listen[0].upstream: is not known here; `address`, `locks_only`, `replicas`, `mode`, `group` and `tls`",
        ),
        ("- a:1\n- address: a:1\n", "3: listen[1]: a:1 is listed twice; keep one"),
    ] {
        let refusal = three_primaries().file(format!("listen:\n{text}")).refusal();
        assert!(refusal.starts_with(&format!("redlock.yaml:{expected}")), "{text}: {refusal}");
        assert_eq!(refusal.lines().count(), 1, "{refusal}");
    }
}

#[test]
fn primaries_are_addresses_or_mappings() {
    let endpoint = |host: &str, user: Option<&str>, password: Option<&str>, database| Endpoint {
        address: Address::Tcp { host: host.to_owned(), port: 1 },
        user: user.map(str::to_owned),
        password: password.map(|password| Secret::new(password.to_owned())),
        database,
        tls: None,
        name: None,
    };
    let given = nothing();
    let file = given.write("secret", "from the file\nnot this\n");
    let text = format!(
        "primaries:
  - a:1
  - redis://u:p%40ss@b:1/7
  - {{address: 'c:1', user: me, password: '${{PASSWORD}}'}}
  - address: redis://d:1/2
    password_file: {file}
  - address: e:1
    password: ''
"
    );
    let given = given.file(text).variable("PASSWORD", "from the environment");
    let expected = [
        endpoint("a", None, None, 0),
        endpoint("b", Some("u"), Some("p@ss"), 7),
        endpoint("c", Some("me"), Some("from the environment"), 0),
        endpoint("d", None, Some("from the file"), 2),
        endpoint("e", None, None, 0),
    ]
    .map(PrimaryAddress::Server);
    assert_eq!(given.config().primaries, expected);

    let by_comma = nothing().variable("REDLOCK_PROXY_PRIMARIES", "a:1, redis://u:p%40ss@b:1/7").config();
    assert_eq!(by_comma.primaries, expected[..2]);
    let substituted = nothing().file("primaries: ${LIST}\n").variable("LIST", "a:1,redis://u:p%40ss@b:1/7").config();
    assert_eq!(substituted.primaries, expected[..2]);
}

#[test]
fn invalid_primary_is_reported_with_its_line() {
    for (text, expected) in [
        ("- a:1\n- A:1\n", "3: primaries[1]: is the same server as primaries[0]; it has one vote, name it once"),
        ("- '[::1]:1'\n- '[0:0::1]:1'\n", "3: primaries[1]: is the same server as primaries[0]"),
        ("- redis://a:1/1\n- redis://a:1/2\n", "3: primaries[1]: is the same server as primaries[0]"),
        ("- a:0\n", "2: primaries[0]: the port is 0; write 1 to 65535"),
        ("- {user: me, password: hidden}\n", "2: primaries[0]: has no address; write `address: host:port`"),
        ("- {address: a:1, user: me}\n", "2: primaries[0]: has a user but no password; give both or none"),
        ("- redis://me@a:1\n", "2: primaries[0]: has a user but no password; give both or none"),
        ("- address: redis://u:hidden@a:1\n  user: v\n", "2: primaries[0]: has its user in two places; keep one"),
        (
            "- address: redis://u:hidden@a:1\n  password: p\n",
            "2: primaries[0]: has its password in two places; keep one",
        ),
        ("- address: a:1\n  db: 3\n", "3: primaries[0].db: is not known here; `address`, `user`, `password`"),
        ("- address: a:1\n  address: b:1\n", "3: primaries[0].address: is given twice; keep one"),
        ("- address: a:1\n  password: 123\n", "3: primaries[0].password: is an integer, not text; put it in quotes"),
        ("- address: a:1\n  password: [hidden]\n", "3: primaries[0].password: is a list, not text"),
        ("- address: a:1\n  password: $hidden\n", "3: primaries[0].password: a `$` that begins neither"),
        (
            "- address: a:1\n  password_file: /nowhere\n",
            "3: primaries[0].password_file: \"/nowhere\" cannot be read: No such",
        ),
        ("- ~\n", "2: primaries[0]: has no value; write text"),
        ("- [a:1]\n", "2: primaries[0]: is a list, not text"),
    ] {
        let refusal = nothing().file(format!("primaries:\n{text}")).refusal();
        assert!(refusal.starts_with(&format!("redlock.yaml:{expected}")), "{text}: {refusal}");
        assert!(!refusal.contains("hidden"), "{refusal}");
        assert_eq!(refusal.lines().count(), 1, "{refusal}");
    }
    let ten: Vec<String> = (1..=10).map(|port| format!("h:{port}")).collect();
    let refusal = nothing().variable("REDLOCK_PROXY_PRIMARIES", &ten.join(",")).refusal();
    assert_eq!(refusal, "REDLOCK_PROXY_PRIMARIES: primaries: has 10 entries; expected: addresses, 1 to 9 of them");
    assert_eq!(nothing().variable("REDLOCK_PROXY_PRIMARIES", &ten[..9].join(",")).config().primaries.len(), 9);
    let refusal = nothing().entry("--primary", "primaries", "a:1").entry("--primary", "primaries", "b").refusal();
    assert_eq!(refusal, "--primary: primaries[1]: the address has no port; write `host:port`, as in `127.0.0.1:6379`");
}

#[test]
fn missing_primaries_error_suggests_two_fixes() {
    let text = "primaries: none is named; name them with --primary or --cluster, or try `redlock-proxy dev`";
    assert_eq!(nothing().refusal(), text);
    assert_eq!(nothing().file("attempts: 3\n").refusal(), format!("redlock.yaml: {text}"));
}

#[test]
fn even_or_single_primary_count_warns() {
    let warnings = |primaries: &str| nothing().variable("REDLOCK_PROXY_PRIMARIES", primaries).warnings();
    let place = "REDLOCK_PROXY_PRIMARIES: primaries: ";
    assert_eq!(
        warnings("a:1"),
        [format!("{place}one primary gives no redundancy: when it is down, no lock can be taken; configure three")]
    );
    let even = warnings("a:1,b:1,c:1,d:1");
    assert_eq!(even, [format!("{place}4 primaries tolerate the loss of 1, and so do 3; configure an odd number")]);
    assert_matches!(warnings("a:1,b:1,c:1")[..], []);
    assert_matches!(warnings("a:1,b:1,c:1,d:1,e:1")[..], []);
}

#[test]
fn a_quorum_is_the_majority_or_more() {
    let key = &keys::QUORUM;
    assert_eq!(three_primaries().config().quorum, Quorum::majority(3).expect("three"));
    assert_eq!(three_primaries().key(Source::File, key, "null").config().quorum.needed(), 2);
    for source in SOURCES {
        let with = |value: &str| three_primaries().key(source, key, value);
        for needed in [2, 3] {
            assert_eq!(with(&needed.to_string()).config().quorum, Quorum::new(needed, 3).expect("possible"));
        }
        for wrong in ["-1", "0", "1", "4", "18446744073709551618"] {
            let expected = format!(
                "{}{wrong} of 3 primaries is not a valid quorum; expected: the majority, 2, to 3",
                source.place(key)
            );
            assert_eq!(with(wrong).refusal(), expected);
        }
    }
    assert!(three_primaries().key(Source::File, key, "half").refusal().contains("`half` is not an integer"));
    assert!(three_primaries().key(Source::Flag, key, "half").refusal().contains("`half` is not an integer"));
}

#[test]
fn upstream_is_optional_and_written_like_a_primary() {
    let key = &keys::UPSTREAM;
    let endpoint = |user: Option<&str>, password: Option<&str>, database| Endpoint {
        address: Address::Tcp { host: "u".to_owned(), port: 1 },
        user: user.map(str::to_owned),
        password: password.map(|password| Secret::new(password.to_owned())),
        database,
        tls: None,
        name: None,
    };
    assert_eq!(three_primaries().config().upstream, None);
    assert_eq!(three_primaries().key(Source::File, key, "null").config().upstream, None);
    assert_eq!(three_primaries().key(Source::Variable, key, "").config().upstream, None);
    for source in SOURCES {
        let with = |value: &str| three_primaries().key(source, key, value);
        assert_eq!(with("u:1").config().upstream, Some(Upstream::Server(endpoint(None, None, 0))));
        assert_eq!(
            with("redis://me:p%40ss@u:1/3").config().upstream,
            Some(Upstream::Server(endpoint(Some("me"), Some("p@ss"), 3)))
        );
        let unix = Endpoint::from_str("unix:/run/u.sock").expect("an address");
        assert_eq!(with("unix:/run/u.sock").config().upstream, Some(Upstream::Server(unix)));
        assert!(with("u").refusal().starts_with(&format!("{}the address has no port", source.place(key))));
        assert!(with("u:0").refusal().contains("the port is 0"));
        let itself = format!("{}is one of the primaries: ", source.place(key));
        let warnings = with("b:2").warnings();
        assert!(warnings.len() == 1 && warnings[0].starts_with(&itself), "{warnings:?}");
    }
    let given = nothing();
    let file = given.write("secret", "from the file\n");
    let given =
        given.file(format!("primaries: [a:1, b:1, c:1]\nupstream: {{address: 'u:1', password_file: {file}}}\n"));
    assert_eq!(given.config().upstream, Some(Upstream::Server(endpoint(None, Some("from the file"), 0))));
    assert!(
        given.yaml().contains("upstream: # redlock.yaml:2\n  address: \"u:1\"\n  password_file: "),
        "{}",
        given.yaml()
    );
    assert_eq!(nothing().file(given.load().expect("valid").to_yaml()).config().upstream, given.config().upstream);
    let refusal = three_primaries().file("upstream:\n  address: u:1\n  pasword: hidden\n").refusal();
    assert!(refusal.starts_with("redlock.yaml:3: upstream.pasword: is not known here"), "{refusal}");
}

#[test]
fn remote_listener_without_password_warns_once() {
    let listen = |addresses: &str| three_primaries().flag("listen", addresses);
    for local in ["127.0.0.1:1", "127.8.8.8:1", "[::1]:1", "localhost:1", "unix:/s"] {
        assert!(listen(local).warnings().is_empty(), "{local}");
    }
    let expected = ["--set listen: listen: other machines may connect, and there is no auth.password"];
    for open in ["0.0.0.0:1", "[::]:1", "10.0.0.1:1,10.0.0.2:1", "example.com:1", "127.0.0.1:1,0.0.0.0:2"] {
        assert_eq!(listen(open).flag("auth.allow_anonymous", "true").warnings(), expected, "{open}");
        let warnings = listen(open).warnings();
        assert!(matches!(&warnings[..], [only] if only.contains("are refused")), "{open}: {warnings:?}");
        assert!(listen(open).flag("auth.password", "hidden").warnings().is_empty(), "{open}");
    }
}

#[test]
fn the_upstream_may_be_several_servers() {
    let key = &keys::UPSTREAM;
    let servers = |texts: &[&str]| {
        let servers = texts.iter().map(|text| Endpoint::from_str(text).expect("an address"));
        Some(Upstream::Servers(servers.collect()))
    };
    let in_file = three_primaries().key(Source::File, key, "[u:1, {address: 'v:1', password: p}]");
    assert_eq!(in_file.config().upstream, servers(&["u:1", "redis://:p@v:1"]));
    for source in [Source::Variable, Source::Flag] {
        let with = |value: &str| three_primaries().key(source, key, value).config().upstream;
        assert_eq!(with("u:1, redis://:p@v:1"), servers(&["u:1", "redis://:p@v:1"]));
        // A comma in a password does not make the value a list.
        let one = Endpoint::from_str("redis://:p,q@v:1").expect("an address");
        assert_eq!(with("redis://:p,q@v:1"), Some(Upstream::Server(one)));
    }
    let given = three_primaries().file("upstream: [u:1, 'redis://v:1/3']\n");
    assert_eq!(nothing().file(given.load().expect("valid").to_yaml()).config().upstream, given.config().upstream);
    assert!(three_primaries().file("upstream: [u:1, b:2]\n").warnings()[0].contains("is one of the primaries"));
    for (text, expected) in [
        ("[u:1, U:1]", "1: upstream[1]: u:1 is listed twice; keep one"),
        ("[]", "1: upstream: has 0 entries; expected:"),
        ("[u:1, v]", "1: upstream[1]: the address has no port"),
    ] {
        let refusal = three_primaries().file(format!("upstream: {text}\n")).refusal();
        assert!(refusal.starts_with(&format!("redlock.yaml:{expected}")), "{refusal}");
    }
}

#[test]
fn the_upstream_may_be_a_service_that_sentinel_watches() {
    let text = "upstream:
  sentinels: ['s:26379', 'redis://:guard@t:26379']
  service: main
  user: me
  password: hidden
  database: 3
";
    let given = three_primaries().file(text);
    let Some(Upstream::Service(service)) = given.config().upstream else { panic!("another upstream") };
    let sentinels = ["s:26379", "redis://:guard@t:26379"].map(|text| Endpoint::from_str(text).expect("an address"));
    assert_eq!((service.sentinels.as_slice(), service.name.as_str()), (sentinels.as_slice(), "main"));
    let server = Endpoint::from_str("redis://me:hidden@a:1/3").expect("an address");
    assert_eq!(service.server(server.address.clone()), server);
    let yaml = given.yaml();
    assert!(!yaml.contains("hidden") && !yaml.contains("guard"), "{yaml}");
    let again = nothing().file(given.load().expect("valid").to_yaml()).config().upstream;
    let Some(Upstream::Service(again)) = again else { panic!("another upstream: {yaml}") };
    assert_eq!((again.name, again.user, again.database), (service.name, service.user, service.database));
    for (text, expected) in [
        ("{service: main}", "1: upstream: needs both; write `sentinels: ["),
        ("{sentinels: ['s:1']}", "1: upstream: needs both; write `sentinels: ["),
        ("{sentinels: 7, service: main}", "1: upstream.sentinels: is an integer; it must be a list"),
        ("{sentinels: [], service: main}", "1: upstream.sentinels: has 0 entries"),
        ("{sentinels: [s], service: main}", "1: upstream.sentinels[0]: the address has no port"),
        ("{sentinels: ['s:1'], service: main, address: 'a:1'}", "1: upstream.address: is not known here; `sentinels`"),
        ("{sentinels: ['s:1'], service: main, user: me}", "1: upstream: has a user but no password"),
        ("{sentinels: ['s:1'], service: main, database: -1}", "1: upstream.database: -1 is out of range"),
    ] {
        let refusal = three_primaries().file(format!("upstream: {text}\n")).refusal();
        assert!(refusal.starts_with(&format!("redlock.yaml:{expected}")), "{text}: {refusal}");
        assert_eq!(refusal.lines().count(), 1, "{refusal}");
    }
}

#[test]
fn invalid_entries_and_mappings_are_refused() {
    for (key, value, expected) in [
        ("listen", "{address: 'unix:/a', mode: 660}", "is no mode; write octal digits in quotes"),
        ("listen", "{address: 'unix:/a', mode: '0999'}", "is no mode"),
        ("listen", "{address: 'unix:/a', group: no-such-group}", "is not in /etc/group"),
        ("listen", "{address: '127.0.0.1:1', mode: '0660'}", "is no Unix socket"),
        ("listen", "{address: '127.0.0.1:1', replicas: true}", "list all servers in `upstream`, or use sentinels"),
        ("listen", "{address: '127.0.0.1:1', replicas: true, locks_only: true}", "has `locks_only` and `replicas`"),
        ("upstream", "{sentinels: ['a:1'], password: hidden", "is no mapping"),
        ("upstream", "{sentinels: ['a:1'], service: s, address_map: {b: 'c:1'}}", "the address has no port"),
        ("auth.second_password", "hidden", "requires auth.password"),
    ] {
        let refusal = three_primaries().flag(key, value).refusal();
        assert!(refusal.contains(expected) && !refusal.contains("hidden"), "{value}: {refusal}");
    }
    assert!(nothing().flag("upstream", "a:1").flag("adopt", "lock:*").refusal().contains("none is configured"));
}

#[test]
fn check_output_of_a_relay_only_proxy_loads_again() {
    let given = nothing().flag("upstream", "{sentinels: ['a:1'], service: s, address_map: {'b:1': 'c:2'}}");
    let given = given.flag("listen", "{address: 'unix:/a', mode: '660', group: root, replicas: true}");
    let (config, again) = (given.config(), nothing().file(given.yaml()).config());
    assert_eq!((again.listen, again.upstream, again.primaries), (config.listen, config.upstream, vec![]));
}
