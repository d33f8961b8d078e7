//! Tests the evaluation of lock code, Redis-compatible errors and refusals. `tests/suite/adopt` compares the replies
//! with those of real servers.

use proptest::prelude::*;
use redlock_resp::{Peeked, RequestDelimiter};

use super::*;
use crate::KeyChange::{Nothing, Overwrite, Release, Renew, Take};
use crate::limits::{SCRIPT_BYTES, SCRIPTS_CACHED, SCRIPTS_EVICTED};
use crate::one_key::WRITING;

const NOW_MS: u64 = 1_800_000_000_000;
const RELEASE: &str = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1])";

/// Evaluates the request `words` on a lock that the value `holder` holds for another 1,499 ms, or on a free lock if
/// that is `None`. `form` is the `adopt_scripts` description of the script whose text is `mine`.
fn described(form: &str, words: &[&str], holder: Option<&'static str>) -> Result<Evaluated, CommandError> {
    let own = (ScriptDigest::of(b"mine"), Form::parse(form).expect("a valid script description"));
    let adopt = Adopt::new(vec!["lock:*".to_owned()], HashMap::from([own])).expect("a pattern");
    let words: Vec<Bytes> = words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    let held = holder.map(|value| HeldKey::by_value(value.into(), 1_499));
    adopt.read(&words, 100, &ScriptTexts::default())?.evaluate(held.as_ref(), Some(NOW_MS))
}

fn run_words(words: &[&str], holder: Option<&'static str>) -> Result<Evaluated, CommandError> {
    described("release value same -> 1 0 0", words, holder)
}

fn run(line: &str, holder: Option<&'static str>) -> Result<KeyChange, CommandError> {
    Ok(run_words(&line.split(' ').collect::<Vec<_>>(), holder)?.change)
}

fn script(text: &str) -> Result<KeyChange, CommandError> {
    Ok(run_words(&["EVAL", text, "1", "lock:a", "me"], Some("me"))?.change)
}

#[test]
fn a_set_if_absent_takes_the_lock_whatever_the_order() {
    for (line, millis) in [
        ("SET lock:a me NX PX 30000", Some(30_000)),
        ("set lock:a me px 30000 nx", Some(30_000)),
        ("SET lock:a me EX 30 NX NX", Some(30_000)),
        ("SET lock:a me NX PX 1 PX 2", Some(2)),
        ("SET lock:a me NX PX 5 GET", Some(5)),
        ("SET lock:a me EXAT 1800000001 NX", Some(1_000)),
        ("SET lock:a me PXAT 1800000000001 NX", Some(1)),
        ("SETNX lock:a me", None),
    ] {
        assert_eq!(run(line, None), Ok(Take("me".into(), millis)), "{line}");
        assert_eq!(run(line, Some("me")), Ok(Nothing), "{line}");
    }
}

#[test]
fn a_lock_is_changed_by_its_value_or_by_its_key() {
    for (line, own, others) in [
        ("SET lock:a me XX PX 5", Renew(5), Overwrite("me".into(), Some(5))),
        ("SET lock:a me IFEQ me PX 5", Renew(5), Nothing),
        ("SET lock:a me XX KEEPTTL", Overwrite("me".into(), None), Overwrite("me".into(), None)),
        ("EXPIRE lock:a 5", Renew(5_000), Renew(5_000)),
        ("EXPIRE lock:a 5 NX", Nothing, Nothing),
        ("PEXPIRE lock:a 1499", Renew(1_499), Renew(1_499)),
        ("PEXPIREAT lock:a 1800000000005", Renew(5), Renew(5)),
        ("PEXPIREAT lock:a 5", Release, Release),
        ("DEL lock:a", Release, Release),
        ("unlink lock:a", Release, Release),
        ("GETDEL lock:a", Release, Release),
        ("GETEX lock:a", Nothing, Nothing),
        ("GETEX lock:a px 5", Renew(5), Renew(5)),
        ("GETEX lock:a EXAT 5", Release, Release),
        ("DELEX lock:a", Release, Release),
        ("DELEX lock:a ifeq me", Release, Nothing),
        ("DELIFEQ lock:a me", Release, Nothing),
        ("PEXPIRE lock:a 0", Release, Release),
        ("EXPIRE lock:a -1", Release, Release),
        ("EVAL mine 1 lock:a me me", Release, Nothing),
        ("EVAL mine 2 wake lock:a me me", Release, Nothing),
    ] {
        assert_eq!(
            [Some("me"), Some("you"), None].map(|holder| run(line, holder)),
            [own, others, Nothing].map(Ok),
            "{line}"
        );
    }
}

