//! Lua's library functions return what a real server's do, on generated arguments.

use std::collections::HashMap;

use bytes::{Bytes, BytesMut};
use redlock_adopt::{Adopt, ScriptTexts};
use redlock_resp::{Reply, Version};
use support::{ByteClient, Kind, Value, shared};

use crate::common::{Random, from_environment};

/// Asserts that the proxy's Lua interpreter and `server` give the same reply for the script, and returns that reply.
/// The script must not access any key.
async fn compare(server: &mut ByteClient, script: &str, arguments: &[&str]) -> Value {
    let request = [&["EVAL", script, "1", "k"], arguments].concat();
    let words: Vec<Bytes> = request.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    let adopt = Adopt::new(vec!["k".to_owned()], HashMap::new()).expect("a pattern");
    let evaluated = adopt.read(&words, 9, &ScriptTexts::default()).and_then(|code| code.evaluate(None, None));
    let mut reply = BytesMut::new();
    evaluated.unwrap_or_else(|error| panic!("{request:?}: {error}")).replies[0].encode(Version::Resp2, &mut reply);
    let expected = server.call(&request).await;
    assert_eq!(support::resp::parse(&reply), Ok(Some((expected.clone(), reply.len()))), "{request:?}");
    expected
}

fn cases() -> u64 {
    from_environment("REDLOCK_SEEDS").unwrap_or(0).max(4_000)
}

/// Generates a random `string.format` directive, such as `%-5.2f`, which is occasionally malformed.
fn directive(random: &mut Random) -> String {
    let flags: String =
        (0..random.pick(&[0, 0, 1, 1, 2, 3, 6])).map(|_| random.pick(&["-", "+", " ", "#", "0"])).collect();
    let width = random.pick(&["", "", "", "1", "5", "12", "30", "99", "100"]);
    let precision = random.pick(&["", "", "", ".", ".0", ".1", ".2", ".5", ".14", ".17", ".99"]);
    let conversion = random.pick(&b"ddiouxXeEffggGcqss%y"[..]);
    format!("%{flags}{width}{precision}{}", char::from(conversion))
}

/// Generates a random argument for a `string.format` directive. Avoids negative numbers for unsigned conversions and
/// huge ones for integer conversions, because the result would depend on the processor.
fn argument(random: &mut Random, directive: &str) -> String {
    let is_float = directive.ends_with(['e', 'E', 'f', 'g', 'G']);
    let sign = if directive.ends_with(['o', 'u', 'x', 'X']) { "" } else { random.pick(&["", "", "-"]) };
    let digits: String =
        (0..random.pick(&[1, 1, 2, 3, 9])).map(|_| char::from(random.pick(&b"0012345599"[..]))).collect();
    let exponents = ["", "", "", ".5", "e-1", "e-3", "e-5", "e-9", "e6", "e15", "e22", "e290", "e-320", "e999"];
    let exponent = random.pick(&exponents[..if is_float { exponents.len() } else { 8 }]);
    match random.pick(&[0, 0, 0, 0, 0, 0, 1, 2]) {
        0 => format!("{sign}{digits}{exponent}"),
        1 => random.pick(&["", "me", "a\0b", "\"quoted\"\\\r\n", "0x1F", " 7 ", "größe"]).to_owned(),
        _ => "lo\0ng".repeat(random.pick(&[19, 20, 21])),
    }
}

#[tokio::test]
async fn string_format_matches_the_server() {
    const FORMAT: &str = "local ok, text = pcall(string.format, ARGV[1], tonumber(ARGV[2]) or ARGV[2], ARGV[3]) \
                          return ok and text";
    let mut server = shared(Kind::Redis, 3).await[0].connect().await;
    let mut formatted = 0;
    for seed in 0..cases() {
        let mut random = Random::new(seed);
        let first = directive(&mut random);
        let value = argument(&mut random, &first);
        let template = format!("<{first}{}", random.pick(&[">", ">", "%%", "|%s", "|%s", "|%5s", "%s%s", "%"]));
        formatted += u64::from(!compare(&mut server, FORMAT, &[&template, &value, "last"]).await.is_null());
    }
    assert!((cases() / 3..cases() * 9 / 10).contains(&formatted), "{formatted} calls succeeded");
}

#[tokio::test]
async fn concat_and_unpack_match_the_server() {
    let mut server = shared(Kind::Redis, 3).await[0].connect().await;
    let indexes = ["nil", "-1", "0", "1", "2", "2.7", "'3'", "4", "'x'", "true"];
    for list in ["{}", "{'a'}", "{'a', 2.5, 'c'}", "{1, false, 3}", "{'a', {}, x = 1}"] {
        for (first, last) in indexes.iter().flat_map(|first| indexes.map(|last| (first, last))) {
            for call in ["table.concat, L, nil", "table.concat, L, ', '", "table.concat, L, 0", "unpack, L"] {
                let call = call.replace('L', list);
                let script = format!(
                    "local ok, a, b, c = pcall({call}, {first}, {last}) return ok and {{a or 0, b or 0, c or 0}}"
                );
                compare(&mut server, &script, &[]).await;
            }
        }
    }
}

/// Of the real servers, only Dragonfly accepts Lua 5.4 features such as `//` and `table.unpack`, so only it can confirm
/// the expected results.
#[tokio::test]
async fn lua_5_4_additions_match_dragonfly() {
    for &kind in Kind::all() {
        let mut server = shared(kind, 3).await[0].connect().await;
        for (script, expected) in [
            ("return 7 // 2 .. ''", "3"),
            ("return -7 // 2 .. ''", "-4"),
            ("return 1 + 9 // 2 * 2 .. ''", "9"),
            ("return '2500' // 1000 .. ''", "2"),
            ("return table.concat({table.unpack({'a', 'b', 'c'}, 2)})", "bc"),
            ("return string.format('%s %5s', nil, false)", "nil false"),
        ] {
            let words = ["EVAL", script, "1", "k"];
            if kind == Kind::Dragonfly {
                assert_eq!(server.call(&words).await, Value::bulk(expected), "{script}");
            }
            let adopt = Adopt::new(vec!["k".to_owned()], HashMap::new()).expect("a pattern");
            let code = adopt.read(&words.map(Bytes::from), 9, &ScriptTexts::default()).expect(script);
            assert_eq!(code.evaluate(None, None).expect(script).replies, [Reply::Bulk(expected.into())], "{script}");
        }
    }
}
