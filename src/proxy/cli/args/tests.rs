use super::*;

#[test]
fn times_are_written_with_their_unit() {
    for (text, ms) in [("500ms", 500), ("30s", 30_000), ("10m", 600_000), ("1h30m", 5_400_000), (" 2d ", 172_800_000)] {
        assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
    }
    for (text, ms) in [("0", 0), ("0s", 0), ("5min", 300_000), ("30 s", 30_000), ("1.5s", 1_500), ("0.001h", 3_600)] {
        assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
    }
    let too_long = ["99999999999999999999s", "18446744073709551615s", "18446744073709551615s 1000ms"];
    for invalid in ["", "30", "s", "-5s", "1,000s", "10x", "30s5", "5M", "500us"].into_iter().chain(too_long) {
        let error = duration(invalid).expect_err(invalid);
        assert!(error.contains("write 500ms, 30s, 10m"), "{error}");
    }
    assert_eq!(
        [500, 30_000, 90_000, 600_000].map(|ms| shown(Duration::from_millis(ms))),
        ["500ms", "30s", "90s", "10m"]
    );
}

#[test]
fn all_subcommands_accept_the_same_proxy_arguments() {
    let asked = |line: &[&str]| {
        let parsed = Arguments::try_parse_from([&["redlock-proxy"], line].concat()).ok()?;
        let proxies = match parsed.command? {
            Command::Ping(ping) => ping.proxies,
            Command::Break(lock) => lock.proxies,
            Command::Primaries(PrimariesArgs { action, proxies, .. }) => match action {
                Some(PrimariesAction::Apply { proxies, .. } | PrimariesAction::Begin { proxies, .. }) => proxies,
                _ => proxies,
            },
            _ => return None,
        };
        Some(proxies.named().join(" "))
    };
    for line in [&["ping"][..], &["break", "key"], &["primaries"], &["primaries", "apply"]] {
        for (words, named) in [(&["a:1,b:2"][..], "a:1 b:2"), (&["--via", "a:1", "--via", "b:2"], "a:1 b:2")] {
            assert_eq!(asked(&[line, words].concat()).as_deref(), Some(named), "{line:?} {words:?}");
        }
        assert_eq!(asked(&[line, &["a:1", "--via", "b:2"]].concat()), None, "{line:?}");
    }
    let url = |url: &str| named_proxies(&[], Some(url.to_owned())).join(" ");
    assert_eq!((url("redis://:pw@a,b:1"), url(" ")), ("redis://:pw@a b:1".to_owned(), LISTEN_DEFAULT.to_owned()));
}