#[test]
fn a_shared_lock_has_no_value_to_read_and_equals_none() {
    let adopt = Adopt::new(vec!["k".to_owned()], HashMap::new()).expect("a pattern");
    let wrong_type = || Reply::from(CommandError::WrongType);
    for (line, reply) in [
        ("GET k", wrong_type()),
        ("GETDEL k", wrong_type()),
        ("GETEX k EX 5", wrong_type()),
        ("GETRANGE k 0 -1", wrong_type()),
        ("STRLEN k", wrong_type()),
        ("SET k me NX GET EX 5", wrong_type()),
        ("SET k me IFEQ me EX 5", Reply::Null),
        ("DELIFEQ k me", Reply::Integer(0)),
        ("DELEX k IFEQ me", Reply::Integer(0)),
        ("EVAL return(redis.call('get',KEYS[1])==ARGV[1])and(1)or(0) 1 k me", Reply::Integer(0)),
        ("EVAL return(redis.call('get',KEYS[1]))and(1)or(0) 1 k", Reply::Integer(1)),
        ("EVAL return(redis.pcall('get',KEYS[1])) 1 k", wrong_type()),
        ("MGET k", Reply::Array(vec![Reply::Null])),
        ("TYPE k", Reply::Status("zset".into())),
        ("SET k me NX EX 5", Reply::Null),
        ("SET k me XX EX 5", Reply::Null),
        ("DEL k", Reply::Integer(0)),
    ] {
        let words: Vec<Bytes> = line.split(' ').map(Bytes::from).collect();
        let code = adopt.read(&words, 9, &ScriptTexts::default()).expect(line);
        let evaluated = code.evaluate(Some(&HeldKey::by_record(b"", 1_000)), None).expect(line);
        assert_eq!((evaluated.replies, evaluated.change), (vec![reply], Nothing), "{line}");
    }
}

#[test]
fn described_script_follows_its_description() {
    let taken = || Take("me".into(), Some(9));
    for (form, arguments, free, own) in [
        ("extend value ttl_ms adds -> 1 0 0", "me 9 0", Nothing, Renew(1_508)),
        ("extend value ttl_ms adds -> 1 0 0", "me 9 1", Nothing, Renew(9)),
        ("extend value ttl_s -> 1 0 0", "me 9", Nothing, Renew(9_000)),
        ("extend value ttl_ms -> 1 0 0", "me 0", Nothing, Release),
        ("extend value least_ms ttl_ms -> 1 -1 -2 0", "me 7 9", Nothing, Renew(9)),
        ("extend value least_ms ttl_ms -> 1 -1 -2 0", "me 1500 9", Nothing, Nothing),
        ("renew value ttl_ms -> 1 0 0", "me 0", Nothing, Nothing),
        ("acquire _ value ttl_ms -> 1 0", "0 me 9", taken(), Nothing),
        ("hold value ttl_ms -> 1 0", "me 9", taken(), Renew(9)),
        ("hold value ttl_ms new -> 1 0", "me 9 yes", taken(), Renew(9)),
        ("hold value ttl_ms new -> 1 0", "me 9 no", Nothing, Renew(9)),
        ("release value channel -> 1 0 0", "me unlocked", Nothing, Release),
        ("look value -> pttl 0 0", "me", Nothing, Nothing),
    ] {
        let words: Vec<&str> = "EVAL mine 1 lock:a".split(' ').chain(arguments.split(' ')).collect();
        let ends = [None, Some("me"), Some("you")].map(|holder| described(form, &words, holder).expect(form));
        assert_eq!(ends[1].deferred == [["PUBLISH", "unlocked", "lock:a"]], form.contains("channel"));
        assert_eq!(ends.map(|end| end.change), [free, own, Nothing], "{form}: {arguments}");
    }
}

#[test]
fn form_replies_are_parsed_and_returned() {
    let said = |text: &str, holder| {
        let form = format!("look -> {text} 0 {text}");
        described(&form, &["EVAL", "mine", "1", "lock:a"], holder).expect(text).replies.remove(0)
    };
    let bulk = |text: &'static str| Reply::Bulk(text.into());
    assert_eq!(said("-3", None), Reply::Integer(-3));
    assert_eq!(said("!it's\\", None), Reply::Error("ERR it's\\".into()));
    assert_eq!(said("[value:pttl]", Some("me")), Reply::Array(vec![bulk("me"), Reply::Integer(1_499)]));
    assert_eq!(said("[nil:pttl:key]", None), Reply::Array(vec![Reply::Null, Reply::Integer(-2), bulk("lock:a")]));
    for invalid in ["!", "yes", "[1", "[[1]]", "[]", "01", "NIL"] {
        assert_eq!(Form::parse(&format!("look -> {invalid} 0 0")), Err(FormError::Reply), "{invalid}");
    }
}

