use super::*;

#[test]
fn clap_definition_is_valid() {
    Arguments::command().debug_assert();
}

#[test]
fn hidden_subcommands_are_not_proposed() {
    let said = |word: &str| {
        let error = Arguments::try_parse_from(["redlock-proxy", word]).expect_err("no subcommand");
        without_hidden(error).to_string()
    };
    for (word, proposed) in [("lokcs", "locks"), ("primary", "primaries")] {
        assert!(said(word).contains(&format!("'{proposed}'")), "{}", said(word));
    }
    for word in ["exec", "exec-primar", "keep-loc", "end-by-signa"] {
        let said = said(word);
        let is_hidden_shown = ["'exec-primary'", "'exec-command'", "'keep-lock'", "'end-by-signal'"]
            .iter()
            .any(|hidden| said.contains(hidden));
        assert!(said.contains("unrecognized subcommand") && !is_hidden_shown, "{said}");
    }
}

#[test]
fn exec_passes_its_arguments_through_unchanged() {
    for first in ["--port", "-h", "--help", "--", "--parent", ""] {
        let words = ["/bin/redis-server", first, "1", "--", "-x", "--help"];
        let mut command = exec::killed_with_parent(exec::Purpose::Primary).expect("the path of this executable");
        command.args(words);
        let line = std::iter::once(command.get_program()).chain(command.get_args());
        let parsed = parse(line.map(OsString::from)).expect("the arguments are valid");
        let Some(Command::ExecPrimary(primary)) = parsed.command else { panic!("another command") };
        assert_eq!(primary.command, words);
    }
}

#[test]
fn wait_duration_requires_a_unit() {
    let wait = |text: &str| {
        let line = ["redlock-proxy", "primaries", "--wait", text];
        match parse(line.map(OsString::from)).map(|arguments| arguments.command) {
            Ok(Some(Command::Primaries(primaries))) => primaries.wait.map(|wait| wait.as_millis()),
            _ => None,
        }
    };
    assert_eq!(["5m", "30s", "500ms", "1h30m"].map(wait), [Some(300_000), Some(30_000), Some(500), Some(5_400_000)]);
    for invalid in ["5", "m", "-1s", "5M", "99999999999999999999s", "18446744073709551615h"] {
        assert_eq!(wait(invalid), None, "{invalid}");
    }
}

#[test]
fn dev_starts_three_primaries_unless_told_otherwise() {
    let dev = |line: &[&str]| match parse([&["redlock-proxy", "dev"], line].concat().iter().map(OsString::from)) {
        Ok(Arguments { command: Some(Command::Dev(dev)), .. }) => Ok(dev),
        Ok(_) => panic!("another command"),
        Err(exit) => Err(exit),
    };
    let plain = dev(&[]).expect("the arguments are valid");
    assert_eq!((plain.primaries, plain.server, plain.listen), (3, None, None));
    let full =
        dev(&["--primaries", "5", "--server", "/x", "--listen", "127.0.0.1:0"]).expect("the arguments are valid");
    assert_eq!((full.primaries, full.server), (5, Some("/x".into())));
    assert_eq!(full.listen.map(|address| address.to_string()).as_deref(), Some("127.0.0.1:0"));
    for invalid in [["--primaries", "0"], ["--primaries", "10"], ["--listen", "nowhere"]] {
        assert_eq!(dev(&invalid).expect_err("wrong"), Exit::Usage, "{invalid:?}");
    }
}
