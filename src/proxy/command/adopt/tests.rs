use redlock_resp::encode_request;

use super::*;

fn search_for_key(line: &str, key: &str) -> Touch {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let mut bytes = bytes::BytesMut::new();
    encode_request(&words, &mut bytes);
    let touch = touches(&bytes, words.len() as u64, |word| word == key.as_bytes());
    let inline = touches(format!("{line}\r\n").as_bytes(), words.len() as u64, |word| word == key.as_bytes());
    assert_eq!(touch, inline, "{line}");
    touch
}

/// Checks that the proxy finds exactly the key arguments of each command. In the sample requests, `K` stands for a key
/// and `o` for any other argument.
#[test]
fn keys_are_found_where_commands_have_them() {
    for line in [
        "GET K",
        "SET K o o o",
        "JSON.SET K o o",
        "ECHO o",
        "PUBLISH o o",
        "ZREMRANGEBYSCORE K o o",
        "OBJECT o K",
        "RENAME K K",
        "LCS K K o",
        "DEL K K K",
        "BITOP o K K",
        "BLPOP K K o",
        "BLPOP K o",
        "MSET K o K o",
        "MSETEX 2 K o K o o o",
        "LMPOP 2 K K o",
        "EVAL o 1 K o o",
        "EVAL o 0 o",
        "EVAL o",
        "EVALSHA o x o",
        "ZUNIONSTORE K 2 K K o o",
        "SORT K o o o STORE K",
        "SORT K",
        "GEORADIUS K o o o o STORE K STOREDIST K",
        "XREAD o o STREAMS K K o o",
        "XREADGROUP o o o STREAMS K o",
        "MIGRATE o o K o o",
        "MIGRATE o o K o o COPY KEYS K K",
    ] {
        let keys = line.split(' ').filter(|word| *word == "K").count();
        // Search for each key and each other argument in turn.
        let words: Vec<&str> = line.split(' ').collect();
        let mut found = 0;
        for (index, word) in words.iter().enumerate().skip(1).filter(|(_, word)| ["K", "o"].contains(word)) {
            let mut words = words.clone();
            words[index] = "meant";
            let touch = search_for_key(&words.join(" "), "meant");
            assert_eq!(touch == Touch::Some, *word == "K", "{line}: word {index}");
            found += usize::from(touch == Touch::Some);
        }
        assert_eq!(found, keys, "{line}");
    }
}

#[test]
fn key_search_waits_for_long_keys_but_not_for_values() {
    let search_for_key = |bytes: &[u8], words| touches(bytes, words, |word| word == b"lock");
    assert_eq!(search_for_key(b"*2\r\n$3\r\nGET\r\n$4\r\nloc", 2), Touch::Incomplete);
    assert_eq!(search_for_key(b"*3\r\n$3\r\nSET\r\n$4\r\nlock\r\n$900\r\nabc", 3), Touch::Some);
    assert_eq!(search_for_key(b"*3\r\n$3\r\nSET\r\n$5000\r\nlo", 3), Touch::Incomplete);
    assert_eq!(search_for_key(b"*5\r\n$4\r\nMSET\r\n$1\r\na\r\n$900\r\nabc", 5), Touch::Incomplete);
    assert_eq!(search_for_key(b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$900\r\nabc", 3), Touch::None);
}