#[test]
fn seconds_are_rounded_as_a_server_does() {
    for (left_ms, seconds) in [(499, 0), (500, 1), (1_499, 1), (1_500, 2)] {
        let held = HeldKey::by_value("me".into(), left_ms);
        assert_eq!(OneKey::new(b"k", Some(&held), None).run(&["ttl".into(), "k".into()]), Ok(Reply::Integer(seconds)));
    }
}

#[test]
fn invalid_script_description_is_rejected_with_the_reason() {
    for (text, error) in [
        ("release value", FormError::Arrow),
        ("-> 1", FormError::ScriptOp),
        ("delete value -> 1 0 0", FormError::ScriptOp),
        ("release token -> 1 0 0", FormError::Argument),
        ("release -> 1 0 0", FormError::MissingArgument),
        ("hold value -> 1 0", FormError::MissingArgument),
        ("release value -> 1 no 0", FormError::Reply),
        ("release value -> 1 0", FormError::MissingReply),
        ("acquire value ttl_ms -> 1 0 0", FormError::MissingReply),
        ("release value -> 1 0 0 0", FormError::MissingReply),
    ] {
        assert_eq!(Form::parse(text), Err(error), "{text}");
    }
}

/// Checks the error replies of the proxy's in-memory evaluation against those that Redis 7.0.15 and Valkey 9.1.2 gave
/// to the same requests.
#[test]
fn errors_match_those_of_a_real_server() {
    for (line, text) in [
        ("SET lock:a", "ERR wrong number of arguments for 'set' command"),
        ("SET lock:a me NX PX", "ERR syntax error"),
        ("SET lock:a me NX PX 0", "ERR invalid expire time in 'set' command"),
        ("SET lock:a me NX PX -5", "ERR invalid expire time in 'set' command"),
        ("SET lock:a me NX PX abc", "ERR value is not an integer or out of range"),
        ("SET lock:a me NX PX 99999999999999999999", "ERR value is not an integer or out of range"),
        ("SET lock:a me NX EX 9223372036854775807", "ERR invalid expire time in 'set' command"),
        ("SET lock:a me NX XX PX 5", "ERR syntax error"),
        ("SET lock:a me NX PX 5 EX 5", "ERR syntax error"),
        ("SET lock:a me NX FOO", "ERR syntax error"),
        ("SETNX lock:a", "ERR wrong number of arguments for 'setnx' command"),
        ("TTL lock:a lock:a", "ERR wrong number of arguments for 'ttl' command"),
        ("EXPIRE lock:a abc", "ERR value is not an integer or out of range"),
        ("EXPIRE lock:a 9223372036854775", "ERR invalid expire time in 'expire' command"),
        ("PEXPIRE lock:a 9223372036854775807", "ERR invalid expire time in 'pexpire' command"),
        ("EVAL lock:a", "ERR wrong number of arguments for 'eval' command"),
        ("EVAL mine x lock:a", "ERR value is not an integer or out of range"),
        ("EVAL mine 2 lock:a", "ERR Number of keys can't be greater than number of args"),
        ("EVAL mine -1 lock:a", "ERR Number of keys can't be negative"),
    ] {
        let error = run(line, None).expect_err(line);
        assert_eq!(Reply::from(error), Reply::Error(text.into()), "{line}");
    }
}

