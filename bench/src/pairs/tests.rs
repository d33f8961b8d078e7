use super::*;

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).replace("\r\n", " ")
}

#[test]
fn a_pair_is_written_as_the_proxy_reads_it() {
    let written = |verb| {
        let pairs = Pairs::new(2, verb, 30_000);
        (text(&pairs.clients[1].lock), text(&pairs.clients[1].release))
    };
    let plain = ("*3 $5 RLOCK $9 proxy:1:0 $5 30000 ".into(), "*3 $7 RUNLOCK $9 proxy:1:0 ".into());
    assert_eq!(written(Verb::Plain), plain);
}

#[test]
fn grant_without_validity_or_with_a_fence_is_invalid() {
    let token = [b'a'; 40];
    let grant = |validity_ms, fence| Grant { token: &token, validity_ms, fence };
    let plain = Pairs::new(1, Verb::Plain, 30_000);
    assert!(plain.is_good(&grant(29_000, None)));
    for bad in [grant(0, None), grant(30_001, None), grant(1, Some(1)), Grant { token: b"a", ..grant(1, None) }] {
        assert!(!plain.is_good(&bad), "{bad:?}");
    }
}
