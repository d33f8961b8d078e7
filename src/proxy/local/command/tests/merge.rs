use super::*;

fn question(line: &str) -> CommandQuery {
    let mut words: Vec<Bytes> = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    let entry = table::find(&words).expect("a command of the table");
    let Action::Local(command) = entry.action else { panic!("{line}") };
    words.drain(..entry.name_words().min(words.len()));
    CommandQuery::of(&LocalRequest { command, arguments: words }).expect("of the COMMAND family")
}

fn asked(line: &str) -> (String, Merge) {
    match question(line) {
        CommandQuery::Ask(merge) => {
            let words: Vec<_> = merge.words.iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect();
            (words.join(" "), merge)
        }
        CommandQuery::Known(reply) => panic!("{line}: {reply:?}"),
    }
}

fn merge(line: &str, answer: &str, version: Version) -> String {
    String::from_utf8(asked(line).1.merge(answer.as_bytes(), version).to_vec()).expect("text")
}

#[test]
fn command_query_about_the_upstream_is_passed_unchanged() {
    for line in
        ["COMMAND INFO get nope", "COMMAND GETKEYS get a", "COMMAND GETKEYSANDFLAGS set a b", "COMMAND LIST FILTERBY"]
    {
        let (words, merge) = asked(line);
        assert_eq!(words, line);
        assert_eq!(&merge.merge(b"*1\r\n*-1\r\n", Version::Resp2)[..], b"*1\r\n*-1\r\n");
    }
}

#[test]
fn queries_about_only_lock_commands_skip_the_upstream() {
    for line in
        ["COMMAND INFO rlock RUNLOCK", "COMMAND DOCS rextend", "COMMAND GETKEYS rlock a 100", "COMMAND GETKEYS rlock"]
    {
        assert!(matches!(question(line), CommandQuery::Known(_)), "{line}");
    }
}

#[test]
fn lock_commands_are_counted_and_listed_before_the_upstreams() {
    assert_eq!(merge("COMMAND COUNT", ":240\r\n", Version::Resp2), ":250\r\n");
    let listed = "*11\r\n$5\r\nrlock\r\n$7\r\nrunlock\r\n$7\r\nrextend\r\n$6\r\nrmlock\r\n\
                  $8\r\nrmunlock\r\n$8\r\nrmextend\r\n$8\r\nrinspect\r\n$10\r\nrprimaries\r\n\
                  $6\r\nrlocks\r\n$6\r\nrbreak\r\n$3\r\nget\r\n";
    assert_eq!(merge("COMMAND LIST", "*1\r\n$3\r\nget\r\n", Version::Resp2), listed);
    let filtered = "~3\r\n$5\r\nrlock\r\n$6\r\nrlocks\r\n$3\r\nget\r\n";
    assert_eq!(merge("COMMAND LIST FILTERBY PATTERN rl*", "~1\r\n$3\r\nget\r\n", Version::Resp3), filtered);
    let all = merge("COMMAND", "*1\r\n*1\r\n$3\r\nget\r\n", Version::Resp2);
    assert!(all.starts_with("*11\r\n*10\r\n$5\r\nrlock\r\n:-3\r\n") && all.ends_with("*1\r\n$3\r\nget\r\n"), "{all}");
}

#[test]
fn entries_asked_for_by_name_come_in_the_order_of_the_names() {
    let (words, _) = asked("COMMAND INFO get rlock nope");
    assert_eq!(words, "COMMAND INFO get nope");
    let merged = merge("COMMAND INFO get rlock nope", "*2\r\n*1\r\n$3\r\nget\r\n*-1\r\n", Version::Resp2);
    assert!(merged.starts_with("*3\r\n*1\r\n$3\r\nget\r\n*10\r\n$5\r\nrlock\r\n"), "{merged}");
    assert!(merged.ends_with("*-1\r\n"), "{merged}");
}

#[test]
fn documentation_is_a_map_of_both_in_either_protocol() {
    let flat = merge("COMMAND DOCS get rlock", "*2\r\n$3\r\nget\r\n*0\r\n", Version::Resp2);
    assert!(flat.starts_with("*4\r\n$3\r\nget\r\n*0\r\n$5\r\nrlock\r\n*"), "{flat}");
    let map = merge("COMMAND DOCS", "%1\r\n$3\r\nget\r\n%0\r\n", Version::Resp3);
    assert!(map.starts_with("%11\r\n$3\r\nget\r\n%0\r\n$5\r\nrlock\r\n%"), "{map}");
}

#[test]
fn an_error_about_all_commands_is_left_as_it_is() {
    let loss = "-ERR syntax error\r\n";
    for line in ["COMMAND", "COMMAND DOCS", "COMMAND INFO", "COMMAND LIST", "COMMAND LIST FILTERBY PATTERN rl*"] {
        assert_eq!(merge(line, loss, Version::Resp2), loss, "{line}");
    }
    for line in ["COMMAND COUNT", "COMMAND INFO get rlock", "COMMAND GETKEYS get a"] {
        assert_eq!(merge(line, loss, Version::Resp2), loss, "{line}");
    }
    assert!(asked("COMMAND DOCS").1.alone().is_none() && asked("COMMAND COUNT").1.alone().is_none());
}

#[test]
fn lock_commands_are_documented_by_name_without_the_upstream() {
    let documented = merge("COMMAND DOCS get rlock", "-ERR syntax error\r\n", Version::Resp3);
    assert!(documented.starts_with("%1\r\n$5\r\nrlock\r\n"), "{documented}");
    assert!(asked("COMMAND DOCS get rlock").1.alone().is_some());
    // An authentication error is passed on instead.
    let refused = "-NOAUTH Authentication required.\r\n";
    assert_eq!(merge("COMMAND DOCS get rlock", refused, Version::Resp2), refused);
}

#[test]
fn a_reply_of_unexpected_shape_is_passed_unchanged() {
    for answer in ["+OK\r\n", "*x\r\n", "$3\r\nabc\r\n", "*2\r\n*1\r\n$3\r\nget\r\n", ""] {
        assert_eq!(merge("COMMAND INFO get rlock nope", answer, Version::Resp2), answer);
    }
}