#[test]
fn refusals_name_the_key_the_reason_and_the_setting() {
    for (line, reason) in [
        ("SET lock:a me", "without an expiry"),
        ("GETEX lock:a PERSIST", "without an expiry"),
        ("EVAL #!js\nreturn 1 lock:a", "first line"),
        ("EVAL return(1//0) 1 lock:a", "divides by zero"),
        ("EVAL pcall(redis.call,'zincrby',KEYS[1],1,'a') 1 lock:a", "ZINCRBY cannot"),
        ("EVAL return{pcall(cjson.decode,'me')} 1 lock:a", "error message of a library function"),
        ("INCR lock:a", "INCR is not run"),
        ("RENAME a lock:a", "RENAME is not run"),
        ("DEL a lock:a", "DEL is not run"),
        ("EXISTS lock:a lock:b", "EXISTS is not run"),
        ("WATCH lock:a b", "WATCH is not run"),
        ("DELEX lock:a IFNE me", "DELEX is not run"),
        ("MSET a 1 lock:a 2", "MSET is not run"),
        ("EVAL mine 2 lock:a lock:b me", "several adopted keys"),
        ("EVAL mine 1 lock:a", "lacks arguments"),
        ("EVAL mine 1 lock:a me you", "changes the value"),
        ("EVAL redis.pcall('zincrby',KEYS[1],1,'a') 1 lock:a", "ZINCRBY cannot be had over several primaries"),
        ("EVAL redis.call('del',KEYS[1]);redis.call('get','b') 1 lock:a", "GET cannot"),
        ("EVAL redis.call('rename','b','lock:b') 1 lock:a", "RENAME cannot"),
        ("EVAL redis.call('del','b','lock:b') 1 lock:a", "'lock:b', which is adopted as well"),
        ("EVAL redis.pcall('lpush',KEYS[2],1) 2 lock:a lock:b", "'lock:b', which is adopted as well"),
        ("EVAL redis.call('select',1);redis.call('incr','b') 1 lock:a", "after SELECT"),
        ("EVAL redis.setresp(3) 1 lock:a", "`redis.setresp`"),
        ("EVAL x=1 1 lock:a", "`x`"),
        ("EVAL \nreturn) 1 lock:a", "line 2"),
    ] {
        let error = run(line, Some("me")).expect_err(line);
        let text = error.to_string();
        assert!(text.contains(reason) && text.contains("'lock:a'") && text.contains("`adopt`"), "{line}: {text}");
        assert!(error.remedy().is_some(), "{line}");
    }
    assert_eq!(run("SET lock:a me NX", None), Err(CommandError::AdoptedNoExpiry("lock:a".to_owned())));
}

#[test]
fn script_time_and_memory_are_bounded() {
    for (text, reason) in [
        ("while true do end", "`while`"),
        ("repeat until false", "`repeat`"),
        ("local function f() return f() end", "calls itself"),
        ("for i = 1, 1e18 do end", "steps"),
        ("for i = 1, 1, 0 do end", "steps"),
        ("local s = 'ab' for i = 1, 60 do s = s .. s end", "steps"),
        ("for i, v in ipairs(ARGV) do table.insert(ARGV, v) end", "steps"),
        ("local t = {1} for i = 1, 40 do t = {t, t} end return t", "steps"),
        ("pcall(function() for i = 1, 1e18 do end end)", "steps"),
        ("return unpack({}, 1, 1e9)", "steps"),
        ("local s = 'ab' for i = 1, 12 do s = s .. s end return table.concat({1, 2, 3}, s, 1, 999)", "steps"),
        ("local s = 'ab' for i = 1, 60 do s = string.format('%q', s .. s) end", "steps"),
        ("local function f() pcall(f) end", "calls itself"),
        ("local t = {} t[1] = t return t", "nested"),
        ("local t = {} t[1e9] = 1", "gaps"),
        (&" ".repeat(SCRIPT_BYTES + 1), "longer"),
    ] {
        let error = script(text).expect_err(text).to_string();
        assert!(error.contains(reason), "{text}: {error}");
    }
}

#[test]
fn a_write_is_deferred_only_if_its_reply_is_ignored() {
    let outcome = |text: &str| {
        let text =
            format!("redis.call('del', KEYS[1], 'wake') {}", text.replace('W', "redis.call('lpush', 'wake', 1)"));
        run_words(&["EVAL", &text, "1", "lock:a"], Some("me"))
    };
    for ignored in [
        "W",
        "local n = W",
        "local n n = W local m = n",
        "local function f() return W end f()",
        "if pcall(function() return W end) then return 1 end",
        "local ok, n = pcall(redis.call, 'lpush', 'wake', 1) return ok",
    ] {
        let evaluated = outcome(ignored).expect(ignored);
        assert!(evaluated.change == Release && evaluated.deferred[1..] == [["lpush", "wake", "1"]], "{ignored}");
    }
    for used in [
        "return W",
        "return {W}",
        "return {n = W}",
        "return W > 0",
        "return not W",
        "return (W).err",
        "return type(W)",
        "if W then end",
        "assert(W)",
        "local n = W return n + 1",
        "local n = W return n:len()",
        "local t = {} t.err = W return t",
        "local t = {} table.insert(t, W)",
        "for i = 1, W do end",
        "redis.call('publish', 'c', W)",
        "pcall(function() return W + 1 end)",
        "return {pcall(redis.pcall, 'lpush', 'wake', 1)}",
    ] {
        let error = outcome(used).err().map(|error| error.to_string());
        assert!(error.as_ref().is_some_and(|error| error.contains("uses the reply")), "{used}: {error:?}");
    }
    assert!(outcome("for i = 0, 128 do W end").is_err());
}

