use super::*;

#[test]
fn full_cache_still_learns_the_newest_command() {
    let commands = LearnedCommands::default();
    for number in 0..3 * MAX_LEARNED {
        let name = format!("made-up-{number}");
        commands.learn(name.as_bytes(), b"*1\r\n*-1\r\n");
        assert_eq!(commands.is_plain(name.as_bytes()), Some(false));
        assert!(commands.0.len() <= MAX_LEARNED);
    }
}

#[test]
fn command_info_decides_whether_a_command_is_plain() {
    let described = |first_key: u8, flag: &str, category: &str| {
        format!(
            "*1\r\n*7\r\n$5\r\nfetch\r\n:2\r\n*2\r\n+{flag}\r\n+fast\r\n:{first_key}\r\n:1\r\n:1\r\n*2\r\n+{category}\r\n+@fast\r\n"
        )
    };
    let is_plain = |answer: String| describes_plain_command(answer.as_bytes());
    assert!(is_plain(described(1, "readonly", "@read")));
    assert!(is_plain(described(1, "readonly", "@read").replace("+fast", "$4\r\nfast")));
    assert!(!is_plain(described(0, "readonly", "@read")), "it has no keys");
    assert!(!is_plain(described(1, "blocking", "@read")));
    assert!(!is_plain(described(1, "blocking", "@read").replace("+blocking", "$8\r\nblocking")));
    assert!(!is_plain(described(1, "module", "@read")), "it may block without the flag");
    assert!(!is_plain(described(1, "readonly", "@transaction")), "it affects transactions, like WATCH");
    for nothing in ["*1\r\n*-1\r\n", "*1\r\n$-1\r\n", "*0\r\n", "-NOPERM no\r\n", ""] {
        assert!(!is_plain(nothing.to_owned()), "{nothing:?}");
    }
}