#[test]
fn at_most_200_locals_are_in_scope() {
    for declaration in ["local a ", "local function f() end "] {
        assert_eq!(script(&format!("do {0} end {0}", declaration.repeat(200))), Ok(Nothing));
        let error = script(&declaration.repeat(201)).expect_err(declaration).to_string();
        assert!(error.contains("more than 200 local variables"), "{error}");
    }
}

/// Checks that deeply nested Lua scripts cannot overflow the stack. The test uses half of a worker thread's stack size,
/// with the large frames of a debug build.
#[test]
fn no_nesting_overflows_the_stack() {
    let all = || {
        for (begin, open, middle, close) in [
            ("return ", "(", "1", ")"),
            ("return ", "{", "", "}"),
            ("return ", "type{", "", "}"),
            ("return ", "type(", "1", ")"),
            ("return ", "KEYS[", "1", "]"),
            ("return ", "not ", "1", ""),
            ("return ", "1 ..", "1", ""),
            ("return ", "1^", "1", ""),
            ("return ", "", "1", "+1"),
            ("return ", "", "KEYS", ".a"),
            ("return ", "", "type", "()"),
            ("", "do ", "", " end"),
            ("", "if 1 then ", "", " end"),
            ("", "for i=1,1 do ", "", " end"),
            ("", "local function f() ", "", " end"),
            ("", "pcall(function() ", "", " end)"),
            ("pcall(", "pcall,", "type)", ""),
        ] {
            let count = (SCRIPT_BYTES - 40) / (open.len() + close.len());
            let text = [begin, &open.repeat(count), middle, &close.repeat(count)].concat();
            let error = script(&text).expect_err(open).to_string();
            assert!(error.contains("nested"), "{open} {close}: {error}");
        }
        let calls = "local function g() f() end local function f() g() end ".repeat(90);
        assert!(
            script(&format!("local function f() end {calls} f()")).is_err_and(|it| it.to_string().contains("nested"))
        );
        assert!(script(&format!("cjson.decode('{}')", "[".repeat(9_000))).is_err());
    };
    std::thread::Builder::new().stack_size(1 << 20).spawn(all).expect("a thread").join().expect("no panic");
}

fn passing(texts: &ScriptTexts, line: &str) -> Option<(&'static str, Vec<u8>)> {
    let bytes = format!("{line}\r\n").into_bytes();
    match RequestDelimiter::peek(&bytes, |head| head.word(1).is_empty()) {
        Peeked::Request(head) => texts.inspect_relayed(&bytes, &head, usize::MAX).map(|it| (it.how, it.key)),
        other => panic!("{line}: {other:?}"),
    }
}

#[test]
fn lock_code_is_recognized_and_nothing_else() {
    let texts = ScriptTexts::default();
    for (line, how) in [
        ("set job me px 30000 nx", Some("SET … NX")),
        ("SETNX job me", Some("SETNX")),
        (&format!("EVAL \"{RELEASE}\" 1 job me"), Some("a script")),
        (&format!("EVALSHA {} 1 job me", ScriptDigest::of(RELEASE.as_bytes())), Some("a script")),
        ("EVAL \"redis.call('del', KEYS[1])\" 1 job me", None),
        ("EVAL \"return redis.call('get', KEYS[1])\" 1 job me", None),
        ("SET job me", None),
        ("SET job nx EX 60", None),
        ("SET job nx EX 60 XX", None),
        ("GET job", None),
        ("EVALSHA abc 1 job me", None),
        ("EVAL script 1 job me", None),
        ("EVALSHA 0000000000000000000000000000000000000000 1 job me", None),
    ] {
        assert_eq!(passing(&texts, line), how.map(|how| (how, b"job".to_vec())), "{line}");
    }
}

#[test]
fn one_off_scripts_do_not_evict_loaded_ones() {
    let texts = ScriptTexts::default();
    passing(&texts, "SCRIPT LOAD loaded");
    for number in 0..=SCRIPTS_CACHED + SCRIPTS_EVICTED {
        passing(&texts, &format!("EVAL {number} 0"));
    }
    let (last_evicted, first_kept) = (SCRIPTS_EVICTED.to_string(), (SCRIPTS_EVICTED + 1).to_string());
    let known = ["loaded", "0", &last_evicted, &first_kept].map(|text| texts.knows(ScriptDigest::of(text.as_bytes())));
    assert_eq!(known, [true, false, false, true]);
}

#[test]
fn a_script_in_use_outlasts_any_number_of_others() {
    let texts = ScriptTexts::default();
    let (busy, idle) = (texts.load(b"busy"), texts.load(b"idle"));
    for number in 0..5 * SCRIPTS_CACHED {
        texts.load(number.to_string().as_bytes());
        assert!(number % 500 != 0 || texts.knows(busy), "after {number} others");
    }
    assert_eq!((texts.knows(busy), texts.knows(idle)), (true, false));
}

#[test]
fn a_digest_is_forty_hex_digits_in_any_case() {
    let digest = ScriptDigest::of(b"abc");
    assert_eq!(digest.to_string(), "a9993e364706816aba3e25717850c26c9cd0d89d");
    assert_eq!(ScriptDigest::parse(digest.to_string().to_uppercase().as_bytes()), Some(digest));
    for invalid in ["", "647c", "g47c65a442733a1aa440f99908d249d13b4d6c4a", "647c65a442733a1aa440f99908d249d13b4d6c4a0"]
    {
        assert_eq!(ScriptDigest::parse(invalid.as_bytes()), None, "{invalid}");
    }
}

proptest! {
    #[test]
    fn no_request_panics_and_every_value_is_kept(
        name in prop::sample::select([&WRITING[..], &["eval", "evalsha", "get", "getrange"]].concat()),
        words in prop::collection::vec("lock:a|nx|px|xx|ifeq|-?[0-9]{1,20}|-1|.{0,8}", 0..8),
        value in ".{0,60}",
    ) {
        let line: Vec<&str> = [name, "lock:a"].into_iter().chain(words.iter().map(String::as_str)).collect();
        let _ = run_words(&line, Some("me"));
        let taken = run_words(&["SET", "lock:a", &value, "NX", "PX", "5"], None).expect("valid");
        prop_assert_eq!(taken.change, Take(value.into(), Some(5)));
    }

    #[test]
    fn corrupted_scripts_never_panic(position in 0..RELEASE.len(), cut in 0_usize..9, put in r#"[-\[\]=\\'"(){}.,:#0-9ex\n]{0,6}|.{0,3}"#) {
        let _ = script(&[&RELEASE[..position], &put, RELEASE.get(position + cut..).unwrap_or_default()].concat());
    }
}

#[test]
fn a_script_may_wake_waiters_but_not_save_data() {
    for (writes, saves_data) in [
        ("W('publish', 'c', ARGV[1])", false),
        ("W('del', 'o') W('lpush', 'o', 1) W('pexpire', 'o', 1000) W('del', L)", false),
        ("W('lpush', 'o', 'released') W('ltrim', 'o', 0, 0) W('del', L)", false),
        ("W('del', L, 'o') W('rpush', 'o', 1) W('publish', 'o', ARGV[1])", false),
        // Each could be a job in a queue.
        ("W('rpush', 'o', 1) W('del', L)", true),
        ("W('rpush', 'o', 'rebuild') W('del', L)", true),
        ("W('rpush', 'o', W('get', L)) W('del', L)", true),
        ("W('lpush', 'o', 1) W('ltrim', 'o', 0, 99) W('del', L)", true),
        ("W('del', 'o') W('rpush', 'o', 1)", true),
        ("W('del', 'o') W('rpush', 'o', ARGV[1]) W('del', L)", true),
        ("W('del', 'o') W('rpush', 'o', 1) W('rpush', 'o', ARGV[1]) W('del', L)", true),
        ("W('del', L, 'o', 'cache') W('rpush', 'o', 1)", true),
        ("W('set', 'o', 1) W('publish', 'c', 1)", true),
    ] {
        let text = format!("local W, L = redis.call, KEYS[1] {writes}");
        let refusal = run_words(&["EVAL", &text, "1", "lock:a", "result"], Some("me")).err();
        assert_eq!(refusal, saves_data.then(|| CommandError::AdoptedData("lock:a".into())), "{writes}");
    }
}
